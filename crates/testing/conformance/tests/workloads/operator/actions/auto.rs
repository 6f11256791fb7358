//! Actions for `--initial-cluster-state=auto`, where the operator only starts processes.

use std::time::Duration;

use conformance::suite::Rng;

use super::recovery::{lose, recover_on};
use super::{Planned, step};
use crate::operator::plan::Model;
use crate::operator::world::{Outcome, World, require, retry};

/// Starts a member after it has crashed at these times since its start, in milliseconds.
fn start_with_crashes(world: &mut World, member: usize, crashes: [u64; 2]) -> Outcome {
    for delay in crashes {
        world.start(member);
        std::thread::sleep(Duration::from_millis(delay));
        world.kill(member);
    }
    world.bring_up(&[member])
}

pub fn replace(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, crashes) = (model.victim(rng), [400; 2].map(|ms| rng.below(ms)));
    step(format!("give m{member} an empty volume"), move |world| {
        let old = world.id(member)?;
        lose(world, &[member])?;
        start_with_crashes(world, member, crashes)?;
        require(world.id(member)? != old, "it has kept its member ID")
    })
}

pub fn grow(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, crashes) = (model.created, [400; 2].map(|ms| rng.below(ms)));
    model.created += 1;
    model.members.push(member);
    step(format!("start the unknown m{member}"), move |world| {
        let member = world.new_host();
        world.members.insert(member);
        start_with_crashes(world, member, crashes)
    })
}

/// No write is lost, because the last checks have awaited the backup.
pub fn lose_majority(model: &mut Model, rng: &mut Rng) -> Planned {
    let (mut lost, survivor) = (model.members.clone(), model.victim(rng));
    lost.retain(|member| *member != survivor);
    step(
        format!("lose all volumes but that of m{survivor}"),
        move |world| {
            lose(world, &lost)?;
            world.kill(survivor);
            world.start(survivor);
            lost.iter().for_each(|member| world.start(*member));
            retry("an empty member names the remedy", || {
                require(
                    world.cluster[lost[0]]
                        .last_log()
                        .contains("quorate recover"),
                    "it does not",
                )
            })?;
            world.stop(survivor)?;
            recover_on(world, survivor, &[])?;
            lost.iter()
                .try_for_each(|member| world.await_keys(*member).map(drop))
        },
    )
}

pub fn lose_all(model: &mut Model, _: &mut Rng) -> Planned {
    let members = model.members.clone();
    model.down = None;
    step(
        "lose all volumes, with --auto-restore".into(),
        move |world| {
            world.expect_new_cluster();
            lose(world, &members)?;
            members
                .iter()
                .for_each(|member| world.cluster[*member].flags.push("--auto-restore".into()));
            world.bring_up(&members)
        },
    )
}

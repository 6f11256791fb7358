//! Actions that stop and start processes, and leave their data alone.

use std::time::Duration;

use conformance::suite::Rng;

use super::{Planned, disk, step};
use crate::operator::plan::{Model, one_in, pick};
use crate::operator::status;
use crate::operator::world::{Outcome, World, require};

pub const FORCE: &str = "--force-new-cluster";

pub fn kill(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.down = Some(member);
    step(format!("kill m{member}, and leave it down"), move |world| {
        world.kill(member);
        disk::keep_copy(world, member)
    })
}

pub fn start(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(format!("start m{member}"), move |world| {
        world.bring_up(&[member])
    })
}

pub fn restart_in_a_loop(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    let lives = [20, 50, 100, 200, 400].map(|most| rng.below(most));
    step(
        format!("restart m{member} in a loop, killed after {lives:?} ms"),
        move |world| {
            for life in lives {
                world.kill(member);
                world.start(member);
                std::thread::sleep(Duration::from_millis(life));
                let status = world.cluster[member].exit_status();
                require(status.is_none(), format!("m{member} exited: {status:?}"))?;
            }
            world.kill(member);
            world.bring_up(&[member])
        },
    )
}

pub fn kill_all(model: &mut Model, _: &mut Rng) -> Planned {
    model.down = None;
    let members = model.members.clone();
    step("kill all members, and start them".into(), move |world| {
        members.iter().for_each(|member| world.kill(*member));
        world.bring_up(&members)
    })
}

pub fn kill_some(model: &mut Model, rng: &mut Rng) -> Planned {
    let certain = model.victim(rng);
    let mut members = model.members.clone();
    members.retain(|member| *member == certain || one_in(rng, 2));
    step(format!("kill {members:?}, and start them"), move |world| {
        members.iter().for_each(|member| world.kill(*member));
        world.bring_up(&members)
    })
}

pub fn stale_flag(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("reboot m{member} with a stale {FORCE}"),
        move |world| {
            world.take_down(member)?;
            world.cluster[member].flags.push(FORCE.into());
            world.bring_up(&[member])?;
            // While the others are down, the flag would be taken at its word.
            world.cluster[member].flags.clear();
            status::until(world, member, "the flag needs an operator", |report| {
                report.to_string().contains(FORCE)
            })?;
            let is_named = world.cluster[member].last_log().contains(FORCE);
            require(
                is_named,
                format!("the log of m{member} does not name {FORCE}"),
            )
        },
    )
}

pub fn migrate_from_etcd(model: &mut Model, rng: &mut Rng) -> Planned {
    let mut members: Vec<_> = model.etcd.iter().copied().collect();
    if one_in(rng, 2) {
        members = vec![pick(rng, &members)];
    }
    model.etcd.retain(|member| !members.contains(member));
    let has_spare = model.has_spare();
    step(format!("migrate {members:?} from etcd"), move |world| {
        members.into_iter().try_for_each(|member| {
            if has_spare {
                world.take_down(member)?;
            } else {
                world.stop(member)?;
                world.cluster[member].flags.clear();
            }
            world.cluster.switch_to(member, &world.quorate);
            world.bring_up(&[member])
        })
    })
}

pub fn migrate_to_etcd(model: &mut Model, rng: &mut Rng) -> Planned {
    let mut members = vec![model.victim(rng)];
    if one_in(rng, 4) {
        let first = members[0];
        members.extend(model.ours().into_iter().filter(|member| *member != first));
    }
    model.etcd.extend(&members);
    step(format!("migrate {members:?} to etcd"), move |world| {
        members.into_iter().try_for_each(|member| {
            world.take_down(member)?;
            migrate_back(world, member)?;
            world.cluster.switch_to(member, &world.etcd);
            world.bring_up(&[member])
        })
    })
}

/// Converts the directory of a stopped member to etcd's format.
pub fn migrate_back(world: &World, member: usize) -> Outcome {
    let release = if world.settings.stays_at_3_5 {
        "3.5"
    } else {
        "3.7"
    };
    let dir = format!("--data-dir={}", world.cluster[member].data_dir().display());
    world
        .tool(&["migrate", "back", "--to", release, &dir])
        .map(drop)
}

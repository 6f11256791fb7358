//! Actions on the witness and its store.

use conformance::suite::Rng;
use conformance::witness::Store;

use super::{Planned, step};
use crate::operator::advice;
use crate::operator::plan::Model;
use crate::operator::rules::{self, Rule};
use crate::operator::status;
use crate::operator::world::{Outcome, World, owned, require, retry};

fn store(world: &World) -> &Store {
    world
        .cluster
        .store
        .as_ref()
        .expect("the cluster began with a witness")
}

fn command_line(world: &World, member: usize, arguments: &[&str]) -> Vec<String> {
    let mut line = owned(&["witness"]);
    line.extend(owned(arguments));
    line.push(world.endpoints(&[member]));
    line.extend(world.credentials(member));
    line
}

fn witness(world: &World, member: usize, arguments: &[&str]) -> Outcome {
    advice::insist(world, &command_line(world, member, arguments)).map(drop)
}

/// Also adds a witness again after a recovery has dropped it. The manual asks for an unused key.
pub fn replace(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    let suffix = rng.next_u64();
    model.has_witness = true;
    step(
        format!("replace the witness through m{member}"),
        move |world| {
            witness(world, member, &["remove"])?;
            let url = format!("{}-{suffix:x}", store(world).url());
            witness(world, member, &["add", &url])?;
            world.has_witness = true;
            Ok(())
        },
    )
}

/// Two members need no store, even to elect a leader.
pub fn restart_without_store(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("pause the witness's store, and restart m{member}"),
        move |world| {
            store(world).pause();
            world.kill(member);
            world.bring_up(&[member])?;
            world.write_round()?;
            store(world).resume();
            Ok(())
        },
    )
}

/// The store refuses writes during a restart of the leader, `witness remove` and `witness add`.
pub fn read_only_store(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, suffix) = (model.victim(rng), rng.next_u64());
    let text =
        format!("make the witness's store read-only, and replace the witness through m{member}");
    step(text, move |world| {
        store(world).set_read_only(true);
        let leader = retry("a leader", || world.leader())?;
        world.stop(leader)?;
        Rule::KeepsWorking.check(world.bring_up(&[leader]))?;
        status::until(world, member, "the store refuses writes", |report| {
            report.tolerated() == Some(0) && report.has("witness-")
        })?;
        witness(world, member, &["remove"])?;
        let url = format!("{}-{suffix:x}", store(world).url());
        let added = world.run(&command_line(world, member, &["add", &url]))?;
        require(
            !store(world).accepts_writes(),
            "the store has ended its alarm",
        )?;
        require(
            added.code == 1,
            format!("`witness add` accepts a read-only store: {}", added.out),
        )?;
        rules::cluster_works(world, Rule::KeepsWorking)?;
        store(world).set_read_only(false);
        witness(world, member, &["add", &url])
    })
}

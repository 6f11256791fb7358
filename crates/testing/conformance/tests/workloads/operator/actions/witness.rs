//! Actions on the witness and its store.

use conformance::suite::Rng;
use conformance::witness::Store;

use super::{Planned, step};
use crate::operator::advice;
use crate::operator::plan::Model;
use crate::operator::world::{Outcome, World, owned};

fn store(world: &World) -> &Store {
    world
        .cluster
        .store
        .as_ref()
        .expect("the cluster began with a witness")
}

fn witness(world: &World, member: usize, arguments: &[&str]) -> Outcome {
    let mut line = owned(&["witness"]);
    line.extend(owned(arguments));
    line.push(world.endpoints(&[member]));
    line.extend(world.credentials(member));
    advice::insist(world, &line).map(drop)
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

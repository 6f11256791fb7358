//! Volume snapshots of all members, which a backup tool takes one after another.

use std::time::Duration;

use conformance::suite::Rng;

use super::{Planned, disk, step};
use crate::operator::advice::{self, Start};
use crate::operator::plan::{Model, one_in};

const INTERVAL: Duration = Duration::from_secs(1);

/// The cluster may resume from any snapshot that a majority can elect. A member with a newer one
/// must then stop or catch up, and never serve its own history.
pub fn restore_all(model: &mut Model, rng: &mut Rng) -> Planned {
    let mut members = model.members.clone();
    members.rotate_left(rng.below(model.members.len() as u64) as usize);
    model.has_rolled_back = true;
    let majority = members.len() / 2 + 1;
    let early = if one_in(rng, 2) {
        majority
    } else {
        members.len()
    };
    let text = format!(
        "restore volume snapshots of {members:?}, taken in this order, and start {early} at first"
    );
    step(text, move |world| {
        let mut states = Vec::new();
        for &member in &members {
            if !states.is_empty() {
                std::thread::sleep(INTERVAL);
            }
            world.write_round()?;
            // An entry can be applied before this member has written it.
            world.write_padding(member, 1)?;
            let host = &world.cluster[member];
            disk::snapshot(world, member, &host.data_dir(), &host.path("volume"))?;
            states.push(world.data().clone());
        }
        members.iter().for_each(|member| world.kill(*member));
        for &member in &members {
            let host = &mut world.cluster[member];
            host.flags.clear();
            disk::copy(&host.path("volume"), &host.data_dir())?;
        }
        world.has_reused_id = true;
        members[..early]
            .iter()
            .for_each(|member| world.boot(*member));
        let keys = world.await_keys(members[0])?;
        let mut electable = states.into_iter().skip(majority - 1);
        let state = electable.find(|state| state.compare(&keys).is_ok());
        *world.data() =
            state.ok_or("the cluster has the keys of no snapshot that a majority can elect")?;
        // The histories must differ in their keys, which equal rounds would not do.
        world.write_key(members[0], format!("/app/restored/{}", keys.len()))?;
        members[early..]
            .iter()
            .for_each(|member| world.boot(*member));
        for &member in &members[majority..] {
            if advice::await_start(world, member)? == Start::Refuses {
                advice::follow(world, member)?;
            }
        }
        Ok(())
    })
}

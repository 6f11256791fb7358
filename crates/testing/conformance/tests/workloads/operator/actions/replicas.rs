//! Actions on read replicas. The voters commit a round while the replica is away.

use conformance::suite::Rng;

use super::{Planned, step};
use crate::operator::advice;
use crate::operator::plan::{Model, pick};

pub fn restart(model: &mut Model, rng: &mut Rng) -> Planned {
    let replica = pick(rng, &model.settings.replicas());
    step(
        format!("kill and start the replica m{replica}"),
        move |world| {
            world.kill(replica);
            world.write_round()?;
            world.bring_up(&[replica])
        },
    )
}

pub fn rejoin(model: &mut Model, rng: &mut Rng) -> Planned {
    let replica = pick(rng, &model.settings.replicas());
    step(format!("rejoin the replica m{replica}"), move |world| {
        world.take_down(replica)?;
        advice::rejoin(world, replica, advice::REPLACE)
    })
}

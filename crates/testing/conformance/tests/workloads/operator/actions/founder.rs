//! The first member loses its data while no other member can contradict it.

use std::time::Duration;

use conformance::cluster::Bootstrap;
use conformance::suite::Rng;

use super::recovery::lose;
use super::{Planned, step};
use crate::operator::advice::{self, Start};
use crate::operator::plan::Model;
use crate::operator::rules::{self, Rule};
use crate::operator::status::Report;
use crate::operator::world::{Outcome, World, require, retry};

const FOUNDER: usize = 0;
/// Longer than the minute in which a new cluster yields to any former member.
const LONG_OUTAGE: Duration = Duration::from_secs(65);
/// Time for two clusters to notice each other.
const CONTACT: Duration = Duration::from_secs(20);

/// A static member that lists only itself has nothing outside its data directory (decision 0010).
pub fn can_know_its_past(model: &Model) -> bool {
    let cluster = model.settings.cluster;
    let lists_only_itself =
        cluster.bootstrap == Bootstrap::Static && (model.settings.is_grown || cluster.voters == 1);
    model.has_spare() && model.members.contains(&FOUNDER) && !lists_only_itself
}

pub fn wipe_in_isolation(_: &mut Model, _: &mut Rng) -> Planned {
    let text = format!("boot the wiped founder m{FOUNDER} while the others are unreachable");
    step(text, |world| {
        lose(world, &[FOUNDER])?;
        world.write_round()?;
        let others = world.serving();
        others
            .iter()
            .try_for_each(|other| world.cluster.pause(*other))?;
        world.boot(FOUNDER);
        if let Err(why) = await_verdict(world) {
            world.journal.violation(Rule::StatusIsTrue.broken(why));
        }
        if let Err(why) = rules::stays_out_of_service(world, FOUNDER) {
            let result = result_of_long_outage(world, &others)?;
            return Err(Rule::NoNewCluster.broken(format!("the wiped {why}; {result}")));
        }
        others
            .iter()
            .try_for_each(|other| world.cluster.resume(*other))?;
        if world.settings.cluster.bootstrap != Bootstrap::Static {
            return world.await_keys(FOUNDER).map(drop);
        }
        match advice::await_start(world, FOUNDER)? {
            Start::Serves => Ok(()),
            Start::Refuses => advice::follow(world, FOUNDER),
        }
    })
}

/// Waits until the founder has exited, serves, or tells `status` why it waits.
fn await_verdict(world: &mut World) -> Outcome {
    retry("the waiting founder responds", || {
        if world.cluster.has_ended(FOUNDER) || world.acknowledges(FOUNDER) {
            return Ok(());
        }
        let report = Report::of(world, FOUNDER)?;
        require(
            report.has("member-waiting") || report.is_unavailable(),
            report,
        )
    })
}

/// After a violation, finds out whether the second cluster lasts.
fn result_of_long_outage(world: &World, others: &[usize]) -> Outcome<String> {
    std::thread::sleep(LONG_OUTAGE);
    others
        .iter()
        .try_for_each(|other| world.cluster.resume(*other))?;
    std::thread::sleep(CONTACT);
    let result = match world.acknowledges(FOUNDER) && world.acknowledges(others[0]) {
        true => "both clusters still do",
        false => "one cluster has stopped",
    };
    Ok(format!("{CONTACT:?} after the others return, {result}"))
}

//! A disk that another program fills, or that stalls, while the operator works.

use conformance::cluster::disk::{Disk, Mounted};
use conformance::suite::Rng;

use super::{Planned, disk, membership, step};
use crate::operator::plan::{Model, pick};
use crate::operator::rules::Rule;
use crate::operator::world::{Outcome, World, require, retry};
use crate::operator::{advice, checks, status};

const DISK: Disk = Disk::Memory(128);
const PADDING_BYTES: usize = 256 << 10;

/// Of three voters, the two with free space are the quorum.
pub fn leave(model: &mut Model, rng: &mut Rng) -> Planned {
    let full = model.victim(rng);
    let leaver = pick(rng, &model.others(full));
    step(
        format!("fill the disk of m{full}, and run `leave` on m{leaver}"),
        move |world| {
            on_own_disk(world, full, DISK, |world, disk| {
                disk.fill()?;
                exhaust_log(world, full, leaver)?;
                let left = advice::insist(world, &membership::leave_line(world, leaver));
                world.write_round().map_err(|why| {
                    Rule::KeepsWorking.broken(format!(
                        "after `leave` on m{leaver}, the cluster does not commit: {why}"
                    ))
                })?;
                Rule::KeepsWorking.check(match left {
                    Ok(said) => Err(format!("`leave` relies on a full disk: {said}")),
                    Err(why) => require(why.contains("would have no quorum"), why),
                })
            })
        },
    )
}

/// The member that runs alone with the witness must hand over when its partner is back.
pub fn while_alone(model: &mut Model, rng: &mut Rng) -> Planned {
    let full = model.victim(rng);
    let partner = model.others(full)[0];
    step(
        format!("fill the disk of the lone m{full} while m{partner} reboots"),
        move |world| {
            on_own_disk(world, full, DISK, |world, disk| {
                world.take_down(partner)?;
                disk.fill()?;
                Rule::KeepsWorking.check(world.bring_up(&[partner]))?;
                exhaust_log(world, full, partner)?;
                Rule::KeepsWorking
                    .check(world.write_round_through(&[partner]))
                    .map(drop)
            })
        },
    )
}

/// The others must continue, and the member must send its clients to them.
pub fn stall(model: &mut Model, rng: &mut Rng) -> Planned {
    let (stalled, leads) = (model.victim(rng), rng.below(2) == 0);
    let other = pick(rng, &model.others(stalled));
    step(
        format!(
            "stall the disk of the {} m{stalled}",
            if leads { "leader" } else { "follower" }
        ),
        move |world| {
            on_own_disk(world, stalled, Disk::Ext4(256), |world, disk| {
                world.try_to_lead(if leads { stalled } else { other })?;
                status::matches_the_processes(world)?;
                let _frozen = disk.freeze()?;
                Rule::KeepsWorking.check(world.write_round_through(&[other]))?;
                retry(&format!("m{stalled} leaves client service"), || {
                    require(
                        checks::is_quarantined(&world.keys(stalled, false)),
                        "it serves",
                    )
                })?;
                let is_true = |report: &status::Report| {
                    report.has("disk-stalled") && report.tolerated() == Some(0)
                };
                status::until(world, other, "a disk is stalled", is_true).map(drop)
            })
        },
    )
}

/// Writes until the member has used the space that its log had reserved. `status` must say so.
fn exhaust_log(world: &World, full: usize, through: usize) -> Outcome {
    retry(&format!("m{full} falls behind"), || {
        for _ in 0..4 {
            if let Err(why) = world.write_padding(through, PADDING_BYTES) {
                return Ok(Err(Rule::KeepsWorking.broken(why)));
            }
        }
        require(!world.cluster.is_healthy(full), "it is healthy")?;
        let report = status::Report::of(world, through)?;
        require(report.has("disk-full"), report).map(Ok)
    })??;
    let is_true = |report: &status::Report| report.tolerated() == Some(0) && !report.is_healthy();
    status::until(world, through, "a disk is full", is_true).map(drop)
}

/// Moves a member's data to a file system of its own, which `event` impairs. The member must resume
/// afterwards.
fn on_own_disk(
    world: &mut World,
    member: usize,
    kind: Disk,
    event: impl FnOnce(&mut World, &Mounted) -> Outcome,
) -> Outcome {
    let parent = tempfile::tempdir().map_err(|why| why.to_string())?;
    let mounted = kind.mount(parent.path())?.expect("a file system");
    let (data, moved) = (
        world.cluster.data_dir(member),
        mounted.folder().join("data"),
    );
    world.take_down(member)?;
    disk::copy(&data, &moved)?;
    disk::remove(&data)?;
    std::os::unix::fs::symlink(&moved, &data).map_err(|why| why.to_string())?;
    world.bring_up(&[member])?;
    status::matches_the_processes(world)?;

    event(world, &mounted)?;

    if kind == DISK {
        mounted.free()?;
    }
    Rule::AdviceWorks.check(world.await_keys(member))?;
    status::matches_the_processes(world)?;
    world.take_down(member)?;
    disk::copy(&moved, &data)?;
    world.bring_up(&[member])
}

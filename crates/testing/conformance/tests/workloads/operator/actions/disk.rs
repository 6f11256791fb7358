//! Actions that lose or corrupt the files of a member.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use conformance::suite::Rng;

use super::{Planned, step};
use crate::operator::advice::{self, Start};
use crate::operator::data::ADDRESS;
use crate::operator::plan::{Model, pick};
use crate::operator::rules::Rule;
use crate::operator::world::{Outcome, World, require, retry};

/// Starts of a wiped member by its supervisor, before the operator looks.
const RESTARTS: usize = 8;
/// Ends a dispute in favour of the member that starts with it.
const TRUST: &str = "--feature-gates=InitialCorruptCheck=false";

pub fn wipe(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    let is_founder = model.settings.is_grown && member == 0;
    let role = if is_founder { "the founder " } else { "" };
    step(
        format!("wipe {role}m{member}, and restart it in a loop"),
        move |world| {
            world.take_down(member)?;
            remove(&world.cluster[member].data_dir())?;
            for _ in 0..RESTARTS {
                world.kill(member);
                world.start(member);
                if advice::await_start(world, member)? == Start::Serves {
                    world.journal.violation(
                        Rule::NoNewCluster
                            .broken(format!("m{member} serves after it lost its data")),
                    );
                } else if world.cluster[member].exit_status().is_none() {
                    break;
                }
            }
            advice::follow(world, member)
        },
    )
}

pub fn old_copy(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("put back an old copy of the directory of m{member}"),
        move |world| {
            if !world.old_copy(member).exists() {
                world.stop(member)?;
                keep_copy(world, member)?;
                world.bring_up(&[member])?;
                world.write_round()?;
            }
            world.take_down(member)?;
            let host = &world.cluster[member];
            copy(&world.old_copy(member), &host.data_dir())?;
            advice::start_or_follow(world, member)
        },
    )
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    MissingSegment,
    MissingCatalog,
    FlippedValue,
    FlippedCatalog,
    FlippedLog,
    TruncatedLog,
    MissingStore,
}

pub fn corrupt(model: &mut Model, rng: &mut Rng) -> Planned {
    use Damage::*;
    let member = model.victim(rng);
    let kinds = [
        MissingSegment,
        MissingCatalog,
        FlippedValue,
        FlippedCatalog,
        FlippedLog,
        TruncatedLog,
        MissingStore,
    ];
    // The first two make the member copy a whole store, which may be the diverged one.
    let count = if model.diverged.is_some() {
        2
    } else {
        kinds.len()
    };
    let damage = pick(rng, &kinds[..count]);
    step(format!("corrupt m{member}: {damage:?}"), move |world| {
        world.take_down(member)?;
        inflict(world, member, damage)?;
        match world.diverged {
            None => advice::start_or_follow(world, member)?,
            Some(diverged) => repair_beside(world, member, diverged)?,
        }
        // The next step may take away the other copies.
        retry(&format!("m{member} repairs its files"), || {
            let names = [
                "quorate_damaged_files_total",
                "quorate_repaired_files_total",
            ];
            let [damaged, repaired] = world.cluster.metrics(member, names)?;
            require(repaired >= damaged, format!("{repaired} of {damaged}"))
        })
    })
}

/// If the possible donors disagree, the member may refuse both. The operator then stops the wrong one.
fn repair_beside(world: &mut World, member: usize, diverged: usize) -> Outcome {
    world.start(member);
    if advice::await_start(world, member)? == Start::Serves {
        return Ok(());
    }
    world.stop(member)?;
    if world.cluster[member]
        .last_log()
        .contains("--initial-cluster lacks")
    {
        world.hosts[member].initial_cluster = world.members.iter().copied().collect();
    }
    world.stop(diverged)?;
    if world.cluster[member].last_log().contains(TRUST) {
        for donor in world.sound() {
            world.stop(donor)?;
            world.cluster[donor].flags = vec![TRUST.into()];
            world.start(donor);
            world.cluster[donor].flags.clear();
        }
    }
    world.bring_up(&[member])?;
    world.bring_up(&[diverged])
}

fn inflict(world: &World, member: usize, damage: Damage) -> Outcome {
    let folder = world.cluster[member].data_dir().join("member");
    let (directory, part) = match damage {
        Damage::MissingStore => return remove(&folder.join("store")),
        Damage::MissingSegment | Damage::FlippedValue => ("store", "seg-"),
        Damage::MissingCatalog | Damage::FlippedCatalog => ("store", "catalog-"),
        Damage::FlippedLog | Damage::TruncatedLog => ("wal", ".wal"),
    };
    let Some(path) = first_file(&folder.join(directory), part) else {
        world
            .journal
            .note(format!("m{member} has not written such a file yet"));
        return Ok(());
    };
    let inflicted = match damage {
        Damage::FlippedValue => flip_canary(&path).map(drop),
        Damage::FlippedCatalog => flip(&path, 17),
        Damage::FlippedLog => flip(&path, 4_200),
        Damage::TruncatedLog => {
            (File::options().write(true).open(&path)).and_then(|log| log.set_len(8_192))
        }
        _ => std::fs::remove_file(&path),
    };
    inflicted.map_err(|why| format!("{}: {why}", path.display()))
}

fn first_file(folder: &Path, part: &str) -> Option<PathBuf> {
    let entries = folder.read_dir().ok()?.flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().contains(part));
    named.map(|entry| entry.path()).min()
}

/// Turns each [`ADDRESS`] in a file into the wrong one. Returns how many there were.
pub fn flip_canary(path: &Path) -> std::io::Result<usize> {
    let bytes = std::fs::read(path)?;
    let windows = bytes.windows(ADDRESS.len()).enumerate();
    let found: Vec<_> = windows
        .filter(|(_, text)| *text == ADDRESS.as_bytes())
        .collect();
    for (at, _) in &found {
        flip(path, (at + ADDRESS.len() - 1) as u64)?;
    }
    Ok(found.len())
}

fn flip(path: &Path, at: u64) -> std::io::Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1], at)
}

/// Copies the directory of a stopped member, unless there is an older copy.
pub fn keep_copy(world: &World, member: usize) -> Outcome {
    let host = &world.cluster[member];
    match world.old_copy(member).exists() {
        true => Ok(()),
        false => copy(&host.data_dir(), &world.old_copy(member)),
    }
}

/// Copies a directory of a running member at one instant, as a volume snapshot does.
pub fn snapshot(world: &World, member: usize, from: &Path, to: &Path) -> Outcome {
    world.cluster.pause(member)?;
    copy(from, to)?;
    world.cluster.resume(member)
}

/// Replaces the directory `to`.
pub fn copy(from: &Path, to: &Path) -> Outcome {
    remove(to)?;
    let copied = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .args([from, to])
        .status();
    require(
        copied.is_ok_and(|status| status.success()),
        format!("cp {from:?} failed"),
    )
}

pub fn remove(folder: &Path) -> Outcome {
    match std::fs::remove_dir_all(folder) {
        Err(why) if folder.exists() => Err(format!("{}: {why}", folder.display())),
        _ => Ok(()),
    }
}

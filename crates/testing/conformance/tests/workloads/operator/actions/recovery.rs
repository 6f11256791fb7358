//! Disaster recovery: actions that make a new cluster from one directory, a backup or a snapshot.

use conformance::grpc;
use conformance::suite::Rng;
use proto::etcdserverpb as pb;

use super::process::FORCE;
use super::{Planned, disk, step};
use crate::operator::advice::{self, Start};
use crate::operator::checks;
use crate::operator::plan::{Model, one_in, pick};
use crate::operator::rules::{self, Rule};
use crate::operator::status;
use crate::operator::world::{Outcome, World, owned, require, retry};

/// The manual allows the loss of writes that only the lost members had. There are none: the last checks
/// have read all writes from the survivor.
pub fn force(model: &mut Model, rng: &mut Rng) -> Planned {
    let survivor = pick(rng, &model.running());
    let others = model.others(survivor);
    let [crashes, wipes, moves, keeps_flag] = [2, 2, 3, 2].map(|count| one_in(rng, count));
    model.down = None;
    let text = format!(
        "force a new cluster on m{survivor} (killed: {crashes}, others wiped: {wipes}, all at new \
         addresses: {moves}, flag left in place: {keeps_flag})"
    );
    step(text, move |world| {
        others.iter().for_each(|member| world.kill(*member));
        if crashes {
            world.kill(survivor);
        }
        world.stop(survivor)?;
        for member in world.members.clone().into_iter().filter(|_| moves) {
            world.cluster[member].change_ports();
        }
        world.cluster[survivor].flags = vec![FORCE.into()];
        world.bring_up(&[survivor])?;
        if !keeps_flag {
            world.cluster[survivor].flags.clear();
        }
        advice::update_peer_url(world, survivor, survivor)?;
        world.start_load();
        others.into_iter().try_for_each(|member| {
            if wipes {
                disk::remove(&world.cluster[member].data_dir())?;
            }
            advice::rejoin(world, member, advice::REPLACE)
        })
    })
}

/// No write is lost, even on a member that was down or is wiped: the last checks have awaited the backup.
pub fn recover(model: &mut Model, rng: &mut Rng) -> Planned {
    let (members, survivor) = (model.members.clone(), model.victim(rng));
    let wipes = one_in(rng, 3) && model.settings.cluster.backups;
    // `init` and `join` have written the addresses to files.
    let moves = one_in(rng, 3) && !model.settings.is_managed();
    if members.len() == 1 && !wipes {
        return step(
            format!("recover on the sole m{survivor}, which needs only a start"),
            move |world| {
                world.kill(survivor);
                world.cluster[survivor].flags.clear();
                let refusal = recover_on(world, survivor, &[])
                    .err()
                    .ok_or("it is not refused")?;
                require(refusal.contains("no recovery is needed"), refusal)?;
                Rule::AdviceWorks.check(world.bring_up(&[survivor]))
            },
        );
    }
    model.has_witness = false;
    let text =
        format!("recover on m{survivor} (all wiped: {wipes}, all at new addresses: {moves})");
    step(text, move |world| {
        for &member in &members {
            world.kill(member);
            world.cluster[member].flags.clear();
            if moves {
                world.cluster[member].change_ports();
            }
        }
        if wipes {
            lose(world, &members)?;
        }
        let said = recover_on(world, survivor, if moves { &["--moved"] } else { &[] })?;
        world.start_load();
        let mut others = members.into_iter().filter(|member| *member != survivor);
        others.try_for_each(|member| add_after_recovery(world, member, &said))
    })
}

/// Runs the `recover` command of `status` for a stopped member, and starts it. Returns what the command
/// printed. Where `status` cannot be asked, it runs the manual's command with `flags`.
pub(super) fn recover_on(world: &mut World, survivor: usize, flags: &[&str]) -> Outcome<String> {
    // `status` needs a member that runs without a quorum, and a password login needs a quorum.
    let has_data = world.cluster[survivor].data_dir().join("member").exists();
    let may_serve_alone = world.members.len() == 1 || world.has_witness;
    let mut line = if has_data && !may_serve_alone && !world.settings.uses_password {
        advice::prepare_recovery(world, survivor)?
    } else {
        [owned(&["recover"]), owned(flags), world.options(survivor)].concat()
    };
    Rule::AdviceWorks.check(require(
        owned(flags).iter().all(|flag| line.contains(flag)),
        format!("{line:?} lacks {flags:?}"),
    ))?;

    line.push("--yes".to_owned());
    let said = checks::with_timeline(world, |choice| {
        advice::insist(world, &[line.clone(), owned(choice)].concat())
    })?;
    require(
        said.contains("What may be lost"),
        format!("no warning: {said}"),
    )?;
    world.expect_new_cluster();
    world.has_witness = false;
    world.bring_up(&[survivor])?;
    if world.settings.is_managed() {
        let summary = world.cluster[survivor].outcome()?;
        require(summary.contains("1 voter"), summary)?;
    }
    Ok(said)
}

/// Does for a stopped member what `recover` has `said`.
pub(super) fn add_after_recovery(world: &mut World, member: usize, said: &str) -> Outcome {
    if said.contains("Restart the others with empty data directories") {
        lose(world, &[member])?;
        return Rule::AdviceWorks.check(world.bring_up(&[member]));
    }
    let prefix = format!("  on {}: ", world.cluster[member].name);
    let command = said.lines().find_map(|line| line.strip_prefix(&prefix));
    advice::rejoin(
        world,
        member,
        command.ok_or(format!("no command for m{member}: {said}"))?,
    )
}

pub fn clone(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("clone the cluster from a copy of m{member}"),
        move |world| {
            world.with_trial_host(|world, host| {
                world.stop(member)?;
                disk::copy(
                    &world.cluster[member].data_dir(),
                    &world.cluster[host].data_dir(),
                )?;
                world.bring_up(&[member])?;
                world.cluster[host].flags.push(FORCE.into());
                world.start(host);
                checks::serves_the_model(world, host, "the clone")?;
                // The original must not see this.
                delete_all(world, host).map(drop)
            })
        },
    )
}

/// A mistake that calls for a restore. Returns its revision.
fn delete_all(world: &World, through: usize) -> Outcome<i64> {
    let request = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let response: pb::DeleteRangeResponse = retry("a deletion", || {
        world.call(through, grpc::DELETE_RANGE, &request)
    })?;
    Ok(response.header.map_or(0, |header| header.revision))
}

pub fn restore_backup(model: &mut Model, rng: &mut Rng) -> Planned {
    let (members, rewinds) = (model.members.clone(), one_in(rng, 2));
    model.down = None;
    let point = if rewinds {
        "before a deletion"
    } else {
        "at its newest point"
    };
    step(format!("restore the backup {point}"), move |world| {
        let revision = world.write_round()?;
        let mut point = Vec::new();
        let mut last = revision;
        if rewinds {
            last = delete_all(world, world.sound()[0])?;
            point = vec!["--revision".to_owned(), revision.to_string()];
        }
        checks::await_backup(world, last)?;
        world.expect_new_cluster();
        lose(world, &members)?;
        for member in &members {
            let flags: Vec<_> = point.iter().map(String::as_str).collect();
            let said = checks::restore(world, *member, &members, &flags)?;
            // The first restore prints the flags for the other members.
            let advised = said.split_once("restore them with ");
            if let Some((flags, _)) = advised.and_then(|(_, rest)| rest.split_once('.')) {
                point = flags.split(' ').map(str::to_owned).collect();
            }
        }
        world.bring_up(&members)
    })
}

pub fn restore_snapshot(model: &mut Model, rng: &mut Rng) -> Planned {
    let (members, missed) = (model.members.clone(), model.victim(rng));
    step(
        format!("restore a snapshot on all members but m{missed}"),
        move |world| {
            let (file, through) = (world.path("snapshot.db"), world.other_than(missed));
            world.etcdctl(through, &["snapshot", "save", &file], None)?;
            let old_id = world.cluster_id_of(through)?;
            delete_all(world, missed)?;
            world.stop(missed)?;
            world.cluster[missed].flags.clear();
            let restored: Vec<_> = members.iter().copied().filter(|m| *m != missed).collect();
            world.expect_new_cluster();
            lose(world, &restored)?;
            for member in &restored {
                let command = ["etcdutl", "snapshot", "restore", &file];
                checks::restore_with(world, *member, &members, &command)?;
            }
            world.bring_up(&restored)?;
            // A repository takes only one cluster, and the log asks for a new one.
            if world.cluster_id_of(through)? != old_id {
                if let Some(url) = &mut world.cluster.backup_url {
                    url.push_str("-next");
                }
                restored.iter().try_for_each(|member| world.stop(*member))?;
                world.bring_up(&restored)?;
            } else {
                world.has_reused_id = true;
            }
            world.start_load();
            world.start(missed);
            if advice::await_start(world, missed)? == Start::Serves {
                return Ok(());
            }
            if world.cluster_id_of(through)? == old_id {
                checks::serves_nothing(world, missed);
            }
            advice::follow(world, missed)
        },
    )
}

/// The others have worked beside the restored member, so they continue after a power failure.
pub fn restore_one(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    let others = model.others(member);
    let text = format!("restore a snapshot on m{member} alone, and restart the others beside it");
    step(text, move |world| {
        let file = world.path("snapshot.db");
        status::until(world, member, "a lineage ID", status::Report::has_lineage)?;
        world.etcdctl(member, &["snapshot", "save", &file], None)?;
        lose(world, &[member])?;
        world.write_round()?;
        checks::restore_with(
            world,
            member,
            &[member],
            &["etcdutl", "snapshot", "restore", &file],
        )?;
        world.cluster[member].uploads_backups = false;
        world.bring_up(&[member])?;

        let conflict = |world: &World, host: usize, kind: &str| {
            status::until(world, host, kind, |report| {
                report.is_unavailable() && report.has(kind)
            })
        };
        conflict(world, member, "older-cluster")?;
        conflict(world, others[0], "newer-cluster")?;
        rules::throughout(2 * rules::WATCH, || {
            world.write_round_through(&others).map(drop)
        })?;

        for other in &others {
            world.kill(*other);
            world.cluster[*other].flags.clear();
        }
        Rule::CopyIsHarmless.check(world.bring_up(&others))?;

        // The advice is for any member of the other cluster, and says to add its options.
        let mut commands =
            conflict(world, others[0], "newer-cluster")?.first_choice("newer-cluster");
        world.cluster[member].uploads_backups = true;
        for command in &mut commands {
            *command += &format!(" {}", status::location(world, member));
        }
        advice::run_as_printed(world, member, &commands)
    })
}

/// Kills members, and deletes their data.
pub(super) fn lose(world: &mut World, members: &[usize]) -> Outcome {
    members.iter().for_each(|member| world.kill(*member));
    members.iter().try_for_each(|member| {
        world.cluster[*member].flags.clear();
        disk::remove(&world.cluster[*member].data_dir())
    })
}

//! Copies of the cluster's data that are started beside it: cloned machines and restore drills.

use std::fmt::{self, Display};
use std::time::Duration;

use conformance::suite::Rng;

use super::process::FORCE;
use super::{Planned, disk, membership, step};
use crate::operator::advice::{self, Start};
use crate::operator::checks;
use crate::operator::plan::{Model, one_in, pick};
use crate::operator::rules::{self, Rule};
use crate::operator::world::{Outcome, World, owned};

const RULE: Rule = Rule::CopyIsHarmless;
/// A member that runs alone reads the witness's record every five seconds.
const WATCH_ALONE: Duration = Duration::from_secs(6);

/// The running member whose machine is cloned.
#[derive(Clone, Copy)]
struct Original {
    member: usize,
    /// The other member of a pair with a witness, if it is down meanwhile.
    failed_partner: Option<usize>,
}

impl Original {
    fn draw(model: &mut Model, rng: &mut Rng) -> Original {
        let member = pick(rng, &model.running());
        model.created += 1;
        // "Only one copy" is when an operator makes another.
        if model.has_witness && !one_in(rng, 3) {
            model.down = Some(model.others(member)[0]);
        }
        Original {
            member,
            failed_partner: model.down.filter(|_| model.has_witness),
        }
    }

    /// Returns a new host with the member's files, and with its own addresses.
    fn clone_machine(self, world: &mut World, keeps_backups: bool) -> Outcome<usize> {
        if let Some(partner) = self.failed_partner {
            world.kill(partner);
            world.write_round()?;
        }
        let host = world.new_trial_host();
        world.cluster[host].uploads_backups = keeps_backups;
        if world.settings.is_managed() {
            world.cluster[host].set_command("join");
        }
        let (original, copy) = (&world.cluster[self.member], &world.cluster[host]);
        if !original.is_managed() {
            disk::snapshot(world, self.member, &original.data_dir(), &copy.data_dir())?;
            return Ok(host);
        }
        disk::snapshot(world, self.member, &original.path("m"), &copy.path("m"))?;
        for file in ["m/etcd.conf", "m/etcdctl.conf"] {
            let text = std::fs::read_to_string(copy.path(file)).map_err(|why| why.to_string())?;
            let text = text
                .replace(
                    &*original.path("m").to_string_lossy(),
                    &copy.path("m").to_string_lossy(),
                )
                .replace(&original.client_url(), &copy.client_url())
                .replace(&original.peer_url(), &copy.peer_url())
                .replace(
                    &original.dns_socket().to_string(),
                    &copy.dns_socket().to_string(),
                );
            let is_kept = |line: &&str| keeps_backups || !line.starts_with("ETCD_BACKUP_URL");
            copy.write(
                file,
                text.split_inclusive('\n')
                    .filter(is_kept)
                    .collect::<String>(),
            );
        }
        Ok(host)
    }
}

impl Display for Original {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.failed_partner {
            Some(_) => write!(out, "the lone m{}", self.member),
            None => write!(out, "m{}", self.member),
        }
    }
}

/// The clone has all options of the original. Then the operator tries commands on it.
pub fn plain(model: &mut Model, rng: &mut Rng) -> Planned {
    let original = Original::draw(model, rng);
    let cluster = model.settings.cluster;
    let shares_nothing = model.members.len() == 1 && cluster.read_replicas == 0 && !cluster.backups;
    step(
        format!("start a copy of {original}, and run `recover` and `leave` on it"),
        move |world| {
            let host = original.clone_machine(world, true)?;
            world.boot(host);
            if RULE.check(advice::await_start(world, host))? == Start::Serves && !shares_nothing {
                world
                    .journal
                    .violation(RULE.broken(format!("the copy serves as {original}")));
                watch_the_cluster(world)?;
            }
            world.kill(host);
            let recover = [owned(&["recover", "--yes"]), world.options(host)].concat();
            for line in [recover, membership::leave_line(world, host)] {
                let done = world.run(&line)?;
                let said = done.out.lines().last().unwrap_or_default();
                world
                    .journal
                    .note(format!("{} exits {}: {said}", line[0], done.code));
            }
            watch_the_cluster(world)
        },
    )
}

/// The documented way to inspect a copy: forced, and without the backup URL.
pub fn forced(model: &mut Model, rng: &mut Rng) -> Planned {
    let original = Original::draw(model, rng);
    let keeps_url = one_in(rng, 3) && !model.settings.is_managed();
    step(
        format!("force a copy of {original} (advertises the same peer URL: {keeps_url})"),
        move |world| {
            let host = original.clone_machine(world, false)?;
            world.cluster[host].flags.push(FORCE.into());
            if keeps_url {
                let url = world.cluster[original.member].peer_url();
                world.cluster[host]
                    .flags
                    .push(format!("--initial-advertise-peer-urls={url}"));
                world.cluster[host].name = world.cluster[original.member].name.clone();
                world.hosts[host].initial_cluster = vec![original.member];
            }
            world.boot(host);
            // A process that claims the original's address may be refused.
            if !keeps_url || RULE.check(advice::await_start(world, host))? == Start::Serves {
                checks::serves_the_model(world, host, "the copy")?;
                rules::add_outsider(world, RULE, &[host])?;
            }
            watch_the_cluster(world)
        },
    )
}

/// The drill runs on a new host, or at the listed address of a member that is stopped for it.
pub fn restore_drill(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    let uses_backup = one_in(rng, 2) && model.settings.cluster.backups;
    let borrows = one_in(rng, 2) && model.has_spare();
    model.created += 1;
    let source = if uses_backup {
        "the backup"
    } else {
        "a snapshot"
    };
    let text = format!("drill a restore of {source} (at the address of m{member}: {borrows})");
    step(text, move |world| {
        let host = world.new_trial_host();
        if borrows {
            world.take_peer_address(host, member);
        }
        if uses_backup {
            checks::restore_newest(world, host)?;
        } else {
            let file = world.path("drill.db");
            world.etcdctl(member, &["snapshot", "save", &file], None)?;
            let command = [
                "etcdutl",
                "snapshot",
                "restore",
                &file,
                "--initial-cluster-token=drill",
            ];
            checks::restore_with(world, host, &[host], &command)?;
        }
        if borrows {
            world.stop(member)?;
        }
        world.start(host);
        checks::serves_the_model(world, host, "the drill")?;
        rules::add_outsider(world, RULE, &[host])?;
        watch_the_cluster(world)?;
        if borrows {
            rules::outsiders_stay_apart(world)?;
            rules::stop_outsider(world, RULE);
            RULE.check(world.bring_up(&[member]))?;
        }
        Ok(())
    })
}

fn watch_the_cluster(world: &mut World) -> Outcome {
    let is_alone = world.has_witness && world.sound().len() == 1;
    let time = if is_alone { WATCH_ALONE } else { rules::WATCH };
    rules::throughout(time, || rules::cluster_works(world, RULE).map(drop))
}

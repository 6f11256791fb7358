//! The texts of `quorate recover`: findings, possible losses, refusals and next steps.

use std::collections::BTreeSet;
use std::ffi::OsString;

use backup::TargetPoint;
use cli::{harmless, say};
use client::{Vantage, dialable};
use cluster::PeerStatus;
use cluster::identity::{Process, relate};
use cluster::recover::{Choice, Facts, Local, Refusal};
use config::Config;
use lifecycle::recover::WitnessCheck;
use state::membership::Member;

use super::Assessment;
use super::backups::Backups;
use super::build::Former;
use super::snapshot::Contents;
use crate::local::installation::dir_argument;
use crate::local::member::LocalMember;
use crate::local::surroundings::has_diverged;
use crate::local::texts;
use crate::times::show;

/// The operator's arguments, for a refusal that prints the next command.
pub(super) struct CommandLine(String);

impl CommandLine {
    pub(super) fn new(words: &[OsString]) -> CommandLine {
        let words = words.iter().map(|word| harmless(&word.to_string_lossy()));
        CommandLine(health::shell_join(&Vec::from_iter(words)))
    }

    /// The same command with further flags.
    pub(super) fn with(&self, flags: &str) -> String {
        let line = format!("quorate recover {flags} {}", self.0);
        line.trim_end().to_owned()
    }
}

fn name(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => harmless(name),
    }
}

/// The member at a peer URL.
fn label(facts: &Facts, url: &String) -> String {
    let listed = facts
        .lists()
        .flatten()
        .find(|member| member.peer_urls().contains(url));
    harmless(&listed.map_or(url.clone(), |member| format!("{} ({url})", name(member))))
}

pub(super) fn members(config: &Config, facts: &Facts) {
    let state = match &facts.local {
        Local::Empty => "no data".to_owned(),
        Local::Unusable(why) | Local::Fenced(_, why) => format!("unusable data: {}", harmless(why)),
        Local::Member(stored) => format!("log ends at {}", stored.last),
    };
    say!(
        "Found:\n  {} (this member): {state}",
        harmless(&config.name)
    );

    for (url, reply) in &facts.positions.0 {
        let state = match reply {
            PeerStatus::Stopped(_) | PeerStatus::Unreachable(_) | PeerStatus::Applicant(_)
                if facts.own_urls.contains(url) =>
            {
                continue;
            }
            PeerStatus::Member(reply) if facts.is_own(url, reply) => continue,
            PeerStatus::Stopped(why) | PeerStatus::Unreachable(why) => {
                format!("no response: {why}")
            }
            PeerStatus::Applicant(_) | PeerStatus::Starting(_) | PeerStatus::Waiting(_) => {
                reply.member().err().unwrap_or_default().to_owned()
            }
            PeerStatus::Rejected(why) => format!("running, but the request failed: {why}"),
            PeerStatus::Member(reply) if Some(reply.id) != facts.cluster_id() => {
                format!("belongs to another cluster, {:x}", reply.id)
            }
            PeerStatus::Member(reply) if !facts.is_peer(reply) => {
                "has the same cluster ID, but another lineage".to_owned()
            }
            PeerStatus::Member(reply) => match reply.log {
                Some(log) if log.is_corrupt => "running, with corrupt data".to_owned(),
                Some(log) => format!("running, log ends at {}", log.last),
                None => "running etcd, log position unknown".to_owned(),
            },
        };
        say!("  {}: {}", label(facts, url), harmless(&state));
    }
}

pub(super) fn backups(config: &Config, backups: Option<&Backups>) {
    let state = match backups.map(|backups| backups.timeline.zip(backups.newest())) {
        None if config.backups.url.is_empty() && config.raft.read_replica => {
            "not configured on this read replica; if the voters have backups, first add their \
             ETCD_BACKUP_* options here"
                .to_owned()
        }
        None if config.backups.url.is_empty() => "not configured".to_owned(),
        None => "skipped; check with `quorate status` that uploads resume".to_owned(),
        Some(None) => "nothing to restore for this cluster".to_owned(),
        Some(Some((timeline, end))) => {
            format!("timeline {} ends at {}", timeline.number, end.text(&show))
        }
    };
    say!("  backups: {state}");
}

pub(super) fn snapshot(facts: &Facts, contents: &Contents) {
    let lineage = match contents.lineage.as_ref().map(|lineage| lineage.id) {
        None => "no lineage ID".to_owned(),
        Some(id) if Some(id) == facts.lineage_id() => "this cluster's lineage".to_owned(),
        Some(id) => format!("lineage {id:x}"),
    };
    let noun = if contents.keys == 1 { "key" } else { "keys" };
    say!(
        "  snapshot: revision {}, {} {noun}, {lineage}",
        contents.revision,
        contents.keys
    );
    for member in &contents.members {
        say!(
            "    member {} ({})",
            name(member),
            harmless(&member.peer_urls().join(","))
        );
    }
}

/// Prints what will be done, and what may be lost.
pub(super) fn plan(
    config: &Config,
    assessment: &Assessment,
    witness: Option<&WitnessCheck>,
    bumps: bool,
    is_in_place: bool,
    has_snapshot: bool,
) {
    let Assessment {
        facts,
        backups,
        choice,
    } = assessment;
    let backups = backups.as_ref();
    let stored = facts.local.stored();
    let used = stored.filter(|_| *choice == Choice::Local);
    let origin = if used.is_some() {
        "its own data"
    } else if has_snapshot {
        "the snapshot"
    } else {
        "the backups"
    };

    say!(
        "\nPlan:\n  Make {} a new cluster of one, from {origin}.",
        harmless(&config.name)
    );
    if facts.rewinds {
        say!("  Run this on one host only: the other members then join this one.");
    }
    if let Some(stored) = used.filter(|stored| stored.last.index > stored.committed) {
        say!(
            "  Keep the log entries after index {}. They are not known to be committed, but may \
             have been acknowledged.",
            stored.committed
        );
    }
    if bumps {
        say!("  Raise the revision and compact the history, so that clients refresh their caches.");
    }
    if facts.knows_members() && !is_in_place {
        elsewhere();
    }
    if witness.is_some() && is_in_place {
        say!("  Retire the witness, so that the other member cannot continue alone.");
    }
    if facts.local != Local::Empty {
        say!(
            "  Keep the old data in {}.",
            config.data_dir.join("aside.N").display()
        );
    }

    say!("\nWhat may be lost:");
    if let Some(writes) = unshared_writes(config, facts, backups, choice) {
        say!("  {writes} To give them up, the other members need --discard-writes.");
    }
    if facts.rewinds {
        return losses_after_point(
            facts,
            backups.map_or(TargetPoint::Newest, |it| it.point.target),
        );
    }

    let point = backups.and_then(Backups::newest).unwrap_or_default();
    let end = used.map_or(point.index, |stored| stored.last.index);
    match used {
        Some(_) => say!("  Writes after index {end} that reached only the other members."),
        None => say!("  All writes after {}.", point.text(&show)),
    }
    say!("  Those can include revoked certificates and deleted users; check them afterwards.");

    if let Some(witness) = witness {
        say!("  {}", harmless(&witness.losses(end)));
    }
    if used.is_none() && has_diverged(config) {
        say!("  The writes that only this member has, because it has diverged from its cluster.");
    }
    if let Some(stored) = stored.filter(|stored| stored.last.index > end) {
        say!("  This member's log, which continues to {}.", stored.last);
    }
    if let Some(history) = backups.and_then(Backups::history)
        && (history.tip().is_some_and(|tip| tip.index > end)
            || used.is_none() && history.is_stale())
    {
        say!("  The cluster did continue after index {end}, but those backups are incomplete.");
    }
    if used.is_some_and(|stored| stored.is_disputed) {
        say!("  This member's data differed from another member's, and may be corrupt.");
    }
    for (url, _) in facts.survivors().filter(|(_, reply)| reply.log.is_none()) {
        say!(
            "  {} may have newer data. Compare with `quorate recover --dry-run` there.",
            label(facts, url)
        );
    }

    if used.is_some() && witness.is_some_and(|witness| witness.is_in_sync(end)) {
        say!(
            "This member is in sync, so starting it with --witness-cold-start may make a recovery \
             unnecessary."
        );
    }
    say!(
        "Members that do not respond must be down. Behind a network partition they may still \
         accept writes.\n"
    );
}

pub(super) fn elsewhere() {
    say!(
        "  Leave the old cluster its witness and its backups, because this may be a drill. If the \
         member only has a new address, add --moved."
    );
}

/// Writes that the recovery loses even if they precede the point at which its data ends.
pub(super) fn unshared_writes(
    config: &Config,
    facts: &Facts,
    backups: Option<&Backups>,
    choice: &Choice,
) -> Option<&'static str> {
    if has_diverged(config) {
        return Some(
            "All writes that the other members have accepted since they were rolled back.",
        );
    }

    let backups = backups?;
    let timeline = backups.history()?;
    let own = facts.process()?.lineage.filter(|own| !own.is_pending())?;
    let mut related = own.parents.iter().map(|parent| parent.id).chain([own.id]);
    if *choice != Choice::Local && !related.any(|id| timeline.may_belong_to(Some(id))) {
        return Some(
            "All writes of the current cluster, because the backups are of another lineage.",
        );
    }

    (!facts.rewinds && backups.has_successor())
        .then_some("All writes of the cluster that has continued in a later backup timeline.")
}

fn losses_after_point(facts: &Facts, point: TargetPoint) {
    let point = match point {
        TargetPoint::Time(time) => show(time),
        TargetPoint::Revision(revision) => format!("revision {revision}"),
        TargetPoint::Index(index) => format!("index {index}"),
        TargetPoint::Newest => "the snapshot".to_owned(),
    };
    say!("  All writes after {point}, including changes to users and leases.");
    if facts.check_quorum_is_lost().is_err() {
        say!(
            "  The cluster is running. Writes that it accepts until this member starts are lost too."
        );
    }
    for (url, reply) in facts.survivors() {
        if reply.log.is_none() {
            say!(
                "  {} runs etcd, and keeps serving until you stop it.",
                label(facts, url)
            );
        }
    }
    say!("Members that cannot reach this one keep serving until you stop them.\n");
}

pub(super) fn refusal(local_member: &LocalMember, facts: &Facts, why: &Refusal) -> String {
    const ANYWAY: &str = "To replace the cluster anyway, stop the other members first";
    let dir = local_member.config.data_dir.display();
    match why {
        Refusal::Copy(url) => format!(
            "this member is running at {}, so {dir} is a copy or the wrong directory. For a drill, \
             use `quorate backup restore`. To recover here, stop the original first",
            harmless(url)
        ),
        Refusal::NotInPlace => format!(
            "a quorum is alive, and this machine does not have the address of a member. Run this on \
             a member's host. For a drill, use `quorate backup restore`. {ANYWAY}"
        ),
        Refusal::QuorumAlive => format!(
            "a quorum is alive: a majority of the voters is running. Check it with `quorate \
             status`. If only this member is broken, run `quorate rejoin`. {ANYWAY}"
        ),
        Refusal::QuorumPossible if local_member.config.managed_dir.is_some() => {
            let config = &local_member.config;
            let flag = config
                .managed_dir
                .as_ref()
                .map(|dir| dir_argument(dir, local_member.has_service()));
            format!(
                "a quorum may be alive: a majority of the voters is running, but some are starting or \
                 reject this member. {}. {ANYWAY}",
                crate::local::setup::change::how_to_renew_keys(config, &flag.unwrap_or_default())
            )
        }
        Refusal::QuorumPossible => format!(
            "a quorum may be alive: a majority of the voters is running, but some reject requests. \
             Wait until they have started, or fix the peer certificates. {ANYWAY}"
        ),
        Refusal::HasLeader(url) => format!(
            "a quorum is alive: {} has a leader. Check the network between this machine and the \
             other members. If only this member is broken, run `quorate rejoin`",
            label(facts, url)
        ),
        Refusal::StartSuffices if facts.is_running => format!(
            "enough members are running for a quorum; check them with `quorate status`. {ANYWAY}"
        ),
        Refusal::StartSuffices => format!(
            "no recovery is needed: starting this member restores the quorum. {} If its data is \
             corrupt, recover on another member, or add --from-backup. {ANYWAY}",
            local_member.how_to_start()
        ),
        Refusal::Replaced(url) => {
            let replies = facts.positions.clusters().filter(|(at, _)| *at == url);
            let is_newer = |own: &Process| {
                replies
                    .clone()
                    .any(|(_, reply)| relate(own, &reply.process()).is_newer())
            };
            if facts.process().is_some_and(|own| !is_newer(&own)) {
                return format!(
                    "{} belongs to another cluster, which has a quorum, and may lack this member's \
                     writes. To keep them, stop that cluster, and run this again. `quorate status` \
                     shows both choices",
                    label(facts, url)
                );
            }
            let members = replies.flat_map(|(_, reply)| &reply.members);
            let urls = members.flat_map(|m| dialable(&m.client_urls, m.peer_urls(), Vantage::Peer));
            format!(
                "{} belongs to another cluster, which has a quorum. If that is the recovered \
                 cluster, stop this member and run `{}` with its options. Otherwise stop that \
                 cluster first",
                label(facts, url),
                rejoin_command(&urls.collect::<Vec<_>>())
            )
        }
        Refusal::RunThere(url) => format!(
            "{} is the best source of data; run `quorate recover` there. To give up its data, stop \
             that member and run this again",
            label(facts, url)
        ),
        Refusal::LocalUnusable if matches!(facts.local, Local::Fenced(..)) => format!(
            "the data in {dir} is fenced, and may be outdated. Recover on another member, or add \
             --from-backup. If it is the only data left, first run `quorate clean --fence --yes` \
             with this member's options"
        ),
        Refusal::LocalUnusable => format!(
            "the data in {dir} cannot be used. Check --data-dir and --wal-dir, recover on another \
             member, or add --from-backup"
        ),
        Refusal::NoData => format!(
            "found no data to recover from. Check --data-dir ({dir}) and --backup-url, run this on \
             a member that has its data, or add --snapshot-file"
        ),
    }
}

/// The refusal for a diverged member whose backups end after its log.
pub(super) fn diverged_from_backups(line: &CommandLine) -> String {
    format!(
        "this member has diverged from its cluster. The backups end later, but may lack the writes \
         that only this member has.\n  \
         To keep this member's data: {}\n  \
         To give it up for the backups: {}",
        line.with("--skip-backups"),
        line.with("--from-backup")
    )
}

fn rejoin_command(endpoints: &[String]) -> String {
    let list = health::shell_quote(&harmless(&endpoints.join(",")));
    format!("quorate rejoin --set-aside --endpoints={list}")
}

pub(super) fn steps_in_a_pod(state: Option<String>) {
    say!("To recover, repeat this command with --yes instead of --dry-run.");
    if let Some(state) = state {
        say!(
            "To use an init container instead, set the Helm value recovery.state={state} and delete this pod."
        );
    }
}

pub(super) fn next_steps(
    local_member: &LocalMember,
    former: &Former,
    uses_dir: bool,
    rewinds: bool,
) {
    let config = &local_member.config;
    if lifecycle::pod::is_pod(config) {
        say!(
            "\nEmpty pods join by themselves. In each other pod, run `quorate rejoin --set-aside`."
        );
        return;
    }
    if former.is_drill {
        say!(
            "\nThis counts as a drill: change nothing on the old cluster's hosts. If it does replace \
             that cluster, add the others as docs/repair/disaster-recovery.md describes."
        );
        return;
    }
    if config.bootstrap.auto.is_enabled {
        say!(
            "\nEmpty members join by themselves, if their --initial-cluster or StatefulSet includes \
             this one. Restart the others with empty data directories."
        );
        return;
    }

    let own_urls = texts(&config.urls.advertise_peer);
    // `join` takes no endpoints, and finds this member at its listed address.
    let joins = former.is_listed && config.managed_dir.is_some();
    let mut command = if joins {
        "quorate join --set-aside".to_owned()
    } else {
        rejoin_command(&dialable(
            &texts(&config.urls.advertise_client),
            &own_urls,
            Vantage::Peer,
        ))
    };
    if former.has_unshared_writes {
        command += " --discard-writes";
    }

    let others = former
        .members
        .iter()
        .filter(|member| member.name != config.name);
    let mut names: BTreeSet<_> = others.map(name).collect();
    if names.is_empty() {
        names.insert("each other member".into());
    }

    if rewinds && former.is_in_place {
        say!("\nThe other members stop once this one runs. Then add them again, one at a time:");
    } else {
        say!("\nNext, stop all other members. Then add them again, one at a time:");
    }
    for name in names {
        say!("  on {name}: {command}");
    }

    if uses_dir {
        say!("Add --dir with that member's directory.");
    } else if !local_member.has_service() {
        say!("Add that member's flags or configuration file.");
    }
    if !joins {
        say!("Start each member when its command says so.");
    }
    if config.managed_dir.is_none() {
        say!("With authentication, the first one needs the command twice.");
    }
}

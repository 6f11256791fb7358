//! `quorate recover`: builds a single-member cluster from the newest data after a loss of quorum,
//! or from an earlier point in the backups or a snapshot.
//!
//! ```text
//!   assess --> confirm --> stop and lock --> assess again --> build --> swap --> start
//! ```
//!
//! The result has a new cluster ID, so it rejects the former members. `cluster::recover` makes the
//! decision, and `storage::datadir::swap` swaps the data in a crash-safe way.

mod backups;
mod build;
mod report;
mod snapshot;

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use archive::Identity;
use backup::{RestoreTarget, TargetPoint};
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, repeated, switch, text, unsigned};
use cli::{CommandError, harmless, say, show};
use cluster::recover::{self, Choice, Facts, Local, Refusal};
use cluster::restore::{BUMP_MAX, Kind};
use cluster::{Position, Survey};
use config::Config;
use lifecycle::data_dir::{self, is_prepared, migrate_from_etcd};
use lifecycle::pod::{Hold, is_pod};
use lifecycle::recover::WitnessCheck;
use lifecycle::registration::Registration;
use member::cluster::addresses::is_advertised;
use member::intent::Intent;
use state::bootstrap::BOOTSTRAP_TERM;
use state::membership::{Member, Witness};
use storage::bolt::Reader;

use crate::local::address::is_local_address;
use crate::local::installation::Installation;
use crate::local::member::{LocalMember, dir_flag};
use crate::local::new_data::{finish, obstacles};
use crate::local::peers::Peers;
use crate::local::surroundings::{self, has_diverged};
use crate::local::texts;
use crate::repository::source;
use crate::shared_flags::is_given;
use crate::table::{Action, Invocation, Row, Syntax};
use backups::{Backups, Repository};
use build::Former;
use report::CommandLine;

/// Election timeouts within which a leader without a quorum steps down, and its followers notice.
const LEADER_TIMEOUTS: u64 = 5;
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) const ROW: Row = Row {
    name: "recover",
    summary: "Rebuild a cluster that has lost its quorum",
    usage: "[flags] [FILE | SERVER-FLAGS]",
    description: "\
Compares this member's data with the surviving members and the backup repository, and shows what
may be lost. After confirmation it makes this member a new cluster of one with the newest data,
and prints the command for the other members. The old data is kept in `aside.N`. It refuses while
a quorum is alive, or while the backups grow. If the command is interrupted, run it again.

With `--at`, `--revision` or `--index` it returns to that point in the backups. On a member's own
host this also replaces a cluster that has a quorum, whose other members then stop by themselves.
`--snapshot-file` does the same with a snapshot file, whose contents it shows first.

It reads the member's options as `quorate rejoin` does. It stops and starts `etcd.service` if
that runs the member, or the member in its own StatefulSet pod; otherwise stop the member first.",
    flags,
    usage_status: 2,
    syntax: Syntax::WithServerOptions,
    examples: &[
        (
            "Show where the newest data is, and what may be lost",
            "quorate recover --dry-run",
        ),
        ("Recover the member of etcd.service", "quorate recover"),
        (
            "Return the whole cluster to an earlier time",
            "quorate recover --at \"2026-12-26 14:03\"",
        ),
        (
            "Recover from encrypted backups, without a prompt",
            "quorate recover --yes --from-backup --identity key.txt",
        ),
    ],
    exit_statuses: &[
        (
            0,
            "The member is a cluster of one, the dry run found no obstacle, or the state differs",
        ),
        (1, "The recovery failed or was refused"),
        (2, "Invalid command line"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let own = vec![
        dir_flag(),
        switch("dry-run", "show the plan, and change nothing"),
        switch("yes", "do not ask for confirmation"),
        text("if-state", "do nothing unless the member is in this state, from a dry run in a pod")
            .value_name("STATE"),
        text("snapshot-file", "return to this snapshot file; - reads standard input").value_name("FILE"),
        switch("allow-other-cluster", "accept a --snapshot-file that another cluster has saved"),
        switch("from-backup", "ignore this member's data, for example if it is corrupt"),
        switch("skip-backups", "do not read the backup repository"),
        switch("skip-witness", "do not read or retire the witness, for a drill on a copy"),
        switch("moved", "this is no drill, despite a new address: take over witness and backups"),
        unsigned("timeline", "backup timeline, as shown by `quorate backup list`"),
        repeated("identity", "age secret key for encrypted backups; repeatable").value_name("FILE"),
        unsigned(
            "bump-revision",
            "raise the revision and compact, so that clients refresh their caches; 0 keeps the history",
        )
        .default_value("1000000000"),
    ];
    [own, crate::repository::point_flags()].concat()
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    cli::output::ignore_errors();

    let identities = read_flags(call.given);
    let identities =
        identities.map_err(|why| CommandError::from(why).with_code(ROW.usage_status))?;
    let point = crate::repository::check_repeated_flags(call.line)
        .and_then(|()| source::restore_target(call.given));
    let point = point.map_err(|why| why.with_code(ROW.usage_status))?;
    let has_snapshot = is_given(call.given, "snapshot-file");
    if has_snapshot && point.target != TargetPoint::Newest {
        let why = "--snapshot-file conflicts with --at, --revision and --index".to_owned();
        return Err(CommandError::from(why).with_code(ROW.usage_status));
    }

    // Open the snapshot before `LocalMember::of` changes the working directory.
    let snapshot = has_snapshot
        .then(|| snapshot::open(call.given.text("snapshot-file")))
        .transpose()?;

    let local_member = LocalMember::of(call)?;
    let config = &local_member.config;
    if config.force_new_cluster || lifecycle::is_proxy(config)? {
        let why = "these options start a proxy or have --force-new-cluster; correct them first";
        return Err(why.to_owned().into());
    }
    let is_read = !config.backups.url.is_empty() && !call.given.is_on("skip-backups");
    if point.target != TargetPoint::Newest && !is_read {
        let why = "an earlier point needs the backups: set --backup-url, and omit --skip-backups";
        return Err(why.to_owned().into());
    }

    let repository = is_read.then(|| local_member.as_user(|| Repository::new(config, identities)));
    let recovery = Recovery {
        given: call.given,
        line: CommandLine::new(call.words),
        point,
        snapshot,
        local_member: &local_member,
        peers: local_member.as_user(|| Peers::new(config))?,
        repository: repository.transpose()?,
    };
    Ok(cli::memory::watched(|| recovery.run())?)
}

/// Checks the flags, and reads the secret keys as the calling user.
fn read_flags(given: &ArgMatches) -> Result<Vec<Identity>, String> {
    if given.unsigned("bump-revision") > BUMP_MAX {
        return Err(format!("--bump-revision must be at most {BUMP_MAX}"));
    }
    if given.is_on("skip-backups") && (given.is_on("from-backup") || is_given(given, "timeline")) {
        return Err("--skip-backups conflicts with --from-backup and --timeline".into());
    }

    let mut identities = Vec::new();
    for file in given.repeated("identity") {
        let read = Identity::read_all(Path::new(if file == "-" { "/dev/stdin" } else { file }));
        identities.extend(read.map_err(|why| format!("--identity: {why}"))?);
    }
    Ok(identities)
}

struct Recovery<'a> {
    given: &'a ArgMatches,
    line: CommandLine,
    local_member: &'a LocalMember,
    peers: Peers,
    /// Parsed once, because a time may be relative.
    point: RestoreTarget,
    /// Takes the place of the backups as the source of the data.
    snapshot: Option<Reader>,
    repository: Option<Repository>,
}

/// The facts, and the data source that they select.
struct Assessment {
    facts: Facts,
    backups: Option<Backups>,
    choice: Choice,
}

impl Recovery<'_> {
    fn run(&self) -> Result<(), String> {
        let local_member = self.local_member;
        let config = &local_member.config;
        if is_prepared(config) {
            return self.resume();
        }
        if is_given(self.given, "if-state") {
            let local = local_member.as_user(|| Ok(data_dir::inspect(config)?.content(config)))?;
            let found = state_of(config, &local);
            if found.as_deref() != Some(self.given.text("if-state")) {
                say!("Nothing was changed: this member does not match --if-state.");
                return Ok(());
            }
        }

        let facts = local_member.as_user(|| self.facts(None))?;
        if is_recovered(&facts) && !facts.rewinds {
            return self.resume();
        }

        report::members(config, &facts);
        let first = local_member.as_user(|| self.assess(facts, true))?;
        local_member.as_user(|| {
            self.check_snapshot(&first.facts)?;
            if self.is_in_place(&first.facts) {
                self.check_uploads(&first)?;
            }
            Ok(())
        })?;

        let stored = first.facts.local.stored();
        let witness = match stored.and_then(|own| Some((own.witness.as_ref()?, &own.process))) {
            Some((witness, me)) => {
                local_member.as_user(|| self.check_witness(&first.facts, witness, me.member_id))?
            }
            None => None,
        };

        let bumps = self.given.unsigned("bump-revision") > 0;
        report::plan(
            config,
            &first,
            witness.as_ref(),
            bumps,
            self.is_in_place(&first.facts),
            self.snapshot.is_some(),
        );
        if !first.facts.is_running && !local_member.is_service_active() {
            local_member.as_user(|| check_start(config))?;
        }

        if is_pod(config) && self.given.is_on("dry-run") {
            report::steps_in_a_pod(
                state_of(config, &first.facts.local).filter(|_| !self.rewinds()),
            );
        }
        if self.given.is_on("dry-run") {
            local_member.as_user(|| build::rehearse(self, &first))?;
            say!("Dry run: nothing was changed.");
            return Ok(());
        }

        if first.facts.is_running && !local_member.is_service_active() && !is_pod(config) {
            return Err("this member is running; stop it, and run this command again".into());
        }
        self.confirm()?;

        let _hold = Hold::take(config)?;
        local_member.systemctl(&["stop"])?;
        let replaced = local_member.as_user(|| self.replace(&first, witness.as_ref()));
        if replaced.is_err() && first.facts.is_running && !is_prepared(config) {
            // Restart the member, because a recovery on another member needs its log position.
            let _ = local_member.systemctl(&["start", "--no-block"]);
        }
        self.conclude(&replaced?)
    }

    fn rewinds(&self) -> bool {
        self.point.target != TargetPoint::Newest || self.snapshot.is_some()
    }

    /// Whether the new member takes the place of an old one. If not, this may be a drill.
    fn is_in_place(&self, facts: &Facts) -> bool {
        self.given.is_on("moved") || facts.is_listed() && !self.given.is_on("skip-witness")
    }

    /// Shows the contents of the snapshot file, and refuses another cluster's.
    fn check_snapshot(&self, facts: &Facts) -> Result<(), String> {
        let Some(file) = &self.snapshot else {
            return Ok(());
        };
        let contents = snapshot::Contents::read(file)?;
        report::snapshot(facts, &contents);

        // A new installation has no writes to lose, and is the usual target of another cluster's
        // snapshot.
        let extent = surroundings::extent(&self.local_member.config);
        let has_writes = extent.is_none_or(|own| own.revision > 1 || own.has_v2_keys)
            || facts
                .survivors()
                .any(|(_, reply)| reply.log.is_none_or(|log| log.revision != Some(1)));

        if has_writes
            && facts.is_foreign_snapshot(&contents.members, contents.lineage.as_ref())
            && !self.given.is_on("allow-other-cluster")
        {
            return Err(
                "this snapshot is from another cluster. To replace all of this cluster's data \
                by it, add --allow-other-cluster"
                    .into(),
            );
        }
        Ok(())
    }

    /// Refuses if the backups are ahead of this member, and have grown since `assessment`. A return
    /// to an earlier point is exempt, because it may replace a working cluster.
    fn check_uploads(&self, assessment: &Assessment) -> Result<(), String> {
        match &assessment.backups {
            Some(backups) if assessment.choice == Choice::Backup && !self.rewinds() => {
                backups.check_uploads_have_ended(&self.local_member.config)
            }
            _ => Ok(()),
        }
    }

    /// Completes a recovery that was confirmed earlier.
    fn resume(&self) -> Result<(), String> {
        let local_member = self.local_member;
        let config = &local_member.config;
        say!("An earlier run has already built the recovered member.");
        if self.rewinds() {
            say!(
                "It has the point of that run. For another point, repeat this command afterwards."
            );
        }
        if self.given.is_on("dry-run") {
            say!("Dry run: nothing was changed. Run this without --dry-run to finish.");
            return Ok(());
        }

        if is_prepared(config) {
            let _hold = Hold::take(config)?;
            local_member.systemctl(&["stop"])?;
            local_member.as_user(|| finish(&data_dir::lock(config)?))?;
        }

        let built = local_member
            .as_user(|| Ok(data_dir::inspect(config)?))?
            .identity;
        self.conclude(&Former {
            members: configured_members(config),
            is_in_place: false,
            is_listed: false,
            has_unshared_writes: false,
            is_drill: built.is_some_and(|own| !cluster::identity::is_recovered(own.cluster_id)),
        })
    }

    /// Gathers the facts. `confirmed` has the earlier ones once this process has locked the data
    /// directory.
    fn facts(&self, confirmed: Option<&Facts>) -> Result<Facts, String> {
        let config = &self.local_member.config;
        let found = data_dir::inspect(config)?;
        let local = match found.content(config) {
            // This fence protects writes that only this member has, and a recovery keeps them.
            Local::Fenced(stored, _) if has_diverged(config) => Local::Member(stored),
            local => local,
        };
        let members = match local.members() {
            [] => configured_members(config),
            stored => stored.to_vec(),
        };

        let mut own_urls = texts(&config.urls.advertise_peer);
        // The member list may have another name for this member's address.
        let own_id = found.identity.map(|own| own.member_id);
        let own = members
            .iter()
            .find(|own| Some(own.id) == own_id && is_advertised(config, own));
        own_urls.extend(own.into_iter().flat_map(|own| own.peer_urls().to_vec()));

        let mut facts = Facts {
            local,
            is_running: found.is_in_use && confirmed.is_none(),
            own_urls,
            registered: Registration::read(config).and_then(|own| own.member),
            rewinds: self.rewinds(),
            // Behind NAT, only a running member shows that this machine owns the address.
            owns_address: match confirmed {
                Some(facts) => facts.owns_address,
                None => self.rewinds() && (found.is_in_use || has_address(config)),
            },
            members,
            positions: Survey::default(),
            ignores_local: self.given.is_on("from-backup"),
        };

        // A leader that has just lost its quorum needs time to step down, so repeat the survey.
        let limit = Duration::from_millis(LEADER_TIMEOUTS * config.raft.election_ms.max(1_000));
        let begun = Instant::now();
        loop {
            facts.positions = self.peers.positions(config, &facts.members)?;
            let has_leader = matches!(facts.check(), Err(Refusal::HasLeader(_)));
            if !has_leader || begun.elapsed() > limit {
                return Ok(facts);
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Lists the backups, and chooses the source of the data or refuses.
    fn assess(&self, facts: Facts, prints: bool) -> Result<Assessment, String> {
        let config = &self.local_member.config;
        let explain = |why| report::refusal(self.local_member, &facts, &why);
        facts.check().map_err(explain)?;

        // A diverged member is recovered for its own data, unless the operator has named a source.
        let names_source = facts.ignores_local || facts.rewinds || self.point.timeline.is_some();
        let diverged_at = facts
            .local
            .stored()
            .filter(|_| !names_source && has_diverged(config))
            .map(|stored| stored.last);

        let list =
            |repository| Backups::list(repository, &facts, self.point, diverged_at, &self.line);
        let mut backups = self.repository.as_ref().map(list).transpose()?;
        if prints {
            report::backups(config, backups.as_ref());
        }

        let newest = match self.snapshot {
            Some(_) => Some(Position::default()),
            None => backups.as_ref().and_then(Backups::position),
        };
        let choice = recover::choose(&facts, newest).map_err(explain)?;
        if choice == Choice::Backup && diverged_at.is_some() {
            return Err(report::diverged_from_backups(&self.line));
        }
        if let (Choice::Backup, Some(backups), None) = (choice, &mut backups, &self.snapshot) {
            backups.source.allows_unverified = self.given.is_on("allow-unverified");
            if facts.rewinds && prints {
                backups.source.plan(backups.point).map_err(|why| why.text)?;
            }
            backups.plan().map_err(|why| match facts.local.stored() {
                Some(_) if !facts.rewinds && !facts.ignores_local => {
                    format!("{why}. --skip-backups recovers this member's older data")
                }
                _ => why,
            })?;
        }
        Ok(Assessment {
            facts,
            backups,
            choice,
        })
    }

    /// Refuses if the witness shows that a member serves alone, or that the cluster was already
    /// recovered. Returns `None` with `--skip-witness`.
    fn check_witness(
        &self,
        facts: &Facts,
        witness: &Witness,
        me: u64,
    ) -> Result<Option<WitnessCheck>, String> {
        if self.given.is_on("skip-witness") {
            say!(
                "{}",
                harmless(&WitnessCheck::not_retired(witness, "--skip-witness"))
            );
            return Ok(None);
        }

        let config = &self.local_member.config;
        let url = harmless(&witness.url);
        // An isolated clone sees no member, and only the witness shows that its original runs.
        if facts.may_replace_quorum() && (facts.is_running || facts.survivors().next().is_some()) {
            say!("  witness: {url}");
            let check = WitnessCheck::without_watching(config, witness, me);
            return Ok(Some(transport::runtime()?.block_on(check)));
        }

        let limit = WitnessCheck::watch_time(config).as_secs();
        say!("  witness: {url} (checking for up to {limit} s)");
        let check = WitnessCheck::take(config, witness, me);
        let checked = transport::runtime()?.block_on(check);
        checked.map(Some).map_err(|why| why.to_string())
    }

    fn retire_witness(&self, check: &WitnessCheck, facts: &Facts) -> Result<(), String> {
        let config = &self.local_member.config;
        let runtime = transport::runtime()?;
        let outcome = if !Kind::Recover.retires_witness(self.is_in_place(facts)) {
            check.keep("this member may be a copy")
        } else if facts.may_replace_quorum() {
            runtime.block_on(check.retire_now(config))
        } else {
            runtime
                .block_on(check.retire(config))
                .map_err(|why| why.to_string())?
        };
        say!("{}", harmless(&outcome));
        Ok(())
    }

    fn confirm(&self) -> Result<(), String> {
        if self.given.is_on("yes") {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err("standard input is not a terminal; add --yes to confirm".into());
        }

        show!("Recover now? [y/N] ");
        let mut answer = String::new();
        let _ = io::stdin().lock().take(100).read_line(&mut answer);
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err("not confirmed; nothing was changed".into()),
        }
    }

    /// Replaces the stopped member.
    fn replace(
        &self,
        first: &Assessment,
        witness: Option<&WitnessCheck>,
    ) -> Result<Former, String> {
        let config = &self.local_member.config;
        check_start(config)?;
        if first.choice == Choice::Local {
            migrate_from_etcd(config).map_err(|fault| fault.to_string())?;
        }
        let lock = data_dir::lock(config)?;

        // Members may have returned while the prompt was open.
        let now = self.assess(self.facts(Some(&first.facts))?, false)?;
        if now.choice != first.choice || is_prepared(config) {
            return Err("the newest data is somewhere else now; run this command again".into());
        }
        // Each recovery stops its member before it surveys again, so at least one of two concurrent
        // recoveries notices the other.
        if self.rewinds() && now.facts.survivors().count() < first.facts.survivors().count() {
            return Err(
                "another member has stopped meanwhile, perhaps for a recovery of its own. Two \
                recoveries make two clusters, so run this command again on one host only"
                    .into(),
            );
        }

        if let Some((dir, backups)) = config.managed_dir.clone().zip(now.backups.as_ref())
            && self.rewinds()
            && let Err(why) = build::keep_revocations(&ca::Dir(dir), &now.facts, backups)
        {
            say!(
                "Warning: cannot read the newest revocations from the backups ({why}). Check `quorate \
                 cert list` afterwards, and repeat those that this member has missed."
            );
        }

        say!("Building the new member.");
        let former =
            lock.prepare(|old, new| build::member(self, first, &now, witness, old, new))?;
        finish(&lock)?;
        Ok(former)
    }

    /// Removes `--read-replica` from the file that `quorate join` has written. Returns whether it did.
    fn configure_as_voter(&self) -> bool {
        let Some(dir) = &self.local_member.config.managed_dir else {
            return false;
        };
        let dir = (!self.local_member.has_service()).then(|| dir.to_string_lossy().into_owned());
        let without = |text: &str| -> String {
            text.split_inclusive('\n')
                .filter(|line| !line.trim_start().starts_with("ETCD_READ_REPLICA="))
                .collect()
        };
        Installation::open(dir.as_ref()).is_ok_and(|own| own.edit(&without).is_ok())
    }

    fn conclude(&self, former: &Former) -> Result<(), String> {
        let config = &self.local_member.config;
        self.local_member.as_user(|| {
            for intent in [Intent::Join, Intent::Leave, Intent::Move] {
                intent.clear(&config.data_dir);
            }
            Ok(())
        })?;

        if config.raft.read_replica {
            if self.configure_as_voter() {
                say!("Removed ETCD_READ_REPLICA from the options: this member votes now.");
            } else {
                say!(
                    "This member votes now. Remove --read-replica from its options, or a later `quorate rejoin` demotes it."
                );
            }
        }

        say!("Recovered: this member is now a cluster of one, which tolerates no failure.");
        let started = self.local_member.systemctl(&["start"]);
        match started {
            Ok(true) => say!("Started etcd.service."),
            _ => say!("{}", self.local_member.how_to_start()),
        }

        report::next_steps(
            self.local_member,
            former,
            is_given(self.given, "dir"),
            self.rewinds(),
        );
        started.map(drop)
    }
}

/// Whether an advertised peer URL has an address of this machine. Startup trusts the advertised
/// URLs, but that is not enough to replace a working cluster: a copy may have the same options.
fn has_address(config: &Config) -> bool {
    let mut urls = config.urls.advertise_peer.iter();
    urls.any(|url| {
        url.is_socket()
            || transport::dns::first_address(url.host_port()).is_some_and(|address| {
                address.ip().is_unspecified() || is_local_address(address.ip())
            })
    })
}

/// The value for `--if-state`: name, cluster ID and last log index. A recovery or a new leader
/// changes it, so an init container that all pods share recovers one member at most once.
/// An empty member has none, because it would match again after the next lost volume.
fn state_of(config: &Config, local: &Local) -> Option<String> {
    let stored = local.stored()?;
    let cluster = stored.process.cluster_id;
    let index = stored.last.index;
    Some(format!("{}/{cluster:x}/{index}", config.name))
}

/// Whether the directory has a recovered member that has not been started yet.
fn is_recovered(facts: &Facts) -> bool {
    let stored = facts.local.stored().filter(|_| !facts.is_running);
    stored.is_some_and(|stored| {
        let own = &stored.process;
        let is_successor =
            cluster::identity::is_recovered(own.cluster_id) || !own.ancestry.replaced.is_empty();
        is_successor && stored.last.term == BOOTSTRAP_TERM
    })
}

/// The members of `--initial-cluster`, without IDs.
fn configured_members(config: &Config) -> Vec<Member> {
    let named = config.bootstrap.initial_cluster.iter();
    let members = named.map(|(name, urls)| Member {
        name: name.clone(),
        peer_urls: Some(texts(urls)),
        ..Member::default()
    });
    members.collect()
}

/// Finds what would keep the recovered member from starting, such as an outdated address.
fn check_start(config: &Config) -> Result<(), String> {
    // The first process of a pod has started with these options, and keeps its client ports.
    if is_pod(config) {
        return Ok(());
    }

    let mut alone = config.clone();
    // Add a directory level, because a bootstrap directly below existing data would be refused.
    alone.data_dir.push("recover.check");
    alone.bootstrap.initial_cluster =
        [(config.name.clone(), config.urls.advertise_peer.clone())].into();
    alone.bootstrap.existing = false;
    alone.bootstrap.discovery = None;
    alone.bootstrap.auto = Config::default().bootstrap.auto;

    match &obstacles(&alone)[..] {
        [] => Ok(()),
        found => Err(format!("the member would not start: {}", found.join("; "))),
    }
}

//! `quorate recover`: makes a cluster of one from the newest data after a loss of quorum.
//!
//! ```text
//!   assess --> confirm --> stop and lock --> assess again --> build --> swap --> start
//! ```
//!
//! The result has a new cluster ID, so it rejects the former members. `lifecycle::recover` has the
//! decision and the crash-safe swap.

mod backups;
mod build;
mod report;

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use archive::Identity;
use backup::Timeline;
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, repeated, switch, text, unsigned};
use cli::{CommandError, harmless, say, show};
use cluster::Survey;
use config::Config;
use ctl::restore::BOOTSTRAP_TERM;
use lifecycle::aside::Reserved;
use lifecycle::recover::plan::{self, Choice, Facts, Refusal};
use lifecycle::recover::{Local, Swap, WitnessCheck, is_prepared, migrate_from_etcd};
use state::membership::{Member, Witness};

use crate::backup::restore::BUMP_MAX;
use crate::backup::source::{self, is_given};
use crate::rejoin::local::{LocalMember, dir_flag};
use crate::rejoin::steps::{self, Peers};
use crate::rejoin::texts;
use crate::table::{Action, Invocation, Row, Syntax};
use backups::{Backups, Repository};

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
a quorum is alive. If the command is interrupted, run it again.

It reads the member's options as `quorate rejoin` does. It stops and starts `etcd.service` if
that runs the member; otherwise stop the member first.",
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
    vec![
        dir_flag(),
        switch("dry-run", "show the plan, and change nothing"),
        switch("yes", "do not ask for confirmation"),
        text("if-state", "do nothing unless the member is in this state, from a dry run in a pod")
            .value_name("STATE"),
        switch("from-backup", "ignore this member's data, for example if it is corrupt"),
        switch("skip-backups", "do not read the backup repository"),
        switch("skip-witness", "do not read or retire the witness, for a drill on a copy"),
        unsigned("timeline", "backup timeline, as shown by `quorate backup list`").alias("line"),
        repeated("identity", "age secret key for encrypted backups; repeatable").value_name("FILE"),
        unsigned(
            "bump-revision",
            "raise the revision and compact, so that clients refresh their caches; 0 keeps the history",
        )
        .default_value("1000000000"),
    ]
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    cli::output::ignore_errors();
    let identities = read_flags(call.given);
    let identities =
        identities.map_err(|why| CommandError::from(why).with_code(ROW.usage_status))?;
    let local_member = LocalMember::of(call)?;
    let config = &local_member.config;
    if config.force_new_cluster || lifecycle::is_proxy(config)? {
        let why = "these options start a proxy or have --force-new-cluster; correct them first";
        return Err(why.to_owned().into());
    }
    let is_read = !config.backups.url.is_empty() && !call.given.is_on("skip-backups");
    let repository = is_read.then(|| local_member.as_user(|| Repository::new(config, identities)));
    let recovery = Recovery {
        given: call.given,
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
    local_member: &'a LocalMember,
    peers: Peers,
    repository: Option<Repository>,
}

/// The facts, and the data that they select.
struct Assessment {
    facts: Facts,
    backups: Option<Backups>,
    choice: Choice,
}

impl Recovery<'_> {
    fn run(&self) -> Result<(), String> {
        let (local_member, config) = (self.local_member, &self.local_member.config);
        if is_prepared(config) {
            return self.resume();
        }
        if is_given(self.given, "if-state") {
            let has_data = || steps::inspect(config).map(|found| found.has_data);
            let found =
                local_member.as_user(|| Ok(state_of(config, &Local::read(config, has_data()?))))?;
            if found.as_deref() != Some(self.given.text("if-state")) {
                say!("Nothing was changed: this member does not match --if-state.");
                return Ok(());
            }
        }
        let facts = local_member.as_user(|| self.facts(false))?;
        if is_recovered(&facts) {
            return self.resume();
        }
        report::members(config, &facts);
        let first = local_member.as_user(|| self.assess(facts, true))?;
        let stored = first.facts.local.stored();
        let witness = match stored.and_then(|own| Some((own.witness.as_ref()?, own.identity))) {
            Some((witness, me)) => {
                local_member.as_user(|| self.check_witness(witness, me.member_id, &first.facts))?
            }
            None => None,
        };
        let bumps = self.given.unsigned("bump-revision") > 0;
        report::plan(config, &first, witness.as_ref(), bumps);
        if !first.facts.is_running && !local_member.is_service_active() {
            local_member.as_user(|| check_start(config))?;
        }
        let runs_in_pod = first.facts.is_running && !config.bootstrap.auto.statefulset.is_empty();
        if runs_in_pod {
            report::steps_in_a_pod(state_of(config, &first.facts.local));
        }
        if self.given.is_on("dry-run") {
            say!("Dry run: nothing was changed.");
            return Ok(());
        }
        if runs_in_pod {
            return Err("a running pod cannot recover itself; follow the steps above".into());
        }
        if first.facts.is_running && !local_member.is_service_active() {
            return Err("this member is running; stop it, and run this command again".into());
        }
        self.confirm()?;
        local_member.systemctl(&["stop"])?;
        let replaced = local_member.as_user(|| self.replace(first.choice, witness.as_ref()));
        if replaced.is_err() && first.facts.is_running && !is_prepared(config) {
            // A recovery on another member needs this one's log position.
            let _ = local_member.systemctl(&["start", "--no-block"]);
        }
        self.conclude(&replaced?)
    }

    /// Completes a recovery that was confirmed earlier.
    fn resume(&self) -> Result<(), String> {
        let (local_member, config) = (self.local_member, &self.local_member.config);
        say!("An earlier run has already built the recovered member.");
        if self.given.is_on("dry-run") {
            say!("Dry run: nothing was changed. Run this without --dry-run to finish.");
            return Ok(());
        }
        if is_prepared(config) {
            local_member.systemctl(&["stop"])?;
            local_member.as_user(|| finish(config, &Reserved::new(config)?))?;
        }
        self.conclude(&configured_members(config))
    }

    /// `is_locked`: this process holds the data directory.
    fn facts(&self, is_locked: bool) -> Result<Facts, String> {
        let config = &self.local_member.config;
        let found = steps::inspect(config)?;
        let local = Local::read(config, found.has_data);
        let members = match local.members() {
            [] => configured_members(config),
            stored => stored.to_vec(),
        };
        let mut facts = Facts {
            local,
            is_running: found.is_in_use && !is_locked,
            own_urls: texts(&config.urls.advertise_peer),
            members,
            positions: Survey::default(),
            ignores_local: self.given.is_on("from-backup"),
        };
        let limit = Duration::from_millis(LEADER_TIMEOUTS * config.raft.election_ms.max(1_000));
        let begun = Instant::now();
        loop {
            facts.positions = self.peers.positions(config, &facts.members)?;
            let has_leader = matches!(facts.check_quorum_is_lost(), Err(Refusal::HasLeader(_)));
            if !has_leader || begun.elapsed() > limit {
                return Ok(facts);
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn assess(&self, facts: Facts, prints: bool) -> Result<Assessment, String> {
        let config = &self.local_member.config;
        let explain = |why| report::refusal(self.local_member, &facts, &why);
        facts.check_quorum_is_lost().map_err(explain)?;
        let list = |repository| Backups::list(repository, &facts, source::timeline(self.given));
        let backups = self.repository.as_ref().map(list).transpose()?;
        if prints {
            report::backups(config, backups.as_ref());
        }
        let newest = backups.as_ref().and_then(Backups::position);
        let choice = plan::choose(&facts, newest).map_err(explain)?;
        if let (Choice::Backup, Some(backups)) = (choice, &backups) {
            backups.plan()?;
        }
        Ok(Assessment {
            facts,
            backups,
            choice,
        })
    }

    /// Refuses if a member serves alone, or was recovered. `None` with `--skip-witness`.
    fn check_witness(
        &self,
        witness: &Witness,
        me: u64,
        facts: &Facts,
    ) -> Result<Option<WitnessCheck>, String> {
        if self.given.is_on("skip-witness") {
            say!(
                "{}",
                harmless(&WitnessCheck::not_retired(witness, "--skip-witness"))
            );
            return Ok(None);
        }
        let config = &self.local_member.config;
        let limit = WitnessCheck::watch_time(config).as_secs();
        say!(
            "  witness: {} (checking for up to {limit} s)",
            harmless(&witness.url)
        );
        let checked = transport::runtime()?.block_on(WitnessCheck::take(config, witness, me));
        let check = checked.map_err(|why| why.to_string())?;
        Ok(Some(check.sparing_original(config, facts)))
    }

    fn retire_witness(&self, check: &WitnessCheck) -> Result<(), String> {
        let outcome = transport::runtime()?.block_on(check.retire(&self.local_member.config));
        say!("{}", harmless(&outcome.map_err(|why| why.to_string())?));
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

    /// Replaces the stopped member. Returns the other members of the old cluster.
    fn replace(
        &self,
        confirmed: Choice,
        witness: Option<&WitnessCheck>,
    ) -> Result<Vec<Member>, String> {
        let config = &self.local_member.config;
        check_start(config)?;
        if confirmed == Choice::Local {
            migrate_from_etcd(config).map_err(|fault| fault.to_string())?;
        }
        let lock = Reserved::new(config)?;
        // Members may have returned while the prompt was open.
        let now = self.assess(self.facts(true)?, false)?;
        if now.choice != confirmed || is_prepared(config) {
            return Err("the newest data is somewhere else now; run this command again".into());
        }
        say!("Building the new member.");
        let others = Swap::new(config).prepare(|old, new| {
            let others = build::member(self, &now, old, new)?;
            // Last, so that a failed build leaves the old cluster its witness.
            witness.map_or(Ok(()), |check| self.retire_witness(check))?;
            Ok(others)
        })?;
        finish(config, &lock)?;
        Ok(others)
    }

    fn conclude(&self, former: &[Member]) -> Result<(), String> {
        say!("Recovered: this member is now a cluster of one, which tolerates no failure.");
        let started = self.local_member.systemctl(&["start"]);
        match started {
            Ok(true) => say!("Started etcd.service."),
            _ => say!("{}", self.local_member.how_to_start()),
        }
        report::next_steps(self.local_member, former, is_given(self.given, "dir"));
        started.map(drop)
    }
}

fn finish(config: &Config, lock: &Reserved) -> Result<(), String> {
    for dir in Swap::new(config).finish(|| lock.set_aside())? {
        say!("Moved the old data to {}.", dir.display());
    }
    Ok(())
}

/// The value for `--if-state`: name, cluster ID and last log index. A recovery or a new leader
/// changes it, so an init container that all pods share recovers one member at most once.
/// An empty member has none, because it would match again after the next lost volume.
fn state_of(config: &Config, local: &Local) -> Option<String> {
    let stored = local.stored()?;
    let (cluster, index) = (stored.identity.cluster_id, stored.last.index);
    Some(format!("{}/{cluster:x}/{index}", config.name))
}

/// Whether the directory has the result of a recovery, which has not been started yet.
fn is_recovered(facts: &Facts) -> bool {
    let stored = facts.local.stored().filter(|_| !facts.is_running);
    stored.is_some_and(|stored| {
        Timeline::is_successor(stored.identity.cluster_id) && stored.last.term == BOOTSTRAP_TERM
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
    let mut alone = config.clone();
    // A bootstrap right below existing data would be refused.
    alone.data_dir.push("recover.check");
    alone.bootstrap.initial_cluster =
        [(config.name.clone(), config.urls.advertise_peer.clone())].into();
    (alone.bootstrap.existing, alone.bootstrap.discovery) = (false, None);
    alone.bootstrap.auto = Config::default().bootstrap.auto;
    match &steps::obstacles(&alone)[..] {
        [] => Ok(()),
        found => Err(format!("the member would not start: {}", found.join("; "))),
    }
}

//! Compares `quorate status` with the processes, and kills a member when it says that one may fail.

use std::fmt::{self, Display};

use serde_json::Value;

use super::actions::FORCE;
use super::rules::Rule;
use super::world::{Outcome, World, owned, require, retry};

/// The output of `quorate status -w json`.
pub struct Report(Value);

impl Report {
    /// Runs the command on a member's host.
    pub fn of(world: &World, member: usize) -> Outcome<Report> {
        let mut line = owned(&["status", "-w", "json", "--command-timeout=5s"]);
        line.push(location(world, member));
        if !world.cluster[member].is_managed() {
            line.extend(world.credentials(member));
        }
        let out = world.run(&line)?.out;
        let json = out.lines().find_map(|line| serde_json::from_str(line).ok());
        json.map(Report).ok_or(format!("status prints {out}"))
    }

    /// `None` without a quorum.
    pub fn tolerated(&self) -> Option<usize> {
        self.0["failuresTolerated"]
            .as_u64()
            .map(|count| count as usize)
    }

    pub fn is_healthy(&self) -> bool {
        self.0["health"] == "healthy"
    }

    /// Whether a member has responded, and cannot write.
    pub fn is_unavailable(&self) -> bool {
        self.0["health"] == "unavailable"
    }

    /// A migrated cluster gets its lineage ID some time after its last member.
    pub fn has_lineage(&self) -> bool {
        let members = self.0["members"].as_array().into_iter().flatten();
        members.map(|it| it["report"]["history"].is_string()).min() == Some(true)
    }

    /// Whether the kind of some finding begins with `prefix`.
    pub fn has(&self, prefix: &str) -> bool {
        let mut kinds = self
            .findings()
            .filter_map(|finding| finding["kind"].as_str());
        kinds.any(|kind| kind.starts_with(prefix))
    }

    /// The commands of all findings, and those that their advice quotes.
    pub fn commands(&self) -> Vec<String> {
        let mut commands = Vec::new();
        for finding in self.findings().flat_map(|it| [it, &it["alternative"]]) {
            let listed = finding["commands"].as_array().into_iter().flatten();
            commands.extend(listed.filter_map(Value::as_str));
            let advice = finding["advice"].as_str().unwrap_or_default();
            commands.extend(advice.split('"').skip(1).step_by(2));
        }
        owned(&commands)
    }

    /// The first choice of the finding of this kind.
    pub fn first_choice(&self, kind: &str) -> Vec<String> {
        let finding = self.findings().find(|it| it["kind"] == kind);
        finding.map(commands_of).unwrap_or_default()
    }

    /// The commands that give the member `name` the cluster's data.
    pub fn replacement(&self, name: &str) -> Option<Vec<String>> {
        let choices = self.about(name).flat_map(|it| [it, &it["alternative"]]);
        choices
            .map(commands_of)
            .find(|commands| commands.concat().contains("--set-aside"))
    }

    pub fn has_reason(&self, name: &str, reasons: &[&str]) -> bool {
        self.about(name)
            .any(|it| reasons.iter().any(|reason| it["reason"] == *reason))
    }

    fn about(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.findings().filter(move |it| it["values"][0] == name)
    }

    fn findings(&self) -> impl Iterator<Item = &Value> {
        self.0["findings"].as_array().into_iter().flatten()
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "status says {}, tolerates {}",
            self.0["health"], self.0["failuresTolerated"]
        )?;
        self.findings()
            .try_for_each(|finding| write!(out, "; {}: {}", finding["kind"], finding["message"]))
    }
}

/// The argument with which commands find a member's options.
pub fn location(world: &World, member: usize) -> String {
    let host = &world.cluster[member];
    if host.is_managed() {
        return world.options(member).concat();
    }
    host.write_options(&world.options(member))
}

fn commands_of(choice: &Value) -> Vec<String> {
    serde_json::from_value(choice["commands"].clone()).unwrap_or_default()
}

/// Waits for a report that passes a test.
pub fn until(
    world: &World,
    member: usize,
    what: &str,
    passes: impl Fn(&Report) -> bool,
) -> Outcome<Report> {
    Rule::StatusIsTrue.check(retry(what, || {
        let report = Report::of(world, member)?;
        require(passes(&report), &report).map(|()| report)
    }))
}

/// The failures that the cluster tolerates with this many working voters.
fn tolerance(world: &World, working: usize) -> usize {
    let witness = usize::from(world.has_witness);
    let majority = (world.members.len() + witness) / 2 + 1;
    (working + witness).saturating_sub(majority)
}

/// Whether a finding is right although all members work.
fn has_cause(world: &World, finding: &Value) -> bool {
    let message = finding["message"].as_str().unwrap_or_default();
    let is_forced = |member: &usize| {
        let line =
            std::fs::read_to_string(format!("/proc/{}/cmdline", world.cluster[*member].pid()));
        line.is_ok_and(|line| line.contains(FORCE))
    };
    // Only a Quorate leader uploads backups. A read replica soon notices that there is none.
    let all_voters_run_etcd = world.members.iter().all(|m| world.cluster[*m].runs_etcd());

    finding["severity"] == "advice"
        || all_voters_run_etcd && message.contains("has no upload of the current leader")
        || finding["kind"] == "rotation-exposed"
        || message.contains(FORCE) && world.sound().iter().any(is_forced)
        || finding["kind"] == "data-lost" && world.has_reused_id
}

/// A report may be too cautious for a while, but never too confident.
pub fn matches_the_processes(world: &World) -> Outcome<Report> {
    let sound = world.sound();
    // A diverged member counts until the verdict.
    let running = sound.len() + usize::from(world.diverged.is_some());
    let (least, most) = (tolerance(world, sound.len()), tolerance(world, running));
    let is_too_confident = |report: &Report| {
        report.tolerated() > Some(most) || report.is_healthy() && running < world.members.len()
    };
    let is_intact = sound.len() == world.members.len();
    let is_accurate = |report: &Report| {
        report.tolerated() >= Some(least)
            && (!is_intact || report.findings().all(|finding| has_cause(world, finding)))
    };
    let facts = format!("{running} of {} voters run", world.members.len());
    let member = sound[world.data().round as usize % sound.len()];
    let report = until(world, member, &facts, |report| {
        is_too_confident(report) || is_accurate(report)
    })?;
    Rule::StatusIsTrue.check(require(
        !is_too_confident(&report),
        format!("{facts}, but {report}"),
    ))?;
    Ok(report)
}

/// If `status` says that a member may fail, kills this one. The others must commit without it.
pub fn test_tolerance(world: &mut World, victim: usize) -> Outcome {
    let report = matches_the_processes(world)?;
    if report.tolerated() == Some(0) {
        return Ok(());
    }
    world
        .journal
        .note(format!("status tolerates a failure: kill m{victim}"));
    world.kill(victim);
    world.write_round().map_err(|why| {
        Rule::StatusIsTrue.broken(format!("{report}, but without m{victim}: {why}"))
    })?;
    world.bring_up(&[victim])?;
    // The next step relies on the checks, which also wait for the backups and the witness.
    super::checks::all(world, false)
}

//! Reads what `status` or a tool recommends, runs that command as it is written, and requires that it
//! works.

use std::process::Command;
use std::time::{Duration, Instant};

use conformance::process;

use super::checks;
use super::rules::Rule;
use super::status::{self, Report};
use super::world::{LIMIT, Outcome, World, require, retry};

/// The manual's command for a replacement that the operator decides on.
pub const REPLACE: &str = "quorate rejoin --set-aside";
/// A member keeps running with these reasons, but does not serve until the operator acts.
const CONFLICTS: [&str; 8] = [
    "beside-restore",
    "other-history",
    "other-cluster",
    "replaced",
    "moved",
    "data-lost",
    "rolled-back",
    "fenced",
];
/// The commands that only a cluster from `init` has.
const MANAGED_COMMANDS: [&str; 3] = ["join", "token", "cert"];
/// Time for which the operator watches such a member before acting.
const WATCH: Duration = Duration::from_secs(3);
/// Failures of `rejoin` that a busy machine or an election can cause.
const TRANSIENT: [&str; 6] = [
    "run this again",
    "timed out",
    "deadline",
    "unhealthy cluster",
    "leader",
    "no answer",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    Serves,
    /// It has exited, is quarantined, or belongs to another cluster.
    Refuses,
}

/// Waits for the result of a start that may be refused.
pub fn await_start(world: &mut World, member: usize) -> Outcome<Start> {
    let begun = Instant::now();
    let start = retry(&format!("m{member} serves, or says why not"), || {
        if world.cluster[member].exit_status().is_some() {
            return Ok(Start::Refuses);
        }
        let read = world.keys(member, false);
        let is_foreign = || begun.elapsed() > WATCH && reports_conflict(world, member);
        match &read {
            Ok(_) => Ok(Start::Serves),
            Err(_) if checks::is_quarantined(&read) || is_foreign() => Ok(Start::Refuses),
            Err(why) => Err(why.clone()),
        }
    })?;
    match world.cluster[member].exit_status() {
        Some(status @ 2..) => Err(format!("m{member} crashed with status {status}")),
        _ => Ok(start),
    }
}

/// Whether `status` on its host says that the member cannot serve with its data.
pub fn reports_conflict(world: &World, member: usize) -> bool {
    let name = &world.cluster[member].name;
    Report::of(world, member).is_ok_and(|report| report.has_reason(name, &CONFLICTS))
}

/// Starts a member whose data is in doubt. If it refuses, does what it says.
pub fn start_or_follow(world: &mut World, member: usize) -> Outcome {
    world.start(member);
    match await_start(world, member)? {
        Start::Serves => Ok(()),
        Start::Refuses => follow(world, member),
    }
}

/// The first command in backticks that contains `word`, in the last line of the log that has one.
fn command_in(log: &str, word: &str) -> Option<String> {
    log.lines().rev().find_map(|line| {
        let mut quoted = line.split('`').skip(1).step_by(2);
        quoted.find(|text| text.contains(word)).map(str::to_owned)
    })
}

/// Brings back a member that refuses to serve, with the commands that `status` prints on its host.
pub fn follow(world: &mut World, member: usize) -> Outcome {
    world.cluster[member].flags.clear();
    let name = &world.cluster[member].name;
    let report = status::until(
        world,
        member,
        &format!("a repair for m{member}"),
        |report| report.replacement(name).is_some(),
    )?;
    let commands = report.replacement(name).unwrap_or_default();
    run_as_printed(world, member, &commands)
}

/// Runs commands of which the last replaces the member's data. It adds only root's credentials.
pub fn run_as_printed(world: &mut World, member: usize, commands: &[String]) -> Outcome {
    let (last, preparations) = commands.split_last().ok_or("status prints no command")?;
    world
        .journal
        .note(format!("status recommends {commands:?}"));
    stop_as_printed(world, member, preparations)?;
    replace(world, member, last, Source::Status)
}

/// Starts the stopped survivor of a lost quorum, and follows `status` up to its `recover` command.
/// Returns the arguments of that command.
pub fn prepare_recovery(world: &mut World, survivor: usize) -> Outcome<Vec<String>> {
    world.boot(survivor);
    let report = status::until(world, survivor, "a lost quorum", |report| {
        !report.first_choice("no-quorum").is_empty()
    })?;
    let commands = report.first_choice("no-quorum");
    world
        .journal
        .note(format!("status recommends {commands:?}"));

    let at = commands
        .iter()
        .position(|line| line.starts_with("quorate recover"));
    let at = at.ok_or(format!("no recovery among {commands:?}"))?;
    stop_as_printed(world, survivor, &commands[..at])?;
    Ok(arguments_of(&commands[at]))
}

/// The words after the name of the program.
fn arguments_of(command: &str) -> Vec<String> {
    command.split(' ').skip(1).map(str::to_owned).collect()
}

/// Runs the commands that come before one that needs the member stopped.
fn stop_as_printed(world: &mut World, member: usize, preparations: &[String]) -> Outcome {
    for line in preparations {
        let done = process::run(Command::new("timeout").args(["60", "sh", "-c", line]));
        Rule::AdviceWorks.check(require(done.code == 0, format!("`{line}`: {done:?}")))?;
    }

    // The advice says to stop a member that was started manually, except for one from `init`.
    if world.settings.is_managed() && world.cluster[member].is_started() {
        Rule::AdviceWorks.check(retry("the commands stop the member", || {
            require(world.cluster.has_ended(member), "it runs")
        }))?;
    }
    world.stop(member)
}

/// Runs a command, again after a transient failure. Returns what it printed.
pub fn insist(world: &World, line: &[String]) -> Outcome<String> {
    retry(&line[0], || {
        let done = world.run(line)?;
        let said = done.out.lines().last().unwrap_or_default();
        (world.journal).note(format!("{} exits {}: {said}", line[0], done.code));
        match done.code {
            0 => Ok(Ok(done.out)),
            1 if TRANSIENT.iter().any(|text| said.contains(text)) => Err(done.out),
            _ => Ok(Err(format!("`{}` fails: {}", line[0], done.out))),
        }
    })?
}

/// Runs a `quorate rejoin` or `quorate join` command for a stopped member, which must then serve.
pub fn rejoin(world: &mut World, member: usize, command: &str) -> Outcome {
    replace(world, member, command, Source::Manual)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The command is complete.
    Status,
    /// The operator adds the member's options, and endpoints if the command asks for them.
    Manual,
}

fn replace(world: &mut World, member: usize, command: &str, source: Source) -> Outcome {
    world.cluster[member].flags.clear();
    Rule::AdviceWorks.check(match command.strip_prefix("quorate join") {
        Some(flags) => run_join(world, member, flags),
        None => run_rejoin(world, member, command, source),
    })
}

/// The command becomes the member's process.
fn run_join(world: &mut World, member: usize, flags: &str) -> Outcome {
    world.journal.note(format!("m{member}: join{flags}"));
    let host = &mut world.cluster[member];
    let mut line = format!("join{flags}");
    if !flags.contains("--dir") {
        line += " --dir m";
    }
    host.set_command("join");
    host.spawn_command(&mut host.quorate(&line))?;
    world.await_keys(member).map(drop)
}

/// Runs the command, and starts the member afterwards.
fn run_rejoin(world: &mut World, member: usize, command: &str, source: Source) -> Outcome {
    let mut words = arguments_of(command);
    let begun = Instant::now();
    let mut removed_replica = None;
    loop {
        let mut line = words.clone();
        if source == Source::Manual {
            line.extend(world.options(member));
        }
        // `--dir` provides the credentials.
        if !world.settings.is_managed() {
            line.extend(world.credentials(member));
        }
        let done = world.run(&line)?;
        let (shown, said) = (words.join(" "), done.out.lines().last().unwrap_or_default());
        world
            .journal
            .note(format!("m{member}: {shown} exits {}: {said}", done.code));
        let asks_for =
            |flag: &str| said.contains(flag) && !words.iter().any(|word| word.starts_with(flag));
        match done.code {
            0 => break,
            // It is still a learner, which `quorate join` promotes.
            3 if world.settings.is_managed() => break,
            // It is still a learner: "start it, then run this command again".
            3 if !world.cluster[member].is_started() => {
                world.start(member);
                retry("the learner runs", || world.status(member))?;
            }
            1 if source == Source::Manual && asks_for("--endpoints") => {
                words.push(world.endpoints(&world.sound()))
            }
            // At cluster version 3.5, a read replica takes the only place for a learner.
            1 if world.settings.stays_at_3_5
                && removed_replica.is_none()
                && said.contains("--max-learners") =>
            {
                removed_replica = Some(make_room(world, member, said)?);
            }
            1 if asks_for("--set-aside") => {
                world
                    .journal
                    .violation(format!("m{member} recommends `{command}`: {said}"));
                words.push("--set-aside".into());
            }
            code => {
                let may_pass = code == 1 && TRANSIENT.iter().any(|text| said.contains(text));
                let failed = format!("`{command}` does not bring m{member} back: {}", done.out);
                require(may_pass && begun.elapsed() < LIMIT, failed)?;
                std::thread::sleep(Duration::from_millis(500));
            }
        }
    }
    if world.settings.is_managed() {
        world.cluster[member].set_command("join");
    }
    world.diverged.take_if(|diverged| *diverged == member);
    if !world.cluster[member].is_started() {
        world.start(member);
    }
    world.await_keys(member)?;
    removed_replica.map_or(Ok(()), |replica| rejoin(world, replica, REPLACE))
}

/// Runs the command in a refusal, which must remove the read replica. Returns that replica.
fn make_room(world: &mut World, member: usize, refusal: &str) -> Outcome<usize> {
    let replica = *world.settings.replicas().first().ok_or(refusal)?;
    let command = command_in(refusal, "etcdctl member remove").ok_or(refusal)?;
    require(
        command.ends_with(&format!(" {:x}", world.id(replica)?)),
        refusal,
    )?;
    let words: Vec<_> = command.split(' ').skip(1).collect();
    world.etcdctl(world.other_than(member), &words, Some("member not found"))?;
    world.stop(replica)?;
    Ok(replica)
}

/// A member at new addresses either announces them itself, or `status` on its host prints the commands
/// that do. A password login may fail there, so such a cluster gets the logged command, via `through`.
pub fn update_peer_url(world: &mut World, member: usize, through: usize) -> Outcome {
    let uses_log = world.settings.uses_password;
    let what = format!("m{member} has its peer URL, or advises `member update`");
    let commands = retry(&what, || {
        if world.id(member).is_ok() {
            return Ok(Vec::new());
        }
        if uses_log {
            let logged = command_in(&world.cluster[member].last_log(), "member update");
            return logged
                .map(|line| vec![line])
                .ok_or("its log does not".to_owned());
        }
        let report = Report::of(world, member)?;
        let commands = report.first_choice("peer-url-outdated");
        require(!commands.is_empty(), &report).map(|()| commands)
    })?;

    for command in &commands {
        world
            .journal
            .note(format!("m{member} recommends `{command}`"));
        if uses_log {
            let words: Vec<_> = command.split(' ').skip(1).collect();
            world.etcdctl(through, &words, None)?;
        } else {
            Rule::AdviceWorks.check(retry(command, || {
                let done = world.run(&arguments_of(command))?;
                require(done.code == 0, done.out)
            }))?;
        }
    }
    let listed = world.id(member).map(drop);
    Rule::AdviceWorks.check(listed.map_err(|why| format!("after {commands:?}: {why}")))
}

/// Each `quorate` command in a report or in a member's log exists, with its flags, for this kind of
/// installation. The steps run those that they need.
pub fn suits_the_installation(world: &mut World, report: &Report) -> Outcome {
    let mut commands = report.commands();
    if world.settings.is_managed() {
        let uses_systemd = commands.iter().any(|line| line.starts_with("systemctl"));
        Rule::AdviceWorks.check(require(
            !uses_systemd,
            format!("there is no service for {commands:?}"),
        ))?;
    }
    for member in &world.members {
        for line in world.cluster[*member].log().lines() {
            commands.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    for command in commands {
        if world.checked_advice.insert(command.clone()) {
            let checked = is_available(world, &command);
            Rule::AdviceWorks.check(checked.map_err(|why| format!("`{command}`: {why}")))?;
        }
    }
    Ok(())
}

fn is_available(world: &World, command: &str) -> Outcome {
    let words: Vec<_> = command.split(' ').collect();
    let ["quorate", name, ref arguments @ ..] = words[..] else {
        return Ok(());
    };
    require(
        world.settings.is_managed() || !MANAGED_COMMANDS.contains(&name),
        "the cluster is not from `init`",
    )?;
    if ["etcdctl", "help"].contains(&name) {
        return Ok(());
    }
    let is_subcommand = |word: &&&str| word.starts_with(|c: char| c.is_ascii_lowercase());
    let mut line = vec![name];
    line.extend(arguments.first().filter(is_subcommand));
    line.push("--help");
    let help = world.tool(&line)?;
    for word in arguments.iter().filter(|word| word.starts_with("--")) {
        let flag = word.split_once('=').map_or(*word, |(flag, _)| flag);
        require(help.contains(flag), format!("its help has no {flag}"))?;
    }
    Ok(())
}

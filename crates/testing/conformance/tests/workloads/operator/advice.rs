//! Reads what a member or a tool recommends, runs that command as it is written, and requires that it
//! works.

use std::time::{Duration, Instant};

use super::checks;
use super::rules::Rule;
use super::status::Report;
use super::world::{LIMIT, Outcome, World, owned, require, retry};

/// The manual's command for a member whose message names none.
pub const REPLACE: &str = "quorate rejoin --set-aside";
/// A member of another cluster keeps running, and logs one of these.
const OTHER_CLUSTER: [&str; 3] = ["cluster ID mismatch", "does not know this one", START_EMPTY];
/// The advice for a member with `auto` that waits beside its successor.
pub const START_EMPTY: &str = "start this member with an empty data directory";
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
        let is_foreign = || {
            let log = world.cluster[member].last_log();
            begun.elapsed() > WATCH && OTHER_CLUSTER.iter().any(|text| log.contains(text))
        };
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

/// The `rejoin` command in the log of a quarantined member. It is logged once, with the verdict.
pub fn await_command(world: &World, member: usize) -> Outcome<String> {
    retry(&format!("m{member} recommends a command"), || {
        command_in(&world.cluster[member].log(), "quorate rejoin").ok_or("its log has none")
    })
}

/// Brings back a member that refuses to serve, with the command in its log.
pub fn follow(world: &mut World, member: usize) -> Outcome {
    let log = world.cluster[member].last_log();
    world.stop(member)?;
    let command =
        command_in(&log, "quorate join --set-aside").or_else(|| command_in(&log, "quorate rejoin"));
    if command.is_none() && log.contains(START_EMPTY) {
        world.cluster.wipe(member)?;
        return Rule::AdviceWorks.check(world.bring_up(&[member]));
    }
    let last_line = log.lines().last().unwrap_or_default();
    if command.is_none() && last_line.contains("member add") {
        return add_again(world, member, last_line);
    }
    world
        .journal
        .note(format!("m{member} recommends {command:?}"));
    rejoin(world, member, command.as_deref().unwrap_or(REPLACE))
}

/// `member add` is refused while the cluster lists the peer URL.
fn add_again(world: &mut World, member: usize, message: &str) -> Outcome {
    if world.id(member).is_ok() {
        world.journal.violation(format!(
            "m{member} recommends `member add`, but the cluster lists its peer URL: {message}"
        ));
    }
    rejoin(world, member, REPLACE)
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
    world.cluster[member].flags.clear();
    Rule::AdviceWorks.check(match command.strip_prefix("quorate join") {
        Some(flags) => run_join(world, member, flags),
        None => run_rejoin(world, member, command),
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

/// Adds the member's options to the command, and starts the member afterwards.
fn run_rejoin(world: &mut World, member: usize, command: &str) -> Outcome {
    let mut words = owned(&command.split(' ').skip(1).collect::<Vec<_>>());
    let begun = Instant::now();
    let mut removed_replica = None;
    loop {
        let mut line = [words.clone(), world.options(member)].concat();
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
            // The message of the member can't know the addresses of the others.
            1 if asks_for("--endpoints") => words.push(world.endpoints(&world.sound())),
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
    removed_replica.map_or(Ok(()), |replica| run_rejoin(world, replica, REPLACE))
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

/// A member at new addresses either announces them itself, or logs the command that does.
pub fn update_peer_url(world: &mut World, member: usize, through: usize) -> Outcome {
    let command = retry(
        &format!("m{member} has its peer URL, or logs `member update`"),
        || match command_in(&world.cluster[member].last_log(), "member update") {
            Some(command) => Ok(Some(command)),
            None => world.id(member).map(|_| None),
        },
    )?;
    let Some(command) = command else {
        return Ok(());
    };
    let words = command.split(' ').skip_while(|word| *word != "member");
    world.etcdctl(through, &words.collect::<Vec<_>>(), None)?;
    let listed = world.id(member).map(drop);
    listed.map_err(|why| format!("after `{command}`: {why}"))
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

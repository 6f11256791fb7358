//! Stands in for `sh -c`, through which Docker runs a health check that is written as a string.
//!
//! Runs one of the image's programs with literal arguments. Anything that a shell would interpret
//! is rejected with the setting to change.

use std::ffi::OsString;
use std::process::Command;

const PROGRAMS: [&str; 6] = [
    "etcd",
    "etcdctl",
    "etcdutl",
    "quorate",
    "healthcheck.sh",
    "run.sh",
];

/// Omits the script, which may contain a password.
const UNSUPPORTED: &str = "this image has no shell, and `sh -c` runs only one etcd command without \
    quotes, variables or pipes. Write `command:` as a list such as [\"etcd\", \"--name=a\"], and \
    `healthcheck.test:` as [\"CMD\", \"/opt/bitnami/scripts/etcd/healthcheck.sh\"].";

pub(super) fn command(args: &[OsString]) -> Result<Command, String> {
    let script = match args {
        [flag, script] if flag == "-c" || flag == "-ec" => script.to_str(),
        _ => None,
    };
    script.and_then(parse).ok_or_else(|| UNSUPPORTED.to_owned())
}

/// Parses `[NAME=VALUE]... [exec] PROGRAM [WORD]... [|| exit 1]`.
fn parse(script: &str) -> Option<Command> {
    let script = script.replace("\\\n", "");
    // Docker treats every nonzero status as a failure, so the suffix changes nothing.
    let script = script.trim().trim_end_matches("|| exit 1");
    let is_literal = |c: char| c.is_alphanumeric() || " \t-_=:/.,@%+".contains(c);
    if !script.chars().all(is_literal) {
        return None;
    }
    let words = script.split_whitespace();
    let variables = words.clone().map_while(|word| word.split_once('='));
    let mut words = words.skip(variables.clone().count());
    let program = words.find(|word| *word != "exec")?;
    let mut command = Command::new(program);
    command.args(words).envs(variables);
    let name = program.rsplit('/').next()?;
    PROGRAMS.contains(&name).then_some(command)
}

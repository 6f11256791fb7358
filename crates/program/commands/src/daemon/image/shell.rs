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

const DELETE_COMMAND: &str = "Delete `command:` and `entrypoint:` from the service: the image \
    itself does the work of Bitnami's scripts.";
const REPLACE_COMMAND: &str = "Replace the script with `command: [\"etcd\"]`, add etcd's flags to \
    that list, and delete `entrypoint:`. To enable authentication, set ETCD_ROOT_PASSWORD, which \
    ALLOW_NONE_AUTHENTICATION=no requires. Run other setup steps in a separate service.";
const REPLACE_CHECK: &str = "For a health check, set `healthcheck.test:` to [\"CMD\", \
    \"/opt/bitnami/scripts/etcd/healthcheck.sh\"], which uses the member's variables and root \
    password. Write any other command as a list, such as [\"etcdctl\", \"get\", \"a b\"].";

/// The error omits the script's text, which may contain a password.
pub(super) fn command(args: &[OsString]) -> Result<Command, String> {
    let parsed = match args {
        [flag, script] if flag == "-c" || flag == "-ec" => script
            .to_str()
            .ok_or_else(|| "The script is not UTF-8".to_owned())
            .and_then(parse),
        _ => Err("The arguments are not `-c SCRIPT`".to_owned()),
    };
    parsed.map_err(|why| {
        let remedy = remedy(
            &args
                .last()
                .map(|script| script.to_string_lossy())
                .unwrap_or_default(),
        );
        format!(
            "this image has no shell, and `sh -c` runs only one etcd command with literal \
             arguments. {why}.\n{remedy}"
        )
    })
}

fn remedy(script: &str) -> &'static str {
    let mentions = |program| {
        let mut words = script.split(|c: char| c.is_whitespace() || ";&|()'\"".contains(c));
        words.any(|word| word.rsplit('/').next() == Some(program))
    };
    let runs_server = |command: &str| {
        let mut words = command.split_whitespace();
        let program = words.find(|word| !["exec", "nohup"].contains(word) && !word.contains('='));
        program.is_some_and(|program| program.rsplit('/').next() == Some("etcd"))
    };
    if mentions("run.sh") {
        DELETE_COMMAND
    } else if script.split(['\n', ';', '&']).any(runs_server)
        || std::process::id() == 1 && !mentions("etcdctl")
    {
        REPLACE_COMMAND
    } else {
        REPLACE_CHECK
    }
}

/// Parses `[NAME=VALUE]... [exec] PROGRAM [WORD]... [|| exit 1]`.
fn parse(script: &str) -> Result<Command, String> {
    // Docker treats every nonzero status as a failure, so the suffix changes nothing.
    let script = script.trim_end().trim_end_matches("|| exit 1");
    let (mut text, mut has_ended) = (String::new(), false);
    for (number, line) in (1..).zip(script.lines()) {
        let continued = line.strip_suffix('\\');
        let line = continued.unwrap_or(line);
        if has_ended && !line.trim().is_empty() {
            return Err(format!("Line {number} of the script has a second command"));
        }
        if let Some(syntax) = line.split_ascii_whitespace().find_map(shell_syntax) {
            return Err(format!("Line {number} of the script has {syntax}"));
        }
        text += line;
        has_ended |= continued.is_none() && !text.trim().is_empty();
    }
    let words = text.split_ascii_whitespace();
    let variables = words.clone().map_while(|word| word.split_once('='));
    let mut words = words.skip(variables.clone().count());
    let program = words.find(|word| *word != "exec").unwrap_or_default();
    if !PROGRAMS.contains(&program.rsplit('/').next().unwrap_or_default()) {
        return Err(format!(
            "The script's program is none of {}",
            PROGRAMS.join(", ")
        ));
    }
    let mut command = Command::new(program);
    command.args(words).envs(variables);
    Ok(command)
}

/// Names the part of a word that a shell would interpret.
fn shell_syntax(word: &str) -> Option<&'static str> {
    // A shell keeps a pattern that matches no file, such as `http://[::1]:2379` or `--cors=*`.
    let may_match_files = !word.contains([':', '=']);
    word.char_indices().find_map(|(at, c)| match c {
        '$' | '`' => Some("a variable or substitution"),
        '\'' | '"' | '\\' => Some("quotes or a backslash"),
        '<' | '>' => Some("a redirection"),
        '|' | '&' | ';' | '(' | ')' => Some("a pipe or another operator"),
        '#' if at == 0 => Some("a comment"),
        '~' if at == 0 || word[..at].ends_with('=') => Some("a home directory"),
        '*' | '?' | '[' if may_match_files => Some("a file name pattern"),
        '{' if word.contains(',') || word.contains("..") => Some("a brace expansion"),
        _ => None,
    })
}

//! The backup repository that a command reads, and the flags that select it and a point in it.

mod copies;
mod member;
pub(crate) mod source;

use clap::{Arg, ArgAction};
use cli::CommandError;
use cli::command_line::CommandLine;
use cli::flags::{repeated, switch, text, unsigned};

/// Dropping a value of these flags would select other data or other members than the user meant.
const NEVER_OVERRIDDEN: [&str; 6] = [
    "at",
    "revision",
    "index",
    "timeline",
    "initial-cluster",
    "kubernetes-prefix",
];

pub(crate) fn source_flags() -> Vec<Arg> {
    vec![
        repeated(
            "from",
            "backup repository (default: $ETCD_BACKUP_URL, or the installed member's); repeat \
             for copies of one repository",
        )
        .value_name("URL"),
        repeated(
            "identity",
            "age secret key for encrypted backups; repeatable",
        )
        .value_name("FILE")
        .short('i'),
        text(
            "credentials-file",
            "bucket credentials, instead of environment variables",
        ),
        switch(
            "use-metadata",
            "get missing credentials from the cloud's metadata service",
        ),
        unsigned(
            "timeline",
            "timeline number, as shown by `quorate backup list`",
        ),
        cli::flags::rest(),
    ]
}

pub(crate) fn point_flags() -> Vec<Arg> {
    vec![
        text(
            "at",
            "point in time, such as \"2026-12-26 14:03:07\" or \"10 minutes ago\"; local time \
             unless it has a zone",
        )
        .value_name("TIME"),
        unsigned("revision", "revision of the v3 keys, instead of --at"),
        unsigned("index", "Raft log index, instead of --at"),
        text(
            "occurrence",
            "earlier or later, if a member's clock showed the time twice",
        )
        .value_name("WHICH"),
        switch(
            "allow-unverified",
            "after a corruption alarm, use the newest full backup even if none can be trusted",
        ),
    ]
}

/// Reports each single-valued flag that has several different values.
pub(crate) fn check_repeated_flags(line: &CommandLine) -> Result<(), CommandError> {
    let flags = line.command().get_arguments();
    for flag in flags.filter(|flag| !matches!(flag.get_action(), ArgAction::Append)) {
        let name = flag.get_id().as_str();
        if line.values(name).windows(2).all(|pair| pair[0] == pair[1]) {
            continue;
        }
        let why = format!("--{name} is repeated with different values");
        if NEVER_OVERRIDDEN.contains(&name) {
            return Err(CommandError::bad_args(format!("{why}; give it once")));
        }
        eprintln!("warning: {why}; only the last is used");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check_repeated_flags;
    use crate::tests::parser;

    #[test]
    fn a_restore_target_or_cluster_may_be_repeated_only_with_the_same_value() {
        for (command, flag) in [
            ("verify", "--timeline"),
            ("restore", "--at"),
            ("restore", "--initial-cluster"),
        ] {
            let check = |second| {
                let line = format!("quorate backup {command} {flag} 1 {flag} {second}");
                check_repeated_flags(&parser(&line).line)
            };
            check(1).expect(flag);
            let error = check(2).expect_err(flag);
            let expected = format!("{flag} is repeated with different values; give it once");
            assert_eq!((error.code, error.text), (128, expected));
        }
    }
}

//! `ETCDCTL_*`: environment variables that set the flags of every command of the v3 API.
//!
//! Source: upstream `pkg/flags/flag.go`, `SetPflagsFromEnv`.

use std::ffi::{OsStr, OsString};

use cli::CommandError;
use cli::command_line::CommandLine;
use cli::flags::Kind;

const PREFIX: &str = "ETCDCTL_";
/// Variables with the prefix that are no flags.
const OTHERS: [&str; 3] = [
    "ETCDCTL_API",
    "ETCDCTL_WATCH_KEY",
    "ETCDCTL_WATCH_RANGE_END",
];

/// The name of the variable that sets a flag.
pub fn name_of(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Adds the flags that `variables` set to the line. Returns warnings.
///
/// # Errors
/// A flag has another value than its variable; etcd refuses equal values too. Or a list cannot be
/// read: with the default endpoints the command would reach another cluster.
pub(super) fn apply(
    line: &mut CommandLine,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<String>, CommandError> {
    let mut warnings = Vec::new();
    for (name, value) in variables {
        let is_ours = |name: &&str| name.starts_with(PREFIX) && !OTHERS.contains(name);
        let Some(name) = name.to_str().filter(is_ours) else {
            continue;
        };
        let found = line.inherited_flags().find_map(|flag| {
            let long = flag.get_long().filter(|long| name_of(long) == name)?;
            Some((long.to_owned(), Kind::of(flag)))
        });
        match found {
            None => warnings.push(format!("unrecognized environment variable {name}")),
            Some(_) if value.is_empty() => {}
            Some((flag, kind)) => warnings.extend(set(line, flag, kind, value)?),
        }
    }
    Ok(warnings)
}

/// Sets one flag. Returns a warning if the value is not of the flag's type.
fn set(
    line: &mut CommandLine,
    flag: String,
    kind: Kind,
    value: OsString,
) -> Result<Option<String>, CommandError> {
    let name = name_of(&flag);
    let given = line.values(&flag);
    if let Some(&last) = given.last() {
        if value == last && kind != Kind::List || value == given.join(OsStr::new(",")) {
            return Ok(None);
        }
        return Err(format!(
            "conflicting environment variable {name} is shadowed by corresponding command-line flag --{flag} \
             (either unset environment variable or disable flag)"
        )
        .into());
    }
    let Err(why) = kind.check(&value.to_string_lossy()) else {
        line.set(flag, value);
        return Ok(None);
    };
    let why = format!("invalid value {value:?} for {name}: {why}");
    match kind {
        Kind::List => return Err(why.into()),
        // As in Go. For each flag that permits something insecure, false is the safe value.
        Kind::Bool => line.set(flag, "false".into()),
        _ => {}
    }
    Ok(Some(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli::command_line::Syntax;

    /// The values of a flag with its variable set, and the number of warnings.
    fn applied(words: &str, flag: &str, value: &str) -> Result<(Vec<OsString>, usize), String> {
        let words: Vec<_> = words.split(' ').map(OsString::from).collect();
        let mut line = CommandLine::read(super::super::table(), Syntax::Cobra, &words);
        let variables = [(name_of(flag).into(), value.into())];
        let warnings = apply(&mut line, variables.into_iter()).map_err(|why| why.text)?;
        let values = line.values(flag).into_iter().map(OsStr::to_owned);
        Ok((values.collect(), warnings.len()))
    }

    #[test]
    fn a_variable_sets_its_flag_unless_the_flag_says_something_else() {
        for (words, flag, value, values, warnings) in [
            ("get a", "endpoints", "a,b", &["a,b"][..], 0),
            ("get a", "endpoints", "", &[], 0),
            ("--endpoints a get a", "endpoints", "a", &["a"], 0),
            (
                "--endpoints a get a --endpoints=b",
                "endpoints",
                "a,b",
                &["a", "b"],
                0,
            ),
            ("get a", "max-recv-bytes", "0x10", &["0x10"], 0),
            ("get a", "hex", "T", &["T"], 0),
            ("get a", "insecure-transport", "no", &["false"], 1),
            ("get a", "insecure-skip-tls-verify", "yes", &["false"], 1),
            ("get a", "dial-timeout", "5", &[], 1),
            // Only flags that a command inherits have variables.
            ("endpoint health", "cluster", "1", &["1"], 0),
            ("defrag", "cluster", "1", &[], 1),
            ("get a", "rev", "1", &[], 1),
        ] {
            let values = values.iter().map(OsString::from).collect();
            assert_eq!(
                applied(words, flag, value),
                Ok((values, warnings)),
                "{flag}={value}"
            );
        }
        for (words, value) in [
            ("get a --endpoints=b", "a"),
            ("get a --endpoints=b --endpoints=a", "a"),
            ("get a", "a\""),
        ] {
            let why = applied(words, "endpoints", value).expect_err(words);
            assert!(why.contains("ETCDCTL_ENDPOINTS"), "{why}");
        }
    }
}

//! `txn`: several requests as one transaction, read from standard input.
//!
//! Three blocks, each ended by an empty line: comparisons, requests if all hold, requests if not.

use std::ffi::OsString;
use std::io::BufRead;

use clap::{ArgMatches, Command};
use cli::command_line::{CommandLine, Syntax};
use cli::flags::{Given as _, rest, switch};
use cli::{CommandError, say};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::session::Session;
use super::{del, get, put};

pub(super) fn command() -> Command {
    Command::new("txn")
        .about("Txn processes all the requests in one transaction")
        .long_about(
            "Txn reads multiple etcd requests from standard input and applies them as a single atomic transaction.\n\n\
             Three blocks, each ended by an empty line: conditions, requests if all are true, requests if not.\n\n  \
             mod(\"key1\") > \"0\"\n\n  put key1 \"overwrote-key1\"\n\n  put key1 \"created-key1\"\n",
        )
        .override_usage("etcdctl txn [options] [flags]")
        .arg(rest())
        .arg(switch("interactive", "Input transaction in interactive mode").short('i'))
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    if !given.args().is_empty() {
        return Err(CommandError::bad_args(
            "txn command does not accept argument",
        ));
    }
    let session = Session::new(given)?;
    let prompt = |text: &str| {
        if given.is_on("interactive") {
            say!("{text}");
        }
    };
    let mut input = std::io::stdin().lock();
    prompt("compares:");
    let compare = block(&mut input, comparison)?;
    prompt("success requests (get, put, del):");
    let success = block(&mut input, operation)?;
    prompt("failure requests (get, put, del):");
    let failure = block(&mut input, operation)?;
    let request = TxnRequest {
        compare,
        success,
        failure,
    };
    let channel = session.channel().await?;
    let answer = channel.call_until(&request, None).await?;
    session.printer.print(&answer)
}

/// Reads lines up to an empty one.
fn block<T>(
    input: &mut impl BufRead,
    read: impl Fn(&str) -> Result<T, CommandError>,
) -> Result<Vec<T>, CommandError> {
    let mut items = Vec::new();
    loop {
        let mut line = String::new();
        let length = input.read_line(&mut line);
        let length = length.map_err(|why| CommandError::bad_input(why.to_string()))?;
        if length == 0 || !line.ends_with('\n') {
            return Err(CommandError::bad_input("EOF"));
        }
        match line.trim() {
            "" => return Ok(items),
            line => items.push(read(line)?),
        }
    }
}

/// Reads `version("key") = "1"`. Source: upstream `etcdctl/ctlv3/command/txn_command.go`,
/// `ParseCompare`.
fn comparison(line: &str) -> Result<Compare, CommandError> {
    let malformed = || CommandError::bad_input(format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    // The message shows the parts that could be read.
    let only = |key: &[u8], result: &str| {
        let key = go::quote(key);
        let why = format!("malformed comparison: {line}; got {target}({key}) {result} \"\"");
        CommandError::bad_input(why)
    };
    let (key, rest) = go::unquote(rest).ok_or_else(|| only(b"", ""))?;
    let rest = rest
        .strip_prefix(')')
        .ok_or_else(|| only(&key, ""))?
        .trim_start();
    let (result, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let (value, _) = go::unquote(rest.trim_start()).ok_or_else(|| only(&key, result))?;
    let result = match result {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed()),
    };
    let text = String::from_utf8_lossy(&value);
    let invalid = |_| CommandError::bad_input(format!("invalid txn compare request: {line}"));
    let number = || go::parse_int(&text, 10).map_err(invalid);
    let (target, value) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(number()?),
        ),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => {
            let id = go::parse_int(&text, 16).map_err(invalid)?;
            (CompareTarget::Lease, TargetUnion::Lease(id))
        }
        other => {
            let why = format!("malformed comparison: {line} (unknown target {other})");
            return Err(CommandError::bad_input(why));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: Default::default(),
        target_union: Some(value),
    })
}

/// Reads a request, written as the command of that name with its flags.
fn operation(line: &str) -> Result<RequestOp, CommandError> {
    let words = words(line)?;
    if words.len() < 2 {
        let why = format!("invalid txn compare request: {line}");
        return Err(CommandError::bad_input(why));
    }
    let table = Command::new("txn").subcommands([put::command(), get::command(), del::command()]);
    let invalid = || CommandError::bad_input(format!("invalid txn request: {line}"));
    let mut read = CommandLine::read(table, Syntax::Cobra, &words);
    let given = read.matches().ok().filter(|_| !read.wants_help);
    let given = given.ok_or_else(invalid)?;
    let request = match given.subcommand() {
        Some(("put", given)) => {
            // The input holds the next requests.
            Request::RequestPut(put::request(given, Vec::new)?)
        }
        Some(("get", given)) => Request::RequestRange(get::request(given)?),
        Some(("del", given)) => Request::RequestDeleteRange(del::request(given)?),
        _ => return Err(invalid()),
    };
    Ok(RequestOp {
        request: Some(request),
    })
}

/// Splits a line at blanks, except inside `'…'` and `"…"`.
pub(super) fn words(line: &str) -> Result<Vec<OsString>, CommandError> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let end = match first {
            '\'' => after.find('\'').map(|end| end + 2),
            '"' => end_of_quoted(after).map(|end| end + 2),
            first if first.is_whitespace() => None,
            _ => Some(rest.find(char::is_whitespace).unwrap_or(rest.len())),
        };
        let Some(end) = end else {
            // A blank, or a quote that nothing ends.
            rest = after;
            continue;
        };
        let word = &rest[..end];
        rest = &rest[end..];
        words.push(match first {
            '\'' => OsString::from(&word[1..end - 1]),
            '"' => {
                let invalid = || CommandError::bad_input("invalid syntax");
                let (word, _) = go::unquote(word).ok_or_else(invalid)?;
                std::os::unix::ffi::OsStringExt::from_vec(word)
            }
            _ => OsString::from(word),
        });
    }
    Ok(words)
}

/// Where a text in double quotes ends, which may contain escaped quotes.
fn end_of_quoted(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    let end = |(_, character): &(usize, char)| {
        let ends = *character == '"' && !is_escaped;
        is_escaped = *character == '\\' && !is_escaped;
        ends
    };
    text.char_indices().find(end).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_read_with_their_quotes() {
        let read = |line: &str| comparison(line).map_err(|failure| failure.text);
        let expected = Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Mod.into(),
            key: "a \"b".into(),
            range_end: Default::default(),
            target_union: Some(TargetUnion::ModRevision(7)),
        };
        assert_eq!(read(r#"mod("a \"b") > "7""#), Ok(expected.clone()));
        assert_eq!(read(r#"m("a \"b")  >  "7""#), Ok(expected));
        let lease = read(r#"lease("a") = "1f""#).expect("an id").target_union;
        assert_eq!(lease, Some(TargetUnion::Lease(31)));
        for (line, why) in [
            ("nonsense", "malformed comparison: nonsense"),
            (
                r#"mod(a) > "1""#,
                r#"malformed comparison: mod(a) > "1"; got mod("")  """#,
            ),
            (
                r#"mod("a" > "1""#,
                r#"malformed comparison: mod("a" > "1"; got mod("a")  """#,
            ),
            (
                r#"mod("a") ~ "7""#,
                r#"malformed comparison: mod("a") ~ "7""#,
            ),
            (
                r#"mod("a") = "x""#,
                r#"invalid txn compare request: mod("a") = "x""#,
            ),
            (
                r#"size("a") = "1""#,
                r#"malformed comparison: size("a") = "1" (unknown target size)"#,
            ),
        ] {
            assert_eq!(read(line), Err(why.to_owned()));
        }
    }

    #[test]
    fn a_put_without_a_value_is_an_error_and_waits_for_nobody() {
        let why = operation("put a").expect_err("no value").text;
        let expected = "put command needs 1 argument and input from stdin or 2 arguments";
        assert_eq!(why, expected);
        assert!(operation("put a b").is_ok());
    }

    #[test]
    fn words_are_split_as_in_etcds_tool() {
        let split = |line: &str| words(line).expect("no bad escapes");
        assert_eq!(
            split(r#"put  a "b c\n" 'd "e' --lease=1 x"y z"#),
            ["put", "a", "b c\n", "d \"e", "--lease=1", "x\"y", "z"]
        );
        assert_eq!(split(r#"put a """#), ["put", "a", ""]);
        assert_eq!(split("\"a b"), ["a", "b"]);
        assert!(words(r#""\q""#).is_err());
    }
}

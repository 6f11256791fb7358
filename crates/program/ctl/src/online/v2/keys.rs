//! Commands that read and write keys and directories.

use std::io::Read as _;

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, number, rest, switch, text};
use cli::{CommandError, say};
use go::url::{escaped_path, query_escape};
use http::{Method, StatusCode};

use super::node::{KeysResponse, Node};
use super::other_api::v3_note;
use super::session::{BAD_ARGS, Call, SERVER_ERROR, Session, wrong};

pub(super) fn commands() -> Vec<Command> {
    let command = |name, usage: &str, about| {
        let usage = format!("etcdctl {name} [command options] {usage}");
        Command::new(name)
            .about(about)
            .override_usage(usage)
            .arg(rest().allow_negative_numbers(true))
    };
    let ttl = || number("ttl", "key time-to-live in seconds");
    let quorum = || switch("quorum", "require quorum for get request").short('q');
    let sort = || switch("sort", "returns result in sorted order");
    vec![
        command("get", "<key>", "retrieve the value of a key").args([sort(), quorum()]),
        command("ls", "[key]", "retrieve a directory").args([
            sort(),
            quorum(),
            switch(
                "recursive",
                "returns all key names recursively for the given path",
            )
            .short('r'),
            switch("p", "append slash (/) to directories").short('p'),
        ]),
        command("mk", "<key> <value>", "make a new key with a given value").args([
            switch("in-order", "create in-order key under directory <key>"),
            ttl(),
        ]),
        command("mkdir", "<key>", "make a new directory").arg(ttl()),
        command("rm", "<key>", "remove a key or a directory").args([
            switch(
                "dir",
                "removes the key if it is an empty directory or a key-value pair",
            ),
            switch(
                "recursive",
                "removes the key and all child keys(if it is a directory)",
            )
            .short('r'),
            text("with-value", "previous value"),
            number("with-index", "previous index"),
        ]),
        command(
            "rmdir",
            "<key>",
            "removes the key if it is an empty directory or a key-value pair",
        ),
        command("set", "<key> <value>", "set the value of a key").args([
            ttl(),
            text("swap-with-value", "previous value"),
            number("swap-with-index", "previous index"),
        ]),
        command(
            "setdir",
            "<key>",
            "create a new directory or update an existing directory TTL",
        )
        .arg(ttl()),
        command(
            "update",
            "<key> <value>",
            "update an existing key with a given value",
        )
        .arg(ttl()),
        command("updatedir", "<key>", "update an existing directory").arg(ttl()),
    ]
}

pub(super) async fn run(name: &str, given: &ArgMatches) -> Result<(), CommandError> {
    let session = Session::new(given).await?;
    let args = given.args();
    let mut args = args
        .iter()
        .map(|arg| String::from_utf8_lossy(arg).into_owned());
    let key = match (args.next(), name) {
        (Some(key), _) => key,
        (None, "ls") => "/".to_owned(),
        (None, _) => return Err(wrong("key required", BAD_ARGS)),
    };
    let call = match name {
        "get" | "ls" => read(&key, given, name == "ls"),
        "rm" | "rmdir" => remove(&key, given, name == "rmdir"),
        _ => write(name, &key, args.next(), given)?,
    };

    let response = session.send(&call).await;
    let response = response.map_err(|why| why.exit(SERVER_ERROR))?;
    let mut answer = KeysResponse::read(&response).map_err(|why| why.exit(SERVER_ERROR));
    if let Err(failure) = &mut answer
        && response.status() == StatusCode::NOT_FOUND
        && let Some(note) = v3_note(&session, &key).await
    {
        failure.text += &format!("\n{note}");
    }
    let answer = answer?.ok_or_else(|| wrong("client: response body is empty", SERVER_ERROR))?;

    let (node, is_simple) = (&answer.node, session.output == "simple");
    match name {
        "get" if node.dir => {
            let why = format!("{}: is a directory", node.key);
            return Err(CommandError::bare(why, BAD_ARGS));
        }
        "ls" if is_simple => {
            if !node.dir {
                say!("{}", node.key);
            }
            let marks_directories = given.is_on("p");
            let nodes = node.nodes.iter().flatten();
            nodes.for_each(|node| list(node, marks_directories));
        }
        "mkdir" | "setdir" | "updatedir" if is_simple => {}
        "rm" | "rmdir" if is_simple && node.dir => {}
        _ => answer.print(&session.output),
    }

    let is_empty_listing = name == "ls" && node.dir && node.nodes.iter().all(Vec::is_empty);
    if is_empty_listing && let Some(note) = v3_note(&session, &key).await {
        eprintln!("{note}");
    }
    Ok(())
}

fn list(node: &Node, marks_directories: bool) {
    let mark = if node.dir && marks_directories {
        "/"
    } else {
        ""
    };
    say!("{}{mark}", node.key);
    let nodes = node.nodes.iter().flatten();
    nodes.for_each(|node| list(node, marks_directories));
}

fn read(key: &str, given: &ArgMatches, is_list: bool) -> Call {
    let is_recursive = is_list && given.is_on("recursive");
    let query = [
        ("quorum", given.is_on("quorum").to_string()),
        ("recursive", is_recursive.to_string()),
        ("sorted", given.is_on("sort").to_string()),
    ];
    Call::new(Method::GET, path(key, &query))
}

fn remove(key: &str, given: &ArgMatches, is_directory: bool) -> Call {
    let mut query = Vec::new();
    if is_directory || given.is_on("dir") {
        query.push(("dir", "true".to_owned()));
    }
    if !is_directory {
        conditions(&mut query, given, "with-index", "with-value");
        if given.is_on("recursive") {
            query.push(("recursive", "true".to_owned()));
        }
    }
    Call {
        is_one_shot: true,
        ..Call::new(Method::DELETE, path(key, &query))
    }
}

/// Adds what the key must be like for the request to succeed.
fn conditions(query: &mut Vec<(&str, String)>, given: &ArgMatches, index: &str, value: &str) {
    if given.number(index) != 0 {
        query.push(("prevIndex", given.number(index).cast_unsigned().to_string()));
    }
    if !given.text(value).is_empty() {
        query.push(("prevValue", given.text(value).to_owned()));
    }
}

fn write(
    name: &str,
    key: &str,
    value: Option<String>,
    given: &ArgMatches,
) -> Result<Call, CommandError> {
    let (mut query, mut form) = (Vec::new(), Vec::new());
    let is_directory = name.ends_with("dir");
    if is_directory {
        query.push(("dir", "true".to_owned()));
    } else {
        form.push(("value", value.map_or_else(value_from_stdin, Ok)?));
    }
    if name == "set" {
        conditions(&mut query, given, "swap-with-index", "swap-with-value");
    }
    let is_in_order = name == "mk" && given.is_on("in-order");
    match name {
        "mk" | "mkdir" if !is_in_order => query.push(("prevExist", "false".to_owned())),
        "update" | "updatedir" => query.push(("prevExist", "true".to_owned())),
        _ => {}
    }
    if given.number("ttl") > 0 {
        form.insert(0, ("ttl", given.number("ttl").to_string()));
    }
    let method = if is_in_order {
        Method::POST
    } else {
        Method::PUT
    };
    Ok(Call {
        content_type: "application/x-www-form-urlencoded",
        body: encoded(&form),
        is_one_shot: matches!(name, "mk" | "mkdir") && !is_in_order,
        ..Call::new(method, path(key, &query))
    })
}

fn value_from_stdin() -> Result<String, CommandError> {
    let mut value = Vec::new();
    let read = std::io::stdin().read_to_end(&mut value);
    if value.is_empty() || read.is_err() {
        Err(wrong("value required", BAD_ARGS))
    } else {
        Ok(String::from_utf8_lossy(&value).into_owned())
    }
}

/// The path of a key, and a query whose fields are sorted.
pub(super) fn path(key: &str, query: &[(&str, String)]) -> String {
    let path = canonical(&format!("/v2/keys/{key}"));
    let escaped = escaped_path(path.as_bytes());
    match query {
        [] => escaped,
        query => format!("{escaped}?{}", encoded(query)),
    }
}

/// Removes `.`, `..` and repeated slashes; a slash at the end stays. Source: upstream 3.4
/// `pkg/pathutil/path.go`.
pub(super) fn canonical(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() {
        "/"
    } else {
        ""
    };
    format!("/{}{end}", parts.join("/"))
}

/// A form or a query.
fn encoded(fields: &[(&str, String)]) -> String {
    let field = |(name, value): &(&str, String)| format!("{name}={}", query_escape(value));
    fields.iter().map(field).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_forms_are_escaped_as_in_go() {
        let query = [("a", "1 2&\u{fc}".to_owned()), ("b", "x+y".to_owned())];
        let expected = "/v2/keys/d%20e/%3F/?a=1+2%26%C3%BC&b=x%2By";
        assert_eq!(path("/d e//./?/", &query), expected);
        assert_eq!(path("", &[]), "/v2/keys/");
        assert_eq!(canonical("a/../b"), "/b");
    }
}

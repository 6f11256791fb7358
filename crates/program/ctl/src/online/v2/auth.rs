//! `user`, `role` and `auth`: who may do what.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, repeated, rest, switch, text};
use cli::{CommandError, say, show, terminal};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::keys::canonical;
use super::session::{BAD_ARGS, Call, Error, Session, name_and_password, parse};

/// A role as servers describe it.
#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Role {
    role: String,
    permissions: Permissions,
}

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Permissions {
    kv: Paths,
}

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Paths {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

fn command(parent: &str, name: &'static str, usage: &str, about: &'static str) -> Command {
    let usage = format!("etcdctl {parent} {name} {usage}");
    Command::new(name)
        .about(about)
        .override_usage(usage)
        .arg(rest())
}

pub(super) fn auth() -> Command {
    Command::new("auth")
        .about("overall auth controls")
        .subcommands([
            command("auth", "disable", "", "disable auth access controls"),
            command("auth", "enable", "", "enable auth access controls"),
        ])
}

pub(super) fn role() -> Command {
    let change = |name, about| {
        command("role", name, "[command options] <role>", about).args([
            text("path", "Path that the role may access"),
            switch("read", "read-only access"),
            switch("write", "write-only access"),
            switch("readwrite", "read-write access").visible_alias("rw"),
        ])
    };
    Command::new("role")
        .about("role add, grant and revoke subcommands")
        .subcommands([
            command(
                "role",
                "add",
                "<role>",
                "add a new role for the etcd cluster",
            ),
            command("role", "get", "<role>", "get details for a role"),
            change("grant", "grant path matches to an etcd role"),
            command("role", "list", "", "list all roles"),
            command(
                "role",
                "remove",
                "<role>",
                "remove a role from the etcd cluster",
            ),
            change("revoke", "revoke path matches for an etcd role"),
        ])
}

pub(super) fn user() -> Command {
    let change = |name, about| {
        let roles = repeated("roles", "List of roles to grant or revoke");
        command("user", name, "[command options] <user>", about).arg(roles)
    };
    Command::new("user")
        .about("user add, grant and revoke subcommands")
        .subcommands([
            command(
                "user",
                "add",
                "<user>",
                "add a new user for the etcd cluster",
            ),
            command("user", "get", "<user>", "get details for a user"),
            change("grant", "grant roles to an etcd user"),
            command("user", "list", "", "list all current users"),
            command("user", "passwd", "<user>", "change password for a user"),
            command(
                "user",
                "remove",
                "<user>",
                "remove a user for the etcd cluster",
            ),
            change("revoke", "revoke roles for an etcd user"),
        ])
}

pub(super) async fn run(group: &str, given: &ArgMatches) -> Result<(), CommandError> {
    let (command, given) = given.subcommand().expect("checked before a command runs");
    let args = given.args();
    let takes_name = group != "auth" && command != "list";
    let needs = |text: &str| Err(CommandError::bare(text, BAD_ARGS));
    let name = match (takes_name, args.as_slice()) {
        (false, []) => String::new(),
        (false, _) => return needs("No arguments accepted"),
        (true, [name]) => String::from_utf8_lossy(name).into_owned(),
        (true, _) if group == "user" => return needs("Please provide a username"),
        (true, _) => return needs("Please provide a role name"),
    };
    let change = match group {
        "role" if matches!(command, "grant" | "revoke") => Some(permissions(given)?),
        "user" if matches!(command, "grant" | "revoke") => Some(roles(given)?),
        _ => None,
    };
    let session = Session::new(given).await?;
    let outcome = match group {
        "auth" => switch_auth(&session, command == "enable").await,
        "role" => run_role(&session, command, &name, change).await,
        _ if command == "add" => {
            let (name, password) = name_and_password(&name, "New password: ")?;
            let user = json!({ "user": name, "password": password, "roles": null });
            let added = ask(&session, Method::PUT, &user_path(&name), Some(user)).await;
            added.map(|_| say!("User {name} created"))
        }
        _ if command == "passwd" => {
            let password = terminal::ask_password("New password: ")?;
            let user = json!({ "user": name, "password": password, "roles": null });
            let changed = ask(&session, Method::PUT, &user_path(&name), Some(user)).await;
            changed.map(|_| say!("Password updated"))
        }
        _ => run_user(&session, command, &name, change).await,
    };
    outcome.map_err(Error::exit_bare)
}

async fn switch_auth(session: &Session, is_on: bool) -> Result<(), Error> {
    let (method, text) = if is_on {
        (Method::PUT, "Enabled")
    } else {
        (Method::DELETE, "Disabled")
    };
    ask(session, method, "/v2/auth/enable", None).await?;
    say!("Authentication {text}");
    Ok(())
}

async fn run_role(
    session: &Session,
    command: &str,
    name: &str,
    change: Option<Value>,
) -> Result<(), Error> {
    let path = format!("/v2/auth/roles/{}", go::url::path_escape(name));
    match command {
        "list" => {
            let Value::Object(list) = session.get::<Value>("/v2/auth/roles").await? else {
                return Ok(());
            };
            print_names(list.get("roles"), "role");
        }
        "add" => {
            if ask(session, Method::GET, &path, None).await.is_ok() {
                return Err(Error::KeysResponse(format!("Role {name} already exists")));
            }
            let role =
                json!({ "role": name, "permissions": { "kv": { "read": null, "write": null } } });
            ask(session, Method::PUT, &path, Some(role)).await?;
            say!("Role {name} created");
        }
        "remove" => {
            ask(session, Method::DELETE, &path, None).await?;
            say!("Role {name} removed");
        }
        "get" => {
            let role: Role = read(ask(session, Method::GET, &path, None).await?)?;
            say!("Role: {}", role.role);
            let Paths { read, write } = role.permissions.kv;
            for (title, paths) in [("KV Read:", read), ("KV Write:", write)] {
                say!("{title}");
                paths.iter().flatten().for_each(|path| say!("\t{path}"));
            }
        }
        _ => {
            let before: Role = read(ask(session, Method::GET, &path, None).await?)?;
            let permissions = json!({ "kv": { "read": null, "write": null } });
            let role = json!({ "role": name, "permissions": permissions, command: change });
            let after: Role = read(ask(session, Method::PUT, &path, Some(role)).await?)?;
            if before == after {
                // Without an end of line, as in etcd's tool.
                show!("Role unchanged; already {command}ed");
            }
            say!("Role {name} updated");
        }
    }
    Ok(())
}

async fn run_user(
    session: &Session,
    command: &str,
    name: &str,
    change: Option<Value>,
) -> Result<(), Error> {
    let path = user_path(name);
    match command {
        "list" => {
            let list = ask(session, Method::GET, "/v2/auth/users", None).await?;
            print_names(list.get("users"), "user");
        }
        "remove" => {
            ask(session, Method::DELETE, &path, None).await?;
            say!("User {name} removed");
        }
        "get" => {
            let user = ask(session, Method::GET, &path, None).await?;
            let name = user.get("user").and_then(Value::as_str);
            say!("User: {}", name.unwrap_or_default());
            // Servers describe each role; very old ones name it.
            let roles = user.get("roles").and_then(Value::as_array);
            let roles: Vec<&Value> = roles.into_iter().flatten().collect();
            // etcd's tool first tries to read described roles as names, and keeps an empty name
            // for each.
            let is_described = |role: &&&Value| role.is_object();
            let gap = " ".repeat(roles.iter().filter(is_described).count());
            let names = roles
                .iter()
                .filter_map(|role| role.get("role").unwrap_or(role).as_str());
            say!("Roles: {gap}{}", names.collect::<Vec<_>>().join(" "));
        }
        _ => {
            let user = json!({ "user": name, "roles": null, command: change });
            ask(session, Method::PUT, &path, Some(user)).await?;
            say!("User {name} updated");
        }
    }
    Ok(())
}

fn user_path(name: &str) -> String {
    format!("/v2/auth/users/{}", go::url::path_escape(name))
}

/// Sends a request. An answer without JSON is `null`.
async fn ask(
    session: &Session,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value, Error> {
    let call = match body {
        Some(body) => Call::json(method, path, body.to_string()),
        None => Call::new(method, path),
    };
    let answer = session.send(&call).await?;
    if !matches!(answer.status(), StatusCode::OK | StatusCode::CREATED) {
        let refusal: Value = parse(answer.body())?;
        let message = refusal.get("message").and_then(Value::as_str);
        return Err(Error::KeysResponse(message.unwrap_or_default().to_owned()));
    }
    if answer.body().is_empty() {
        Ok(Value::Null)
    } else {
        parse(answer.body())
    }
}

fn read<T: DeserializeOwned>(answer: Value) -> Result<T, Error> {
    serde_json::from_value(answer).map_err(|why| Error::KeysResponse(why.to_string()))
}

fn print_names(list: Option<&Value>, field: &str) {
    let list = list.and_then(Value::as_array).into_iter().flatten();
    let names = list.filter_map(|one| one.get(field)?.as_str());
    names.for_each(|name| say!("{name}"));
}

/// The flags `--path`, `--read`, `--write` and `--readwrite`.
fn permissions(given: &ArgMatches) -> Result<Value, CommandError> {
    let path = given.text("path");
    let wrong = |text: String| Err(CommandError::bare(text, BAD_ARGS));
    if path.is_empty() {
        return wrong("No path specified; please use `--path`".to_owned());
    }
    let clean = canonical(path);
    if clean != path {
        return wrong(format!("Not canonical path; please use `--path={clean}`"));
    }
    let paths = |is_given: bool| is_given.then_some([path]);
    let flags = ["read", "write", "readwrite"].map(|flag| given.is_on(flag));
    let (read, write) = match flags {
        [true, false, false] => (true, false),
        [false, true, false] => (false, true),
        [false, false, true] => (true, true),
        _ => {
            let why = "Please specify exactly one of --read, --write or --readwrite";
            return wrong(why.to_owned());
        }
    };
    Ok(json!({ "kv": { "read": paths(read), "write": paths(write) } }))
}

fn roles(given: &ArgMatches) -> Result<Value, CommandError> {
    let roles = given.get_many::<String>("roles").unwrap_or_default();
    let roles: Vec<&String> = roles.filter(|role| !role.is_empty()).collect();
    if roles.is_empty() {
        Err(CommandError::bare(
            "No roles specified; please use `--roles`",
            BAD_ARGS,
        ))
    } else {
        Ok(json!(roles))
    }
}

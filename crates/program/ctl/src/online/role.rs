//! `role`: shows and changes roles and their permissions.

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, switch};
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};

use super::session::Session;
use super::{chosen, end_of_prefix, in_group, only};
use crate::print::{AuthChanged, RoleOf};

pub(super) fn command() -> Command {
    let command = |name, about, usage| in_group("role", name, about, usage);
    Command::new("role")
        .about("Role related commands")
        .subcommands([
            command("add", "Adds a new role", "add <role name>"),
            command("delete", "Deletes a role", "delete <role name>"),
            command(
                "get",
                "Gets detailed information of a role",
                "get <role name>",
            ),
            command(
                "grant-permission",
                "Grants a key to a role",
                "grant-permission [options] <role name> <permission type> <key> [endkey]",
            )
            .args([
                switch("prefix", "grant a prefix permission"),
                switch("from-key", "grant a permission of keys that are greater than or equal to the given key using byte compare"),
            ]),
            command("list", "Lists all roles", "list"),
            command(
                "revoke-permission",
                "Revokes a key from a role",
                "revoke-permission <role name> <key> [endkey]",
            )
            .args([
                switch("prefix", "revoke a prefix permission"),
                switch("from-key", "revoke a permission of keys that are greater than or equal to the given key using byte compare"),
            ]),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    match name {
        "add" => add(given).await,
        "delete" => delete(given).await,
        "get" => get(given).await,
        "grant-permission" => grant(given).await,
        "list" => list(given).await,
        _ => revoke(given).await,
    }
}

/// The one role that a command is about.
fn name(given: &ArgMatches, command: &str) -> Result<String, CommandError> {
    let args = given.args();
    let why = format!("role {command} command requires role name as its argument");
    only(&args, &why).map(text)
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

async fn add(given: &ArgMatches) -> Result<(), CommandError> {
    let name = name(given, "add")?;
    let session = Session::new(given)?;
    let request = AuthRoleAddRequest { name: name.clone() };
    let answer = session.long_call(&request).await?;
    let said = format!("Role {name} created");
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn delete(given: &ArgMatches) -> Result<(), CommandError> {
    let role = name(given, "delete")?;
    let session = Session::new(given)?;
    let said = format!("Role {role} deleted");
    let request = AuthRoleDeleteRequest { role };
    let answer = session.long_call(&request).await?;
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn get(given: &ArgMatches) -> Result<(), CommandError> {
    let role = name(given, "get")?;
    let session = Session::new(given)?;
    let request = AuthRoleGetRequest { role: role.clone() };
    let answer = session.long_call(&request).await?;
    session.printer.print(&RoleOf(role, answer))
}

async fn list(given: &ArgMatches) -> Result<(), CommandError> {
    if !given.args().is_empty() {
        let why = "role list command requires no arguments";
        return Err(CommandError::bad_args(why));
    }
    let session = Session::new(given)?;
    let request = AuthRoleListRequest {};
    let answer = session.long_call(&request).await?;
    session.printer.print(&answer)
}

async fn grant(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let [role, kind, keys @ ..] = &args[..] else {
        return Err(CommandError::bad_args(GRANT_ARGS));
    };
    if keys.is_empty() {
        return Err(CommandError::bad_args(GRANT_ARGS));
    }
    let kind = text(kind);
    let perm_type = permission::Type::from_str_name(&kind.to_uppercase());
    let perm_type = perm_type
        .ok_or_else(|| CommandError::bad_args(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range(given, keys)?;
    let session = Session::new(given)?;
    let role = text(role);
    let request = AuthRoleGrantPermissionRequest {
        name: role.clone(),
        perm: Some(Permission {
            perm_type: perm_type.into(),
            key: key.into(),
            range_end: range_end.into(),
        }),
    };
    let answer = session.long_call(&request).await?;
    let said = format!("Role {role} updated");
    session.printer.print(&AuthChanged(said, answer.header))
}

const GRANT_ARGS: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

async fn revoke(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let [role, keys @ ..] = &args[..] else {
        return Err(CommandError::bad_args(REVOKE_ARGS));
    };
    if keys.is_empty() {
        return Err(CommandError::bad_args(REVOKE_ARGS));
    }
    let (key, range_end) = range(given, keys)?;
    let session = Session::new(given)?;
    let (role, shown) = (text(role), text(&keys[0]));
    let said = match &range_end[..] {
        b"" => format!("Permission of key {shown} is revoked from role {role}"),
        b"\0" => {
            format!("Permission of range [{shown}, <open ended> is revoked from role {role}")
        }
        end => {
            let end = text(end);
            format!("Permission of range [{shown}, {end}) is revoked from role {role}")
        }
    };
    let request = AuthRoleRevokePermissionRequest {
        role,
        key: key.into(),
        range_end: range_end.into(),
    };
    let answer = session.long_call(&request).await?;
    session.printer.print(&AuthChanged(said, answer.header))
}

const REVOKE_ARGS: &str =
    "role revoke-permission command requires role name and key [endkey] as its argument";

/// The range that a permission is about. An empty key with `--prefix` or `--from-key` means all
/// keys. Source: upstream `permRange`.
fn range(given: &ArgMatches, args: &[Vec<u8>]) -> Result<(Vec<u8>, Vec<u8>), CommandError> {
    let (is_prefix, is_from) = (given.is_on("prefix"), given.is_on("from-key"));
    let key = args[0].clone();
    if is_prefix && is_from && (key.is_empty() || args.len() == 1) {
        let why = "--from-key and --prefix flags are mutually exclusive";
        return Err(CommandError::bad_args(why));
    }
    if key.is_empty() {
        let range_end = if is_prefix || is_from {
            vec![0]
        } else {
            vec![]
        };
        return Ok((vec![0], range_end));
    }
    let range_end = match (args.get(1), is_prefix, is_from) {
        (Some(_), true, _) => {
            let why = "unexpected endkey argument with --prefix flag";
            return Err(CommandError::bad_args(why));
        }
        (Some(_), _, true) => {
            let why = "unexpected endkey argument with --from-key flag";
            return Err(CommandError::bad_args(why));
        }
        (Some(end), ..) => end.clone(),
        (None, true, _) => end_of_prefix(&key),
        (None, _, true) => vec![0],
        (None, ..) => Vec::new(),
    };
    Ok((key, range_end))
}

//! `user`: shows and changes users.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, switch, text};
use cli::{CommandError, say, terminal};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use super::session::Session;
use super::{chosen, in_group, only, words};
use crate::print::{AuthChanged, RoleOf, UserOf};

pub(super) fn command() -> Command {
    let command = |name, about, usage| in_group("user", name, about, usage);
    let interactive = |help| switch("interactive", help).default_value("true");
    Command::new("user")
        .about("User related commands")
        .subcommands([
            command(
                "add",
                "Adds a new user",
                "add <user name or user:password> [options]",
            )
            .args([
                interactive("Read password from stdin instead of interactive terminal"),
                text(
                    "new-user-password",
                    "Supply password from the command line flag",
                ),
                switch(
                    "no-password",
                    "Create a user without password (CN based auth only)",
                ),
            ]),
            command("delete", "Deletes a user", "delete <user name>"),
            command(
                "get",
                "Gets detailed information of a user",
                "get <user name> [options]",
            )
            .arg(switch(
                "detail",
                "Show permissions of roles granted to the user",
            )),
            command(
                "grant-role",
                "Grants a role to a user",
                "grant-role <user name> <role name>",
            ),
            command("list", "Lists all users", "list"),
            command(
                "passwd",
                "Changes password of user",
                "passwd <user name> [options]",
            )
            .arg(interactive(
                "If true, read password from stdin instead of interactive terminal",
            )),
            command(
                "revoke-role",
                "Revokes a role from a user",
                "revoke-role <user name> <role name>",
            ),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    match name {
        "add" => add(given).await,
        "delete" => delete(given).await,
        "get" => get(given).await,
        "grant-role" => grant_role(given).await,
        "list" => list(given).await,
        "passwd" => change_password(given).await,
        _ => revoke_role(given).await,
    }
}

/// The one user that a command is about.
fn name(given: &ArgMatches, command: &str) -> Result<String, CommandError> {
    let args = given.args();
    let why = format!("user {command} command requires user name as its argument");
    Ok(String::from_utf8_lossy(only(&args, &why)?).into_owned())
}

async fn add(given: &ArgMatches) -> Result<(), CommandError> {
    let mut name = name(given, "add")?;
    let no_password = given.is_on("no-password");
    let mut password = given.text("new-user-password").to_owned();
    if no_password {
        password.clear();
    } else if password.is_empty() {
        match name.split_once(':') {
            Some(("", _)) => return Err(CommandError::bad_args("empty user name is not allowed")),
            Some((user, given)) => (name, password) = (user.to_owned(), given.to_owned()),
            None => password = ask_password(given, &name)?,
        }
    }
    let session = Session::new(given)?;
    let request = AuthUserAddRequest {
        name: name.clone(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..Default::default()
    };
    let answer = session.long_call(&request).await?;
    let said = format!("User {name} created");
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn delete(given: &ArgMatches) -> Result<(), CommandError> {
    let name = name(given, "delete")?;
    let session = Session::new(given)?;
    let request = AuthUserDeleteRequest { name: name.clone() };
    let answer = session.long_call(&request).await?;
    let said = format!("User {name} deleted");
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn get(given: &ArgMatches) -> Result<(), CommandError> {
    let name = name(given, "get")?;
    let session = Session::new(given)?;
    let request = AuthUserGetRequest { name: name.clone() };
    let answer = session.long_call(&request).await?;
    if !given.is_on("detail") {
        return session.printer.print(&UserOf(name, answer));
    }
    say!("User: {name}");
    for role in answer.roles {
        say!("");
        let request = AuthRoleGetRequest { role: role.clone() };
        let answer = session.long_call(&request).await?;
        session.printer.print(&RoleOf(role, answer))?;
    }
    Ok(())
}

async fn list(given: &ArgMatches) -> Result<(), CommandError> {
    if !given.args().is_empty() {
        let why = "user list command requires no arguments";
        return Err(CommandError::bad_args(why));
    }
    let session = Session::new(given)?;
    let request = AuthUserListRequest {};
    let answer = session.long_call(&request).await?;
    session.printer.print(&answer)
}

async fn change_password(given: &ArgMatches) -> Result<(), CommandError> {
    let name = name(given, "passwd")?;
    let password = ask_password(given, &name)?;
    let session = Session::new(given)?;
    let request = AuthUserChangePasswordRequest {
        name,
        password,
        ..Default::default()
    };
    let answer = session.long_call(&request).await?;
    let said = "Password updated".to_owned();
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn grant_role(given: &ArgMatches) -> Result<(), CommandError> {
    let why = "user grant command requires user name and role name as its argument";
    let [user, role] = words(given, why)?;
    let session = Session::new(given)?;
    let said = format!("Role {role} is granted to user {user}");
    let request = AuthUserGrantRoleRequest { user, role };
    let answer = session.long_call(&request).await?;
    session.printer.print(&AuthChanged(said, answer.header))
}

async fn revoke_role(given: &ArgMatches) -> Result<(), CommandError> {
    let why = "user revoke-role requires user name and role name as its argument";
    let [name, role] = words(given, why)?;
    let session = Session::new(given)?;
    let said = format!("Role {role} is revoked from user {name}");
    let request = AuthUserRevokeRoleRequest { name, role };
    let answer = session.long_call(&request).await?;
    session.printer.print(&AuthChanged(said, answer.header))
}

/// Asks for a new password: twice, or with `--interactive=false` once and without a prompt.
fn ask_password(given: &ArgMatches, name: &str) -> Result<String, CommandError> {
    if !given.is_on("interactive") {
        let line = terminal::ask_password("")?;
        // etcd's tool keeps only the first word, which is a weaker password than its user believes.
        if line.trim().contains(char::is_whitespace) {
            return Err(CommandError::bad_args(
                "with --interactive=false, the password must be one word; omit that flag to type one with spaces",
            ));
        }
        return Ok(line.trim().to_owned());
    }
    let ask = |prompt: String| {
        let answer = terminal::ask_password(&prompt);
        answer
            .map_err(|why| CommandError::bad_args(format!("failed to ask password: {}", why.text)))
    };
    let password = ask(format!("Password of {name}: "))?;
    if password.is_empty() {
        return Err(CommandError::bad_args("empty password"));
    }
    let again = format!("Type password of {name} again for confirmation: ");
    if ask(again)? != password {
        return Err(CommandError::bad_args("given passwords are different"));
    }
    Ok(password)
}

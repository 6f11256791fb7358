//! `quorate cert`: the table of commands, and those that write no files.

mod issue;

use ca::protocol::{Command, Target};
use ca::registry::{CertRow, CertState};
use cli::flags::{self, Given as _};
use cli::{CommandError, say};

use crate::admin::{self, send, show_time};
use crate::local::connection::{self, dir_flag};
use crate::runtime::block_on;
use crate::table::{Action, Connection, Invocation, Row};

const BASE: Row = Row {
    connection: Connection::Used(&[]),
    exit_statuses: admin::EXIT_STATUSES,
    ..Row::DEFAULT
};

pub(crate) const ROW: Row = Row {
    name: "cert",
    summary: "Issue, renew and revoke client certificates",
    usage: "COMMAND [flags]",
    description: "\
Manages the client certificates and the CAs of a cluster that `quorate init` has created. The
certificates of members and agents, and root's on each member, renew themselves.",
    action: Action::Subcommands(&[issue::ISSUE, LIST, issue::RENEW, REVOKE, ROTATE]),
    ..BASE
};

const LIST: Row = Row {
    name: "list",
    summary: "List the issued client certificates",
    description: "\
Lists each certificate's user, serial number, expiry and state, with its open connections. The state
is `renewed` only once its clients have moved to the new certificate.",
    flags: || vec![dir_flag()],
    connection: Connection::Used(&["write-out"]),
    examples: &[("List the certificates", "quorate cert list")],
    action: Action::Run(|call| block_on(list(call))),
    ..BASE
};

const REVOKE: Row = Row {
    name: "revoke",
    summary: "Revoke client certificates",
    usage: "NAME|SERIAL | --host NAME | --group NAME [flags]",
    description: "\
Revokes all certificates of a user, or one certificate and its renewals with the same key. Members
close their open connections within two seconds. The user and its role remain.

When the revocation of a host returns, its connections, instances and drains are gone. Only a token
that is created later admits its name again. Its own token is revoked too; if other hosts have also
used that, pass --revoke-token or --keep-token.",
    flags: || {
        vec![
            flags::rest(),
            dir_flag(),
            flags::text(
                "host",
                "revoke the agent of this host, as NAME or GROUP/NAME",
            )
            .value_name("NAME"),
            flags::text("group", "revoke all agents of this group, and its tokens")
                .value_name("NAME"),
            flags::switch(
                "force",
                "revoke a host or group whose name is unknown or ambiguous",
            ),
            flags::switch(
                "revoke-token",
                "revoke the host's token, although other hosts have used it",
            ),
            flags::switch("keep-token", "leave the host's token valid"),
        ]
    },
    examples: &[
        ("Lock a client out", "quorate cert revoke shop"),
        (
            "Lock an application host out",
            "quorate cert revoke --host app7",
        ),
    ],
    action: Action::Run(|call| block_on(revoke(call))),
    ..BASE
};

const ROTATE: Row = Row {
    name: "rotate-ca",
    summary: "Replace both CAs without downtime",
    description: "\
Creates new CAs, and switches all members to them. Existing client files keep working. Renew and
deploy each client's files, and restart or reload the client. Then run the command with `--finish` to
stop trusting the old CAs and close their connections. Both steps need every member, and can be
repeated. If a member is removed in between, begin again, because it has the new keys.",
    flags: || {
        vec![
            dir_flag(),
            flags::switch(
                "finish",
                "stop trusting the old CAs, and revoke all join tokens",
            ),
            flags::switch("force", "finish even if that locks clients out"),
        ]
    },
    examples: &[
        ("Begin a rotation", "quorate cert rotate-ca"),
        (
            "End it, after renewing all clients",
            "quorate cert rotate-ca --finish",
        ),
    ],
    action: Action::Run(|call| block_on(rotate(call))),
    ..BASE
};

async fn list(call: &Invocation<'_>) -> Result<(), CommandError> {
    let session = connection::session(call)?;
    let rows: Vec<CertRow> = send(&session, &Command::CertList).await?;
    admin::print(
        &session,
        &rows,
        ["NAME", "SERIAL", "EXPIRES", "STATE"],
        |row| {
            let state = match row.state {
                CertState::Valid => "valid",
                CertState::Renewed => "renewed",
                CertState::Expired => "expired",
                CertState::Revoked => "revoked",
                CertState::OldCa => "old CA: renew it",
            };
            let mut state = match row.pending {
                Some(pending) if row.state == CertState::Expired => {
                    format!("expired; {}", pending.text())
                }
                Some(pending) => pending.text().to_owned(),
                None => state.to_owned(),
            };
            if row.connections > 0 {
                state += &format!(" ({} connected)", row.connections);
            }
            [
                row.name.clone(),
                row.serial.clone(),
                show_time(row.expires),
                state,
            ]
        },
    );
    Ok(())
}

async fn revoke(call: &Invocation<'_>) -> Result<(), CommandError> {
    let name = |flag| Some(call.given.text(flag).trim().to_owned()).filter(|name| !name.is_empty());
    let is_on = |flag| call.given.is_on(flag);
    if name("host").is_none() && (is_on("keep-token") || is_on("revoke-token")) {
        return Err(CommandError::bad_args(
            "--keep-token and --revoke-token require --host",
        ));
    }
    match (name("host"), name("group"), call.args().len()) {
        (None, None, _) if is_on("force") => {
            return Err(CommandError::bad_args("--force requires --host or --group"));
        }
        (None, None, _) => {}
        (Some(host), None, 0) => return revoke_agents(call, Target::Host(host)).await,
        (None, Some(group), 0) => return revoke_agents(call, Target::Group(group)).await,
        _ => {
            return Err(CommandError::bad_args(
                "expected only one of NAME, --host and --group",
            ));
        }
    }
    let target = admin::argument(call, "name or serial number")?;
    let serials: Vec<String> =
        send(&connection::session(call)?, &Command::CertRevoke { target }).await?;
    serials
        .iter()
        .for_each(|serial| say!("Revoked certificate {serial}."));
    Ok(())
}

async fn revoke_agents(call: &Invocation<'_>, target: Target) -> Result<(), CommandError> {
    let what = match &target {
        Target::Host(name) => format!("the agent of {name}"),
        Target::Group(name) => format!("the agents and tokens of the group {name}"),
    };
    let keeps_token = match ["keep-token", "revoke-token"].map(|flag| call.given.is_on(flag)) {
        [true, true] => {
            return Err(CommandError::bad_args(
                "expected only one of --keep-token and --revoke-token",
            ));
        }
        [keeps, revokes] => (keeps || revokes).then_some(keeps),
    };
    let force = call.given.is_on("force");
    let command = Command::AgentRevoke {
        target,
        force,
        keeps_token,
    };
    let warnings: Vec<String> = send(&connection::session(call)?, &command).await?;
    say!("Revoked {what}.");
    for warning in warnings {
        eprintln!("warning: {}", cli::harmless(&warning));
    }
    Ok(())
}

async fn rotate(call: &Invocation<'_>) -> Result<(), CommandError> {
    let (finish, force) = (call.given.is_on("finish"), call.given.is_on("force"));
    if force && !finish {
        return Err(CommandError::bad_args("--force requires --finish"));
    }
    let session = connection::session(call)?;
    if finish {
        let () = send(&session, &Command::FinishRotation { force }).await?;
        say!("All members trust only the current CAs. All join tokens are revoked.");
        say!(
            "Give clients that use a password the current `pki/client-ca.crt` of a member. Earlier \
             copies still trust the old CA."
        );
        return Ok(());
    }
    let name = async || send::<String>(&session, &Command::CaName).await;
    let before = name().await?;
    let () = send(&session, &Command::RotateCa).await?;
    if name().await.is_ok_and(|after| after == before) {
        say!(
            "A rotation was already in progress, so no CAs were created. If its keys may have \
             leaked, finish it and rotate again."
        );
    } else {
        say!("All members use the new CAs, and still trust the old ones.");
    }
    say!(
        "Run `quorate cert renew` for each client in `quorate cert list`, deploy its files, and \
         restart or reload it.\nThen run `quorate cert rotate-ca --finish`."
    );
    Ok(())
}

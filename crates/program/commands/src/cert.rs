//! `quorate cert`: the table of commands, and those that write no files.

mod issue;

use ca::protocol::Command;
use ca::registry::{CertRow, CertState};
use cli::flags::{self, Given as _};
use cli::{CommandError, say};

use crate::admin::{self, dir_flag, send, show_time};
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
certificates of members, and root's on each member, renew themselves.",
    action: Action::Subcommands(&[issue::ISSUE, LIST, issue::RENEW, REVOKE, ROTATE]),
    ..BASE
};

const LIST: Row = Row {
    name: "list",
    summary: "List the issued client certificates",
    description: "Lists each certificate's user, serial number, expiry and state.",
    flags: || vec![dir_flag()],
    connection: Connection::Used(&["write-out"]),
    examples: &[("List the certificates", "quorate cert list")],
    action: Action::Run(|call| block_on(list(call))),
    ..BASE
};

const REVOKE: Row = Row {
    name: "revoke",
    summary: "Revoke client certificates",
    usage: "NAME|SERIAL [flags]",
    description: "\
Revokes all certificates of a user, or one certificate and its renewals with the same key. Members
close their open connections within two seconds. The user and its role remain.",
    flags: || vec![flags::rest(), dir_flag()],
    examples: &[("Lock a client out", "quorate cert revoke shop")],
    action: Action::Run(|call| block_on(revoke(call))),
    ..BASE
};

const ROTATE: Row = Row {
    name: "rotate-ca",
    summary: "Replace both CAs without downtime",
    description: "\
Creates new CAs, and switches all members to them. Existing client files keep working. Renew and
deploy each client's files, then run the command with `--finish` to stop trusting the old CAs. Both
steps need every member, and can be repeated.",
    flags: || {
        vec![
            dir_flag(),
            flags::switch(
                "finish",
                "stop trusting the old CAs, and revoke all join tokens",
            ),
            flags::switch("force", "finish even if clients have not been renewed"),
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
    let session = admin::session(call.given)?;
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
            [
                row.name.clone(),
                row.serial.clone(),
                show_time(row.expires),
                state.to_owned(),
            ]
        },
    );
    Ok(())
}

async fn revoke(call: &Invocation<'_>) -> Result<(), CommandError> {
    let target = admin::argument(call, "name or serial number")?;
    let serials: Vec<String> = send(
        &admin::session(call.given)?,
        &Command::CertRevoke { target },
    )
    .await?;
    serials
        .iter()
        .for_each(|serial| say!("Revoked certificate {serial}."));
    Ok(())
}

async fn rotate(call: &Invocation<'_>) -> Result<(), CommandError> {
    let (command, done) = match (call.given.is_on("finish"), call.given.is_on("force")) {
        (false, true) => return Err(CommandError::bad_args("--force requires --finish")),
        (true, force) => (
            Command::FinishRotation { force },
            "All members trust only the current CAs. All join tokens are revoked.",
        ),
        (false, false) => (
            Command::RotateCa,
            "All members use the new CAs, and still trust the old ones.\nRun `quorate cert renew` for \
             each client in `quorate cert list` and deploy its files.\nThen run \
             `quorate cert rotate-ca --finish`.",
        ),
    };
    let () = send(&admin::session(call.given)?, &command).await?;
    say!("{done}");
    Ok(())
}

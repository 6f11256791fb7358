//! `quorate witness`: adds and removes the witness of a two-member cluster.

use std::time::Duration;

use cli::{CommandError, flags, harmless, say};
use witness::{Command, Location};

use crate::admin::{self, Target};
use crate::local::connection::{self, dir_flag};
use crate::runtime::block_on;
use crate::table::{Action, Connection, Invocation, Row};

const TARGET: Target = Target {
    path: "/quorate/witness",
    timeout: Duration::from_secs(60),
    not_found: "this endpoint does not support witnesses; migrate every member to Quorate, \
                and connect to one directly",
};

const BASE: Row = Row {
    connection: Connection::Used(&[]),
    exit_statuses: admin::EXIT_STATUSES,
    ..Row::DEFAULT
};

pub(crate) const ROW: Row = Row {
    name: "witness",
    summary: "Let a two-member cluster survive one failure",
    usage: "COMMAND [flags]",
    description: "\
A witness is one small record in a bucket or in another cluster. It holds no user data, and decides
which of two members may continue alone. `quorate status` shows its state. With authentication
enabled, these commands need the root role.",
    action: Action::Subcommands(&[ADD, REMOVE]),
    ..BASE
};

const ADD: Row = Row {
    name: "add",
    summary: "Add a witness to a cluster of two voting members",
    usage: "URL [flags]",
    description:
        "\
Creates the record, verifies from both members that the store enforces conditional writes, and
waits until either member may fail. Repeating the command is safe.

URL is s3://BUCKET/KEY, gs://BUCKET/KEY, az://CONTAINER/KEY or etcd://HOST:PORT[,HOST:PORT]/KEY.
Each member reads the store's credentials and TLS settings from its own --witness-credentials-file.",
    flags: || vec![flags::rest(), dir_flag()],
    examples: &[
        (
            "Use an object in a bucket",
            "quorate witness add s3://bucket/shop-17",
        ),
        (
            "Use a key in another cluster",
            "quorate witness add etcd://10.0.0.9:2379/shop-17",
        ),
    ],
    action: Action::Run(add),
    ..BASE
};

const REMOVE: Row = Row {
    name: "remove",
    summary: "Remove the witness",
    description: "\
Removes the witness, and retires its record so that the key can be reused. Every voting member must
be running; the store need not be. Afterwards, a cluster of two stops if either member fails.",
    flags: || vec![dir_flag()],
    examples: &[("Prepare to add a third member", "quorate witness remove")],
    action: Action::Run(|call| send(call, &Command::Remove)),
    ..BASE
};

fn add(call: &Invocation<'_>) -> Result<(), CommandError> {
    let location = Location::parse(&admin::argument(call, "URL")?);
    let url = location.map_err(CommandError::bad_args)?.to_string();
    send(call, &Command::Add { url })
}

fn send(call: &Invocation<'_>, command: &Command) -> Result<(), CommandError> {
    let response: serde_json::Value =
        block_on(async { admin::post(&connection::session(call)?, &TARGET, command).await })?;
    say!(
        "{}",
        harmless(response["message"].as_str().unwrap_or_default())
    );
    Ok(())
}

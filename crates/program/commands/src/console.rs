//! `quorate console`: serves the web console on this machine.

use cli::flags::{self, Given as _};
use cli::{CommandError, say};

use crate::local::connection;
use crate::table::{Action, Connection, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "console",
    summary: "Open a cluster in the web console",
    description: "\
Serves the web console for a Quorate or etcd cluster on 127.0.0.1 and prints a single-use link.
This process holds the client certificate and the password, so the browser needs neither. It runs
until it is interrupted.",
    flags: || {
        vec![
            connection::dir_flag(),
            flags::number("port", "port on 127.0.0.1 (default: any free port)"),
        ]
    },
    connection: Connection::Used(&[]),
    examples: &[
        ("Open the local cluster", "quorate console"),
        (
            "Open a cluster that requires TLS and a password",
            "quorate console --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root",
        ),
    ],
    exit_statuses: &[
        (1, "The console cannot start, or a flag is invalid"),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    let port = u16::try_from(given.number("port"));
    let port = port.map_err(|_| "--port must be a number from 0 to 65535".to_owned())?;
    let announce = |link: &str| say!("Open this link, which works once: {link}");
    let Err(why) = console::standalone::run(connection::session(call)?.options, port, announce);
    Err(why.into())
}

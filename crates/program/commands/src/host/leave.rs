//! `host leave`.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};

use crate::local::agent::enrollment::SERVICE_DIR;
use crate::local::agent::{LEAVE_REQUEST, LEAVE_SOCKET, data_dir};
use crate::table::{Action, Invocation, Row};

/// Longer than the agent waits for the cluster.
const RESPONSE_MAX: Duration = Duration::from_secs(4);

pub(super) const ROW: Row = Row {
    name: "leave",
    summary: "Withdraw the instances of this host before it shuts down",
    description: "\
Tells this host's agent to withdraw its instances, and then waits until clients have stopped using
them. The agent still answers lookups. The instances return when it is restarted.

Under systemd, quorate-leave.service runs this at a shutdown or reboot. For maintenance that must
outlast a reboot, use `host drain`.",
    flags: || {
        vec![
            flags::text("data-dir", "data directory of the agent").default_value(SERVICE_DIR),
            flags::duration("delay", "time for clients to notice").default_value("5s"),
        ]
    },
    examples: &[(
        "Leave before a shutdown without systemd",
        "quorate host leave",
    )],
    exit_statuses: &[
        (0, "The instances are withdrawn"),
        (
            1,
            "The agent or the cluster does not respond, or a flag is invalid",
        ),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let socket = data_dir(call.given, "data-dir").join(LEAVE_SOCKET);
    let outcome = ask(&socket).map_err(|why| {
        format!(
            "no agent responds at {}: {why}. Run this as root or its user, with the --data-dir of a running \
             agent",
            socket.display()
        )
    })?;
    outcome.map_err(|why| {
        format!(
            "{}, so the instances may stay until their leases expire",
            harmless(&why)
        )
    })?;

    let delay = call.given.duration("delay");
    if !delay.is_zero() {
        eprintln!("Waiting {} for clients to notice.", go::show_elapsed(delay));
        std::thread::sleep(delay);
    }
    say!("This host has left. Its instances return when its agent is restarted.");
    Ok(())
}

fn ask(socket: &Path) -> io::Result<Result<(), String>> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_MAX))?;
    stream.write_all(LEAVE_REQUEST)?;
    Ok(serde_json::from_reader(stream.take(4 << 10))?)
}

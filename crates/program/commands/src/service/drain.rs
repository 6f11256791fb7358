//! `service drain` and `service undrain`.

use clap::ArgMatches;
use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};
use ctl::session::Session;
use services::{DrainRequest, Source};

use crate::runtime::block_on;
use crate::shared_flags::{services_prefix_flag, services_prefixes};
use crate::table::{Action, Connection, Row};

pub(super) const DRAIN: Row = Row {
    name: "drain",
    summary: "Take an instance out of service discovery without stopping it",
    usage: "NAME ID [flags]",
    description: "\
Removes an instance from DNS, the catalog and etcd's gRPC resolver until `service undrain`, also
across restarts of the instance. `service list` shows the ID and the reason. An instance that another
program has registered needs --force, and leaves only DNS and the catalog.",
    flags: || {
        vec![
            flags::rest(),
            services_prefix_flag(),
            flags::text("reason", "explanation that `service list` shows"),
            flags::switch("force", "drain an instance that another program has registered"),
        ]
    },
    connection: Connection::Used(&[]),
    examples: &[(
        "Drain an instance before maintenance",
        "quorate service drain web 10.0.0.7:8080 --reason 'kernel upgrade'",
    )],
    exit_statuses: &[
        (0, "Success, or nothing to change"),
        (1, "The command failed, or a flag is invalid"),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| {
        let request = DrainRequest {
            drained: true,
            reason: call.given.text("reason").trim().to_owned(),
            force: call.given.is_on("force"),
            ..request(call.given)?
        };
        block_on(run(call.given, request))
    }),
    ..Row::DEFAULT
};

pub(super) const UNDRAIN: Row = Row {
    name: "undrain",
    summary: "Return a drained instance to service discovery",
    description: "\
Ends a drain, even if the instance is not running. The instance is published again if it passes its
health checks.",
    flags: || vec![flags::rest(), services_prefix_flag()],
    examples: &[(
        "Return an instance after maintenance",
        "quorate service undrain web 10.0.0.7:8080",
    )],
    action: Action::Run(|call| block_on(run(call.given, request(call.given)?))),
    ..DRAIN
};

/// The request that undrains the instance in the arguments.
fn request(given: &ArgMatches) -> Result<DrainRequest, CommandError> {
    let args = given.args();
    let [name, id] = &args[..] else {
        return Err(CommandError::bad_args(
            "expected a service name and an instance ID, as `quorate service list` shows them",
        ));
    };
    Ok(DrainRequest {
        name: String::from_utf8_lossy(name).into_owned(),
        id: String::from_utf8_lossy(id).into_owned(),
        drained: false,
        reason: String::new(),
        force: false,
    })
}

async fn run(given: &ArgMatches, request: DrainRequest) -> Result<(), CommandError> {
    request.validate().map_err(CommandError::bad_args)?;
    let prefixes = services_prefixes(given)?;
    let source = Source::new(Session::new(given)?.options)?;

    let outcome = source.drain(&prefixes, &request).await;
    let outcome = outcome.map_err(|why| match why {
        client::Error::Status(status) => CommandError::from(harmless(&status.message)),
        other => other.into(),
    })?;

    let state = match (request.drained, outcome.changed) {
        (true, true) => "is drained",
        (true, false) => "was already drained",
        (false, true) => "is no longer drained",
        (false, false) => "was not drained",
    };
    say!(
        "Instance {} of {} {state}.",
        harmless(&request.id),
        harmless(&request.name)
    );
    for warning in &outcome.warnings {
        eprintln!("Warning: {}", harmless(warning));
    }
    Ok(())
}

//! `put`: writes a key.

use std::io::Read as _;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, rest, switch, text};
use proto::etcdserverpb::PutRequest;

use super::session::Session;

pub(super) fn command() -> Command {
    Command::new("put")
        .about("Puts the given key into the store")
        .long_about(
            "Puts the given key into the store.\n\n\
             When <value> begins with '-', insert '--' before it: put <key> -- <value>\n\
             Without <value>, it is read from standard input: cat file | put <key>",
        )
        .override_usage(
            "etcdctl put [options] <key> <value> (<value> can also be given from stdin) [flags]",
        )
        .arg(rest())
        .args([
            switch("ignore-lease", "updates the key using its current lease"),
            switch("ignore-value", "updates the key using its current value"),
            text("lease", "lease ID (in hexadecimal) to attach to the key").default_value("0"),
            switch(
                "prev-kv",
                "return the previous key-value pair before modification",
            ),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let request = request(given, all_input)?;
    let session = Session::new(given)?;
    let answer = session.call(&request).await?;
    session.printer.print(&answer)
}

fn all_input() -> Vec<u8> {
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(_) => value,
        Err(_) => Vec::new(),
    }
}

/// The request that the flags describe. Transactions use it too. `input` gives a value that is not
/// among the arguments; none is an error.
pub(super) fn request(
    given: &ArgMatches,
    input: impl FnOnce() -> Vec<u8>,
) -> Result<PutRequest, CommandError> {
    let needs = || {
        CommandError::bad_args("put command needs 1 argument and input from stdin or 2 arguments")
    };
    let mut args = given.args().into_iter();
    let key = args.next().ok_or_else(needs)?;
    let value = args.next();
    let ignore_value = given.is_on("ignore-value");
    if ignore_value && value.is_some() {
        return Err(CommandError::bad_args(
            "put command needs only 1 argument when 'ignore-value' is set",
        ));
    }
    let value = match value {
        Some(value) => value,
        None if ignore_value => Vec::new(),
        None => {
            let value = input();
            if value.is_empty() {
                return Err(needs());
            }
            value
        }
    };
    let lease = go::parse_int(given.text("lease"), 16).map_err(|why| {
        CommandError::bad_args(format!("bad lease ID ({why}), expecting ID in Hex"))
    })?;
    Ok(PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        prev_kv: given.is_on("prev-kv"),
        ignore_value,
        ignore_lease: given.is_on("ignore-lease"),
    })
}

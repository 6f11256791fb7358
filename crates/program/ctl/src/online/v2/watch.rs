//! `watch` and `exec-watch`: wait for changes of a key.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, value_parser};
use cli::flags::{Given as _, number, rest, switch};
use cli::{CommandError, path_error, say};
use http::Method;

use super::keys::path;
use super::node::{KeysResponse, Node};
use super::session::{BAD_ARGS, Call, SERVER_ERROR, Session, wrong};

pub(super) fn commands() -> [Command; 2] {
    let command = |name, usage: &str, about| {
        let usage = format!("etcdctl {name} [command options] {usage}");
        Command::new(name).about(about).override_usage(usage).args([
            rest(),
            number("after-index", "watch after the given index"),
            switch("recursive", "returns all values for key and child keys").short('r'),
        ])
    };
    let exec = Arg::new("exec").last(true).num_args(1..).hide(true);
    [
        command(
            "exec-watch",
            "<key> [--] <command> [args...]",
            "watch a key for changes and exec an executable",
        )
        .arg(exec.value_parser(value_parser!(OsString))),
        command("watch", "<key>", "watch a key for changes")
            .arg(switch("forever", "forever watch a key until CTRL+C").short('f')),
    ]
}

pub(super) async fn run(name: &str, given: &ArgMatches) -> Result<(), CommandError> {
    let session = Session::new(given).await?;
    let watching = async {
        match name {
            "watch" => watch(&session, given).await,
            _ => exec_watch(&session, given).await,
        }
    };
    tokio::select! {
        outcome = watching => outcome,
        // As in etcd's tool, an interrupted watch has succeeded.
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

async fn watch(session: &Session, given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let key = args
        .first()
        .ok_or_else(|| wrong("key required", BAD_ARGS))?;
    let mut changes = Changes::new(session, key, given);
    loop {
        let change = changes.next().await?;
        if change.node.dir {
            continue;
        }
        if given.is_on("recursive") {
            say!("[{}] {}", change.action, change.node.key);
        }
        change.print(&session.output);
        if !given.is_on("forever") {
            return Ok(());
        }
    }
}

async fn exec_watch(session: &Session, given: &ArgMatches) -> Result<(), CommandError> {
    let args: Vec<&OsString> = given.get_many("args").unwrap_or_default().collect();
    let exec = given.get_many("exec").unwrap_or_default();
    let program: Vec<&OsString> = args.iter().skip(1).copied().chain(exec).collect();
    let (Some(key), [program, arguments @ ..]) = (args.first(), program.as_slice()) else {
        return Err(wrong("key and command to exec required", BAD_ARGS));
    };
    let mut changes = Changes::new(session, key.as_encoded_bytes(), given);
    loop {
        let KeysResponse { action, node, .. } = changes.next().await?;
        let Node {
            key,
            dir,
            value,
            modified_index,
            ..
        } = node;
        if dir {
            eprintln!("Ignored dir {key} change");
            continue;
        }
        let child = machine::open_files::command(program)
            .args(arguments)
            .env("ETCD_WATCH_ACTION", action)
            .env("ETCD_WATCH_MODIFIED_INDEX", modified_index.to_string())
            .env("ETCD_WATCH_KEY", key)
            .env("ETCD_WATCH_VALUE", value)
            .spawn();
        let failed =
            |why| CommandError::bare(path_error("fork/exec", program.as_ref(), &why), BAD_ARGS);
        let mut child = child.map_err(failed)?;
        // The next change does not wait for the command.
        std::thread::spawn(move || child.wait());
    }
}

/// The changes of a key, one after the other.
struct Changes<'a> {
    session: &'a Session,
    key: String,
    is_recursive: bool,
    /// The index to wait for; 0 is the next change.
    index: u64,
}

impl<'a> Changes<'a> {
    fn new(session: &'a Session, key: &[u8], given: &ArgMatches) -> Self {
        let after = given.number("after-index");
        Changes {
            session,
            key: String::from_utf8_lossy(key).into_owned(),
            is_recursive: given.is_on("recursive"),
            index: u64::try_from(after).map_or(0, |after| after + u64::from(after > 0)),
        }
    }

    async fn next(&mut self) -> Result<KeysResponse, CommandError> {
        loop {
            let query = [
                ("recursive", self.is_recursive.to_string()),
                ("wait", "true".to_owned()),
                ("waitIndex", self.index.to_string()),
            ];
            let call = Call {
                waits: true,
                ..Call::new(Method::GET, path(&self.key, &query))
            };
            let answer = self.session.send(&call).await;
            let answer = answer.and_then(|answer| KeysResponse::read(&answer));
            if let Some(answer) = answer.map_err(|why| why.exit(SERVER_ERROR))? {
                self.index = answer.node.modified_index + 1;
                return Ok(answer);
            }
            // The server ended the request without a change.
        }
    }
}

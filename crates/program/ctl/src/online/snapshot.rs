//! `snapshot save`: stores a backup of one member in a file, or writes it to standard output.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, rest};
use cli::{CommandError, EXIT_INTERRUPTED, path_error, say};
use machine::atomic_file::{self, RenameError};
use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use proto::methods::Method;

use super::session::Session;
use super::{chosen, only};

/// A backup is a file of whole pages, followed by its SHA-256.
const PAGE_BYTES_MIN: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;

pub(super) fn command() -> Command {
    let save = Command::new("save")
        .about("Stores an etcd node backend snapshot to a given file")
        .override_usage("etcdctl snapshot save <filename> [flags]")
        .arg(rest().value_hint(clap::ValueHint::FilePath));
    Command::new("snapshot")
        .about("Manages etcd node snapshots")
        .subcommand(save)
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (_, given) = chosen(given);
    let args = given.args();
    let path = only(&args, "snapshot save expects one argument <filename>")?;
    let path = PathBuf::from(
        <std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec(path.to_vec()),
    );
    let session = Session::new(given)?;
    if session.endpoints().len() != 1 {
        let endpoints: Vec<String> = session
            .endpoints()
            .iter()
            .map(ToString::to_string)
            .collect();
        let endpoints = endpoints.join(" ");
        let why =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(interrupted(why));
    }
    let is_stdout = path.as_os_str() == "-" || path.as_os_str() == "/dev/stdout";
    if is_stdout && io::stdout().is_terminal() {
        return Err(CommandError::bad_args(
            "redirect the snapshot to a file; with `kubectl exec`, omit -t",
        ));
    }
    let saving = async {
        match is_stdout {
            true => receive(&session.channel().await?, &mut io::stdout(), &path).await,
            false => save(&session, &path).await,
        }
    };
    let version = match session.long_deadline() {
        None => saving.await?,
        Some(until) => tokio::time::timeout_at(until, saving)
            .await
            .unwrap_or_else(|_| Err(interrupted("context deadline exceeded".to_owned())))?,
    };
    if is_stdout {
        return Ok(());
    }
    say!("Snapshot saved at {}", path.display());
    if !version.is_empty() {
        say!("Server version {version}");
    }
    Ok(())
}

fn interrupted(why: String) -> CommandError {
    CommandError::from(why).with_code(EXIT_INTERRUPTED)
}

/// Removes the unfinished file, whatever happens.
struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Receives the backup beside its final name, and renames it when it is complete and on disk.
/// Returns the version of the server.
async fn save(session: &Session, path: &Path) -> Result<String, CommandError> {
    let channel = session.channel().await?;
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = Unfinished(PathBuf::from(part));
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&part.0)
        .map_err(|why| failed("open", &part.0, &why))?;
    let version = receive(&channel, &mut file, &part.0).await?;
    file.sync_all()
        .map_err(|why| failed("sync", &part.0, &why))?;
    atomic_file::rename(&part.0, path).map_err(|error| match error {
        RenameError::Rename(why) => failed("rename", &part.0, &why),
        RenameError::SyncDir { dir, source } => failed("sync", &dir, &source),
    })?;
    Ok(version)
}

/// Writes the whole backup to `file`. Returns the version of the server.
async fn receive(
    channel: &client::Channel,
    file: &mut impl Write,
    path: &Path,
) -> Result<String, CommandError> {
    let begun = channel.stream(Method::Snapshot, &SnapshotRequest {}).await;
    let code = |why: client::Error| interrupted(why.in_full());
    let mut stream = begun.map_err(code)?;
    let (mut version, mut bytes) = (String::new(), 0);
    while let Some(piece) = stream.next::<SnapshotResponse>().await.map_err(code)? {
        file.write_all(&piece.blob)
            .map_err(|why| failed("write", path, &why))?;
        bytes += piece.blob.len() as u64;
        if !piece.version.is_empty() {
            version = piece.version;
        }
    }
    if bytes % PAGE_BYTES_MIN != CHECKSUM_BYTES {
        return Err(interrupted(format!(
            "sha256 checksum not found [bytes: {bytes}]"
        )));
    }
    file.flush().map_err(|why| failed("write", path, &why))?;
    Ok(version)
}

fn failed(doing: &str, at: &Path, why: &io::Error) -> CommandError {
    interrupted(format!(
        "could not {doing} {} ({})",
        at.display(),
        path_error(doing, at, why)
    ))
}

//! Renders in a child process, because minijinja can limit neither memory nor the time of a filter.
//!
//! The child reads a request as JSON. It writes a report as one line of JSON, and then the text.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::Failure;
use crate::process::Group;
use crate::render::{self, CONNECTION_VARIABLES, OUTPUT_BYTES_MAX, Problem, Report, Request};

const TIME_MAX: Duration = Duration::from_secs(10);
const MEMORY_BYTES_MAX: u64 = 256 << 20;
const MEMORY_POLL: Duration = Duration::from_millis(5);
const STACK_BYTES: usize = 16 << 20;

/// Returns a command whose process calls [`serve`].
pub type Launcher = fn() -> io::Result<Command>;

/// Serves one request on the standard streams. The process must exit afterwards.
///
/// # Errors
/// A stream fails, or the rendering has panicked.
pub fn serve() -> io::Result<()> {
    // A failed allocation aborts, and each retry would dump the stored values again.
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let _ = setrlimit(Resource::Core, none);

    let request: Request = serde_json::from_str(&io::read_to_string(io::stdin())?)?;
    let (sender, results) = channel();
    std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || sender.send(render::serve(request)))?;

    let resident_bytes = || machine::process::usage().map_or(0, |usage| usage.resident_bytes);
    let (report, text) = loop {
        match results.recv_timeout(MEMORY_POLL) {
            Ok(result) => break result,
            Err(RecvTimeoutError::Timeout) if resident_bytes() <= MEMORY_BYTES_MAX => {}
            Err(RecvTimeoutError::Timeout) => {
                let limit = format!("it needs more than {} MiB", MEMORY_BYTES_MAX >> 20);
                break (Report::of_limit(limit), Vec::new());
            }
            Err(why) => return Err(io::Error::other(why)),
        }
    };

    let mut output = io::stdout().lock();
    writeln!(output, "{}", serde_json::to_string(&report)?)?;
    output.write_all(&text)?;
    output.flush()
}

/// Serves a request in a new process.
pub(crate) async fn ask(
    launcher: Launcher,
    request: &Request<'_>,
) -> Result<(Report, Vec<u8>), Failure> {
    let exchange = exchange(launcher, request);
    match tokio::time::timeout(TIME_MAX, exchange).await {
        Ok(result) => {
            result.map_err(|why| Failure::Rendering(format!("the rendering process failed: {why}")))
        }
        Err(_) => {
            let limit = format!("it takes more than {TIME_MAX:?}");
            Ok((Report::of_limit(limit), Vec::new()))
        }
    }
}

async fn exchange(launcher: Launcher, request: &Request<'_>) -> io::Result<(Report, Vec<u8>)> {
    let (stdin, requests) = io::pipe()?;
    let (responses, stdout) = io::pipe()?;
    let mut command = launcher()?;
    command.stdin(stdin).stdout(stdout).stderr(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(CONNECTION_VARIABLES) {
            command.env_remove(name);
        }
    }
    machine::signals::terminate_with_parent(&mut command);
    let mut group = Group::spawn(command)?;

    // If this fails, the exit status has the reason.
    let request = serde_json::to_vec(request)?;
    let _ = (Sender::from_owned_fd(requests.into())?)
        .write_all(&request)
        .await;
    drop(request);

    let mut response = Vec::new();
    let responses = Receiver::from_owned_fd(responses.into())?;
    let mut responses = responses.take(2 * OUTPUT_BYTES_MAX as u64);
    responses.read_to_end(&mut response).await?;
    let is_cut_off = responses.limit() == 0;
    drop(responses);

    let status = group.wait().await?;
    let line_end = response.iter().position(|byte| *byte == b'\n');
    match line_end {
        Some(end) if status.success() && !is_cut_off => {
            let report = serde_json::from_slice(&response[..end])?;
            Ok((report, response.split_off(end + 1)))
        }
        _ => Err(io::Error::other(format!(
            "{status}; it may have run out of memory"
        ))),
    }
}

impl Report {
    fn of_limit(limit: String) -> Report {
        Report {
            queries: Default::default(),
            problem: Some(Problem {
                line: None,
                text: format!("the rendering was stopped: {limit}"),
            }),
        }
    }
}

//! The socket at which an agent gives its instances to `quorate template`, and takes its problems.
//!
//! Each message is a line of JSON. The agent sends its identity first, and then one response for each
//! request. After a reading it also announces each change. Only root and the agent's user
//! may connect. A process of another release has another identity, and follows the cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use client::Credentials;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufReader, Lines, Take};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};

use super::query::Query;
use super::reader::{Reader, Reading};
use crate::follow::Source;
use crate::layout::Prefixes;
use crate::problems::{Kind, Problem, Problems, Reporter};
use crate::shared_mirror::SharedMirror;

/// In the agent's data directory.
const NAME: &str = "templates.sock";
/// A process has one, and one for each of its at most 100 reload commands.
const CONNECTIONS_MAX: usize = 512;
const REQUEST_BYTES_MAX: u64 = 16 << 20;
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Replaces the problems of this connection, which end with it. Its end is a problem too,
    /// unless the last report was `None`: the process runs only once, or is being stopped.
    Report(Option<Vec<Problem>>),
    /// `None`: the same queries as before.
    Read(Option<BTreeSet<Query>>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Response {
    Reported,
    Read(Reading),
    Changed,
}

/// Equal for two processes that see the same instances, and speak the same protocol.
pub(crate) fn identity(cluster: &client::Options, prefixes: &Prefixes) -> String {
    let place = match &cluster.endpoints_file {
        Some(path) => BTreeSet::from([format!("{:?}", path.canonicalize().ok())]),
        None => cluster.endpoints.iter().map(ToString::to_string).collect(),
    };
    let user = match &cluster.credentials {
        Credentials::None => String::new(),
        Credentials::User { name, .. } => format!("user {name}"),
        Credentials::Token(token) => format!("token {}", crc32c::crc32c(token.as_bytes())),
    };
    let certified = cluster.tls.as_ref().and_then(|tls| tls.common_name().ok());
    let release = env!("CARGO_PKG_VERSION");
    format!("{:?}", (release, place, user, certified, prefixes))
}

pub(super) struct Connection {
    lines: Lines<BufReader<Take<OwnedReadHalf>>>,
    writer: OwnedWriteHalf,
    line_bytes_max: u64,
}

impl Connection {
    fn new(stream: UnixStream, line_bytes_max: u64) -> Connection {
        let (reader, writer) = stream.into_split();
        Connection {
            lines: BufReader::new(reader.take(line_bytes_max)).lines(),
            writer,
            line_bytes_max,
        }
    }

    /// Connects to the agent with this data directory, and returns its identity.
    pub(super) async fn open(data_dir: &Path) -> io::Result<(Connection, String)> {
        let stream = UnixStream::connect(data_dir.join(NAME)).await?;
        if ![0, data_dir.metadata()?.uid()].contains(&stream.peer_cred()?.uid()) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut connection = Connection::new(stream, RESPONSE_BYTES_MAX);
        let identity = connection.receive().await?;
        Ok((connection, identity))
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.writer.write_all(&line).await
    }

    /// Loses nothing if it is canceled.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let line = self.lines.next_line().await?;
        (self.lines.get_mut().get_mut()).set_limit(self.line_bytes_max);
        Ok(serde_json::from_str(
            &line.ok_or(io::ErrorKind::UnexpectedEof)?,
        )?)
    }
}

/// The agent's end.
pub(crate) struct TemplateSocket {
    listener: std::os::unix::net::UnixListener,
    identity: String,
}

impl TemplateSocket {
    /// Replaces the socket of the previous process.
    pub(crate) fn bind(data_dir: &Path, identity: String) -> io::Result<TemplateSocket> {
        let path = data_dir.join(NAME);
        let _ = std::fs::remove_file(&path);
        let listener = std::os::unix::net::UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(TemplateSocket { listener, identity })
    }

    /// Without a mirror, it only takes problems.
    pub(crate) async fn serve(
        &self,
        mirror: Option<(&SharedMirror, &Source)>,
        problems: &Problems,
    ) -> ! {
        let listener = loop {
            match self.listener.try_clone().and_then(UnixListener::from_std) {
                Ok(listener) => break listener,
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        };
        let users = [0, rustix::process::geteuid().as_raw()];
        let loss = problems.reporter(Kind::Template, "");
        let mut sessions = FuturesUnordered::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = sessions.next() => continue,
            };
            let Ok((stream, _)) = accepted else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let is_allowed = (stream.peer_cred()).is_ok_and(|peer| users.contains(&peer.uid()));
            if is_allowed && sessions.len() < CONNECTIONS_MAX {
                let loss = &loss;
                sessions.push(async move {
                    let mut is_lasting = false;
                    let _ = (self.session(stream, mirror, problems, loss, &mut is_lasting)).await;
                    if is_lasting {
                        loss.report(
                            "rendered files are no longer updated",
                            "`quorate template` has ended unexpectedly",
                            "start it again, or restart the agent if it is no longer needed",
                        );
                    }
                });
            }
        }
    }

    async fn session(
        &self,
        stream: UnixStream,
        mirror: Option<(&SharedMirror, &Source)>,
        problems: &Problems,
        loss: &Reporter,
        is_lasting: &mut bool,
    ) -> io::Result<!> {
        let mut connection = Connection::new(stream, REQUEST_BYTES_MAX);
        let identity = mirror.map_or("", |_| &self.identity);
        connection.send(&identity).await?;

        let (mut reader, mut is_watching) = (Reader::default(), false);
        let mut reporters = Reporters::new();
        loop {
            let changed = async {
                reader.changed(mirror?.0).await;
                Some(())
            };
            let request = tokio::select! {
                request = connection.receive() => Some(request?),
                Some(()) = changed, if is_watching => None,
            };
            is_watching |= matches!(request, Some(Request::Read(_)));
            let response = match request {
                None => Response::Changed,
                Some(Request::Report(Some(reported))) => {
                    *is_lasting = true;
                    loss.clear();
                    reporters = adopt(reporters, reported, problems);
                    Response::Reported
                }
                Some(Request::Report(None)) => {
                    *is_lasting = false;
                    Response::Reported
                }
                Some(Request::Read(queries)) => {
                    let (mirror, source) = mirror.ok_or(io::ErrorKind::Unsupported)?;
                    queries.inspect(|queries| reader.select(queries));
                    Response::Read(reader.read(mirror, source).await)
                }
            };
            connection.send(&response).await?;
        }
    }
}

/// By subject and message.
type Reporters = BTreeMap<(String, String), Reporter>;

fn adopt(mut old: Reporters, reported: Vec<Problem>, problems: &Problems) -> Reporters {
    let adopted = |problem: Problem| {
        let key = (problem.subject, problem.message);
        let reporter = old.remove(&key);
        let reporter = reporter.unwrap_or_else(|| problems.reporter(Kind::Template, &key.0));
        reporter.record(&key.1, &problem.cause, &problem.remedy);
        (key, reporter)
    };
    reported.into_iter().map(adopted).collect()
}

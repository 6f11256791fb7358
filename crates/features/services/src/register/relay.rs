//! The client of an agent's Unix socket: it lists the services, and holds a registration.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use serde_json::{Map, Value};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use transport::http_client::{Connection, read_body};

use super::{Instances, Registration};
use crate::listing::Listing;
use crate::problems::{Kind, Problems, Reporter};

/// Longer than an agent waits for the cluster.
const CALL_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The socket of an agent.
pub struct AgentSocket(PathBuf);

enum Failure {
    /// Repeating the request does not help.
    Refused(String),
    Unavailable(String),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> String {
        let (Failure::Refused(why) | Failure::Unavailable(why)) = failure;
        why
    }
}

impl AgentSocket {
    /// The socket of `quorate-agent.service`.
    pub const DEFAULT: &str = "/run/quorate-agent/agent.sock";

    pub fn at(path: &Path) -> AgentSocket {
        AgentSocket(path.to_owned())
    }

    /// # Errors
    /// The agent is down, does not allow this user, or does not know the instances.
    pub async fn list(&self, name: Option<&str>) -> Result<Listing, String> {
        let filter = name.map(|name| format!("?service={}", escaped(name)));
        let target = format!("/services{}", filter.unwrap_or_default());
        let body = self.call(Method::GET, &target).await?;
        serde_json::from_slice(&body).map_err(|why| format!("invalid response: {why}"))
    }

    async fn call(&self, method: Method, target: &str) -> Result<Bytes, Failure> {
        let mut body = JoinSet::new();
        self.send(method, target, Bytes::new(), &mut body).await?;
        match timeout(CALL_MAX, body.join_next()).await {
            Ok(Some(Ok(Ok(body)))) => Ok(body),
            _ => Err(self.unavailable("its response is incomplete")),
        }
    }

    /// Returns once the request has succeeded. A task in `rest` reads the body of the response.
    async fn send(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
        rest: &mut JoinSet<Result<Bytes, ()>>,
    ) -> Result<(), Failure> {
        let exchange = async {
            let stream = tokio::net::UnixStream::connect(&self.0).await?;
            let mut connection = Connection::new(Box::new(stream), "localhost").await?;
            let request = Request::builder().method(method).uri(target);
            let response = connection.send(request.body(Full::new(body))?).await?;
            let status = response.status();
            if status != StatusCode::OK {
                let text = response.into_body().collect().await?.to_bytes();
                return Ok(Some((
                    status,
                    String::from_utf8_lossy(&text).trim().to_owned(),
                )));
            }
            rest.spawn(async move {
                let body = read_body(response.into_body(), RESPONSE_BYTES_MAX).await;
                drop(connection);
                body.map_err(drop)
            });
            Ok::<_, Box<dyn std::error::Error>>(None)
        };
        match timeout(CALL_MAX, exchange).await {
            Ok(Ok(None)) => Ok(()),
            Ok(Ok(Some((status, text)))) if status.is_client_error() => Err(Failure::Refused(text)),
            Ok(Ok(Some((_, text)))) => Err(Failure::Unavailable(text)),
            Ok(Err(why)) => Err(self.unavailable(&why.to_string())),
            Err(_) => Err(self.unavailable("timeout")),
        }
    }

    fn unavailable(&self, cause: &str) -> Failure {
        Failure::Unavailable(format!(
            "no agent responds at {}: {cause}",
            self.0.display()
        ))
    }
}

/// Ties one instance to a connection to the agent, and reports its health.
pub struct Relay {
    socket: AgentSocket,
    definition: Bytes,
    /// The agent needs a report within this time: a stopped process keeps its connection.
    ttl: Duration,
    /// Has one task for as long as the agent holds the instance.
    hold: RefCell<JoinSet<Result<Bytes, ()>>>,
    problem: Reporter,
}

impl Relay {
    /// `pairs` are those of `registration`. The agent gets none about checks.
    pub fn new(
        socket: AgentSocket,
        pairs: &[(String, String)],
        registration: &Registration,
    ) -> Relay {
        let ttl_s = registration.ttl_s.unsigned_abs();
        let mut fields = Map::from_iter([("check-ttl".to_owned(), format!("{ttl_s}s").into())]);
        for (name, value) in pairs.iter().filter(|(name, _)| !name.starts_with("check")) {
            let values = fields
                .entry(name)
                .or_insert_with(|| Value::Array(Vec::new()));
            values
                .as_array_mut()
                .expect("a list")
                .push(value.as_str().into());
        }
        Relay {
            socket,
            definition: Value::Object(fields).to_string().into(),
            ttl: Duration::from_secs(ttl_s),
            hold: RefCell::default(),
            problem: Problems::default().reporter(Kind::Registration, ""),
        }
    }

    async fn register(&self, failing: Option<&str>) -> Result<(), Failure> {
        let target = format!("/local/services?hold&{}", health_query(failing));
        let mut hold = JoinSet::new();
        (self
            .socket
            .send(Method::PUT, &target, self.definition.clone(), &mut hold))
        .await?;
        self.hold.replace(hold);
        Ok(())
    }

    /// An agent that is down is no error: [`Relay::run`] waits for it.
    pub(super) async fn begin(&self, name: &str, reason: &str) -> Result<(), String> {
        match self.register(Some(reason)).await {
            Err(Failure::Refused(why)) => Err(format!("cannot register {name}: {why}")),
            _ => Ok(()),
        }
    }

    pub(super) async fn run(&self, name: &str, mut instances: watch::Receiver<Instances>) -> ! {
        loop {
            let health = instances
                .borrow_and_update()
                .health(name)
                .flatten()
                .map(str::to_owned);
            let sent = if self.hold.borrow().is_empty() {
                self.register(health.as_deref()).await
            } else {
                let target = format!(
                    "/local/health/{}?{}",
                    escaped(name),
                    health_query(health.as_deref())
                );
                self.socket.call(Method::PUT, &target).await.map(drop)
            };
            if let Err(why) = sent {
                let message = "the instance may not be registered; trying again";
                (self.problem).report(
                    message,
                    &String::from(why),
                    "run `quorate status` on the host",
                );
                self.hold.take();
                sleep(RETRY).await;
                continue;
            }
            self.problem.clear();

            let ended = std::future::poll_fn(|cx| self.hold.borrow_mut().poll_join_next(cx));
            tokio::select! {
                _ = ended => sleep(RETRY).await,
                _ = instances.changed() => {}
                () = sleep(self.ttl / 3) => {}
            }
        }
    }

    /// The end of the connection suffices, but only a request shows when the cluster knows it.
    pub(super) async fn end(&self, name: &str) {
        if !self.hold.borrow().is_empty() {
            let target = format!("/local/services/{}", escaped(name));
            let _ = self.socket.call(Method::DELETE, &target).await;
        }
        self.hold.take();
    }
}

fn health_query(failing: Option<&str>) -> String {
    failing.map_or_else(String::new, |reason| format!("failing={}", escaped(reason)))
}

fn escaped(text: &str) -> String {
    let encoded = url::form_urlencoded::byte_serialize(text.as_bytes());
    encoded.collect::<String>().replace('+', "%20")
}

//! The calls that need only a [`Client`], so that a member and `quorate console` answer them alike.
//! They have no access that the client lacks.

mod apply;
mod change;
mod hosts;
mod leases;
mod preview;
mod stand_in;
mod yaml;

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use contain::Boundary;
use proto::error::{self, Code};
use serde::de::DeserializeOwned;
use services::{Limits, Listing, Prefixes};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use transport::grpc::status::Status;

/// A preview holds its file, the keys and its response in memory, so there is one at a time.
static PREVIEWS: Semaphore = Semaphore::const_new(1);
static APPLIES: Semaphore = Semaphore::const_new(2);
static LEASES: Semaphore = Semaphore::const_new(2);
static CHECKS: Semaphore = Semaphore::const_new(1);
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// The body is read during the call's turn.
const BODY_WAIT_MAX: Duration = Duration::from_secs(60);
const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// Above the default `--max-request-bytes`, for two texts.
const YAML_BYTES_MAX: usize = 8 << 20;

/// A call below [`crate::API`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Import,
    Undo,
    Apply,
    Yaml,
    Hosts,
    Leases,
}

/// A request, and the settings of its server.
pub struct Request<'a> {
    pub is_post: bool,
    pub query: Option<&'a str>,
    pub prefixes: Prefixes,
    pub limits: Limits,
    /// The limit of the body, and of the keys and values in a preview.
    pub bytes_max: usize,
    /// Contains the panics of work on another thread.
    pub boundary: Boundary,
}

/// The permission to use the memory of one call.
type Turn = SemaphorePermit<'static>;

impl Call {
    pub fn named(name: &str) -> Option<Call> {
        Some(match name {
            "import" => Call::Import,
            "undo" => Call::Undo,
            "apply" => Call::Apply,
            "yaml" => Call::Yaml,
            "hosts" => Call::Hosts,
            "leases" => Call::Leases,
            _ => return None,
        })
    }

    /// Returns JSON. `read_body` gets the limit of the body, and returns `None` for a larger one.
    pub async fn answer(
        self,
        client: &impl Client,
        request: &Request<'_>,
        read_body: impl AsyncFnOnce(usize) -> Result<Option<Bytes>, Status>,
    ) -> Result<String, Status> {
        let (turn, bytes_max) = match self {
            Call::Hosts => (Listing::turn().await?, SMALL_BODY_BYTES_MAX),
            Call::Leases => (turn(&LEASES).await?, SMALL_BODY_BYTES_MAX),
            _ if !request.is_post => return Err(invalid("this call needs the method POST")),
            Call::Import | Call::Undo => (turn(&PREVIEWS).await?, request.bytes_max),
            Call::Apply => (turn(&APPLIES).await?, request.bytes_max),
            Call::Yaml => (turn(&CHECKS).await?, request.bytes_max.min(YAML_BYTES_MAX)),
        };
        let body = timeout(BODY_WAIT_MAX, read_body(bytes_max)).await;
        let body = body.map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))??;
        let body = body.ok_or_else(|| {
            invalid(format!(
                "the console accepts at most {bytes_max} bytes in this request; use the command"
            ))
        })?;

        match self {
            Call::Import => preview::import(client, request, body, turn).await,
            Call::Undo => preview::undo(client, request, body, turn).await,
            Call::Apply => apply::answer(client, body).await,
            Call::Yaml => off_thread(request, move || yaml::answer(body, turn)).await,
            Call::Hosts => hosts::answer(client, request, &body).await,
            Call::Leases => leases::answer(client, request).await,
        }
    }
}

async fn turn(turns: &'static Semaphore) -> Result<Turn, Status> {
    let turn = timeout(TURN_WAIT_MAX, turns.acquire()).await;
    turn.ok().and_then(Result::ok).ok_or_else(|| {
        let text = "the console is busy with another such request; try again";
        Status::new(Code::ResourceExhausted, text)
    })
}

/// Runs parsers where they delay no other client.
async fn off_thread<T: Send + 'static>(
    request: &Request<'_>,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let boundary = request.boundary.clone();
    let outcome = tokio::task::spawn_blocking(move || boundary.run(work)).await;
    let outcome = outcome.map_err(|_| Status::from(&error::STOPPED))?;
    outcome.map_err(|why| Status::internal(why.to_string()))?
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|why| invalid(format!("invalid request: {why}")))
}

/// An upper bound on the objects and arrays in JSON whose strings are base64. Checking it before
/// parsing bounds the memory.
fn count_objects(body: &[u8]) -> usize {
    memchr::memchr2_iter(b'{', b'[', body).count()
}

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("all names are strings")
}

fn invalid(text: impl Into<String>) -> Status {
    Status::new(Code::InvalidArgument, text.into())
}

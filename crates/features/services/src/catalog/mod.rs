//! The catalog: the services over HTTP, one by one, as `service list` has them, for Prometheus's
//! `http_sd` and for Consul's clients. It only reads; [`local`] passes registrations on.

mod blocking;
mod consul;
mod host_targets;
pub(crate) mod local;
mod lookup;
mod metrics;
mod prometheus;

use std::cell::Cell;
use std::cell::Ref;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use contain::Panicked;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use transport::grpc::body::Body;
use transport::{Caller, Handler, Incoming, ResponseFuture, origins};

use crate::counters::Counters;
use crate::directory::{Directory, Unknown};
use crate::follow::Source;
use crate::listing::Listing;
use crate::names::quoted;
use crate::shared_mirror::SharedMirror;
use crate::value::Instance;
use blocking::Blocking;
use host_targets::{HostTargets, Selection};
use local::LocalApi;
use lookup::Lookup;

/// Time for which a request waits for the memory of responses that their clients have not read yet.
const BUSY_MAX: Duration = Duration::from_secs(5);

/// The header of a response that may lack instances.
const INCOMPLETE: &str = "x-quorate-incomplete";

/// The parameters of `/services/NAME`.
const LOOKUP: [&str; 4] = ["tag", "failing", "index", "wait"];

const PATHS: &str = "the catalog serves /services, /services/NAME, /prometheus, /prometheus/hosts, /health and /metrics, \
    and with --enable-consul-catalog /v1/agent/self, /v1/catalog/services, /v1/catalog/service/NAME, /v1/catalog/datacenters, \
    /v1/status/leader, /v1/health/service/NAME, /v1/health/checks/NAME and /v1/health/state/STATE";

pub(crate) struct Catalog {
    mirror: Rc<SharedMirror>,
    counters: Arc<Counters>,
    /// `None`: Consul's paths are not served.
    datacenter: Option<String>,
    blocking: Blocking,
    source: Rc<Source>,
    local: Option<LocalApi>,
    hosts: HostTargets,
    unsent: Arc<Semaphore>,
    /// All permits of `unsent`, including those in use.
    unsent_max: Cell<usize>,
}

/// A status and its text.
pub(crate) type Refusal = (StatusCode, String);

/// The parameters of a request.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    fn parse(text: &str) -> Result<Query, Refusal> {
        let mut pairs = Vec::new();
        let text_of = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let parsed = go::url::parse_query(text.as_bytes(), |name, value| {
            pairs.push((text_of(name), text_of(&value)))
        });
        parsed.map_err(|why| (StatusCode::BAD_REQUEST, why))?;
        Ok(Query(pairs))
    }

    fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().filter(move |(own, _)| own == name);
        pairs.map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Whether a switch is present, and not set to false.
    pub(crate) fn is_on(&self, name: &'static str) -> bool {
        (self.get(name)).is_some_and(|value| go::parse_bool(value) != Ok(false))
    }

    pub(crate) fn allow_only(&self, known: &[&str]) -> Result<(), Refusal> {
        let Some((unknown, _)) = self.0.iter().find(|(key, _)| !known.contains(&&**key)) else {
            return Ok(());
        };
        let text = format!(
            "unknown parameter {}; expected {}",
            quoted(unknown),
            known.join(", ")
        );
        Err((StatusCode::BAD_REQUEST, text))
    }

    fn has_tags(&self, instance: &Instance) -> bool {
        (self.all("tag")).all(|tag| tag.is_empty() || instance.has_tag(tag))
    }
}

impl Handler for Catalog {
    fn handle(
        self: Rc<Self>,
        head: Rc<Parts>,
        body: Incoming,
        caller: Rc<Caller>,
    ) -> ResponseFuture {
        Box::pin(async move {
            // Otherwise a client that has left would keep its connection for the whole wait.
            caller.cancel_on_half_close();
            let answered = self
                .mirror
                .environment
                .boundary
                .run_async(self.answer(&head, body, &caller))
                .await;
            let failed = |why: Panicked| Err((StatusCode::INTERNAL_SERVER_ERROR, why.to_string()));
            let mut response = answered
                .unwrap_or_else(failed)
                .unwrap_or_else(|(status, text)| {
                    respond(
                        status,
                        "text/plain; charset=utf-8",
                        format!("{text}\n").into(),
                    )
                });

            let is_stale = self.mirror.staleness().is_some();
            let headers = response.headers_mut();
            headers.insert("x-quorate-age-ms", self.mirror.age_ms().into());
            headers.insert("x-quorate-stale", boolean(is_stale));
            response
        })
    }

    fn is_memory_tight(&self) -> bool {
        self.unsent.available_permits() < self.unsent_max.get() / 2
    }
}

impl Catalog {
    pub(crate) fn new(
        mirror: Rc<SharedMirror>,
        source: Rc<Source>,
        counters: Arc<Counters>,
        datacenter: Option<String>,
        local: Option<LocalApi>,
    ) -> Catalog {
        Catalog {
            blocking: Blocking::new(mirror.clone()),
            hosts: HostTargets::new(source.clone()),
            source,
            local,
            mirror,
            counters,
            datacenter,
            unsent: Arc::new(Semaphore::new(0)),
            unsent_max: Cell::new(0),
        }
    }

    async fn answer(
        &self,
        head: &Parts,
        body: Incoming,
        caller: &Caller,
    ) -> Result<Response<Body>, Refusal> {
        refuse_rebinding(head)?;
        if let Some(local) = &self.local {
            local.check_user(&caller.remote)?;
            if local::is_route(head.uri.path()) {
                return local.answer(head, body, caller).await;
            }
        }
        let has_consul_api = self.local.as_ref().is_some_and(|local| local.has_consul);
        let is_read = matches!(head.method, Method::GET | Method::HEAD);
        if has_consul_api
            && head.uri.path().starts_with("/v1/")
            && !(is_read && consul::is_route(head.uri.path()))
        {
            return Err(unsupported(&head.method, head.uri.path()));
        }
        if !is_read {
            return Err((StatusCode::METHOD_NOT_ALLOWED, local::DISABLED.to_owned()));
        }
        let (path, query) = (
            head.uri.path(),
            Query::parse(head.uri.query().unwrap_or_default())?,
        );
        match (path.trim_end_matches('/'), &self.datacenter) {
            ("/services", _) => self.list(query.get("service")).await,
            (path, _) if path.starts_with("/services/") => {
                self.look_up(&path["/services/".len()..], &query).await
            }
            ("/health", _) => Ok(self.health()),
            ("/metrics", _) => {
                let page = metrics::page(&self.mirror, &self.counters);
                let kind = "text/plain; version=0.0.4; charset=utf-8";
                Ok(respond(StatusCode::OK, kind, page.into()))
            }
            ("/prometheus", _) => {
                self.json(query.get("service"), |directory| {
                    prometheus::targets(directory, &query)
                })
                .await
            }
            ("/prometheus/hosts", _) => self.hosts(&query).await,
            (_, Some(datacenter)) if path.starts_with("/v1/") => {
                self.consul(path, &query, datacenter).await
            }
            _ => Err((StatusCode::NOT_FOUND, PATHS.to_owned())),
        }
    }

    async fn list(&self, name: Option<&str>) -> Result<Response<Body>, Refusal> {
        self.json(name, |directory| {
            let listing = Listing::of(directory, name, self.mirror.staleness());
            Ok(listing.known()?.to_json())
        })
        .await
    }

    async fn look_up(&self, name: &str, query: &Query) -> Result<Response<Body>, Refusal> {
        let name = service_name(name)?;
        if name.contains('/') {
            return Err((StatusCode::NOT_FOUND, PATHS.to_owned()));
        }
        // A misspelled filter would select too many instances.
        query.allow_only(&LOOKUP)?;
        self.blocking
            .wait(query, |directory| directory.index_of(&name))
            .await?;
        self.json(Some(&name), |directory| {
            Ok(Lookup::of(directory, &name, query, self.mirror.staleness())?.to_json())
        })
        .await
    }

    async fn hosts(&self, query: &Query) -> Result<Response<Body>, Refusal> {
        let selection = Selection::parse(query)?;
        // A process that may serve no instance, such as a corrupt member, serves no host either.
        drop(self.directory()?);
        let bytes_max = self.mirror.limits.get().unsent_bytes;
        let targets = self.hosts.get(&selection, bytes_max).await?;

        let mut response = self.json(None, |_| Ok(targets.to_json(&selection))).await?;
        response.headers_mut().remove(INCOMPLETE);
        Ok(response)
    }

    /// In the form of a member's `/health`.
    fn health(&self) -> Response<Body> {
        let problem = self.mirror.problem();
        let status = problem
            .as_ref()
            .map_or(StatusCode::OK, |_| StatusCode::SERVICE_UNAVAILABLE);
        let body = serde_json::json!({
            "health": problem.is_none().to_string(),
            "reason": problem.unwrap_or_default(),
            "age_ms": self.mirror.age_ms(),
            "problems": self.mirror.environment.problems.current(),
            "unreadable": self.mirror.state().unreadable(),
        });
        respond(status, "application/json", body.to_string().into())
    }

    async fn consul(
        &self,
        path: &str,
        query: &Query,
        datacenter: &str,
    ) -> Result<Response<Body>, Refusal> {
        let mut call = consul::Call::parse(path, query, datacenter)?;
        call.has_own_ids = self.local.as_ref().is_some_and(|local| local.has_consul);
        if call.needs_member() && self.mirror.staleness().is_none() {
            let member = self.source.endpoint().await;
            call.member = member.host_port().unwrap_or("localhost:0").to_owned();
        }
        let index_of = |directory: &Directory| call.index(directory);
        self.blocking.wait(query, index_of).await?;
        let (mut index, mut doubt) = (0, None);
        let mut response = self
            .json(call.service(), |directory| {
                (index, doubt) = (index_of(directory), directory.doubt(call.service()));
                call.answer(directory)
            })
            .await?;
        let headers = response.headers_mut();
        if doubt == Some(Unknown::Denied) {
            headers.insert("x-consul-results-filtered-by-acls", boolean(true));
        }
        headers.insert("x-consul-index", index.into());
        headers.insert(
            "x-consul-knownleader",
            boolean(self.mirror.staleness().is_none()),
        );
        headers.insert("x-consul-lastcontact", self.mirror.age_ms().into());
        Ok(response)
    }

    fn directory(&self) -> Result<Ref<'_, Directory>, Refusal> {
        self.mirror.served().ok_or_else(|| {
            let problem = self.mirror.problem().unwrap_or_default();
            match self.mirror.state().is_denied() {
                true => (StatusCode::FORBIDDEN, problem),
                false => unavailable(&problem),
            }
        })
    }

    /// Moves the memory for answers toward the current limit, and returns it. Only free permits
    /// can be removed.
    fn resize_unsent(&self) -> usize {
        let (size, wanted) = (self.unsent_max.get(), self.mirror.limits.get().unsent_bytes);
        let added = wanted.saturating_sub(size);
        self.unsent.add_permits(added);
        let removed = self.unsent.forget_permits(size.saturating_sub(wanted));
        self.unsent_max.set(size + added - removed);
        wanted
    }

    /// An answer that `write` makes of one service or of all, within the memory for answers.
    async fn json(
        &self,
        service: Option<&str>,
        mut write: impl FnMut(&Directory) -> Result<String, Unknown>,
    ) -> Result<Response<Body>, Refusal> {
        let most = u32::try_from(self.resize_unsent()).unwrap_or(u32::MAX);
        let making = async {
            // DNS has its turn between two answers.
            tokio::task::yield_now().await;
            let mut bytes = 1;
            loop {
                drop(self.unsent.acquire_many(bytes).await);
                let text = write(&*self.directory()?).map_err(unknown)?;
                bytes = u32::try_from(text.len()).map_or(most, |size| size.min(most));
                if let Ok(permit) = self.unsent.clone().try_acquire_many_owned(bytes) {
                    return Ok::<_, Refusal>(Bytes::from_owner(Unsent {
                        text,
                        _permit: permit,
                    }));
                }
            }
        };
        let body = tokio::time::timeout(BUSY_MAX, making).await;
        let body = body.map_err(|_| unavailable("too many unread responses are pending"))??;

        let mut response = respond(StatusCode::OK, "application/json", body);
        let service = service.map(str::to_ascii_lowercase);
        if self.directory()?.doubt(service.as_deref()).is_some() {
            response.headers_mut().insert(INCOMPLETE, boolean(true));
        }
        Ok(response)
    }
}

/// Consul's clients would take the status 404 for a key or a service that does not exist.
pub(crate) fn unsupported(method: &Method, path: &str) -> Refusal {
    let text = format!(
        "{method} {} is not supported; Quorate serves the part of Consul's API that registers and \
         finds services. See docs/reference/local-api.md",
        quoted(path)
    );
    (StatusCode::NOT_IMPLEMENTED, text)
}

/// The lowercase name in a path segment.
fn service_name(segment: &str) -> Result<String, Refusal> {
    let name = go::url::path_unescape(segment.as_bytes());
    let name = name.map_err(|why| (StatusCode::BAD_REQUEST, why))?;
    Ok(String::from_utf8_lossy(&name).to_ascii_lowercase())
}

fn boolean(value: bool) -> HeaderValue {
    HeaderValue::from_static(if value { "true" } else { "false" })
}

/// Clients would take an empty list for instances that are gone. After an error they keep their last one.
fn unknown(why: Unknown) -> Refusal {
    let status = match why {
        Unknown::Denied => StatusCode::FORBIDDEN,
        Unknown::Full | Unknown::Unread => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("the instances are unknown: {why}"))
}

fn unavailable(why: &str) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
}

struct Unsent {
    text: String,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Without headers of CORS, a web page can read an answer only if its own name was bound to this address.
fn refuse_rebinding(head: &Parts) -> Result<(), Refusal> {
    let request = Request::from_parts(head.clone(), ());
    let sender = origins::sender(&request, false);
    let (host, _) = origins::split_port(str::from_utf8(sender.host).unwrap_or_default());
    if sender.may_be_page() && host != "localhost" && host.parse::<IpAddr>().is_err() {
        let text = "browsers must access the catalog by IP address";
        return Err((StatusCode::MISDIRECTED_REQUEST, text.to_owned()));
    }
    Ok(())
}

fn respond(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Body> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
        .body(Body::Full(Some(body)))
        .expect("the headers are constants")
}

/// A list in JSON, of which only one item at a time is a tree in memory.
fn json_list(items: impl Iterator<Item = serde_json::Value>) -> String {
    let mut text = String::from("[");
    for item in items {
        if text.len() > 1 {
            text.push(',');
        }
        text += &item.to_string();
    }
    text + "]"
}

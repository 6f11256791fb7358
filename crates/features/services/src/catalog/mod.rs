//! The catalog: the services over HTTP, one by one, as `service list` has them, for Prometheus's
//! `http_sd` and for Consul's clients. It only reads; [`local`] passes registrations on.

mod blocking;
mod cache;
mod consul;
mod document;
mod host_targets;
pub(crate) mod local;
mod lookup;
mod metrics;
mod prometheus;
mod responses;

use std::cell::Ref;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use contain::Panicked;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use transport::grpc::body::Body;
use transport::{Caller, Handler, Incoming, ResponseFuture, origins};

use crate::counters::Counters;
use crate::directory::{Directory, Unknown};
use crate::follow::Source;
use crate::mirror::Staleness;
use crate::names::quoted;
use crate::shared_mirror::SharedMirror;
use crate::value::Instance;
use blocking::Blocking;
use document::{Document, Written};
use host_targets::{HostTargets, Selection};
use local::LocalApi;
use lookup::{List, Lookup};
use prometheus::Targets;
use responses::Responses;

/// The header of a response that may lack instances.
const INCOMPLETE: &str = "x-quorate-incomplete";

/// The headers of a response, including Consul's.
const HEADERS_MAX: usize = 12;

/// The parameters of `/services/NAME`.
const LOOKUP: [&str; 4] = ["tag", "failing", "index", "wait"];

const PATHS: &str = "the catalog serves /services, /services/NAME, /prometheus, /prometheus/hosts, /health and /metrics, \
    and with --enable-consul-catalog /v1/agent/self, /v1/catalog/services, /v1/catalog/service/NAME, /v1/catalog/datacenters, \
    /v1/status/leader, /v1/health/service/NAME, /v1/health/checks/NAME and /v1/health/state/STATE";

pub(crate) struct Catalog {
    mirror: Rc<SharedMirror>,
    counters: Arc<Counters>,
    /// `None`: Consul's paths are not served.
    datacenter: Option<Rc<str>>,
    blocking: Blocking,
    source: Rc<Source>,
    local: Option<LocalApi>,
    hosts: HostTargets,
    responses: Rc<Responses>,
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

    /// The same for all requests to `path` that get the same response.
    fn request(&self, path: &str) -> String {
        let mut request = path.to_owned();
        for (name, value) in &self.0 {
            if !["index", "wait"].contains(&name.as_str()) {
                request += &format!(" {name:?}={value:?}");
            }
        }
        request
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
            self.responses.do_urgent_work();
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
        self.responses.is_memory_tight()
    }
}

impl Catalog {
    /// `urgent` is called between small pieces of work, and must not block.
    pub(crate) fn new(
        mirror: Rc<SharedMirror>,
        source: Rc<Source>,
        counters: Arc<Counters>,
        datacenter: Option<String>,
        local: Option<LocalApi>,
        urgent: Box<dyn Fn()>,
    ) -> Catalog {
        Catalog {
            responses: Responses::new(mirror.clone(), urgent),
            blocking: Blocking::new(mirror.clone()),
            hosts: HostTargets::new(source.clone()),
            source,
            local,
            mirror,
            counters,
            datacenter: datacenter.map(Into::into),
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
            Rc::new(Query::parse(head.uri.query().unwrap_or_default())?),
        );
        match (path.trim_end_matches('/'), &self.datacenter) {
            ("/services", _) => {
                let stale = self.mirror.staleness();
                let list = Box::new(List::new(query.get("service"), stale));
                let request = with_staleness(query.request(path), stale);
                Ok(self.json(&self.write(request, None, list).await?))
            }
            (path, _) if path.starts_with("/services/") => self.look_up(path, query).await,
            ("/health", _) => Ok(self.health()),
            ("/metrics", _) => {
                let pause = async || self.responses.pause().await;
                let page = Box::pin(metrics::page(&self.mirror, &self.counters, pause)).await;
                let kind = "text/plain; version=0.0.4; charset=utf-8";
                Ok(respond(StatusCode::OK, kind, page.into()))
            }
            ("/prometheus", _) => {
                let (request, targets) = (query.request(path), Box::new(Targets::new(query)));
                Ok(self.json(&self.write(request, None, targets).await?))
            }
            ("/prometheus/hosts", _) => self.hosts(&query).await,
            (_, Some(datacenter)) if path.starts_with("/v1/") => {
                self.consul(path, &query, datacenter).await
            }
            _ => Err((StatusCode::NOT_FOUND, PATHS.to_owned())),
        }
    }

    async fn look_up(&self, path: &str, query: Rc<Query>) -> Result<Response<Body>, Refusal> {
        let name = service_name(&path["/services/".len()..])?;
        if name.contains('/') {
            return Err((StatusCode::NOT_FOUND, PATHS.to_owned()));
        }
        // A misspelled filter would select too many instances.
        query.allow_only(&LOOKUP)?;
        self.blocking.wait(&query, Some(&name)).await?;
        let stale = self.mirror.staleness();
        let request = with_staleness(query.request(path), stale);
        let lookup = Box::new(Lookup::new(name.clone(), query, stale));
        Ok(self.json(&self.write(request, Some(&name), lookup).await?))
    }

    async fn hosts(&self, query: &Query) -> Result<Response<Body>, Refusal> {
        let selection = Selection::parse(query)?;
        // A process that may serve no instance, such as a corrupt member, serves no host either.
        drop(served(&self.mirror)?);
        let bytes_max = self.mirror.limits.get().unsent_bytes;
        let targets = self.hosts.get(&selection, bytes_max).await?;
        self.responses.wait_for_room().await?;
        let body = self.responses.count(targets.to_json(&selection).into());
        Ok(self.send(body.await?))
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
        query: &Rc<Query>,
        datacenter: &Rc<str>,
    ) -> Result<Response<Body>, Refusal> {
        let has_own_ids = self.local.as_ref().is_some_and(|local| local.has_consul);
        let call = consul::Call::parse(path, query, datacenter, has_own_ids)?;
        let service = match &call {
            consul::Call::List(list) => list.services().map(|names| names[0].clone()),
            _ => None,
        };
        self.blocking.wait(query, service.as_deref()).await?;
        let written = match call {
            consul::Call::List(list) => {
                let request = query.request(path);
                self.write(request, service.as_deref(), Box::new(list))
                    .await?
            }
            consul::Call::Fixed(text) => self.fixed(text)?,
            consul::Call::Leader => {
                self.fixed(serde_json::json!(self.leader().await).to_string())?
            }
        };
        let Written { index, doubt, .. } = written;
        let mut response = self.json(&written);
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

    /// The member that stands for the leader. Empty without a quorum.
    async fn leader(&self) -> String {
        if self.mirror.staleness().is_some() {
            return String::new();
        }
        let member = self.source.endpoint().await;
        member.host_port().unwrap_or("localhost:0").to_owned()
    }

    fn fixed(&self, text: String) -> Result<Written, Refusal> {
        let directory = served(&self.mirror)?;
        Ok(Written {
            body: text.into(),
            version: directory.index(),
            index: directory.index(),
            doubt: directory.doubt(None),
        })
    }

    /// The current form of a document, which depends on one `service` or on all.
    async fn write(
        &self,
        request: String,
        service: Option<&str>,
        document: Box<dyn Document>,
    ) -> Result<Written, Refusal> {
        let version = {
            let directory = served(&self.mirror)?;
            let names = document.services().unwrap_or_default();
            names.iter().for_each(|name| directory.note_lookup(name));
            let index_of = |name| directory.index_of(name).max(directory.names_index());
            service.map_or(directory.index(), index_of)
        };
        self.responses.get(request, version, document).await
    }

    fn json(&self, written: &Written) -> Response<Body> {
        let mut response = self.send(written.body.clone());
        if written.doubt.is_some() {
            response.headers_mut().insert(INCOMPLETE, boolean(true));
        }
        response
    }

    fn send(&self, json: Bytes) -> Response<Body> {
        let mut response = respond(StatusCode::OK, "application/json", Bytes::new());
        if json.len() > responses::PART_BYTES {
            (response.headers_mut()).insert(header::CONTENT_LENGTH, json.len().into());
        }
        *response.body_mut() = self.responses.body(json);
        response
    }
}

fn served(mirror: &SharedMirror) -> Result<Ref<'_, Directory>, Refusal> {
    mirror.served().ok_or_else(|| {
        let problem = mirror.problem().unwrap_or_default();
        match mirror.state().is_denied() {
            true => (StatusCode::FORBIDDEN, problem),
            false => unavailable(&problem),
        }
    })
}

/// A stale response contains its age, so it is shared only within one millisecond.
fn with_staleness(request: String, stale: Option<Staleness>) -> String {
    match stale {
        Some(stale) => format!("{request} {stale:?}"),
        None => request,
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

/// Without headers of CORS, a web page can read an answer only if its own name was bound to this address.
fn refuse_rebinding(head: &Parts) -> Result<(), Refusal> {
    let sender = origins::sender_of((&head.method, &head.uri, &head.headers), false);
    if sender.may_be_rebound() {
        let text = "browsers must access the catalog by IP address";
        return Err((StatusCode::MISDIRECTED_REQUEST, text.to_owned()));
    }
    Ok(())
}

fn respond(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::Full(Some(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(HEADERS_MAX);
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

//! Health and metrics: `/health` and `/metrics` of the cluster, and the proxy's own below `/proxy/`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, header};
use prost::Message as _;
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use tokio::time::timeout;
use transport::grpc::body::Body;
use transport::grpc::metadata::Metadata;
use transport::metrics::Page;
use transport::origins;

use super::server::plain;
use super::{Proxy, calls, watch};

/// Time limits of the two steps of a health check, as in etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for one member to send its metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// The calls that clients have begun.
#[derive(Default)]
pub(crate) struct Metrics(RefCell<BTreeMap<Method, u64>>);

impl Metrics {
    pub(crate) fn started(&self, method: Method) {
        *self.0.borrow_mut().entry(method).or_default() += 1;
    }
}

/// Answers a request that is no call.
pub(crate) async fn answer(proxy: &Rc<Proxy>, head: &Parts, is_tls: bool) -> Response<Body> {
    // No response has CORS headers, so a page could read one only through DNS rebinding.
    let sender = origins::sender_of((&head.method, &head.uri, &head.headers), is_tls);
    match head.uri.path() {
        "/metrics" | "/proxy/metrics" if sender.may_be_rebound() => plain(
            StatusCode::MISDIRECTED_REQUEST,
            "to prevent DNS rebinding, browsers are not served under this host name. Use an IP \
             address or TLS",
        ),
        "/metrics" => of_member(proxy).await,
        "/proxy/metrics" => {
            let encodings = head.headers.get_all(header::ACCEPT_ENCODING).iter();
            let (headers, body) = page(proxy).into_response(encodings.map(HeaderValue::as_bytes));
            let response = headers
                .iter()
                .fold(Response::builder(), |response, (name, value)| {
                    response.header(*name, *value)
                });
            response
                .body(Body::Full(Some(body.into())))
                .expect("the headers are constants")
        }
        "/health" | "/proxy/health" if head.method != http::Method::GET => {
            let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static("GET"));
            response
        }
        "/health" => health(read(proxy).await),
        "/proxy/health" => health(
            async {
                read(proxy).await?;
                watch(proxy).await
            }
            .await,
        ),
        _ => plain(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

fn health(outcome: Result<(), String>) -> Response<Body> {
    let status = if outcome.is_ok() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let (is_healthy, reason) = (outcome.is_ok(), outcome.err().unwrap_or_default());
    let reason = serde_json::Value::from(reason);
    plain(
        status,
        format!(r#"{{"health":"{is_healthy}","reason":{reason}}}"#),
    )
}

async fn read(proxy: &Proxy) -> Result<(), String> {
    let request = pb::RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let read = calls::own::<pb::RangeResponse>(proxy, Method::Range, &request);
    let why = match timeout(READ_TIMEOUT, read).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(why)) => client::Error::from(why),
        Err(_) => client::Error::DeadlineExceeded { unreachable: None },
    };
    // The proxy has no user.
    if why.is(&error::PERMISSION_DENIED) || why.is(&error::USER_EMPTY) {
        return Ok(());
    }
    Err(format!("GET ERROR:{why}"))
}

async fn watch(proxy: &Rc<Proxy>) -> Result<(), String> {
    let create = client::cost::watch_from_now("a".into(), Bytes::new());
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = Box::pin(stream::iter([Ok(request.encode_to_vec().into())]));
    let mut answers = watch::serve(proxy.clone(), Metadata::default(), requests);
    match timeout(WATCH_TIMEOUT, answers.next()).await {
        Ok(Some(Ok(_))) => Ok(()),
        _ => Err("WATCH TIMEOUT".to_owned()),
    }
}

/// The metrics of the first member that sends them.
async fn of_member(proxy: &Proxy) -> Response<Body> {
    for endpoint in proxy.relay.endpoints() {
        let request = Request::get("/metrics")
            .body(Bytes::new())
            .expect("a constant");
        if let Ok(Ok(answer)) = timeout(METRICS_TIMEOUT, proxy.http.send(&endpoint, request)).await
            && answer.status() == StatusCode::OK
        {
            let mut response = Response::new(Body::Full(Some(answer.into_body())));
            let kind = HeaderValue::from_static("text/plain; version=0.0.4");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
            return response;
        }
    }
    plain(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
}

fn page(proxy: &Proxy) -> Page {
    let (cache, watches) = (&proxy.cache, &proxy.watches);
    let (watchers, feeds) = (watches.watchers.get(), watches.feeds.get());
    #[rustfmt::skip]
    let rows = [
        ("etcd_grpc_proxy_cache_hits_total", "gauge", "Total number of cache hits", cache.hits.get()),
        ("etcd_grpc_proxy_cache_keys_total", "gauge", "Total number of keys/ranges cached", cache.len() as u64),
        ("etcd_grpc_proxy_cache_misses_total", "gauge", "Total number of cache misses", cache.misses.get()),
        ("etcd_grpc_proxy_events_coalescing_total", "counter", "Total number of events coalescing", watches.coalesced.get()),
        ("etcd_grpc_proxy_watchers_coalescing_total", "gauge", "Total number of current watchers coalescing", watchers.saturating_sub(feeds)),
        ("quorate_grpc_proxy_upstream_watches", "gauge", "Watches that the proxy has at members.", feeds),
        ("quorate_grpc_proxy_watchers_fell_behind_total", "counter", "Times that a watcher left a shared watch because its client read too slowly.", watches.fell_behind.get()),
    ];
    let mut page = Page::default();
    for (name, kind, help, value) in rows {
        page.metric(name, kind, help, |lines| lines.put(&[], value));
    }
    let help = "Total number of RPCs started on the server.";
    page.metric("grpc_server_started_total", "counter", help, |lines| {
        for (method, count) in proxy.metrics.0.borrow().iter() {
            let info = method.info();
            let labels = [
                ("grpc_method", info.name),
                ("grpc_service", info.service),
                ("grpc_type", info.kind.label()),
            ];
            lines.put(&labels, count);
        }
    });
    page
}

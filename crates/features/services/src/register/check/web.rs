//! Checks by HTTP. Source of the rules for Consul's files: `CheckHTTP` in its `agent/checks/check.go`.

use std::time::Duration;

use bytes::Bytes;
use client::{Connections, Endpoint};
use http::response::Parts;
use http::{HeaderMap, Method, Request, StatusCode, Uri, header};
use http_body_util::Full;
use transport::dial::{Stream, connect_any};
use transport::http_client::{Connection, read_body};
use transport::tls::Connector;
use transport::{dns, go_errors};
use url::{Position, Url};

use super::{CONNECT_MAX, Failure, Settings, redirect};

const PROTOCOL: &[u8] = b"http/1.1";
const REDIRECTS_MAX: usize = 10;

#[derive(Clone, Debug)]
pub(super) struct WebCheck {
    url: Uri,
    connections: Connections,
    /// For the servers that redirects lead to. `None`: no redirect is followed.
    redirects: Option<Connector>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
    is_consul: bool,
}

/// The parts of a check that one request has. Headers may be secret, so they stay with their server.
#[derive(Clone, Copy)]
struct Sent {
    headers: bool,
    /// With the body. Otherwise the request is a GET.
    method: bool,
}

impl Sent {
    const ALL: Sent = Sent {
        headers: true,
        method: true,
    };
}

impl WebCheck {
    pub(super) fn new(url: &Uri, is_tls: bool, settings: &Settings) -> Result<WebCheck, String> {
        let mut tls = settings.tls.clone();
        tls.protocols = vec![PROTOCOL.to_vec()];
        let connector = || Connector::for_tool(&tls);
        Ok(WebCheck {
            url: url.clone(),
            connections: Connections::new(is_tls.then_some(&tls), &[PROTOCOL], CONNECT_MAX)?,
            redirects: settings.follows_redirects.then(connector).transpose()?,
            method: settings.method.clone(),
            headers: settings.headers.clone(),
            body: settings.body.clone(),
            is_consul: settings.is_consul,
        })
    }

    pub(super) async fn ask(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let stream = self.connections.connect(endpoint).await?;
        let host = self.url.authority().map_or("", |place| place.as_str());
        let query = self.url.query().map(|query| format!("?{query}"));
        let target = format!("{}{}", self.url.path(), query.unwrap_or_default());
        let head = self.request(stream, host, &target, Sent::ALL).await?;

        let outcome = match (&self.redirects, redirect::location(&head)) {
            (Some(connector), Some(location)) => {
                self.follow(endpoint, connector, location, head.status)
                    .await
            }
            _ => self.judge(head.status),
        };
        Ok(outcome?)
    }

    async fn follow(
        &self,
        endpoint: &Endpoint,
        connector: &Connector,
        mut location: String,
        mut status: StatusCode,
    ) -> Result<(), String> {
        let mut keeps_method = true;
        let mut base = self.url.to_string();
        let own_origin = redirect::resolve(&base, "/")?.origin();
        for _ in 0..REDIRECTS_MAX {
            let url = redirect::resolve(&base, &location)?;
            let failed = |why| format!("redirected to {}: {why}", redirect::shown(&url));

            // The operator has chosen the check's own server, so any address is allowed for it.
            let stream = if url.origin() == own_origin {
                let stream = self.connections.connect(endpoint).await;
                stream.map_err(|why| go_errors::of_io(&why))
            } else {
                connect_elsewhere(&url, connector).await
            };
            let host = &url[Position::BeforeHost..Position::AfterPort];
            let target = &url[Position::BeforePath..Position::AfterQuery];
            keeps_method &= matches!(status.as_u16(), 307 | 308);
            let sent = Sent {
                headers: url.origin() == own_origin,
                method: keeps_method || self.method == Method::HEAD,
            };
            let head = self
                .request(stream.map_err(failed)?, host, target, sent)
                .await;
            let head = head.map_err(failed)?;

            match redirect::location(&head) {
                Some(next) => (location, status) = (next, head.status),
                None => return self.judge(head.status).map_err(failed),
            }
            base = url.into();
        }
        Err(format!("stopped after {REDIRECTS_MAX} redirects"))
    }

    async fn request(
        &self,
        stream: Stream,
        host: &str,
        target: &str,
        sent: Sent,
    ) -> Result<Parts, String> {
        let (method, body) = match sent.method {
            true => (self.method.clone(), self.body.clone()),
            false => (Method::GET, Bytes::new()),
        };
        let request = Request::builder().method(method).uri(target);
        let request = request.header(header::CONNECTION, "close");
        // Services negotiate their response by these, and filter their logs by them.
        let request = if self.is_consul {
            let request = request.header(header::USER_AGENT, "Consul Health Check");
            request.header(header::ACCEPT, "text/plain, text/*, */*")
        } else {
            request.header(header::USER_AGENT, "quorate-check")
        };
        let mut request = request
            .body(Full::new(body))
            .map_err(|why| why.to_string())?;
        if sent.headers {
            request.headers_mut().extend(self.headers.clone());
        }

        let connection = Connection::lenient(stream, host).await;
        let mut connection = connection.map_err(|why| why.to_string())?;
        let response = connection.send(request).await;
        let (head, body) = response.map_err(|why| why.to_string())?.into_parts();

        // Servers log a connection that breaks while they write. A stream is not waited for.
        let _ = tokio::time::timeout(Duration::from_millis(50), read_body(body, 64 << 10)).await;
        Ok(head)
    }

    fn judge(&self, status: StatusCode) -> Result<(), String> {
        // Consul calls this a warning, and keeps the instance in DNS.
        let is_warning = self.is_consul && status == StatusCode::TOO_MANY_REQUESTS;
        if status.is_success() || is_warning {
            Ok(())
        } else if status.is_redirection() && self.redirects.is_none() {
            Err(format!("status {status}; a check follows no redirect"))
        } else {
            Err(format!("status {status}"))
        }
    }
}

/// Looks the name up only once, so that the addresses that are judged are those that are dialed.
async fn connect_elsewhere(url: &Url, connector: &Connector) -> Result<Stream, String> {
    let host = url.host_str().unwrap_or_default();
    let place = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    let mut addresses = dns::addresses(&place).await?;
    addresses.retain(|address| !crate::names::is_metadata(address.ip()));
    if addresses.is_empty() {
        return Err("a check follows no redirect to a link-local or metadata address".to_owned());
    }

    let stream = connect_any(&addresses).await;
    let stream = stream.map_err(|why| go_errors::of_io(&why))?;
    if url.scheme() == "http" {
        return Ok(Box::new(stream));
    }
    let server = client::Url::parse(&format!("https://{place}"))?;
    let stream = connector.secure(&server, stream).await;
    Ok(Box::new(stream.map_err(|why| go_errors::of_io(&why))?))
}

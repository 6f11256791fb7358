//! Sends the requests of `object_store` through our HTTP client.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use transport::dial::Dialer;
use transport::endpoint::Endpoint;
use transport::http_client::{self, Client, Limits};
use transport::http_proxy::{self, HttpProxy};
use transport::tls::{Connector, ToolOptions};
use transport::url::Url;

use crate::credentials::Settings;
use crate::validate;

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// A request has this long, and a second more for each [`BYTES_PER_SECOND_MIN`].
const ANSWER_MAX: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: usize = 64 << 10;
/// Largest answer besides an object: a page of a listing.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The size of the object that a request reads.
#[derive(Clone, Copy)]
pub(crate) struct Expected(pub(crate) usize);

#[derive(Clone, Debug)]
pub(crate) struct Wire {
    client: Client,
    /// For the servers with TLS that `no_proxy` doesn't name. `None`: the proxy's URL is wrong.
    proxied: Option<Client>,
    no_proxy: String,
    /// The server that the operator has named.
    endpoint: Option<Url>,
    pub(crate) uses_metadata: bool,
}

fn server_of(uri: &Uri) -> Option<Url> {
    let (scheme, authority) = (uri.scheme_str()?, uri.authority()?);
    let server = format!("{scheme}://{authority}").to_ascii_lowercase();
    Endpoint::parse(&server).ok().map(|found| found.server)
}

/// The server of a URL of HTTP that has no user.
pub(crate) fn parse_server(url: &str) -> Option<Url> {
    server_of(&url.parse().ok()?)
}

impl Wire {
    pub(crate) fn new(
        endpoint: Option<&str>,
        settings: &Settings,
        uses_metadata: bool,
    ) -> Result<Wire, String> {
        let connector = Connector::for_tool(&ToolOptions {
            authorities: settings.get("aws_ca_bundle").map(Into::into),
            ..ToolOptions::default()
        })?;
        let client = Client::new(Dialer::new(CONNECT_MAX, None, connector));
        let proxied = match settings.get("https_proxy") {
            Some(url) => HttpProxy::parse(url)
                .ok()
                .map(|proxy| client.through(proxy)),
            None => Some(client.clone()),
        };
        Ok(Wire {
            client,
            proxied,
            no_proxy: settings.get("no_proxy").unwrap_or_default().to_owned(),
            endpoint: endpoint.and_then(parse_server),
            uses_metadata,
        })
    }

    /// No proxy sees a request without TLS: it may carry credentials, or ask for them.
    fn client_for(&self, server: &Url) -> Result<&Client, HttpError> {
        if !server.is_tls() || http_proxy::is_exempt(&self.no_proxy, server) {
            return Ok(&self.client);
        }
        let why = "HTTPS_PROXY must look like http://HOST:PORT or http://USER:PASSWORD@HOST:PORT";
        (self.proxied.as_ref()).ok_or_else(|| failed(HttpErrorKind::Unknown, why))
    }

    /// Metadata addresses speak no TLS. So whatever the library decides, it can't reach one.
    fn allows(&self, server: &Url) -> bool {
        server.is_tls() || self.uses_metadata || self.endpoint.as_ref() == Some(server)
    }
}

impl HttpConnector for Wire {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn failed(kind: HttpErrorKind, why: impl ToString) -> HttpError {
    HttpError::new(kind, io::Error::other(why.to_string()))
}

#[async_trait::async_trait]
impl HttpService for Wire {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let server = server_of(&head.uri).filter(|server| self.allows(server));
        let server = server.ok_or_else(|| {
            let why = "the credentials would come from a metadata address, and that is not allowed";
            failed(HttpErrorKind::Unknown, why)
        })?;
        // The signature covers the host as the URL has it, without the usual port.
        let host = head
            .uri
            .authority()
            .and_then(|host| host.as_str().parse().ok());
        head.headers.extend(host.map(|host| (header::HOST, host)));
        let path = head.uri.path_and_query().cloned();
        head.uri = path.map_or_else(Uri::default, Uri::from);
        let body = body.collect().await?.to_bytes();
        let expected = head.extensions.get().map_or(0, |Expected(size)| *size);
        let slow_s = (body.len() + expected) / BYTES_PER_SECOND_MIN;
        let limits = Limits {
            timeout: ANSWER_MAX + Duration::from_secs(slow_s as u64),
            bytes_max: ANSWER_BYTES_MAX.max(expected),
        };
        let asked = head.uri.clone();
        let request = Request::from_parts(head, body);
        let client = self.client_for(&server)?;
        let answer = client.fetch_idempotent(&server, request, limits).await;
        let answer = answer.map_err(|why| match why {
            http_client::Error::Dial(_) => failed(HttpErrorKind::Connect, why),
            http_client::Error::Connection(_) => failed(HttpErrorKind::Request, why),
            http_client::Error::Timeout(_) if client.has_proxy() => failed(
                HttpErrorKind::Timeout,
                format!("{why}, through HTTPS_PROXY"),
            ),
            http_client::Error::Timeout(_) => failed(HttpErrorKind::Timeout, why),
            _ => failed(HttpErrorKind::Unknown, why),
        })?;
        if let Some(what) = stray(&asked, &answer) {
            let why = format!(
                "{server} answers with {what}; check the server's address and port, and the region"
            );
            return Err(failed(HttpErrorKind::Unknown, why));
        }
        if !answer.status().is_success() {
            return Ok(answer.map(|body| reason(&body).into()));
        }
        let (head, body) = answer.into_parts();
        let valid = validate::answer(asked.path(), &body);
        let valid = valid.map_err(|why| failed(HttpErrorKind::Unknown, why))?;
        Ok(HttpResponse::from_parts(head, body.slice_ref(valid).into()))
    }
}

/// Describes an answer that does not come from the bucket. The library would take a web page for an empty listing.
fn stray(asked: &Uri, answer: &Response<Bytes>) -> Option<String> {
    if answer.status().is_redirection() {
        let target = answer.headers().get(header::LOCATION);
        // Only the server, because the query may have a token.
        let target = target.and_then(|url| parse_server(url.to_str().ok()?));
        let target = target.map_or(String::new(), |server| format!(" to {server}"));
        return Some(format!("a redirect{target}"));
    }
    let is_listing =
        (asked.query()?.split('&')).any(|pair| ["list-type=2", "comp=list"].contains(&pair));
    let start = String::from_utf8_lossy(&answer.body()[..answer.body().len().min(1024)]);
    let is_listed = ["ListBucket", "ListObjects", "EnumerationResults"]
        .iter()
        .any(|root| start.contains(root));
    (is_listing && answer.status().is_success() && !is_listed)
        .then(|| "something other than a listing".to_owned())
}

/// The code and the sentence in an error's body. The rest may repeat the request's credentials.
pub(crate) fn reason(body: &[u8]) -> Bytes {
    let body = String::from_utf8_lossy(body);
    let after = |start: &str, end| Some(body.split_once(start)?.1.split(end).next()?.trim());
    let xml = ["<Code>", "<Message>"].map(|tag| after(tag, ['<', '\n']));
    let json = after("\"error_description\":\"", ['"', '\\']);
    let parts: Vec<&str> = xml.into_iter().chain([json]).flatten().collect();
    let text = parts.join(": ").replace(char::is_control, " ");
    text.chars().take(300).collect::<String>().into()
}

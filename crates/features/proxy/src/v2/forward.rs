//! The way of one request: read it whole, try the members in turn, pass the answer on as it comes.
//!
//! A request that reads is tried at every member. One that writes goes to the next member only if
//! the last one cannot have carried it out; etcd's proxy repeats it in any case, and a key in order
//! is then created twice.
//!
//! Heads and bodies are handled here and not by an HTTP library, because libraries keep buffers for
//! waiting connections: 60 KiB for a long poll, where this needs about four.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::failover::observe;
use go::read_bool;
use percent_encoding::percent_decode_str;
use tokio::time::sleep;
use transport::listen::{Remote, Stream};
use transport::origins::{Access, Lists, NOSNIFF, Sender, Target};
use transport::streams::{JSON_FILLER, QUIET_MAX, UNBUFFERED};
use transport::url::Url;

use super::endpoints::Endpoints;
use super::health::Health;
use super::local_response::LocalResponse;
use super::metrics::{Dropped, Metrics};
use super::upstream::{Upstream, UpstreamError, UpstreamResponse};
use super::wire::Wire;
use crate::bypass::Bypass;
use transport::http_message::{Chunks, Framing, Headers, Request};

/// Largest body of a request. Source: Go `net/http`, `parsePostForm`, which members read it with.
const REQUEST_BYTES_MAX: usize = 10 << 20;
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Time that a client still waits for an answer, as far as we know, after it has ended its side of the
/// connection. `nc -N` does so at once; others do so when they go away.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(5);
/// Time limit for the rest of a request that has begun.
const REQUEST_MAX: Duration = Duration::from_secs(300);
/// Headers that concern one connection only. Source: upstream `singleHopHeaders`.
const HOP: [&str; 9] = [
    "Connection",
    "Keep-Alive",
    "Proxy-Authenticate",
    "Proxy-Authorization",
    "Proxy-Connection",
    "Te",
    "Trailers",
    "Transfer-Encoding",
    "Upgrade",
];
const FORWARDED_FOR: &str = "X-Forwarded-For";
/// A request that has passed this many proxies goes in a circle.
const HOPS_MAX: usize = 16;
const PROXY_LOOP: &str = "proxy loop detected: a member advertises a client URL that points to \
                      a proxy; correct its --advertise-client-urls";

/// Passes requests on. All connections share it.
pub(crate) struct Forwarder {
    pub upstream: Upstream,
    pub endpoints: Arc<Endpoints>,
    pub bypass: Bypass<Health>,
    pub metrics: Metrics,
    pub readonly: bool,
    pub host_whitelist: Vec<String>,
    pub own_names: Vec<String>,
    pub cors: Vec<String>,
}

/// What the answer needs of the request.
struct RequestContext {
    method: String,
    is_http_1_1: bool,
    keeps_alive: bool,
    /// It waits for a change of a key.
    is_watch: bool,
    /// It changes nothing, so it may reach several members.
    is_read: bool,
    access: Access,
}

/// The client has gone, or its connection is of no more use.
struct Ended;

impl Forwarder {
    /// Answers the requests of one connection until it ends.
    pub(crate) async fn serve(&self, stream: Stream, remote: &Remote) {
        let mut client = Wire::new(stream);
        loop {
            // On the heap: an idle connection keeps no place for a request.
            let (request, body) = match Box::pin(read_request(&mut client)).await {
                Ok(Some(read)) => read,
                Ok(None) => break,
                Err(status) => {
                    let _ = client
                        .write(&LocalResponse::refusal(status).into_bytes("GET", false))
                        .await;
                    break;
                }
            };
            let answered = Box::pin(self.answer(&mut client, request, body, remote)).await;
            if answered.is_err() {
                break;
            }
        }
        client.end().await;
    }

    async fn answer(
        &self,
        client: &mut Wire<Stream>,
        request: Request,
        body: Vec<u8>,
        remote: &Remote,
    ) -> Result<(), Ended> {
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        // It makes a list of members.
        let is_new = percent_decode_str(path).eq(*b"/new");
        let asked = RequestContext {
            is_read: matches!(request.method.as_str(), "GET" | "HEAD" | "OPTIONS") && !is_new,
            is_watch: path.starts_with("/v2/keys") && query.split('&').any(waits),
            keeps_alive: request.keeps_alive(),
            is_http_1_1: request.is_http_1_1,
            method: request.method.clone(),
            access: self.access(&request, remote),
        };
        let target = if is_new {
            Target::WritesOnGet
        } else {
            Target::Ordinary
        };
        let mut own = match (asked.access.refusal(target), path, asked.method.as_str()) {
            (Some(refusal), ..) => LocalResponse::no_access(refusal),
            // A member with another list would allow the request that follows.
            (_, _, "OPTIONS") if asked.access.is_restricted() => LocalResponse::new(200, "", ""),
            (_, "/metrics", _) => LocalResponse::metrics(self.metrics.page(), &request.headers),
            (_, _, method) if self.readonly && (method != "GET" || is_new) => {
                LocalResponse::new(501, "", "")
            }
            (_, "/v2/config/local/proxy", "GET") => {
                let urls = self.endpoints.available(Instant::now());
                let urls: Vec<_> = urls.iter().map(ToString::to_string).collect();
                LocalResponse::text(format!("{}\n", serde_json::json!({ "endpoints": urls })))
            }
            (_, "/v2/config/local/proxy", _) => LocalResponse::only_get(),
            _ if request.headers.words(FORWARDED_FOR).count() >= HOPS_MAX => {
                tracing::warn!("{PROXY_LOOP}");
                LocalResponse::error(508, PROXY_LOOP)
            }
            _ => {
                let request = outgoing(request, &body, remote);
                drop(body);
                match self.forward(client, &asked, &request).await? {
                    Ok(()) => return Ok(()),
                    Err(own) => own,
                }
            }
        };
        protect(&mut own.headers, &asked.access);
        let bytes = own.into_bytes(&asked.method, asked.keeps_alive);
        client.write(&bytes).await.map_err(|_| Ended)?;
        if asked.keeps_alive {
            Ok(())
        } else {
            Err(Ended)
        }
    }

    fn access(&self, request: &Request, remote: &Remote) -> Access {
        let lists = Lists {
            hosts: &self.host_whitelist,
            own_names: &self.own_names,
            origins: &self.cors,
        };
        lists.check(&Sender {
            method: &request.method,
            host: request.headers.first("host").unwrap_or_default(),
            is_tls: remote.is_tls,
            header: |name: &str| request.headers.first(name),
        })
    }

    /// Passes on the answer of the first member that gives one, or returns what to say instead.
    async fn forward(
        &self,
        client: &mut Wire<Stream>,
        asked: &RequestContext,
        request: &[u8],
    ) -> Result<Result<(), LocalResponse>, Ended> {
        let (begun, method) = (Instant::now(), asked.method.as_str());
        self.metrics.incoming(method);
        let mut endpoints = self.endpoints.available(begun);
        endpoints.sort_by_cached_key(|url| self.bypass.contains(url));
        if endpoints.is_empty() {
            self.metrics.dropped(method, Dropped::ZeroEndpoints);
            return Ok(Err(LocalResponse::error(
                503,
                "zero endpoints currently available",
            )));
        }
        let mut tried = 0;
        for url in &endpoints {
            tried += 1;
            let has_next = tried < endpoints.len();
            let may_move = asked.is_read && has_next && !self.bypass.contains(url);
            // On the heap, so that a long poll does not keep this memory.
            let exchange = Box::pin(async {
                let mut answer = self.upstream.send(url, method, request).await?;
                let is_refused = has_next && answer.is_out_of_service(method).await;
                Ok::<_, UpstreamError>((!is_refused).then_some(answer))
            });
            let answer = tokio::select! {
                answer = observe(exchange, || self.bypass.suspect(url)) => answer,
                () = self.bypass.wait_for(url), if may_move => continue,
                () = has_left(client) => return Err(Ended),
            };

            if !matches!(&answer, Ok(Some(answer)) if answer.head.status < 500) {
                self.bypass.suspect(url);
            }
            match answer {
                Ok(None) => self.endpoints.failed(url, Instant::now()),
                Ok(Some(answer)) => {
                    self.metrics
                        .handled(method, answer.head.status, begun.elapsed());
                    return self.pass_on(client, asked, url, answer).await.map(Ok);
                }
                Err(failure) => {
                    self.metrics.dropped(method, Dropped::FailedSending);
                    tracing::warn!(error = failure.why, "failed to direct request to {url}");
                    self.endpoints.failed(url, Instant::now());
                    if failure.was_sent && !asked.is_read {
                        break;
                    }
                }
            }
        }
        self.metrics.dropped(method, Dropped::FailedGettingResponse);
        let why = format!("unable to get response from {tried} endpoint(s)");
        Ok(Err(LocalResponse::error(502, &why)))
    }

    async fn pass_on(
        &self,
        client: &mut Wire<Stream>,
        asked: &RequestContext,
        url: &Url,
        mut answer: UpstreamResponse,
    ) -> Result<(), Ended> {
        let is_chunked = matches!(answer.body, Framing::Chunked(_));
        // Clients of HTTP/1.0 know no chunks: they get the content, and then the end.
        let is_plain = is_chunked && !asked.is_http_1_1;
        let keeps_alive = asked.keeps_alive && !is_plain && answer.body != Framing::UntilClose;
        let head = head_for(&answer, asked, keeps_alive);
        client.write(&head).await.map_err(|_| Ended)?;
        drop(head);
        // The member sees HTTP/1.1, and so it sends no filler between JSON values.
        let needs_filler = is_plain && is_json_stream(asked, &answer.head.headers);
        let mut is_between_lines = true;
        while !answer.body.is_end() {
            let data = answer.connection.data();
            if !data.is_empty() {
                let mut content = Vec::new();
                let add = |part: &[u8]| {
                    if is_plain {
                        content.extend_from_slice(part);
                    }
                };
                let count = answer.body.follow(data, add).map_err(|_| Ended)?;
                let passed = if is_plain { &content } else { &data[..count] };
                client.write(passed).await.map_err(|_| Ended)?;
                is_between_lines = passed
                    .last()
                    .map_or(is_between_lines, |last| *last == b'\n');
                answer.connection.skip(count);
                continue;
            }
            let more = tokio::select! {
                more = answer.connection.more() => Some(more),
                () = has_left(client) => {
                    // An isolated member accepts a long poll, but never has an event for it.
                    self.bypass.suspect(url);
                    return Err(Ended);
                }
                () = sleep(QUIET_MAX), if needs_filler && is_between_lines => None,
            };
            let Some(more) = more else {
                client.write(JSON_FILLER).await.map_err(|_| Ended)?;
                continue;
            };
            if more.is_err() {
                // Clients ask again after a watch without an event, and give up after one that
                // broke. Any other answer must not look complete.
                let is_between_chunks = answer.body == Framing::Chunked(Chunks::default());
                if !asked.is_watch || is_plain || !is_between_chunks {
                    return Err(Ended);
                }
                client.write(b"0\r\n\r\n").await.map_err(|_| Ended)?;
                return if keeps_alive { Ok(()) } else { Err(Ended) };
            }
        }
        self.upstream.put_back(url, answer);
        if keeps_alive { Ok(()) } else { Err(Ended) }
    }
}

/// Whether this field of a query asks for a watch.
fn waits(field: &str) -> bool {
    field.strip_prefix("wait=").and_then(read_bool) == Some(true)
}

/// Whether an answer is JSON values that arrive as things happen.
fn is_json_stream(asked: &RequestContext, answer: &Headers) -> bool {
    (asked.is_watch || answer.has_word(UNBUFFERED.0, UNBUFFERED.1))
        && answer.has_word("content-type", "application/json")
}

/// Waits until the client is taken for gone.
async fn has_left(client: &mut Wire<Stream>) {
    client.closed().await;
    sleep(HALF_CLOSED_MAX).await;
}

/// The next request with its body; `None` if the client has no more.
///
/// # Errors
/// The status with which to refuse what is no good request.
async fn read_request(client: &mut Wire<Stream>) -> Result<Option<(Request, Vec<u8>)>, u16> {
    if client.data().is_empty() && client.more().await.is_err() {
        return Ok(None);
    }
    let read = tokio::time::timeout(REQUEST_MAX, read_begun(client)).await;
    read.unwrap_or(Ok(None))
}

async fn read_begun(client: &mut Wire<Stream>) -> Result<Option<(Request, Vec<u8>)>, u16> {
    let (request, length) = loop {
        if let Some(read) = Request::read(client.data()).map_err(|_| 400_u16)? {
            break read;
        }
        if client.data().len() > HEAD_BYTES_MAX {
            return Err(431);
        }
        if client.more().await.is_err() {
            return Ok(None);
        }
    };
    client.skip(length);
    let mut framing = request.framing().map_err(|_| 400_u16)?;
    if matches!(framing, Framing::Length(length) if length > REQUEST_BYTES_MAX as u64) {
        return Err(413);
    }
    if !framing.is_end()
        && client.data().is_empty()
        && request.headers.has_word("expect", "100-continue")
        && client
            .write(b"HTTP/1.1 100 Continue\r\n\r\n")
            .await
            .is_err()
    {
        return Ok(None);
    }
    let mut body = Vec::new();
    loop {
        let add = |data: &[u8]| body.extend_from_slice(data);
        let count = framing.follow(client.data(), add).map_err(|_| 400_u16)?;
        client.skip(count);
        if framing.is_end() {
            return Ok(Some((request, body)));
        }
        if body.len() > REQUEST_BYTES_MAX {
            return Err(413);
        }
        if client.more().await.is_err() {
            return Err(400);
        }
    }
}

/// The request as a member gets it.
fn outgoing(request: Request, body: &[u8], remote: &Remote) -> Vec<u8> {
    let Request {
        method,
        path,
        mut headers,
        ..
    } = request;
    remove_hop_headers(&mut headers);
    headers.remove("Expect");
    headers.remove("Content-Length");
    if !body.is_empty() || matches!(method.as_str(), "PUT" | "POST" | "PATCH") {
        headers.add("Content-Length", body.len().to_string());
    }
    if headers.values("Host").next().is_none() {
        // HTTP/1.0 has none, and HTTP/1.1 needs one, be it empty.
        headers.add("Host", "");
    }
    if let Some(address) = remote.address {
        add_forwarded_for(&mut headers, &address.ip().to_string());
    }
    let mut out = format!("{method} {path} HTTP/1.1\r\n").into_bytes();
    headers.write(&mut out);
    out.extend_from_slice(body);
    out
}

/// The head of an answer as the client gets it.
fn head_for(answer: &UpstreamResponse, asked: &RequestContext, keeps_alive: bool) -> Vec<u8> {
    let mut headers = answer.head.headers.clone();
    remove_hop_headers(&mut headers);
    protect(&mut headers, &asked.access);
    if asked.is_watch {
        // Members of etcd do not send it.
        headers.set(UNBUFFERED.0, UNBUFFERED.1);
    }
    if matches!(answer.body, Framing::Chunked(_)) && asked.is_http_1_1 {
        headers.add("Transfer-Encoding", "chunked");
    }
    match (keeps_alive, asked.is_http_1_1) {
        (false, _) => headers.add("Connection", "close"),
        (true, false) => headers.add("Connection", "keep-alive"),
        (true, true) => {}
    }
    let (status, reason) = (answer.head.status, &answer.head.reason);
    let mut out = format!("HTTP/1.1 {status} {reason}\r\n").into_bytes();
    headers.write(&mut out);
    out
}

/// Sets the headers for browsers. Where the proxy restricts nothing, it leaves CORS to the members.
fn protect(headers: &mut Headers, access: &Access) {
    if !access.is_restricted() {
        return headers.set(NOSNIFF.0, NOSNIFF.1);
    }
    headers.remove("Access-Control-Allow-Origin");
    for &(name, value) in access.headers().iter() {
        if name != "Vary" {
            headers.set(name, value);
        } else if !headers.has_word(name, value) {
            headers.add(name, value);
        }
    }
}

/// Removes the usual ones and those that the message itself names.
fn remove_hop_headers(headers: &mut Headers) {
    let named: Vec<_> = headers.words("connection").map(str::to_owned).collect();
    for name in named.iter().map(String::as_str).chain(HOP) {
        headers.remove(name);
    }
}

/// Adds the client to those that earlier proxies have named.
fn add_forwarded_for(headers: &mut Headers, client: &str) {
    let mut hops: Vec<_> = headers.words(FORWARDED_FOR).map(str::to_owned).collect();
    hops.push(client.to_owned());
    headers.remove(FORWARDED_FOR);
    headers.add(FORWARDED_FOR, hops.join(", "));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(text: &str) -> String {
        let (request, _) = Request::read(text.as_bytes())
            .expect("well formed")
            .expect("whole");
        let remote = Remote {
            address: Some(([10, 0, 0, 9], 1).into()),
            ..Remote::default()
        };
        String::from_utf8(outgoing(request, b"", &remote)).expect("text")
    }

    #[test]
    fn a_member_learns_the_client_and_nothing_about_its_connection() {
        let request = "GET /a?b HTTP/1.1\r\nHost: h\r\nConnection: keep-alive, X-Own\r\nX-Own: 1\r\n\
                       X-Forwarded-For: 10.0.0.1\r\nx-forwarded-for: 10.0.0.2\r\nTE: trailers\r\n\r\n";
        let expected =
            "GET /a?b HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 10.0.0.1, 10.0.0.2, 10.0.0.9\r\n\r\n";
        assert_eq!(sent(request), expected);
        let request = sent("PUT /a HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
        assert!(request.contains("\r\nContent-Length: 0\r\n"), "{request}");
        assert!(request.contains("\r\nHost: \r\n"), "{request}");
    }
}

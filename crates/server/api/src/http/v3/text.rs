//! Keys as plain text below `/v3/text/`, for shells and people. etcd has nothing like it.
//!
//! ```text
//! curl HOST/v3/text/services/web/1                    the value; with ?rev=5 that of revision 5
//! curl -X PUT -d 10.0.0.1:80 HOST/v3/text/services/web/1
//! curl -X PUT -d x 'HOST/v3/text/services/web/1?lease=7587…'      ends with the lease
//! curl -X DELETE HOST/v3/text/services/web/1
//! curl 'HOST/v3/text/services/?prefix'                a line for each key: key, tab, value
//! curl -N 'HOST/v3/text/services/?prefix&watch'       changes, as server-sent events
//! ```
//!
//! The key is the percent-decoded path after `/v3/text/`. The ID of an event is its revision, so
//! that a browser resumes where it stopped when it reconnects (`Last-Event-ID`).

use std::future::ready;

use bytes::Bytes;
use client::concurrency::end_of_prefix;
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, Method as HttpMethod, Response, StatusCode, Version, header};
use member::Error;
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use transport::Incoming;
use transport::grpc::body::Body;
use transport::streams;

use super::super::{Query, with_type, wrong_method};
use crate::admission::{Anonymous, body_limit};
use crate::call::Call;
use crate::http::routes::Exchange;
use crate::{invoke, message};

/// What all paths begin with. The key follows.
pub(crate) const PREFIX: &str = "/v3/text/";
const PLAIN: &str = "text/plain; charset=utf-8";

/// A request for one key or for all with a prefix.
struct TextRequest<'a> {
    client: &'a Anonymous,
    headers: &'a HeaderMap,
    version: Version,
    key: Bytes,
    /// Empty for one key.
    range_end: Bytes,
}

/// Answers a request for the key that follows [`PREFIX`]. Reads the body of a PUT.
pub(crate) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    let Exchange {
        client,
        request,
        body,
        ..
    } = exchange;
    let shard = &client.shard;
    let caller = &client.caller;
    let key = &exchange.path[PREFIX.len()..];

    if let Some(refusal) = super::refuse_certificate(shard, caller, request) {
        return refusal;
    }
    let query = Query::of(request);
    if let Err(status) = need_known(request.method(), &query) {
        return refused(&status);
    }

    let range_end = match (query.has("prefix"), key) {
        (false, _) => Vec::new(),
        (true, b"") => vec![0],
        (true, _) => end_of_prefix(key),
    };
    let asked = TextRequest {
        client,
        headers: request.headers(),
        version: request.version(),
        // A key cannot be empty, so the range of all keys starts at the smallest possible key.
        key: if query.has("prefix") && key.is_empty() {
            Bytes::from_static(&[0])
        } else {
            Bytes::copy_from_slice(key)
        },
        range_end: range_end.into(),
    };

    if request.method() != HttpMethod::PUT
        && let Some(body) = body
        && let Err(status) = body_limit::skip(body, client, 0).await
    {
        return refused(&status);
    }

    let outcome = match *request.method() {
        HttpMethod::GET if query.has("watch") => asked.watch(&query).await,
        HttpMethod::GET | HttpMethod::HEAD => asked.get(&query).await,
        HttpMethod::PUT => asked.put(&query, body).await,
        HttpMethod::DELETE => asked.delete().await,
        _ => return wrong_method("GET,HEAD,PUT,DELETE"),
    };
    outcome.unwrap_or_else(|status| refused(&status))
}

fn refused(status: &Error) -> Response<Body> {
    let mut response = with_type(PLAIN, format!("{status}\n"));
    *response.status_mut() = super::http_status(status.code());
    response
}

/// Rejects parameters that would have no effect. For example, a user of the v2 API may expect `ttl`
/// to work.
fn need_known(method: &HttpMethod, query: &Query) -> Result<(), Error> {
    for (name, value) in &query.0 {
        let why = match (method, name.as_str()) {
            (_, "prefix") | (&HttpMethod::GET, "watch") if matches!(&**value, "" | "true") => {
                continue;
            }
            (&HttpMethod::GET | &HttpMethod::HEAD, "rev") | (&HttpMethod::PUT, "lease") => continue,
            (_, "prefix") | (&HttpMethod::GET, "watch") => {
                format!("{name} must have no value, or be true")
            }
            (_, "watch") => "watch requires GET".to_owned(),
            (&HttpMethod::PUT, "ttl") => {
                "keys expire through leases: grant one, and pass its ID as ?lease=".to_owned()
            }
            _ => format!("unknown parameter: {name}"),
        };
        return Err(Error::new(Code::InvalidArgument, why));
    }
    Ok(())
}

impl TextRequest<'_> {
    fn begin(&self, method: Method) -> Result<Call, Error> {
        let metadata = super::metadata(self.headers)?;
        let shard = self.client.shard.clone();
        let caller = self.client.caller.clone();
        Ok(Call::new(shard, caller, method, metadata).traced(self.headers))
    }

    async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, Error> {
        invoke::typed(&self.begin(method)?, request).await
    }

    async fn get(&self, query: &Query) -> Result<Response<Body>, Error> {
        let request = pb::RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            revision: revision(query.get("rev"))?,
            ..Default::default()
        };
        if !self.range_end.is_empty() {
            return self.list(&request).await;
        }

        let found: pb::RangeResponse = self.call(Method::Range, &request).await?;
        let missing = || Error::new(Code::NotFound, "key not found");
        let pair = found.kvs.into_iter().next().ok_or_else(missing)?;
        Ok(with_type(PLAIN, pair.value))
    }

    /// A long list is read while it is sent.
    async fn list(&self, request: &pb::RangeRequest) -> Result<Response<Body>, Error> {
        let call = self.begin(Method::Range)?;
        let pieces = match invoke::unary(&call, request.encode_to_vec().into()).await? {
            message::Response::Whole(all) => {
                let (all, hold) = all.into_message();
                return Ok(with_type(PLAIN, hold.attach(lines(all)?)));
            }
            message::Response::Large(_, pieces) => pieces,
        };

        let parts = pieces.map(|piece| lines(piece?));
        // HTTP/1.0 ends every response by closing the connection, so its client cannot detect a
        // truncated one. It gets an error line instead.
        let needs_line = self.version == Version::HTTP_10;
        let mut has_failed = false;
        let parts = parts
            .take_while(move |part| ready(!std::mem::replace(&mut has_failed, part.is_err())))
            .map(move |part| match part {
                Err(status) if needs_line => Ok(format!("error: {status}\n").into()),
                part => Ok(part?),
            });

        let mut response = with_type(PLAIN, "");
        *response.body_mut() = Body::Parts(Box::pin(parts));
        Ok(response)
    }

    async fn put(
        &self,
        query: &Query,
        body: &mut Option<Incoming>,
    ) -> Result<Response<Body>, Error> {
        if !self.range_end.is_empty() {
            let why = "PUT takes a single key, not a prefix";
            return Err(Error::new(Code::InvalidArgument, why));
        }
        let lease = match query.get("lease") {
            "" => 0,
            id => lease(id).ok_or_else(|| {
                let why = format!(
                    "invalid lease ID {id:?}: use the ID from /v3/lease/grant, or prefix one from etcdctl with 0x"
                );
                Error::new(Code::InvalidArgument, why)
            })?,
        };

        let member = &self.client.shard.member;
        let value = match body {
            Some(body) => {
                let bytes_max = member.limits.request_bytes_max;
                let value = body_limit::read(body, self.client, bytes_max).await?;
                value.ok_or_else(|| Error::from(&error::REQUEST_TOO_LARGE))?
            }
            None => Bytes::new(),
        };

        let request = pb::PutRequest {
            key: self.key.clone(),
            value,
            lease,
            ..Default::default()
        };
        let _: pb::PutResponse = self.call(Method::Put, &request).await?;
        Ok(done())
    }

    async fn delete(&self) -> Result<Response<Body>, Error> {
        let request = pb::DeleteRangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            ..Default::default()
        };
        let deleted: pb::DeleteRangeResponse = self.call(Method::DeleteRange, &request).await?;
        if deleted.deleted == 0 && self.range_end.is_empty() {
            return Err(Error::new(Code::NotFound, "key not found"));
        }
        Ok(done())
    }

    /// Streams changes. Starts after `Last-Event-ID` if it is set, otherwise at `rev`, otherwise
    /// now.
    async fn watch(&self, query: &Query) -> Result<Response<Body>, Error> {
        let last = self.headers.get("last-event-id");
        let last = last.and_then(|id| id.to_str().ok()).unwrap_or_default();
        let start_revision = match revision(last)? {
            0 => revision(query.get("rev"))?,
            last => last.saturating_add(1),
        };

        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: self.key.clone(),
                range_end: self.range_end.clone(),
                start_revision,
                // A revision may not fit into memory.
                fragment: true,
                ..Default::default()
            })),
        };
        let requests = message::only(request.encode_to_vec().into());
        let responses = invoke::stream(self.begin(Method::Watch)?, requests).await?;
        let mut answers = message::each(responses).map(|response| {
            let (response, hold) = response?;
            Ok::<(pb::WatchResponse, _), Error>((message::decode(response)?, hold))
        });

        let ended = || Error::internal("the watch has ended");
        let (created, _) = answers.next().await.ok_or_else(ended)??;
        if created.canceled {
            if created.cancel_reason == error::TOO_MANY_REQUESTS.text {
                return Err(Error::from(&error::TOO_MANY_REQUESTS));
            }
            if created.cancel_reason == error::PERMISSION_DENIED.long_text() {
                return Err(Error::from(&error::PERMISSION_DENIED));
            }
            return Err(Error::new(Code::InvalidArgument, created.cancel_reason));
        }

        // Send an ID at once, so that the client can resume even if it receives no event.
        let seen = match start_revision {
            0 => created.header.map_or(0, |header| header.revision),
            from => from - 1,
        };
        let begin = Bytes::from(format!("id: {seen}\n\n"));
        let events = futures_util::stream::unfold(Some(answers), |answers| async move {
            let mut answers = answers?;
            let mut id = String::new();
            let why = match answers.next().await? {
                Ok((answer, hold)) if !answer.canceled => {
                    let text = show(&answer.events, answer.fragment);
                    return Some((hold.attach(text), Some(answers)));
                }
                Ok((answer, _)) if answer.compact_revision != 0 => {
                    // With its old ID, a browser would get this error on every reconnect.
                    id = format!("id: {}\n", answer.compact_revision);
                    error::COMPACTED.text.into()
                }
                Ok((answer, _)) => answer.cancel_reason.into(),
                Err(status) => status.message(),
            };
            let last = format!("event: error\n{id}data: {why}\n\n");
            Some((last.into(), None))
        });

        let begin = futures_util::stream::iter([begin]);
        let mut response = with_type("text/event-stream", "");
        let filler = Some(streams::EVENTS_FILLER);
        streams::respond_with(&mut response, begin.chain(events), filler);
        let no_store = HeaderValue::from_static("no-store");
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, no_store);
        Ok(response)
    }
}

/// A line for each pair among these fields of a `RangeResponse`.
fn lines(fields: Bytes) -> Result<Bytes, Error> {
    let mut lines = Vec::with_capacity(fields.len());
    let found: pb::RangeResponse = message::decode(fields)?;
    for pair in found.kvs {
        escape(&pair.key, &mut lines);
        lines.push(b'\t');
        escape(&pair.value, &mut lines);
        lines.push(b'\n');
    }
    Ok(lines.into())
}

/// Escapes separators, so that a value cannot look like the line of another key. `printf %b`
/// reverses it.
fn escape(text: &[u8], to: &mut Vec<u8>) {
    for byte in text {
        match byte {
            b'\t' | b'\n' | b'\r' | b'\\' => to.extend(byte.escape_ascii()),
            _ => to.push(*byte),
        }
    }
}

fn done() -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Parses a lease ID: decimal, as the gateway shows it, or hexadecimal after `0x`.
fn lease(id: &str) -> Option<i64> {
    match id.strip_prefix("0x") {
        Some(id) => i64::from_str_radix(id, 16).ok(),
        None => id.parse().ok(),
    }
}

/// Parses a revision in a query or a header. An empty text means 0.
fn revision(text: &str) -> Result<i64, Error> {
    if text.is_empty() {
        return Ok(0);
    }
    let number = text.parse().ok().filter(|number| *number >= 0);
    let wrong = || Error::new(Code::InvalidArgument, format!("invalid revision {text:?}"));
    number.ok_or_else(wrong)
}

/// Formats server-sent events: the key on the first data line, and the value on the others. Only
/// the last event of a revision has an ID, so that a client never resumes in the middle of a
/// transaction. `is_continued`: the last revision may continue in the next fragment.
fn show(events: &[Event], is_continued: bool) -> String {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
    let mut text = String::new();
    for (at, event) in events.iter().enumerate() {
        let is_delete = event.r#type == EventType::Delete as i32;
        text += if is_delete {
            "event: delete\n"
        } else {
            "event: put\n"
        };

        let is_last = events
            .get(at + 1)
            .map_or(!is_continued, |next| revision(next) != revision(event));
        if is_last {
            text += &format!("id: {}\n", revision(event));
        }

        let pair = event.kv.clone().unwrap_or_default();
        let key = String::from_utf8_lossy(&pair.key);
        text += &format!("data: {}\n", key.replace('\n', "\\n").replace('\r', "\\r"));
        if !is_delete {
            // In server-sent events, CR, LF and CRLF each end a line.
            let value = String::from_utf8_lossy(&pair.value).replace("\r\n", "\n");
            for line in value.split(['\n', '\r']) {
                text += &format!("data: {line}\n");
            }
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn only_the_last_event_of_a_revision_has_its_number() {
        let event = |key: &'static str, kind: EventType, revision| Event {
            r#type: kind as i32,
            kv: Some(KeyValue {
                key: key.into(),
                value: "1\r\n2\r3".into(),
                mod_revision: revision,
                ..Default::default()
            }),
            prev_kv: None,
        };
        let events = [
            event("it's\n\\", EventType::Put, 5),
            event("b", EventType::Delete, 5),
            event("c", EventType::Delete, 6),
        ];
        assert!(!show(&events[..1], true).contains("id:"));
        assert_eq!(
            show(&events, false),
            "event: put\ndata: it's\\n\\\ndata: 1\ndata: 2\ndata: 3\n\n\
             event: delete\nid: 5\ndata: b\n\n\
             event: delete\nid: 6\ndata: c\n\n"
        );
    }

    #[test]
    fn a_pair_is_one_line_with_one_tab() {
        let found = pb::RangeResponse {
            kvs: vec![KeyValue {
                key: "a\tb".into(),
                value: "\"ä\"\r\nc\t\\n".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let expected = [r"a\tb", "\t", r#""ä"\r\nc\t\\n"#, "\n"].concat();
        assert_eq!(lines(found.encode_to_vec().into()), Ok(expected.into()));
    }

    #[test]
    fn the_id_of_a_lease_is_decimal_as_in_the_gateway() {
        assert_eq!(lease("1000"), Some(1000));
        assert_eq!(lease("0x1000"), Some(4096));
        assert_eq!(
            [lease("694d9a3c8b1f0a02"), lease("0x"), lease("x")],
            [None; 3]
        );
    }

    #[test]
    fn a_revision_is_a_number_or_nothing() {
        assert_eq!(revision(""), Ok(0));
        assert_eq!(revision("7"), Ok(7));
        assert!(revision("-1").is_err() && revision("x").is_err());
    }
}

//! Serves the JSON gateway. Its requests become the same calls as those of gRPC, so the namespace, the
//! cache and shared watches hold for them too.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{Response, StatusCode, header};
use http_body_util::BodyExt as _;
use proto::error::Code;
use proto::methods::{Kind, Method};
use proto::schema::{self, Message};
use protojson::scan::Scanner;
use transport::grpc::body::Body;
use transport::grpc::compression::Encoding;
use transport::grpc::frame::Messages;
use transport::grpc::status::Status;
use transport::{Caller, Incoming, drain, json, streams};

use super::server::plain;
use super::unfinished::Reader;
use super::{Proxy, Requests, calls};

/// Answers a request for `path` below `/v3/`.
pub(crate) async fn answer(
    proxy: &Rc<Proxy>,
    caller: &Rc<Caller>,
    head: &Parts,
    path: &str,
    body: Incoming,
) -> Response<Body> {
    // Browsers name an origin with each POST. The members' `--cors` is not known here.
    if head.headers.contains_key(header::ORIGIN) {
        return plain(
            StatusCode::FORBIDDEN,
            "the gRPC proxy does not serve web pages",
        );
    }
    let answer = call(proxy, caller, head, path, body).await;
    answer.unwrap_or_else(|why| json::refuse(&why))
}

async fn call(
    proxy: &Rc<Proxy>,
    caller: &Rc<Caller>,
    head: &Parts,
    path: &str,
    body: Incoming,
) -> Result<Response<Body>, Status> {
    let method = json::method_at(path).ok_or(Status::new(Code::NotFound, "Not Found"))?;
    if head.method != http::Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    let metadata = json::metadata(&head.headers)?;
    let (request_schema, schema) = schema::of(method);
    let values = Values {
        body: Some(body),
        reader: Reader::new(&proxy.unfinished, caller),
        buffer: BytesMut::new(),
        schema: request_schema,
        bytes_max: proxy.options.request_bytes_max(),
    };
    let requests: Requests = match method.info().kind {
        Kind::Unary => {
            let request = values.only().await?;
            if matches!(method, Method::Lock | Method::Campaign) {
                // Or it might go to a client that is gone, until its lease ends.
                caller.cancel_on_half_close();
            }
            let answer = calls::unary(proxy, caller, method, &metadata, request).await?;
            let mut text = Vec::new();
            json::convert(&mut text, &answer, schema)?;
            return Ok(json::answered(Body::Full(Some(text.into()))));
        }
        Kind::ServerStream => Box::pin(stream::iter([Ok(values.only().await?)])),
        _ => Box::pin(stream::try_unfold(values, async |mut values| {
            Ok(values.next().await?.map(|message| (message, values)))
        })),
    };
    let frames = Body::Stream(Some(calls::stream(
        proxy, caller, method, metadata, requests,
    )));
    let failed = |why: &std::io::Error| Status::internal(why.to_string());
    let messages = Messages::answers(frames, usize::MAX, Encoding::Identity, failed);
    let mut answers = Box::pin(stream::try_unfold(messages, async |mut messages| {
        let Some(message) = messages.next().await? else {
            messages.trailers().and_then(Status::read).transpose()?;
            return Ok(None);
        };
        Ok(Some((message, messages)))
    }));
    // A call that fails before its first message has the HTTP status of its error.
    let first = match answers.next().await {
        Some(Err(why)) => return Ok(json::end_at_once(why)),
        first => first,
    };
    let lines = stream::iter(first)
        .chain(answers)
        .map(|answer| json::line(answer, schema));
    let mut response = json::answered(Body::Empty);
    streams::respond_with(&mut response, lines, streams::json_filler(head.version));
    Ok(response)
}

/// The JSON values of a body, as messages.
struct Values {
    /// `None` when it has ended.
    body: Option<Incoming>,
    reader: Reader,
    buffer: BytesMut,
    schema: &'static Message,
    bytes_max: usize,
}

impl Values {
    /// The first message. A body without one stands for a message with default values.
    async fn only(mut self) -> Result<Bytes, Status> {
        let first = self.next().await?;
        if let Some(rest) = self.body {
            let bytes = first.as_ref().map_or(0, Bytes::len) + self.buffer.len();
            self.reader.during(bytes, drain::discard(rest)).await?;
        }
        Ok(first.unwrap_or_default())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let invalid = |why: String| Status::new(Code::InvalidArgument, why);
        let cut_off = || invalid("unexpected EOF".to_owned());
        let (mut scanner, mut scanned) = (Scanner::default(), 0);
        let end = loop {
            if let Some(end) = scanner.read(&self.buffer[scanned..]).map_err(invalid)? {
                break scanned + end;
            }
            if scanner.is_blank() {
                self.buffer = BytesMut::new();
            }
            scanned = self.buffer.len();
            // Base64 needs four letters for three bytes. The rest is for blanks and names.
            if scanned > 2 * self.bytes_max {
                let why = format!(
                    "grpc: received message larger than max ({scanned} vs. {})",
                    self.bytes_max
                );
                return Err(Status::new(Code::ResourceExhausted, why));
            }
            let Some(body) = &mut self.body else {
                match (scanner.is_blank(), scanner.may_end()) {
                    (true, _) => return Ok(None),
                    (_, true) => break scanned,
                    _ => return Err(cut_off()),
                }
            };
            let frame = match scanned {
                // A stream may wait for ever between its values.
                0 => body.frame().await,
                bytes => self.reader.during(bytes, body.frame()).await?,
            };
            match frame.transpose().map_err(|_| cut_off())? {
                Some(frame) => self
                    .buffer
                    .extend_from_slice(&frame.into_data().unwrap_or_default()),
                None => self.body = None,
            }
        };
        let text = self.buffer.split_to(end);
        let message = protojson::read::message(text.trim_ascii_start(), self.schema);
        Ok(Some(message.map_err(invalid)?.into()))
    }
}

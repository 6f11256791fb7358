//! Answers of the proxy itself.

use transport::metrics::Page;
use transport::origins::{NOSNIFF, OriginError};

use transport::http_message::Headers;

/// A whole answer.
#[derive(Debug)]
pub struct LocalResponse {
    status: u16,
    pub headers: Headers,
    body: Vec<u8>,
}

const TEXT: &str = "text/plain; charset=utf-8";

impl LocalResponse {
    /// `kind` is the content type, or empty.
    pub fn new(status: u16, kind: &str, body: impl Into<Vec<u8>>) -> Self {
        let mut headers = Headers::default();
        if !kind.is_empty() {
            headers.add("Content-Type", kind);
        }
        headers.add(NOSNIFF.0, NOSNIFF.1);
        LocalResponse {
            status,
            headers,
            body: body.into(),
        }
    }

    pub fn text(body: String) -> Self {
        LocalResponse::new(200, TEXT, body)
    }

    /// The page of metrics, compressed if the request's headers ask for it.
    pub fn metrics(page: Page, request: &Headers) -> Self {
        let (headers, body) = page.into_response(request.values("accept-encoding"));
        let mut own = LocalResponse::new(200, "", body);
        for (name, value) in headers {
            own.headers.add(name, *value);
        }
        own
    }

    /// An error in the shape of etcd's `httptypes.HTTPError`.
    pub fn error(status: u16, why: &str) -> Self {
        let text = serde_json::json!({ "message": format!("httpproxy: {why}") });
        LocalResponse::new(status, "application/json", text.to_string())
    }

    /// The answer to a method that a path does not have.
    pub fn only_get() -> Self {
        let mut own = LocalResponse::new(405, TEXT, "Method Not Allowed\n");
        own.headers.add("Allow", "GET");
        own
    }

    /// The answer to what is no request. The connection ends with it.
    pub fn refusal(status: u16) -> Self {
        LocalResponse::new(status, TEXT, format!("{status} {}", reason(status)))
    }

    /// The answer to a host name or an origin that is not listed.
    pub fn no_access(refusal: OriginError) -> Self {
        let status = refusal.status.as_u16();
        LocalResponse::new(status, refusal.content_type, refusal.body.into_owned())
    }

    pub fn into_bytes(mut self, method: &str, keeps_alive: bool) -> Vec<u8> {
        let status = self.status;
        let mut bytes = format!("HTTP/1.1 {status} {}\r\n", reason(status)).into_bytes();
        self.headers
            .add("Content-Length", self.body.len().to_string());
        if !keeps_alive {
            self.headers.add("Connection", "close");
        }
        self.headers.write(&mut bytes);
        if method != "HEAD" {
            bytes.extend(self.body);
        }
        bytes
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        403 => "Forbidden",
        405 => "Method Not Allowed",
        413 => "Request Entity Too Large",
        421 => "Misdirected Request",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        508 => "Loop Detected",
        _ => "Internal Server Error",
    }
}

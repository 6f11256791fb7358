//! Answers of the proxy itself.

use std::borrow::Cow;

/// A whole answer.
#[derive(Debug)]
pub struct Own {
    pub status: u16,
    kind: &'static str,
    headers: &'static str,
    body: Cow<'static, str>,
}

const TEXT: &str = "text/plain; charset=utf-8";

impl Own {
    pub fn new(status: u16, kind: &'static str, body: impl Into<Cow<'static, str>>) -> Self {
        Own {
            status,
            kind,
            headers: "",
            body: body.into(),
        }
    }

    pub fn text(body: String) -> Self {
        Own::new(200, TEXT, body)
    }

    /// An error in the shape of etcd's `httptypes.HTTPError`.
    pub fn error(status: u16, why: &str) -> Self {
        let text = serde_json::json!({ "message": format!("httpproxy: {why}") });
        Own::new(status, "application/json", text.to_string())
    }

    /// The answer to a method that a path does not have.
    pub fn only_get() -> Self {
        Own {
            headers: "Allow: GET\r\nX-Content-Type-Options: nosniff\r\n",
            ..Own::new(405, TEXT, "Method Not Allowed\n")
        }
    }

    /// The answer to what is no request. The connection ends with it.
    pub fn refusal(status: u16) -> Self {
        Own::new(status, TEXT, format!("{status} {}", reason(status)))
    }

    pub fn to_bytes(&self, method: &str, keeps_alive: bool) -> Vec<u8> {
        let (status, length) = (self.status, self.body.len());
        let mut text = format!("HTTP/1.1 {status} {}\r\n{}", reason(status), self.headers);
        if !self.kind.is_empty() {
            text += &format!("Content-Type: {}\r\n", self.kind);
        }
        text += &format!("Content-Length: {length}\r\n");
        if !keeps_alive {
            text += "Connection: close\r\n";
        }
        text += "\r\n";
        if method != "HEAD" {
            text += &self.body;
        }
        text.into_bytes()
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        405 => "Method Not Allowed",
        413 => "Request Entity Too Large",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        508 => "Loop Detected",
        _ => "Internal Server Error",
    }
}

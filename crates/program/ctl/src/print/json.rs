//! JSON as Go writes it for etcd's messages: fields in the order of their declaration, without
//! those that are empty; bytes in base64; 64-bit numbers as numbers.

use std::fmt::Display;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use go::json::Encoder;
use proto::etcdserverpb::ResponseHeader;

/// An object under construction.
#[derive(Debug, Default)]
pub(crate) struct Object(String);

impl Object {
    pub(crate) fn new() -> Self {
        Object::default()
    }

    /// A field that is always there, with a value in JSON.
    pub(crate) fn always(mut self, name: &str, value: impl Display) -> Self {
        let comma = if self.0.is_empty() { "" } else { "," };
        self.0.push_str(&format!("{comma}\"{name}\":{value}"));
        self
    }

    /// A number or flag that is left out when it is zero or false.
    pub(crate) fn plain<T: Display + Default + PartialEq>(self, name: &str, value: T) -> Self {
        if value == T::default() {
            self
        } else {
            self.always(name, value)
        }
    }

    pub(crate) fn text(self, name: &str, value: &str) -> Self {
        match value {
            "" => self,
            value => self.always(name, text(value)),
        }
    }

    pub(crate) fn bytes(self, name: &str, value: &[u8]) -> Self {
        match value {
            [] => self,
            value => self.always(name, bytes(value)),
        }
    }

    /// A message, if there is one.
    pub(crate) fn message(self, name: &str, value: Option<String>) -> Self {
        match value {
            None => self,
            Some(value) => self.always(name, value),
        }
    }

    /// A list that is left out when it is empty.
    pub(crate) fn list(self, name: &str, values: Vec<String>) -> Self {
        if values.is_empty() {
            self
        } else {
            self.always(name, list(&values))
        }
    }

    pub(crate) fn header(self, header: Option<&ResponseHeader>) -> Self {
        let fields = |header| Object::new().header_fields(Some(header)).end();
        self.message("header", header.map(fields))
    }

    /// The fields of a header among others, as in answers about leases.
    pub(crate) fn header_fields(self, header: Option<&ResponseHeader>) -> Self {
        let Some(header) = header else { return self };
        self.plain("cluster_id", header.cluster_id)
            .plain("member_id", header.member_id)
            .plain("revision", header.revision)
            .plain("raft_term", header.raft_term)
    }

    pub(crate) fn end(self) -> String {
        format!("{{{}}}", self.0)
    }
}

pub(crate) fn list(values: &[String]) -> String {
    format!("[{}]", values.join(","))
}

/// Go's text for a list to which nothing was ever added is `null`.
pub(crate) fn nullable(values: &[String]) -> String {
    if values.is_empty() {
        "null".to_owned()
    } else {
        list(values)
    }
}

pub(crate) fn bytes(value: &[u8]) -> String {
    format!("\"{}\"", BASE64_STANDARD.encode(value))
}

/// A string, with the characters escaped that Go escapes: also those that mean something in HTML.
pub(crate) fn text(value: &str) -> String {
    let mut out = String::new();
    Encoder::Standard.write_string(&mut out, value.as_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_fields_are_left_out_and_texts_are_escaped_as_in_go() {
        let object = Object::new()
            .plain("a", 0)
            .plain("b", -1)
            .plain("c", true)
            .text("d", "")
            .text("e", "<a b>\n\u{1}\u{fc}")
            .bytes("f", b"ab")
            .list("g", vec![]);
        let expected = r#"{"b":-1,"c":true,"e":"\u003ca b\u003e\n\u0001ü","f":"YWI="}"#;
        assert_eq!(object.end(), expected);
        assert_eq!(Object::new().end(), "{}");
    }
}

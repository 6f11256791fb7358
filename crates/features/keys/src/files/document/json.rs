//! Parses a JSON document entry by entry: a flat object, the output of `etcdctl get -w json`, or
//! Consul's list of keys.

use std::fmt;
use std::io::Read;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{
    BASE64_FIELD, Emit, Item, MAPPING, NESTED, NULL, Problem, check_value, consul, from_base64,
};
use crate::files::limits::check_name;

const V2_LISTING: &str = "this is a response of the v2 API, whose keys are separate; convert it to \
    a flat mapping, as docs/develop/config-files.md shows. Its nodes begin";

pub(super) fn parse(input: impl Read, emit: Emit<'_>) -> Result<(), Problem> {
    let mut parser = serde_json::Deserializer::from_reader(input);
    let parsed = parser.deserialize_any(Document(emit));
    parsed.and_then(|()| parser.end()).map_err(|why| {
        // A truncated file or a syntax error needs the context; our own messages have it.
        let context = if why.is_syntax() || why.is_eof() {
            "invalid JSON: "
        } else {
            ""
        };
        Problem {
            text: format!("{context}{why}"),
            lines: Vec::from_iter(why.is_syntax().then_some(why.line())),
        }
    })
}

struct Document<'a>(Emit<'a>);

impl<'de> Visitor<'de> for Document<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MAPPING)
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<(), E> {
        Err(unexpected_string(&self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<(), A::Error> {
        consul::read(list, self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut has_names = false;
        let mut has_header = false;
        let mut has_kvs = false;
        // These are keys, unless the document turns out to be the output of etcdctl.
        let mut count = None;
        let mut more = None;

        while let Some(name) = map.next_key::<String>()? {
            check_name(&name).map_err(A::Error::custom)?;
            let item = match map.next_value_seed(Field {
                name: &name,
                emit: &mut *self.0,
            })? {
                Content::Header => {
                    has_header = true;
                    continue;
                }
                Content::Kvs => {
                    has_kvs = true;
                    continue;
                }
                Content::Text(text) if name == "count" && count.is_none() => {
                    count = Some(text);
                    continue;
                }
                Content::Text(text) if name == "more" && more.is_none() => {
                    more = Some(text);
                    continue;
                }
                Content::Text(text) => Item::text(&name, text),
                Content::Base64(text) => Item::encoded(&name, &text).map_err(A::Error::custom)?,
            };
            has_names = true;
            (self.0)(item).map_err(A::Error::custom)?;
        }

        if has_kvs || has_header {
            if has_names {
                return Err(problem(if has_kvs { "kvs" } else { "header" }, NESTED));
            }
            if more.is_some_and(|more| more == "true") {
                return Err(A::Error::custom(
                    "only the first page of a result was saved; it ends",
                ));
            }
            return Ok(());
        }
        for (name, text) in [("count", count), ("more", more)] {
            if let Some(text) = text {
                (self.0)(Item::text(name, text)).map_err(A::Error::custom)?;
            }
        }
        Ok(())
    }
}

fn problem<E: de::Error>(name: &str, problem: &str) -> E {
    E::custom(format_args!("{name:?} {problem},"))
}

/// Serde's own message would quote the string, whatever its size.
fn unexpected_string<E: de::Error>(expected: &dyn de::Expected) -> E {
    E::invalid_type(de::Unexpected::Other("string"), expected)
}

/// The value of a top-level field.
enum Content {
    Text(String),
    Base64(String),
    Header,
    /// The array of keys, which have been emitted.
    Kvs,
}

/// An element of `kvs`.
#[derive(Deserialize)]
struct Kv {
    key: String,
    value: Option<String>,
    /// A number, or a string from the JSON gateway.
    lease: Option<Box<RawValue>>,
}

struct KvObject;

impl<'de> DeserializeSeed<'de> for KvObject {
    type Value = Kv;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Kv, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for KvObject {
    type Value = Kv;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a key and a value")
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<Kv, E> {
        Err(unexpected_string(&self))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Kv, A::Error> {
        Kv::deserialize(MapAccessDeserializer::new(map))
    }
}

/// Whether a number, which may be in quotes, is not zero. As raw text, an unexpected value takes no
/// more memory than in the file.
pub(super) fn is_set(number: &RawValue) -> bool {
    number.get().trim_matches('"') != "0"
}

struct Field<'a> {
    name: &'a str,
    emit: Emit<'a>,
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = Content;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Content, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Content, E> {
        check_value(self.name, text.as_bytes()).map_err(E::custom)?;
        Ok(Content::Text(text.to_owned()))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Content, E> {
        Ok(Content::Text(value.to_string()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Content, E> {
        Ok(Content::Text(value.to_string()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Content, E> {
        Ok(Content::Text(value.to_string()))
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Content, E> {
        Err(problem(
            self.name,
            "has a number that could lose digits; put it in quotes",
        ))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Content, E> {
        Err(problem(self.name, NULL))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Content, A::Error> {
        let first = map.next_key::<String>()?;
        if first.as_deref() == Some(BASE64_FIELD) {
            let text = map.next_value()?;
            if map.next_key::<IgnoredAny>()?.is_none() {
                return Ok(Content::Base64(text));
            }
        } else if first.is_some() && self.name == "header" {
            map.next_value::<IgnoredAny>()?;
            IgnoredAny.visit_map(map)?;
            return Ok(Content::Header);
        } else if self.name == "node" && matches!(first.as_deref(), Some("key" | "dir" | "nodes")) {
            return Err(A::Error::custom(V2_LISTING));
        }
        Err(problem(self.name, NESTED))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Content, A::Error> {
        if self.name != "kvs" {
            return Err(problem(self.name, NESTED));
        }
        while let Some(kv) = array.next_element_seed(KvObject)? {
            let item = Item::Absolute {
                key: from_base64(&kv.key, &kv.key).map_err(A::Error::custom)?,
                value: from_base64(&kv.key, &kv.value.unwrap_or_default())
                    .map_err(A::Error::custom)?,
                has_lease: kv.lease.is_some_and(|id| is_set(&id)),
            };
            (self.emit)(item).map_err(A::Error::custom)?;
        }
        Ok(Content::Kvs)
    }
}

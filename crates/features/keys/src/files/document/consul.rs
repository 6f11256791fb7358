//! Parses the output of `consul kv export`, and of Consul's `/v1/kv/PREFIX?recurse`.

use serde::Deserialize;
use serde::de::{Error as _, SeqAccess};
use serde_json::value::RawValue;

use super::{Emit, Item, MAPPING, from_base64, json::is_set};

#[derive(Deserialize)]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    /// Consul always writes this field. In other tools' lists, the values may not be base64.
    #[serde(alias = "Flags")]
    flags: Box<RawValue>,
    /// The HTTP API has null for an empty value.
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(rename = "Session")]
    session: Option<String>,
}

pub(super) fn read<'de, A: SeqAccess<'de>>(mut list: A, emit: Emit<'_>) -> Result<(), A::Error> {
    while let Some(element) = list.next_element::<Box<RawValue>>()? {
        item(element.get())
            .and_then(&mut *emit)
            .map_err(A::Error::custom)?;
    }
    Ok(())
}

fn item(element: &str) -> Result<Item, String> {
    if element.starts_with('"') {
        return Err(format!(
            "expected {MAPPING}, but found a list of names without values"
        ));
    }
    let Ok(entry) = serde_json::from_str::<Entry>(element) else {
        return Err(format!(
            "expected {MAPPING}. A list is accepted only from `consul kv export`, and this entry \
             lacks its fields key, flags and value"
        ));
    };

    Ok(Item::Consul {
        value: from_base64(&entry.key, &entry.value.unwrap_or_default())?,
        key: entry.key.into(),
        has_flags: is_set(&entry.flags),
        has_session: entry.session.is_some_and(|id| !id.is_empty()),
    })
}

//! Keeps the former names of renamed JSON keys working.
//!
//! Output has both names, for existing scripts and older members. Input may have either or both;
//! the current name wins. Serde's `alias` cannot do this, because it rejects input with both.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Map, Value, value};

use crate::overview::{Backups, Report};

/// Implements Serde's traits around the inherent functions that `#[serde(remote = "Self")]` derives.
/// `$keys` lists pairs of a current and a legacy name.
macro_rules! with_legacy_keys {
    ($type:ident, $keys:expr) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let mut object =
                    $type::serialize(self, value::Serializer).map_err(ser::Error::custom)?;
                for (current, legacy) in $keys {
                    object[legacy] = object[current].clone();
                }
                object.serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let mut object = Map::deserialize(from)?;
                for (current, legacy) in $keys {
                    if let Some(value) = object.remove(legacy) {
                        object.entry(current).or_insert(value);
                    }
                }
                $type::deserialize(Value::Object(object)).map_err(de::Error::custom)
            }
        }
    };
}

with_legacy_keys!(
    Report,
    [
        ("isQuarantined", "isOutOfService"),
        ("corruptFiles", "damagedFiles"),
        ("certificateExpiry", "certificatesEnd"),
    ]
);

with_legacy_keys!(
    Backups,
    [
        ("verifiedSeconds", "provenSeconds"),
        ("error", "trouble"),
        ("corruption", "damage"),
    ]
);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn round_trip(report: &Value) -> Value {
        json!(serde_json::from_str::<Report>(&report.to_string()).unwrap())
    }

    #[test]
    fn either_name_is_read_and_both_are_written() {
        for (parent, current, legacy, value) in [
            ("", "isQuarantined", "isOutOfService", json!(true)),
            ("", "corruptFiles", "damagedFiles", json!(2)),
            ("", "certificateExpiry", "certificatesEnd", json!(9)),
            ("/backups", "verifiedSeconds", "provenSeconds", json!(1.5)),
            ("/backups", "error", "trouble", json!("denied")),
            ("/backups", "corruption", "damage", json!("a gap")),
        ] {
            for keys in [&[current][..], &[legacy], &[current, legacy]] {
                let mut input = json!({ "backups": {} });
                for key in keys {
                    input.pointer_mut(parent).unwrap()[key] = value.clone();
                }
                let output = round_trip(&input);
                let object = output.pointer(parent).unwrap();
                assert_eq!(object[current], value, "{input}");
                assert_eq!(object[legacy], value, "{input}");
            }
        }
    }

    #[test]
    fn the_current_name_wins() {
        let output = round_trip(&json!({ "corruptFiles": 1, "damagedFiles": 2 }));
        assert_eq!(output["damagedFiles"], 1);
    }
}

//! Parses and formats the values of options, like Go's `flag` and `time` packages.
//!
//! Error texts are Go's, because etcd prints them. Start with [`Kind::read`].

use go::{NumberError, read_bool, read_duration_with_days, read_int, read_uint, show_duration};
use transport::url::{self, Url};

/// Kind of an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Any text.
    Text,
    /// `1 t T TRUE true True` or `0 f F FALSE false False`. A flag may omit the value.
    Bool,
    /// A signed 64-bit number in Go's notation (`0x10`, `1_000`).
    Int,
    /// An unsigned 64-bit number.
    Uint,
    /// An unsigned 32-bit number.
    Uint32,
    /// A number of bytes with an optional unit, such as `512MiB`.
    Size,
    /// The same, or a negative number.
    SignedSize,
    /// A number of MiB, or a size with a unit.
    Megabytes,
    /// A number of milliseconds, or a duration with a unit.
    Millis,
    /// A number of seconds, or a duration with a unit.
    Seconds,
    /// A Go duration such as `1m30s`, or one with days such as `7d`.
    Duration,
    /// URLs separated by commas, sorted and without duplicates. An empty text keeps the default.
    Urls,
    /// Like `Urls`, but also without a port, `*`, or empty: the origins of CORS.
    Origins,
    /// Texts separated by commas, sorted and without duplicates.
    Strings,
    /// Texts separated by commas, in their order.
    List,
    /// One of the listed words.
    Choice(&'static [&'static str]),
    /// Pairs `Name=bool`. If the option is given twice, the pairs are combined.
    Gates,
    /// Any text. A flag may omit the value.
    Any,
}

/// Value of an option. Rules between options are not checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// Of [`Kind::Text`], [`Kind::Choice`], [`Kind::Gates`] and [`Kind::Any`].
    Text(String),
    /// Of [`Kind::Bool`].
    Bool(bool),
    /// Of [`Kind::Int`].
    Int(i64),
    /// Of [`Kind::Uint`], [`Kind::Uint32`] and [`Kind::Size`].
    Uint(u64),
    /// Of [`Kind::Duration`], in nanoseconds.
    Duration(i64),
    /// Of [`Kind::Urls`].
    Urls(Vec<Url>),
    /// Of [`Kind::Origins`], [`Kind::Strings`] and [`Kind::List`].
    List(Vec<String>),
}

impl Kind {
    /// Whether a flag of this kind may omit its value.
    pub(crate) fn is_switch(self) -> bool {
        matches!(self, Kind::Bool | Kind::Any)
    }

    /// Parses the value of a flag or variable. The error is the part that Go adds after `invalid
    /// value "…" for …: `.
    pub(crate) fn read(self, text: &str) -> Result<Value, String> {
        match self {
            Kind::Text | Kind::Any => Ok(Value::Text(text.to_owned())),
            Kind::Bool => read_bool(text)
                .map(Value::Bool)
                .ok_or_else(|| "parse error".to_owned()),
            Kind::Int => read_int(text, 0)
                .map(Value::Int)
                .map_err(|e| e.flag_text().to_owned()),
            Kind::Uint => read_uint(text, 0)
                .map(Value::Uint)
                .map_err(|e| e.flag_text().to_owned()),
            Kind::Uint32 => read_uint32(text),
            Kind::Size | Kind::Megabytes | Kind::Millis | Kind::Seconds => Kind::Uint
                .read(text)
                .or_else(|why| self.read_with_unit(text).ok_or(why)),
            Kind::SignedSize => Kind::Int
                .read(text)
                .or_else(|why| self.read_with_unit(text).ok_or(why)),
            Kind::Duration => read_duration_with_days(text)
                .map(Value::Duration)
                .map_err(|_| "parse error".to_owned()),
            Kind::Urls => url::read_list(text).map(Value::Urls),
            Kind::Origins => read_origins(text),
            Kind::Strings => Ok(Value::List(split_sorted(text))),
            Kind::List => Ok(Value::List(split(text))),
            Kind::Choice(words) if words.contains(&text) => Ok(Value::Text(text.to_owned())),
            Kind::Choice(_) => Err("invalid value".to_owned()),
            Kind::Gates => {
                super::gates::FeatureGates::default().set(text)?;
                Ok(Value::Text(text.to_owned()))
            }
        }
    }

    /// Converts a size or duration with a unit to the plain number that etcd expects.
    pub(crate) fn read_with_unit(self, text: &str) -> Option<Value> {
        let count_of = |unit_nanos: u64| {
            let nanos = u64::try_from(read_duration_with_days(text).ok()?).ok()?;
            nanos
                .is_multiple_of(unit_nanos)
                .then_some(Value::Uint(nanos / unit_nanos))
        };
        match self {
            Kind::Size => read_size(text).map(Value::Uint),
            Kind::SignedSize => read_size(text)?.try_into().ok().map(Value::Int),
            Kind::Megabytes => Some(Value::Uint(read_size(text)?.div_ceil(1 << 20))),
            Kind::Millis => count_of(1_000_000),
            Kind::Seconds => count_of(1_000_000_000),
            _ => None,
        }
    }

    /// Name of the kind in the documentation.
    #[cfg(test)]
    pub(crate) fn title(self) -> String {
        match self {
            Kind::Text => "text".into(),
            Kind::Bool => "bool".into(),
            Kind::Int => "int".into(),
            Kind::Uint => "uint".into(),
            Kind::Uint32 => "uint32".into(),
            Kind::Size | Kind::SignedSize => "size".into(),
            Kind::Megabytes => "MiB or size".into(),
            Kind::Millis => "ms or duration".into(),
            Kind::Seconds => "seconds or duration".into(),
            Kind::Duration => "duration".into(),
            Kind::Urls | Kind::Origins => "URLs".into(),
            Kind::Strings | Kind::List => "list".into(),
            Kind::Choice(words) => words.join(", "),
            Kind::Gates => "gates".into(),
            Kind::Any => "any".into(),
        }
    }
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Text(text) => f.write_str(text),
            Value::Bool(flag) => write!(f, "{flag}"),
            Value::Int(number) => write!(f, "{number}"),
            Value::Uint(number) => write!(f, "{number}"),
            Value::Duration(nanos) => f.write_str(&show_duration(*nanos)),
            Value::Urls(urls) => f.write_str(&url::show_list(urls)),
            Value::List(items) => f.write_str(&items.join(",")),
        }
    }
}

fn read_uint32(text: &str) -> Result<Value, String> {
    let number = read_uint(text, 0).and_then(|n| u32::try_from(n).map_err(|_| NumberError::Range));
    match number {
        Ok(number) => Ok(Value::Uint(number.into())),
        Err(e) => Err(e.strconv_text("ParseUint", text)),
    }
}

/// Parses a number with a unit in any case: `Mi` and `MiB` are binary, `M` and `MB` decimal.
fn read_size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim().to_ascii_lowercase();
    let factor: u64 = match unit.as_str() {
        "b" => 1,
        "k" | "kb" => 1_000,
        "m" | "mb" => 1_000_000,
        "g" | "gb" => 1_000_000_000,
        "t" | "tb" => 1_000_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    let bytes = (number.parse::<f64>().ok()? * factor as f64).ceil();
    (bytes < u64::MAX as f64).then_some(bytes as u64)
}

fn read_origins(text: &str) -> Result<Value, String> {
    if text.is_empty() || text == "*" {
        return Ok(Value::List(split(text)));
    }
    let mut origins = Vec::new();
    for origin in text.split(',').map(str::trim) {
        // Browsers leave out the ports 80 and 443.
        let with_port = Url::parse(&format!("{origin}:80"));
        if origin == "*" || with_port.is_ok_and(|url| !url.hostname().is_empty()) {
            origins.push(origin.to_ascii_lowercase());
        } else {
            origins.push(Url::parse(origin)?.to_string());
        }
    }
    origins.sort();
    Ok(Value::List(origins))
}

/// Splits a text at commas. An empty text has no parts.
pub(crate) fn split(text: &str) -> Vec<String> {
    if text.is_empty() {
        return Vec::new();
    }
    text.split(',').map(str::to_owned).collect()
}

fn split_sorted(text: &str) -> Vec<String> {
    let mut parts = split(text);
    parts.sort();
    parts.dedup();
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_may_be_written_as_browsers_send_it() {
        let read = |text| read_origins(text).map(|value| value.to_string());
        let listed = read("HTTPS://B.example, http://a:1,http://[::1],*");
        assert_eq!(
            listed.as_deref(),
            Ok("*,http://[::1],http://a:1,https://b.example")
        );
        for wrong in [
            "b.example",
            "http://",
            "https://b.example/path",
            "http://a:1 # remark",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn lists_are_sorted_only_where_etcd_sorts_them() {
        assert_eq!(
            Kind::Strings.read("b,a,b"),
            Ok(Value::List(vec!["a".into(), "b".into()]))
        );
        assert_eq!(
            Kind::List.read("b,a"),
            Ok(Value::List(vec!["b".into(), "a".into()]))
        );
        assert_eq!(Kind::List.read(""), Ok(Value::List(vec![])));
    }

    #[test]
    fn a_size_may_have_a_unit() {
        for (text, bytes) in [
            ("512MiB", 512 << 20),
            ("512Mi", 512 << 20),
            ("1.5 gib", 3 << 29),
            ("512M", 512_000_000),
            ("2GB", 2_000_000_000),
            ("1_000", 1000),
            ("0x1b", 27),
        ] {
            assert_eq!(Kind::Size.read(text), Ok(Value::Uint(bytes)), "{text}");
        }
        for text in ["", "Mi", "-1Gi", "1.5", "1,5Gi", "1Mbit", "16777216Ti"] {
            assert!(Kind::Size.read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn units_extend_the_numbers_that_etcd_accepts() {
        for (kind, text, expected) in [
            (Kind::SignedSize, "8Gi", Some("8589934592")),
            (Kind::SignedSize, "-1", Some("-1")),
            (Kind::SignedSize, "0b11", Some("3")),
            (Kind::SignedSize, "9000000Ti", None),
            (Kind::Megabytes, "1GiB", Some("1024")),
            (Kind::Millis, "1.5s", Some("1500")),
            (Kind::Millis, "-1s", None),
            (Kind::Seconds, "1d", Some("86400")),
            (Kind::Seconds, "1ms", None),
            (Kind::Duration, "1d12h", Some("36h0m0s")),
        ] {
            let value = kind.read(text).ok().map(|value| value.to_string());
            assert_eq!(value.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn errors_are_those_of_go() {
        assert_eq!(Kind::Uint.read("x"), Err("parse error".into()));
        assert_eq!(
            Kind::Int.read("99999999999999999999"),
            Err("value out of range".into())
        );
        assert_eq!(
            Kind::Uint32.read("4294967296"),
            Err("strconv.ParseUint: parsing \"4294967296\": value out of range".into())
        );
        assert_eq!(Kind::Choice(&["a"]).read("b"), Err("invalid value".into()));
    }
}

//! Compares every function with Go's own results.

mod tables;

use std::time::Duration;

use super::json::Encoder;
use super::*;

fn owned<T: Copy>(outcome: &Result<T, &str>) -> Result<T, String> {
    outcome.map_err(str::to_owned)
}

fn encoded(encoder: Encoder, text: &[u8]) -> String {
    let mut out = String::new();
    encoder.write_string(&mut out, text);
    out
}

#[test]
fn durations_are_gos() {
    for (text, expected) in tables::DURATIONS {
        let nanos = owned(expected).map(|(nanos, _)| nanos);
        assert_eq!(read_duration(text), nanos, "{text}");
        if let Ok((nanos, shown)) = expected {
            assert_eq!(show_duration(*nanos), *shown);
        }
    }
}

#[test]
fn truth_values_and_numbers_are_gos() {
    for (text, expected) in tables::BOOLEANS {
        assert_eq!(parse_bool(text), owned(expected), "{text}");
    }
    for (text, base, signed, unsigned) in tables::NUMBERS {
        assert_eq!(parse_int(text, *base), owned(signed), "{text}");
        assert_eq!(parse_uint(text, *base), owned(unsigned), "{text}");
    }
}

#[test]
fn quotes_and_json_strings_are_gos() {
    for (bytes, quoted, json) in tables::STRINGS {
        assert_eq!(quote(bytes), *quoted);
        assert_eq!(encoded(Encoder::Standard, bytes), *json);
    }
    for (text, expected) in tables::QUOTED {
        let read = unquote(text).map(|(bytes, _)| bytes);
        assert_eq!(read.as_deref(), *expected, "{text}");
    }
}

#[test]
fn the_encoders_differ_in_backspace_form_feed_and_what_concerns_web_pages() {
    let text = "\x08\x0c\n<\u{2028}".as_bytes();
    for (encoder, expected) in [
        (Encoder::Standard, r#""\b\f\n\u003c\u2028""#),
        (Encoder::Legacy, r#""\u0008\u000c\n\u003c\u2028""#),
        (Encoder::Zap, "\"\\u0008\\u000c\\n<\u{2028}\""),
    ] {
        assert_eq!(encoded(encoder, text), expected);
    }
}

#[test]
fn times_are_gos() {
    for (text, expected) in tables::TIMES {
        assert_eq!(rfc3339::read(text), expected.map(|(ns, _)| ns), "{text}");
        if let Some((ns, shown)) = expected {
            assert_eq!(rfc3339::nanos(*ns).to_string(), *shown);
        }
    }
}

#[test]
fn times_of_a_fixed_width_keep_it_for_ever() {
    let since = Duration::new(951_782_400, 500_000_999);
    let micros = |since| rfc3339::micros(since).to_string();
    assert_eq!(micros(since), "2000-02-29T00:00:00.500000Z");
    assert_eq!(micros(Duration::MAX), "9999-12-31T23:59:59.999999Z");
    assert_eq!(rfc3339::seconds(since).to_string(), "2000-02-29T00:00:00Z");
}

#[test]
fn escapes_of_urls_are_gos() {
    for (text, query, segment, path) in tables::ESCAPES {
        assert_eq!(url::query_escape(text), *query);
        assert_eq!(url::path_escape(text), *segment);
        assert_eq!(url::escaped_path(text.as_bytes()), *path);
    }
    for (query, expected) in tables::REDIRECTS {
        assert_eq!(url::escape_non_ascii(query), *expected);
    }
    for (path, expected) in tables::PATHS {
        assert_eq!(url::path_unescape(path), owned(expected).map(Into::into));
    }
}

#[test]
fn forms_are_gos() {
    for (text, expected, outcome) in tables::QUERIES {
        let mut fields = Vec::new();
        let parsed = url::parse_query(text.as_bytes(), |name, value| {
            fields.push(format!("{}:{}", name.escape_ascii(), value.escape_ascii()));
        });
        fields.sort();
        assert_eq!(fields, *expected, "{text}");
        assert_eq!(parsed, owned(outcome), "{text}");
    }
    for (text, expected) in tables::MEDIA_TYPES {
        let expected = expected.map(Vec::from);
        assert_eq!(media_type(text.as_bytes()), expected, "{text}");
    }
}

#[test]
fn changed_texts_never_panic_and_are_read_as_they_are_written() {
    let samples: [&[u8]; 6] = [
        b"-1h2.5m3\xc2\xb5s",
        b"-0x1_f",
        br#""a\x00\101\u00e4",b"#,
        b"2024-02-29T23:30:00.25+01:00",
        b"a%20b+c",
        br#"a/b; c="d\"e"; f=g"#,
    ];
    fuzz::target("go-syntax", &samples, |bytes| {
        let text = &*String::from_utf8_lossy(bytes);
        let _ = (read_int(text, 0), unquote(text), read_csv(text));
        let _ = (media_type(bytes), url::path_unescape(bytes));
        if let Ok(nanos) = read_duration(text) {
            assert_eq!(read_duration(&show_duration(nanos)), Ok(nanos));
        }
        if let Some(ns) = rfc3339::read(text) {
            assert_eq!(rfc3339::read(&rfc3339::nanos(ns).to_string()), Some(ns));
        }
        assert_eq!(unquote(&quote(bytes)), Some((bytes.to_vec(), "")));
        assert!(!encoded(Encoder::Zap, bytes).contains(|c| c < ' '));
        let escaped = url::query_escape(text);
        let plain = url::query_unescape_lenient(escaped.as_bytes());
        assert_eq!(plain, text.as_bytes());
    });
}

//! Inputs, and what the standard library of Go 1.26 returns for them.

type Outcome<T> = Result<T, &'static str>;

#[rustfmt::skip]
pub(super) const DURATIONS: &[(&str, Outcome<(i64, &str)>)] = &[
    ("0", Ok((0, "0s"))),
    ("-0", Ok((0, "0s"))),
    ("+5s", Ok((5000000000, "5s"))),
    ("1.s", Ok((1000000000, "1s"))),
    (".5m", Ok((30000000000, "30s"))),
    ("1\u{b5}s", Ok((1000, "1\u{b5}s"))),
    ("1\u{3bc}s", Ok((1000, "1\u{b5}s"))),
    ("999ns", Ok((999, "999ns"))),
    ("1000us", Ok((1000000, "1ms"))),
    ("59.999999999s", Ok((59999999999, "59.999999999s"))),
    ("1h1ns", Ok((3600000000001, "1h0m0.000000001s"))),
    ("-1.5h", Ok((-5400000000000, "-1h30m0s"))),
    ("3s2h", Ok((7203000000000, "2h0m3s"))),
    ("0.3333333333333333333h", Ok((1200000000000, "20m0s"))),
    ("0.100000000000000000000h", Ok((360000000000, "6m0s"))),
    ("0.830103483285477580700h", Ok((2988372539827, "49m48.372539827s"))),
    ("1.0000000009s", Ok((1000000000, "1s"))),
    ("9223372036854775807ns", Ok((9223372036854775807, "2562047h47m16.854775807s"))),
    ("9223372036854775808ns", Err(r#"time: invalid duration "9223372036854775808ns""#)),
    ("-9223372036854775808ns", Ok((-9223372036854775808, "-2562047h47m16.854775808s"))),
    ("-9223372036854775809ns", Err(r#"time: invalid duration "-9223372036854775809ns""#)),
    ("2562047h47m16.854775807s", Ok((9223372036854775807, "2562047h47m16.854775807s"))),
    ("2562048h", Err(r#"time: invalid duration "2562048h""#)),
    ("2562048h1x", Err(r#"time: invalid duration "2562048h1x""#)),
    ("99999999999999999999", Err(r#"time: invalid duration "99999999999999999999""#)),
    ("", Err(r#"time: invalid duration """#)),
    ("-", Err(r#"time: invalid duration "-""#)),
    ("00", Err(r#"time: missing unit in duration "00""#)),
    ("5", Err(r#"time: missing unit in duration "5""#)),
    (".", Err(r#"time: invalid duration ".""#)),
    (".s", Err(r#"time: invalid duration ".s""#)),
    ("s", Err(r#"time: invalid duration "s""#)),
    ("1..2s", Err(r#"time: missing unit in duration "1..2s""#)),
    ("1.2.3s", Err(r#"time: missing unit in duration "1.2.3s""#)),
    ("1d", Err(r#"time: unknown unit "d" in duration "1d""#)),
    ("5 s", Err(r#"time: unknown unit " s" in duration "5 s""#)),
    (" 5s", Err(r#"time: invalid duration " 5s""#)),
    ("--1s", Err(r#"time: invalid duration "--1s""#)),
    ("1s-1s", Err(r#"time: unknown unit "s-" in duration "1s-1s""#)),
    ("1e3s", Err(r#"time: unknown unit "e" in duration "1e3s""#)),
    ("1\u{e4}", Err(r#"time: unknown unit "\xc3\xa4" in duration "1\xc3\xa4""#)),
    ("1\u{a}\"\\\u{7f}", Err("time: unknown unit \"\\x0a\\\"\\\\\u{7f}\" in duration \"1\\x0a\\\"\\\\\u{7f}\"")),
];

#[rustfmt::skip]
pub(super) const BOOLEANS: &[(&str, Outcome<bool>)] = &[
    ("1", Ok(true)),
    ("t", Ok(true)),
    ("T", Ok(true)),
    ("true", Ok(true)),
    ("TRUE", Ok(true)),
    ("True", Ok(true)),
    ("0", Ok(false)),
    ("f", Ok(false)),
    ("F", Ok(false)),
    ("false", Ok(false)),
    ("FALSE", Ok(false)),
    ("False", Ok(false)),
    ("", Err(r#"strconv.ParseBool: parsing "": invalid syntax"#)),
    ("tRUE", Err(r#"strconv.ParseBool: parsing "tRUE": invalid syntax"#)),
    ("yes", Err(r#"strconv.ParseBool: parsing "yes": invalid syntax"#)),
    ("\u{7}", Err(r#"strconv.ParseBool: parsing "\a": invalid syntax"#)),
];

/// The text, the base, `ParseInt` and `ParseUint`.
#[rustfmt::skip]
pub(super) const NUMBERS: &[(&str, u32, Outcome<i64>, Outcome<u64>)] = &[
    ("0", 0, Ok(0), Ok(0)),
    ("-0", 0, Ok(0), Err(r#"strconv.ParseUint: parsing "-0": invalid syntax"#)),
    ("+7", 0, Ok(7), Err(r#"strconv.ParseUint: parsing "+7": invalid syntax"#)),
    ("010", 0, Ok(8), Ok(8)),
    ("08", 0, Err(r#"strconv.ParseInt: parsing "08": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "08": invalid syntax"#)),
    ("0X1f", 0, Ok(31), Ok(31)),
    ("0o17", 0, Ok(15), Ok(15)),
    ("0B11", 0, Ok(3), Ok(3)),
    ("0x", 0, Err(r#"strconv.ParseInt: parsing "0x": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "0x": invalid syntax"#)),
    ("0_7", 0, Ok(7), Ok(7)),
    ("0x_f", 0, Ok(15), Ok(15)),
    ("0x_", 0, Err(r#"strconv.ParseInt: parsing "0x_": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "0x_": invalid syntax"#)),
    ("0_x1", 0, Err(r#"strconv.ParseInt: parsing "0_x1": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "0_x1": invalid syntax"#)),
    ("1_000", 0, Ok(1000), Ok(1000)),
    ("_1", 0, Err(r#"strconv.ParseInt: parsing "_1": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "_1": invalid syntax"#)),
    ("1_", 0, Err(r#"strconv.ParseInt: parsing "1_": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "1_": invalid syntax"#)),
    ("1__0", 0, Err(r#"strconv.ParseInt: parsing "1__0": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "1__0": invalid syntax"#)),
    ("", 0, Err(r#"strconv.ParseInt: parsing "": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "": invalid syntax"#)),
    ("-", 0, Err(r#"strconv.ParseInt: parsing "-": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "-": invalid syntax"#)),
    ("+-1", 0, Err(r#"strconv.ParseInt: parsing "+-1": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "+-1": invalid syntax"#)),
    ("9223372036854775807", 0, Ok(9223372036854775807), Ok(9223372036854775807)),
    ("9223372036854775808", 0, Err(r#"strconv.ParseInt: parsing "9223372036854775808": value out of range"#), Ok(9223372036854775808)),
    ("-9223372036854775808", 0, Ok(-9223372036854775808), Err(r#"strconv.ParseUint: parsing "-9223372036854775808": invalid syntax"#)),
    ("-9223372036854775809", 0, Err(r#"strconv.ParseInt: parsing "-9223372036854775809": value out of range"#), Err(r#"strconv.ParseUint: parsing "-9223372036854775809": invalid syntax"#)),
    ("18446744073709551616", 0, Err(r#"strconv.ParseInt: parsing "18446744073709551616": value out of range"#), Err(r#"strconv.ParseUint: parsing "18446744073709551616": value out of range"#)),
    ("99999999999999999999x", 0, Err(r#"strconv.ParseInt: parsing "99999999999999999999x": value out of range"#), Err(r#"strconv.ParseUint: parsing "99999999999999999999x": value out of range"#)),
    ("\u{663}", 0, Err("strconv.ParseInt: parsing \"\u{663}\": invalid syntax"), Err("strconv.ParseUint: parsing \"\u{663}\": invalid syntax")),
    ("010", 10, Ok(10), Ok(10)),
    ("1_0", 10, Err(r#"strconv.ParseInt: parsing "1_0": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "1_0": invalid syntax"#)),
    ("0x1", 10, Err(r#"strconv.ParseInt: parsing "0x1": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "0x1": invalid syntax"#)),
    ("+1", 10, Ok(1), Err(r#"strconv.ParseUint: parsing "+1": invalid syntax"#)),
    ("8e9e05c52164694d", 16, Err(r#"strconv.ParseInt: parsing "8e9e05c52164694d": value out of range"#), Ok(10276657743932975437)),
    ("Ff", 16, Ok(255), Ok(255)),
    ("-1", 16, Ok(-1), Err(r#"strconv.ParseUint: parsing "-1": invalid syntax"#)),
    ("+1", 16, Ok(1), Err(r#"strconv.ParseUint: parsing "+1": invalid syntax"#)),
    ("zz", 16, Err(r#"strconv.ParseInt: parsing "zz": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "zz": invalid syntax"#)),
    ("0x1", 16, Err(r#"strconv.ParseInt: parsing "0x1": invalid syntax"#), Err(r#"strconv.ParseUint: parsing "0x1": invalid syntax"#)),
    ("-8000000000000000", 16, Ok(-9223372036854775808), Err(r#"strconv.ParseUint: parsing "-8000000000000000": invalid syntax"#)),
    ("10000000000000000", 16, Err(r#"strconv.ParseInt: parsing "10000000000000000": value out of range"#), Err(r#"strconv.ParseUint: parsing "10000000000000000": value out of range"#)),
];

/// The bytes, `%q` and `json.Marshal`.
#[rustfmt::skip]
pub(super) const STRINGS: &[(&[u8], &str, &str)] = &[
    (b"", r#""""#, r#""""#),
    (b"a b'~", r#""a b'~""#, r#""a b'~""#),
    (b"\"\\/", r#""\"\\/""#, r#""\"\\/""#),
    (b"\x07\x08\x09\x0a\x0b\x0c\x0d", r#""\a\b\t\n\v\f\r""#, r#""\u0007\b\t\n\u000b\f\r""#),
    (b"\x00\x1b\x1f\x7f", r#""\x00\x1b\x1f\x7f""#, "\"\\u0000\\u001b\\u001f\u{7f}\""),
    (b"<a>&", r#""<a>&""#, r#""\u003ca\u003e\u0026""#),
    (b"\xc2\x80\xc2\xa0\xc2\xad", r#""\u0080\u00a0\u00ad""#, "\"\u{80}\u{a0}\u{ad}\""),
    (b"\xc3\xbc\xe2\x9c\x93\xf0\x9f\x98\x80", "\"\u{fc}\u{2713}\u{1f600}\"", "\"\u{fc}\u{2713}\u{1f600}\""),
    (b"\xcc\x81e\xcc\x81", "\"\u{301}e\u{301}\"", "\"\u{301}e\u{301}\""),
    (b"\xe2\x80\xa8\xe2\x80\xa9\xe3\x80\x80", r#""\u2028\u2029\u3000""#, "\"\\u2028\\u2029\u{3000}\""),
    (b"\xd8\x9c\xe1\xa0\x8e\xe2\x80\x8b\xef\xbb\xbf", r#""\u061c\u180e\u200b\ufeff""#, "\"\u{61c}\u{180e}\u{200b}\u{feff}\""),
    (b"\xcd\xb8\xee\x80\x80\xef\xbf\xbf", r#""\u0378\ue000\uffff""#, "\"\u{378}\u{e000}\u{ffff}\""),
    (b"\xef\xb8\x8f\xf3\xa0\x84\x80", "\"\u{fe0f}\u{e0100}\"", "\"\u{fe0f}\u{e0100}\""),
    (b"\xf3\xa0\x80\x81\xf4\x8f\xbf\xbf", r#""\U000e0001\U0010ffff""#, "\"\u{e0001}\u{10ffff}\""),
    (b"\xef\xbf\xbd", "\"\u{fffd}\"", "\"\u{fffd}\""),
    (b"\xffa\xc3", r#""\xffa\xc3""#, r#""\ufffda\ufffd""#),
    (b"\xe4\xb8", r#""\xe4\xb8""#, r#""\ufffd\ufffd""#),
    (b"\xed\xa0\x80", r#""\xed\xa0\x80""#, r#""\ufffd\ufffd\ufffd""#),
    (b"\xc0\x80", r#""\xc0\x80""#, r#""\ufffd\ufffd""#),
];

/// `strconv.Unquote`.
#[rustfmt::skip]
pub(super) const QUOTED: &[(&str, Option<&[u8]>)] = &[
    (r#""\101\377""#, Some(b"A\xff")),
    (r#""\400""#, None),
    (r#""\18""#, None),
    (r#""\xfF""#, Some(b"\xff")),
    (r#""\x+1""#, None),
    (r#""\u00e4\U0001F600""#, Some(b"\xc3\xa4\xf0\x9f\x98\x80")),
    (r#""\ud800""#, None),
    (r#""\U00110000""#, None),
    (r#""\'""#, None),
    (r#""'""#, Some(b"'")),
    ("\"a\u{a}b\"", None),
    (r#""\"#, None),
];

/// The text, its Unix nanoseconds, and these in the layout `RFC3339Nano`.
#[rustfmt::skip]
pub(super) const TIMES: &[(&str, Option<(i64, &str)>)] = &[
    ("1970-01-01T00:00:00Z", Some((0, "1970-01-01T00:00:00Z"))),
    ("1969-12-31T23:59:59.999999999Z", Some((-1, "1969-12-31T23:59:59.999999999Z"))),
    ("2000-02-29T12:00:00.500Z", Some((951825600500000000, "2000-02-29T12:00:00.5Z"))),
    ("2100-03-01T00:00:00.000001+01:00", Some((4107538800000001000, "2100-02-28T23:00:00.000001Z"))),
    ("2024-12-31T20:00:10.01-05:30", Some((1735695010010000000, "2025-01-01T01:30:10.01Z"))),
    ("2024-01-01T00:00:00-00:30", Some((1704069000000000000, "2024-01-01T00:30:00Z"))),
    ("2024-01-01T00:00:00.1234567891Z", Some((1704067200123456789, "2024-01-01T00:00:00.123456789Z"))),
    ("1677-09-21T00:12:43.145224192Z", Some((-9223372036854775808, "1677-09-21T00:12:43.145224192Z"))),
    ("2262-04-11T23:47:16.854775807Z", Some((9223372036854775807, "2262-04-11T23:47:16.854775807Z"))),
    ("2100-02-29T00:00:00Z", None),
    ("2024-13-01T00:00:00Z", None),
    ("2024-01-01T24:00:00Z", None),
    ("2016-12-31T23:59:60Z", None),
    ("2024-01-01t00:00:00Z", None),
    ("2024-01-01 00:00:00Z", None),
    ("2024-01-01T00:00:00z", None),
    ("2024-01-01T00:00:00.Z", None),
    ("2024-01-01T00:00:00", None),
    ("2024-01-01T00:00:00+0100", None),
    ("2024-01-01T00:00:00Z ", None),
];

/// The text, `QueryEscape`, `PathEscape` and `EscapedPath`.
#[rustfmt::skip]
pub(super) const ESCAPES: &[(&str, &str, &str, &str)] = &[
    ("aZ09-_.~", "aZ09-_.~", "aZ09-_.~", "aZ09-_.~"),
    (" !\"#$%&'", "+%21%22%23%24%25%26%27", "%20%21%22%23$%25&%27", "%20%21%22%23$%25&%27"),
    ("()*+,/:;", "%28%29%2A%2B%2C%2F%3A%3B", "%28%29%2A+%2C%2F:%3B", "%28%29%2A+,/:;"),
    (r"<=>?@[\]", "%3C%3D%3E%3F%40%5B%5C%5D", "%3C=%3E%3F@%5B%5C%5D", "%3C=%3E%3F@%5B%5C%5D"),
    ("^`{|}", "%5E%60%7B%7C%7D", "%5E%60%7B%7C%7D", "%5E%60%7B%7C%7D"),
    ("\u{0}\u{a}\u{7f}\u{fc}", "%00%0A%7F%C3%BC", "%00%0A%7F%C3%BC", "%00%0A%7F%C3%BC"),
];

/// A query, and the query to which `http.Redirect` leads.
#[rustfmt::skip]
pub(super) const REDIRECTS: &[(&str, &str)] = &[
    ("a=%2F&b={}", "a=%2F&b={}"),
    ("\u{e4}=%C3", "%c3%a4=%C3"),
];

/// `PathUnescape`.
#[rustfmt::skip]
pub(super) const PATHS: &[(&[u8], Outcome<&[u8]>)] = &[
    (b"/a+b", Ok(b"/a+b")),
    (b"%2f%2B%fF", Ok(b"/+\xff")),
    (b"%2541", Ok(b"%41")),
    (b"%", Err(r#"invalid URL escape "%""#)),
    (b"%4", Err(r#"invalid URL escape "%4""#)),
    (b"%4g1", Err(r#"invalid URL escape "%4g""#)),
    (b"%+1", Err(r#"invalid URL escape "%+1""#)),
    (b"%%41", Err(r#"invalid URL escape "%%4""#)),
    (b"%\xff\x07", Err(r#"invalid URL escape "%\xff\a""#)),
];

/// The text, the fields of `ParseQuery` as `name:value`, and its error.
#[rustfmt::skip]
pub(super) const QUERIES: &[(&str, &[&str], Outcome<()>)] = &[
    ("", &[], Ok(())),
    ("a=1&a=2&&b&=c&d==", &[":c", "a:1", "a:2", "b:", "d:="], Ok(())),
    ("a+%62=+c%2B++d+", &["a b: c+  d "], Ok(())),
    ("a=%zz&b=%y&c=1", &["c:1"], Err(r#"invalid URL escape "%zz""#)),
    ("%q=%r", &[], Err(r#"invalid URL escape "%q""#)),
    ("a=%z&b;c&d=1", &["d:1"], Err("invalid semicolon separator in query")),
    ("a;b&c=%", &[], Err("invalid semicolon separator in query")),
    ("a=%2+0", &[], Err(r#"invalid URL escape "%2+""#)),
];

/// `mime.ParseMediaType`.
#[rustfmt::skip]
pub(super) const MEDIA_TYPES: &[(&str, Outcome<&str>)] = &[
    ("a", Ok("a")),
    (" Text/Plain ; a=b;", Ok("text/plain")),
    (r#"a/b; c="d\"e"; f="""#, Ok("a/b")),
    ("a/b; c=d; C=d", Ok("a/b")),
    ("a/b; c=d; C=e", Err("mime: duplicate parameter name")),
    (";", Err("mime: no media type")),
    ("a b", Err("mime: expected slash after first token")),
    ("a/", Err("mime: expected token after slash")),
    ("a/b/c", Err("mime: unexpected content after media subtype")),
    ("a/b; c", Err("mime: invalid media parameter")),
    ("a/b; c=", Err("mime: invalid media parameter")),
    (r#"a/b; c="d"#, Err("mime: invalid media parameter")),
    ("a/b;;", Err("mime: invalid media parameter")),
];

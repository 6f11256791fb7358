//! Durations in Go's notation, as etcd's options and log lines have them: `1h0m0s`, `300ms`.

use std::time::Duration;

/// Size of the most negative duration.
const SIZE_MAX: u64 = 1 << 63;

const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Go's `time.ParseDuration`, in nanoseconds, with its error texts.
pub fn read_duration(text: &str) -> Result<i64, String> {
    read_with(text, &[])
}

/// As [`read_duration`], with the additional unit `d` for 24 hours.
pub fn read_duration_with_days(text: &str) -> Result<i64, String> {
    read_with(text, &[("d", 86_400_000_000_000)])
}

fn read_with(text: &str, more_units: &[(&str, u64)]) -> Result<i64, String> {
    let invalid = || format!("time: invalid duration {}", quote(text));
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let mut total: i128 = 0;
    loop {
        let (whole, tail) = split_digits(rest);
        let (fraction, tail) = tail.strip_prefix('.').map_or(("", tail), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let whole = whole.bytes().try_fold(0, push_digit).ok_or_else(invalid)?;
        let end = tail.find(|c: char| c == '.' || c.is_ascii_digit());
        let (unit, tail) = tail.split_at(end.unwrap_or(tail.len()));
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {}", quote(text)));
        }
        let Some((_, scale)) = UNITS
            .iter()
            .chain(more_units)
            .find(|(name, _)| *name == unit)
        else {
            let (unit, text) = (quote(unit), quote(text));
            return Err(format!("time: unknown unit {unit} in duration {text}"));
        };
        total += i128::from(whole) * i128::from(*scale) + fraction_of(*scale, fraction);
        if total > SIZE_MAX.into() {
            return Err(invalid());
        }
        if tail.is_empty() {
            let signed = if text.starts_with('-') { -total } else { total };
            return i64::try_from(signed).map_err(|_| invalid());
        }
        rest = tail;
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn push_digit(number: u64, digit: u8) -> Option<u64> {
    let number = number.checked_mul(10)?.checked_add((digit - b'0').into())?;
    (number <= SIZE_MAX).then_some(number)
}

/// `scale` times `0.digits`, with the roundings of Go. Digits beyond 63 bits do not count.
fn fraction_of(scale: u64, digits: &str) -> i128 {
    let (mut number, mut divisor) = (0, 1.0);
    for digit in digits.bytes() {
        let Some(more) = push_digit(number, digit) else {
            break;
        };
        (number, divisor) = (more, divisor * 10.0);
    }
    (number as f64 * (scale as f64 / divisor)) as i128
}

/// The package `time` has a `%q` of its own, which escapes bytes instead of characters.
fn quote(text: &str) -> String {
    let escaped = text.bytes().map(|byte| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..0x80 => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// As [`show_duration`], for a time that was measured.
pub fn show_elapsed(elapsed: Duration) -> String {
    show_duration(i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX))
}

/// Go's `time.Duration.String`: `1h0m0s`, `1.5s`, `300ms`.
pub fn show_duration(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let size = nanos.unsigned_abs();
    match size {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{size}ns"),
        1_000..1_000_000 => format!("{sign}{}\u{b5}s", decimal(size, 1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(size, 1_000_000)),
        _ => {
            let (minutes, rest) = (size / 60_000_000_000, size % 60_000_000_000);
            let seconds = decimal(rest, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{seconds}s"),
                (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

fn decimal(size: u64, unit: u64) -> String {
    let (whole, part) = (size / unit, size % unit);
    if part == 0 {
        return whole.to_string();
    }
    let width = unit.ilog10() as usize;
    let digits = format!("{part:0width$}");
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, nanos) in [
            ("0", 0),
            ("5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1.5s", 1_500_000_000),
            (".5ms", 500_000),
            ("-2us", -2_000),
            ("1\u{b5}s", 1_000),
            ("2h0m0s", 7_200_000_000_000),
        ] {
            assert_eq!(read_duration(text), Ok(nanos), "{text}");
        }
        assert_eq!(
            read_duration("5"),
            Err("time: missing unit in duration \"5\"".into())
        );
        assert_eq!(
            read_duration("5x"),
            Err("time: unknown unit \"x\" in duration \"5x\"".into())
        );
        for text in ["", "s", ".s", "1..2s", "-", "9999999999h", "1e3s\u{0}"] {
            assert!(read_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for text in [
            "0s",
            "1ns",
            "1.5\u{b5}s",
            "300ms",
            "1.5s",
            "1m0s",
            "2h0m0s",
            "-1m30s",
            "100h0m0.25s",
        ] {
            assert_eq!(
                show_duration(read_duration(text).expect("a duration")),
                text
            );
        }
    }

    #[test]
    fn elapsed_times_are_written_likewise() {
        for (nanos, text) in [
            (0, "0s"),
            (17, "17ns"),
            (1_500, "1.5\u{b5}s"),
            (2_000_000, "2ms"),
            (2_000_100, "2.0001ms"),
            (1_500_000_000, "1.5s"),
            (60_000_000_000, "1m0s"),
            (3_600_001_000_000, "1h0m0.001s"),
            (3_661_000_000_001, "1h1m1.000000001s"),
        ] {
            assert_eq!(show_elapsed(Duration::from_nanos(nanos)), text);
        }
    }
}

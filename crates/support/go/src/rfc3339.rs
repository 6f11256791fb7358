//! Times in RFC 3339, as Go writes and reads them: `2026-11-23T08:45:01.5Z`.
//!
//! Source: Go `time`, `format_rfc3339.go`.

use std::fmt::{self, Display};
use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// 9999-12-31T23:59:59Z. Later times are written as this second.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Unix nanoseconds in Go's layout `RFC3339Nano`: the fraction has no zeros at its end.
pub fn nanos(unix_ns: i64) -> impl Display {
    let mut fraction = unix_ns.rem_euclid(1_000_000_000) as u32;
    let mut digits = 9;
    while digits > 0 && fraction.is_multiple_of(10) {
        (fraction, digits) = (fraction / 10, digits - 1);
    }
    Utc(unix_ns.div_euclid(1_000_000_000), fraction, digits)
}

/// A time since 1970 with six digits of the fraction, as etcd's log has it.
pub fn micros(since: Duration) -> impl Display {
    Utc(unix_s(since), since.subsec_micros(), 6)
}

/// A time since 1970 in Go's layout `RFC3339`, which has no fraction.
pub fn seconds(since: Duration) -> impl Display {
    Utc(unix_s(since), 0, 0)
}

fn unix_s(since: Duration) -> i64 {
    since.as_secs().min(SECONDS_MAX).cast_signed()
}

/// Unix seconds, the fraction, and its number of digits.
struct Utc(i64, u32, usize);

impl Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Utc(unix_s, fraction, digits) = *self;
        let at = OffsetDateTime::from_unix_timestamp(unix_s).expect("a year of four digits");
        let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.to_hms());
        write!(f, "{year:04}-{:02}-{day:02}", u8::from(month))?;
        write!(f, "T{hour:02}:{minute:02}:{second:02}")?;
        if digits > 0 {
            write!(f, ".{fraction:0digits$}")?;
        }
        f.write_str("Z")
    }
}

/// Unix nanoseconds of a time in any zone. `None` if it is no time, or does not fit.
pub fn read(text: &str) -> Option<i64> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    // The RFC also allows other separators, small letters and leap seconds. Go does not.
    if text.get(10..11)? != "T" || text.get(17..19)? == "60" || text.ends_with('z') {
        return None;
    }
    i64::try_from(at.unix_timestamp_nanos()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_times_are_read_again() {
        for ns in [0, 1, -1, i64::MAX, i64::MIN, 951_782_400_500_000_000] {
            let text = nanos(ns).to_string();
            assert_eq!(read(&text), Some(ns), "{text}");
        }
        assert_eq!(
            read("2024-03-01T00:30:00.25+01:00"),
            read("2024-02-29T23:30:00.25Z")
        );
        for odd in [
            "",
            "2024-02-29",
            "2024-02-29T23:30Z",
            "3024-02-29T23:30:00Z",
        ] {
            assert_eq!(read(odd), None, "{odd}");
        }
    }
}

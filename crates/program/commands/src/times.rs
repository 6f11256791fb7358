//! Reads times as people type them, and prints them with their zone. Times are milliseconds since 1970.

mod zone;

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

const FORMS: &str = r#"expected a form such as "2026-12-26 14:03:07", "2026-12-26 14:03:07 +01:00", "14:03", "yesterday 14:03" or "10 minutes ago""#;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const SECOND: SignedDuration = SignedDuration::from_secs(1);

const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
const MONTHS: &str =
    "january february march april may june july august september october november december";

/// Formats a time in the local zone, or in UTC if that zone is unknown. [`read`] parses the result
/// to the same time.
pub(crate) fn show(time_ms: u64) -> String {
    show_in(zone::local().unwrap_or(&TimeZone::UTC), time_ms)
}

fn show_in(zone: &TimeZone, time_ms: u64) -> String {
    let (civil, offset_s) = civil_in(zone, time_ms);
    let sign = if offset_s < 0 { '-' } else { '+' };
    let minutes = offset_s.abs() / 60;
    format!(
        "{} {sign}{:02}:{:02}",
        show_civil(civil),
        minutes / 60,
        minutes % 60
    )
}

fn show_civil(civil: DateTime) -> String {
    let form = if civil.millisecond() == 0 {
        "%F %T"
    } else {
        "%F %T%.3f"
    };
    civil.strftime(form).to_string()
}

/// The date and time in `zone`, and their offset in seconds.
fn civil_in(zone: &TimeZone, time_ms: u64) -> (DateTime, i32) {
    // `Timestamp` ends a day before 9999-12-31, which people type for "never".
    let time_ms = i64::try_from(time_ms).unwrap_or(i64::MAX);
    let time = Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX);
    let offset_s = zone.to_offset(time).seconds();
    let local_ms = time_ms.saturating_add(i64::from(offset_s) * 1_000);
    (
        EPOCH.saturating_add(SignedDuration::from_millis(local_ms)),
        offset_s,
    )
}

/// The inverse of [`civil_in`]. A time before 1970 becomes 0.
fn time_ms_of(civil: DateTime, offset_s: i32) -> u64 {
    let time_ms = civil.duration_since(EPOCH).as_millis() - i128::from(offset_s) * 1_000;
    u64::try_from(time_ms).unwrap_or(0)
}

pub(crate) fn now() -> u64 {
    Timestamp::now().as_millisecond().max(0) as u64
}

/// Parses a time. One without an offset is in the local zone.
pub(crate) fn read(typed: &str, now_ms: u64) -> Result<u64, String> {
    read_in(typed, zone::local(), now_ms)
}

/// If `zone` is unknown, a time that depends on it is refused with that reason.
fn read_in(typed: &str, zone: Result<&TimeZone, &str>, now_ms: u64) -> Result<u64, String> {
    let text = typed.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = text
        .trim_matches(['"', '\'', '“', '”'])
        .to_ascii_lowercase();
    let unknown = || format!("invalid time {typed:?}: {FORMS}");

    if text == "now" {
        return Ok(now_ms);
    }
    if let Some(length) = text.strip_suffix(" ago") {
        return Ok(now_ms.saturating_sub(length_of(length).ok_or_else(unknown)?));
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return length_of(&format!("{seconds}s")).ok_or_else(unknown);
    }
    if let Some(time_ms) = unix_time(&text) {
        return Ok(time_ms);
    }

    let today = zone.ok().map(|zone| civil_in(zone, now_ms).0.date());
    let text = reordered(&text, today.map(Date::year))
        .unwrap_or(text)
        .replace(',', ".");
    let (civil, rest) =
        calendar(&text, today).ok_or_else(|| zone.err().map_or_else(unknown, str::to_owned))?;

    let name = rest.trim();
    if name.is_empty() {
        return local_time(zone?, civil);
    }
    let offset_s = match offset_of(name) {
        Some(offset_s) => offset_s,
        None => zone::offset_named(zone?, name).ok_or_else(|| {
            format!("unknown time zone {name:?}: expected UTC, the local zone's abbreviation, or an offset such as +01:00")
        })?,
    };
    Ok(time_ms_of(civil, offset_s))
}

/// The one time at which the clocks of `zone` show `civil`.
fn local_time(zone: &TimeZone, civil: DateTime) -> Result<u64, String> {
    use AmbiguousOffset::{Fold, Gap, Unambiguous};

    // People name the moment of a change by the old offset, too: "at 02:00, clocks go forward".
    let offset_at = |civil| zone.to_ambiguous_timestamp(civil).offset();
    let offset = match (offset_at(civil.saturating_sub(SECOND)), offset_at(civil)) {
        (old @ Unambiguous { .. }, Gap { .. }) | (old @ Fold { .. }, Unambiguous { .. }) => old,
        (_, offset) => offset,
    };

    let shown = show_civil(civil);
    match offset {
        Unambiguous { offset } => Ok(time_ms_of(civil, offset.seconds())),
        Fold { before, after } => {
            let [one, other] =
                [before, after].map(|offset| show_in(zone, time_ms_of(civil, offset.seconds())));
            Err(format!(
                "{shown} occurs twice, because daylight saving time ends; use {one:?} or {other:?}"
            ))
        }
        Gap { .. } => Err(format!(
            "{shown} does not exist in the local time zone, because daylight saving time begins"
        )),
    }
}

/// Seconds (10 digits) or milliseconds (13 digits) since 1970. Other numbers may be dates or revisions.
fn unix_time(text: &str) -> Option<u64> {
    match text.bytes().take_while(u8::is_ascii_digit).count() {
        10 if text.ends_with(|c: char| c.is_ascii_digit()) => length_of(&format!("{text}s")),
        13 => text.parse().ok(),
        _ => None,
    }
}

/// Reorders a date that names its month, as `date` and `journalctl` print it, to year-month-day.
fn reordered(text: &str, mut year: Option<i16>) -> Option<String> {
    let (mut month, mut day, mut time, mut zone) = (None, None, None, Vec::new());
    for word in text.split(' ').map(|word| word.trim_end_matches(',')) {
        let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
        match word.len() {
            1 | 2 if is_number && day.is_none() => day = Some(word),
            4 if is_number => year = word.parse().ok(),
            _ if word.contains(':') && time.is_none() => time = Some(word),
            _ if number_in(WEEKDAYS, word).is_some() => {}
            _ => match number_in(MONTHS, word) {
                Some(number) => month = Some(number),
                None => zone.push(word),
            },
        }
    }
    Some(format!(
        "{:04}-{}-{} {} {}",
        year?,
        month?,
        day?,
        time?,
        zone.join(" ")
    ))
}

/// The position of `word` in `names`, from 1. The first three letters of a name suffice.
fn number_in(names: &str, word: &str) -> Option<usize> {
    let index = names
        .split(' ')
        .position(|name| word == name || word == &name[..3])?;
    Some(index + 1)
}

/// Parses the date and time at the start of `text`, and returns them with the remaining text.
fn calendar(text: &str, today: Option<Date>) -> Option<(DateTime, &str)> {
    // systemd puts the day of the week first.
    let named = text.split_once(' ').filter(|(day, rest)| {
        number_in(WEEKDAYS, day).is_some() && leading_date(rest, "%Y-%m-%d").is_some()
    });
    let text = named.map_or(text, |(_, rest)| rest);

    let dated = leading_date(text, "%Y-%m-%d")
        .or_else(|| leading_date(text, "%Y/%m/%d"))
        .or_else(|| Some((today?.yesterday().ok()?, text.strip_prefix("yesterday")?)))
        .or_else(|| Some((today?, text.strip_prefix("today")?)));
    let (date, rest) = match dated {
        Some((date, "")) => return Some((date.to_datetime(Time::midnight()), "")),
        Some(dated) => dated,
        None => (today?, text),
    };

    leading_time(rest.trim_start_matches(['t', ' ', '_']), date)
}

fn leading_date<'a>(text: &'a str, form: &str) -> Option<(Date, &'a str)> {
    let has_century = text.bytes().take_while(u8::is_ascii_digit).count() == 4;
    let (fields, length) = BrokenDownTime::parse_prefix(form, text).ok()?;
    has_century.then_some((fields.to_date().ok()?, &text[length..]))
}

fn leading_time(text: &str, date: Date) -> Option<(DateTime, &str)> {
    let (clock, rest) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && !": .".contains(c))
            .unwrap_or(text.len()),
    );

    // jiff reads at most nine digits of a fraction.
    let clock = clock.trim_end();
    let clock = match clock.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|byte| byte.is_ascii_digit()) => {
            &clock[..clock.len().min(whole.len() + ".123456789".len())]
        }
        _ => clock,
    };

    let parse = |forms: [&str; 2], text: &str| {
        forms
            .iter()
            .find_map(|form| Time::strptime(form, text).ok())
    };
    let with_am_or_pm = rest.split_at_checked(2).and_then(|(half, rest)| {
        Some((
            parse(["%I:%M:%S%.f%p", "%I:%M%p"], &[clock, half].concat())?,
            rest,
        ))
    });
    let (time, rest) =
        with_am_or_pm.or_else(|| Some((parse(["%H:%M:%S%.f", "%H:%M"], clock)?, rest)))?;
    let civil = date.to_datetime(time);

    // jiff reads a leap second as second 59, which would select a time before it.
    let second = clock.split([':', '.']).nth(2);
    let is_leap = second.is_some_and(|second| second.trim_start() == "60");
    Some((
        if is_leap {
            civil.saturating_add(SECOND)
        } else {
            civil
        },
        rest,
    ))
}

/// Parses `UTC`, `Z` or a numeric offset into seconds east of Greenwich.
fn offset_of(text: &str) -> Option<i32> {
    // Go and JavaScript print the zone's name after the offset.
    let named = text.split_once(' ').filter(|(offset, name)| {
        let is_word = name.len() > 2 && name.bytes().all(|b| b.is_ascii_alphabetic());
        is_word || name.starts_with('(') || offset.starts_with(name)
    });
    let text = named.map_or(text, |(offset, _)| offset).replace('−', "-");
    let offset = text.strip_prefix("utc").or(text.strip_prefix("gmt"));
    match offset.unwrap_or(&text).trim_start() {
        "" | "z" => Some(0),
        offset if offset.starts_with(['+', '-']) => {
            seconds(offset).filter(|seconds| seconds.abs() < 86_400)
        }
        _ => None,
    }
}

/// Parses `+8`, `-05`, `+5:30` or `+0530`.
fn seconds(text: &str) -> Option<i32> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let number = |text: &str| {
        let is_plain = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<i32>()
            .ok()
            .filter(|number| is_plain && *number < 60)
    };
    let sign = if text.starts_with('-') { -1 } else { 1 };
    (minutes.len() == 2).then_some(sign * (number(hours)? * 3_600 + number(minutes)? * 60))
}

/// Parses a duration such as "10 minutes", "1h30m" or "an hour" into milliseconds.
fn length_of(text: &str) -> Option<u64> {
    let one = text.strip_prefix("a ").or(text.strip_prefix("an "));
    let text = one.map_or(text.to_owned(), |unit| format!("1 {unit}"));
    let (mut rest, mut sum) = (text.as_str(), 0.0);
    loop {
        let (number, more) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let more = more.trim_start();
        let (unit, more) = more.split_at(
            more.find(|c: char| !c.is_alphabetic())
                .unwrap_or(more.len()),
        );
        let seconds = match unit {
            "s" | "sec" | "secs" | "second" | "seconds" => 1,
            "m" | "min" | "mins" | "minute" | "minutes" => 60,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600,
            "d" | "day" | "days" => 86_400,
            "w" | "week" | "weeks" => 7 * 86_400,
            _ => return None,
        };
        sum += number.parse::<f64>().ok()? * f64::from(seconds) * 1e3;
        rest = more
            .trim_start_matches([' ', ','])
            .trim_start_matches("and ");
        if rest.is_empty() {
            return Some((sum.round() as u64).min(1 << 47));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-26 13:03:07 UTC.
    const NOW: u64 = 1_798_290_187_000;

    fn zone() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    /// Independent of the machine's zone.
    fn read(typed: &str, zone: &TimeZone, now_ms: u64) -> Result<u64, String> {
        read_in(typed, Ok(zone), now_ms)
    }

    #[test]
    fn an_abbreviation_has_the_offset_that_the_local_zone_gives_it() {
        for (rule, text) in [
            ("CST-8", "21:03:07 CST"),
            ("CST6CDT,M3.2.0,M11.1.0", "07:03:07 AM CST"),
            ("IST-5:30", "18:33:07 IST"),
            ("IST-1GMT0,M10.5.0,M3.5.0/1", "14:03:07 IST"),
            ("NST3:30NDT,M3.2.0,M11.1.0", "10:33:07 NDT"),
            ("AAA-1BBB-3,M3.2.0,M11.1.0", "16:03:07 BBB"),
            ("<+08>-8", "Sat Dec 26 21:03:07 +08 2026"),
        ] {
            let zone = TimeZone::posix(rule).unwrap();
            assert_eq!(read(text, &zone, NOW), Ok(NOW), "{text}");
        }
    }

    #[test]
    fn an_unknown_zone_refuses_exactly_the_times_that_depend_on_it() {
        let read = |text| read_in(text, Err("no zone"), NOW);
        for text in [
            "now",
            "0s ago",
            "@1798290187",
            "2026-12-26T13:03:07Z",
            "Sat, 26 Dec 2026 14:03:07 +0100",
        ] {
            assert_eq!(read(text), Ok(NOW), "{text}");
        }
        for text in [
            "2026-12-26",
            "2026-12-26 14:03:07",
            "2026-12-26 14:03:07 CET",
            "14:03 +01:00",
            "yesterday 14:03 UTC",
            "Dec 26 14:03:07 UTC",
        ] {
            assert_eq!(read(text), Err("no zone".to_owned()), "{text}");
        }
    }

    #[test]
    fn times_at_the_edges_of_the_calendar_are_exact() {
        let shown = |text| read(text, &zone(), NOW).map(|time| show_in(&zone(), time));
        for (text, expected) in [
            ("2026-03-29 02:00", "2026-03-29 03:00:00 +02:00"),
            ("2026-03-29 03:00", "2026-03-29 03:00:00 +02:00"),
            ("2026-10-25 01:59:59", "2026-10-25 01:59:59 +02:00"),
            ("2026-10-25 02:30 CEST", "2026-10-25 02:30:00 +02:00"),
            ("2026-10-25 02:30 CET", "2026-10-25 02:30:00 +01:00"),
            ("2026-10-25 03:00:01", "2026-10-25 03:00:01 +01:00"),
            ("2016-12-31 23:59:60.5Z", "2017-01-01 01:00:00.500 +01:00"),
            ("2:03:07.1239999999 pm", "2026-12-26 14:03:07.123 +01:00"),
            ("Tuesday 1 September 9:05", "2026-09-01 09:05:00 +02:00"),
            ("1969-12-31", "1970-01-01 01:00:00 +01:00"),
            ("9999-12-31 23:59", "9999-12-31 23:59:00 +01:00"),
        ] {
            assert_eq!(shown(text).as_deref(), Ok(expected), "{text}");
        }
        for (text, cause) in [
            ("2026-03-29 02:00:01", "does not exist"),
            ("2026-10-25 02:00", "occurs twice"),
            (
                "2026-10-25 02:30",
                r#"02:30:00 +02:00" or "2026-10-25 02:30:00 +01:00"#,
            ),
            ("2026-10-25 03:00", "occurs twice"),
        ] {
            assert!(shown(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn times_are_read_as_people_and_programs_write_them() {
        for (text, before_s) in [
            ("2026-12-26 14:03:07", 0),
            (" 2026-12-26T14:03:07\r", 0),
            ("2026/12/26  14:03", 7),
            ("2026-12-26T13:03:07Z", 0),
            ("2026-12-26 13:03:07.000 UTC", 0),
            ("2026-12-26 08:03:07-05", 0),
            ("2026-12-26 18:33:07 +05:30", 0),
            ("2026-12-26 14:03:07 +0100 CET", 0),
            ("2026-12-26", 50_587),
            ("14:03", 7),
            ("Yesterday 14:03:07", 86_400),
            ("Sat Dec 26 13:03:07 UTC 2026", 0),
            ("Sat, 26 Dec 2026 14:03:07 +0100", 0),
            ("Dec 26 14:03:07", 0),
            ("Sat 2026-12-26 13:03:07 UTC", 0),
            ("14:03:07,000", 0),
            ("now", 0),
            ("“10 minutes ago”", 600),
            ("1h30m ago", 5_400),
            ("1 day, 2 hours and 3s ago", 93_603),
            ("an hour ago", 3_600),
            ("1.5 hours ago", 5_400),
            ("@1798290180", 7),
            ("1798290180", 7),
            ("1798290180.000", 7),
            ("1798290180000", 7),
            ("Sat Dec 26 14:03:07 CET 2026", 0),
            ("Sat Dec 26 02:03:07 PM CET 2026", 0),
            ("Sat 26 Dec 2026 03:03:07 PM CEST", 0),
            ("2:03 pm", 7),
            ("12:03:07PM", 7_200),
            ("12:03:07 AM", 50_400),
            ("21:03:07 UTC+8", 0),
            ("9:33:07 GMT-3:30", 0),
            ("2026-12-26 21:03:07 +0800 +08", 0),
            (
                "Sat Dec 26 2026 14:03:07 GMT+0100 (Central European Standard Time)",
                0,
            ),
        ] {
            assert_eq!(
                read(text, &zone(), NOW),
                Ok(NOW - before_s * 1_000),
                "{text}"
            );
        }
        assert_eq!(show_in(&zone(), NOW + 50), "2026-12-26 14:03:07.050 +01:00");
    }

    #[test]
    fn a_time_that_could_mean_two_things_is_refused() {
        for text in [
            "",
            "10",
            "10m",
            "ago",
            "-5 minutes ago",
            "26-12-26 14:03",
            "12/11/2026",
            "2026-02-30",
            "14:03 am",
            "20261226",
            "20261226140307",
            "14:03 UTC+25",
            "14:03 8",
            "Monday 14:03",
            "2026-12-26 14:03:07 CST",
            "2026-12-26 14:03:77",
            "2026-12-26 24:03",
            "2 months ago",
            "14:03 +01:00 pm",
        ] {
            assert!(read(text, &zone(), NOW).is_err(), "{text}");
        }
    }

    #[test]
    fn changed_times_are_printed_as_they_are_read() {
        let samples: [&[u8]; 3] = [
            b"2026-12-26T14:03:07.5 +01:00",
            b"1 day, 2h and 3s ago",
            b"yesterday 14:03",
        ];
        fuzz::target("backup-time", &samples, |bytes| {
            if let Ok(time) = read(&String::from_utf8_lossy(bytes), &zone(), NOW)
                && time < 2 * NOW
            {
                assert_eq!(read(&show_in(&zone(), time), &zone(), 0), Ok(time));
            }
        });
    }
}

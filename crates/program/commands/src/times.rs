//! Reads times as people type them, and prints them with their zone. Times are milliseconds since 1970.

mod zone_names;

use chrono::{
    DateTime, Datelike as _, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveDateTime,
    NaiveTime, TimeZone,
};

const FORMS: &str = r#"expected a form such as "2026-12-26 14:03:07", "2026-12-26 14:03:07 +01:00", "14:03", "yesterday 14:03" or "10 minutes ago""#;

/// Formats a time in the local zone, in a form that [`read`] accepts and parses to the same time.
pub(crate) fn show(time_ms: u64) -> String {
    show_in(&Local, time_ms)
}

fn show_in(zone: &impl TimeZone, time_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(time_ms as i64).unwrap_or_default();
    let time = time.with_timezone(zone).fixed_offset();
    time.format("%Y-%m-%d %H:%M:%S%.f %:z").to_string()
}

pub(crate) fn now() -> u64 {
    Local::now().timestamp_millis().max(0) as u64
}

/// Parses a time. One without a zone is taken to be in `zone`.
pub(crate) fn read(typed: &str, zone: &impl TimeZone, now_ms: u64) -> Result<u64, String> {
    read_in(typed, zone, &zone_names::local_rule(), now_ms)
}

/// `rule` supplies the abbreviations of `zone`.
fn read_in(typed: &str, zone: &impl TimeZone, rule: &str, now_ms: u64) -> Result<u64, String> {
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

    let now = DateTime::from_timestamp_millis(now_ms as i64).unwrap_or_default();
    let today = now.with_timezone(zone).date_naive();
    let text = reordered(&text, today.year())
        .unwrap_or(text)
        .replace(',', ".");
    let (naive, rest) = calendar(&text, today).ok_or_else(unknown)?;
    let time = match rest.trim() {
        "" => zone
            .from_local_datetime(&naive)
            .map(|time| time.timestamp_millis()),
        rest => {
            let offset = offset_of(rest).or_else(|| zone_names::offset(rule, rest));
            let offset = offset.ok_or_else(|| {
                format!("unknown time zone {rest:?}: expected UTC, the local zone's abbreviation, or an offset such as +01:00")
            })?;
            offset
                .from_local_datetime(&naive)
                .map(|time| time.timestamp_millis())
        }
    };

    let clamped = |time: i64| time.max(0) as u64;
    match time {
        MappedLocalTime::Single(time) => Ok(clamped(time)),
        MappedLocalTime::Ambiguous(one, other) => {
            let [one, other] = [one, other].map(|time| show_in(zone, clamped(time)));
            Err(format!(
                "{naive} occurs twice, because daylight saving time ends; use {one:?} or {other:?}"
            ))
        }
        MappedLocalTime::None => Err(format!(
            "{naive} does not exist in the local time zone, because daylight saving time begins"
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
fn reordered(text: &str, mut year: i32) -> Option<String> {
    let (mut month, mut day, mut time, mut zone) = (None, None, None, Vec::new());
    for word in text.split(' ').map(|word| word.trim_end_matches(',')) {
        let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
        match word.len() {
            1 | 2 if is_number && day.is_none() => day = Some(word),
            4 if is_number => year = word.parse().ok()?,
            _ if word.contains(':') && time.is_none() => time = Some(word),
            _ if word.parse::<chrono::Weekday>().is_ok() => {}
            _ => match word.parse::<chrono::Month>() {
                Ok(name) => month = Some(name.number_from_month()),
                Err(_) => zone.push(word),
            },
        }
    }
    Some(format!(
        "{year:04}-{}-{} {} {}",
        month?,
        day?,
        time?,
        zone.join(" ")
    ))
}

/// Parses the date and time at the start of `text`, and returns them with the remaining text.
fn calendar(text: &str, today: NaiveDate) -> Option<(NaiveDateTime, &str)> {
    // systemd puts the day of the week first.
    let named = text.split_once(' ').filter(|(day, rest)| {
        day.parse::<chrono::Weekday>().is_ok()
            && NaiveDate::parse_and_remainder(rest, "%Y-%m-%d").is_ok()
    });
    let text = named.map_or(text, |(_, rest)| rest);

    let dated = ["%Y-%m-%d", "%Y/%m/%d"].iter().find_map(|form| {
        let has_century = text.bytes().take_while(u8::is_ascii_digit).count() == 4;
        NaiveDate::parse_and_remainder(text, form)
            .ok()
            .filter(|_| has_century)
    });
    let dated = dated
        .or_else(|| Some((today.pred_opt()?, text.strip_prefix("yesterday")?)))
        .or_else(|| Some((today, text.strip_prefix("today")?)));

    let (date, rest) = dated.unwrap_or((today, text));
    if rest.is_empty() {
        return dated.map(|_| (date.and_time(NaiveTime::MIN), rest));
    }
    let rest = rest.trim_start_matches(['t', ' ', '_']);
    let mut forms = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"].iter();
    let (time, rest) = forms.find_map(|form| NaiveTime::parse_and_remainder(rest, form).ok())?;
    (!rest.starts_with([':', '.'])).then_some((date.and_time(time), rest))
}

fn offset_of(text: &str) -> Option<FixedOffset> {
    // Go and JavaScript print the zone's name after the offset.
    let named = text.split_once(' ').filter(|(offset, name)| {
        let is_word = name.len() > 2 && name.bytes().all(|b| b.is_ascii_alphabetic());
        is_word || name.starts_with('(') || offset.starts_with(name)
    });
    let text = named.map_or(text, |(offset, _)| offset).replace('−', "-");
    let offset = text.strip_prefix("utc").or(text.strip_prefix("gmt"));
    match offset.unwrap_or(&text).trim_start() {
        "" | "z" => FixedOffset::east_opt(0),
        offset if offset.starts_with(['+', '-']) => {
            FixedOffset::east_opt(zone_names::seconds(offset)?)
        }
        _ => None,
    }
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

    fn zone() -> FixedOffset {
        FixedOffset::east_opt(3_600).unwrap()
    }

    /// Independent of the machine's zone.
    fn read(typed: &str, zone: &FixedOffset, now_ms: u64) -> Result<u64, String> {
        read_in(typed, zone, "CET-1CEST,M3.5.0,M10.5.0/3", now_ms)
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
            assert_eq!(read_in(text, &zone(), rule, NOW), Ok(NOW), "{text}");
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
            let _ = zone_names::offset(&String::from_utf8_lossy(bytes), "cest");
            if let Ok(time) = read(&String::from_utf8_lossy(bytes), &zone(), NOW)
                && time < 2 * NOW
            {
                assert_eq!(read(&show_in(&zone(), time), &zone(), 0), Ok(time));
            }
        });
    }
}

//! Abbreviations of the local time zone, which `chrono` does not expose. Those of other zones are
//! ambiguous: CST is used in Chicago, Havana and Shanghai.

use std::env;
use std::path::Path;

use chrono::FixedOffset;

/// The local zone as a POSIX rule, such as `CET-1CEST,M3.5.0,M10.5.0/3`. That is either `TZ` itself
/// or the last line of the zone's file.
pub(super) fn local_rule() -> String {
    let zone = env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    let file = Path::new("/usr/share/zoneinfo").join(zone.trim_start_matches(':'));
    machine::text_file::read(file).map_or(zone, |bytes| {
        String::from_utf8_lossy(&bytes)
            .lines()
            .last()
            .unwrap_or_default()
            .to_owned()
    })
}

/// The offset of `name`, if `rule` uses that name for standard or daylight saving time.
pub(super) fn offset(rule: &str, name: &str) -> Option<FixedOffset> {
    let (standard, west, rest) = split(rule.split(',').next()?);
    let west = seconds(west)?;
    let west = match split(rest) {
        _ if standard.eq_ignore_ascii_case(name) => west,
        (daylight, ..) if !daylight.eq_ignore_ascii_case(name) => return None,
        (_, "", _) => west - 3_600,
        (_, west, _) => seconds(west)?,
    };
    FixedOffset::west_opt(west)
}

/// Returns a name, its offset and the remaining text.
fn split(text: &str) -> (&str, &str, &str) {
    let (name, rest) = text.split_at(
        text.find(|c: char| !c.is_alphabetic())
            .unwrap_or(text.len()),
    );
    let (offset, rest) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
    (name, offset, rest)
}

/// Parses `8`, `-05`, `+5:30` or `+0530`.
pub(super) fn seconds(text: &str) -> Option<i32> {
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

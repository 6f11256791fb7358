//! Finds the local time zone, and the offsets of its abbreviations.
//!
//! jiff's own search is unused. It reports a machine without a zone, which means UTC, like one
//! whose zone is unreadable, and it fails for `TZ=Etc/UTC` in an image without zone files.

use std::env;
use std::path::Path;
use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use machine::text_file;

const ZONE_DIRECTORIES: [&str; 4] = [
    "usr/share/zoneinfo",
    "share/zoneinfo",
    "etc/zoneinfo",
    "usr/share/lib/zoneinfo",
];

/// Zones that need no file. Each also exists below `Etc/`.
const UTC_NAMES: [&str; 6] = ["UTC", "UCT", "GMT", "Greenwich", "Universal", "Zulu"];

/// The local zone, or the reason why it is unknown.
pub(super) fn local() -> Result<&'static TimeZone, &'static str> {
    static LOCAL: LazyLock<Result<TimeZone, String>> = LazyLock::new(|| {
        let variable = env::var_os("TZ").map(|value| value.to_string_lossy().into_owned());
        find(Path::new("/"), variable.as_deref())
    });
    LOCAL.as_ref().map_err(String::as_str)
}

/// The zone of the machine whose files are below `root`. `variable` is the value of `TZ`.
fn find(root: &Path, variable: Option<&str>) -> Result<TimeZone, String> {
    let unknown = |source: &str| {
        format!(
            r#"cannot load the time zone of {source}; give the date and the offset, as in "2026-12-26 14:03:07 +01:00""#
        )
    };

    match variable {
        Some("") => Ok(TimeZone::UTC),
        None | Some(":" | "localtime" | "/etc/localtime" | ":/etc/localtime") => {
            if let Ok(bytes) = text_file::read(root.join("etc/localtime")) {
                return TimeZone::tzif("Local", &bytes).map_err(|_| unknown("/etc/localtime"));
            }
            let name = text_file::read(root.join("etc/timezone")).unwrap_or_default();
            Ok(named(root, text_file::decode(&name).trim()).unwrap_or(TimeZone::UTC))
        }
        Some(value) => named(root, value.strip_prefix(':').unwrap_or(value))
            .or_else(|| TimeZone::posix(value.trim()).ok())
            .ok_or_else(|| unknown(&format!("TZ={value:?}"))),
    }
}

/// Loads a zone by its name or absolute path.
fn named(root: &Path, name: &str) -> Option<TimeZone> {
    if UTC_NAMES.contains(&name.strip_prefix("Etc/").unwrap_or(name)) {
        return Some(TimeZone::UTC);
    }
    let read = |directory| text_file::read(root.join(directory).join(name)).ok();
    TimeZone::tzif(name, &ZONE_DIRECTORIES.into_iter().find_map(read)?).ok()
}

/// The offset in seconds, if `zone` uses `name` for standard or daylight saving time. Abbreviations
/// of other zones are ambiguous: CST is used in Chicago, Havana and Shanghai.
pub(super) fn offset_named(zone: &TimeZone, name: &str) -> Option<i32> {
    // In 2200, only the zone's final rule applies. Former abbreviations are ambiguous, too.
    let start = Timestamp::constant(7_258_118_400, 0);
    let next = zone
        .following(start)
        .next()
        .map(|change| change.timestamp());
    let mut periods = [start]
        .into_iter()
        .chain(next)
        .map(|time| zone.to_offset_info(time));
    let period = periods.find(|period| period.abbreviation().eq_ignore_ascii_case(name))?;
    Some(period.offset().seconds())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A zone file (RFC 8536, version 1) with one fixed offset.
    fn zone_file(hours: i32) -> Vec<u8> {
        let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let offset = (hours * 3_600).to_be_bytes();
        [&b"TZif"[..], &[0; 16], &counts, &offset, b"\0\0ABC\0"].concat()
    }

    #[test]
    fn a_zone_that_cannot_be_loaded_is_never_replaced_by_another() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, bytes: &[u8]| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            path
        };
        let hours = |variable: Option<&str>| {
            let zone = find(root.path(), variable).ok()?;
            Some(zone.to_offset(Timestamp::UNIX_EPOCH).seconds() / 3_600)
        };

        // The image has no zone files.
        assert_eq!(hours(None), Some(0));
        for value in ["", "UTC", "Etc/UTC", ":/etc/localtime"] {
            assert_eq!(hours(Some(value)), Some(0), "{value}");
        }
        assert_eq!(hours(Some("CST-8")), Some(8));
        assert_eq!(hours(Some("Asia/Shanghai")), None);
        assert_eq!(hours(write("mounted", &zone_file(5)).to_str()), Some(5));

        write("usr/share/zoneinfo/Asia/Shanghai", &zone_file(8));
        assert_eq!(hours(Some("Asia/Shanghai")), Some(8));
        assert_eq!(hours(Some(":Asia/Shanghai")), Some(8));
        write("etc/timezone", b"Asia/Shanghai\n");
        assert_eq!(hours(None), Some(8));

        write("etc/localtime", &zone_file(-6));
        assert_eq!(hours(None), Some(-6));
        assert_eq!(hours(Some("")), Some(0));
        assert_eq!(hours(Some("Asia/Shangai")), None);
        write("etc/localtime", b"damaged");
        assert_eq!(hours(None), None);
    }
}

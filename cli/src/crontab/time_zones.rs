//! Resolves the names of time zones, and finds the zone that another cron would use on this machine.

use std::path::Path;

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};

/// Returns the canonical spelling of an IANA zone name, if the host's or the bundled zone database has the zone.
pub(super) fn iana_name(name: &str) -> Option<String> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()?;
    // `localtime` is refused, because it means the host's zone, which may differ between replicas.
    zone.iana_name().filter(|name| *name != "localtime").map(str::to_owned)
}

/// Whether `zone` means UTC. It may be the value of a variable such as `TZ`, or the path of a zone file.
pub(super) fn is_utc(zone: &str) -> bool {
    let zone = without_path(zone).trim_start_matches("Etc/");
    ["", "UTC", "UTC0", "UCT", "GMT", "GMT0", "Universal", "Zulu"].iter().any(|utc| utc.eq_ignore_ascii_case(zone))
}

pub(super) fn without_path(zone: &str) -> &str {
    zone.trim_start_matches(':').rsplit("zoneinfo/").next().unwrap_or_default()
}

/// Returns the variable or file that sets this process's time zone, and the zone. Returns `None` if the zone is UTC.
pub(super) fn of_process() -> Option<(&'static str, String)> {
    let variable = |name| std::env::var(name).ok().filter(|zone| !zone.contains("localtime"));
    let cron_tz = variable("CRON_TZ").filter(|zone| !zone.is_empty());

    let (source, zone) = match (cron_tz, variable("TZ")) {
        (Some(zone), _) => ("CRON_TZ of this process", zone),
        (None, Some(zone)) => ("TZ of this process", zone),
        (None, None) => of_machine(Path::new("/etc"), Timestamp::now())?,
    };
    if is_utc(&zone) { None } else { Some((source, zone)) }
}

/// Finds the machine's zone from the files in `etc`.
///
/// The name of the zone is not enough. Containers often mount the host's zone file at `/etc/localtime`. If that path is
/// a link, the mount replaces the link's target, which is still named UTC. So the file's content is checked too.
fn of_machine(etc: &Path, now: Timestamp) -> Option<(&'static str, String)> {
    let other_than_utc = |zone: &str| {
        let zone = zone.trim();
        if is_utc(zone) { None } else { Some(zone.to_owned()) }
    };
    let linked = std::fs::read_link(etc.join("localtime")).ok().and_then(|path| other_than_utc(path.to_str()?));
    let written = std::fs::read_to_string(etc.join("timezone")).ok().and_then(|zone| other_than_utc(&zone));

    let content = std::fs::read(etc.join("localtime")).ok().and_then(|bytes| TimeZone::tzif("localtime", &bytes).ok());
    // All four seasons are checked, because a zone such as London equals UTC only in winter.
    let seasons = (0..4).filter_map(|season| now.checked_add(SignedDuration::from_hours(season * 91 * 24)).ok());
    let offset = content.and_then(|zone| seasons.map(|at| zone.to_offset(at)).find(|offset| *offset != Offset::UTC));

    match (linked, written, offset) {
        (Some(zone), ..) => Some(("/etc/localtime", zone)),
        (None, Some(zone), _) => Some(("/etc/timezone", zone)),
        (None, None, offset) => Some(("/etc/localtime", format!("UTC{}", offset?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a zone file, in version 1 of the format, for a zone that is always `offset` seconds ahead of UTC.
    fn tzif(offset: i32) -> Vec<u8> {
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        [b"TZif".as_slice(), &[0; 16], &counts, &offset.to_be_bytes(), &[0, 0], b"ABC\0"].concat()
    }

    #[test]
    fn zone_of_the_machine_is_found_however_it_was_set() {
        let etc = tempfile::tempdir().unwrap();
        let path = |name| etc.path().join(name);
        let found = || of_machine(etc.path(), Timestamp::UNIX_EPOCH);
        assert_eq!(found(), None);

        std::fs::write(path("localtime"), tzif(9 * 3_600)).unwrap();
        assert_eq!(found(), Some(("/etc/localtime", "UTC+09".to_owned())), "a copy, or a mount");

        std::fs::create_dir(path("zoneinfo")).unwrap();
        std::fs::rename(path("localtime"), path("zoneinfo/UTC")).unwrap();
        std::os::unix::fs::symlink(path("zoneinfo/UTC"), path("localtime")).unwrap();
        assert_eq!(found(), Some(("/etc/localtime", "UTC+09".to_owned())), "a mount on a link");

        std::fs::write(path("zoneinfo/UTC"), tzif(0)).unwrap();
        std::fs::write(path("timezone"), "Etc/UTC\n").unwrap();
        assert_eq!(found(), None);
        std::fs::write(path("timezone"), "Asia/Tokyo\n").unwrap();
        assert_eq!(found(), Some(("/etc/timezone", "Asia/Tokyo".to_owned())));
    }
}

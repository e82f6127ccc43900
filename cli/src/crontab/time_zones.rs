//! The names of time zones, and the zone that another cron would follow on this machine.

use std::path::Path;

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};

/// The usual spelling of an IANA name that the host or this program knows.
pub(super) fn iana_name(name: &str) -> Option<String> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()?;
    // That one is the host's zone, in which replicas may differ.
    zone.iana_name().filter(|name| *name != "localtime").map(str::to_owned)
}

/// Whether this value of a variable, or this path, names UTC.
pub(super) fn is_utc(zone: &str) -> bool {
    let zone = without_path(zone).trim_start_matches("Etc/");
    ["", "UTC", "UTC0", "UCT", "GMT", "GMT0", "Universal", "Zulu"].iter().any(|utc| utc.eq_ignore_ascii_case(zone))
}

pub(super) fn without_path(zone: &str) -> &str {
    zone.trim_start_matches(':').rsplit("zoneinfo/").next().unwrap_or_default()
}

/// What sets a zone other than UTC for this process, and which one.
pub(super) fn of_process() -> Option<(&'static str, String)> {
    let variable = |name| std::env::var(name).ok().filter(|zone| !zone.contains("localtime"));
    match (variable("CRON_TZ").filter(|zone| !zone.is_empty()), variable("TZ")) {
        (Some(zone), _) => Some(("CRON_TZ of this process", zone)),
        (None, Some(zone)) => Some(("TZ of this process", zone)),
        (None, None) => of_machine(Path::new("/etc"), Timestamp::now()),
    }
    .filter(|(_, zone)| !is_utc(zone))
}

/// Containers often mount the host's file at `/etc/localtime`. If that is a link, the mount replaces its target, which
/// keeps the name of UTC. So the content decides, and a name is only a help.
fn of_machine(etc: &Path, now: Timestamp) -> Option<(&'static str, String)> {
    let other_than_utc = |zone: &str| Some(zone.trim().to_owned()).filter(|zone| !is_utc(zone));
    let linked = std::fs::read_link(etc.join("localtime")).ok().and_then(|path| other_than_utc(path.to_str()?));
    let written = std::fs::read_to_string(etc.join("timezone")).ok().and_then(|zone| other_than_utc(&zone));
    let content = std::fs::read(etc.join("localtime")).ok().and_then(|bytes| TimeZone::tzif("localtime", &bytes).ok());
    // London has the time of UTC in winter.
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

    /// A zone that is always so many seconds ahead, in version 1 of the format.
    fn tzif(offset: i32) -> Vec<u8> {
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        [b"TZif".as_slice(), &[0; 16], &counts, &offset.to_be_bytes(), &[0, 0], b"ABC\0"].concat()
    }

    #[test]
    fn zone_of_the_machine_is_found_however_it_was_set() {
        let etc = tempfile::tempdir().unwrap();
        let (path, found) = (|name| etc.path().join(name), || of_machine(etc.path(), Timestamp::UNIX_EPOCH));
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

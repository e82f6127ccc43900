//! Resolves the names of time zones, and finds the zones in which another cron would read a crontab's times.

use std::path::Path;

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};

/// A zone other than UTC that the author of a job without `CRON_TZ` may have meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CompetingZone {
    /// The variable or file that sets the zone.
    pub(super) source: String,
    pub(super) zone: String,
}

impl CompetingZone {
    /// The zone of a variable such as `TZ`, unless that zone is UTC in all seasons.
    pub(super) fn of_variable(source: String, value: &str) -> Option<Self> {
        // Docker's files of variables keep quotes, as in `TZ="UTC"`.
        let value = value.trim().trim_matches(['"', '\'']);

        // That file has the machine's zone, which `of_process` finds.
        if value.contains("localtime") || is_utc(value) {
            return None;
        }
        Some(Self { source, zone: without_path(value).to_owned() })
    }

    /// The zone of this process, unless that zone is UTC in all seasons.
    pub(super) fn of_process() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|zone| !zone.contains("localtime"));
        let cron_tz = variable("CRON_TZ").filter(|zone| !zone.is_empty());

        match (cron_tz, variable("TZ")) {
            (Some(zone), _) => Self::of_variable("CRON_TZ of this process".to_owned(), &zone),
            (None, Some(zone)) => Self::of_variable("TZ of this process".to_owned(), &zone),
            (None, None) => {
                let (source, zone) = of_machine(Path::new("/etc"))?;
                Some(Self { source: source.to_owned(), zone })
            }
        }
    }

    /// The message for a job whose times could be meant in this zone or in UTC.
    pub(super) fn ambiguity(&self) -> String {
        let Self { source, zone } = self;
        let name = iana_name(zone).unwrap_or_else(|| "Area/City".to_owned());
        format!(
            "the zone of these times is ambiguous, because {source} is {zone:.80}: above this line, write \
             CRON_TZ={name} for local time, or CRON_TZ=UTC"
        )
    }
}

/// Returns the canonical spelling of an IANA zone name, if the host's or the bundled zone database has the zone.
pub(super) fn iana_name(name: &str) -> Option<String> {
    // `localtime` is refused, because it means the host's zone, which may differ between replicas.
    named_zone(name)?.iana_name().filter(|name| *name != "localtime").map(str::to_owned)
}

fn named_zone(name: &str) -> Option<TimeZone> {
    TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()
}

/// Whether the value of a variable such as `TZ` means UTC in all seasons. The value may be a zone's name, the path of
/// its file, or a rule such as `JST-9`. An unknown value does not count as UTC, because it may be a misspelt zone.
fn is_utc(value: &str) -> bool {
    let name = without_path(value);
    if name.is_empty() || name.eq_ignore_ascii_case("Z") {
        return true;
    }

    let zone = named_zone(name).or_else(|| TimeZone::posix(name).ok());
    zone.is_some_and(|zone| offset_other_than_utc(&zone).is_none())
}

/// All four seasons are checked, because a zone such as London equals UTC only in winter.
fn offset_other_than_utc(zone: &TimeZone) -> Option<Offset> {
    let now = Timestamp::now();
    let seasons = (0..4).filter_map(|season| now.checked_add(SignedDuration::from_hours(season * 91 * 24)).ok());
    seasons.map(|at| zone.to_offset(at)).find(|offset| *offset != Offset::UTC)
}

fn without_path(zone: &str) -> &str {
    let name = zone.trim_start_matches(':').rsplit("zoneinfo/").next().unwrap_or_default();
    name.trim_start_matches("posix/").trim_start_matches("right/")
}

/// Finds the machine's zone from the files in `etc`, and returns the file and the zone. `None` if the zone is UTC.
///
/// The name of the zone is not enough. Containers often mount the host's zone file at `/etc/localtime`. If that path is
/// a link, the mount replaces the link's target, which is still named UTC. So the file's content is checked too.
fn of_machine(etc: &Path) -> Option<(&'static str, String)> {
    let other_than_utc = |zone: &str| iana_name(without_path(zone.trim())).filter(|name| !is_utc(name));
    let linked = std::fs::read_link(etc.join("localtime")).ok().and_then(|path| other_than_utc(path.to_str()?));
    let written = std::fs::read_to_string(etc.join("timezone")).ok().and_then(|zone| other_than_utc(&zone));

    let content = std::fs::read(etc.join("localtime")).ok().and_then(|bytes| TimeZone::tzif("localtime", &bytes).ok());
    let offset = content.as_ref().and_then(offset_other_than_utc);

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
        let found = || of_machine(etc.path());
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

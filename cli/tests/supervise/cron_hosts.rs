//! A crontab on real hosts, with their scripts, limits and time zones.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Place, descendants, finish, wait_until};
use serde_json::json;

use crate::cron_support::{UNTIL_GO, start_cron};
use crate::support::{command_line, parse_pid, through_shell};

const CRON: &str = "cron --name e crontab";

/// Scripts use `pgrep -f "$0"` to find out whether they are already running. That search must not find the script's
/// parent, which is a guard process of `dynamo-elector`.
#[test]
fn only_the_command_has_the_command_in_its_arguments() {
    let (place, cron) = start_cron("@every 1s exec sh backup-script 'two words' ''", &[]);
    place.write("backup-script", &format!("env > variables; echo \"$$ $# $1\" >> log; {UNTIL_GO}"));
    let line = place.wait_for_line("log", " 2 two words");
    let script = parse_pid(line.split(' ').next().unwrap());

    // A forked child of the script has the script's arguments until it executes `sleep`. So the test checks only the
    // processes of `dynamo-elector` itself, which are started as `/proc/self/exe`.
    for arguments in descendants(cron.pid()).into_iter().map(command_line) {
        if arguments.contains("/proc/self/exe") {
            assert_lacks(arguments, "backup-script");
        }
    }
    assert_contains(command_line(script), "backup-script");
    assert_lacks(place.lines("variables").concat(), "backup-script");
}

/// A zone in version 1 of the TZif format, with one offset and no transitions.
fn zone_file(offset_seconds: i32) -> Vec<u8> {
    let version_and_padding = [0; 16];
    let abbreviation = b"ABC\0";
    // The last two counts are the number of offsets and the length of the abbreviation.
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let dst_flag_and_abbreviation_index = [0, 0];

    let header = [b"TZif".as_slice(), &version_and_padding, &counts].concat();
    [header.as_slice(), &offset_seconds.to_be_bytes(), &dst_flag_and_abbreviation_index, abbreviation].concat()
}

#[test]
fn newer_zone_data_wins_and_a_missing_zone_falls_back() {
    const OLDER_THAN_BUILT_IN: &str = "2020a";
    const NEWER_THAN_BUILT_IN: &str = "2999a";
    // The host knows only Tokyo, and says that Tokyo is three hours ahead of UTC instead of nine.
    let place = Place::new();
    std::fs::create_dir_all(place.path().join("zones/Asia")).unwrap();
    std::fs::write(place.path().join("zones/Asia/Tokyo"), zone_file(3 * 3_600)).unwrap();

    for (zone, host_version, offset, utc) in [
        ("Asia/Tokyo", OLDER_THAN_BUILT_IN, "+09:00", "03:00:00"),
        ("Asia/Tokyo", NEWER_THAN_BUILT_IN, "+03:00", "09:00:00"),
        ("Europe/Berlin", NEWER_THAN_BUILT_IN, "+01:00", "11:00:00"),
    ] {
        place.write("zones/tzdata.zi", &format!("# version {host_version}\n"));
        place.write("crontab", &format!("CRON_TZ={zone}\n0 12 * * * true"));
        let mut dry_run = place.command("cron crontab --dry-run --json --from 2027-01-01");
        dry_run.env("TZDIR", place.path().join("zones"));

        let report = finish(dry_run).ok().json();

        let noon = json!({ "local": format!("2027-01-01T12:00:00{offset}"), "utc": format!("2027-01-01T{utc}Z") });
        assert_eq!(report["jobs"][0]["next"][0], noon, "{zone} with the host's version {host_version}");
    }
}

#[test]
fn no_spare_starts_under_a_tight_limit_on_processes() {
    const JOBS: usize = 8;
    let place = Place::new();
    // A job logs 1 if `cron` started the job's parent process in advance, before the job was due. Otherwise it logs 0.
    let line = |job| format!("@every 1s echo $(grep -c 'is_parked.:true' /proc/$PPID/cmdline) >> log # {job}\n");
    place.write("crontab", &(0..JOBS).map(line).collect::<String>());

    // The limit is 500 above the number of threads on the machine, so `cron` can start processes even if all those
    // threads belong to this user.
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    let threads: u32 = load.split([' ', '/']).nth(4).unwrap().parse().unwrap();
    let limit = threads + 500;
    let script = format!(r#"ulimit -u {limit} 2> /dev/null || ulimit -p {limit}; exec "$@""#);
    let _cron = place.logged(through_shell(&place, &script, &place.command(CRON)));

    wait_until("four runs per job", || place.lines("log").len() >= 4 * JOBS);
    let runs_with_spare = place.lines("log").iter().filter(|line| *line != "0").count();
    assert_eq!(runs_with_spare, 0);
}

/// `cron` refuses `@reboot`, and its error message has a line of shell to use instead.
#[test]
fn advice_for_reboot_works_for_a_long_command() {
    let place = Place::new();
    place.write("crontab", "@reboot sh warm-up");
    place.write("warm-up", &format!("{UNTIL_GO}; echo done >> warm"));
    let error = place.run("cron crontab --dry-run").ends_with(1).stdout;
    let advice = error.split('`').nth(1).unwrap_or_else(|| panic!("the error has no line to follow: {error}"));

    let script = advice.replace("COMMAND", "sh warm-up").replace("dynamo-elector cron ...", r#""$@""#);
    place.write("crontab", "@every 1s echo >> ticks");
    let _cron = place.logged(through_shell(&place, &script, &place.command(CRON)));

    wait_until("runs during the long command", || place.lines("ticks").len() > 2);
    place.write("go", "");
    place.wait_for_line("warm", "done");
}

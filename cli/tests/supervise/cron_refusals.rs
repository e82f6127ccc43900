//! `cron` refuses a crontab whose jobs would run at times, or with options, that its author may not have meant.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, Running, exit, finish, wait_until};
use rustix::process::Signal;

use crate::support::has_file;

const ADVICE: &str = "write CRON_TZ=Asia/Tokyo";

fn start_with_variable(crontab: &str, variable: &str, zone: &str) -> (Place, Running) {
    let place = Place::new();
    place.write("crontab", crontab);
    let mut command = place.command("cron crontab --name e");
    command.env(variable, zone);
    let cron = place.logged(command);
    (place, cron)
}

#[track_caller]
fn assert_refused(crontab: &str, line: usize, cure: &str) {
    let (place, mut cron) = start_with_variable(crontab, "TZ", "UTC");

    assert_contains(place.run("cron crontab --dry-run").ends_with(1).stdout, cure);
    assert_eq!(cron.code(), exit::OWN_ERROR);
    assert_contains(place.wait_for_line("output", &format!("crontab:{line}: ")), cure);
}

#[test]
fn job_below_the_variable_tz_is_refused() {
    assert_refused("TZ=Asia/Tokyo\n0 2 * * * true", 2, ADVICE);
}

#[test]
fn zone_below_the_last_job_is_refused() {
    assert_refused("0 2 * * * true\nCRON_TZ=Asia/Tokyo", 1, ADVICE);
}

#[test]
fn job_that_is_commented_out_below_its_options_is_refused() {
    for comment in ["# 0 2 * * * ./bill", "# paused by Bob: 0 2 * * * exec /opt/bill", "# @reboot bill"] {
        let _case = case!(comment);
        assert_refused(&format!("#: name=bill\n{comment}\n@hourly true"), 2, "write ##:");
    }
}

#[test]
fn options_after_a_command_are_refused() {
    assert_refused("@hourly true #: delivery=at-least-once", 1, "on a `#:` line above");
}

#[test]
fn zone_of_the_process_refuses_a_start_and_warns_in_a_dry_run() {
    for variable in ["TZ", "CRON_TZ"] {
        let _case = case!(variable);
        let (place, mut cron) = start_with_variable("0 2 * * * true", variable, "Asia/Tokyo");
        let mut dry_run = place.command("cron crontab --dry-run");
        dry_run.env(variable, "Asia/Tokyo");

        let report = finish(dry_run).ok().stdout;
        assert_contains(&report, "T02:00:00Z");
        assert_contains(&report, ADVICE);

        assert_eq!(cron.code(), exit::OWN_ERROR);
        assert_contains(place.wait_for_line("output", "crontab:1: "), ADVICE);
    }
}

#[test]
fn ambiguous_reload_leaves_the_old_crontab_in_force() {
    let (place, cron) = start_with_variable("@every 1s : > ran", "TZ", "Asia/Tokyo");
    place.wait_for_line("output", "crontab loaded");

    place.write("crontab", "0 2 * * * true");
    cron.signal(Signal::USR2);

    place.wait_for_line("output", "stays in force");
    _ = std::fs::remove_file(place.path().join("ran"));
    wait_until("a run of the old job", || has_file(&place, "ran"));
}

#[test]
fn unambiguous_crontab_starts() {
    let remarks = "# 5 minutes after the backup has ended\n# * needs the VPN\n# timeout=30 was too short";
    for (zone, crontab) in [
        ("GMT", "0 2 * * * true"),
        ("UTC0", "TZ=GMT\n0 2 * * * true"),
        ("UTC", "0 2 * * * TZ=Asia/Tokyo date"),
        ("Asia/Tokyo", "TZ=Asia/Tokyo\n@hourly true\n*/5 * * * * date"),
        ("Asia/Tokyo", "CRON_TZ=UTC\n0 2 * * * true"),
        ("UTC", &format!("#: name=a\n{remarks}\n@hourly echo ' #: timeout=5m'")),
    ] {
        let _case = case!(zone, crontab);
        let (place, _cron) = start_with_variable(crontab, "TZ", zone);

        place.wait_for_line("output", "crontab loaded");
    }
}

#[test]
fn job_on_the_line_of_a_zone_or_a_shell_is_refused_and_not_quoted() {
    for setting in ["CRON_TZ=Asia/Tokyo", "TZ=Asia/Tokyo", "TZ=UTC", "tz=UTC", "CRON_TZ=", "SHELL=/bin/sh"] {
        let _case = case!(setting);
        let place = Place::new();
        place.write("crontab", &format!("{setting} 0 2 * * * PGPASSWORD=hunter2 ./dump\n@hourly true"));

        let report = place.run("cron crontab --dry-run").ends_with(1).stdout;

        assert_contains(&report, "its own line");
        assert_lacks(&report, "hunter2");
    }
}

#[test]
fn own_variable_in_lower_case_may_have_several_words() {
    let place = Place::new();
    place.write("crontab", "tz=Pacific Standard Time\n@hourly true");

    place.run("cron crontab --dry-run").ok();
}

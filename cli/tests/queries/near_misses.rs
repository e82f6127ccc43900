//! Given a slightly wrong command line, the program does what the user meant, or names the mistake and the right
//! command.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, exit, wait_until};

#[test]
fn is_leader_names_the_owner_when_it_is_given_the_id() {
    let place = Place::new();
    let _leader = place.supervise(&["--id", "web-1", "--lease", "1m"], "echo $ELECTION_OWNER >> owner; sleep 600");
    let owner = place.wait_for_line("owner", "");

    for id in ["web-1", "WEB-1", &format!("web-1 ({owner})")] {
        let _case = case!(id);
        let hint = place.run(&["is-leader", "e", "--owner", id]).ends_with(exit::NO).stderr;
        assert_contains(hint, &format!("The owner of e is {owner}"));
    }

    let on_follower = place.run("is-leader e --owner web-2").ends_with(exit::NO);
    assert_eq!(on_follower.stderr, "", "a follower's script must stay silent");
}

#[test]
fn verbs_for_elections_recognise_groups_and_semaphores() {
    let place = Place::new();
    place.run("lock pool --slots 3 -- true").ok();
    let _member = place.supervise(&["--shards", "1", "--rebalance-delay", "0"], "echo >> log; sleep 600");
    place.wait_for_line("log", "");

    for verb in ["status", "history", "pause -y", "resume", "hand-off", "unlock -y", "retire -y", "repair -y"] {
        let _case = case!(verb);
        assert_contains(place.run(&format!("{verb} pool")).ends_with(exit::NO).stderr, "`list 'pool/*'`");
        assert_contains(place.run(&format!("{verb} e")).ends_with(exit::NO).stderr, "`shards e pause SHARD...`");
    }
}

/// A table with the job `night`, which runs at 00:30 in Auckland from 1 to 3 June. In UTC, each run is on the day
/// before.
fn table_with_job() -> Place {
    let place = Place::new();
    place.write("crontab", "CRON_TZ=Pacific/Auckland\n#: name=night\n30 0 1-3 6 * true\n");
    let _cron = place.cron(&[]);
    wait_until("the job", || place.run("jobs e list").stdout.contains("night"));
    place
}

#[test]
fn jobs_without_a_subcommand_lists_them() {
    assert_contains(table_with_job().run("jobs e").stdout, "night");
}

#[test]
fn backfill_takes_whole_days_in_the_time_zone_of_the_job() {
    let place = table_with_job();
    for (from, until, runs) in [
        ("2020-06-01", "2020-06-03", 3),
        ("2020-06-03", "2020-06-03", 1),
        ("2020-05-31", "2020-05-31", 0),
        ("2020-06-01 00:30", "2020-06-02T00:29", 1),
        ("2020-06-01T00:00:00Z", "2020-06-03", 2),
    ] {
        let backfill = place.run(&["jobs", "e", "backfill", "night", from, until, "--json"]).ok();
        assert_eq!(backfill.json()["runs"], runs, "from {from} until {until}");
    }

    // The range may end with today, although the end of today is in the future.
    let today = jiff::Timestamp::now().in_tz("Pacific/Auckland").unwrap().date();
    place.run(&format!("jobs e backfill night 2024-01-01 {today}")).ok();
    let refused = place.run("jobs e backfill night 2024-01-01 2999-01-01").ends_with(exit::UNKNOWN);
    assert_contains(refused.stderr, "in the future");
}

#[test]
fn unreadable_crontab_is_not_said_to_have_errors() {
    for file in ["missing", "."] {
        let error = Place::new().run(&["cron", "e", file]).ends_with(exit::OWN_ERROR).stderr;
        assert_contains(&error, &format!("can't read the crontab {file}: "));
        assert_lacks(&error, "has errors");
    }
}

#[test]
fn number_that_looks_like_milliseconds_gets_one_warning() {
    let place = Place::new();
    for (option, warnings) in [
        ("--lease 10000", 1),
        ("--lease 30000", 1),
        ("--stop-timeout 500", 1),
        ("--lease 10000s", 0),
        ("--lease 30", 0),
        ("--wait 3600", 0),
    ] {
        let log = place.run(&format!("lock k {option} -- true")).ok().stderr;
        assert_eq!(log.matches("seconds, which is").count(), warnings, "{option}: {log}");
    }
}

#[test]
fn help_says_what_exit_status_1_means_for_each_verb() {
    let place = Place::with_table();
    for (line, meaning) in [
        ("list absent", "the pattern matches nothing"),
        ("status absent", "No process leads"),
        ("history absent", "No such name"),
        ("resume absent", "No such name"),
        ("hand-off absent", "refused"),
        ("jobs absent list", "no jobs"),
        ("shards absent checkpoint 0", "no checkpoint"),
    ] {
        let _case = case!(line);
        place.run(line).ends_with(exit::NO);

        let help = place.run(&format!("{line} --help")).ok().stdout;
        let (_, exit_codes) = help.split_once("Exit codes:").unwrap();
        assert_contains(exit_codes, meaning);
        assert_lacks(exit_codes, "No leader");
    }
}

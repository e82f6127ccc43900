//! What the job of another user gets from `cron`: its variables and its pipes. All of these tests need root.

use std::collections::BTreeSet;
use std::process::Command;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, exit, finish, wait_until};
use rustix::process::geteuid;

const PUBLIC: [(&str, &str); 8] = [
    ("PATH", "/usr/bin:/bin"),
    ("TZ", "UTC"),
    ("LANG", "C"),
    ("LANGUAGE", "en"),
    ("LC_TIME", "C"),
    ("AWS_REGION", "eu-west-1"),
    ("AWS_DEFAULT_REGION", "eu-west-1"),
    ("DYNAMO_ELECTOR_TABLE", "locks"),
];
const PRIVATE: [(&str, &str); 4] = [
    ("AWS_SECRET_ACCESS_KEY", "hunter2"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("DB_URL", "postgres://me:hunter2@db"),
    ("HOME", "/nonexistent"),
];

fn place_with_crontab(text: &str) -> Place {
    assert!(geteuid().is_root(), "this test needs root");
    let place = Place::new();
    place.write("crontab", text);
    place.install();
    place
}

/// Builds a `cron` whose environment has only [`PUBLIC`], [`PRIVATE`] and `PASSED`.
fn cron(place: &Place, options: &[&str]) -> Command {
    let mut command = place.command(&[&["cron", "e", "crontab", "--user-column"], options].concat());
    command.env_clear().envs(PUBLIC).envs(PRIVATE).env("PASSED", "yes");
    command
}

/// A line whose job saves the variables with which its shell was started in the file `file`.
fn saves_variables(user: &str, file: &str) -> String {
    format!("@every 1s {user} tr '\\0' '\\n' < /proc/$$/environ > {file}.new; mv {file}.new {file}\n")
}

fn saved_names(place: &Place, file: &str) -> BTreeSet<String> {
    place.wait_for_line(file, "JOB_NAME=");
    place.lines(file).iter().filter_map(|line| Some(line.split_once('=')?.0.to_owned())).collect()
}

#[test]
#[ignore = "needs root"]
fn job_of_another_user_inherits_only_the_listed_variables() {
    let own = "HOME SHELL USER LOGNAME JOB_NAME JOB_RUN_ID JOB_SCHEDULED_AT JOB_ATTEMPT ELECTION_NAME ELECTION_OWNER \
               ELECTION_FENCING_TOKEN DYNAMO_ELECTOR_ANCESTORS OF_CRONTAB";
    let expected: BTreeSet<String> = own.split(' ').chain(PUBLIC.map(|(name, _)| name)).map(str::to_owned).collect();

    for options in [&[][..], &["--portable-guard"]] {
        let _case = case!(options);
        let place = place_with_crontab(&format!("OF_CRONTAB=1\n{}", saves_variables("daemon", "variables")));

        let _cron = place.logged(cron(&place, options));

        assert_eq!(saved_names(&place, "variables"), expected);
        let log = place.lines("output").join("\n");
        assert_eq!(log.matches("AWS_SECRET_ACCESS_KEY").count(), 1, "{log}");
        assert_lacks(&log, "hunter2");
    }
}

#[test]
#[ignore = "needs root"]
fn job_of_another_user_finds_the_shell_that_runs_it_in_its_variables() {
    for (setting, options, expected) in
        [("", &[][..], "/bin/sh"), ("SHELL=/bin/bash", &[], "/bin/bash"), ("", &["--pass-env", "SHELL"], "/bin/zsh")]
    {
        let _case = case!(setting, options);
        let place = place_with_crontab(&format!("{setting}\n@every 1s daemon echo \"is $SHELL\" >> shell"));
        let mut cron = cron(&place, options);
        cron.env("SHELL", "/bin/zsh");

        let _cron = place.logged(cron);

        assert_eq!(place.wait_for_line("shell", "is"), format!("is {expected}"));
    }
}

/// `cron` starts the processes of eight simultaneous jobs in advance. A shell without a `#!` line is run by `/bin/sh`.
#[test]
#[ignore = "needs root"]
fn spare_processes_and_a_shell_script_as_the_shell_withhold_variables_too() {
    let line =
        |job| format!("@every 1s daemon echo $(grep -c 'is_parked.:true' /proc/$PPID/cmdline) $(env) >> log # {job}\n");
    let place = place_with_crontab(&format!("SHELL=./shell\n{}", (0..8).map(line).collect::<String>()));
    let mut install_shell = Command::new("sh");
    install_shell.args(["-c", r#"echo 'exec /bin/sh "$@"' > shell; chmod 755 shell"#]).current_dir(place.path());
    finish(install_shell).ok();

    let _cron = place.logged(cron(&place, &["--pass-env", "PASSED"]));

    wait_until("a run in a spare process", || place.lines("log").iter().any(|line| line.starts_with("1 ")));
    for variables in place.lines("log") {
        assert_contains(&variables, "PASSED=yes");
        assert_lacks(&variables, "hunter2");
    }
}

#[test]
#[ignore = "needs root"]
fn jobs_of_root_and_hooks_inherit_everything() {
    let place = place_with_crontab("@every 1s root echo $DB_URL >> of-root\n@every 1s daemon false");

    let _cron = place.logged(cron(&place, &["--on-failure", "echo $DB_URL >> of-hook"]));

    assert_contains(place.wait_for_line("of-root", ""), "hunter2");
    assert_contains(place.wait_for_line("of-hook", ""), "hunter2");
}

#[test]
#[ignore = "needs root"]
fn line_that_expands_a_withheld_variable_is_refused_until_it_gets_a_value() {
    let job = r#"@every 1s daemon echo "$DB_URL" $HOME $PATH $UNSET >> log"#;
    let place = place_with_crontab(job);

    assert_eq!(place.logged(cron(&place, &[])).code(), exit::OWN_ERROR);
    assert!(place.wait_for_line("output", "crontab:1: ").ends_with("--pass-env DB_URL"));
    assert_contains(finish(cron(&place, &["--dry-run"])).ok().stdout, "--pass-env DB_URL");

    let with_option = place.logged(cron(&place, &["--pass-env", "PASSED,DB_URL"]));
    place.wait_for_line("log", "hunter2");
    drop(with_option);

    place.write("crontab", &format!("DB_URL=own\n{job}"));
    let _with_value = place.logged(cron(&place, &[]));
    place.wait_for_line("log", "own ");
}

#[test]
#[ignore = "needs root"]
fn job_of_another_user_can_open_its_pipes_by_their_paths() {
    let crontab = "@every 1s daemon cat /dev/stdin && echo out > /dev/stdout && echo both opened > /dev/stderr";

    for (launcher, options) in [("env", ""), ("env", "--raw-output"), ("setpriv --bounding-set=-chown", "")] {
        let _case = case!(launcher, options);
        let place = place_with_crontab(crontab);
        let line = format!("{launcher} ./program --embedded locks.db cron e crontab --user-column -q {options}");
        let mut command = Command::new("env");
        command.args(line.split_whitespace()).current_dir(place.path());

        let _cron = place.logged(command);

        place.wait_for_line("output", "both opened");
    }
}

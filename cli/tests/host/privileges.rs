//! Commands that become another user, under a supervisor with and without the right to kill them.
//!
//! A *launcher* is the start of a shell line that sets the user and the capabilities of the supervisor.

use std::process::{Command, Stdio};

use dynamo_elector_rig::case;
use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Place, Response, Running, Server, TIMING, exit, wait_for, wait_until};
use rustix::process::{Signal, geteuid};

use crate::support::{has_file, run_script};

// User ids, as `id -u` prints them.
const ROOT: &str = "0";
const NOBODY: &str = "65534";
const OTHER_USER: &str = "65533";

const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";
/// A command prefix that runs the supervisor as root with the default capabilities of Docker.
const AS_IN_DOCKER: &str = "setpriv --bounding-set=-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,\
                            +setpcap,+net_bind_service,+net_raw,+sys_chroot,+mknod,+audit_write,+setfcap";

/// The script `act` logs its fencing token and its user id, and then writes to the journal until the file `hold` is
/// removed. At the latest, that file is removed with the test's folder.
const ACT: &str = r#"
    echo "$ELECTION_FENCING_TOKEN $(id -u)" >> starts
    while test -e hold; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN main" >> journal; sleep 0.02; done"#;
/// Runs the script [`ACT`] as [`OTHER_USER`] through a set-user-ID binary, as `sudo` does.
const LIKE_SUDO: &str = "./become --reuid=65533 sh act";
/// Runs the script [`ACT`] as [`OTHER_USER`] with the capability to change the user, as `gosu` does.
const LIKE_GOSU: &str = "setpriv --reuid=65533 sh act";

fn prepared_place() -> Place {
    assert!(geteuid().is_root(), "this test needs root");
    let place = Place::new();
    place.install();
    place.write("act", ACT);
    place.write("crontab", &format!("@every 1s {LIKE_SUDO}\n"));
    run_script(&place, "touch hold starts journal && chmod 666 starts journal");
    run_script(&place, &format!("install -o {OTHER_USER} -m 4755 $(command -v setpriv) become"));
    place
}

fn start(place: &Place, launcher: &str, arguments: &str) -> Running {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("exec {launcher} ./program --embedded locks.db --timing {TIMING} {arguments}"));
    shell.current_dir(place.path()).stdin(Stdio::null()).env("AWS_EC2_METADATA_DISABLED", "true");
    place.logged(shell)
}

/// Makes all processes that run the script [`ACT`] exit. That script loops while the file `hold` exists.
fn end_act(place: &Place) {
    std::fs::remove_file(place.path().join("hold")).unwrap();
}

#[track_caller]
fn wait_for_server(place: &Place) -> Server {
    let announcement = place.wait_for_line("output", "HTTP on http://");
    let (_, address) = announcement.split_once("http://").unwrap();
    Server::Tcp(address.to_owned())
}

#[track_caller]
fn wait_for_status(server: &Server, path: &str, status: u16) -> Response {
    wait_for(&format!("{path} is {status}"), || {
        let response = server.get(path);
        (response.status == status).then_some(response)
    })
}

/// In each case, the supervisor's capabilities let its command become another user, but don't let the supervisor kill
/// that user's processes.
#[test]
#[ignore = "needs root"]
fn process_that_could_lose_the_right_to_kill_starts_nothing() {
    let nobody_with_setuid = format!("{AS_NOBODY} --inh-caps=+setuid --ambient-caps=+setuid");

    for launcher in [
        "setpriv --bounding-set=-all,+setuid,+setgid",
        "setpriv --bounding-set=-kill --no-new-privs",
        "unshare --map-root-user setpriv --bounding-set=-kill",
        &nobody_with_setuid,
    ] {
        let _case = case!(launcher);
        let place = prepared_place();
        for verb in [
            "lock e -- touch started",
            "lock e --allow-new-privileges -- touch started",
            "run e -- touch started",
            "run e --shards 1 -- touch started",
            "cron --name e crontab",
            "serve --name e --listen 127.0.0.1:0 --on-elected 'touch started'",
            "serve --name e --listen 127.0.0.1:0 --check 'touch started'",
        ] {
            assert_eq!(start(&place, launcher, verb).code(), exit::OWN_ERROR, "{verb}");
            place.wait_for_line("output", "but not CAP_KILL");
        }
        assert!(!has_file(&place, "started"), "a command has started");
        assert_eq!(place.state("e"), "absent");

        // A sidecar without hooks starts no process, so it may lead.
        let _sidecar = start(&place, launcher, "serve --name e --listen 127.0.0.1:0 --leader-file leader");
        wait_until("the leader file", || has_file(&place, "leader"));
    }
}

/// Each command tries to become another user, and runs as its own user if that fails. In both cases SIGTERM must stop
/// it.
#[test]
#[ignore = "needs root"]
fn ordinary_container_starts_and_kills_its_command() {
    struct Case<'a> {
        launcher: &'a str,
        options: &'a str,
        command: &'a str,
        runs_as: &'a str,
    }

    let case = |launcher, command, runs_as| Case { launcher, options: "", command, runs_as };
    let nobody_with_kill = format!("{AS_NOBODY} --inh-caps=+kill --ambient-caps=+kill");
    for Case { launcher, options, command, runs_as } in [
        case(AS_IN_DOCKER, LIKE_GOSU, OTHER_USER),
        case("setpriv --bounding-set=-all,+setuid,+setgid,+kill", LIKE_GOSU, OTHER_USER),
        Case { options: "--allow-new-privileges", ..case(&nobody_with_kill, LIKE_SUDO, OTHER_USER) },
        case("setpriv --bounding-set=-all", LIKE_SUDO, ROOT),
        case("setpriv --bounding-set=-all,+setgid", LIKE_GOSU, ROOT),
        // The bounding set is full, but with `noroot` root gains no capability from that set.
        case("setpriv --securebits=+noroot", LIKE_GOSU, ROOT),
        case(AS_NOBODY, LIKE_SUDO, NOBODY),
        case(AS_NOBODY, "unshare --map-root-user sh act", ROOT),
    ] {
        let _case = case!(launcher, command);
        let place = prepared_place();
        let mut supervisor = start(&place, launcher, &format!("run e {options} -- sh -c '{command} || sh act'"));
        assert_eq!(place.wait_for_line("starts", ""), format!("1 {runs_as}"));
        place.wait_for_line("journal", "");

        supervisor.signal(Signal::TERM);

        assert_eq!(supervisor.code(), exit::BY_SIGTERM);
        assert_eq!(place.state("e"), "released");
        place.assert_quiet("journal");
        assert_lacks(place.lines("output").concat(), "CAP_KILL");
    }
}

/// The supervisor loses its lease in an outage, and can't kill its command. It must report the surviving process. When
/// it wins the lease again, it must start no second command before the survivor has ended.
fn assert_survivor_is_reported_and_waited_for(verb: &str, command: &str) {
    let place = prepared_place();
    let _supervisor = start(&place, AS_NOBODY, &format!("{verb} --allow-new-privileges --http 127.0.0.1:0 {command}"));
    let server = wait_for_server(&place);
    place.wait_for_line("starts", OTHER_USER);
    assert_eq!(server.get("/livez").status, 200);

    let outage = place.block_table();
    assert_contains(wait_for_status(&server, "/livez", 503).body, "Operation not permitted");
    place.wait_for_line("output", "can't send SIGTERM to process");
    place.wait_for_line("output", "waiting for processes that can't be killed");
    place.wait_for_line("output", "--allow-new-privileges without the capability CAP_KILL");

    drop(outage);
    place.wait_for_line("output", "nothing starts until the processes of an earlier lease have ended");
    assert_eq!(place.lines("starts").len(), 1);
    assert_eq!(server.get("/healthz").status, 503);

    end_act(&place);
    wait_for_status(&server, "/livez", 200);
    wait_until("the next command", || place.lines("starts").len() > 1);
    place.assert_no_overlap();
}

#[test]
#[ignore = "needs root"]
fn command_that_outlives_its_lease_fails_livez_and_gets_no_twin() {
    assert_survivor_is_reported_and_waited_for("run e", &format!("-- {LIKE_SUDO}"));
}

#[test]
#[ignore = "needs root"]
fn shard_that_outlives_its_lease_fails_livez_and_gets_no_twin() {
    assert_survivor_is_reported_and_waited_for("run e --shards 1", &format!("-- {LIKE_SUDO}"));
}

#[test]
#[ignore = "needs root"]
fn job_that_outlives_its_lease_fails_livez_and_gets_no_twin() {
    assert_survivor_is_reported_and_waited_for("cron --name e crontab", "");
}

/// A supervisor that is PID 1 and can't kill its command must exit, so that the kernel kills all processes of the
/// container.
#[test]
#[ignore = "needs root"]
fn container_ends_with_a_command_that_cannot_be_killed() {
    /// Why the command must stop.
    #[derive(Debug)]
    enum Cause {
        Outage,
        /// The term is over while the supervisor still holds the lease.
        MaxTerm,
    }

    let launcher = format!("unshare --pid --kill-child --mount-proc {AS_NOBODY} --pdeathsig=keep");
    for (verb, cause) in [
        ("run e", Cause::Outage),
        ("lock e", Cause::Outage),
        ("run e --max-term 3s --stop-timeout 100ms", Cause::MaxTerm),
    ] {
        let _case = case!(verb, cause);
        let place = prepared_place();
        let mut container = start(&place, &launcher, &format!("{verb} --allow-new-privileges -- {LIKE_SUDO}"));
        place.wait_for_line("journal", "");

        let outage = match cause {
            Cause::Outage => Some(place.block_table()),
            Cause::MaxTerm => None,
        };
        assert_eq!(container.code(), exit::OWN_ERROR);
        drop(outage);

        assert_contains(place.wait_for_line("output", "ending the container"), "Operation not permitted");
        place.assert_quiet("journal");
        assert_eq!(place.state("e"), "held");
    }
}

#[test]
#[ignore = "needs root"]
fn background_process_that_cannot_be_killed_fails_livez_and_keeps_the_lease() {
    let place = prepared_place();
    let script = format!("{LIKE_SUDO} & until test -s starts; do sleep 0.01; done");
    let run = format!("run e --on-success exit --allow-new-privileges --http 127.0.0.1:0 -- sh -c '{script}'");
    let mut supervisor = start(&place, AS_NOBODY, &run);

    wait_for_status(&wait_for_server(&place), "/livez", 503);
    assert_eq!(place.state("e"), "held");

    end_act(&place);
    assert_eq!(supervisor.code(), exit::OWN_ERROR, "the background work has not finished in time");
    assert_eq!(place.state("e"), "released");
}

#[test]
#[ignore = "needs root"]
fn check_that_cannot_be_killed_has_failed() {
    let place = prepared_place();
    let check = format!("--check '{LIKE_SUDO}' --check-every 100ms --check-timeout 2s --check-failures 1");
    let run = format!("run e --allow-new-privileges --http 127.0.0.1:0 {check} -- sleep 100");
    let _supervisor = start(&place, AS_NOBODY, &run);
    let server = wait_for_server(&place);
    place.wait_for_line("starts", OTHER_USER);

    wait_until("the end of the command", || server.get("/v1/status").json()["child"]["state"] == "stopped");

    wait_for_status(&server, "/livez", 503);
    assert_eq!(place.state("e"), "held");
    assert_eq!(place.lines("starts").len(), 1, "no second check may start");
}

/// systemd sets `no_new_privs` for a unit with `DynamicUser`, such as the one in `packaging/`.
#[test]
fn option_that_can_give_no_privileges_gets_a_warning() {
    let place = Place::new();
    place.install();
    let log_of = |options: &str| {
        let mut lock = start(&place, "setpriv --no-new-privs", &format!("lock e {options} -- true"));
        assert_eq!(lock.code(), 0);
        place.lines("output").concat()
    };

    assert_contains(log_of("--allow-new-privileges"), "DynamicUser=no");
    assert_lacks(log_of(""), "privileges");
}

/// Root in Docker can't see the files of another user's daemon. `sort` imitates a client whose own input is complete.
#[test]
#[ignore = "needs root"]
fn relay_of_another_users_daemon_is_no_work_but_its_client_is() {
    let daemon = format!("setsid {AS_NOBODY} sh -c 'echo > ready; exec tail -f /dev/null'");
    for (reader, code) in [("exec > >(tee log)", 0), ("echo data | sort - pipe &\nexec > pipe", exit::OWN_ERROR)] {
        let _case = case!(reader);
        let place = Place::with_table();
        place.install();
        place.write("deploy", &format!("mkfifo pipe\n{reader}\n{daemon} &\nuntil test -e ready; do sleep 0.01; done"));

        let mut lock = start(&place, AS_IN_DOCKER, "lock k --stop-timeout 200ms -- bash deploy");

        assert_eq!(lock.code(), code);
    }
}

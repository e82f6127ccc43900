//! `lock`: one run under a lock.

use std::fs::File;
use std::time::{Duration, Instant};

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, Running, built_program, exit, finish, wait_until};
use rustix::process::Signal;

use crate::support::{assert_fails, output, with_script, wrapped};

/// Starts `web-1`, and waits until it holds the lock `k`.
fn start_holder(place: &Place) -> Running {
    let holder = Running::start(with_script(place, "--owner web-1 lock k", "echo >> held; sleep 100"));
    place.wait_for_line("held", "");
    holder
}

#[test]
fn exit_code_is_that_of_the_command() {
    let place = Place::new();

    for (script, status) in
        [("exit 0", 0), ("exit 77", 77), ("kill -9 $$", exit::BY_SIGKILL), ("kill -TERM $$", exit::BY_SIGTERM)]
    {
        assert_eq!(finish(with_script(&place, "lock k", script)).code, status, "{script}");
    }

    place.write("data", "no program");
    for (program, status) in [("no-such-program", exit::NOT_FOUND), ("./data", exit::NOT_EXECUTABLE)] {
        assert_fails(place.run(&["lock", "k", "--", program]), status, program);
    }
}

#[test]
fn held_lock_has_its_own_exit_code() {
    let place = Place::new();
    let _holder = start_holder(&place);

    place.run("lock k --try -- true").ends_with(exit::BUSY);
    place.run("lock k --try -E 99 -- true").ends_with(99);

    let began = Instant::now();
    place.run("lock k --wait 1s -- true").ends_with(exit::BUSY);
    assert_in_range("the length of the wait", began.elapsed(), Duration::from_secs(1)..);

    place.run("lock other --try -- true").ok();
}

/// No shell interprets the arguments, and the program takes none of them for its own options.
#[test]
fn arguments_and_streams_reach_the_command_unchanged() {
    let place = Place::new();

    let arguments = ["--wait", "a b", "$HOME", "*", "", "-E", "'", "\\"];
    let mut print_arguments = place.command("lock k -- printf %s|");
    print_arguments.args(arguments);
    assert_eq!(finish(print_arguments).stdout, arguments.join("|") + "|");

    place.write("input", "from stdin");
    let mut copy_input = with_script(&place, "lock k", "cat; echo problem >&2");
    copy_input.stdin(File::open(place.path().join("input")).unwrap());
    let done = finish(copy_input);
    assert_eq!(done.stdout, "from stdin");
    assert_eq!(done.stderr, "problem\n");
}

/// A process that outlived the command would act without the lock.
#[test]
fn background_processes_end_with_the_command() {
    let place = Place::new();
    let leaves_daemon = "setsid sh -c 'while true; do echo >> alive; sleep 0.01; done' & \
        until test -s alive; do sleep 0.01; done; exit 5";

    finish(with_script(&place, "lock k --stop-timeout 100ms", leaves_daemon)).ends_with(5);

    place.assert_quiet("alive");
}

#[test]
fn command_ignores_what_it_would_ignore_without_this_program() {
    let place = Place::new();
    let lock = with_script(&place, "lock k", "kill -HUP $$; exit 3");

    let status = wrapped(&place, &["nohup"], &lock).status().unwrap();

    assert_eq!(status.code(), Some(3));
}

#[test]
fn settings_can_be_split_between_options_and_environment() {
    let place = Place::new();
    let mut lock = with_script(&place, "lock --sort-value v k", "exit 3");
    lock.env("DYNAMO_ELECTOR_SORT_KEY", "s");

    assert_eq!(lock.status().unwrap().code(), Some(3));
}

/// The usual exit status 2 for a wrong option could be mistaken for the command's own status.
#[test]
fn wrong_option_has_its_own_exit_code() {
    let place = Place::new();

    place.run("lock --no-such-option k -- true").ends_with(exit::OWN_ERROR);
    place.run("lock --help").ok();
}

#[test]
fn waiter_says_who_holds_the_lock_and_why_it_gives_up() {
    let place = Place::new();
    let _holder = start_holder(&place);

    let log = place.run("lock k --wait 3s -- true").ends_with(exit::BUSY).stderr;
    assert_contains(&log, "k: waiting: web-1 holds the lock, for ");
    assert_lacks(&log, "may be dead");
    assert_contains(&log, "k: giving up after --wait 3s: web-1 holds the lock");

    let log = place.run("lock k --try -- true").ends_with(exit::BUSY).stderr;
    assert_eq!(log, "", "a try must be silent, because cron would mail its output");
    assert_contains(place.run("lock k --try -v -- true").stderr, "giving up: web-1 holds the lock");

    let _waiter = place.logged(place.command("lock k -- true"));
    place.wait_for_line("output", "waiting: web-1 holds the lock");
}

#[test]
fn waiter_says_that_a_silent_holder_may_be_dead() {
    let place = Place::new();
    let holder = start_holder(&place);
    holder.signal(Signal::KILL);
    wait_until("the end of the lease", || place.run("status k").code == 1);

    let log = place.run("lock k --wait 1s -- true").ok().stderr;

    assert_contains(&log, "web-1 holds the lock");
    assert_contains(&log, "it may be dead");
}

#[test]
fn lock_inside_of_itself_is_refused_at_any_depth() {
    let place = Place::new();
    let program = format!("{} --embedded locks.db", built_program().display());

    for (line, status) in [
        (format!("lock k -- {program} lock k"), exit::OWN_ERROR),
        (format!("lock k -- {program} lock other -- {program} lock k"), exit::OWN_ERROR),
        (format!("run k --restart never -- {program} lock k"), exit::OWN_ERROR),
        (format!("lock k --slots 1 -- {program} lock k --slots 1"), exit::OWN_ERROR),
        (format!("lock k -- {program} lock k --wait 1h -E 9"), 9),
        // Another slot, and the same name in another table, are other locks.
        (format!("lock k --slots 2 -- {program} lock k --slots 2"), 0),
        (format!("lock k -- {program} --table other lock k"), 0),
    ] {
        let _case = case!(line);
        let mut nested = place.logged(place.command(&format!("{line} -- true")));

        assert_eq!(nested.code(), status);
        if status == 0 {
            assert_lacks(output(&place), "would wait for itself");
        } else {
            assert_contains(output(&place), "would wait for itself");
        }
    }
}

#[test]
fn long_lease_outlasts_a_stall_of_the_table() {
    let place = Place::new();
    let script = "echo >> started; until test -e done; do sleep 0.1; done";
    let mut long = Running::start(with_script(&place, "lock long --lease 5m", script));
    let mut short = Running::start(with_script(&place, "lock short --lease 2s", script));
    wait_until("both commands", || place.lines("started").len() == 2);
    // Heartbeats stay frequent with a long lease, so `lock --try` soon sees that the holder is alive.
    place.run("lock long --try -- true").ends_with(exit::BUSY);

    let stall = place.block_table();
    assert_eq!(short.code(), exit::LEASE_LOST);
    std::thread::sleep(Duration::from_secs(3));
    drop(stall);

    place.write("done", "");
    assert_eq!(long.code(), 0);
}

#[test]
fn too_short_or_too_long_lease_is_refused() {
    let place = Place::new();
    for lease in ["10ms", "2y"] {
        assert_fails(place.run(&format!("lock k --lease {lease} -- true")), exit::OWN_ERROR, "--lease");
    }
}

#[test]
fn empty_name_is_refused_with_slots_too() {
    let place = Place::new();
    place.run(&["lock", "", "--slots", "2", "--", "true"]).ends_with(exit::OWN_ERROR);
}

#[test]
fn slots_limit_the_commands_and_number_them() {
    let place = Place::new();
    let script = "echo $ELECTION_NAME $ELECTION_SLOT >> slots; exec sleep 100";
    let mut holders = Vec::new();
    for count in 1..=3 {
        holders.push(Running::start(with_script(&place, "lock export --slots 3", script)));
        wait_until("the next slot", || place.lines("slots").len() == count);
    }

    let mut slots = place.lines("slots");
    let first_holders_slot = slots[0].clone();
    slots.sort();
    assert_eq!(slots, ["export 0", "export 1", "export 2"]);
    place.run("lock export --slots 3 --try -- true").ends_with(exit::BUSY);

    holders[0].signal(Signal::KILL);
    let successor = finish(with_script(&place, "lock export --slots 3 --try", "echo export $ELECTION_SLOT")).ok();
    assert_eq!(successor.stdout.trim(), first_holders_slot);
}

#[test]
fn wrong_number_of_slots_is_refused() {
    let place = Place::new();
    for slots in ["0", "65", "x"] {
        assert_fails(place.run(&format!("lock k --slots {slots} -- true")), exit::OWN_ERROR, "1 to 64");
    }
}

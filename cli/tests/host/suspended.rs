//! Processes that stand still for longer than a lease.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, descendants, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};

/// The deadline of a command that has not started yet passes while both processes are stopped.
#[test]
fn command_does_not_start_after_its_lease() {
    let place = Place::new();
    let script = "echo $ELECTION_FENCING_TOKEN >> starts; sleep 100";
    let late = place.supervise(&[], script);
    let guard = guard_of(&late);
    // Until then, its parent waits in the kernel and can't be suspended.
    wait_until("its exec", || std::fs::read_to_string(format!("/proc/{guard}/cmdline")).unwrap().contains("__guard"));
    kill_process(guard, Signal::STOP).unwrap();
    place.suspend(&late);
    let _other = place.supervise(&[], script);
    place.wait_for_line("starts", "2");
    kill_process(guard, Signal::CONT).unwrap();
    late.signal(Signal::CONT);
    std::thread::sleep(Duration::from_millis(500));
    // The first command may have started in time, if its guard was faster than this test.
    assert_eq!(place.lines("starts").last().unwrap(), "2");
}

/// Nobody reads the messages to a stopped guard, so its socket is full at some time.
#[test]
fn guard_that_was_stopped_for_long_does_not_save_its_processes() {
    let place = Place::new();
    let script = "trap '' TERM USR1; while true; do echo >> alive; sleep 0.01; done";
    let mut leader = place.supervise(&["--restart", "never"], script);
    wait_until("the command", || !place.lines("alive").is_empty());
    kill_process(guard_of(&leader), Signal::STOP).unwrap();
    // Signals that arrive before the leader runs again count as one, so no fixed number is enough on a busy machine.
    wait_until("the end", || {
        // It may have ended.
        _ = kill_process(leader.pid(), Signal::USR1);
        leader.0.try_wait().unwrap().is_some()
    });
    place.assert_quiet("alive");
}

/// As with Ctrl-Z in `dynamo-elector .. 2>&1 | less`, after the command has filled the pipe.
#[test]
fn command_goes_on_after_its_reader_was_suspended() {
    let place = Place::new();
    let script = "yes >&2 & while sleep 0.1; do echo >> alive; done";
    let mut command = place.command(&["run", "--name", "e", "--", "sh", "-c", script]);
    // It resumes its whole process group, which must not have the suspended programs of other tests.
    command.stderr(Stdio::piped()).process_group(0);
    let program = Running::start(command);
    wait_until("the command", || place.lines("alive").len() > 5);
    // The command writes whole blocks, so the pipe still has room for some lines.
    for _ in 0..100 {
        program.signal(Signal::TSTP);
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(Duration::from_secs(4));
    let before = place.lines("alive").len();
    wait_until("the same command", || place.lines("alive").len() > before);
}

/// The elector drops the work of such a term.
#[test]
fn job_that_was_killed_at_its_deadline_is_reported() {
    let place = Place::new();
    let mut job = place.supervise(&["--on-success", "exit"], "echo >> started; sleep 100");
    place.wait_for_line("started", "");
    outlive(&descendants(job.pid()), || place.suspend(&job));
    std::thread::sleep(Duration::from_millis(200));
    job.signal(Signal::CONT);
    assert_eq!((job.code(), place.lines("started").len()), (123, 1));
}

/// The thread that renews the lease gets no processor time, while the main thread sees the guard kill the command.
#[test]
#[ignore = "needs root"]
fn loss_that_the_keeper_thread_notices_late_is_logged_as_a_loss() {
    let place = Place::new();
    let run = place.logged(place.command(&["run", "e", "--", "sh", "-c", "echo >> began; exec sleep 600"]));
    place.wait_for_line("began", "");

    // The keeper thread is the only one that has the same name as the main thread.
    let threads = std::fs::read_dir(format!("/proc/{}/task", run.pid())).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().file_name().into_string().unwrap());
    let has_name = |id: &str| std::fs::read(format!("/proc/{id}/comm")).is_ok_and(|name| name == b"dynamo-elector\n");
    let keeper = threads.find(|id| *id != run.pid().to_string() && has_name(id)).unwrap();

    let mut strace = Command::new("strace");
    strace.args(["-q", "-o", "/dev/null", "-p", &keeper, "-e", "inject=all:delay_enter=600s"]);
    let strace = Running::start(strace);
    wait_until("the end of the command", || descendants(run.pid()).is_empty());
    std::thread::sleep(Duration::from_millis(200));
    strace.signal(Signal::TERM);

    place.wait_for_line("output", "the lead is lost");
}

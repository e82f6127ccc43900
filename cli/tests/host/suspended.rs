//! Processes that are suspended or blocked for longer than a lease.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, descendants, exit, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};

/// `run` and its `__guard` child, which starts the command, are suspended before the command has started. Both resume
/// after the lease has expired.
#[test]
fn command_does_not_start_after_its_lease() {
    let place = Place::new();
    let script = "echo $ELECTION_FENCING_TOKEN >> starts; sleep 100";
    let old_leader = place.supervise(&[], script);
    let guard = guard_of(&old_leader);
    // Until the guard has called `exec`, the supervisor waits in the kernel and can't be suspended.
    let command_line = format!("/proc/{guard}/cmdline");
    wait_until("the guard's exec", || std::fs::read_to_string(&command_line).unwrap().contains("__guard"));

    kill_process(guard, Signal::STOP).unwrap();
    place.suspend(&old_leader);
    let _new_leader = place.supervise(&[], script);
    place.wait_for_line("starts", "2");

    kill_process(guard, Signal::CONT).unwrap();
    old_leader.signal(Signal::CONT);
    std::thread::sleep(Duration::from_millis(500));

    // The old leader's command may have started before the test sent SIGSTOP to `guard`. But that command must never
    // start after the new leader's command.
    assert_eq!(place.lines("starts").last().unwrap(), "2");
}

/// `run` forwards signals over a socket to its guard, the helper process that kills the command when the lease ends. A
/// suspended guard reads no messages, so that socket fills up.
#[test]
fn guard_that_was_stopped_for_long_does_not_save_its_processes() {
    let place = Place::new();
    let script = "trap '' TERM USR1; while true; do echo >> alive; sleep 0.01; done";
    let mut leader = place.supervise(&["--restart", "never"], script);
    place.wait_for_line("alive", "");

    kill_process(guard_of(&leader), Signal::STOP).unwrap();
    // `leader` forwards each signal over a socket, which this loop must fill. No fixed number of signals is sure to do
    // so on a busy machine, because the kernel merges signals that arrive before `leader` is scheduled again.
    wait_until("the end of the leader", || {
        // The leader may have ended since the last attempt.
        _ = kill_process(leader.pid(), Signal::USR1);
        leader.0.try_wait().unwrap().is_some()
    });

    place.assert_quiet("alive");
}

/// A user presses Ctrl-Z in `dynamo-elector .. 2>&1 | less`, after the command has filled the pipe.
#[test]
fn command_goes_on_after_its_reader_was_suspended() {
    let place = Place::new();
    let script = "echo $ELECTION_FENCING_TOKEN >> terms; yes >&2 & while sleep 0.1; do echo >> alive; done";
    let mut command = place.command(&["run", "--name", "e", "--", "sh", "-c", script]);
    // The supervisor gets a process group of its own, because it sends SIGCONT to its whole group, and would otherwise
    // resume processes that other tests have suspended.
    command.stderr(Stdio::piped()).process_group(0);
    let supervisor = Running::start(command);
    wait_until("the command", || place.lines("alive").len() > 5);

    // The supervisor logs a line to the stderr pipe for each signal. `yes` fills that pipe in whole blocks, which
    // leaves room for a few lines, so it takes many signals until a write of the log blocks.
    for _ in 0..100 {
        supervisor.signal(Signal::TSTP);
        std::thread::sleep(Duration::from_millis(10));
    }
    let longer_than_lease = Duration::from_secs(4);
    std::thread::sleep(longer_than_lease);

    let before = place.lines("alive").len();
    wait_until("more work of the command", || place.lines("alive").len() > before);
    assert_eq!(place.lines("terms"), ["1"], "the command must not have been restarted");
}

/// The lease expires while `run` is suspended, so its `__guard` child kills the job. When `run` resumes, it drops the
/// future that waits for the job, but its exit status must still say that the job was interrupted.
#[test]
fn job_that_was_killed_at_its_deadline_is_reported() {
    let place = Place::new();
    let mut supervisor = place.supervise(&["--on-success", "exit"], "echo >> started; sleep 100");
    place.wait_for_line("started", "");

    outlive(&descendants(supervisor.pid()), || place.suspend(&supervisor));
    std::thread::sleep(Duration::from_millis(200));
    supervisor.signal(Signal::CONT);

    assert_eq!(supervisor.code(), exit::LEASE_LOST);
    assert_eq!(place.lines("started").len(), 1);
}

/// The id of the thread that renews the lease. It is the only thread that shares the main thread's name.
fn keeper_thread(supervisor: &Running) -> String {
    let main_thread = supervisor.pid().to_string();
    let threads = std::fs::read_dir(format!("/proc/{main_thread}/task")).unwrap();
    let mut ids = threads.map(|thread| thread.unwrap().file_name().into_string().unwrap());
    let has_name = |id: &str| std::fs::read(format!("/proc/{id}/comm")).is_ok_and(|name| name == b"dynamo-elector\n");
    ids.find(|id| *id != main_thread && has_name(id)).unwrap()
}

/// The thread that renews the lease gets no processor time. So the main thread sees the command die at the lease's
/// deadline before the lease is reported as lost.
#[test]
#[ignore = "needs root"]
fn loss_that_the_keeper_thread_notices_late_is_logged_as_a_loss() {
    let place = Place::new();
    let supervisor = place.logged(place.command(&["run", "e", "--", "sh", "-c", "echo >> began; exec sleep 600"]));
    place.wait_for_line("began", "");
    let guard_and_command = descendants(supervisor.pid());

    // `strace` blocks the thread that renews the lease in its next system call.
    let mut strace = Command::new("strace");
    strace.args(["-q", "-o", "/dev/null", "-p", &keeper_thread(&supervisor), "-e", "inject=all:delay_enter=600s"]);
    let strace = Running::start(strace);

    // A zombie counts as dead. If the guard exits after the lease's hard deadline, the elector no longer polls the work
    // that would reap the guard, and drops that work only when the blocked thread resumes.
    outlive(&guard_and_command, || {});
    std::thread::sleep(Duration::from_millis(200));
    strace.signal(Signal::TERM);

    place.wait_for_line("output", "the lead is lost");
}

//! File systems that are missing, full or dead (unresponsive). Each test mounts them in a mount namespace of its own.
//!
//! Most of these tests need root, because a process in a user namespace can't unmount `/proc` or become another user,
//! and may have no access to `/dev/fuse`.

use std::process::{Command, Stdio};

use dynamo_elector_rig::cli::{Place, Running, WORKER, exit, guard_of, wait_until};
use rustix::process::{Signal, kill_process};

use crate::support::{has_file, wrap};

const NO_FUSE: &str = "the file system was not mounted: this test needs root and /dev/fuse";

/// Mounts a FUSE file system at `mount`, and runs its arguments as a command. The script answers only the kernel's
/// first request, which completes the mount. It copies later requests to the file `requests`, and never answers them.
const WITH_DEAD_MOUNT: &str = r#"
    exec 3<> /dev/fuse && mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 dead mount || exit 1
    dd bs=128k count=1 <&3 > request
    { printf '\120\0\0\0\0\0\0\0'; tail -c +9 request | head -c 8; printf '\7\0\0\0\37\0\0\0'; head -c 56 /dev/zero; } > answer
    dd bs=80 count=1 < answer >&3
    dd bs=128k count=100 <&3 > requests &
    timeout -k 1 30 "$@" 3>&-; echo $? > code; kill $!"#;

/// Runs a command while an unresponsive file system is mounted at `mount`, and returns the command's exit status. A
/// process that reads in `mount` blocks in the kernel, and can't be killed until the command has ended.
#[track_caller]
fn run_beside_dead_mount(place: &Place, command: &Command) -> i32 {
    std::fs::create_dir(place.path().join("mount")).unwrap();
    wrap(place, &["unshare", "--mount", "sh", "-c", WITH_DEAD_MOUNT, "sh"], command).status().unwrap();
    place.lines("code").first().expect(NO_FUSE).parse().unwrap()
}

/// Like [`run_beside_dead_mount`], but runs a shell script. In the script, `"$@"` calls `dynamo-elector` on the test's
/// table.
#[track_caller]
fn run_script_beside_dead_mount(script: &str) -> i32 {
    let place = Place::new();
    let shell = wrap(&place, &["sh", "-c", script, "sh"], &place.command(""));
    run_beside_dead_mount(&place, &shell)
}

/// `run` has a child, the guard process, which searches `/proc` for the command's daemons to kill them. If the guard is
/// dead, `run` searches itself. Both searches must still work after the command has unmounted `/proc`.
#[test]
#[ignore = "needs root"]
fn daemon_dies_although_proc_is_unmounted() {
    enum Victim {
        Supervisor,
        Guard,
    }

    let unmounted = Command::new("unshare").args(["--mount", "umount", "-l", "/proc"]).status().unwrap();
    assert!(unmounted.success(), "/proc can't be unmounted: this test needs root");

    for victim in [Victim::Supervisor, Victim::Guard] {
        let place = Place::new();
        let worker = format!("umount -l /proc; {WORKER}");
        let run = place.command(&["run", "--name", "e", "--", "sh", "-c", &worker]);
        let leader = Running::start(wrap(&place, &["unshare", "--mount"], &run));
        place.wait_for_term(1);
        let _follower = place.supervise(&[], WORKER);

        let pid = match victim {
            Victim::Supervisor => leader.pid(),
            Victim::Guard => guard_of(&leader),
        };
        kill_process(pid, Signal::KILL).unwrap();

        place.assert_takeover();
    }
}

/// `/proc` hides the processes that the user may not debug, as with `ProtectProc=` of systemd. The worker's daemon is
/// such a process, because the user may not read its binary.
#[test]
#[ignore = "needs root"]
fn daemon_that_the_process_table_hides_dies() {
    let place = Place::new();
    // The first argument is the binary, which the script copies so that an unprivileged user can run it. The other
    // arguments are for `setpriv`.
    let script = r#"
        mount -t proc -o hidepid=2 proc /proc && chmod 777 . && cp /bin/sh hidden && chmod 711 hidden || exit 1
        cp "$1" program && chmod 755 program || exit 1
        shift
        setpriv "$@" & until grep -qs daemon journal && grep -q main journal; do sleep 0.05; done
        touch tried; kill -9 $!; sleep 1; date +%s%N > deadline; sleep 0.5"#;
    let worker = WORKER.replace("setsid sh", "setsid ./hidden");
    let run = place.command(&["run", "--name", "e", "--", "sh", "-c", &worker]);
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "--pid", "--fork", "sh", "-c", script, "sh"]).arg(run.get_program());
    shell.args(["--reuid=65534", "--regid=65534", "--clear-groups", "./program"]).args(run.get_args());

    shell.current_dir(place.path()).status().unwrap();

    assert!(has_file(&place, "tried"), "/proc was not mounted: this test needs root");
    place.wait_for_term(1);
    let deadline: u64 = place.lines("deadline")[0].parse().unwrap();
    let last_effect = place.effects().pop().unwrap();
    assert!(last_effect.at < deadline, "{last_effect:?} came more than a second after the kill");
}

/// The reader of the supervisor's output has exited, so the supervisor can't log why it keeps the lease. The supervisor
/// must keep the lease anyway.
#[test]
#[ignore = "needs root and /dev/fuse"]
fn lease_is_held_while_a_process_cannot_be_killed() {
    let script = r#"
        sh -c 'echo $$ > pid; exec "$@"' sh "$@" lock k --stop-timeout 100ms -- cat mount/x 2>&1 | true &
        until test -s requests; do sleep 0.05; done
        kill $(cat pid); sleep 1; "$@" lock k --wait 4s -- true; exit $?"#;

    assert_eq!(run_script_beside_dead_mount(script), exit::BUSY, "the second `lock` must time out");
}

/// `cat` blocks on the unresponsive mount, and can die only after the forced unmount. Meanwhile the first `lock` can't
/// log, because `yes` has filled their shared output pipe, which nobody reads.
#[test]
#[ignore = "needs root and /dev/fuse"]
fn lease_is_released_when_the_process_is_dead_after_all() {
    let script = r#"
        "$@" lock k -- sh -c 'yes >&2 & cat mount/x & sleep 1' 2>&1 | sleep 20 & reader=$!
        sleep 4; umount -f mount; "$@" lock k --wait 4s -- true; code=$?; kill $reader; exit $code"#;

    assert_eq!(run_script_beside_dead_mount(script), 0, "the second `lock` must get the lock");
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn sidecar_steps_down_if_its_check_cannot_be_killed() {
    let script = r#"
        touch healthy
        "$@" serve --name e --listen 127.0.0.1:0 --leader-file leads \
            --check 'test -e healthy || cat mount/x' --check-every 100ms --check-timeout 2s --check-failures 1 &
        until test -e leads; do sleep 0.05; done
        rm healthy
        while test -e leads; do sleep 0.05; done
        test -s requests; code=$?; kill -9 $!; exit $code"#;

    assert_eq!(run_script_beside_dead_mount(script), 0, "the leader file must go while the check hangs");
}

#[test]
fn full_file_system_keeps_no_partial_file() {
    let place = Place::new();
    std::fs::create_dir(place.path().join("full")).unwrap();
    let run = place.command("run --name e --restart never --token-file full/token -- touch started");
    let script = r#"
        mount -t tmpfs -o size=4k full full || exit 1
        head -c 4096 /dev/zero > full/data; "$@"; echo $? > code; ls full > found"#;

    wrap(&place, &["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"], &run).status().unwrap();

    assert!(has_file(&place, "code"), "the file system was not mounted: this test needs user namespaces");
    assert_eq!(place.lines("code"), [exit::OWN_ERROR.to_string()]);
    assert_eq!(place.lines("found"), ["data"]);
    assert!(!has_file(&place, "started"), "the command has started without its token file");
}

/// Each access to the folder of the leader file blocks, as on a dead network mount.
#[test]
#[ignore = "needs root and /dev/fuse"]
fn dead_mount_ends_no_term_and_delays_no_one() {
    let place = Place::new();
    std::fs::create_dir(place.path().join("mount")).unwrap();
    let run = place.command("run --name e --leader-file mount/leader -- sleep 100");
    // Nobody answers the requests to this FUSE file system, so each access blocks until the shell exits. The script
    // stops the leader 5 s after the mount.
    let script = r#"
        "$@" & until test -e mount/leader; do sleep 0.01; done
        exec 3<> /dev/fuse && mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 dead mount ||
            { kill $!; exit 1; }
        echo >> blocked; sleep 5; echo >> stopping; kill $!; wait $!"#;
    let mut command = wrap(&place, &["unshare", "--mount", "sh", "-c", script, "sh"], &run);
    command.stdin(Stdio::null());
    let mut shell = Running::start(command);

    let mut has_ended = || shell.0.try_wait().unwrap().is_some();
    wait_until("the mount", || !place.lines("blocked").is_empty() || has_ended());
    assert!(!has_ended(), "{NO_FUSE}");

    let _follower = place.supervise(&[], "echo >> next; sleep 100");
    place.wait_for_line("stopping", "");
    assert!(place.lines("next").is_empty(), "the follower has taken over before the leader was stopped");

    place.wait_for_line("next", "");
    assert_eq!(shell.code(), exit::BY_SIGTERM);
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn hook_that_cannot_be_killed_harms_no_later_term() {
    let place = Place::new();
    let mut run = place.command("run --name e --restart-limit 3/60s --hook-timeout 300ms");
    // The hook hangs after the first term only.
    run.args(["--on-lost", "test $ELECTION_FENCING_TOKEN -gt 1 || cat mount/x"]);
    run.args(["--", "sh", "-c", "sleep 1; echo >> ended; exit 4"]);

    let exit_status = run_beside_dead_mount(&place, &run);

    assert_eq!(place.lines("ended").len(), 3, "the command of each term must run to its end");
    assert_eq!(exit_status, exit::GAVE_UP);
}

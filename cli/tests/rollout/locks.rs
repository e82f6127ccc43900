//! Tests that an earlier release and the current build interoperate in `lock --once`, `--crash-file` and
//! `serve --for-clients`, and what `doctor` says about their locks.

use dynamo_elector_rig::checks::{assert_contains, case};
use rustix::process::Signal;

use crate::fleet::{Build, Fleet};

#[test]
fn each_build_knows_the_keys_of_the_other() {
    let fleet = Fleet::new();
    let run_once = |build: Build, key: &str| {
        fleet.place(build).run(&["lock", "migrate", "--once", key, "--", "sh", "-c", "echo $0 >> runs", key]).ok();
    };

    for (turn, key) in ["v1", "v2", "v3", "v4"].into_iter().enumerate() {
        let build = Build::of_turn(turn);
        run_once(build, key);
        run_once(build.other(), key);
        run_once(build.other(), "v1");
    }

    assert_eq!(fleet.current.lines("runs"), ["v1", "v2", "v3", "v4"]);
}

/// `lock --once KEY -- false` succeeds only if `KEY` is recorded as done, because `lock` then skips the command.
#[test]
fn keys_outlast_a_term_of_the_other_build() {
    let fleet = Fleet::new();
    for (name, locking_build) in [("new", Build::Current), ("old", Build::Released)] {
        let locker = fleet.place(locking_build);
        let leader = fleet.place(locking_build.other());
        locker.run(&format!("lock {name} --once v1 -- true")).ok();

        leader.run(&format!("run {name} --on-success exit --advertise http://here -- true")).ok();
        locker.run(&format!("lock {name} --once v1 -- false")).ok();

        leader.run(&format!("lock {name} --once v2 -- true")).ok();
        leader.run(&format!("lock {name} --once v1 -- false")).ok();
        locker.run(&format!("lock {name} --once v2 -- false")).ok();
    }
}

#[test]
fn doctor_tells_free_locks_of_either_build_from_deserted_elections() {
    struct Case {
        name: &'static str,
        command: &'static str,
        finding: &'static str,
    }
    let cases = [
        Case { name: "lock", command: "lock NAME -- true", finding: "the lock NAME is free" },
        Case { name: "failed", command: "lock NAME -- false", finding: "the lock NAME is free" },
        Case { name: "once", command: "lock NAME --once v1 -- true", finding: "the lock NAME is free" },
        Case { name: "slots", command: "lock NAME --slots 2 -- true", finding: "NAME is a lock with slots" },
        Case { name: "election", command: "run NAME --on-success exit -- true", finding: "no process leads NAME" },
    ];
    let fleet = Fleet::new();

    for build in Build::BOTH {
        for case in &cases {
            let name = format!("{}-{}", build.name(), case.name);
            fleet.place(build).run(&case.command.replace("NAME", &name));

            let findings = fleet.current.run(&["doctor", &name]).stdout;
            assert_contains(findings, &case.finding.replace("NAME", &name));
        }
    }
}

/// The lease lasts an hour, so the second sidecar can lead before the test times out only if it releases the lease that
/// the killed sidecar has recorded in the crash file.
#[test]
fn each_build_releases_the_lease_in_the_crash_file_of_the_other() {
    let fleet = Fleet::new();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();

    for (name, first_build) in [("rollout", Build::Released), ("rollback", Build::Current)] {
        let _case = case!(name);
        // The rollout and the rollback use separate crash files, because a second crash recorded in the same file would
        // delay the next claim of the lease.
        let file = memory.path().join(name);
        let options = ["--lease", "1h", "--name", name, "--drain", "100ms", "--crash-file", file.to_str().unwrap()];

        for (fencing_token, build) in (1..).zip([first_build, first_build.other()]) {
            let mut sidecar = fleet.place(build).serve(&format!("{name}-{}", build.name()), &options);
            sidecar.wait_for_status("/leader", 200);
            assert_eq!(sidecar.server.get("/leader").json()["fencing_token"], fencing_token);

            sidecar.signal(Signal::KILL);
            sidecar.ended();
        }
    }
}

#[test]
fn clients_of_two_builds_exclude_each_other() {
    let fleet = Fleet::new();
    let serve = |build: Build| fleet.place(build).with_timing("default").serve(build.name(), &["--for-clients", "*"]);
    let released = serve(Build::Released);
    let current = serve(Build::Current);

    for kind in ["locks", "terms"] {
        let path = format!("/v1/{kind}?name={kind}&ttl=1m");
        let mut holder = &released.server;
        let mut rival = &current.server;
        for fencing_token in 1..=3 {
            let _case = case!(kind, fencing_token);
            let lease = holder.post(&format!("{path}&wait=15s"));
            assert_eq!(lease.json()["fencing_token"], fencing_token, "{lease:?}");
            assert_eq!(rival.post(&path).status, 409);

            let release = format!("DELETE {}", lease.header("location").unwrap());
            assert_eq!(holder.send(&release, "").unwrap().status, 204);
            std::mem::swap(&mut holder, &mut rival);
        }
    }
}

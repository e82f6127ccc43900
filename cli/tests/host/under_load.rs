//! Fifty supervisors on a machine whose processors are all busy.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, TREE, outlive, tree_of};
use rustix::process::Pid;

use crate::support::wrap;

const SUPERVISORS: usize = 50;
const BUSY_THREADS: usize = 12;

/// Starts `run` in a session of its own, like a system service, because the kernel's scheduler divides CPU time between
/// sessions.
fn start_in_own_session(place: &Place) -> Running {
    let mut command = wrap(place, &["setsid"], &place.command(&["run", "--name", "e", "--", "sh", "-c", TREE]));
    command.stderr(Stdio::null());
    Running::start(command)
}

/// When the lease is about to expire, the elector drops the future that supervises the command. On a busy machine, the
/// guard process that should kill the command may be dead by then, while the command's processes are still alive.
#[test]
fn no_process_survives_on_a_busy_machine() {
    let (_machine, places) = Place::alone(SUPERVISORS);
    let leaders: Vec<Running> = places.iter().map(start_in_own_session).collect();
    let supervised: Vec<Pid> = leaders.iter().flat_map(tree_of).collect();

    thread::scope(|scope| {
        let end_of_load = Instant::now() + Duration::from_secs(6);
        for _ in 0..BUSY_THREADS {
            scope.spawn(move || while Instant::now() < end_of_load {});
        }

        // No leader can renew its lease while the tables are blocked, so all supervised processes must die.
        let mut blocked_tables = Vec::new();
        outlive(&supervised, || blocked_tables.extend(places.iter().map(Place::block_table)));
    });
}

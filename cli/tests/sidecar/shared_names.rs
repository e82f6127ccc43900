//! `lock --once KEY` stores `KEY` in the lock's record, so that the command does not run again for that key. The stored
//! keys must survive when elections, other holders or operators use the lock's name.

use dynamo_elector::{Embedded, LockClient};
use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, wait_until};
use rustix::process::Signal;

use crate::clients::Lease;

const NAME: &str = "command/migrate";

/// Runs a command with `--once`. If the command runs, it adds its key to the file `runs`.
#[track_caller]
fn run_once(place: &Place, key: &str) {
    place.run(&["lock", NAME, "--once", key, "--", "sh", "-c", "echo $0 >> runs", key]).ok();
}

/// Another use of the lock's name.
#[derive(Debug, Clone, Copy)]
enum Use {
    /// A client takes and releases a lease at this path of a sidecar.
    Client(&'static str),
    /// A process with this command line leads an election of that name until the test stops the process.
    Leader(&'static str),
    /// These command lines run one after the other. `NAME` stands for the name.
    Commands(&'static [&'static str]),
}

fn use_name(place: &Place, usage: Use) {
    match usage {
        Use::Client(path) => {
            let sidecar = place.serve("sidecar", &["--for-clients", NAME]);
            Lease::take(&sidecar.server, &format!("{path}?name={NAME}&wait=15s")).release("");
        }
        Use::Leader(line) => {
            place.write("crontab", "CRON_TZ=UTC\n@yearly true");
            let mut leader = place.logged(place.command(&format!("--owner leader {line} --name {NAME}")));
            wait_until("the term", || place.run(&format!("is-leader {NAME} --owner leader")).code == 0);
            // `lock --once` must skip the command for this key even while the leader holds the name.
            run_once(place, "v41");
            leader.signal(Signal::TERM);
            leader.code();
        }
        Use::Commands(lines) => {
            for line in lines {
                place.run(&line.replace("NAME", NAME)).ok();
            }
        }
    }
}

/// The table starts with a record in which the released build c69a586 has marked `--once v41` as done. The first round
/// rewrites that record, so the second round tests the record as the current build writes it.
#[test]
fn keys_of_once_outlast_terms_locks_and_operators() {
    for usage in [
        Use::Client("/v1/terms"),
        Use::Client("/v1/locks"),
        Use::Commands(&["run NAME --on-success exit -- true"]),
        Use::Commands(&["run NAME --on-success exit --advertise http://here -- true", "retire NAME --yes"]),
        Use::Leader("serve --listen 127.0.0.1:0 --drain 0s --advertise http://here"),
        Use::Leader("cron crontab"),
        Use::Commands(&["lock NAME -- true", "lock NAME --slots 2 -- true", "unlock NAME --yes", "repair NAME --yes"]),
    ] {
        let place = Place::new();
        std::fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/stored/c69a586.db"), place.file()).unwrap();

        for round in 1..=2 {
            let _case = case!(usage, round);
            use_name(&place, usage);
            run_once(&place, "v41");
            run_once(&place, "v43");
            assert_eq!(place.lines("runs"), ["v43"]);
        }
    }
}

#[tokio::test]
async fn keys_of_once_and_the_data_of_a_program_outlast_each_other() {
    let place = Place::new();
    run_once(&place, "v1");
    let locks = LockClient::embedded(&Embedded::open(place.file()).unwrap(), "locks").build().await.unwrap();

    locks.acquire(NAME).clear_data().await.unwrap().release().await.unwrap();
    run_once(&place, "v1");
    assert_eq!(place.lines("runs"), ["v1"]);

    locks.acquire(NAME).data("cursor 7").await.unwrap().release().await.unwrap();
    for key in ["v1", "v2", "v2", "v1"] {
        run_once(&place, key);
    }
    assert_eq!(place.lines("runs"), ["v1", "v2"]);
    assert_eq!(locks.get(NAME).await.unwrap().unwrap().data(), Some(&b"cursor 7"[..]));
}

//! This build must understand the `--once` keys and the crash file of each stored commit. The script
//! `cli/tests/data/stored/add-commands` has created them with that commit's binary.

use std::io::Write;
use std::os::unix::fs::MetadataExt;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::stored::{commits_since, fixture};
use tempfile::NamedTempFile;

use crate::interface::stored_table;

/// The first commit with `--once` and `--crash-file`.
const FIRST_COMMIT: &str = "c69a586";

/// Each commit has left a table in which `lock --once` succeeded for the first two of `keys`, and failed for the key
/// `failed`.
#[test]
fn stored_keys_of_once_hold() {
    let keys = ["v41", r#"v42 "ä""#, "failed", "v43"];
    for commit in commits_since(FIRST_COMMIT) {
        let place = stored_table(commit);

        for key in keys.repeat(2) {
            place.run(&["lock", "command/migrate", "--once", key, "--", "sh", "-c", "echo $0 >> runs", key]).ok();
        }

        assert_eq!(place.lines("runs"), ["failed", "v43"], "commit {commit}");
    }
}

/// In the stored table, an election has used the lock's name after the command for the key `v7` succeeded. The test
/// runs `false`, so exit status 0 proves that `lock` has skipped the command.
#[test]
fn stored_keys_of_once_outlast_an_election() {
    let place = stored_table("98569609");

    place.run("lock command/shared --once v7 -- false").ok();
    place.run("lock command/shared --once v8 -- false").ends_with(1);
}

/// The stored lock has run for the keys 1 to 102, of which its own record holds the last 100.
#[test]
fn stored_keys_of_once_hold_in_the_second_record() {
    let place = stored_table("d37e208e");

    for key in [1, 2, 3, 102] {
        place.run(&format!("lock command/billing --once {key} -- false")).ok();
    }
    place.run("lock command/billing --once 103 -- false").ends_with(1);
}

#[test]
#[ignore = "long: the gate runs it"]
fn stored_crash_file_releases_its_lease() {
    for commit in commits_since(FIRST_COMMIT) {
        let _case = case!(commit);
        let place = stored_table(commit);
        let crash_file = restore_crash_file(commit);
        // The lease lasts an hour, so the next process can lead during the test only if it releases that lease.
        assert_contains(place.run("status command/crashed --json").stdout, r#""lease_ms":3600000"#);

        let crash_path = crash_file.path().to_str().unwrap();
        let next = place.serve("next", &["--name", "command/crashed", "--crash-file", crash_path]);

        next.wait_for_status("/leader", 200);
        assert_eq!(next.server.get("/leader").json()["fencing_token"], 2);
    }
}

/// Copies the crash file that a commit has written. The file's trailer contains the boot ID and the file's inode, so
/// that a copy can't release a lease. This function rewrites those two values to match the copy, and nothing else.
fn restore_crash_file(commit: &str) -> NamedTempFile {
    const MARK_OFFSET: usize = 32 * 1024;
    const IDENTITY_WORD: usize = 2;
    let stored = std::fs::read(fixture(&format!("{commit}.crash"))).unwrap();
    let (slots, mark) = stored.split_at(MARK_OFFSET);

    let mut copy = NamedTempFile::new_in("/dev/shm").unwrap();
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let metadata = copy.as_file().metadata().unwrap();
    let identity = format!("{}/{}/{}", boot_id.trim(), metadata.dev(), metadata.ino());

    let mut words: Vec<&str> = std::str::from_utf8(mark).unwrap().split(' ').collect();
    words[IDENTITY_WORD] = &identity;
    copy.write_all(&[slots, words.join(" ").as_bytes()].concat()).unwrap();
    copy
}

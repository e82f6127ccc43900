//! The file of the embedded engine excludes a second holder, however processes reach it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use dynamo_elector::{Embedded, Lock, LockClient, Timing};
use dynamo_elector_rig::cli::{Done, Place, finish, program, wait_for};
use dynamo_elector_rig::simulated::support::text;

/// Holds `k` in this process, with a lease that outlasts a loaded machine.
async fn hold(file: &Path) -> Lock {
    let timing = Timing::builder().lease(Duration::from_secs(20)).heartbeat(Duration::from_millis(500));
    let locks = LockClient::embedded(&Embedded::open(file).unwrap(), "locks").timing(timing.build().unwrap());
    locks.build().await.unwrap().acquire("k").await.unwrap()
}

/// Another process runs this, in the folder of the table.
fn run_on(table: &Place, file: &str, arguments: &str) -> Done {
    let mut command = program();
    command.args(["--embedded", file]).args(arguments.split(' ')).current_dir(table.path());
    finish(command)
}

const TRY: &str = "lock k --try -- true";

#[tokio::test]
async fn file_that_is_opened_again_has_one_holder() {
    let table = Place::with_table();
    let lock = hold(&table.file()).await;
    let link = table.file().with_file_name("link.db");
    symlink("locks.db", &link).unwrap();
    let _second = Embedded::open(table.file()).unwrap();
    drop(Embedded::open(link).unwrap());
    // A process that believes to be the last one deletes the log when it closes the file.
    table.run("doctor");
    table.run("list").ok();
    table.run("table create").ok();
    for path in ["locks.db", "./link.db", "file:locks.db"] {
        run_on(&table, path, TRY).ends_with(124);
    }
    lock.release().await.unwrap();
    assert_eq!(table.run("status k").code, 1, "others see what the holder writes");
}

#[test]
fn database_of_one_process_is_refused() {
    let table = Place::without_table();
    for path in [":memory:", "file::memory:", "file:a?mode=memory", "file:a?nolock=1", "file:"] {
        let done = run_on(&table, path, TRY).ends_with(125);
        assert!(done.stderr.contains("path of a file"), "{done:?}");
    }
    assert_eq!(Embedded::open("").unwrap_err().kind(), dynamo_elector::ErrorKind::InvalidInput);
    assert_eq!(fs::read_dir(table.path()).unwrap().count(), 0);
}

/// SQLite finds its log by the name of the file, so each name would have its own holders.
#[tokio::test]
async fn second_name_of_the_file_is_refused() {
    let table = Place::with_table();
    let _lock = hold(&table.file()).await;
    let other = table.file().with_file_name("other.db");
    fs::hard_link(table.file(), &other).unwrap();
    assert!(run_on(&table, "other.db", TRY).ends_with(125).stderr.contains("hard link"));
    // Now it was renamed under its holder. A file that is mounted without its folder looks the same.
    fs::remove_file(table.file()).unwrap();
    assert!(run_on(&table, "other.db", TRY).ends_with(125).stderr.contains("in use"));
    assert!(Embedded::open(other).unwrap_err().to_string().contains("in use"));
}

#[tokio::test]
async fn deleted_or_replaced_log_is_noticed() {
    for (name, what) in [("locks.db-wal", "deleted"), ("locks.db-shm", "deleted"), ("locks.db-wal", "replaced")] {
        let table = Place::with_table();
        let locks = LockClient::embedded(&Embedded::open(table.file()).unwrap(), "locks").heartbeats(false);
        let locks = locks.build().await.unwrap();
        let _lock = locks.acquire("k").await.unwrap();
        let (log, old) = (table.file().with_file_name(name), table.file().with_file_name("old"));
        fs::rename(&log, &old).unwrap();
        if what == "replaced" {
            fs::copy(&old, &log).unwrap();
        } else {
            assert!(table.run(TRY).ends_with(125).stderr.contains("in use"), "{name}");
        }
        let error = locks.get("k").await.unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(what), "{error}");
        let status = wait_for("the record", || Some(table.run("status k")).filter(|done| done.code <= 1));
        assert_eq!(status.code, 0, "{name} {what}: the holder's record is kept");
    }
}

/// SQLite before 3.51.3 can lose a write that overlaps the checkpoint of another connection.
#[tokio::test]
async fn writers_take_turns() {
    let table = Place::with_table();
    let client = Embedded::open(table.file()).unwrap().client();
    let turn = fs::File::open(table.file().with_file_name("locks.db-wal")).unwrap();
    turn.lock().unwrap();
    table.run("list").ok();
    let mut write = Box::pin(client.put_item().table_name("locks").item("key", text("k")).send());
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut write).await.is_err(), "it waits for its turn");
    turn.unlock().unwrap();
    write.await.unwrap();
}

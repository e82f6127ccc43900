//! A lock in a file of the embedded engine has one holder, whichever path the processes use for the file.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use dynamo_elector::{Embedded, ErrorKind, Lock, LockClient, Timing};
use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Done, Place, exit, finish, program, wait_for};
use dynamo_elector_rig::simulated::support::text;

const TRY_LOCK: &str = "lock k --try -- true";

/// Acquires the lock `k` in this process, with a lease that is long enough for a loaded machine.
async fn acquire(file: &Path) -> Lock {
    let timing = Timing::builder().lease(Duration::from_secs(20)).heartbeat(Duration::from_millis(500));
    let locks = LockClient::embedded(&Embedded::open(file).unwrap(), "locks").timing(timing.build().unwrap());
    locks.build().await.unwrap().acquire("k").await.unwrap()
}

/// Tries the lock `k` in another process, with a path that is relative to the table's folder.
fn try_lock_through(table: &Place, path: &str) -> Done {
    let mut command = program();
    command.args(["--embedded", path]).args(TRY_LOCK.split(' ')).current_dir(table.path());
    finish(command)
}

#[tokio::test]
async fn file_that_is_opened_again_has_one_holder() {
    let table = Place::with_table();
    let lock = acquire(&table.file()).await;
    let link = table.path().join("link.db");
    symlink("locks.db", &link).unwrap();

    // Closing a second handle to the file must not drop this process's file locks. Otherwise the next process would
    // assume that it is the file's last user, and would delete the write-ahead log when it exits.
    let _second_engine = Embedded::open(table.file()).unwrap();
    drop(Embedded::open(link).unwrap());
    table.run("doctor");
    table.run("list").ok();
    table.run("table create").ok();

    for path in ["locks.db", "./link.db", "file:locks.db"] {
        try_lock_through(&table, path).ends_with(exit::BUSY);
    }

    // Other processes still see the holder's writes.
    lock.release().await.unwrap();
    table.run("status k").ends_with(exit::NO);
}

#[test]
fn database_of_one_process_is_refused() {
    let table = Place::without_table();

    for path in [":memory:", "file::memory:", "file:a?mode=memory", "file:a?nolock=1", "file:"] {
        let _case = case!(path);
        assert_contains(try_lock_through(&table, path).ends_with(exit::OWN_ERROR).stderr, "path of a file");
    }
    assert_eq!(Embedded::open("").unwrap_err().kind(), ErrorKind::InvalidInput);

    assert_eq!(fs::read_dir(table.path()).unwrap().count(), 0, "a refused path must create no file");
}

/// SQLite derives the path of the write-ahead log from the file's name. Processes that use different names would
/// therefore not see each other's writes, and could hold the same lock.
#[tokio::test]
async fn second_name_of_the_file_is_refused() {
    let table = Place::with_table();
    let _lock = acquire(&table.file()).await;
    let second_name = table.path().join("other.db");

    fs::hard_link(table.file(), &second_name).unwrap();
    assert_contains(try_lock_through(&table, "other.db").ends_with(exit::OWN_ERROR).stderr, "hard link");

    // Removing the original name amounts to renaming the file while it is in use. A file that is bind-mounted without
    // its folder looks the same to the engine.
    fs::remove_file(table.file()).unwrap();
    assert_contains(try_lock_through(&table, "other.db").ends_with(exit::OWN_ERROR).stderr, "in use");
    assert_contains(Embedded::open(second_name).unwrap_err(), "in use");
}

#[tokio::test]
async fn deleted_or_replaced_log_is_noticed() {
    #[derive(Debug)]
    enum Damage {
        Deleted,
        Replaced,
    }

    for (name, damage) in
        [("locks.db-wal", Damage::Deleted), ("locks.db-shm", Damage::Deleted), ("locks.db-wal", Damage::Replaced)]
    {
        let _case = case!(name, damage);
        let table = Place::with_table();
        let engine = Embedded::open(table.file()).unwrap();
        let locks = LockClient::embedded(&engine, "locks").heartbeats(false).build().await.unwrap();
        drop(engine);
        let _lock = locks.acquire("k").await.unwrap();

        let file = table.path().join(name);
        let moved_file = table.path().join("old");
        fs::rename(&file, &moved_file).unwrap();
        let expected_cause = match damage {
            Damage::Deleted => {
                assert_contains(table.run(TRY_LOCK).ends_with(exit::OWN_ERROR).stderr, "in use");
                "deleted"
            }
            Damage::Replaced => {
                fs::copy(&moved_file, &file).unwrap();
                "replaced"
            }
        };

        let error = locks.get("k").await.unwrap_err();
        assert_contains(&error, name);
        assert_contains(&error, expected_cause);

        // Once other processes can open the file again, they find the holder's record.
        let status = wait_for("an answer", || Some(table.run("status k")).filter(|done| done.code < exit::UNKNOWN));
        status.ok();
    }
}

/// SQLite before 3.51.3 can lose a write that overlaps the checkpoint of another connection. So each writer takes a
/// file lock on the write-ahead log.
#[tokio::test]
async fn writers_take_turns() {
    let table = Place::with_table();
    let client = Embedded::open(table.file()).unwrap().client();
    let log = fs::File::open(table.path().join("locks.db-wal")).unwrap();

    // While another writer has the file lock, a reader proceeds, but a writer waits.
    log.lock().unwrap();
    table.run("list").ok();
    let mut write = Box::pin(client.put_item().table_name("locks").item("key", text("k")).send());
    let early_result = tokio::time::timeout(Duration::from_secs(1), &mut write).await;
    assert!(early_result.is_err(), "the write has not waited: {early_result:?}");

    log.unlock().unwrap();
    write.await.unwrap();
}

/// The engine commits a table's description before it creates the SQLite table for the items.
#[test]
fn table_whose_creator_was_killed_can_be_used() {
    let place = Place::with_table();
    place.block_table().execute_batch("DROP TABLE locks; COMMIT").unwrap();

    let done = place.run("lock k --wait 10s -- echo ran").ok();

    assert_eq!(done.stdout, "ran\n");
}

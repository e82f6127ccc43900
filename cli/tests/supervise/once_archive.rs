//! `lock --once` with more keys than the lock's own record holds.

use std::ops::Range;

use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Embedded, LockClient};
use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, exit};

const ARCHIVE: &str = "billing#once";

async fn client(place: &Place) -> LockClient {
    LockClient::embedded(&Embedded::open(place.file()).unwrap(), "locks").build().await.unwrap()
}

/// Marks these keys as done, in place of the keys in the lock's data. Running a command for each would take long.
async fn store_keys(place: &Place, keys: Range<u32>) {
    let keys: Vec<String> = keys.map(|key| key.to_string()).collect();
    let data = serde_json::json!({ "once": 1, "keys": keys }).to_string();
    client(place).await.acquire("billing").data(data).await.unwrap().release().await.unwrap();
}

/// Passes each key to `lock --once`, and returns the keys for which the command has run.
#[track_caller]
fn keys_that_run(aws: &Aws, keys: impl IntoIterator<Item = u32>) -> Vec<u32> {
    let runs = |key: &u32| aws.run(&format!("lock billing --once {key} -- echo ran")).ok().stdout == "ran\n";
    keys.into_iter().filter(runs).collect()
}

fn archive_requests(aws: &Aws) -> usize {
    aws.calls().iter().filter(|call| call.key() == Some(ARCHIVE)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn displaced_keys_do_not_run_again() {
    let aws = Aws::start();
    aws.assume("lock-user");
    store_keys(&aws.table, 0..100).await;

    assert_eq!(keys_that_run(&aws, 100..103), [100, 101, 102]);

    assert_eq!(keys_that_run(&aws, [0, 1, 2, 3, 102, 103, 3]), [103]);
    assert_eq!(aws.denied(), [""; 0]);
    assert_lacks(aws.table.run("list").ok().stdout, ARCHIVE);
    assert_contains(aws.table.run("list --all").ok().stdout, ARCHIVE);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_archive_has_the_attributes_of_a_released_lock() {
    let place = Place::with_table();
    store_keys(&place, 0..100).await;

    place.run("lock billing --once 100 -- true").ok();

    let table = Embedded::open(place.file()).unwrap().client();
    let read = table.get_item().table_name("locks").key("key", AttributeValue::S(ARCHIVE.to_owned()));
    let item = read.send().await.unwrap().item.unwrap();
    let mut names: Vec<&str> = item.keys().map(String::as_str).collect();
    names.sort_unstable();
    assert_eq!(
        names.join(" "),
        "isReleased key leaseDuration onceArchive onceHashes onceWrite ownerName recordVersionNumber"
    );
    let texts = ["ownerName", "leaseDuration", "isReleased"].map(|name| item[name].as_s().unwrap().as_str());
    assert_eq!(texts, ["lock --once", "1000", "1"]);
    assert_eq!(item["onceWrite"], item["recordVersionNumber"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_hashes_keep_their_meaning() {
    const START_OF_SHA_256_OF_ABC: [u8; 8] = [0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea];
    let place = Place::with_table();
    let locks = client(&place).await;
    let id = || AttributeValue::S("id".to_owned());
    let hashes = AttributeValue::B([[0; 8], START_OF_SHA_256_OF_ABC].concat().into());
    let lock = locks.acquire("billing").attribute("onceArchive", id()).await.unwrap();
    let archive = locks.acquire(ARCHIVE).attribute("onceArchive", id()).attribute("onceHashes", hashes).await.unwrap();
    lock.release().await.unwrap();
    archive.release().await.unwrap();

    assert_eq!(place.run("lock billing --once abc -- echo ran").ok().stdout, "");
    assert_eq!(place.run("lock billing --once abd -- echo ran").ok().stdout, "ran\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn first_hundred_keys_need_no_second_record() {
    let aws = Aws::start();
    store_keys(&aws.table, 0..99).await;

    assert_eq!(keys_that_run(&aws, [99, 0, 99]), [99]);

    assert_eq!(archive_requests(&aws), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_key_runs_under_a_policy_without_the_second_record() {
    let aws = Aws::start();
    aws.rule(|call| call.key() != Some(ARCHIVE));
    store_keys(&aws.table, 0..100).await;

    assert_eq!(keys_that_run(&aws, [100, 101, 100]), [100, 101]);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permission_is_named_despite_quiet() {
    let aws = Aws::start();
    store_keys(&aws.table, 0..100).await;
    keys_that_run(&aws, [100]);
    aws.rule(|call| call.key() != Some(ARCHIVE));

    let done = aws.run("-q lock billing --once 101 -- echo ran").ok();

    assert_eq!(done.stdout, "ran\n");
    assert_contains(done.stderr, "dynamodb:UpdateItem are needed for the key billing#once");
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_of_the_second_record_lose_no_key_and_repeat_no_command() {
    let aws = Aws::start();
    store_keys(&aws.table, 0..100).await;
    let fail_archive = || aws.fail(|call| (call.key() == Some(ARCHIVE)).then_some("ValidationException"));

    // The displaced key stays in the lock's record until it can be moved.
    fail_archive();
    assert_eq!(keys_that_run(&aws, [100, 0]), [100]);
    aws.fail(|_| None);
    assert_eq!(keys_that_run(&aws, [101, 0, 1]), [101]);

    fail_archive();
    let unknown = aws.run("lock billing --once 0 -- echo ran").ends_with(exit::OWN_ERROR);
    assert_eq!(unknown.stdout, "");
    assert_contains(unknown.stderr, "can't tell whether the command has succeeded for 0");
    assert_eq!(aws.table.state("billing"), "released");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_that_passes_loses_no_key() {
    for code in ["AccessDeniedException", "InvalidSignatureException"] {
        let aws = Aws::start();
        store_keys(&aws.table, 0..100).await;

        aws.fail(move |call| (call.key() == Some(ARCHIVE)).then_some(code));
        assert_eq!(keys_that_run(&aws, [100]), [100]);
        aws.fail(|_| None);

        assert_eq!(keys_that_run(&aws, [101, 0, 1]), [101], "{code}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retiring_the_lock_forgets_displaced_keys_but_retiring_its_election_does_not() {
    let aws = Aws::start();
    let locks = client(&aws.table).await;
    store_keys(&aws.table, 0..100).await;
    keys_that_run(&aws, [100]);

    aws.table.run("run billing --on-success exit -- true").ok();
    aws.table.run("retire billing --yes").ok();
    assert_eq!(keys_that_run(&aws, [0]), [0; 0]);

    // The library does not know of the second record.
    aws.table.run("lock billing -- true").ok();
    locks.retire("billing").await.unwrap();
    store_keys(&aws.table, 200..300).await;
    assert_eq!(keys_that_run(&aws, [300, 0, 200]), [300, 0]);

    aws.table.run("retire billing --yes").ok();
    let archive = locks.get(ARCHIVE).await.unwrap().unwrap();
    assert!(archive.attributes().is_empty(), "{archive:?}");
    assert_eq!(keys_that_run(&aws, [200]), [200]);
}

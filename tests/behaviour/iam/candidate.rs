//! A candidate in production campaigns on an existing table, and keeps its fencing tokens in a fence record.

use dynamo_elector::testing::Faults;
use dynamo_elector::{Elector, Handoff, ReleaseOutcome};

use super::{assert_only_reads_and_updates, wait_for_ttl_check};
use crate::checks::{Requests, assert_in_range, assert_matches};
use crate::fixture::{fence_record, plain, table};
use crate::setup::{acquire_and_release, new_elector};
use crate::support::{sleep, work_until_cancelled};

pub(super) async fn leads_with_fence_record() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    let locks = fence_record(plain(&engine, &faults)).build().await.unwrap();
    assert!(locks.table_was_checked());
    wait_for_ttl_check().await;

    let elector = Elector::builder(&locks, "nightly-billing").advertise("http://one").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert_eq!(leadership.fencing_token(), 1);
    leadership.restore_fence().await.unwrap();
    leadership.hand_off().await;

    let again = elector.campaign().await.unwrap();
    assert_eq!(again.fencing_token(), 2);
    again.resign().await;
    elector.shutdown().await;

    let elector = new_elector(&locks, "nightly-billing");
    let elected = elector.run_until(elector.wait_for_leadership(), work_until_cancelled).await.unwrap();
    assert_matches!(elected, Some(Ok(())));

    let sent = Requests::from_start(&faults).operations();
    assert_eq!(sent[..2], ["DescribeTable", "DescribeTimeToLive"], "the start-up check");
    assert_only_reads_and_updates(&sent[2..]);
    faults
}

/// The operator uses a candidate's client, because the candidate's policy also covers an operator's requests.
pub(super) async fn sends_and_obeys_operator_requests() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    let name = "nightly-billing";
    let release_file = tempfile::tempfile().unwrap();

    let client_one = plain(&engine, &faults).simulated(1).build().await.unwrap();
    let settings = Elector::builder(&client_one, name).candidate_name("one");
    let one = settings.release_file(release_file.try_clone().unwrap()).build().unwrap();
    let client_two = plain(&engine, &faults).simulated(2).build().await.unwrap();
    let two = Elector::builder(&client_two, name).candidate_name("two").build().unwrap();

    let operate = async {
        one.wait_for_leadership().await.unwrap();
        two.run_in_background(work_until_cancelled).unwrap();
        assert_eq!(two.wait_for_leader().await.unwrap().candidate_name.as_deref(), Some("one"));

        let operator = client_two.operator("ops");
        assert_matches!(operator.hand_off(name).await, Ok(Handoff::Done(_)));
        assert_matches!(operator.transfer(name, "one").await, Ok(Handoff::Done(_)));
        assert_matches!(operator.resign(name).await, Ok(Handoff::Done(_)));
        operator.pause_after_term(name).await.unwrap();
        operator.pause(name).await.unwrap();
        operator.resume(name).await.unwrap();

        two.pause().await;
        one.wait_for_leadership().await.unwrap();
        sleep(1_000).await;
        assert_in_range("the number of past terms", one.past_terms().await.unwrap().len(), 4..);

        // The leader crashes, and the other client releases the lease on its behalf.
        client_one.fail_keeper();
        assert_eq!(client_two.release_from_file(&release_file).await.unwrap(), ReleaseOutcome::Released);
    };
    let (crashed_run, ()) = tokio::join!(one.run(work_until_cancelled), operate);

    assert_matches!(crashed_run, Err(_));
    client_two.shutdown().await;
    faults
}

/// `doctor --self-test` writes to a key of its own, which the candidate's IAM policy must allow. The command line's
/// tests run the whole self-test under that policy.
pub(super) async fn acquires_self_test_key() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    let locks = fence_record(plain(&engine, &faults)).build().await.unwrap();

    acquire_and_release(&locks, "nightly-billing#self-test").await;
    faults
}

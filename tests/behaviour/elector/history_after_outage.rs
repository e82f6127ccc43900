//! The history of an election during and after an outage in which reads work, but writes fail.
//!
//! In such an outage, candidates claim the expired record and take their claims back. The first write that DynamoDB
//! applies afterwards is often the release of such a claim, and not the claim of the next leader.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{EndReason, FencingTokens, LockClient, ServiceHandle};

use crate::checks::{Requests, assert_in_range, case, is_update};
use crate::fixture::{admin, candidate};
use crate::setup::new_elector;
use crate::support::{is_release, key_of, simulated, sleep, slow};

/// Enough time after an outage for an election, and for the entry in the history.
const RECOVERY_SECONDS: u64 = 40;

#[derive(Debug)]
struct Outage {
    replicas: u64,
    fencing: FencingTokens,
    write_fault: Fault,
    seconds: u64,
}

/// The fencing tokens of the terms whose work has ended, in order.
type EndedTerms = Arc<Mutex<Vec<u64>>>;

fn start_replica(locks: &LockClient, ended: &EndedTerms) -> ServiceHandle {
    let ended = Arc::clone(ended);
    let service = new_elector(locks, "job").run_in_background(move |leadership| {
        let ended = Arc::clone(&ended);
        async move {
            leadership.cancelled().await;
            ended.lock().unwrap().push(leadership.fencing_token());
            Ok(())
        }
    });
    service.unwrap()
}

async fn listed_terms(operator: &LockClient) -> Vec<u64> {
    let terms = operator.past_terms("job").await.unwrap();
    terms.iter().map(|term| term.fencing_token.unwrap()).collect()
}

/// Checks each second that the history lists no term twice, and only terms that have ended.
async fn watch_history(seconds: u64, operator: &LockClient, ended: &EndedTerms) {
    for _ in 0..seconds {
        sleep(1_000).await;
        let listed = listed_terms(operator).await;
        let ended = ended.lock().unwrap().clone();
        assert!(listed.is_sorted_by(|earlier, later| earlier < later), "a term is listed twice: {listed:?}");
        assert!(listed.iter().all(|term| ended.contains(term)), "{listed:?} are listed, but {ended:?} have ended");
    }
}

/// Returns the terms that have ended, but that the history lacks after the recovery.
async fn missing_terms(outage: &Outage) -> Vec<u64> {
    let operator = admin().await;
    let faults = Faults::none();
    let ended = EndedTerms::default();
    let mut replicas = Vec::new();
    for replica in 0..outage.replicas {
        let setup = candidate().on(&operator.engine).faults(&faults).seed(outage.seconds * 10 + replica);
        let locks = setup.with(|settings| settings.fencing_tokens(outage.fencing)).await;
        replicas.push((start_replica(&locks, &ended), locks));
    }
    watch_history(4, &operator, &ended).await;

    let write_fault = outage.write_fault.clone();
    faults.set(move |call| if is_update(call) { write_fault.clone() } else { Fault::Deliver });
    watch_history(outage.seconds, &operator, &ended).await;
    faults.set(|_| Fault::Deliver);
    watch_history(RECOVERY_SECONDS, &operator, &ended).await;

    let listed = listed_terms(&operator).await;
    let ended = ended.lock().unwrap().clone();
    assert!(!ended.is_empty(), "the outage must end a term");
    ended.into_iter().filter(|term| !listed.contains(term)).collect()
}

/// Tries outages of each length with one to three replicas, with and without a fence record. Returns the outages after
/// which a term is missing.
fn outages_that_lose_a_term(write_fault: &Fault, lengths: impl IntoIterator<Item = u64>) -> Vec<Outage> {
    let mut found = Vec::new();
    for seconds in lengths {
        for replicas in 1..=3 {
            for fencing in [FencingTokens::default(), FencingTokens::FenceRecord] {
                let outage = Outage { replicas, fencing, write_fault: write_fault.clone(), seconds };
                let _case = case!(outage);
                let missing = simulated(seconds, |_| missing_terms(&outage));
                if !missing.is_empty() {
                    found.push(outage);
                }
            }
        }
    }
    found
}

#[test]
fn term_that_an_outage_has_ended_is_listed() {
    let outages = outages_that_lose_a_term(&Fault::ServerError, [21]);

    assert!(outages.is_empty(), "a term is missing after {outages:?}");
}

#[test]
#[ignore = "a sweep: 240 outages"]
fn term_is_listed_after_outages_of_any_length() {
    let mut outages = Vec::new();
    for write_fault in [Fault::ServerError, Fault::LoseRequest, Fault::Throttle, Fault::ConnectError] {
        outages.extend(outages_that_lose_a_term(&write_fault, (9..=45).step_by(4)));
    }

    assert!(outages.is_empty(), "a term is missing after {} outages: {outages:?}", outages.len());
}

/// A candidate can't tell whether its unanswered writes have replaced a term, so the history may lack that term. What
/// the history lists must still be true, which [`watch_history`] checks.
#[test]
#[ignore = "a sweep: 30 outages"]
fn unanswered_writes_add_no_false_term() {
    let outages = outages_that_lose_a_term(&Fault::LoseResponse, (9..=45).step_by(9));

    println!("a term is missing after {} outages", outages.len());
}

/// The leader's release is delayed for longer than its lease. The follower's claims fail, and the releases that take them
/// back fail or are refused, so the follower has overwritten nothing. If it recorded the term as it has last seen it,
/// the history would show a crash.
#[tokio::test(start_paused = true)]
async fn withdrawn_claim_without_a_confirmed_release_records_no_term() {
    for delay in [16_000, 20_000, 40_000] {
        let _case = case!(delay);
        let [leader, follower] = candidate().pair().await;
        let elector = new_elector(&leader, "job");
        let leadership = elector.campaign().await.unwrap();
        let _following = start_replica(&follower, &EndedTerms::default());
        sleep(1_000).await;
        let requests = Requests::from_now(&follower.faults);

        let writes_record = |call: &Call| is_update(call) && key_of(call) == "job";
        follower.faults.set(move |call| if writes_record(call) { Fault::ServerError } else { Fault::Deliver });
        leader.faults.set(move |_| slow(delay, 0));
        tokio::join!(leadership.resign(), sleep(delay + 1));
        assert_in_range("the releases of withdrawn claims", requests.matching(is_release).len(), 1..);
        follower.faults.set(|_| Fault::Deliver);
        sleep(RECOVERY_SECONDS * 1_000).await;

        let terms = follower.past_terms("job").await.unwrap();
        let reasons: Vec<_> = terms.iter().map(|term| term.end_reason).collect();
        assert_eq!(reasons, [Some(EndReason::Resigned)]);
    }
}

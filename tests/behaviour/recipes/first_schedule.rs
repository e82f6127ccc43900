//! The billing job of the first program in `docs/scheduling.md`, and the advice of `Schedule::lead` to give a schedule
//! an election of its own.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::{Elector, LockClient, ServiceHandle};

use crate::fixture::scheduler;
use crate::support::{seconds, sleep};

const CUSTOMERS: usize = 200;

/// The idempotency keys that the payment service has seen. Each stands for one charge.
type Charges = Arc<Mutex<BTreeSet<String>>>;

/// Starts a replica whose job is due after one minute, and then needs 20 s.
fn start_billing(locks: &LockClient, charges: &Charges) -> ServiceHandle {
    let elector = Elector::builder(locks, "billing").build().unwrap();
    let billing = Job::cron("nightly-billing", "1 1 * * *").time_zone("Europe/Berlin").at_least_once();
    let charges = Arc::clone(charges);
    let bill = move |run: Run| {
        let charges = Arc::clone(&charges);
        async move {
            for customer in 0..CUSTOMERS {
                sleep(100).await;
                charges.lock().unwrap().insert(format!("{}/{customer}", run.id()));
            }
            Ok(())
        }
    };
    Schedule::builder(&elector).job(billing.timeout(seconds(30 * 60)), bill).build().unwrap().start().unwrap()
}

#[test]
fn page_bills_at_least_once() {
    let page = include_str!("../../../docs/scheduling.md");
    let billing = page.lines().find(|line| line.contains("let billing = ")).unwrap();

    assert!(billing.ends_with(".at_least_once();"), "{billing}");
}

#[tokio::test(start_paused = true)]
async fn each_customer_is_charged_once_through_a_deploy() {
    let [old, new] = scheduler().pair().await;
    let charges = Charges::default();
    let old_release = start_billing(&old, &charges);
    sleep(63_000).await;

    old_release.shutdown().await.unwrap();
    let charged_by_old_release = charges.lock().unwrap().len();
    let _new_release = start_billing(&new, &charges);
    sleep(30_000).await;

    assert!((1..CUSTOMERS).contains(&charged_by_old_release), "{charged_by_old_release}");
    assert_eq!(charges.lock().unwrap().len(), CUSTOMERS);
}

#[tokio::test(start_paused = true)]
async fn failure_of_work_in_another_election_does_not_cut_a_run() {
    let locks = scheduler().await;
    let charges = Charges::default();
    let _billing = start_billing(&locks, &charges);
    let relay = Elector::builder(&locks, "relay").build().unwrap();
    let fail_during_the_run = |leadership| async move {
        let _leadership = leadership;
        sleep(65_000).await;
        Err("the broker is gone".into())
    };
    let _relay = relay.run_in_background(fail_during_the_run).unwrap();

    sleep(81_000).await;

    assert!(relay.status().latest().last_end.is_some(), "the relay's term must have ended");
    assert_eq!(charges.lock().unwrap().len(), CUSTOMERS);
}

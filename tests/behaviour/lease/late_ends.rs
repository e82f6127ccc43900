//! A pause of the process outlasts the lease. What is reported then, and whether the elector goes on, must not depend on
//! whether the keeper or the work runs first.

use std::future::pending;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, ErrorKind, Leadership, LockClient, Transition, WorkResult};
use futures::StreamExt;

use crate::fixture::{TestClient, candidate, lock_user};
use crate::support::{Lines, cut, hand_off, kind, millis, seconds, sleep, within};

/// Pauses right after the claim, with the reason of a lease that is given up after them. `None`: the user's own reason.
const PAUSES: [(u64, Option<EndReason>); 4] = [
    (7_900, None),
    (8_000, Some(EndReason::Deadline)),
    (9_600, Some(EndReason::Deadline)),
    (3_600_000, Some(EndReason::Deadline)),
];

const ADVICE: &str = "probably not intended";

async fn first_end(elector: &Elector, lead: impl Future<Output = ()>) -> EndReason {
    let mut transitions = elector.transitions();
    within(60_000, lead).await;
    loop {
        if let Transition::Demoted { reason, .. } = within(60_000, transitions.next()).await.unwrap() {
            return reason;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_after_the_deadline_has_lost_its_term() {
    for (pause, loss) in PAUSES {
        for own_reason in [EndReason::WorkEnded, EndReason::WorkFailed, EndReason::Resigned] {
            let locks = candidate().await;
            let builder = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true);
            let elector = builder.build().unwrap();
            let work = async |leadership: Leadership| -> WorkResult {
                if leadership.fencing_token() == 1 {
                    locks.suspend(millis(pause));
                }
                match own_reason {
                    EndReason::WorkEnded => Ok(()),
                    EndReason::WorkFailed => Err("injected".into()),
                    _ => {
                        drop(leadership);
                        pending().await
                    }
                }
            };

            let reason = first_end(&elector, async { drop(elector.run_until(sleep(100), work).await) }).await;
            assert_eq!(reason, loss.unwrap_or(own_reason), "{own_reason} after {pause} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_that_is_given_up_after_the_deadline_is_recorded_as_lost() {
    for (pause, loss) in PAUSES {
        for way in ["drop", "resign", "hand_off", "pause", "shutdown"] {
            let locks = candidate().await;
            let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO).build().unwrap();
            let leadership = elector.campaign().await.unwrap();

            locks.suspend(millis(pause));
            let own_reason = match way {
                "drop" => {
                    drop(leadership);
                    EndReason::Resigned
                }
                "resign" => {
                    leadership.resign().await;
                    EndReason::Resigned
                }
                "hand_off" => {
                    leadership.hand_off().await;
                    EndReason::HandedOff
                }
                "pause" => {
                    tokio::join!(biased; elector.pause(), drop_when_cancelled(leadership));
                    EndReason::Paused
                }
                _ => {
                    tokio::join!(biased; elector.shutdown(), drop_when_cancelled(leadership));
                    EndReason::ShutDown
                }
            };
            sleep(100).await;

            let expected = Some(loss.unwrap_or(own_reason));
            assert_eq!(elector.status().latest().last_end, expected, "{way} after {pause} ms");
            let record = locks.get("e").await.unwrap().unwrap();
            if ["drop", "resign", "hand_off"].contains(&way) {
                assert_eq!(record.end_reason(), expected, "the record, {way} after {pause} ms");
            }
        }
    }
}

async fn drop_when_cancelled(leadership: Leadership) {
    leadership.cancelled().await;
}

/// Gives a lock up after `jump` has changed the clock. Returns the log's line about a lost lock, if there is one.
async fn loss_of_lock(way: &str, jump: impl FnOnce(&LockClient)) -> Option<String> {
    let (lines, _recording) = Lines::record();
    let locks = lock_user().await;
    sleep(60_000).await;
    let lock = locks.acquire("job").await.unwrap();

    jump(&locks);
    match way {
        "drop" => drop(lock),
        "release" => drop(lock.release().await.unwrap()),
        "by key" => drop(locks.release("job").await),
        _ => drop(locks.shutdown().await),
    }
    sleep(300).await;
    lines.text().lines().find(|line| line.contains("lock lost")).map(str::to_owned)
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_given_up_after_the_deadline_is_reported_as_lost() {
    for way in ["drop", "release", "by key", "shutdown"] {
        for (pause, loss) in PAUSES {
            let line = loss_of_lock(way, |locks| locks.suspend(millis(pause))).await;
            let is_deadline = line.as_ref().map(|line| line.contains("reason=deadline"));
            assert_eq!(is_deadline, loss.map(|_| true), "{way} after {pause} ms: {line:?}");
        }

        let line = loss_of_lock(way, |locks| locks.set_clock_back(seconds(30))).await;
        assert!(line.is_some_and(|line| line.contains("reason=clock_went_back")), "{way}");
    }
}

/// The pause begins after the user has given the lease up, and before the keeper has seen that.
#[tokio::test(start_paused = true)]
async fn end_in_time_keeps_its_reason_although_the_keeper_is_late() {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let lock = locks.acquire("job").await.unwrap();

    drop((leadership, lock));
    locks.suspend(seconds(60));
    sleep(1_000).await;
    assert_eq!(elector.status().latest().last_end, Some(EndReason::Resigned));
    assert!(!lines.text().contains("lost"), "{}", lines.text());
}

#[derive(Debug, Clone, Copy)]
enum Trouble {
    Outage,
    Pause(u64),
    ClockSetBack,
}

impl Trouble {
    const ALL: [Self; 7] = [
        Self::Outage,
        Self::Pause(8_000),
        Self::Pause(9_250),
        Self::Pause(9_600),
        Self::Pause(10_000),
        Self::Pause(3_600_000),
        Self::ClockSetBack,
    ];

    /// Ends the current term.
    async fn happen(self, locks: &TestClient) {
        match self {
            Self::Outage => {
                cut(&locks.faults);
                sleep(12_000).await;
                locks.faults.set(|_| Fault::Deliver);
            }
            Self::Pause(length) => locks.suspend(millis(length)),
            Self::ClockSetBack => locks.set_clock_back(seconds(30)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn result_of_cancelled_work_stops_the_elector_after_every_loss() {
    for trouble in Trouble::ALL {
        for fails in [false, true] {
            let locks = candidate().await;
            sleep(60_000).await;
            let builder = Elector::builder(&locks, "e").stop_after_success(!fails).stop_after_failure(fails);
            let elector = builder.build().unwrap();
            let work = move |leadership: Leadership| async move {
                leadership.cancelled().await;
                if fails { Err("the flush has failed".into()) } else { Ok(()) }
            };
            let service = elector.run_in_background(work).unwrap();
            elector.wait_for_leadership().await.unwrap();
            sleep(10).await;

            trouble.happen(&locks).await;
            let joined = tokio::time::timeout(seconds(30), service.join()).await;
            let result = joined.unwrap_or_else(|_| panic!("it campaigns again after {trouble:?}, fails: {fails}"));
            if fails {
                assert_eq!(kind(result), ErrorKind::WorkFailed, "{trouble:?}");
            } else {
                result.unwrap();
            }
        }
    }
}

/// The loop of the README.
async fn guarded_loop(leadership: Leadership) -> WorkResult {
    loop {
        leadership.guard(sleep(1_000)).await?;
    }
}

#[tokio::test(start_paused = true)]
async fn guarded_loop_gets_no_advice_and_leads_again() {
    for trouble in Trouble::ALL {
        let (lines, _recording) = Lines::record();
        let locks = candidate().await;
        sleep(60_000).await;
        let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
        let service = elector.run_in_background(guarded_loop).unwrap();

        for _ in 0..2 {
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            sleep(10).await;
            trouble.happen(&locks).await;
        }
        // A rolling deploy: two handoffs, and a shutdown.
        for _ in 0..2 {
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            elector.hand_off().await;
        }
        within(60_000, elector.wait_for_leadership()).await.unwrap();
        service.shutdown().await.unwrap();

        assert!(!lines.text().contains(ADVICE), "{trouble:?}: {}", lines.text());
    }
}

/// The work needs one second to stop, which its drain allows. The pause takes that time away.
#[tokio::test(start_paused = true)]
async fn work_whose_drain_is_cut_short_by_a_pause_gets_no_advice() {
    for (is_handoff, pause) in [(false, 9_200), (true, 4_500), (true, 6_000), (true, 60_000)] {
        let (lines, _recording) = Lines::record();
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO).build().unwrap();
        let work = |leadership: Leadership| async move {
            leadership.cancelled().await;
            sleep(1_000).await;
            Ok(())
        };
        let _service = elector.run_in_background(work).unwrap();
        elector.wait_for_leadership().await.unwrap();

        if is_handoff {
            hand_off(&elector);
        }
        sleep(10).await;
        locks.suspend(millis(pause));
        sleep(3_000).await;

        assert!(elector.status().latest().last_release.is_some(), "after {pause} ms");
        assert!(!lines.text().contains(ADVICE), "after {pause} ms: {}", lines.text());
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_ignores_its_token_gets_advice_despite_an_earlier_pause() {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let _service = elector.run_in_background(|_| pending()).unwrap();
    elector.wait_for_leadership().await.unwrap();
    let _view = elector.leadership().unwrap();

    locks.suspend(seconds(3));
    sleep(3_000).await;
    Trouble::Outage.happen(&locks).await;

    assert!(lines.text().contains("the work ignored its cancellation token"), "{}", lines.text());
    assert!(lines.text().contains("something still held a Leadership"), "{}", lines.text());
}

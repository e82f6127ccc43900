//! A pause of the process outlasts the lease. The reported end reason, and whether the elector continues, must not
//! depend on whether the keeper or the work runs first after the pause.

use std::future::pending;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, Error, ErrorKind, Leadership, LockClient, Transition, WorkResult};
use futures::StreamExt;
use tokio::time::timeout;

use crate::checks::{assert_contains, assert_lacks, case};
use crate::fixture::{TestClient, candidate, lock_user};
use crate::support::{Lines, cut, hand_off, kind, millis, seconds, sleep, within};

/// Pauses that begin right after the claim, in milliseconds. Each comes with the loss that it causes: the first pause
/// ends before the deadline, so the lease keeps the end reason of the user's call.
const PAUSES: [(u64, Option<EndReason>); 4] = [
    (7_900, None),
    (8_000, Some(EndReason::Deadline)),
    (9_600, Some(EndReason::Deadline)),
    (3_600_000, Some(EndReason::Deadline)),
];

/// Part of every warning in which the elector advises users to change their work.
const ADVICE: &str = "probably not intended";

#[tokio::test(start_paused = true)]
async fn work_that_ends_after_the_deadline_has_lost_its_term() {
    #[derive(Debug, Clone, Copy)]
    enum Work {
        Succeeds,
        Fails,
        DropsLeadership,
    }
    for (pause_ms, loss) in PAUSES {
        for (behaviour, own_reason) in [
            (Work::Succeeds, EndReason::WorkEnded),
            (Work::Fails, EndReason::WorkFailed),
            (Work::DropsLeadership, EndReason::Resigned),
        ] {
            let _case = case!(pause_ms, behaviour);
            let locks = candidate().await;
            let builder = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true);
            let elector = builder.build().unwrap();
            let mut transitions = elector.transitions();
            let work = async |leadership: Leadership| -> WorkResult {
                if leadership.fencing_token() == 1 {
                    locks.suspend(millis(pause_ms));
                }
                match behaviour {
                    Work::Succeeds => Ok(()),
                    Work::Fails => Err("injected".into()),
                    Work::DropsLeadership => {
                        drop(leadership);
                        pending().await
                    }
                }
            };

            drop(within(60_000, elector.run_until(sleep(100), work)).await);

            let first_reason = loop {
                if let Transition::Demoted { reason, .. } = within(60_000, transitions.next()).await.unwrap() {
                    break reason;
                }
            };
            assert_eq!(first_reason, loss.unwrap_or(own_reason), "the end reason of the first term");
        }
    }
}

async fn drop_when_cancelled(leadership: Leadership) {
    leadership.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_that_is_given_up_after_the_deadline_is_recorded_as_lost() {
    #[derive(Debug)]
    enum GiveUp {
        Drop,
        Resign,
        HandOff,
        PauseElector,
        ShutDownElector,
    }
    for (pause_ms, loss) in PAUSES {
        for (give_up, own_reason) in [
            (GiveUp::Drop, EndReason::Resigned),
            (GiveUp::Resign, EndReason::Resigned),
            (GiveUp::HandOff, EndReason::HandedOff),
            (GiveUp::PauseElector, EndReason::Paused),
            (GiveUp::ShutDownElector, EndReason::ShutDown),
        ] {
            let _case = case!(pause_ms, give_up);
            let locks = candidate().await;
            let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO).build().unwrap();
            let leadership = elector.campaign().await.unwrap();

            locks.suspend(millis(pause_ms));
            match give_up {
                GiveUp::Drop => drop(leadership),
                GiveUp::Resign => {
                    leadership.resign().await;
                }
                GiveUp::HandOff => {
                    leadership.hand_off().await;
                }
                GiveUp::PauseElector => {
                    tokio::join!(biased; elector.pause(), drop_when_cancelled(leadership));
                }
                GiveUp::ShutDownElector => {
                    tokio::join!(biased; elector.shutdown(), drop_when_cancelled(leadership));
                }
            }
            sleep(100).await;

            let expected = Some(loss.unwrap_or(own_reason));
            assert_eq!(elector.status().latest().last_end, expected, "the end reason in the status");
            let record = locks.get("e").await.unwrap().unwrap();
            if matches!(give_up, GiveUp::Drop | GiveUp::Resign | GiveUp::HandOff) {
                assert_eq!(record.end_reason(), expected, "the end reason in the record");
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum GiveUpLock {
    Drop,
    Release,
    ReleaseByKey,
    Shutdown,
}

/// Gives a lock up after `jump` has changed the clock. Returns the log's line about a lost lock, if there is one.
async fn logged_loss(give_up: GiveUpLock, jump: impl FnOnce(&LockClient)) -> Result<Option<String>, Error> {
    let (log, _recording) = Lines::record();
    let locks = lock_user().await;
    sleep(60_000).await;
    let lock = locks.acquire("job").await?;

    jump(&locks);
    match give_up {
        GiveUpLock::Drop => drop(lock),
        GiveUpLock::Release => drop(lock.release().await?),
        GiveUpLock::ReleaseByKey => drop(locks.release("job").await),
        GiveUpLock::Shutdown => drop(locks.shutdown().await),
    }
    sleep(300).await;

    Ok(log.text().lines().find(|line| line.contains("lock lost")).map(str::to_owned))
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_given_up_after_the_deadline_is_reported_as_lost() {
    for give_up in [GiveUpLock::Drop, GiveUpLock::Release, GiveUpLock::ReleaseByKey, GiveUpLock::Shutdown] {
        for (pause_ms, loss) in PAUSES {
            let _case = case!(give_up, pause_ms);
            let line = logged_loss(give_up, |locks| locks.suspend(millis(pause_ms))).await.unwrap();
            match loss {
                Some(_) => assert_contains(line.expect("the loss must be logged"), "reason=deadline"),
                None => assert_eq!(line, None, "a lock that is given up before its deadline is not lost"),
            }
        }

        let _case = case!(give_up);
        let line = logged_loss(give_up, |locks| locks.set_clock_back(seconds(30))).await.unwrap();
        assert_contains(line.expect("the loss must be logged"), "reason=clock_went_back");
    }
}

/// The pause begins after the user has given the lease up, and before the keeper has seen that.
#[tokio::test(start_paused = true)]
async fn end_in_time_keeps_its_reason_although_the_keeper_is_late() {
    let (log, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let lock = locks.acquire("job").await.unwrap();

    drop(leadership);
    drop(lock);
    locks.suspend(seconds(60));
    sleep(1_000).await;

    assert_eq!(elector.status().latest().last_end, Some(EndReason::Resigned));
    assert_lacks(log.text(), "lost");
}

/// A way to lose the current term.
#[derive(Debug, Clone, Copy)]
enum Loss {
    Outage,
    PauseMillis(u64),
    ClockSetBack,
}

impl Loss {
    const ALL: [Self; 7] = [
        Self::Outage,
        Self::PauseMillis(8_000),
        Self::PauseMillis(9_250),
        Self::PauseMillis(9_600),
        Self::PauseMillis(10_000),
        Self::PauseMillis(3_600_000),
        Self::ClockSetBack,
    ];

    async fn inject(self, locks: &TestClient) {
        match self {
            Self::Outage => {
                cut(&locks.faults);
                sleep(12_000).await;
                locks.faults.set(|_| Fault::Deliver);
            }
            Self::PauseMillis(length) => locks.suspend(millis(length)),
            Self::ClockSetBack => locks.set_clock_back(seconds(30)),
        }
    }
}

/// `stop_after_success` and `stop_after_failure` also apply to work that returns only after its term was lost.
#[tokio::test(start_paused = true)]
async fn result_of_cancelled_work_stops_the_elector_after_every_loss() {
    for loss in Loss::ALL {
        for work_fails in [false, true] {
            let _case = case!(loss, work_fails);
            let locks = candidate().await;
            sleep(60_000).await;
            let builder = Elector::builder(&locks, "e").stop_after_success(!work_fails).stop_after_failure(work_fails);
            let elector = builder.build().unwrap();
            let work = move |leadership: Leadership| async move {
                leadership.cancelled().await;
                if work_fails { Err("the flush has failed".into()) } else { Ok(()) }
            };
            let service = elector.run_in_background(work).unwrap();
            elector.wait_for_leadership().await.unwrap();
            sleep(10).await;

            loss.inject(&locks).await;

            let result = timeout(seconds(30), service.join()).await.expect("the elector must stop, not campaign again");
            if work_fails {
                assert_eq!(kind(result), ErrorKind::WorkFailed);
            } else {
                result.expect("the elector must return the work's success");
            }
        }
    }
}

/// The loop that the README recommends.
async fn guarded_loop(leadership: Leadership) -> WorkResult {
    loop {
        leadership.guard(sleep(1_000)).await?;
    }
}

#[tokio::test(start_paused = true)]
async fn guarded_loop_gets_no_advice_and_leads_again() {
    for loss in Loss::ALL {
        let _case = case!(loss);
        let (log, _recording) = Lines::record();
        let locks = candidate().await;
        sleep(60_000).await;
        let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
        let service = elector.run_in_background(guarded_loop).unwrap();

        for _ in 0..2 {
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            sleep(10).await;
            loss.inject(&locks).await;
        }
        // Two handoffs and a shutdown follow, as in a rolling deploy.
        for _ in 0..2 {
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            elector.hand_off().await;
        }
        within(60_000, elector.wait_for_leadership()).await.unwrap();
        service.shutdown().await.unwrap();

        assert_lacks(log.text(), ADVICE);
    }
}

/// The work needs one second to stop, which the drain timeout allows. The pause uses up that time, so the work is not
/// to blame.
#[tokio::test(start_paused = true)]
async fn work_whose_drain_is_cut_short_by_a_pause_gets_no_advice() {
    for (is_handoff, pause_ms) in [(false, 9_200), (true, 4_500), (true, 6_000), (true, 60_000)] {
        let _case = case!(is_handoff, pause_ms);
        let (log, _recording) = Lines::record();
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
        locks.suspend(millis(pause_ms));
        sleep(3_000).await;

        let status = elector.status().latest();
        assert!(status.last_release.is_some(), "the term should have ended: {status:?}");
        assert_lacks(log.text(), ADVICE);
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_ignores_its_token_gets_advice_despite_an_earlier_pause() {
    let (log, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let _service = elector.run_in_background(|_| pending()).unwrap();
    elector.wait_for_leadership().await.unwrap();
    let _view = elector.leadership().unwrap();

    locks.suspend(seconds(3));
    sleep(3_000).await;
    Loss::Outage.inject(&locks).await;

    assert_contains(log.text(), "the work ignored its cancellation token");
    assert_contains(log.text(), "something still held a Leadership");
}

#[tokio::test(start_paused = true)]
async fn advice_names_the_drain_timeout_only_if_it_has_cut_the_work() {
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum End {
        Handoff,
        Outage,
        OutageInDrain,
    }

    for end in [End::Handoff, End::Outage, End::OutageInDrain] {
        let _case = case!(end);
        let (log, _recording) = Lines::record();
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").drain_timeout(seconds(20)).build().unwrap();
        let _service = elector.run_in_background(|_| pending()).unwrap();
        elector.wait_for_leadership().await.unwrap();
        let view = elector.leadership().unwrap();

        if end != End::Outage {
            hand_off(&elector);
            view.cancelled().await;
        }
        if end != End::Handoff {
            cut(&locks.faults);
        }
        sleep(25_000).await;

        let log = log.text();
        assert_contains(&log, "the work ignored its cancellation token");
        assert_contains(&log, "something still held a Leadership");
        assert_eq!(log.contains("raise drain_timeout"), end == End::Handoff, "{log}");
        assert_eq!(log.contains("abort_on_drain_timeout"), end == End::Handoff, "{log}");
    }
}

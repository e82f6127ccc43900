//! Property tests with random records, clocks and requests of operators: a leader stops writing after a limited number
//! of steps, and no counter or position in the record goes back.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

use super::{cron, every, utc};
use crate::plan::{
    CatchUp, Control, Delivery, JobState, JobStep, JobTerm, MissReason, Occurrence, OpenRun, Overlap, Planner, Policy,
    RequestKind, Retries, RunOutcome, Timetable,
};

/// Enough steps to start twelve late runs and to count a month of missed occurrences.
const MOST_WRITES: usize = 100;

/// A time within one month. Half of the times are whole minutes, at which occurrences are due.
fn time() -> impl Strategy<Value = Timestamp> {
    let start = utc("2026-10-10T00:00Z");
    prop_oneof![
        (0_i64..43_200).prop_map(move |minutes| start + SignedDuration::from_mins(minutes)),
        (0_i64..2_592_000_000).prop_map(move |millis| start + SignedDuration::from_millis(millis)),
    ]
}

fn timetable() -> impl Strategy<Value = Timetable> {
    prop::sample::select(vec![
        cron("* * * * *", "UTC"),
        cron("*/7 * * * *", "Europe/Berlin"),
        cron("30 2 * * *", "America/Santiago"),
        cron("0 0 29 2 *", "UTC"),
        every(Duration::from_secs(90), Duration::from_secs(1)),
    ])
}

fn occurrence() -> impl Strategy<Value = Occurrence> {
    prop_oneof![
        time().prop_map(Occurrence::Scheduled),
        time().prop_map(Occurrence::Backfilled),
        time().prop_map(Occurrence::Triggered),
    ]
}

fn open() -> impl Strategy<Value = Vec<OpenRun>> {
    let run = (occurrence(), 1_u32..5, prop::option::of(0_u64..5), time(), any::<(bool, bool)>());
    let runs = prop::collection::vec(run, 0..4);
    runs.prop_map(|runs| {
        let open = |(occurrence, attempt, fencing_token, at, (is_repeatable, was_interrupted))| OpenRun {
            is_last_attempt: false,
            former_name: None,
            occurrence,
            attempt,
            token: fencing_token,
            at,
            is_repeatable,
            was_interrupted,
            is_draining: false,
        };
        runs.into_iter().map(open).collect()
    })
}

/// A record with random values in the fields that the planner decides by. The totals and the history are empty.
fn state() -> impl Strategy<Value = JobState> {
    let timetable = prop_oneof![
        timetable().prop_map(|timetable| timetable.to_string()),
        Just(String::new()),
        Just("of a newer version".to_owned())
    ];

    (timetable, time(), time(), time(), open(), any::<bool>()).prop_map(
        |(timetable, decided, backlog, served, open, is_paused)| JobState {
            backlog,
            served,
            open,
            is_paused,
            ..JobState::new(timetable, decided)
        },
    )
}

fn policy() -> impl Strategy<Value = Policy> {
    let within = (0_u64..1_000_000).prop_map(Duration::from_secs);
    let catch_up = (within, 0_usize..12).prop_flat_map(|(within, at_most)| {
        prop::sample::select(vec![CatchUp::Skip, CatchUp::Latest { within }, CatchUp::All { within, at_most }])
    });
    let overlap = (0_usize..4).prop_flat_map(|at_most| {
        prop::sample::select(vec![Overlap::Skip, Overlap::Queue, Overlap::Cancel, Overlap::Allow { at_most }])
    });
    let delivery = prop::sample::select(vec![Delivery::AtMostOnce, Delivery::AtLeastOnce]);
    let retries =
        (0_u32..4, 0_u64..10_000).prop_map(|(at_most, pause)| Retries { at_most, pause: Duration::from_secs(pause) });

    (delivery, catch_up, overlap, retries).prop_map(|(delivery, catch_up, overlap, retries)| Policy {
        delivery,
        catch_up,
        overlap,
        retries,
    })
}

fn control() -> impl Strategy<Value = Control> {
    let kind = prop_oneof![
        Just(RequestKind::Trigger),
        (time(), time()).prop_map(|(from, until)| RequestKind::Backfill(from, until)),
    ];
    let requests = prop::collection::vec((kind, time()), 0..4);

    (any::<bool>(), any::<bool>(), requests).prop_map(|(was_paused, is_paused, requests)| {
        let mut control = Control::default();
        if was_paused {
            control.pause("job", "", "", Timestamp::UNIX_EPOCH);
            control.resume("job", utc("2026-10-20T00:00Z"));
        }
        if is_paused {
            control.pause("job", "", "", Timestamp::UNIX_EPOCH);
        }

        for (kind, now) in requests {
            control.request("job", kind, now);
        }
        control
    })
}

fn running(state: &JobState) -> usize {
    state.open.iter().filter(|run| run.is_in_progress()).count()
}

/// The counters and times of a record that must never fall.
fn kept(state: &JobState) -> Vec<u64> {
    let totals = state.totals;
    let missed = MissReason::ALL.map(|why| totals.missed(why));
    let ended = RunOutcome::ALL.map(|outcome| totals.ended(outcome));
    let times = [state.decided, state.served].map(|time| time.as_millisecond().unsigned_abs());
    [&missed[..], &ended, &times, &[totals.scheduled, totals.requested]].concat()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn planner_comes_to_rest_in_any_state(
        state in state(), timetable in timetable(), policy in policy(), control in control(), now in time(),
    ) {
        let mut term = JobTerm::new(Planner { timetable, policy, token: 4 });
        let control = control.for_job("job");
        let most = running(&state).max(match policy.overlap { Overlap::Allow { at_most } => at_most.max(1), _ => 1 });
        let mut state = state;
        for _ in 0..MOST_WRITES {
            match term.next(&control, now) {
                JobStep::Read => term.on_record(Some(state.clone()), now),
                JobStep::Write(next) => {
                    prop_assert!(kept(&state).iter().zip(kept(&next)).all(|(before, after)| *before <= after));
                    prop_assert!(running(&next) <= most, "{next:?}");
                    prop_assert_ne!(&*next, &state);
                    let text = serde_json::to_string(&next).unwrap();
                    prop_assert_eq!(&serde_json::from_str::<JobState>(&text).unwrap(), &*next);
                    state = *next;
                    term.on_record(Some(state.clone()), now);
                }
                JobStep::Start(OpenRun { occurrence, .. }) | JobStep::Cancel(occurrence) | JobStep::Abort(occurrence) => {
                    let is_own = |run: &OpenRun| run.occurrence == occurrence && run.token == Some(4);
                    prop_assert!(state.open.iter().any(is_own), "{occurrence} is not in progress: {state:?}");
                }
                JobStep::Wait(until) => {
                    prop_assert!(until.is_none_or(|until| until > now), "it waits for the past: {until:?}");
                    return Ok(());
                }
                JobStep::Done | JobStep::Retire => prop_assert!(false, "it stops while it leads: {state:?}"),
            }
        }
        prop_assert!(false, "it writes forever: {state:?}");
    }
}

proptest! {
    // There are few cases, because each is slow: it counts ten thousand missed occurrences several times.
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    /// The planner does not panic, whatever time the clock or the record shows.
    #[test]
    fn planner_survives_absurd_clocks(
        state in state(), timetable in timetable(), policy in policy(), control in control(),
        seconds in -377_705_023_201_i64..253_402_207_200,
    ) {
        let step = |state: &JobState, now: Timestamp| {
            let mut term = JobTerm::new(Planner { timetable: timetable.clone(), policy, token: 4 });
            term.on_record(Some(state.clone()), now);
            term.next(&control.for_job("job"), now)
        };
        for now in [Timestamp::from_second(seconds).unwrap(), Timestamp::MIN, Timestamp::MAX] {
            step(&state, now);
            step(&JobState { decided: now, backlog: now, ..state.clone() }, utc("2026-12-24T00:00Z"));
        }
    }
}

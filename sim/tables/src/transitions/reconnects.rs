//! When a client tries a new connection, and when it gives up its open ones.

use proptest::prelude::*;

use super::*;
use crate::protocol::ConnectionHealth::{DeliversRefusal, Fails, Works};

/// The attempt timeout.
const P: u64 = 1_000;

const HEALTHS: [ConnectionHealth; 3] = [Works, DeliversRefusal, Fails];

fn route_of_resend(reconnects: &mut Reconnects, now: u64) -> Route {
    reconnects.suspect_pool();
    reconnects.route(at(now))
}

#[test]
fn failure_on_the_pool_makes_only_the_next_request_a_trial() {
    let mut reconnects = Reconnects::new(ms(P));
    assert_eq!(reconnects.route(at(0)), Route::Pool);

    reconnects.on_pool_result(Fails, at(1));
    assert_eq!(reconnects.route(at(2)), Route::Trial);
    assert_eq!(reconnects.route(at(3)), Route::Pool);

    assert_eq!(reconnects.on_trial_result(Fails, at(4)), GiveUp::Nothing);
    assert_eq!(reconnects.route(at(5)), Route::Pool);
}

#[test]
fn pool_is_replaced_unless_it_works_and_is_new() {
    for (pool_responded, trial_passed, expected) in [
        (5_000, 5_000 + P - 1, GiveUp::FailedConnection),
        (5_000, 5_000 + P, GiveUp::Pool),
        (19_990, 19_999, GiveUp::FailedConnection),
        (19_990, 20_000, GiveUp::Pool),
    ] {
        let mut reconnects = Reconnects::new(ms(P));
        assert_eq!(reconnects.on_trial_result(Works, at(0)), GiveUp::Pool);
        assert_eq!(reconnects.on_trial_result(Works, at(1)), GiveUp::FailedConnection, "a concurrent trial");

        reconnects.on_pool_result(Works, at(pool_responded));

        assert_eq!(reconnects.on_trial_result(Works, at(trial_passed)), expected, "at {trial_passed}");
    }
}

#[test]
fn throttled_trial_replaces_only_a_pool_that_is_silent_or_fails() {
    for (pool_health, silence, expected) in [
        (DeliversRefusal, 0, GiveUp::FailedConnection),
        (DeliversRefusal, P - 1, GiveUp::FailedConnection),
        (DeliversRefusal, P, GiveUp::Pool),
        (Works, P - 1, GiveUp::FailedConnection),
        (Works, P, GiveUp::Pool),
        (Fails, 0, GiveUp::Pool),
    ] {
        let mut reconnects = Reconnects::new(ms(P));
        reconnects.on_pool_result(pool_health, at(60_000));

        let give_up = reconnects.on_trial_result(DeliversRefusal, at(60_000 + silence));

        assert_eq!(give_up, expected, "{silence} ms after {pool_health:?}");
    }
}

#[test]
fn reconnects_come_in_one_burst_and_then_at_their_spacing() {
    let mut reconnects = Reconnects::new(ms(P));
    let mut reconnects_at = |now| (0..100).filter(|_| reconnects.try_spend(at(now))).count();

    assert_eq!(reconnects_at(0), 16);
    assert_eq!(reconnects_at(P - 1), 0);
    assert_eq!(reconnects_at(P), 1);
    assert_eq!(reconnects_at(3 * P), 2);
    assert_eq!(reconnects_at(60 * P), 16, "a long calm saves no more than one burst");
}

#[test]
fn trials_need_no_budget_while_nothing_responds() {
    let mut reconnects = Reconnects::new(ms(P));
    let trials_at = |reconnects: &mut Reconnects, now| {
        (0..100).filter(|_| route_of_resend(reconnects, now) == Route::Trial).count()
    };

    assert_eq!(trials_at(&mut reconnects, 0), 16);
    assert_eq!(trials_at(&mut reconnects, P - 1), 0);
    assert_eq!(trials_at(&mut reconnects, P), 100);

    reconnects.on_pool_result(Fails, at(P));
    assert_eq!(trials_at(&mut reconnects, P), 1);
}

#[test]
fn resends_take_turns_between_new_and_open_connections_until_the_lease_is_ending() {
    for left in (4 * P..20 * P).step_by(37) {
        let urgency = Urgency::Heartbeat(Rank::Leader, ms(left));
        let mut schedule = ResendSchedule::new(urgency, at(0), at(left), ms(P), &RecentLatencies::default());

        let mut wants_new = Vec::new();
        while schedule.due() < at(left) {
            wants_new.push(schedule.wants_new_connection(schedule.due()));
            schedule.advance(schedule.due());
        }

        assert!(wants_new.starts_with(&[true, false, true, false]), "{left} ms: {wants_new:?}");
        assert!(wants_new.ends_with(&[true, true, true]), "{left} ms: {wants_new:?}");
    }
}

proptest! {
    /// Each round is a pause, a burst of resends, and a response on the pool, as on a starved host.
    #[test]
    fn trials_stay_within_the_budget_while_the_pool_responds(
        rounds in prop::collection::vec((0..3 * P, 0..50_u32, prop::sample::select(&HEALTHS)), 1..60),
    ) {
        let mut reconnects = Reconnects::new(ms(P));
        let mut now = 0;
        let mut trials = 0;

        for (pause, resends, health) in rounds {
            now += pause;
            for _ in 0..resends {
                if route_of_resend(&mut reconnects, now) == Route::Trial {
                    trials += 1;
                }
            }
            reconnects.on_pool_result(health, at(now));

            prop_assert!(trials <= 16 + now / P, "{trials} trials in {now} ms");
        }

        // However much of the budget is spent, it must not delay the replacement of a pool that has died.
        prop_assert_eq!(route_of_resend(&mut reconnects, now + P), Route::Trial);
        prop_assert_eq!(reconnects.on_trial_result(Works, at(now + P)), GiveUp::Pool);
    }
}

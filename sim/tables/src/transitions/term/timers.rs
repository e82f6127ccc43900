//! When the term sends a requested heartbeat, and when it wakes the driver.

use super::*;

/// R11: a requested heartbeat waits until fewer than two writes are in flight. A heartbeat that only stores a lock's
/// data also waits for a quarter of the heartbeat period after the previous requested heartbeat.
#[test]
fn requested_heartbeats_wait_for_room() {
    let mut driven = Driven::new(policy());
    assert!(driven.term.takes_heartbeat(&driven.holder));
    assert!(driven.term.takes_data(&driven.holder, at(100)));
    driven.on(100, &HeartbeatRequested);
    assert_eq!(driven.holder.step(at(100)), Step::Send);
    assert!(driven.term.takes_heartbeat(&driven.holder));
    let next = 100 + H / 4;
    assert!(!driven.term.takes_data(&driven.holder, at(next - 1)));
    assert!(driven.term.takes_data(&driven.holder, at(next)));
    driven.after(&[(100, Holder(In::Send(100, "b"))), (200, HeartbeatRequested), (200, Holder(In::Send(200, "c")))]);
    assert!(!driven.term.takes_heartbeat(&driven.holder), "two are in flight");
    driven.on(300, &HeartbeatRequested);
    assert_ne!(driven.holder.step(at(300)), Step::Send);
    driven.on(400, &Holder(In::Applied(400)));
    assert_eq!(driven.holder.step(at(400)), Step::Send, "as soon as one is answered");

    // While the work drains, a request to store data still has to wait. Once the lease has ended, the request is taken
    // at once, so that its caller gets the error without delay.
    driven.on(450, &HeartbeatRequested);
    driven.on(500, &Leave(EndReason::Resigned));
    assert!(!driven.term.takes_data(&driven.holder, at(500)));
    driven.on(500, &WorkEnds);
    assert!(driven.term.takes_data(&driven.holder, at(500)));
}

/// `Term::wake_at` returns when the term must take its next step if no input arrives before then.
#[test]
fn term_wakes_driver_for_its_next_decision() {
    let watched = TermPolicy { watchdog_timeout: Some(ms(2_000)), ..policy() };
    let leave = |reason| vec![(100, Leave(reason))];
    for (name, policy, events, now, expected) in [
        ("holding: the holder has its own timers", policy(), vec![], 100, None),
        ("announced", policy(), leave(EndReason::HandedOff), 1_000, Some(ANNOUNCED)),
        ("draining", policy(), leave(EndReason::Resigned), 1_000, Some(100 + DRAIN)),
        ("lost", policy(), vec![(V, Time)], V, Some(HARD)),
        ("releasing", policy(), vec![(100, Leave(EndReason::Resigned)), (200, WorkEnds)], 200, None),
        ("data may be sent again later", policy(), vec![(100, HeartbeatRequested)], 100, Some(100 + H / 4)),
        ("data may be sent again now", policy(), vec![(100, HeartbeatRequested)], 100 + H / 4, None),
        ("the watchdog's timeout", watched, vec![], 100, Some(2_010)),
        ("unresponsive: to confirm it", watched, vec![(2_010, Time)], 2_010, Some(3_010)),
        ("fed after all", watched, vec![(2_010, Time), (2_500, WatchdogFed)], 2_500, Some(4_500)),
        ("unresponsive since long: soon, but not at once", watched, vec![], 5_000, Some(5_250)),
    ] {
        let mut driven = Driven::new(policy);
        driven.after(&events);
        let wake = driven.term.wake_at(&driven.holder, driven.work.watchdog_fed, at(now));
        assert_eq!(wake, expected.map(at), "{name}");
    }
}

//! Writes that cannot be sent or keep being refused, and what the holder tells its driver about writes in flight.

use super::script::In::{Applied, Refused, Renew, Send, StepAt, Unknown, WorkEnded};
use super::script::{Scripted, after, holding, with};
use super::*;

/// R5: a heartbeat that waits for a socket puts the lease at risk, just like one that waits for its response.
#[test]
fn unsent_heartbeat_is_a_miss_after_the_operation_timeout() {
    let mut holder = after(&holding());

    for now in [H, H + 1_000, H + A - 1] {
        assert_eq!(holder.step(at(now)), Step::Send, "at {now}");
        assert_eq!(holder.on_send_delayed(at(now)), at(H + A), "the timeout counts from the first delay");
        assert_eq!(holder.misses(), 0, "at {now}");
    }

    assert_eq!(holder.step(at(H + A)), Step::Send);
    assert_eq!((holder.misses(), holder.held_until()), (1, Some(at(V))));
}

#[test]
fn unsent_heartbeat_wakes_the_driver_at_the_deadline() {
    let mut holder = after(&with(holding(), &[StepAt(V - 100)]));
    assert_eq!(holder.on_send_delayed(at(V - 100)), at(V));
}

/// R7: a release is tried at least once. Without this limit, a client that gets no socket could never shut down.
#[test]
fn unsent_release_is_given_up_when_the_lease_is_over() {
    let mut holder = after(&with(holding(), &[WorkEnded(L), StepAt(L)]));
    holder.on_send_delayed(at(L));

    assert_eq!(holder.step(at(L + A - 1)), Step::Send);
    assert_eq!(holder.step(at(L + A)), Step::Idle);
    assert_eq!(holder.phase(), Phase::Ended(ReleaseOutcome::Unknown));
}

/// A store that refuses every renewal although the record is unchanged must not get them in a tight loop.
#[test]
fn fifth_refusal_in_a_row_begins_a_backoff() {
    let mut holder = after(&holding());
    let mut now = H;
    let mut pauses = Vec::new();

    for name in ["b", "c", "d", "e", "f", "g"] {
        holder.feed(&Send(now, name));
        holder.feed(&Refused(now, record("a")));

        let pause = (0..H).find(|pause| holder.step(at(now + pause)) == Step::Send).expect("a retry");
        pauses.push(pause);
        now += pause;
    }

    assert_eq!(pauses, [0, 0, 0, 0, 50, 100]);
}

/// R11: a write beside one in flight counts on that one's success, so it gives way to the first writes of other locks.
#[test]
fn second_write_in_flight_is_less_urgent() {
    let now = H + 100;
    for (what, inputs, expected) in [
        ("nothing is in flight", vec![], Urgency::Heartbeat(Rank::Lock, ms(V - now))),
        ("a heartbeat has failed", vec![Send(H, "b"), Unknown(H + 10)], Urgency::Heartbeat(Rank::Lock, ms(V - now))),
        ("a heartbeat is in flight", vec![Send(H, "b")], Urgency::Heartbeat(Rank::SecondWrite, ms(H + V - now))),
    ] {
        let holder = after(&with(holding(), &inputs));
        assert_eq!(Urgency::of_next_write(&holder, Rank::Lock, at(now)), expected, "{what}");
    }
}

/// R11: the earlier write's condition does not accept the later version, so the driver may stop sending it.
#[test]
fn write_is_not_awaited_once_a_later_one_is_acknowledged() {
    let mut holder = after(&with(holding(), &[Send(H, "b"), Renew(H + 100), Send(H + 100, "c")]));
    assert!(holder.awaits(&version("b")));

    holder.feed(&Applied(H + 110));
    assert!(!holder.awaits(&version("b")));
}

#[test]
fn response_is_awaited_for_as_long_as_it_can_matter() {
    let holder = after(&holding());
    for (what, kind, sent, expected) in [
        ("until the lease that it would grant is over", WriteKind::Renew, H, H + V),
        ("until the lease in the record is over", WriteKind::Release, 5_000, L),
        ("for one operation timeout at least", WriteKind::Release, L, L + A),
        ("for one validity at most", WriteKind::Release, 100, 100 + V),
    ] {
        assert_eq!(holder.useful_until(kind, SentAt(at(sent))), at(expected), "{what}");
    }
}

#[test]
fn slow_renewal_on_demand_is_not_followed_by_a_scheduled_one() {
    let on_demand = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let mut holder = Scripted::claim(Some("old"), 3, on_demand, 0);
    for input in with(holding(), &[Renew(100), Send(100, "b")]) {
        holder.feed(&input);
    }

    assert_eq!(holder.step(at(100 + H)), Step::Wait(at(V)));
}

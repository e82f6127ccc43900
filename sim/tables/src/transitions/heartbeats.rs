//! The holder: changed leases, heartbeats on demand, late and missed writes.

use super::script::In::*;
use super::script::{In, Scripted, after, holding, with};
use super::*;

/// R1: a longer lease counts once it is acknowledged, a shorter one from its send, whatever the answer.
#[test]
fn shorter_lease_applies_at_send_longer_at_response() {
    let scaled = |percent: u64| {
        let of = |millis: u64| ms(millis * percent / 100);
        HolderTiming { lease: of(L), validity: of(V), hard_limit: of(9_500), ..timing() }
    };
    let renewed = |terms: HolderTiming, more: &[In]| {
        let mut holder = after(&holding());
        holder.set_timing(terms);
        more.iter().for_each(|input| holder.feed(input));
        holder
    };
    let (longer, shorter) = (scaled(200), scaled(50));
    let table: Vec<(&str, HolderTiming, Vec<In>, u64)> = vec![
        ("nothing is sent yet", shorter, vec![], V),
        ("longer, sent", longer, vec![Send(H, "b")], V),
        ("longer, unanswered", longer, vec![Send(H, "b"), Unknown(H + 900)], V),
        ("longer, acknowledged", longer, vec![Send(H, "b"), Applied(H + 10)], H + 2 * V),
        ("shorter, sent", shorter, vec![Send(H, "b")], H + V / 2),
        ("shorter, unanswered", shorter, vec![Send(H, "b"), Unknown(H + 900)], H + V / 2),
        ("shorter, refused, the older one stands", shorter, vec![Send(H, "b"), Refused(H + 5, record("a"))], H + V / 2),
        ("shorter, acknowledged", shorter, vec![Send(H, "b"), Applied(H + 10)], H + V / 2),
    ];
    for (name, terms, script, until) in table {
        let holder = renewed(terms, &script);
        assert_eq!(holder.held_until(), Some(at(until)), "{name}");
        assert!(holder.hard_deadline() >= Some(at(until)), "{name}");
    }
    // The longer lease is settled while a shorter one, sent after it, may still be applied.
    let mut holder = renewed(longer, &[Send(H, "b"), Unknown(H + 10)]);
    holder.set_timing(shorter);
    for input in [Send(H + 100, "c"), Unknown(H + 110), Send(H + 300, "d"), Refused(H + 310, record("b"))] {
        holder.feed(&input);
    }
    assert_eq!(holder.held_until(), Some(at(H + 100 + V / 2)), "the shortest lease that may be current");
    holder.feed(&Beat(H + 311));
    holder.feed(&Send(H + 311, "e"));
    holder.feed(&Applied(H + 320));
    assert_eq!(holder.held_until(), Some(at(H + 311 + V / 2)), "nothing older can be applied any more");
}

/// Heartbeats on demand are sent from a request until one succeeds, and at no other time.
#[test]
fn heartbeats_on_demand_are_sent_only_on_request() {
    let terms = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let mut holder = Scripted::claim(Some("old"), 3, terms, 0);
    for input in [Send(0, "a"), Applied(10)] {
        holder.feed(&input);
    }
    assert_eq!(holder.step(at(H)), Step::Wait(at(V)), "only the deadline has a timer");
    assert_eq!(holder.overdue_at(), None, "no heartbeat is missing without a request");
    for input in [Beat(H), Send(H, "b"), Unknown(H + 10)] {
        holder.feed(&input);
    }
    assert_eq!(holder.step(at(H + 10)), Step::Wait(at(H + 60)), "a miss is retried");
    for input in [Send(H + 5_000, "c"), Applied(H + 5_010)] {
        holder.feed(&input);
    }
    assert_eq!(holder.held_until(), Some(at(H + 5_000 + V)));
    assert_eq!(holder.step(at(H + 5_010)), Step::Wait(at(H + 5_000 + V)), "a success ends the retries");
    holder.feed(&WorkEnded(H + 5_100));
    holder.feed(&Send(H + 5_100, "r"));
    holder.feed(&Unknown(H + 5_110));
    assert_eq!(holder.step(at(H + 5_110)), Step::Wait(at(H + 5_160)), "a release is retried all the same");
}

/// Locks that were acquired at the same moment spread their heartbeats over half a period.
#[test]
fn first_heartbeats_are_jittered() {
    for (jitter, first) in [(0.0, H), (0.5, H - H / 4), (1.0, H / 2)] {
        let mut holder = Scripted::claim(None, 1, timing(), L);
        holder.feed(&Send(L, "a"));
        holder.answer(&Response::Applied, L + 10, jitter);
        assert_eq!(holder.step(at(L + 11)), Step::Wait(at(L + first)), "{jitter}");
        holder.feed(&Send(L + first, "b"));
        holder.answer(&Response::Applied, L + first + 10, jitter);
        assert_eq!(holder.step(at(L + first + 11)), Step::Wait(at(L + first + H)), "from then on a period apart");
    }
}

/// R5: a late write is one miss, and its answer is no second one.
#[test]
fn late_write_counts_as_one_miss() {
    let late = with(holding(), &[Send(H, "b"), Poll(H + A - 1)]);
    assert_eq!(after(&late).misses(), 0);
    let late = with(late, &[Poll(H + A), Poll(H + A + 1)]);
    assert_eq!(after(&late).misses(), 1);
    assert_eq!(after(&with(late.clone(), &[Unknown(H + A + 2)])).misses(), 1);
    assert_eq!(after(&with(late, &[Applied(H + A + 2)])).misses(), 0, "the heartbeat succeeded");
}

/// Users learn which heartbeat was late, and from when on one is missing.
#[test]
fn late_and_overdue_heartbeats_are_reported() {
    let sent = || with(holding(), &[Send(H, "b")]);
    for (name, script, late, overdue) in [
        ("in flight", sent(), None, H + A),
        ("late", with(sent(), &[Poll(H + A)]), Some(H), H + A),
        ("two are late", with(sent(), &[Send(2 * H, "c"), Poll(2 * H + A)]), Some(2 * H), H + A),
        ("answered after all", with(sent(), &[Poll(H + A), Applied(H + A + 1)]), None, 2 * H + A),
    ] {
        let holder = after(&script);
        assert_eq!(holder.last_late(), late.map(|sent| SentAt(at(sent))), "{name}");
        assert_eq!(holder.overdue_at(), Some(at(overdue)), "{name}");
    }
}

#[test]
fn successful_heartbeat_resets_miss_count() {
    let missed = with(holding(), &[Send(H, "b"), Unknown(H + 10)]);
    assert_eq!(after(&missed).misses(), 1);
    assert_eq!(after(&with(missed, &[Send(H + 100, "c"), Applied(H + 110)])).misses(), 0);
}

/// The next shutdown retries a release that failed, at any time.
#[test]
fn failed_release_is_retried_on_request() {
    let given_up = || {
        let mut holder = after(&with(holding(), &[WorkEnded(100), Send(100, "r"), Unknown(2_100)]));
        assert_eq!(holder.step(at(L)), Step::Idle);
        holder
    };
    let mut holder = given_up();
    holder.release_again(at(5 * L));
    for input in [Send(5 * L, "s"), Applied(5 * L + 10)] {
        holder.feed(&input);
    }
    assert_eq!(holder.phase(), Phase::Ended(ReleaseOutcome::Released));
    let mut holder = given_up();
    holder.release_again(at(5 * L));
    holder.feed(&Send(5 * L, "s"));
    holder.feed(&Refused(5 * L + 10, record("x")));
    assert_eq!(holder.phase(), Phase::Ended(ReleaseOutcome::AlreadyGone), "taken over meanwhile");
    let mut holder = after(&with(holding(), &[Abandon]));
    holder.release_again(at(L));
    assert_eq!(holder.phase(), Phase::Ended(ReleaseOutcome::Expired), "work still runs: never released");
}

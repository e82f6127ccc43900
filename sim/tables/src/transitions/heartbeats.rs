//! The heartbeats of a [`Holder`]: changes of the lease, renewal on demand, and writes that are late or fail.

use super::script::In::*;
use super::script::{In, Scripted, after, holding, with};
use super::*;

/// R1: a longer lease counts only once its write is acknowledged. A shorter lease counts from the send of its write,
/// whatever the response is.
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

    // A refusal shows that the longer lease was applied, while later writes with a shorter lease may still be applied.
    let mut holder = renewed(longer, &[Send(H, "b"), Unknown(H + 10)]);
    holder.set_timing(shorter);
    for input in [Send(H + 100, "c"), Unknown(H + 110), Send(H + 300, "d"), Refused(H + 310, record("b"))] {
        holder.feed(&input);
    }
    assert_eq!(holder.held_until(), Some(at(H + 100 + V / 2)), "the shortest lease that may be current");
    holder.feed(&Renew(H + 311));
    holder.feed(&Send(H + 311, "e"));
    holder.feed(&Applied(H + 320));
    assert_eq!(holder.held_until(), Some(at(H + 311 + V / 2)), "nothing older can be applied any more");
}

/// A holder that renews on demand sends a heartbeat only on request, and retries that heartbeat until it succeeds.
#[test]
fn heartbeats_on_demand_are_sent_only_on_request() {
    let terms = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let mut holder = Scripted::claim(Some("old"), 3, terms, 0);
    for input in [Send(0, "a"), Applied(10)] {
        holder.feed(&input);
    }
    assert_eq!(holder.step(at(H)), Step::Wait(at(V)), "only the deadline has a timer");
    assert_eq!(holder.overdue_at(), None, "no heartbeat is missing without a request");
    for input in [Renew(H), Send(H, "b"), Unknown(H + 10)] {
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

/// The first heartbeat comes up to half a period early, so that locks that were acquired together do not renew
/// together.
#[test]
fn first_heartbeats_are_jittered() {
    for (jitter, first) in [(0.0, H), (0.5, H - H / 4), (1.0, H / 2)] {
        let mut holder = Scripted::claim(None, 1, timing(), L);
        holder.feed(&Send(L, "a"));
        holder.respond(&Response::Applied, L + 10, jitter);
        assert_eq!(holder.step(at(L + 11)), Step::Wait(at(L + first)), "{jitter}");
        holder.feed(&Send(L + first, "b"));
        holder.respond(&Response::Applied, L + first + 10, jitter);
        assert_eq!(holder.step(at(L + first + 11)), Step::Wait(at(L + first + H)), "from then on a period apart");
    }
}

/// R5: a write counts as a miss when it becomes late. If that write then fails, it is not counted again.
#[test]
fn late_write_counts_as_one_miss() {
    let late = with(holding(), &[Send(H, "b"), StepAt(H + A - 1)]);
    assert_eq!(after(&late).misses(), 0);
    let late = with(late, &[StepAt(H + A), StepAt(H + A + 1)]);
    assert_eq!(after(&late).misses(), 1);
    assert_eq!(after(&with(late.clone(), &[Unknown(H + A + 2)])).misses(), 1);
    assert_eq!(after(&with(late, &[Applied(H + A + 2)])).misses(), 0, "the heartbeat succeeded");
}

/// Each late write is a miss. `overdue_at` is the earliest moment at which the next heartbeat can count as late.
#[test]
fn late_and_overdue_heartbeats_are_reported() {
    let sent = || with(holding(), &[Send(H, "b")]);
    for (name, script, misses, overdue) in [
        ("in flight", sent(), 0, H + A),
        ("late", with(sent(), &[StepAt(H + A)]), 1, H + A),
        ("two are late", with(sent(), &[Send(2 * H, "c"), StepAt(2 * H + A)]), 2, H + A),
        ("answered after all", with(sent(), &[StepAt(H + A), Applied(H + A + 1)]), 0, 2 * H + A),
    ] {
        let holder = after(&script);
        assert_eq!(holder.misses(), misses, "{name}");
        assert_eq!(holder.overdue_at(), Some(at(overdue)), "{name}");
    }
}

#[test]
fn successful_heartbeat_resets_miss_count() {
    let missed = with(holding(), &[Send(H, "b"), Unknown(H + 10)]);
    assert_eq!(after(&missed).misses(), 1);
    assert_eq!(after(&with(missed, &[Send(H + 100, "c"), Applied(H + 110)])).misses(), 0);
}

/// The driver may retry a release that was given up, even long after the lease is over. A shutdown does that.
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

/// R4: the driver takes a lock's data only from a record with the version that the holder holds.
#[test]
fn holder_holds_only_its_latest_acknowledged_version() {
    let failed_claims = vec![Send(0, "a"), Unknown(10), Send(500, "b"), Unknown(510), Send(1_000, "c"), Unknown(1_010)];
    for (what, script, expected) in [
        ("the claim is in flight", vec![Send(0, "a")], vec![]),
        ("a read shows the claim", [failed_claims, vec![Read(2_000, Some(record("c")))]].concat(), vec!["c"]),
        ("a heartbeat is in flight", vec![Send(0, "a"), Applied(10), Send(H, "b")], vec!["a"]),
        ("a heartbeat was applied", vec![Send(0, "a"), Applied(10), Send(H, "b"), Applied(H + 10)], vec!["b"]),
        ("the lease has expired", vec![Send(0, "a"), Applied(10), Expire(V)], vec![]),
    ] {
        let mut holder = Scripted::claim(Some("old"), 3, timing(), 0);
        for input in &script {
            holder.feed(input);
        }

        let versions = ["old", "a", "b", "c", "foreign"].into_iter();
        let held: Vec<_> = versions.filter(|name| holder.holds_version(&version(name))).collect();
        assert_eq!(held, expected, "{what}");
    }
}

/// R11: no schedule would send a heartbeat on demand again if the holder forgot it.
#[test]
fn response_to_an_earlier_write_leaves_a_heartbeat_on_demand_due() {
    let on_demand = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let held = [Send(0, "a"), Applied(10), Renew(H), Send(H, "b")];
    let claimed_twice = [Send(0, "a"), Send(H, "b"), To("a", Box::new(Applied(H + 5)))];
    let waits_for_permit = vec![Renew(H + 10)];
    let has_failed = vec![Renew(H + 10), Send(H + 10, "c"), Unknown(H + 20)];

    for (earlier_write, script) in [("a heartbeat", &held[..]), ("a claim", &claimed_twice[..])] {
        for (heartbeat, inputs) in [("waits for a permit", &waits_for_permit), ("has failed", &has_failed)] {
            let mut holder = Scripted::claim(Some("old"), 3, on_demand, 0);
            for input in script.iter().chain(inputs) {
                holder.feed(input);
            }

            holder.feed(&To("b", Box::new(Applied(H + 30))));

            let step = holder.step(at(H + 500));
            assert_eq!(step, Step::Send, "{earlier_write} is acknowledged, and the next heartbeat {heartbeat}");
        }
    }
}

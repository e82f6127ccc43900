//! R13: how often a leader asks its followers to read, and how that shortens the notice of a planned end.

use super::script::{Scripted, after, holding};
use super::*;

/// A leader that has claimed at time 0, and makes this request.
fn leader(request: PollRequest) -> Scripted {
    let mut holder = after(&holding());
    *holder = Holder::clone(&holder).polled_every(Some(request), at(0));
    holder
}

#[test]
fn writes_ask_for_the_poll_interval_of_their_time_in_the_term() {
    let at_first = PollRequest { every: ms(200), lasting: ms(3_000), afterwards: None };
    let then_slower = PollRequest { afterwards: Some(ms(500)), ..at_first };
    for (what, request, sent, expected) in [
        ("early in the term", at_first, 2_999, Some(200)),
        ("the request is over", at_first, 3_000, None),
        ("the second interval applies", then_slower, 3_001, Some(500)),
        ("for the whole term", PollRequest::for_the_whole_term(ms(200)), V - 1, Some(200)),
        ("never more than the lease", PollRequest::for_the_whole_term(ms(2 * L)), H, Some(L)),
    ] {
        let write = leader(request).begin(SentAt(at(sent)), version("b"));
        assert_eq!(write.plan.poll_interval, expected.map(ms), "{what}");
    }
}

/// Followers that usually poll every second obey a request only if it is for less. Otherwise some of them read only
/// after the next heartbeat. Each end is 250 ms after the last follower's read is due.
#[test]
fn planned_end_comes_sooner_only_if_followers_read_more_often() {
    for (what, requested, expected) in [
        ("more often", 200, 100 + 200 + 250),
        ("more often than followers ever read", 1, 100 + 100 + 250),
        ("as often as usual", 1_000, H + 250),
        ("less often", 1_500, H + 250),
    ] {
        let mut leader = leader(PollRequest::for_the_whole_term(ms(requested)));
        assert_eq!(leader.announce(at(100), ms(1_000), ms(5_000)), Some(at(expected)), "{what}");
    }
}

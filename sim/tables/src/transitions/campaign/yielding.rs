//! For how long a client that knows of no competitor leaves a lock free between its own holds.

use super::super::script::In::WorkEnded;
use super::super::script::{after, holding, with};
use super::*;

/// The pause at an open turn, if requests take no time.
const OPEN_TURN: u64 = 60;
/// The pause after a long streak, in which a waiter reads at least once: a poll interval, and a margin.
const FULL_PAUSE: u64 = POLL + 40;

/// A client that takes one lock again and again. Its requests take no time.
struct Loop {
    process: Process,
    /// The fencing token of the latest acquisition.
    fencing_token: u64,
}

impl Loop {
    fn new() -> Self {
        Self { process: Process::default(), fencing_token: 0 }
    }

    fn released_record(&self) -> ReadResult {
        let name = format!("released-{}", self.fencing_token);
        let fencing_token = Some(self.fencing_token);
        ReadResult::Record(ObservedRecord { released: true, fencing_token, ..observed(&name) })
    }

    /// Acquires the lock, and returns for how long the client has waited before its claim.
    fn acquire(&mut self) -> u64 {
        let began = self.process.now;
        let mut campaign = self.process.begin(lock(WaitPolicy::Unlimited, LOCK));
        let mut holder = loop {
            match self.process.step(&mut campaign) {
                Do::Read { .. } => self.process.expect_read(&mut campaign, self.released_record()),
                Do::Wait(Some(until)) => self.process.now = until.nanos().div_ceil(1_000_000),
                Do::Claim { holder, .. } => break holder,
                step => panic!("unexpected step: {step:?}"),
            }
        };

        let now = at(self.process.now);
        holder.begin(SentAt(now), version("c"));
        holder.on_response(&version("c"), &Response::Applied, now, 0.0);
        assert_eq!(self.process.step_claim(&mut campaign, &mut holder), ClaimStep::HandOut);
        campaign.leave(&mut self.process.client());

        self.fencing_token += 1;
        self.process.now - began
    }

    fn release(&mut self) {
        let now = at(self.process.now);
        let mut holder = after(&with(holding(), &[WorkEnded(100)]));
        let policy = ReleasePolicy { poll_interval: ms(POLL), is_plain: true, fencing_token: Some(self.fencing_token) };

        let release = LockRelease::begin(&mut holder, policy, &mut self.process.client());
        self.process.memory.observe(self.released_record(), SentAt(now), now, Consistency::Strong);
        release.end(ReleaseOutcome::Released, &mut self.process.client());
    }

    /// Holds the lock for each time in `holds`, and returns the pause after each hold. The caller comes back for the
    /// lock `away` after each release.
    fn pauses(mut self, holds: &[u64], away: u64) -> Vec<u64> {
        self.acquire();

        let mut pauses = Vec::new();
        for hold in holds {
            self.process.now += hold;
            self.release();
            self.process.now += away;
            pauses.push(self.acquire());
        }
        pauses
    }
}

#[test]
fn client_yields_from_its_second_hold_once_the_streak_is_long() {
    let cases: [(&str, &[u64], &[u64]); 7] = [
        ("one hold is no loop", &[600_000], &[0]),
        ("the streak is just too short", &[3_500, 3_499], &[0, 0]),
        ("the streak is just long enough", &[3_500, 3_500], &[0, 700]),
        ("the third hold makes the streak long", &[3_000, 3_000, 3_000], &[0, 0, 900]),
        ("a short hold follows a long one", &[60_000, 10], &[0, FULL_PAUSE]),
        ("a pause ends the streak", &[10_000; 4], &[0, FULL_PAUSE, 0, FULL_PAUSE]),
        ("longer holds cause no longer pause", &[600_000; 2], &[0, FULL_PAUSE]),
    ];
    for (what, holds, pauses) in cases {
        assert_eq!(Loop::new().pauses(holds, 0), pauses, "{what}");
    }
}

#[test]
fn time_away_from_the_lock_counts_as_a_pause() {
    for (what, away, pauses) in [
        ("a waiter may miss the release", FULL_PAUSE - 1, [0, 1]),
        ("a waiter has seen the release", FULL_PAUSE, [0, 0]),
    ] {
        assert_eq!(Loop::new().pauses(&[60_000; 2], away), pauses, "{what}");
    }
}

/// An open turn comes before the sixth acquisition. A waiter that has waited for a long hold reads too rarely to see it.
#[test]
fn open_turn_does_not_end_a_long_streak() {
    let pauses = Loop::new().pauses(&[10_000; 6], 0);

    assert_eq!(pauses, [0, FULL_PAUSE, 0, FULL_PAUSE, OPEN_TURN, FULL_PAUSE]);
}

/// After a restore of the table, each heartbeat contradicts the fencing token that a waiter has seen before.
#[test]
fn only_a_record_that_may_be_deleted_is_confirmed_early() {
    let held = |name: &str, fencing_token| ReadResult::Record(ObservedRecord { fencing_token, ..observed(name) });
    let pause_after = |fencing_token, contradiction| {
        let mut process = Process::default();
        let mut campaign = process.begin(CampaignPolicy { refresh: None, ..lock(WaitPolicy::Unlimited, LOCK) });
        let mut respond = |process: &mut Process, result| {
            process.expect_read(&mut campaign, result);
            let Do::Wait(Some(until)) = process.step(&mut campaign) else { panic!("the waiter does not wait") };
            let before = std::mem::replace(&mut process.now, until.nanos().div_ceil(1_000_000));
            process.now - before
        };

        while process.now < 20_000 {
            let heartbeat = held(&format!("heartbeat-{}", process.now), fencing_token);
            respond(&mut process, heartbeat);
        }
        respond(&mut process, contradiction)
    };

    assert!(pause_after(None, ReadResult::Absent) <= 20);
    assert!(pause_after(Some(5), held("restored", Some(2))) > 100);
}

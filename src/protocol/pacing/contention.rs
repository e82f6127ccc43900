//! Shares a contended lock fairly between clients: how fast waiters poll, and when a holder lets others go first.
//!
//! Waiters write nothing, so a holder cannot see them. And the client that releases a lock knows first that it is free,
//! so it would win every race. Both sides therefore use the same interval, a tenth of the time for which the lock was
//! held. Waiters read at least that often, by *early reads* between their regular polls. A client that wants the lock
//! again *yields*: it leaves the lock free for that long.
//!
//! Passing the lock to another client is slower than passing it between the callers of one client. So a client with
//! queued callers acquires it several times in a row. [`OpenTurns`] help clients whose latency would make them lose
//! every race.
//!
//! This only adds reads and delays claims, so it cannot harm safety (R13). Elections do not use it.

use std::time::Duration;

use super::open_turns::OpenTurns;
use crate::protocol::follower::Observation;
use crate::protocol::types::{Moment, Version};

/// The hold time divided by this gives both a waiter's pause between reads, and how long a releasing client yields.
const HOLD_DIVISOR: u32 = 10;
/// The pause between reads after the lock has changed hands. A poll interval above a second lengthens it in proportion.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// Each lost race adds this to the pause between reads, so that fewer waiters see a release at once and waste a claim.
/// The backoff is additive, because doubling would give the last winner too large an advantage.
const BACKOFF_STEP: Duration = Duration::from_millis(8);
/// Each won race reduces the backoff by an eighth, or by a third if the win was at an open turn.
const WIN_DIVISOR: u32 = 8;
const OPEN_TURN_WIN_DIVISOR: u32 = 3;
/// A client that knows of no competitor still yields after this many acquisitions in a row and [`STREAK_TIME`]. Jitter
/// raises both by up to 100 %, so that a competitor that polls at a fixed period does not miss every gap.
const STREAK_TURNS: u32 = 3;
const STREAK_TIME: Duration = Duration::from_secs(1);
/// A streak of this length yields from its second hold on, because [`STREAK_TURNS`] long holds would keep a waiter out
/// for minutes. It needs no jitter: with the default timing, a tenth of it covers a waiter's [`longest_pause`].
const LONG_STREAK: Duration = Duration::from_secs(7);
/// A client with queued callers keeps the lock for this multiple of the time that a competitor needs to notice a
/// release.
const TIME_SLICE_FACTOR: u32 = 6;
/// The last holder and the backoff are forgotten if the lock was not read for this long, because demand may have
/// changed.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The time between two early reads of a client, over all its keys.
const EARLY_READ_SPACING: Duration = Duration::from_millis(2);

/// What one client knows about the demand for one lock, across acquisitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Contention {
    /// The holder at the latest read. If this is `None`, the next read counts as a change of holder.
    holder: Option<SeenHolder>,
    changed_hands: Moment,
    last_seen: Moment,
    /// When the current version was first seen. Only used for locks without fencing tokens.
    version_seen: Moment,
    /// The minimum pause between reads, which grows with each lost race.
    race_backoff: Duration,
    /// Whether another client has held the lock while this client wanted it.
    has_competitor: bool,
    /// Whether this client's latency is so high that another client acquired and released the lock between this
    /// client's read and its claim. A distant client claims only at open turns, or after finding the lock free twice.
    ///
    /// Only the latest claim counts. Otherwise one slow message would keep an ordinary client out of most races.
    is_distant: bool,
    streak: WinStreak,
    /// Set from a release until some client acquires the lock.
    window: Option<ReleaseWindow>,
    open_turns: OpenTurns,
    /// How long the last claim took.
    round_trip: Duration,
}

/// Detects a change of holder: every acquisition raises `next_fencing_token`, and every release clears `is_held`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct SeenHolder {
    next_fencing_token: u64,
    is_held: bool,
}

/// Consecutive acquisitions by this client, between which no other client had a chance to claim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct WinStreak {
    since: Moment,
    turns: u32,
    /// The random percentage by which this streak may exceed [`STREAK_TURNS`] and [`STREAK_TIME`].
    jitter: u8,
}

/// The time after a release that other clients need to notice it and claim the lock.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReleaseWindow {
    version: Option<Version>,
    from: Moment,
    until: Moment,
    /// Whether this client refrains from claiming during the window.
    yields: bool,
    is_open_turn: bool,
    /// A claim of this client continues its [`WinStreak`] if it is sent before this moment.
    streak_ends: Moment,
}

impl ReleaseWindow {
    /// Creates the window for an ordinary release, which is not followed by an open turn.
    fn usual(known: &Observation, from: Moment, until: Moment, yields: bool) -> Self {
        let streak_ends = if yields { Moment::default() } else { until };
        Self { version: known.version().cloned(), from, until, yields, is_open_turn: false, streak_ends }
    }
}

impl Contention {
    /// Records a response that shows the lock free or held by another client. Returns when to read the lock next.
    ///
    /// For example, a lock that changed hands 2 s ago is read again after 100 to 200 ms, and one that has just changed
    /// hands after 10 to 20 ms.
    pub(crate) fn observed(
        &mut self,
        known: &Observation,
        now: Moment,
        poll_interval: Duration,
        jitter: f64,
    ) -> Moment {
        let unseen = now.since(self.last_seen);
        self.last_seen = now;
        if unseen > FORGET_AFTER.max(poll_interval.saturating_mul(2)) {
            self.holder = None;
            self.race_backoff = Duration::ZERO;
        }

        // Close the old window first, because `found_free` opens a new one only if there is none.
        self.close_used_window(known, now, poll_interval);
        let is_held = known.held_until().is_some();
        if is_held {
            self.has_competitor = true;
        }

        let holder = Some(SeenHolder { next_fencing_token: known.next_fencing_token(), is_held });
        let has_new_holder_without_token = self.note_version_without_token(known);
        let has_changed_hands = has_new_holder_without_token || holder != self.holder;
        self.holder = holder;
        if has_changed_hands {
            self.changed_hands = now;
            if is_held {
                self.open_turns.count_turn(known);
            } else {
                self.found_free(known, unseen, now, poll_interval);
            }
        }

        // A release that deletes the record counts only once a second read confirms it, so that read must follow soon.
        // A record with a fencing token is never deleted (R6), and after a restore each of its heartbeats is doubted.
        let has_fencing_token = known.held().is_some_and(|(record, _)| record.fencing_token.is_some());
        let may_be_deleted = known.is_doubtful() && !has_fencing_token;
        let held_for = if may_be_deleted { Duration::ZERO } else { now.since(self.changed_hands) };

        // Jitter the pause to between 50 % and 100 %, so that many waiters do not all read and claim at the same time.
        now.after(self.pause(held_for, poll_interval, 0.5 + 0.5 * jitter))
    }

    /// Closes the release window if the record has a new version, which means that some client has acquired the lock.
    fn close_used_window(&mut self, known: &Observation, now: Moment, poll_interval: Duration) {
        let Some(taken) = self.window.take_if(|window| window.version.as_ref() != known.version()) else { return };
        if taken.is_open_turn {
            // An acquisition at the very end of the open turn does not count as use by a distant client. It may come
            // from another nearby client that has finished waiting.
            let is_used = now.after(shortest_pause(poll_interval)) < taken.until;
            self.open_turns.held_back(is_used, taken.until.since(taken.from), now);
        }

        // If this client was yielding, the new holder must be another client.
        if taken.yields {
            self.has_competitor = true;
        }
    }

    /// Decides whether this client delays its claim, after another client has released the lock. `unseen` is the time
    /// since this client's previous read.
    fn found_free(&mut self, known: &Observation, unseen: Duration, now: Moment, poll_interval: Duration) {
        let holds_back = self.open_turns.released(known, now);
        if self.window.is_some() {
            return;
        }

        // If this client was not polling, the release may be old, and distant clients have already had their chance.
        let is_fresh = unseen <= poll_interval;
        if holds_back && is_fresh {
            self.window = Some(self.open_turn(known, now, poll_interval));
        } else if self.is_distant && !self.open_turns.is_open() {
            // This client's claim would arrive too late again. Read once more, and claim only if the lock is still
            // free.
            let until = now.after(self.first_pause(poll_interval).saturating_add(self.round_trip / 2));
            self.window = Some(ReleaseWindow::usual(known, now, until, true));
        }
    }

    /// Notes when the version of a lock without fencing tokens was first seen. Returns whether the lock has a new
    /// holder: the version has changed too soon to be a heartbeat.
    fn note_version_without_token(&mut self, known: &Observation) -> bool {
        let Some((record, since)) = known.held() else { return false };
        if record.fencing_token.is_some() {
            return false;
        }

        let gap = since.since(self.version_seen);
        self.version_seen = since;
        !gap.is_zero() && record.plan.heartbeat.is_some_and(|heartbeat| gap < heartbeat / 4)
    }

    /// The pause between early reads of a lock that has been held for `held_for`, scaled by the jitter `factor`.
    fn pause(&self, held_for: Duration, poll_interval: Duration, factor: f64) -> Duration {
        // The first value is capped after the jitter, because evenly spaced reads notice the end of a long hold
        // soonest. The second is capped before the jitter, because competing waiters must always be spread out.
        let for_hold = (held_for / HOLD_DIVISOR).mul_f64(factor).min(longest_pause(poll_interval));
        let for_backoff = self.first_pause(poll_interval).min(poll_interval * 4 / 5).mul_f64(factor);
        for_hold.max(for_backoff)
    }

    fn first_pause(&self, poll_interval: Duration) -> Duration {
        shortest_pause(poll_interval).max(self.race_backoff).min(poll_interval)
    }

    /// Records a lost race. The claim for `token` was sent at `claimed`, and `known` has the record that was stored
    /// instead.
    pub(crate) fn lost(&mut self, known: &Observation, token: u64, claimed: Moment, now: Moment) {
        let started_turns = known.next_fencing_token().saturating_sub(token);
        let is_held = known.held_until().is_some();
        let completed_turns = started_turns.saturating_sub(u64::from(is_held));

        // Being overtaken indicates high latency only if the claim was sent right after the read.
        self.is_distant = completed_turns > 0 && claimed.since(self.last_seen) <= FIRST_PAUSE;
        if self.is_distant {
            self.round_trip = now.since(claimed);
        } else {
            self.race_backoff = self.race_backoff.saturating_add(BACKOFF_STEP);
        }
        self.holder = None;
    }

    /// Records that the claim that was sent at `claimed` has succeeded. `known` must already include that claim.
    pub(crate) fn won(
        &mut self,
        known: &Observation,
        claimed: Moment,
        now: Moment,
        poll_interval: Duration,
        jitter: f64,
    ) {
        let window = self.window.take();
        if let Some(unused) = &window
            && unused.is_open_turn
            && claimed >= unused.until
        {
            self.open_turns.held_back(false, unused.until.since(unused.from), now);
        }

        // A streak continues only if this client has reacquired the lock before other clients could notice the release.
        let others_had_chance = window.is_none_or(|window| claimed >= window.streak_ends);
        if others_had_chance {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "less than 100")]
            let jitter = (jitter * 100.0) as u8;
            self.streak = WinStreak { since: now, turns: 0, jitter };
        }
        self.streak.turns = self.streak.turns.saturating_add(1);
        self.holder = None;

        // Update the round trip first, because `open_turn_length` depends on it.
        self.round_trip = now.since(claimed);
        if self.is_distant {
            self.is_distant = false;
            self.open_turns.forget_wins();
        }
        let was_open_turn = self.open_turns.won(known, self.open_turn_length(poll_interval), now);

        // A win at an open turn suggests that earlier races were lost to latency. Backoff does not help against that,
        // so it shrinks faster.
        let reduction =
            if was_open_turn { self.race_backoff / OPEN_TURN_WIN_DIVISOR } else { self.race_backoff / WIN_DIVISOR };
        self.race_backoff -= reduction;
    }

    /// How long a release may be postponed, so that the claim of this client's next caller can replace it.
    pub(crate) fn claim_time(&self) -> Duration {
        self.round_trip.saturating_mul(4).saturating_add(FIRST_PAUSE)
    }

    /// Whether this client should let other clients go first after its current hold. `has_waiters` says whether more of
    /// its own callers are queued.
    pub(crate) fn yields(&self, has_waiters: bool, now: Moment, poll_interval: Duration) -> bool {
        let held_for = now.since(self.streak.since);
        if self.has_competitor {
            let time_slice =
                self.first_pause(poll_interval).saturating_add(self.round_trip).saturating_mul(TIME_SLICE_FACTOR);
            return !has_waiters || held_for >= time_slice;
        }

        // One hold is no loop, however long it is, so it does not delay this client's next caller.
        if self.streak.turns > 1 && held_for >= LONG_STREAK {
            return true;
        }

        let factor = 1.0 + f64::from(self.streak.jitter) / 100.0;
        f64::from(self.streak.turns) > f64::from(STREAK_TURNS) * factor && held_for >= STREAK_TIME.mul_f64(factor)
    }

    /// Whether the acquisition with this fencing token is an open turn that this client leaves to distant clients.
    pub(crate) fn holds_back(&self, token: u64, now: Moment) -> bool {
        self.open_turns.holds_back(token, now)
    }

    /// Records that this client has released the lock. `yields` says whether other clients go first now, as decided by
    /// [`yields`](Self::yields). `known` is this client's view of the record after the release.
    pub(crate) fn released(&mut self, known: &Observation, yields: bool, now: Moment, poll_interval: Duration) {
        let noticed_by = now.after(self.time_to_notice(now.since(self.streak.since), poll_interval));
        if yields {
            // If a competitor is still waiting, it will take the lock, which sets the flag again.
            self.has_competitor = false;
        }

        let holds_back = self.open_turns.released(known, now);
        let mut window = if holds_back {
            self.open_turn(known, now, poll_interval)
        } else {
            ReleaseWindow::usual(known, now, noticed_by, yields)
        };
        if holds_back && yields {
            // A short open turn must not reduce the time for which this client would have yielded anyway.
            window.until = window.until.max(noticed_by);
        } else if holds_back {
            // After a long hold, waiters read too rarely to notice an open turn, so it must not count as their chance.
            window.streak_ends = noticed_by;
        }
        self.window = Some(window);
    }

    /// How long other clients need to notice a release and claim the lock, after this client has held it for
    /// `held_for`.
    ///
    /// For example, after a hold of 2 s a competitor reads at least every 200 ms. With a round trip of 10 ms it gets
    /// 260 ms.
    fn time_to_notice(&self, held_for: Duration, poll_interval: Duration) -> Duration {
        // Add a margin, because competitors may have a longer backoff than this client, and their requests take time.
        let margin = (self.first_pause(poll_interval) + self.round_trip.min(poll_interval)) * 2;
        if self.has_competitor {
            self.pause(held_for, poll_interval, 1.0) + margin
        } else {
            // Perhaps nobody is waiting, so waste only a tenth of the hold time, without adding the margin on top.
            // A whole poll interval also suffices for waiters without early reads, such as Amazon's Java client.
            (held_for / HOLD_DIVISOR).clamp(margin, poll_interval.saturating_add(margin))
        }
    }

    /// Records that the lock goes directly to this client's next caller, without a release in between.
    pub(crate) fn passed_on(&mut self, known: &Observation, now: Moment) {
        self.window = Some(ReleaseWindow::usual(known, now, Moment::NEVER, false));
    }

    fn open_turn(&self, known: &Observation, from: Moment, poll_interval: Duration) -> ReleaseWindow {
        let until = from.after(self.open_turn_length(poll_interval));
        ReleaseWindow { is_open_turn: true, ..ReleaseWindow::usual(known, from, until, true) }
    }

    fn open_turn_length(&self, poll_interval: Duration) -> Duration {
        OpenTurns::length(self.round_trip, shortest_pause(poll_interval)).min(poll_interval.saturating_mul(2))
    }

    /// Until when a caller with the deadline `end` lets other clients go first. The caller keeps enough time for its
    /// claim.
    pub(crate) fn yields_until(&self, end: Moment) -> Moment {
        let Some(window) = &self.window else { return Moment::default() };
        if !window.yields {
            return Moment::default();
        }

        let spare = end.since(window.from).saturating_sub(self.round_trip.saturating_mul(4));
        window.until.min(window.from.after(spare / 2))
    }
}

/// The factor by which a caller that waits for any one of `choices` locks lengthens its pause between reads of each.
///
/// In total, the caller then reads about as often as a waiter for one lock. The factor is larger than the number of
/// locks, because each change of holder resets a lock's pause to the minimum.
pub(crate) fn read_pause_factor(choices: u8) -> u32 {
    1 + 4 * u32::from(choices.saturating_sub(1))
}

/// The cap on a waiter's pause between reads. Eventually consistent reads at this rate cost less than one strongly
/// consistent read per poll interval, and notice a release sooner.
fn longest_pause(poll_interval: Duration) -> Duration {
    poll_interval * 2 / 3
}

fn shortest_pause(poll_interval: Duration) -> Duration {
    FIRST_PAUSE.max(poll_interval / 50)
}

/// Limits the early reads of one client to 500 a second, however many keys it waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct EarlyReadLimiter {
    booked_until: Moment,
}

impl EarlyReadLimiter {
    /// Reserves an early read at `wanted`, or as soon after as the rate limit allows. Returns `None` if the regular
    /// read at `scheduled` would come first.
    pub(crate) fn book(&mut self, wanted: Moment, scheduled: Moment, now: Moment) -> Option<Moment> {
        let slot = self.booked_until.max(now).after(EARLY_READ_SPACING);
        let at = wanted.max(slot);
        if at >= scheduled {
            return None;
        }

        self.booked_until = slot;
        Some(at)
    }
}

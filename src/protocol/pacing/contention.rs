//! How the clients of one lock take turns: when a waiter reads early, and when a holder lets others go first.
//!
//! Waiters write nothing, so a holder cannot see them. And the client that releases a lock knows first that it is free,
//! so it would win every race. Both sides therefore use one measure, a tenth of the time for which the lock was kept:
//! waiters read at least that often, and a client that wants the lock again leaves it free for that long.
//!
//! A change of clients takes longer than a turn within one. So a client whose callers queue up has several turns in a
//! row. [`OpenTurns`] are for clients that would lose every race.
//!
//! This only adds reads and delays claims, so it cannot harm safety (R13). Elections do not use it.

use std::time::Duration;

use super::open_turns::OpenTurns;
use crate::protocol::follower::Observation;
use crate::protocol::types::{Moment, Version};

/// The time for which a lock was kept, divided by this, is the pause between reads and the time left to others.
const HOLD_DIVISOR: u32 = 10;
/// The pause between reads after the lock has changed hands. A poll period above a second lengthens it in proportion.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// Each lost race adds this to the pause. All who read within a round trip of a release claim, so a crowd must read more
/// rarely. Doubling would favour the last winner.
const BACKOFF_STEP: Duration = Duration::from_millis(8);
/// Each won race takes the pause, divided by this, off it. A won open turn takes off more.
const WIN_DIVISOR: u32 = 8;
const OPEN_TURN_WIN_DIVISOR: u32 = 3;
/// A client that knows of no rival leaves the lock free after this many turns and this time, or up to twice as much.
/// The jitter keeps a rival with a fixed period from missing every pause.
const STREAK_TURNS: u32 = 3;
const STREAK_TIME: Duration = Duration::from_secs(1);
/// A client with waiting callers keeps the lock for so many times as long as a rival needs to notice a release.
const TIME_SLICE_FACTOR: u32 = 6;
/// What was read longer ago says nothing about who wants the lock now.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The time between two early reads of a client, over all its keys.
const EARLY_READ_SPACING: Duration = Duration::from_millis(2);

/// What one client knows about the demand for one lock, across acquisitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Contention {
    /// `None` if whatever is read next counts as a change of hands.
    holder: Option<SeenHolder>,
    changed_hands: Moment,
    last_seen: Moment,
    /// Since when the latest version without a token is known.
    version_seen: Moment,
    /// The least pause between reads, learnt from lost races.
    race_backoff: Duration,
    /// Another client has had the lock while this one wanted it.
    has_rival: bool,
    /// A whole turn of another client has fitted between a read and the latest claim of this one. It is so distant that
    /// it claims only at open turns, or what it has found free twice. Earlier claims do not count: one slow message
    /// would then keep a client of a crowd, where nobody holds back, out of most races.
    is_distant: bool,
    streak: Streak,
    /// From a release until somebody takes the lock.
    window: Option<ReleaseWindow>,
    open_turns: OpenTurns,
    /// How long the last claim took.
    round_trip: Duration,
}

/// One of the two fields changes whenever the lock changes hands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct SeenHolder {
    next_token: u64,
    is_held: bool,
}

/// Turns of this client between which no other one had a chance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Streak {
    since: Moment,
    turns: u32,
    /// By how many percent it is longer than the shortest.
    jitter: u8,
}

/// The time after a release in which other clients can notice it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReleaseWindow {
    version: Option<Version>,
    from: Moment,
    until: Moment,
    /// This client claims nothing in that time.
    yields: bool,
    is_open_turn: bool,
}

impl ReleaseWindow {
    /// One that is no open turn.
    fn usual(known: &Observation, from: Moment, until: Moment, yields: bool) -> Self {
        Self { version: known.version().cloned(), from, until, yields, is_open_turn: false }
    }
}

impl Contention {
    /// A read or a refusal has shown the record, which this client does not hold. Returns when to read it early.
    ///
    /// For example, a lock that changed hands 2 s ago is read again after 100 to 200 ms, and one that has just changed
    /// hands after 10 to 20 ms.
    pub(crate) fn observed(&mut self, known: &Observation, now: Moment, poll: Duration, jitter: f64) -> Moment {
        let unseen = now.since(self.last_seen);
        self.last_seen = now;
        if unseen > FORGET_AFTER.max(poll.saturating_mul(2)) {
            self.holder = None;
            self.race_backoff = Duration::ZERO;
        }
        // First, because a new opening begins only when the last one is over.
        self.close_used_window(known, now, poll);
        let is_held = known.held_until().is_some();
        self.has_rival |= is_held;

        let holder = Some(SeenHolder { next_token: known.next_token(), is_held });
        // Called in any case, because it notes when each version was seen.
        let has_new_holder_without_token = self.is_new_holder_without_token(known);
        let has_changed_hands = has_new_holder_without_token || holder != self.holder;
        self.holder = holder;
        if has_changed_hands {
            self.changed_hands = now;
            if is_held {
                self.open_turns.count_turn(known);
            } else {
                self.found_free(known, unseen, now, poll);
            }
        }
        // Between half of the pause and all of it, so that the waiters of a crowd do not read, and then claim, together.
        now.after(self.pause(now.since(self.changed_hands), poll, 0.5 + 0.5 * jitter))
    }

    /// Another version in the record shows that somebody has taken the lock during the opening.
    fn close_used_window(&mut self, known: &Observation, now: Moment, poll: Duration) {
        let Some(taken) = self.window.take_if(|window| window.version.as_ref() != known.version()) else { return };
        if taken.is_open_turn {
            // A taker that comes at the very end of the open turn may be another near client, which has held back too.
            let is_used = now.after(shortest_pause(poll)) < taken.until;
            self.open_turns.held_back(is_used, taken.until.since(taken.from), now);
        }
        // This client has claimed nothing in that time, so another one has.
        self.has_rival |= taken.yields;
    }

    /// Another client has released the lock. Decides whether this one lets others go first. `unseen`: the time since it
    /// has last seen the record.
    fn found_free(&mut self, known: &Observation, unseen: Duration, now: Moment, poll: Duration) {
        let holds_back = self.open_turns.released(known, now);
        if self.window.is_some() {
            return;
        }
        // A release that it has not watched may be long ago, and distant clients have then had their chance.
        let is_fresh = unseen <= poll;
        if holds_back && is_fresh {
            self.window = Some(self.open_turn(known, now, poll));
        } else if self.is_distant && !self.open_turns.is_open() {
            // Its claim would come too late again. It reads once more, and claims only if the lock is still free.
            let until = now.after(self.first_pause(poll).saturating_add(self.round_trip / 2));
            self.window = Some(ReleaseWindow::usual(known, now, until, true));
        }
    }

    /// Without tokens, a new holder shows by a new version that comes too soon for a heartbeat.
    fn is_new_holder_without_token(&mut self, known: &Observation) -> bool {
        let Some((record, since)) = known.held().filter(|(record, _)| record.token.is_none()) else { return false };
        let gap = since.since(std::mem::replace(&mut self.version_seen, since));
        !gap.is_zero() && record.plan.heartbeat.is_some_and(|heartbeat| gap < heartbeat / 4)
    }

    /// The pause between early reads of a lock that was kept for this time, shortened by `factor`.
    fn pause(&self, held_for: Duration, poll: Duration, factor: f64) -> Duration {
        // At its limit this pause is even, which gives the shortest delay per read. A crowd needs its jitter in any case.
        let for_hold = (held_for / HOLD_DIVISOR).mul_f64(factor).min(longest_pause(poll));
        let for_crowd = self.first_pause(poll).min(poll * 4 / 5).mul_f64(factor);
        for_hold.max(for_crowd)
    }

    fn first_pause(&self, poll: Duration) -> Duration {
        shortest_pause(poll).max(self.race_backoff).min(poll)
    }

    /// The claim for this token, which began at `claimed`, was refused. `known` shows the record that refused it.
    pub(crate) fn lost(&mut self, known: &Observation, token: u64, claimed: Moment, now: Moment) {
        let turns_over = known.next_token().saturating_sub(token).saturating_sub(known.held_until().is_some().into());
        // A claim on what was seen long ago says nothing about distance.
        self.is_distant = turns_over > 0 && claimed.since(self.last_seen) <= FIRST_PAUSE;
        if self.is_distant {
            self.round_trip = now.since(claimed);
        } else {
            self.race_backoff = self.race_backoff.saturating_add(BACKOFF_STEP);
        }
        self.holder = None;
    }

    /// The claim that began at `claimed` has succeeded, and `known` shows that.
    pub(crate) fn won(&mut self, known: &Observation, claimed: Moment, now: Moment, poll: Duration, jitter: f64) {
        let window = self.window.take();
        let has_waited_out = |window: &ReleaseWindow| claimed >= window.until;
        if let Some(unused) = window.as_ref().filter(|window| window.is_open_turn && has_waited_out(window)) {
            self.open_turns.held_back(false, unused.until.since(unused.from), now);
        }
        // A streak goes on only if this client has followed itself before anybody else could notice the release.
        let others_had_chance = window.is_none_or(|window| window.yields || has_waited_out(&window));
        if others_had_chance {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "less than 100")]
            let jitter = (jitter * 100.0) as u8;
            self.streak = Streak { since: now, turns: 0, jitter };
        }
        self.streak.turns = self.streak.turns.saturating_add(1);
        self.holder = None;
        // Before the length of an open turn is calculated, which depends on it.
        self.round_trip = now.since(claimed);
        if std::mem::take(&mut self.is_distant) {
            self.open_turns.forget_wins();
        }
        let was_open_turn = self.open_turns.won(known, self.open_turn_length(poll), now);
        // A client that wins only open turns has lost its races by its distance, and not to a crowd.
        let relief =
            if was_open_turn { self.race_backoff / OPEN_TURN_WIN_DIVISOR } else { self.race_backoff / WIN_DIVISOR };
        self.race_backoff -= relief;
    }

    /// For how long the release of a lock may wait for the claim of the next caller.
    pub(crate) fn claim_time(&self) -> Duration {
        self.round_trip.saturating_mul(4).saturating_add(FIRST_PAUSE)
    }

    /// Whether other clients get a chance after the present turn of this one. `has_waiters`: its own callers do.
    pub(crate) fn yields(&self, has_waiters: bool, now: Moment, poll: Duration) -> bool {
        let (held_for, factor) = (now.since(self.streak.since), 1.0 + f64::from(self.streak.jitter) / 100.0);
        if self.has_rival {
            !has_waiters
                || held_for >= self.first_pause(poll).saturating_add(self.round_trip).saturating_mul(TIME_SLICE_FACTOR)
        } else {
            f64::from(self.streak.turns) > f64::from(STREAK_TURNS) * factor && held_for >= STREAK_TIME.mul_f64(factor)
        }
    }

    /// Whether this client holds back at the turn with this token.
    pub(crate) fn holds_back(&self, token: u64, now: Moment) -> bool {
        self.open_turns.holds_back(token, now)
    }

    /// This client has released the lock, and `known` shows that. `yields`: see [`yields`](Self::yields).
    pub(crate) fn released(&mut self, known: &Observation, yields: bool, now: Moment, poll: Duration) {
        let noticed_by = now.after(self.time_to_notice(now.since(self.streak.since), poll));
        if yields {
            // A rival that is still there shows itself by taking the lock.
            self.has_rival = false;
        }
        let holds_back = self.open_turns.released(known, now);
        self.window = Some(if holds_back {
            let open = self.open_turn(known, now, poll);
            // The open turn is for distant clients. It must not cut short the chance that near ones were to get.
            ReleaseWindow { until: if yields { open.until.max(noticed_by) } else { open.until }, ..open }
        } else {
            ReleaseWindow::usual(known, now, noticed_by, yields)
        });
    }

    /// How long other clients need to notice the release of a lock that this one has `held_for` for so long, and to claim it.
    ///
    /// For example, after 2 s a rival reads every 200 ms at most. With a round trip of 10 ms it gets 260 ms.
    fn time_to_notice(&self, held_for: Duration, poll: Duration) -> Duration {
        // Rivals may have lost more races than this client, and their reads take time.
        let margin = (self.first_pause(poll) + self.round_trip.min(poll)) * 2;
        if self.has_rival {
            self.pause(held_for, poll, 1.0) + margin
        } else {
            // There may be nobody, so the pause takes no more than its share of the time.
            (held_for / HOLD_DIVISOR).clamp(margin, longest_pause(poll) + margin)
        }
    }

    /// The next caller of this client follows without a release.
    pub(crate) fn passed_on(&mut self, known: &Observation, now: Moment) {
        self.window = Some(ReleaseWindow::usual(known, now, Moment::NEVER, false));
    }

    fn open_turn(&self, known: &Observation, from: Moment, poll: Duration) -> ReleaseWindow {
        let until = from.after(self.open_turn_length(poll));
        ReleaseWindow { version: known.version().cloned(), from, until, yields: true, is_open_turn: true }
    }

    fn open_turn_length(&self, poll: Duration) -> Duration {
        OpenTurns::length(self.round_trip, shortest_pause(poll)).min(poll.saturating_mul(2))
    }

    /// Until when a caller that waits until `end` lets others go first. It keeps enough of its time to claim.
    pub(crate) fn yields_until(&self, end: Moment) -> Moment {
        self.window.as_ref().filter(|window| window.yields).map_or_else(Moment::default, |window| {
            let spare = end.since(window.from).saturating_sub(self.round_trip.saturating_mul(4));
            window.until.min(window.from.after(spare / 2))
        })
    }
}

/// How many times longer a caller that wants any of so many locks pauses between early reads of one of them.
///
/// It then reads about as often in all as the waiter for one lock. Their number alone would not be enough for that,
/// because the pauses begin anew whenever any of the locks changes hands.
pub(crate) fn read_pause_factor(choices: u8) -> u32 {
    1 + 4 * u32::from(choices.saturating_sub(1))
}

/// At this pace a waiter notices a release sooner than other clients do with a strongly consistent read per poll period, and
/// pays less.
fn longest_pause(poll: Duration) -> Duration {
    poll * 2 / 3
}

fn shortest_pause(poll: Duration) -> Duration {
    FIRST_PAUSE.max(poll / 50)
}

/// Limits the early reads of one client to 500 a second, however many keys it waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct EarlyReadLimiter {
    booked_until: Moment,
}

impl EarlyReadLimiter {
    /// When a read may be sent that is `wanted` at that moment. `None` if the `scheduled` one comes first.
    pub(crate) fn book(&mut self, wanted: Moment, scheduled: Moment, now: Moment) -> Option<Moment> {
        let slot = self.booked_until.max(now).after(EARLY_READ_SPACING);
        let at = Some(wanted.max(slot)).filter(|at| *at < scheduled)?;
        self.booked_until = slot;
        Some(at)
    }
}

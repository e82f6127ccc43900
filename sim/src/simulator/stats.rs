//! Counters and histograms of what happened in one run, or in many.
//!
//! A test in `tests.rs` fails if any counter stays zero, because the checks prove nothing about a case that never
//! occurs.

use std::fmt::Write;
use std::time::Duration;

macro_rules! counts {
    ($($(#[$doc:meta])* $field:ident: $what:literal,)+) => {
        /// How often each kind of event happened.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub(crate) struct Counts {
            $($(#[$doc])* pub(crate) $field: u64,)+
        }

        impl Counts {
            /// The label of each counter, and its value.
            pub(crate) fn fields(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$(($what, self.$field)),+].into_iter()
            }

            fn add(&mut self, other: &Self) {
                $(self.$field += other.$field;)+
            }
        }
    };
}

counts! {
    events: "events",
    reads: "requests: reads",
    claims: "requests: claims",
    renewals: "requests: renewals",
    releases: "requests: releases",
    probes: "requests: probes of the permission to claim",
    retries: "requests: further attempts inside the SDK",
    effects: "effects sent to the fenced resource",
    fenced_off: "effects of a deposed leader, refused by the fence",
    terms: "terms",
    seals: "tokens sealed in the fence record",
    unsealed: "claims released without a seal",
    takeovers_after_expiry: "takeovers of an expired lease",
    takeovers_after_release: "takeovers after a release",
    creations: "records created",
    lost_by_deadline: "terms lost by the deadline",
    lost_otherwise: "terms lost to an operator, or after the clock stopped or was set back",
    ended_by_clock: "terms that ended because the clock went back",
    ended_at_first_miss: "terms ended at the first missed heartbeat",
    resigns: "terms resigned",
    announced: "ends announced",
    released: "terms released",
    passed_on: "locks passed on to the next caller without a release",
    released_after_all: "locks released because the next caller's claim took too long or failed",
    release_unknown: "releases never confirmed",
    stubborn_work: "work that ignored its cancelled token",
    overtimes: "leases renewed for a blocking thread",
    aborts: "processes aborted because their work did not stop",
    adopted: "refusals that showed a write of the same acquisition",
    duplicates_refused: "duplicates refused",
    stale_reads: "stale reads noticed",
    claims_given_up: "claims given up",
    claims_cut_short: "claims taken back for want of a caller or of time",
    callers_turned_away: "callers answered without the lock",
    callers_gone: "callers that went away",
    dead_holders_waited_out: "tries that waited for a silent holder and took over",
    settled_by_read: "unanswered writes resolved by a read",
    requests_lost: "fault: request lost",
    responses_lost: "fault: response lost",
    duplicated: "fault: request duplicated",
    old_duplicates: "fault: duplicate that arrives more than a lease later",
    slowed: "fault: message delayed",
    stale_responses: "fault: stale read",
    throttled: "fault: request throttled, or failed by the server",
    pauses: "fault: process paused",
    suspends: "fault: machine suspended",
    clock_stops: "fault: machine and clock stopped by a hypervisor",
    crashes: "fault: crash",
    final_crashes: "fault: the leader crashes for good, after all other faults",
    fast_restarts: "fault: restart within a second under the same name",
    cuts: "fault: partition in both directions",
    half_cuts: "fault: partition in one direction",
    writes_refused: "fault: writes of all nodes refused, while reads succeed",
    writes_denied: "fault: writes of one node denied, while reads succeed",
    denied: "fault: one node denied everything",
    waits_for_operator: "requests that need an operator",
    damages: "fault: record damaged, and restored as it was",
    held_again: "reads of a record that is held again after the damage",
    set_back: "fault: clock set back",
    outages: "fault: the store fails for all clients",
    deletions: "operator: record deleted",
    restores: "operator: earlier record restored",
    forgeries: "operator: record forged",
    repairs: "operator: record repaired",
    asked: "operator: leader asked to step down",
    nominated: "operator: next leader nominated",
    accepted: "nominations accepted",
    successors: "nominees that led next",
    successors_overtaken: "nominees overtaken by another candidate",
    paused: "operator: election paused",
    instructions_refused: "instructions of operators refused, since they came too late",
    rollouts: "restarts with another lease",
    leases_extended: "leases extended",
    leases_shortened: "leases shortened",
    changed_while_draining: "leases changed while work drains",
    crash_releases_applied: "leases released by the guard or the successor of a dead process",
    successions: "releases sent from a crash file",
    crash_files_shared: "crash files that another process kept locked",
    fit_again: "candidates that stood aside until their check passed",
    third_party_terms: "terms of a third-party client",
    third_party_deletions: "records deleted by a third-party client",
    third_party_rivals: "terms that one third-party client took from another",
    thaws_past_deadline: "pauses that ended after the deadline",
    tolerance: "runs with clocks at the profile's limit: the hard deadline of work is not judged",
    operated: "runs with an operator who writes the record: I1 is not judged",
    forgetful: "runs in which records may vanish, including the latter: I2 to I4 and R4 are not judged",
    exclusion_lost_to_hypervisor: "two valid leaders at a time, one of whose clocks had stopped or was set back",
}

/// A histogram of durations, in nanoseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    buckets: [u64; EDGES.len() + 1],
    pub(crate) min: Option<u64>,
    pub(crate) max: u64,
}

/// The exclusive upper edges of the buckets, in nanoseconds. The last bucket has none.
const EDGES: [u64; 11] = {
    const MS: u64 = 1_000_000;
    [MS, 10 * MS, 50 * MS, 100 * MS, 250 * MS, 500 * MS, 1_000 * MS, 2_000 * MS, 5_000 * MS, 10_000 * MS, 30_000 * MS]
};

impl Histogram {
    pub(crate) fn note(&mut self, nanos: u64) {
        let bucket = EDGES.iter().position(|edge| nanos < *edge).unwrap_or(EDGES.len());
        self.buckets[bucket] += 1;
        self.min = Some(self.min.map_or(nanos, |min| min.min(nanos)));
        self.max = self.max.max(nanos);
    }

    pub(crate) fn note_all(&mut self, nanos: impl IntoIterator<Item = u64>) {
        for nanos in nanos {
            self.note(nanos);
        }
    }

    /// How many durations are at least as long as `edge`, which must be one of `EDGES`.
    #[cfg(all(test, feature = "slow"))]
    pub(crate) fn count_from(&self, edge: Duration) -> u64 {
        let position = EDGES.iter().position(|nanos| u128::from(*nanos) == edge.as_nanos());
        let bucket = position.map_or(0, |index| index + 1);
        self.buckets[bucket..].iter().sum()
    }

    fn add(&mut self, other: &Self) {
        for (count, other_count) in self.buckets.iter_mut().zip(other.buckets) {
            *count += other_count;
        }
        self.min = self.min.into_iter().chain(other.min).min();
        self.max = self.max.max(other.max);
    }

    /// The label and the count of each bucket.
    pub(crate) fn lines(&self) -> Vec<(String, u64)> {
        let text = |nanos: u64| {
            if nanos < 1_000_000_000 {
                format!("{} ms", nanos / 1_000_000)
            } else {
                format!("{} s", nanos / 1_000_000_000)
            }
        };

        let label = |bucket: usize| match bucket {
            0 => format!("below {}", text(EDGES[0])),
            last if last == EDGES.len() => format!("{} or more", text(EDGES[last - 1])),
            inner => format!("{} to {}", text(EDGES[inner - 1]), text(EDGES[inner])),
        };

        (0..self.buckets.len()).map(|bucket| (label(bucket), self.buckets[bucket])).collect()
    }
}

/// The statistics of one run, or of many.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Stats {
    pub(crate) seeds: u64,
    /// Simulated seconds.
    pub(crate) seconds: u64,
    /// Simulated seconds of the runs in which all candidates had the default timing.
    pub(crate) default_seconds: u64,
    /// The processor time that `default_seconds` took.
    pub(crate) default_cost: Duration,
    pub(crate) counts: Counts,
    /// The time from the end of a lease's validity to the takeover of that expired lease.
    pub(crate) margin: Histogram,
    /// The smallest `margin` of each run.
    pub(crate) smallest_margin: Histogram,
    /// The time from the firing of the cancellation token to the takeover of an expired lease.
    pub(crate) cancelled_margin: Histogram,
    /// The time from the firing of the cancellation token to the takeover of a released lease.
    pub(crate) handoff: Histogram,
    /// The time from an applied write until a follower has read it.
    pub(crate) lag: Histogram,
    /// The time from the end of all faults until there is a leader.
    pub(crate) recovery: Histogram,
    /// The longest recovery, as a share of its bound, in millionths.
    pub(crate) worst_recovery: u64,
}

impl Stats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.seconds += other.seconds;
        self.default_seconds += other.default_seconds;
        self.default_cost += other.default_cost;
        self.counts.add(&other.counts);

        self.margin.add(&other.margin);
        self.smallest_margin.add(&other.smallest_margin);
        self.cancelled_margin.add(&other.cancelled_margin);
        self.handoff.add(&other.handoff);
        self.lag.add(&other.lag);
        self.recovery.add(&other.recovery);
        self.worst_recovery = self.worst_recovery.max(other.worst_recovery);
    }

    /// Formats the counters and the histograms as Markdown tables.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let _ = writeln!(text, "| what | how often |\n| --- | ---: |");
        for (what, count) in self.counts.fields() {
            let _ = writeln!(text, "| {what} | {} |", grouped(count));
        }

        let _ = writeln!(
            text,
            "\n| time | expired lease: validity over → takeover | the smallest of each run | token cancelled → takeover | released: token cancelled → takeover | write applied → read by a follower | faults over → a leader |\n| --- | ---: | ---: | ---: | ---: | ---: | ---: |"
        );
        let all =
            [&self.margin, &self.smallest_margin, &self.cancelled_margin, &self.handoff, &self.lag, &self.recovery];
        let columns = all.map(Histogram::lines);
        for row in 0..columns[0].len() {
            let cells = columns.each_ref().map(|column| grouped(column[row].1));
            let _ = writeln!(text, "| {} | {} |", columns[0][row].0, cells.join(" | "));
        }

        #[allow(clippy::cast_precision_loss, reason = "for people")]
        let millis = |nanos: u64| format!("{:.3} ms", nanos as f64 / 1e6);
        let least = all.map(|histogram| histogram.min.map_or("-".into(), millis));
        let most = all.map(|histogram| millis(histogram.max));
        let _ = writeln!(text, "| **least** | {} |\n| **most** | {} |", least.join(" | "), most.join(" | "));

        let _ = writeln!(text, "\nThe longest recovery took {} % of its bound.", self.worst_recovery / 10_000);
        text
    }
}

/// Formats a number with commas between its thousands, as in `1,234,567`.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

//! S6: which occurrences must run. It follows from timetables, policies and the true times of terms, pauses, faults and
//! runs. It never looks at a record, so a loss does not pass because it was counted.
//!
//! It demands nothing of an occurrence close to a fault, or to a run of its job that is not of the same backlog. A reload
//! is no fault: what all versions around an occurrence demand must run.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::Timestamp;

use super::audit::{AFTERMATH, SLACK};
use super::scenario::{Release, SECOND, SimulatedJob};
use crate::plan::{CatchUp, Occurrence};

/// More than a steady clock is wrong.
const SKEW: i64 = 6 * SECOND;

/// Times are true ones, in milliseconds since 1970.
#[derive(Default)]
pub(super) struct Oracle {
    terms: Vec<Term>,
    /// When a clock was set, or was wrong by hours.
    unsteady: Vec<Range<i64>>,
    jobs: BTreeMap<usize, History>,
}

struct Term {
    /// In order, each with the time from which the leader has it.
    releases: Vec<(i64, usize)>,
    end: i64,
    /// Until when it has drained in order after that.
    drained: i64,
}

/// A time in which one leader has a job without a break.
struct Stretch<'a> {
    time: Range<i64>,
    /// The drain that follows it.
    drain: Range<i64>,
    versions: Vec<(Range<i64>, &'a SimulatedJob)>,
}

#[derive(Default)]
pub(super) struct History {
    pauses: Vec<Range<i64>>,
    /// When runs were open, and when faults happened.
    obstacles: Vec<Range<i64>>,
    /// The place of each run among the obstacles.
    runs: BTreeMap<Occurrence, usize>,
}

impl History {
    pub(super) fn paused(&mut self, time: Range<i64>) {
        self.pauses.push(time);
    }

    pub(super) fn disturbed(&mut self, now: i64) {
        self.obstacles.push(now..now);
    }

    /// An attempt begins, and will end by this time. Its run has been in the way since the first attempt.
    pub(super) fn started(&mut self, run: Occurrence, attempt: u32, time: Range<i64>) {
        if let Some(place) = self.runs.get(&run).filter(|_| attempt > 1) {
            self.obstacles[*place].end = time.end;
        } else {
            self.runs.insert(run, self.obstacles.len());
            self.obstacles.push(if attempt > 1 { run.time().as_millisecond()..time.end } else { time });
        }
    }

    /// A run waits for its next attempt until then, even if that never comes because its record is deleted.
    pub(super) fn waits(&mut self, run: Occurrence, until: i64) {
        if let Some(place) = self.runs.get(&run) {
            self.obstacles[*place].end = self.obstacles[*place].end.max(until);
        }
    }

    /// When the runs before `at` in a backlog have ended, if the first could start at `from`, and the places of all
    /// runs of that backlog among the obstacles.
    fn turn(&self, at: Timestamp, from: i64) -> (i64, Vec<usize>) {
        let earlier = self.runs.range(..Occurrence::Scheduled(at)).rev().map(|(_, place)| *place);
        let mut places: Vec<usize> = earlier.take_while(|place| self.obstacles[*place].start >= from).collect();
        let turn = places.iter().map(|place| self.obstacles[*place].end).fold(from, i64::max);
        let later = self.runs.range(Occurrence::Scheduled(at)..=Occurrence::Scheduled(time(from)));
        places.extend(later.map(|(_, place)| *place));
        (turn, places)
    }
}

fn any_near<'a>(times: impl IntoIterator<Item = &'a Range<i64>>, from: i64, until: i64) -> bool {
    times.into_iter().any(|time| time.start <= until + SLACK && from - SLACK <= time.end)
}

fn time(at: i64) -> Timestamp {
    Timestamp::from_millisecond(at).unwrap_or_default()
}

impl Oracle {
    pub(super) fn job(&mut self, job: usize) -> &mut History {
        self.jobs.entry(job).or_default()
    }

    pub(super) fn elected(&mut self, release: usize, now: i64) {
        self.terms.push(Term { releases: vec![(now, release)], end: i64::MAX, drained: 0 });
    }

    pub(super) fn reloaded(&mut self, release: usize, now: i64) {
        if let Some(term) = self.terms.last_mut() {
            term.releases.push((now.min(term.end), release));
        }
    }

    /// The latest term starts no further runs.
    pub(super) fn term_ends(&mut self, now: i64) {
        if let Some(term) = self.terms.last_mut() {
            term.end = now;
        }
    }

    /// The long drain of the latest term is over.
    pub(super) fn drain_ends(&mut self, now: i64) {
        if let Some(term) = self.terms.last_mut() {
            term.drained = now;
        }
    }

    pub(super) fn clock_set(&mut self, are_all_steady: bool, now: i64) {
        if let Some(wrong) = self.unsteady.last_mut().filter(|time| time.end == i64::MAX) {
            wrong.end = now + AFTERMATH;
        }
        self.unsteady.push(now..if are_all_steady { now } else { i64::MAX });
    }

    fn stretches<'a>(&self, job: usize, releases: &'a [Release], end: i64) -> Vec<Stretch<'a>> {
        let mut stretches = Vec::new();
        for term in &self.terms {
            let ends = term.releases.iter().skip(1).map(|(from, _)| *from).chain([term.end.min(end)]);
            let versions = term.releases.iter().zip(ends);
            let versions: Vec<_> =
                versions.map(|(&(from, release), end)| (from..end, &releases[release][job])).collect();
            let is_always_there = versions.iter().all(|(_, job)| !job.is_removed);
            stretches.extend(versions.split(|(_, job)| job.is_removed).filter_map(|versions| {
                let time = versions.first()?.0.start..versions.last()?.0.end;
                let drain = time.end..if is_always_there { term.drained } else { 0 };
                Some(Stretch { time, drain, versions: versions.to_vec() })
            }));
        }
        stretches
    }

    /// Fails if an occurrence before `end` had to run, and has not.
    pub(super) fn check(&self, releases: &[Release], end: i64) -> Result<(), String> {
        for (job, history) in &self.jobs {
            let stretches = self.stretches(*job, releases, end);
            for (index, stretch) in stretches.iter().enumerate() {
                let earlier = &stretches[index.saturating_sub(2)..index];
                let mut from = earlier.last().map_or(stretch.time.start, |earlier| earlier.time.end) + SKEW;
                for (valid, version) in &stretch.versions {
                    let due = version.timetable.between(time(from), time(valid.end));
                    let mut lost = due.filter(|at| !history.runs.contains_key(&Occurrence::Scheduled(*at)));
                    if let Some(at) = lost.find(|at| !self.is_excused(*at, history, stretch, earlier)) {
                        return Err(format!("S6: job {job} had to run {at}: {:?}", version.policy));
                    }
                    from = from.max(valid.end);
                }
            }
        }
        Ok(())
    }

    fn is_excused(&self, at: Timestamp, history: &History, stretch: &Stretch<'_>, earlier: &[Stretch<'_>]) -> bool {
        let (due, start) = (at.as_millisecond(), stretch.time.start);
        let (turn, backlog) = if due < start - SKEW { history.turn(at, start) } else { (due.max(start), Vec::new()) };
        // Its first chance: somebody leads, it is its turn, and the job is not paused.
        let chance = history.pauses.iter().fold(turn, |chance, pause| {
            if (pause.start - SLACK..pause.end).contains(&chance) { pause.end } else { chance }
        });
        let is_prompt = due > start + SKEW && !any_near(&history.pauses, due, due);
        let lacks_it = |job: &SimulatedJob| job.timetable.next_after(time(due - 1)) != Some(at);
        let drain = earlier.last().map_or(0..0, |earlier| earlier.drain.clone());
        let waited = chance - due - (drain.end - drain.start.max(due)).max(0);
        let may_drop_it = |job: &SimulatedJob| {
            let (within, at_most) = match job.policy.catch_up {
                CatchUp::Skip => (0, 1),
                CatchUp::Latest { within } => (within.as_millis(), 1),
                CatchUp::All { within, at_most } => (within.as_millis(), at_most),
            };
            let is_in_time = is_prompt || within > (waited.max(0) + SLACK) as u128;
            !is_in_time || lacks_it(job) || job.timetable.between(at, time(chance + SLACK)).nth(at_most - 1).is_some()
        };
        let obstacles = history.obstacles.iter().enumerate().filter(|(place, _)| !backlog.contains(place));
        let mut earlier = earlier.iter().flat_map(|earlier| &earlier.versions);
        chance > stretch.time.end - SLACK
            || history.pauses.iter().any(|pause| pause.contains(&due))
            || stretch.versions.iter().any(|(valid, job)| any_near([valid], due, chance) && may_drop_it(job))
            || (due <= start + SKEW && earlier.any(|(_, job)| lacks_it(job)))
            || any_near(&self.unsteady, due, chance)
            || any_near(obstacles.map(|(_, time)| time), due, chance)
    }
}

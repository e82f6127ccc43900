//! S6: which occurrences must run. It follows from timetables, policies and the true times of terms, pauses, faults and
//! runs. It never looks at a record, so a loss does not pass because it was counted.
//!
//! It demands nothing of an occurrence close to a fault or to another run of its job, and only the latest of a backlog.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::Timestamp;

use super::audit::{AFTERMATH, SLACK};
use super::scenario::{Release, SECOND};
use crate::plan::{CatchUp, Occurrence};

/// More than a steady clock is wrong.
const SKEW: i64 = 6 * SECOND;

/// Times are true ones, in milliseconds since 1970.
#[derive(Default)]
pub(super) struct Oracle {
    /// In order, each with its release.
    terms: Vec<(Range<i64>, usize)>,
    /// When a clock was set, or was wrong by hours.
    unsteady: Vec<Range<i64>>,
    jobs: BTreeMap<usize, History>,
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
}

fn any_near(times: &[Range<i64>], from: i64, until: i64) -> bool {
    times.iter().any(|time| time.start <= until + SLACK && from - SLACK <= time.end)
}

impl Oracle {
    pub(super) fn job(&mut self, job: usize) -> &mut History {
        self.jobs.entry(job).or_default()
    }

    pub(super) fn elected(&mut self, release: usize, now: i64) {
        self.terms.push((now..i64::MAX, release));
    }

    /// The latest term starts no further runs.
    pub(super) fn term_ends(&mut self, now: i64) {
        if let Some((term, _)) = self.terms.last_mut() {
            term.end = now;
        }
    }

    pub(super) fn clock_set(&mut self, are_all_steady: bool, now: i64) {
        if let Some(wrong) = self.unsteady.last_mut().filter(|time| time.end == i64::MAX) {
            wrong.end = now + AFTERMATH;
        }
        self.unsteady.push(now..if are_all_steady { now } else { i64::MAX });
    }

    /// Fails if an occurrence before `end` had to run, and has not.
    pub(super) fn check(&self, releases: &[Release], end: i64) -> Result<(), String> {
        let time = |at: i64| Timestamp::from_millisecond(at).unwrap_or_default();
        for (index, (term, release)) in self.terms.iter().enumerate() {
            let earlier = &self.terms[index.saturating_sub(2)..index];
            let from = earlier.last().map_or(term.start, |(term, _)| term.end) + SKEW;
            let until = term.end.min(end) - SLACK;
            for (job, history) in &self.jobs {
                let settings = &releases[*release][*job];
                let is_excused = |at: Timestamp| {
                    let due = at.as_millisecond();
                    // Its first chance: somebody leads, and the job is not paused.
                    let chance = history.pauses.iter().fold(due.max(term.start), |chance, pause| {
                        if (pause.start - SLACK..pause.end).contains(&chance) { pause.end } else { chance }
                    });
                    let is_prompt = due > term.start + SKEW && !any_near(&history.pauses, due, due);
                    let is_in_time = match settings.policy.catch_up {
                        CatchUp::Skip => is_prompt,
                        CatchUp::Latest { within } | CatchUp::All { within, .. } => {
                            is_prompt || within.as_millis() > (chance - due + SLACK) as u128
                        }
                    };
                    let lacks_it = |(_, release): &(_, usize)| {
                        releases[*release][*job].timetable.next_after(time(due - 1)) != Some(at)
                    };
                    chance > until
                        || !is_in_time
                        || history.pauses.iter().any(|pause| pause.contains(&due))
                        || settings.timetable.next_after(at).is_some_and(|next| next <= time(chance + SLACK))
                        || (due <= term.start + SKEW && earlier.iter().any(lacks_it))
                        || any_near(&self.unsteady, due, chance)
                        || any_near(&history.obstacles, due, chance)
                };
                let mut due = settings.timetable.between(time(from), time(until));
                if let Some(at) =
                    due.find(|at| !history.runs.contains_key(&Occurrence::Scheduled(*at)) && !is_excused(*at))
                {
                    return Err(format!("S6: job {job} had to run {at} in term {}: {:?}", index + 1, settings.policy));
                }
            }
        }
        Ok(())
    }
}

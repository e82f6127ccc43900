//! What was due, what has really happened to it, and what users were told. In the end each occurrence must have
//! succeeded, have been told, or fall under one of the limits that the manual lists.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use jiff::Timestamp;

use super::line::{END, Line, Work, time};
use super::plain_cron::{PlainCron, Reason};
use crate::plan::{
    Control, EditedGroup, FailureCause, FailureReport, JobRename, JobState, Occurrence, OpenRun, RunOutcome,
};
use crate::schedule::audit::owed;
use crate::simulator::grouped;

/// By how many seconds the time of a leader may be wrong.
const SKEW: i64 = 3;
/// For how many seconds the manual lets a new line wait for the run of a removed one.
const PATIENCE: i64 = 600;
/// What was due so shortly before the end may still be on its way.
const OPEN_END: i64 = 1_800;

/// How many occurrences have met each fate.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(super) edits: u64,
    pub(super) rollbacks: u64,
    guesses: u64,
    wrong_guesses: u64,
    succeeded: u64,
    told: u64,
    told_twice: u64,
    /// They have succeeded, and were told all the same.
    false_alarms: u64,
    paused: u64,
    /// Their line was added, removed or got other times before a leader could start them.
    edited: u64,
    /// The leader that had to tell of them has crashed.
    crashed: u64,
    /// A line has started them under two names, after a wrong guess.
    repeated: u64,
    /// Runs that have started beside one of their own line, after a wrong guess.
    overlapped: u64,
    /// Attempts that plain cron would not have started for this command: see [`Reason`].
    caught_up: u64,
    inherited: u64,
    /// Their job has a name that was restored. Such a name can belong to several jobs in turn, so they have no account.
    untraced: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Self) {
        self.edits += other.edits;
        self.rollbacks += other.rollbacks;
        self.guesses += other.guesses;
        self.wrong_guesses += other.wrong_guesses;
        self.succeeded += other.succeeded;
        self.told += other.told;
        self.told_twice += other.told_twice;
        self.false_alarms += other.false_alarms;
        self.paused += other.paused;
        self.edited += other.edited;
        self.crashed += other.crashed;
        self.repeated += other.repeated;
        self.overlapped += other.overlapped;
        self.caught_up += other.caught_up;
        self.inherited += other.inherited;
        self.untraced += other.untraced;
    }

    pub(crate) fn text(&self) -> String {
        let [edits, guesses, wrong] = [self.edits, self.guesses, self.wrong_guesses].map(grouped);
        let [succeeded, alarms, told, twice] =
            [self.succeeded, self.false_alarms, self.told, self.told_twice].map(grouped);
        let [paused, edited, crashed] = [self.paused, self.edited, self.crashed].map(grouped);
        let [rollbacks, repeated, untraced] = [self.rollbacks, self.repeated, self.untraced].map(grouped);
        let [overlapped, caught_up, inherited] = [self.overlapped, self.caught_up, self.inherited].map(grouped);
        format!(
            "Crontabs with {edits} edits, {rollbacks} rollbacks and {guesses} guesses, {wrong} of them wrong: {succeeded} \
             occurrences succeeded, of which {alarms} were told as failures; {told} others were told, {twice} of them \
             twice. Not told: {paused} in pauses, {edited} at the edit of their line, {crashed} because of a crash. \
             After a wrong guess, {repeated} ran twice and {overlapped} beside their own line. {untraced} of restored \
             lines have no account. Starts that plain cron would not have made: {caught_up} after a time without a \
             leader, {inherited} that a replaced line had left waiting"
        )
    }
}

/// A job is known by its first name.
type Key = (String, Occurrence);

#[derive(Default)]
pub(super) struct Account {
    pub(super) tally: Tally,
    pub(super) broken: Option<String>,
    pub(super) cron: PlainCron,
    /// No edit adds a line, removes one, or changes its times. So no edit excuses a lost run.
    pub(super) edits_only_paths: bool,
    pub(super) has_unrecorded_edit: bool,
    /// The removed names whose line has left its group, while another line has joined it.
    mistaken: BTreeSet<String>,
    /// The name for which each trigger was meant.
    pub(super) triggers: BTreeMap<Timestamp, String>,
    /// When a reload has removed each name, and from which term.
    pub(super) removed: BTreeMap<String, (i64, u64)>,
    pub(super) crashed: BTreeSet<u64>,
    /// The names that a rollback has brought back.
    pub(super) restored: BTreeSet<String>,
    pub(super) paused_by_operator: BTreeSet<String>,
    /// Until when each name has the occurrences of another line, because of a wrong guess.
    misled: BTreeMap<String, i64>,
    /// The occurrences that each line has started, under any name.
    started: BTreeSet<(u64, Occurrence)>,
    /// The same for any attempt. The first one may only have been recorded.
    attempted: BTreeSet<(u64, Occurrence)>,
    /// For each name that a guess has given to a job, the first name of that job.
    first_names: BTreeMap<String, String>,
    /// The line of each name, and all timetables that it has had.
    lines: BTreeMap<String, (u64, Vec<Line>)>,
    /// By the name of the line at that time.
    due: Vec<(String, i64)>,
    paused: Vec<(String, RangeInclusive<i64>)>,
    rescheduled: Vec<(String, RangeInclusive<i64>)>,
    /// Until when each job had no record.
    began: BTreeMap<String, i64>,
    succeeded: BTreeSet<Key>,
    stopped: BTreeSet<Key>,
    told: BTreeMap<Key, u32>,
    /// The occurrences that end with this missed one.
    missed: BTreeMap<Key, Vec<Occurrence>>,
    /// The term whose write has recorded each failure, if that write had no response.
    unanswered: BTreeMap<Key, u64>,
}

fn extend(times: &mut Vec<(String, RangeInclusive<i64>)>, name: &str, range: RangeInclusive<i64>) {
    match times.iter_mut().rfind(|(other, last)| other == name && last.start() == range.start()) {
        Some((_, last)) => *last = range,
        None => times.push((name.to_owned(), range)),
    }
}

impl Account {
    fn job<'a>(&'a self, name: &'a str) -> &'a str {
        self.first_names.get(name).map_or(name, String::as_str)
    }

    fn key(&self, name: &str, occurrence: Occurrence) -> Key {
        (self.job(name).to_owned(), occurrence)
    }

    pub(super) fn check(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(what());
        }
    }

    /// Each second.
    pub(super) fn look(
        &mut self,
        now: i64,
        file: &[Line],
        records: &BTreeMap<String, (u64, JobState)>,
        control: &Control,
    ) {
        for line in file {
            if self
                .lines
                .get(&line.name)
                .is_none_or(|(_, known)| known.iter().all(|it| it.timetable.as_str() != line.timetable.as_str()))
            {
                self.lines.entry(line.name.clone()).or_insert((line.id, Vec::new())).1.push(line.clone());
            }
            if line.has_time(now) {
                self.due.push((line.name.clone(), now));
            }
            let Some((_, state)) = records.get(&line.name) else { continue };
            if state.timetable != line.timetable.as_str() {
                extend(&mut self.rescheduled, &line.name, state.decided.as_second()..=now + SKEW);
            }
            let ahead = state.ahead_until(&line.timetable, time(now));
            self.check(ahead.is_none(), || {
                format!("S6: at {now}, a step of the clock has stopped {line:?}: {state:?}")
            });
        }
        for (name, pause) in &control.paused {
            extend(&mut self.paused, name, pause.since.as_second() - SKEW..=now + SKEW);
        }
    }

    pub(super) fn guessed(
        &mut self,
        JobRename { old, new, .. }: &JobRename,
        file: &[Line],
        control: &Control,
        now: i64,
    ) {
        self.note_unseen_times(new, file);
        if self.restored.contains(new) {
            // It may keep its own record, which shows what it has done as another job.
            let own = self.succeeded.iter().filter(|(job, _)| job == self.job(new));
            let own: Vec<Key> = own.map(|(_, occurrence)| self.key(old, *occurrence)).collect();
            self.succeeded.extend(own);
        }
        self.first_names.insert(new.clone(), self.job(old).to_owned());
        self.cron.replace(old, new);
        self.tally.guesses += 1;
        let is_wrong = self.lines[old].0 != self.lines[new].0;
        self.tally.wrong_guesses += u64::from(is_wrong);
        if let Some(until) = if is_wrong { Some(now) } else { self.misled.get(old).copied() } {
            self.misled.insert(new.clone(), until);
        }
        // A restored line may find its own pause again.
        let is_hidden = !self.paused_by_operator.contains(new)
            && control.paused.get(new).is_some_and(|pause| pause.inherited.is_none());
        self.check(!is_hidden, || format!("S10: a guess has paused {new}, and that does not show"));
    }

    /// The line may have had other times before, which no leader has seen.
    fn note_unseen_times(&mut self, new: &str, file: &[Line]) {
        let is_unseen = |second| file.iter().any(|line| line.name == new && !line.has_time(second));
        let unseen = self.due.iter().filter(|(name, second)| name == new && is_unseen(*second));
        self.rescheduled.extend(unseen.map(|(name, second)| (name.clone(), *second..=*second)));
    }

    /// An edited line may start what cron would have started for that very line. Any other line may start nothing from
    /// before, unless the change looks just like an edit, because it has taken the place of a removed line.
    pub(super) fn grouped(&mut self, group: &EditedGroup, file: &[Line], now: i64) {
        let mut removed = group.old.clone();
        let mut added = Vec::new();
        for new in &group.new {
            self.note_unseen_times(new, file);
            let Some(index) = removed.iter().position(|old| self.lines[old].0 == self.lines[new].0) else {
                added.push(new);
                continue;
            };
            let old = removed.remove(index);
            self.cron.replace(&old, new);
            if let Some(until) = self.misled.get(&old).copied() {
                self.misled.insert(new.clone(), until);
            }
        }

        self.tally.guesses += 1;
        self.tally.wrong_guesses += u64::from(!added.is_empty() && !removed.is_empty());
        if added.len() <= removed.len() {
            for (old, new) in removed.iter().zip(&added) {
                self.cron.replace(old, new);
                self.misled.insert((*new).clone(), now);
            }
        }
        if added.len() >= removed.len() {
            for old in &removed {
                let names = self.lines.iter().filter(|(_, (line, _))| *line == self.lines[old].0);
                self.mistaken.extend(names.map(|(name, _)| name.clone()));
            }
        }
    }

    /// A new line waits for the runs of these removed ones.
    pub(super) fn waits(&mut self, line: &Line, awaited: &[(String, Timestamp)]) {
        // A line that is restored, or was edited before it had a record, may be in no group.
        if !self.edits_only_paths || !self.restored.is_empty() || self.has_unrecorded_edit {
            return;
        }
        for (name, _) in awaited {
            let has_same_times = self.lines[name].1[0].timetable.as_str() == line.timetable.as_str();
            self.check(has_same_times, || format!("S6: {line:?} waits for {name}, which has other times"));
        }
    }

    /// When the first record of each line began.
    fn first_records(&self) -> BTreeMap<u64, i64> {
        let mut first = BTreeMap::new();
        for (name, began) in &self.began {
            let earliest = first.entry(self.lines[name].0).or_insert(*began);
            *earliest = (*earliest).min(*began);
        }
        first
    }

    /// S10: under one of its names, each line has started or reported each of its occurrences.
    fn check_lines(&self, records: &BTreeMap<String, (u64, JobState)>) -> Result<(), String> {
        let line_of = |name: &str| self.lines[name].0;
        let has_crashed = |token: &u64| self.crashed.contains(token);
        let mut known = self.attempted.clone();
        known.extend(self.told.keys().map(|(name, run)| (line_of(name), *run)));

        // The manual lists these limits: the leader that had to report the occurrence has crashed.
        for ((name, run), _) in self.unanswered.iter().filter(|(_, token)| has_crashed(token)) {
            known.insert((line_of(name), *run));
        }
        for (name, (_, state)) in records {
            if self.removed.get(name).is_some_and(|(_, token)| has_crashed(token)) {
                known.extend(state.open.iter().map(|run| (line_of(name), run.occurrence)));
            }
        }

        let first_records = self.first_records();
        for (name, second) in &self.due {
            let line = line_of(name);
            let is_owed = first_records[&line] < *second && *second < END - OPEN_END;
            if !is_owed || known.contains(&(line, Occurrence::Scheduled(time(*second)))) {
                continue;
            }
            if !self.paused.iter().any(|(paused, times)| line_of(paused) == line && times.contains(second)) {
                let own = records.iter().filter(|(name, _)| line_of(name) == line);
                let near: Vec<_> =
                    own.filter(|(_, (_, state))| (state.decided.as_second() - second).abs() <= PATIENCE).collect();
                return Err(format!("S10: an edit has cost {name} its run of {second}, and nobody was told: {near:?}"));
            }
        }
        Ok(())
    }

    /// A command starts, while this work goes on.
    pub(super) fn start(&mut self, line: &Line, run: &OpenRun, work: &[Work], now: i64) {
        let is_meant = match run.occurrence {
            Occurrence::Scheduled(at) => {
                let versions = &self.lines[&line.name].1;
                at.as_second() <= now + SKEW && versions.iter().any(|version| version.has_time(at.as_second()))
            }
            Occurrence::Triggered(id) => self.triggers.get(&id) == Some(&line.name),
            Occurrence::Backfilled(_) => false,
        };
        self.check(is_meant, || format!("S9: at {now}, {line:?} starts for {run:?}"));
        if let Occurrence::Scheduled(at) = run.occurrence {
            let reason = self.cron.reason(&line.name, at.as_second());
            self.check(reason.is_some(), || format!("S9: at {now}, cron would not have started {run:?} of {line:?}"));
            self.tally.caught_up += u64::from(reason == Some(Reason::CatchUp));
            self.tally.inherited += u64::from(reason == Some(Reason::Inherited));
        }
        self.attempted.insert((line.id, run.occurrence));
        if run.attempt == 1 && !self.started.insert((line.id, run.occurrence)) {
            // The manual lists this limit: the line has inherited what another one had left waiting.
            let due = run.occurrence.time().as_second();
            let is_inherited = self.misled.get(&line.name).is_some_and(|until| due <= until + SKEW);
            self.check(is_inherited, || format!("S2: at {now}, {line:?} starts {run:?} again"));
            self.tally.repeated += 1;
        }
        for other in work.iter().filter(|other| other.line == line.id && other.end.is_some()) {
            let has_waited = self.removed.get(&other.name).is_some_and(|(at, _)| now >= at + PATIENCE - SKEW);
            // The manual lists this limit: the line was taken for another, or another for it.
            let job = self.job(&other.name);
            let has_heir = self.first_names.iter().any(|(name, first)| first == job && self.lines[name].0 != line.id);
            let is_mistaken = has_heir || self.mistaken.contains(&other.name) || self.misled.contains_key(&line.name);
            let may_overlap = job != self.job(&line.name) && (has_waited || is_mistaken);
            self.tally.overlapped += u64::from(!has_waited);
            self.check(may_overlap, || format!("S4: at {now}, {line:?} starts beside {other:?}"));
        }
    }

    pub(super) fn succeeded(&mut self, work: &Work) {
        self.succeeded.insert(self.key(&work.name, work.occurrence));
    }

    pub(super) fn stopped(&mut self, work: &Work) {
        self.stopped.insert(self.key(&work.name, work.occurrence));
    }

    /// A leader sends a write.
    pub(super) fn sent(&mut self, name: &str, before: Option<&JobState>, after: &JobState) {
        let Some(before) = before else { return };
        for report in FailureReport::between(before, after) {
            self.note_missed(name, before, &report);
        }
    }

    /// Users hear only of the number and the last of missed occurrences, so this notes them all.
    pub(super) fn note_missed(&mut self, name: &str, before: &JobState, report: &FailureReport) {
        let FailureCause::Missed { number, .. } = report.cause else { return };
        let Some(timetable) = owed(before) else { return };
        let all: Vec<_> =
            timetable.between(before.decided, report.occurrence.time()).map(Occurrence::Scheduled).collect();
        self.check(all.len() as u64 == number, || format!("S10: {report:?} does not stand for {all:?}"));
        self.missed.entry(self.key(name, report.occurrence)).or_default().extend(all);
    }

    /// The table applies a write.
    pub(super) fn written(&mut self, name: &str, before: Option<&JobState>, after: &JobState, is_answered: bool) {
        self.began.entry(self.job(name).to_owned()).or_insert(after.decided.as_second());
        if let Some(before) = before.filter(|_| !is_answered) {
            let keys: Vec<Key> =
                FailureReport::between(before, after).iter().flat_map(|it| self.keys(name, it)).collect();
            self.unanswered.extend(keys.into_iter().map(|key| (key, after.token)));
        }
        let is_false = |run: &&crate::plan::PastRun| {
            let key = self.key(name, run.occurrence);
            let is_settled = after.background.iter().all(|work| work.0 != run.occurrence);
            run.outcome == RunOutcome::Succeeded && is_settled && !self.succeeded.contains(&key)
        };
        let run = after.past.iter().find(is_false);
        self.check(run.is_none(), || format!("S10: {name} shows {run:?} as a success"));
    }

    fn keys(&self, name: &str, report: &FailureReport) -> BTreeSet<Key> {
        let last = self.key(name, report.occurrence);
        match (report.cause, self.missed.get(&last)) {
            (FailureCause::Missed { .. }, Some(all)) => all.iter().map(|run| self.key(name, *run)).collect(),
            _ => BTreeSet::from([last]),
        }
    }

    pub(super) fn told(&mut self, name: &str, failures: Vec<FailureReport>) {
        for report in failures {
            for key in self.keys(name, &report) {
                *self.told.entry(key).or_default() += 1;
            }
        }
    }

    pub(super) fn close(self, records: &BTreeMap<String, (u64, JobState)>, file: &[Line]) -> Result<Tally, String> {
        if let Some(broken) = self.broken {
            return Err(broken);
        }
        for line in file {
            let decided = records.get(&line.name).map(|(_, state)| state.decided);
            if decided < Some(time(END - OPEN_END)) {
                return Err(format!("S6: {line:?} stands still since {decided:?}"));
            }
        }
        if self.edits_only_paths {
            self.check_lines(records)?;
        }
        let untraced: BTreeSet<&str> = self.restored.iter().flat_map(|name| [name.as_str(), self.job(name)]).collect();
        let current = records.iter().filter(|(_, (_, state))| !state.has_moved);
        let last: BTreeMap<&str, _> = current.map(|(name, (_, state))| (self.job(name), (name, state))).collect();
        let due = self.due.iter().filter(|(_, second)| *second < END - OPEN_END);
        let due = due.map(|(name, second)| self.key(name, Occurrence::Scheduled(time(*second))));
        let mut tally = self.tally;
        for key in due.chain(self.stopped.iter().cloned()).collect::<BTreeSet<Key>>() {
            let (job, second) = (key.0.as_str(), key.1.time().as_second());
            let is_within = |times: &[(String, RangeInclusive<i64>)]| {
                times.iter().any(|(name, range)| range.contains(&second) && self.job(name) == job)
            };
            let (times_told, record) = (self.told.get(&key).copied().unwrap_or(0), last.get(job));
            let is_gone = || file.iter().all(|line| self.job(&line.name) != job);
            let is_undecided = || record.is_none_or(|(_, state)| key.1.time() > state.decided) && is_gone();
            // No later leader reads the record of a removed job.
            let is_orphan = || {
                let is_open = |state: &JobState| {
                    state.open.iter().any(|run| run.occurrence == key.1)
                        || state.background.iter().any(|it| it.0 == key.1)
                };
                let has_crashed = |name| self.removed.get(name).is_some_and(|(_, token)| self.crashed.contains(token));
                record.is_some_and(|(name, state)| is_open(state) && has_crashed(*name))
            };
            let has_run = self.stopped.contains(&key);
            if untraced.contains(job) {
                tally.untraced += 1;
            } else if self.succeeded.contains(&key) {
                tally.succeeded += 1;
                tally.false_alarms += u64::from(times_told > 0);
            } else if times_told > 0 {
                tally.told += 1;
                tally.told_twice += u64::from(times_told > 1);
            } else if self.unanswered.get(&key).is_some_and(|token| self.crashed.contains(token)) || is_orphan() {
                tally.crashed += 1;
            } else if !has_run && is_within(&self.paused) {
                tally.paused += 1;
            } else if !has_run
                && (self.began.get(job).is_none_or(|began| second <= *began)
                    || is_undecided()
                    || is_within(&self.rescheduled))
            {
                tally.edited += 1;
            } else {
                return Err(format!("S10: {key:?} has not succeeded, and nobody was told: {record:?}"));
            }
        }
        Ok(tally)
    }
}

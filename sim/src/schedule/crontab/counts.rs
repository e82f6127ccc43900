//! What has happened in the crontab simulation, including how often each exception of the invariants has applied.

use crate::simulator::grouped;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CrontabCounts {
    pub(super) edits: u64,
    pub(super) rollbacks: u64,
    pub(super) guesses: u64,
    pub(super) wrong_guesses: u64,
    pub(super) succeeded: u64,
    pub(super) reported: u64,
    pub(super) reported_twice: u64,
    /// Occurrences that have succeeded, but were reported as failures.
    pub(super) false_alarms: u64,
    /// Unreported occurrences that were due while their job was paused.
    pub(super) paused: u64,
    /// Unreported occurrences whose line was added, removed or got other times before a leader could start them.
    pub(super) edited: u64,
    /// Unreported occurrences whose leader crashed before it could report them.
    pub(super) crashed: u64,
    /// Occurrences that one line has started under two names, after a wrong guess.
    pub(super) repeated: u64,
    /// Runs that have started beside a run of their own line, after a wrong guess.
    pub(super) overlapped: u64,
    /// Attempts that plain cron would not have started, for an occurrence that was due while no process led.
    pub(super) caught_up: u64,
    /// Attempts that plain cron would not have started, for an occurrence that a replaced line had left waiting.
    pub(super) inherited: u64,
    /// Occurrences of jobs with a restored name. Such a name can belong to several jobs in turn, so the oracle can't
    /// check S10 by job for these occurrences.
    pub(super) untraced: u64,
}

impl CrontabCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.edits += other.edits;
        self.rollbacks += other.rollbacks;
        self.guesses += other.guesses;
        self.wrong_guesses += other.wrong_guesses;
        self.succeeded += other.succeeded;
        self.reported += other.reported;
        self.reported_twice += other.reported_twice;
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
        format!(
            "Crontabs with {edits} edits, {rollbacks} rollbacks and {guesses} guesses, {wrong} of them wrong: {succeeded} \
             occurrences succeeded, of which {alarms} were told as failures; {reported} others were told, {twice} of them \
             twice. Not told: {paused} in pauses, {edited} at the edit of their line, {crashed} because of a crash. \
             After a wrong guess, {repeated} ran twice and {overlapped} beside their own line. {untraced} of restored \
             lines have no account. Starts that plain cron would not have made: {caught_up} after a time without a \
             leader, {inherited} that a replaced line had left waiting",
            edits = grouped(self.edits),
            rollbacks = grouped(self.rollbacks),
            guesses = grouped(self.guesses),
            wrong = grouped(self.wrong_guesses),
            succeeded = grouped(self.succeeded),
            alarms = grouped(self.false_alarms),
            reported = grouped(self.reported),
            twice = grouped(self.reported_twice),
            paused = grouped(self.paused),
            edited = grouped(self.edited),
            crashed = grouped(self.crashed),
            repeated = grouped(self.repeated),
            overlapped = grouped(self.overlapped),
            untraced = grouped(self.untraced),
            caught_up = grouped(self.caught_up),
            inherited = grouped(self.inherited),
        )
    }
}

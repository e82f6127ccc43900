//! Rules broken on purpose, to show that the tests would notice: with the feature `mutants` alone.
//!
//! Rules of the core are broken in a copy of its sources, by the files of `sim/mutants/` (see `sim/build.rs`). The
//! others are broken where the simulator has them: in its driver, its settings and its store.

/// One broken rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(dead_code, reason = "only the copy of the core names all of them")]
pub(crate) enum Mutant {
    // In the core: each has a file of its name.
    /// R1 broken: the deadline counts from the response.
    DeadlineFromResponse,
    /// R1 broken: a write with a shorter lease lowers the deadline only when it is acknowledged.
    LeaseNotLowered,
    /// R2 broken: the follower counts from the send of its read.
    FirstSeenFromSend,
    /// R2 broken: the follower's wait does not restart when the version changes.
    TimerNotReset,
    /// R2 broken: the follower waits for a lease of its own, not for the record's.
    OwnLease,
    /// R3 broken: a condition names only the last acknowledged version, and itself.
    StrictCondition,
    /// R4 broken: a failed condition counts as a loss although the record is this holder's.
    FailedConditionIsLoss,
    /// R5 broken: no answer counts as success.
    TimeoutIsSuccess,
    /// R6 broken: the token is not raised above the record's.
    TokenNotRaised,
    /// R6 broken: the token that a third-party client has kept in the record is forgotten.
    ThirdPartyTokenForgotten,
    /// R6 broken: a candidate seals above whatever it finds in the fence record, without renewing the lock first.
    SealsAboveWhatItFinds,
    /// R6 broken: a lease is handed out before its token is sealed.
    HandedOutUnsealed,
    /// R7 broken: the release does not wait for the work to end.
    ReleaseBeforeWorkEnds,
    /// R7 broken: the release does not wait until the user of an expired lock has noticed its end.
    ReleaseBesideHandle,
    /// R7 broken: a lock is released within the time that its user has ensured.
    EnsuredTimeIgnored,
    /// R7 broken: work may drain for any time.
    DrainWithoutBound,
    /// R7 broken: a release that finds no record is over, although its claim may still create one.
    AbsentIsReleased,
    /// R8 broken: a late response revives a lease that is past its deadline.
    ReviveAfterDeadline,
    /// R8 broken: a lease that is given up after its deadline ends for the user's reason.
    ExpiredLeaseResigns,
    /// R8 broken: a renewal stores its deadline although the lease is over.
    EndOverwritten,
    /// R11 broken: the next write waits until the one before is answered.
    OneInFlight,
    /// R11 broken: a late write is given up, and its answer with it.
    LateIsGivenUp,
    /// R13 broken: a caller that leaves the queue does not wake the next one.
    NextCallerNotWoken,
    /// R13 broken: all callers of a client read and claim at once.
    QueueIgnored,
    /// R13 broken: the earliest caller is the head, however many give up.
    EarliestCallerAlways,
    /// R13 broken: near clients never hold back for a distant one.
    NoOpenTurns,
    /// R11 broken: further attempts use up the sockets of first ones.
    FurtherAttemptsTakeSockets,
    /// R11 broken: on a slow store a heartbeat is resent once after `p`, and then only when it is overdue.
    NoLastChance,
    /// R14 broken: followers wait for a third-party holder as if it kept a safety margin.
    ThirdPartyWithoutMargin,
    /// R14 broken: a record of a newer format is taken over.
    NewerTakenOver,
    /// R15 broken: an instruction restarts the follower's wait.
    InstructionsRestartWait,
    /// R15 broken: a request that was heard goes on refusing renewals.
    RequestRefusesRenewals,
    /// R15 broken: a successor takes over a lease that is still held.
    SuccessorTakesHeldLease,
    /// R15 broken: candidates let a successor go first for as long as it takes.
    YieldsWithoutLimit,

    // In the planner of jobs: each has a file of its name.
    /// S1 broken: a leader that was deposed acts on the record of the next one.
    DeposedLeaderActs,
    /// S2 broken: a run of an at-most-once job is repeated after its leader has crashed.
    InterruptedRepeated,
    /// S2 broken: a run that an at-most-once version of the job has started is repeated.
    OtherVersionIgnored,
    /// S2 broken: the clock decides which occurrences have run.
    ClockDecidesWhatHasRun,
    /// S2 broken: the record does not show that a request was served.
    TriggerServedAgain,
    /// S3 broken: occurrences are left out without being counted.
    MissedNotCounted,
    /// S3 broken: a new leader forgets the runs of earlier ones.
    OpenRunsForgotten,
    /// S3 broken: what nobody could start counts as overlapping with other runs.
    BacklogForgotten,
    /// S3 broken: occurrences are left out because a backfilled run is in progress.
    BackfillPushesOut,
    /// S4 broken: after a record was deleted, a run starts beside the one in progress.
    DeletedRecordIgnored,
    /// S4 broken: a run starts whatever else is in progress.
    OverlapIgnored,
    /// S5 broken: failed runs are tried again while their job is paused.
    RetriesWhilePaused,
    /// S5 broken: what was due in a pause runs after it, if nobody led during the pause.
    UnnoticedPauseForgotten,
    /// S5 broken: runs start after the end of the term was noticed.
    StartsWhileEnding,
    /// S6 broken: the end of a pause drops all that is due when the leader learns of it.
    ResumeDropsAll,
    /// S6 broken: a new timetable drops all that is due, even what it has too.
    RescheduleDropsAll,
    /// S6 broken: only the latest of a backlog runs, although the job wants all.
    BacklogCutShort,
    /// S2 broken: a removed job forgets its runs, and starts them again when it returns.
    RetiresWhileRunning,
    /// S7 broken: each failure during a drain counts as an interruption.
    FailureInDrainInterrupts,
    /// S6 broken: the wait for a drain makes an occurrence late.
    DrainMakesLate,
    /// S4, S6 broken: a job whose name has changed with its work begins anew.
    EditedJobIsNew,
    /// S8 broken: runs that an operator has cancelled go on.
    AbortIgnored,
    /// S8 broken: a cancellation also stops runs that began after it.
    AbortHitsLaterRuns,
    /// S9 broken: a line is taken for one with other times.
    OtherTimesInherit,
    /// S9 broken: a guess passes on what operators have asked of another job.
    GuessMovesTriggers,
    /// S4 broken: a new line does not wait for the runs of removed ones.
    NewLineDoesNotWait,
    /// S10 broken: lines that are edited together lose what was due.
    GroupStartsAnew,
    /// S2 broken: edited lines get what one of them has started.
    GroupRepeatsRuns,
    /// S9 broken: a line that joins edited ones runs for an earlier time.
    GrownGroupCatchesUp,
    /// S6 broken: edited lines wait for runs with other times.
    GroupWaitsForOthers,
    /// S2 broken: after a rollback, a line catches up on what its edited version has run.
    RestoredLineCatchesUp,
    /// S6 broken: a step of the wall clock counts before the table was asked.
    ClockStepTrusted,
    /// S10 broken: the record does not show background work.
    BackgroundForgotten,
    /// S10 broken: a failure is told only when the table has confirmed its write.
    UnconfirmedUntold,

    // In the driver, the settings or the store of the simulator and the model check.
    /// The margin for clocks and for noticing is gone: the holder believes in the whole lease.
    ValidityIsLease,
    /// The margin for clocks is gone from the hard limit.
    NoDriftMargin,
    /// The guard time is gone from the hard limit.
    NoGuard,
    /// R3 broken: a renewal has no condition.
    UnconditionalRenew,
    /// R3 broken: a renewal's condition names the owner and no version.
    OwnerOnlyRenew,
    /// R6 broken: the token is counted in a record that is deleted on release.
    TokenInDeletedRecord,
    /// R6 broken: a leader acts with the token of the first term.
    FirstTokenKept,
    /// R9 broken: the holder's clock does not count the time it was suspended.
    ClockStopsInSuspend,
    /// R9 broken: the lease counts as valid until a timer fires.
    ValidUntilTimerFires,
    /// R9 broken: after a suspend the keeper waits for its timers.
    NoClockComparison,
    /// R9 broken: a follower trusts the time that the holder wrote into the record.
    WallClockExpiry,
    /// I6 broken: a follower waits for one and a half leases.
    WaitsHalfAgain,
    /// I6 broken: a follower waits for two leases.
    WaitsTwice,
    /// I6 broken: a follower waits for three leases.
    WaitsThrice,
    /// I7 broken: a follower polls twice as often as its timing allows.
    PollsTwice,
    /// I7 broken: a leader renews twice as often as its timing allows.
    BeatsTwice,

    /// R7 broken: the lease of a dead process is released while its work still runs.
    ReleasedBeforeBurial,
    /// R3 broken: the release of a dead process names its owner, and no versions.
    WillNamesOwner,
    /// R15 broken: the condition of a claim allows a paused record.
    PausedClaimed,
    /// R15 broken: the condition of a claim omits the count of pauses.
    ClaimOutlastsPause,
    /// R15 broken: a claim leaves requests to earlier terms in the record.
    RequestsKept,
    /// R15 broken: an instruction installs a new version.
    InstructionChangesVersion,

    // Of schedules.
    /// S1 broken: the record of a job is replaced whatever it is.
    UnconditionalJobWrite,

    // Of shards: all but the first have a file of their name.
    /// G1 broken: a write replaces whatever map it finds.
    UnconditionalMapWrite,
    /// G1 broken: a member acts on an older map.
    AcceptsOlderMap,
    /// G2 broken: a member takes any entry in its slot for its own.
    InheritsSlotEntry,
    /// G2 broken: shards have the fencing token of the slot.
    TokenFromSlot,
    /// G3 broken: a shard is given away while it drains.
    GivesBeforeDrain,
    /// G4 broken: a stopped shard starts again from the same revision.
    RestartsAfterUnconfirmedGive,
    /// G4 broken: no write follows a drain if the plan has changed.
    GiveNotRepeated,
    /// G5 broken: a takeover evicts a later term of the slot.
    EvictsNewerTerm,
    /// G6 broken: a member removes its entry while work drains.
    LeavesBeforeDrain,
    /// G7 broken: a name is forgotten while it has an owner.
    RemovesOwnedName,
    /// G10 broken: a shard moves as soon as a surviving handle is invalid.
    StuckShardMovesAtOnce,
}

/// Whether this rule is broken at present.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn on(_: Mutant) -> bool {
    false
}

#[cfg(all(test, feature = "mutants"))]
pub(crate) use switch::run_asserted;
#[cfg(feature = "mutants")]
pub(crate) use switch::{asserts, on, run_with};

#[cfg(feature = "mutants")]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
        static ASSERTS: Cell<bool> = const { Cell::new(true) };
    }

    /// Whether the core panics at a broken invariant. `sim/mutants/Unasserted.diff` makes it ask.
    pub(crate) fn asserts() -> bool {
        ASSERTS.get()
    }

    pub(crate) fn on(mutant: Mutant) -> bool {
        ACTIVE.get() == Some(mutant)
    }

    /// Runs `work` on this thread with one rule broken. The core does not check itself meanwhile, so that the checks of
    /// the simulators show what they find without its help.
    pub(crate) fn run_with<T>(mutant: Mutant, work: impl FnOnce() -> T) -> T {
        ASSERTS.set(false);
        run_asserted(mutant, work)
    }

    /// The same, but the core checks its invariants.
    pub(crate) fn run_asserted<T>(mutant: Mutant, work: impl FnOnce() -> T) -> T {
        struct Restore;
        impl Drop for Restore {
            fn drop(&mut self) {
                ACTIVE.set(None);
                ASSERTS.set(true);
            }
        }
        ACTIVE.set(Some(mutant));
        let _restore = Restore;
        work()
    }
}

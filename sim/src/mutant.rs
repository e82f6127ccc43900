//! The list of all mutants, and the switch that turns one on. A mutant breaks a rule on purpose, to show that the checks
//! would detect such a fault. Without the feature `mutants`, all mutants are off.
//!
//! A rule of the core is broken by a patch in `sim/mutants/`, which `sim/build.rs` applies to a copy of the core. Any
//! other rule is broken in the driver, the settings or the store of a simulator or model, where that code calls [`on`].

/// One broken rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(dead_code, reason = "only the copy of the core names all of them")]
pub(crate) enum Mutant {
    // Mutants of the protocol. Each has a patch of the same name in `sim/mutants`.
    /// R1 broken: the deadline counts from the response.
    DeadlineFromResponse,
    /// R1 broken: a write with a shorter lease lowers the deadline only when it is acknowledged.
    LeaseNotLowered,
    /// R2 broken: the follower counts from the send of its read.
    FirstSeenFromSend,
    /// R2 broken: the follower's wait does not restart when the version changes.
    TimerNotReset,
    /// R2 broken: the follower waits for its own configured lease, not for the lease in the record.
    OwnLease,
    /// R3 broken: a write's condition accepts only the last acknowledged version and the write's own version.
    StrictCondition,
    /// R4 broken: a failed condition counts as a loss although the record is this holder's.
    FailedConditionIsLoss,
    /// R5 broken: a write without a response counts as applied.
    TimeoutIsSuccess,
    /// R6 broken: a claim does not raise the record's fencing token.
    TokenNotRaised,
    /// R6 broken: a candidate forgets the fencing token that a third-party client has kept in the record.
    ThirdPartyTokenForgotten,
    /// R6 broken: a candidate seals a fencing token above the one that it reads in the fence record, without first
    /// proving by a renewal that it still holds the lease.
    SealsAboveWhatItFinds,
    /// R6 broken: a lease is handed out before its fencing token is sealed.
    HandedOutUnsealed,
    /// R7 broken: the release does not wait for the work to end.
    ReleaseBeforeWorkEnds,
    /// R7 broken: the release does not wait until the user of an expired lock has noticed its end.
    ReleaseBesideHandle,
    /// R7 broken: a lock is released within the time that `ensure` has promised to its user.
    EnsuredTimeIgnored,
    /// R7 broken: a drain has no timeout.
    DrainWithoutBound,
    /// R7 broken: a lease is left to expire at the drain timeout, although a blocking thread runs.
    BlockingThreadIgnored,
    /// R7 broken: a lease that is renewed for a blocking thread stays valid.
    ValidInOvertime,
    /// R7 broken: a release that finds no record counts as done, although a late claim may still create the record.
    AbsentIsReleased,
    /// R8 broken: a late response revives a lease that is past its deadline.
    ReviveAfterDeadline,
    /// R8 broken: a lease that is given up after its deadline ends with the user's reason, which hides the loss.
    ExpiredLeaseResigns,
    /// R8 broken: a renewal stores its deadline although the lease is over.
    EndOverwritten,
    /// R11 broken: the next write waits for the response to the previous write.
    OneInFlight,
    /// R11 broken: the holder forgets a write once it is late, and ignores its response.
    LateIsGivenUp,
    /// R13 broken: a caller that leaves the queue does not wake the next one.
    NextCallerNotWoken,
    /// R13 broken: all callers of a client read and claim at once.
    QueueIgnored,
    /// R13 broken: the queue always serves its earliest caller, even under an overload in which callers give up.
    EarliestCallerAlways,
    /// R13 broken: clients with a low latency never delay their claims for a client with a high latency.
    NoOpenTurns,
    /// R11 broken: resends use up the sockets that first attempts need.
    FurtherAttemptsTakeSockets,
    /// R11 broken: on a slow store a heartbeat is resent once after `p`, and then only when it is overdue.
    NoLastChance,
    /// R14 broken: followers wait for a third-party holder as if it kept a safety margin.
    ThirdPartyWithoutMargin,
    /// R14 broken: a record of a newer format is taken over.
    NewerTakenOver,
    /// R15 broken: an instruction restarts the follower's wait.
    InstructionsRestartWait,
    /// R15 broken: a request to step down keeps refusing renewals after the holder has seen it.
    RequestRefusesRenewals,
    /// R15 broken: a nominated successor takes over a lease that is still held.
    SuccessorTakesHeldLease,
    /// R15 broken: candidates let a nominated successor go first without a time limit.
    YieldsWithoutLimit,

    // Mutants of the planner of jobs. Each has a patch of the same name in `sim/mutants`.
    /// S1 broken: a leader that was deposed acts on a job record that its successor has written.
    DeposedLeaderActs,
    /// S2 broken: a run of an at-most-once job is repeated after its leader has crashed.
    InterruptedRepeated,
    /// S2 broken: a run that started as at-most-once is repeated, because a newer definition of its job allows that.
    OtherVersionIgnored,
    /// S2 broken: the clock, not the job record, decides which occurrences have run.
    ClockDecidesWhatHasRun,
    /// S2 broken: the job record does not show that an operator's trigger was served, so the trigger is served again.
    TriggerServedAgain,
    /// S3 broken: occurrences are skipped without being counted as missed.
    MissedNotCounted,
    /// S3 broken: a new leader forgets the unfinished runs of earlier leaders.
    OpenRunsForgotten,
    /// S3 broken: occurrences that were due while no leader could start them are skipped as overlapping.
    BacklogForgotten,
    /// S3 broken: occurrences are skipped because a backfilled run is in progress.
    BackfillPushesOut,
    /// S4 broken: after a record was deleted, a run starts beside the one in progress.
    DeletedRecordIgnored,
    /// S4 broken: a run starts regardless of its job's overlap policy.
    OverlapIgnored,
    /// S5 broken: failed runs are tried again while their job is paused.
    RetriesWhilePaused,
    /// S5 broken: occurrences that were due during a pause run after the pause, if no process led meanwhile.
    UnnoticedPauseForgotten,
    /// S5 broken: runs start after the end of the term was noticed.
    StartsWhileEnding,
    /// S6 broken: a resume drops all due occurrences, even those from outside the pause.
    ResumeDropsAll,
    /// S6 broken: a change of the timetable drops all due occurrences, even those that the new timetable has too.
    RescheduleDropsAll,
    /// S6 broken: only the latest missed occurrence runs, although the job has `CatchUp::All`.
    BacklogCutShort,
    /// S2 broken: a removed job forgets its runs, and starts them again when the job is added again.
    RetiresWhileRunning,
    /// S7 broken: each failure during a drain counts as an interruption.
    FailureInDrainInterrupts,
    /// S6 broken: the time that an occurrence waits for the old leader's drain counts as lateness.
    DrainMakesLate,
    /// S4, S6 broken: a job whose name has changed in an edit counts as a new job, and loses its record.
    EditedJobIsNew,
    /// S8 broken: runs that an operator has cancelled go on.
    AbortIgnored,
    /// S8 broken: a cancellation also stops runs that began after it.
    AbortHitsLaterRuns,
    /// S8 broken: a withdrawal also covers the triggers that have started.
    StartedTriggerWithdrawn,
    /// S9 broken: a new crontab line inherits the record of a line with another timetable.
    OtherTimesInherit,
    /// S9 broken: a line that is only guessed to replace another job inherits operators' triggers for that job.
    GuessMovesTriggers,
    /// S4 broken: a new crontab line does not wait for the runs of removed lines.
    NewLineDoesNotWait,
    /// S10 broken: crontab lines that are edited together lose their due occurrences.
    GroupStartsAnew,
    /// S2 broken: crontab lines that are edited together repeat an occurrence that one of them has started.
    GroupRepeatsRuns,
    /// S9 broken: a crontab line that is added to a group of edited lines runs occurrences from before it existed.
    GrownGroupCatchesUp,
    /// S6 broken: edited crontab lines wait for the runs of removed lines with another timetable.
    GroupWaitsForOthers,
    /// S2 broken: after a rollback, a crontab line catches up on occurrences that its edited version has run.
    RestoredLineCatchesUp,
    /// S6 broken: the leader trusts a step of its wall clock before it has compared that clock with the table's.
    ClockStepTrusted,
    /// S10 broken: the job record does not show the background work that a run has left.
    BackgroundForgotten,
    /// S10 broken: a failed run is reported only if the table confirms the write of its result.
    UnconfirmedUntold,
    /// S11 broken: the overlap policy never applies to a run that is backfilled, or for which a backlog waits.
    LateRunHasNoLimit,
    /// S11 broken: while a backlog waits for a hung run, later occurrences are not counted as missed.
    BacklogHidesMisses,
    /// S12 broken: the end of the term turns a run that a newer occurrence has cancelled into an interrupted run.
    ReplacedRunReturns,
    /// S7 broken: an at-least-once run that stops for an outage, which its term survives, is recorded as failed.
    ShortOutageFailsRun,
    /// S2 broken: an at-most-once run that may have finished is retried.
    MaybeFinishedRetried,
    /// S7 broken: a run that stops for an outage and returns `Ok` is recorded as a success.
    StoppedRunSucceeds,

    // Mutants of the driver, the settings or the store in the simulator and the model of elections.
    /// The validity is the whole lease, without a margin for clock drift and without the guard time.
    ValidityIsLease,
    /// The hard deadline has no margin for clock drift.
    NoDriftMargin,
    /// The hard deadline leaves no guard time.
    NoGuard,
    /// R3 broken: a renewal has no condition.
    UnconditionalRenew,
    /// R3 broken: a renewal's condition names the owner and no version.
    OwnerOnlyRenew,
    /// R6 broken: the fencing token is kept in a record that is deleted on release.
    TokenInDeletedRecord,
    /// R6 broken: a leader acts with the fencing token of the first term.
    FirstTokenKept,
    /// R9 broken: the holder's clock does not count the time it was suspended.
    ClockStopsInSuspend,
    /// R9 broken: the lease counts as valid until a timer fires.
    ValidUntilTimerFires,
    /// R9 broken: after a suspend, the keeper notices a passed deadline only when its timer fires.
    NoClockComparison,
    /// R9 broken: a follower trusts the wall-clock time that the holder wrote into the record.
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
    CrashReleaseDuringWork,
    /// R3 broken: the release for a dead process is conditional on the owner's name, not on versions.
    CrashReleaseNamesOwner,
    /// R15 broken: the condition of a claim allows a paused record.
    PausedClaimed,
    /// R15 broken: the condition of a claim omits the count of pauses.
    ClaimOutlastsPause,
    /// R15 broken: a claim does not remove the requests to step down that were meant for earlier terms.
    RequestsKept,
    /// R15 broken: an instruction installs a new version.
    InstructionChangesVersion,

    // A mutant of the store in the simulator of schedules.
    /// S1 broken: the write of a job record has no condition.
    UnconditionalJobWrite,

    // Mutants of shards. The first changes the simulated store, and each of the others has a patch in `sim/mutants`.
    /// G1 broken: the write of the map has no condition.
    UnconditionalMapWrite,
    /// G1 broken: a member acts on a map that is older than one that it has seen.
    AcceptsOlderMap,
    /// G2 broken: a member treats the map's entry for its slot as its own, even if that entry is from another term.
    InheritsSlotEntry,
    /// G2 broken: a shard gets the fencing token of its owner's slot, not the revision of the map.
    TokenFromSlot,
    /// G3 broken: a shard is given away while it drains.
    GivesBeforeDrain,
    /// G4 broken: a shard that was stopped for a move starts again without a newer revision of the map.
    RestartsAfterUnconfirmedGive,
    /// G4 broken: after a shard has drained for a move, its owner writes no map if the move is no longer needed.
    GiveNotRepeated,
    /// G5 broken: the takeover of a slot evicts a member that holds that slot with a larger fencing token.
    EvictsNewerTerm,
    /// G6 broken: a member removes its entry while work drains.
    LeavesBeforeDrain,
    /// G7 broken: a removed shard leaves the map while it still has an owner.
    RemovesOwnedName,
    /// G10 broken: a shard whose handle has outlived its work is given away at once, instead of one lease later.
    StuckShardMovesAtOnce,
    /// G10 broken: a shard moves one lease after its drain, although a blocking thread runs.
    ShardMovesBesideThread,
}

/// Whether a mutant is on, which it never is without the feature `mutants`.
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

    /// Whether the core should panic at a broken invariant. `sim/mutants/Unasserted.diff` adds the call to the core.
    pub(crate) fn asserts() -> bool {
        ASSERTS.get()
    }

    /// Whether `mutant` is on for this thread.
    pub(crate) fn on(mutant: Mutant) -> bool {
        ACTIVE.get() == Some(mutant)
    }

    /// Runs `work` on this thread with `mutant` on. The core's own assertions are off meanwhile, so that the checks of
    /// the simulators must detect the mutant without them.
    pub(crate) fn run_with<T>(mutant: Mutant, work: impl FnOnce() -> T) -> T {
        ASSERTS.set(false);
        run_asserted(mutant, work)
    }

    /// Like [`run_with`], but leaves the core's assertions on.
    pub(crate) fn run_asserted<T>(mutant: Mutant, work: impl FnOnce() -> T) -> T {
        /// Resets the switches when `work` returns or panics.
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

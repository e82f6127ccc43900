//! The mutants that the simulator of elections must detect, each by a violation of an expected invariant.

use std::fmt::Write;

use crate::mutant::Mutant;
use crate::simulator::{broken, search, swarm, threads};

/// A mutant, and how the simulator must detect it.
struct Expected {
    mutant: Mutant,
    /// The number of the rule that the mutant breaks.
    rule: &'static str,
    /// The mutant's description in the printed table.
    what: &'static str,
    /// The message of the first violation must begin with one of these numbers of invariants or rules.
    breaks: &'static [&'static str],
}

/// How many seeds are searched for each mutant: ten times as many as the hardest mutant needs on average.
const SEEDS: u64 = 30_000;

macro_rules! expected {
    ($($rule:literal $what:literal: $mutant:ident breaks $($prefix:literal)|+;)+) => {
        const EXPECTED: &[Expected] =
            &[$(Expected { mutant: Mutant::$mutant, rule: $rule, what: $what, breaks: &[$($prefix),+] }),+];
    };
}

expected! {
    "R1" "the deadline counts from the response": DeadlineFromResponse breaks "I1";
    "R1" "a shorter lease counts only from the response": LeaseNotLowered breaks "I1";
    "R2" "the follower counts from the send of its read": FirstSeenFromSend breaks "I1";
    "R2" "a new version does not restart the wait": TimerNotReset breaks "I1";
    "R2" "the follower waits for a lease of its own, not the record's": OwnLease breaks "I1";
    "R3" "the condition names only the last acknowledged version": StrictCondition breaks "R3";
    "R3" "a renewal has no condition": UnconditionalRenew breaks "I1" | "I3" | "R3" | "R4";
    "R3" "a renewal's condition names the owner, not versions": OwnerOnlyRenew breaks "I1" | "I3" | "R4";
    "R4" "a failed condition counts as a loss": FailedConditionIsLoss breaks "I1" | "R4";
    "R5" "no answer counts as success": TimeoutIsSuccess breaks "I1" | "R4";
    "R6" "the token is not raised": TokenNotRaised breaks "I2" | "I4";
    "R6" "the token that a third-party client kept is forgotten": ThirdPartyTokenForgotten breaks "I2" | "I4";
    "R6" "the token is counted in a record that is deleted": TokenInDeletedRecord breaks "I2" | "I4";
    "R6" "a candidate seals above whatever it finds": SealsAboveWhatItFinds breaks "I4";
    "R6" "a lease is handed out before its token is sealed": HandedOutUnsealed breaks "I4";
    "R7" "the release does not wait for the work to end": ReleaseBeforeWorkEnds breaks "I5";
    "R7" "the release of an expired lock does not wait for its user": ReleaseBesideHandle breaks "I5";
    "R7" "the release does not wait for ensured time": EnsuredTimeIgnored breaks "I5";
    "R7" "work may drain without a bound": DrainWithoutBound breaks "R7";
    "R7" "the lease is not renewed for a blocking thread": BlockingThreadIgnored breaks "R7";
    "R7" "a lease that is renewed for a blocking thread stays valid": ValidInOvertime breaks "R7";
    "R7" "a release that finds no record is over": AbsentIsReleased breaks "R7";
    "R7" "the lease of a dead process is released while its work runs": CrashReleaseDuringWork breaks "I5";
    "R3" "the release of a dead process names its owner, not versions": CrashReleaseNamesOwner breaks "I1" | "I3" | "I5" | "R4";
    "R8" "a late response revives a lease that is past its deadline": ReviveAfterDeadline breaks "R8";
    "R8" "a lease that is given up after its deadline counts as resigned": ExpiredLeaseResigns breaks "R8";
    "R9" "the clock does not count suspended time": ClockStopsInSuspend breaks "I1";
    "R9" "the lease is valid until a timer fires": ValidUntilTimerFires breaks "I1";
    "R9" "after a suspend the keeper waits for its timers": NoClockComparison breaks "R9";
    "R9" "a follower trusts the holder's wall clock": WallClockExpiry breaks "I1";
    "I6" "a follower waits for one and a half leases": WaitsHalfAgain breaks "I6";
    "I6" "a follower waits for two leases": WaitsTwice breaks "I6";
    "I6" "a follower waits for three leases": WaitsThrice breaks "I6";
    "I7" "a follower polls twice as often as its timing allows": PollsTwice breaks "I7";
    "I7" "a leader renews twice as often as its timing allows": BeatsTwice breaks "I7";
    "R11" "the next write waits until the one before is answered": OneInFlight breaks "I6";
    "R11" "a late write is given up, with its answer": LateIsGivenUp breaks "I6";
    "R13" "a caller that leaves the queue does not wake the next one": NextCallerNotWoken breaks "I12";
    "R13" "all callers of a client read and claim at once": QueueIgnored breaks "I12";
    "R14" "a third-party holder gets no margin": ThirdPartyWithoutMargin breaks "I1";
    "R14" "a record of a newer format is taken over": NewerTakenOver breaks "R14";
    "R15" "an instruction installs a new version": InstructionChangesVersion breaks "I1";
    "R15" "an instruction restarts the follower's wait": InstructionsRestartWait breaks "I6";
    "R15" "a claim leaves requests to earlier terms in the record": RequestsKept breaks "I10";
    "R15" "a request that was heard goes on refusing renewals": RequestRefusesRenewals breaks "R15";
    "R15" "a successor takes over a lease that is still held": SuccessorTakesHeldLease breaks "I1";
    "R15" "candidates let a successor go first for as long as it takes": YieldsWithoutLimit breaks "I6";
    "R15" "the condition of a claim allows a paused record": PausedClaimed breaks "I11";
    "R15" "a claim that a pause has refused may be applied after the resume": ClaimOutlastsPause breaks "R7";
    "margin" "the holder believes in the whole lease": ValidityIsLease breaks "I1";
    "margin" "no margin for clocks in the hard limit": NoDriftMargin breaks "I1";
    "margin" "no guard time in the hard limit": NoGuard breaks "I1";
}

/// The result of the search with one mutant.
#[derive(Debug)]
pub(crate) struct Detection {
    rule: &'static str,
    what: &'static str,
    /// The first seed with a violation, and the message of that violation. An error if no seed has a violation, or if the
    /// first violation is not an expected one.
    found: Result<(u64, String), String>,
}

impl Detection {
    pub(crate) fn is_expected(&self) -> bool {
        self.found.is_ok()
    }
}

fn detect(expected: &Expected) -> Detection {
    let found = match search(0..SEEDS, threads(), broken(expected.mutant, swarm)) {
        Ok(_) => Err(format!("not noticed in {SEEDS} seeds")),
        Err((seed, broken)) if expected.breaks.iter().any(|prefix| broken.what.starts_with(prefix)) => {
            Ok((seed, broken.what))
        }
        Err((seed, broken)) => Err(format!("seed {seed} broke something else: {}", broken.what)),
    };
    Detection { rule: expected.rule, what: expected.what, found }
}

pub(crate) fn detect_all() -> Vec<Detection> {
    EXPECTED.iter().map(detect).collect()
}

/// Formats `detections` as a Markdown table.
pub(crate) fn table(detections: &[Detection]) -> String {
    let mut text =
        String::from("| rule | what is broken | seeds until it shows | what shows it |\n| --- | --- | ---: | --- |\n");
    for Detection { rule, what, found } in detections {
        // Writing to a string can't fail.
        let _ = match found {
            Ok((seed, message)) => {
                let invariant = message.split(':').next().unwrap_or_default();
                writeln!(text, "| {rule} | {what} | {} | {invariant} |", seed + 1)
            }
            Err(problem) => writeln!(text, "| {rule} | {what} | - | **{problem}** |"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::run_asserted;

    #[test]
    fn simulator_detects_every_broken_rule() {
        let detections = detect_all();
        println!("{}", table(&detections));
        let unexpected: Vec<_> = detections.iter().filter(|detection| !detection.is_expected()).collect();
        assert!(unexpected.is_empty(), "{unexpected:#?}");
    }

    /// The oracle is the simulator's own checks. An assertion of the core must fire in an earlier seed than the oracle, or
    /// in the same seed. In the same seed it has come first too, because a violation would have ended the run.
    #[test]
    fn assertions_catch_broken_rules_before_the_oracle() {
        for (mutant, invariant) in [
            (Mutant::DeadlineFromResponse, "R1: work must stop before the lease in the record is over"),
            (Mutant::LeaseNotLowered, "R1: "),
            (Mutant::ReleaseBeforeWorkEnds, "I5: nothing is released while work runs"),
            (Mutant::DrainWithoutBound, "R7: a drain has an end"),
            (Mutant::ReviveAfterDeadline, "R8: a lease goes through its phases in order"),
            (Mutant::HandedOutUnsealed, "R6: a token is sealed before its use"),
        ] {
            let (by_oracle, _) = search(0..SEEDS, threads(), broken(mutant, swarm)).map(drop).expect_err("a finding");
            let panic_of = |seed| std::panic::catch_unwind(|| run_asserted(mutant, || swarm(seed, false))).err();
            let first = (0..=by_oracle).find_map(|seed| Some((seed, panic_of(seed)?)));
            let (by_assertion, panic) = first.unwrap_or_else(|| panic!("{mutant:?}: the oracle came first"));
            let message = panic.downcast_ref::<String>().expect("a message");
            println!("{mutant:?}: seed {by_assertion} by an assertion, seed {by_oracle} by the oracle: {message}");
            assert!(message.starts_with(&format!("broken invariant: {invariant}")), "{mutant:?}: {message}");
        }
    }
}

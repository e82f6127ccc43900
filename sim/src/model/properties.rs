//! The properties that must hold in every state, and the cases that some state must reach.

use stateright::{Model, Property};

use super::state::{Event, State, Violation};

const EXCLUSION: &str = "I1: no acquisition is applied while the work of another may still run";
pub(super) const ONE_HOLDER: &str = "I1: at most one node is valid as the holder";
const FENCING_TOKENS: &str = "I2: fencing tokens rise";
const RECURRENCE: &str = "I3: no version recurs";
const FENCING: &str = "I4: a resource accepts no lower token after a higher one";
const RELEASE: &str = "I5: no release is sent while work runs";
const STEP_DOWN: &str = "I10: a holder steps down only if its own term was asked to";
const PAUSE: &str = "I11: no paused record is claimed";
const OWN_WRITES: &str = "R3: no write is refused because of the writes before it of the same term";
const OWN_RECORD: &str = "R4: no node gives up on a record of its own";
const DRAIN: &str = "R7: work does not drain past its bound";
const BLOCKING_THREAD: &str = "R7: after a voluntary end, the lease is renewed for a blocking thread";
const LEFTOVER_CLAIM: &str = "R7: no claim can be applied after its refusal or its confirmed release";
const REVIVAL: &str = "R8: a lease that is over is never revived";
const HIDDEN_EXPIRY: &str = "R8: a lease that is given up after its deadline ends as a loss";

/// The model passes in the one check that needs the nodes' clocks, which are not part of the state.
pub(super) fn all<M: Model<State = State>>(has_at_most_one_valid_holder: fn(&M, &State) -> bool) -> Vec<Property<M>> {
    let mut properties = invariants(has_at_most_one_valid_holder);
    properties.extend(reachable_cases());
    properties
}

/// Most invariants concern a transition, not a state. The transition checks them, and notes a [`Violation`] in the
/// state that it leads to.
fn invariants<M: Model<State = State>>(has_at_most_one_valid_holder: fn(&M, &State) -> bool) -> Vec<Property<M>> {
    let always = Property::<M>::always;
    vec![
        always(EXCLUSION, |_, state| state.violation != Some(Violation::Overlap)),
        always(ONE_HOLDER, has_at_most_one_valid_holder),
        always(FENCING_TOKENS, |_, state| state.violation != Some(Violation::FencingTokenNotRaised)),
        always(RECURRENCE, |_, state| state.violation != Some(Violation::VersionRecurred)),
        always(FENCING, |_, state| state.violation != Some(Violation::EarlierTermAccepted)),
        always(RELEASE, |_, state| state.violation != Some(Violation::ReleasedDuringWork)),
        always(STEP_DOWN, |_, state| state.violation != Some(Violation::SteppedDownUnasked)),
        always(PAUSE, |_, state| state.violation != Some(Violation::ClaimedWhilePaused)),
        always(OWN_WRITES, |_, state| state.violation != Some(Violation::RefusedByOwnWrite)),
        always(OWN_RECORD, |_, state| state.violation != Some(Violation::GaveUpOwnRecord)),
        always(DRAIN, |_, state| state.violation != Some(Violation::DrainOverdue)),
        always(BLOCKING_THREAD, |_, state| state.violation != Some(Violation::ThreadAbandoned)),
        always(LEFTOVER_CLAIM, |_, state| state.violation != Some(Violation::ClaimLeftBehind)),
        always(REVIVAL, |_, state| state.violation != Some(Violation::LeaseRevived)),
        always(HIDDEN_EXPIRY, |_, state| state.violation != Some(Violation::ExpiryHidden)),
    ]
}

/// Each test names the cases that its bounds must reach.
fn reachable_cases<M: Model<State = State>>() -> Vec<Property<M>> {
    let sometimes = Property::<M>::sometimes;
    vec![
        sometimes("an expired lease is taken over", |_, state| state.shows(Event::TakenOver)),
        sometimes("a holder loses its lease by its own clock", |_, state| state.shows(Event::LostByDeadline)),
        sometimes("a write follows one of its own whose response was lost", |_, state| {
            state.shows(Event::UnconfirmedWriteReplaced)
        }),
        sometimes("a late or repeated write is refused", |_, state| state.shows(Event::LateRefused)),
        sometimes("a late or repeated write is applied", |_, state| state.shows(Event::LateApplied)),
        sometimes("a released record is claimed", |_, state| state.shows(Event::ClaimedAfterRelease)),
        sometimes("a leader that crashed is followed by another", |_, state| {
            state.has_leader_crashed && state.shows(Event::HandedOut)
        }),
        sometimes("the record resolves writes without an answer", |_, state| state.shows(Event::OwnVersionSeen)),
        sometimes("a holder steps down for an operator", |_, state| state.shows(Event::SteppedDown)),
        sometimes("a try ends without the lock", |_, state| state.shows(Event::TryFailed)),
        sometimes("a lease gets overtime", |_, state| state.shows(Event::OvertimeBegun)),
        sometimes("a lock is passed on", |_, state| state.shows(Event::PassedOn)),
        sometimes("a paused record is resumed", |_, state| state.shows(Event::Resumed)),
        sometimes("an effect of an earlier leader is fenced off", |_, state| state.shows(Event::FencedOff)),
    ]
}

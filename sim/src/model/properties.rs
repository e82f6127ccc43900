//! What must hold in every state, and what must be seen in some.

use stateright::{Model, Property};

use super::state::{Event, Rule, State};

pub(super) const EXCLUSION: &str = "I1: no acquisition is applied while the work of another may still run";
pub(super) const ONE_HOLDER: &str = "I1: at most one node is valid as the holder";
pub(super) const TOKENS: &str = "I2: fencing tokens rise";
pub(super) const RECURRENCE: &str = "I3: no version recurs";
pub(super) const FENCING: &str = "I4: a resource accepts no lower token after a higher one";
pub(super) const RELEASE: &str = "I5: no release is sent while work runs";
pub(super) const ASKED: &str = "I10: a holder steps down only if its own term was asked to";
pub(super) const PAUSE: &str = "I11: no paused record is claimed";
pub(super) const OWN_WRITES: &str = "R3: no write is refused because of the writes before it of the same term";
pub(super) const OWN_EVIDENCE: &str = "R4: no node gives up on a record of its own";
pub(super) const DRAIN: &str = "R7: work does not drain past its bound";
pub(super) const ORPHAN: &str = "R7: no claim can be applied after its refusal or its confirmed release";
pub(super) const REVIVAL: &str = "R8: a lease that is over is never revived";
pub(super) const HIDDEN_EXPIRY: &str = "R8: a lease that is given up after its deadline ends as a loss";

/// `at_most_one_holder` needs the clocks, which only the model has.
pub(super) fn all<M: Model<State = State>>(at_most_one_holder: fn(&M, &State) -> bool) -> Vec<Property<M>> {
    vec![
        Property::always(EXCLUSION, |_, state: &State| state.broken != Some(Rule::Exclusion)),
        Property::always(ONE_HOLDER, at_most_one_holder),
        Property::always(TOKENS, |_, state: &State| state.broken != Some(Rule::Tokens)),
        Property::always(RECURRENCE, |_, state: &State| state.broken != Some(Rule::Recurrence)),
        Property::always(FENCING, |_, state: &State| state.broken != Some(Rule::Fencing)),
        Property::always(RELEASE, |_, state: &State| state.broken != Some(Rule::ReleaseUnderWork)),
        Property::always(ASKED, |_, state: &State| state.broken != Some(Rule::NobodyAsked)),
        Property::always(PAUSE, |_, state: &State| state.broken != Some(Rule::PauseIgnored)),
        Property::always(OWN_WRITES, |_, state: &State| state.broken != Some(Rule::OwnWrites)),
        Property::always(OWN_EVIDENCE, |_, state: &State| state.broken != Some(Rule::OwnEvidence)),
        Property::always(DRAIN, |_, state: &State| state.broken != Some(Rule::Drain)),
        Property::always(ORPHAN, |_, state: &State| state.broken != Some(Rule::Orphan)),
        Property::always(REVIVAL, |_, state: &State| state.broken != Some(Rule::Revival)),
        Property::always(HIDDEN_EXPIRY, |_, state: &State| state.broken != Some(Rule::HiddenExpiry)),
        Property::sometimes("an expired lease is taken over", |_, state: &State| state.shows(Event::TakenOver)),
        Property::sometimes("a holder loses its lease by its own clock", |_, state: &State| {
            state.shows(Event::LostByDeadline)
        }),
        Property::sometimes("a write follows one of its own whose response was lost", |_, state: &State| {
            state.shows(Event::Adopted)
        }),
        Property::sometimes("a late or repeated write is refused", |_, state: &State| state.shows(Event::LateRefused)),
        Property::sometimes("a late or repeated write is applied", |_, state: &State| state.shows(Event::LateApplied)),
        Property::sometimes("a released record is claimed", |_, state: &State| state.shows(Event::ClaimedAfterRelease)),
        Property::sometimes("a leader that crashed is followed by another", |_, state: &State| {
            state.leader_crashed && state.shows(Event::HandedOut)
        }),
        Property::sometimes("the record resolves writes without an answer", |_, state: &State| {
            state.shows(Event::Settled)
        }),
        Property::sometimes("a holder steps down for an operator", |_, state: &State| state.shows(Event::SteppedDown)),
        Property::sometimes("a try ends without the lock", |_, state: &State| state.shows(Event::TurnedAway)),
        Property::sometimes("a lock is passed on", |_, state: &State| state.shows(Event::PassedOn)),
        Property::sometimes("a paused record is resumed", |_, state: &State| state.shows(Event::Resumed)),
        Property::sometimes("an effect of an earlier leader is fenced off", |_, state: &State| {
            state.shows(Event::FencedOff)
        }),
    ]
}

//! The checks that the state machines make of themselves.

/// States what is true after each input, or that a branch is never taken.
///
/// A debug build panics if the condition is false. So do the simulators and the model check, which thereby test inner
/// state. A release build does not evaluate the condition, so the surrounding code must still do something safe.
///
/// Invariants catch only bugs of this crate. No content of the table, no response and no call of a user may break one.
macro_rules! invariant {
    ($holds:expr, $what:literal) => {
        if cfg!(debug_assertions) && !$holds {
            $crate::protocol::broken($what);
        }
    };
}
pub(crate) use invariant;

#[cold]
#[track_caller]
pub(crate) fn broken(what: &str) {
    panic!("broken invariant: {what}");
}

//! The mark beside the name of an election, a job or a shard group. The pages draw it as an icon, and `top` as a symbol.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    Problem,
    Unknown,
    /// An attempt has failed, and will be retried. That needs no operator yet.
    Warning,
    Paused,
    /// Only for work that is known to run, or to start when it is due.
    Healthy,
    Idle,
}

//! Operators' requests. Each is carried out here, and ends in an [`RequestOutcome`] that the callers only render.
//!
//! | question | answered by |
//! | --- | --- |
//! | What does a request write, and when has its effect happened? | [`election`], [`job`], [`shards`] |
//! | Does the leader follow a request to step down? | [`step_down`] |
//! | How long does a request wait? | [`wait`] |
//! | How can a request end? | [`outcome`] |
//! | Which requests does a server or `top` follow? | [`background`] |

mod background;
mod election;
pub(crate) mod job;
mod outcome;
pub(crate) mod shards;
mod step_down;
mod wait;

pub(crate) use background::{RequestSubject, RequestTracker, TrackRequestError, TrackedRequest};
pub(crate) use election::{ElectionChange, ElectionRequest, OutcomeWithRecord};
pub(crate) use outcome::{OutcomeKind, RequestOutcome};
pub(crate) use wait::RequestWait;

/// The user and the machine.
pub(crate) fn default_operator_name() -> String {
    let user = std::env::var("USER").ok().filter(|user| !user.is_empty());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    user.map_or_else(|| host.clone(), |user| format!("{user}@{host}"))
}

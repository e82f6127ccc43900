//! Carries out operators' requests. Each request ends in a [`RequestOutcome`], which the verbs, the HTTP API, the pages
//! and `top` only have to render.
//!
//! | question | answered by |
//! | --- | --- |
//! | What does a request write, and when has its effect happened? | [`election`], [`job`], [`shards`] |
//! | When has a paused job stopped working? | [`job_pause`] |
//! | Does the leader obey a request to step down? | [`step_down`] |
//! | How long does a request wait? | [`wait`] |
//! | How can a request end? | [`outcome`] |
//! | Which requests is a server or `top` running? | [`background`] |

mod background;
mod election;
pub(crate) mod job;
mod job_pause;
mod outcome;
pub(crate) mod shards;
mod step_down;
mod wait;

pub(crate) use background::{RequestSubject, RequestTracker, TrackRequestError, TrackedRequest};
pub(crate) use election::{ElectionChange, ElectionRequest, OutcomeWithRecord};
pub(crate) use outcome::{OutcomeKind, RequestOutcome, change_error, may_have_been_applied};
pub(crate) use wait::RequestWait;

/// The name under which requests are recorded by default: `USER@HOST`, or only the host if `$USER` is empty.
pub(crate) fn default_operator_name() -> String {
    let user = std::env::var("USER").ok().filter(|user| !user.is_empty());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    match user {
        Some(user) => format!("{user}@{host}"),
        None => host,
    }
}

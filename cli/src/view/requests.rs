//! Operators' requests. Each is carried out here, and ends in an [`Outcome`] that the callers only render.
//!
//! | question | answered by |
//! | --- | --- |
//! | What does a request write, and when has its effect happened? | [`election`], [`job`], [`shards`] |
//! | Does the leader follow a request to step down? | [`asked_term`] |
//! | How long does a request wait? | [`wait`] |
//! | How can a request end? | [`outcome`] |
//! | Which requests does a server or `top` follow? | [`background`] |

mod asked_term;
mod background;
mod election;
pub(crate) mod job;
mod outcome;
pub(crate) mod shards;
mod wait;

pub(crate) use background::{Request, Requests, Subject, Unacceptable};
pub(crate) use election::{Answer, Change, Order};
pub(crate) use outcome::{Outcome, Status};
pub(crate) use wait::Wait;

/// The user and the machine.
pub(crate) fn default_name() -> String {
    let user = std::env::var("USER").ok().filter(|user| !user.is_empty());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    user.map_or_else(|| host.clone(), |user| format!("{user}@{host}"))
}

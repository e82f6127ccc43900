//! The election protocol, without I/O: time is an argument, and there is no async, no network, no clock and no
//! randomness. Start reading at this page.
//!
//! ```text
//! A Campaign:   answers ──▶ Observation ──verdict──▶ Candidate::next ──▶ Campaign::step ──▶ Read, Wait or Claim
//!
//! A claim is a Holder:
//!
//!   Claiming ──applied──▶ Holding ──resign──▶ Draining ──work ended──▶ Releasing ──▶ Ended
//!      │                     │                   │                         ▲
//!      │ refused             └─────────┬─────────┘                         │
//!      ▼                               ▼ deadline, taken over, gone        │
//!   Refused                           Lost ──────────work ended────────────┘
//! ```
//!
//! | question | answered by |
//! | --- | --- |
//! | What does an acquisition do next, until it is won or given up? | [`Campaign`] |
//! | When is a record read, when claimed? | [`Candidate`], with what [`Observation`] knows |
//! | How do the clients of a lock take turns? | [`Contention`](contention::Contention); the callers of one client: `queue.rs` |
//! | When is a lease held, until when, and when is it lost? | [`Holder`] |
//! | When is a failed request repeated? | [`Retry`], with the pauses of a [`Backoff`] |
//! | What can operators ask for? | [`Instructions`], which change no lease |
//! | When must work stop, and when is the lease released? | [`Term`] |
//! | Which fencing token may a term use? | [`Sealing`], where tokens come from a fence record |
//!
//! Invariants. The simulator tests all but I8, which tests of the crate cover:
//!
//! - I1 at most one valid holder, at any takeover and at any acknowledgement
//! - I2 fencing tokens of successful acquisitions strictly increase
//! - I3 no version recurs in a record that is never deleted
//! - I4 a fenced resource never accepts a lower token after a higher one
//! - I5 the token is cancelled before its release is sent, and no release is sent while work runs
//! - I6 after faults stop there is a holder within the liveness bound
//! - I7 requests stay within their budget
//! - I8 nothing of this crate runs after a shutdown
//! - I9 nothing here panics
//! - I10 a holder steps down for an operator only if its own term was asked to
//! - I11 no paused record is claimed
//!
//! The two rules for clocks have two types: [`HeldUntil`] is made only from a send time, [`FirstSeen`] only from a
//! response time.

mod bulk;
mod campaign;
mod candidate;
mod contention;
mod cut;
mod end_reason;
mod follower;
mod holder;
mod instructions;
mod patience;
mod pending_writes;
mod poll_schedule;
mod queue;
mod renewal_phase;
mod retry;
mod seal;
mod term;
mod types;

pub(crate) use bulk::HeartbeatGroups;
pub(crate) use campaign::*;
pub(crate) use candidate::*;
#[allow(unused_imports, reason = "the simulator bounds early reads by it")]
pub(crate) use contention::SETTLED;
pub(crate) use cut::Cut;
pub use end_reason::{EndReason, ReleaseOutcome};
pub(crate) use follower::*;
pub(crate) use holder::*;
pub use instructions::Instruction;
pub(crate) use instructions::{CandidateNames, Instructions};
pub(crate) use patience::WaitPolicy;
pub(crate) use poll_schedule::MOST_PAUSE;
pub(crate) use queue::Ticket;
pub(crate) use retry::{Backoff, Retry};
pub(crate) use seal::{SealOutcome, SealStep, Sealing};
pub(crate) use term::{Act, OnDrainTimeout, Term, TermPolicy, Work};
pub(crate) use types::*;

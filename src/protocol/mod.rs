//! The election protocol, without I/O: time is an argument, and there is no async, no network, no clock and no
//! randomness. Start reading at this page.
//!
//! ```text
//! A Campaign: responses ──▶ Observation ──verdict──▶ Candidate::next ──▶ Campaign::step ──▶ Read, Wait or Claim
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
//! # What an audit of mutual exclusion must read
//!
//! These state machines decide safety. They use `types.rs`, `pending_writes.rs`, and the margins of `src/timing.rs`.
//!
//! | question | decided by |
//! | --- | --- |
//! | May a record be claimed, and with which fencing token? | [`Observation`], which issues a [`Claimable`] |
//! | When is a lease held, until when, and when is it lost? | [`Holder`], which is made only from a `Claimable` |
//! | When must work stop, and when is the lease released? | [`Term`] |
//! | Which fencing token may a term use? | [`Sealing`], where tokens come from a fence record |
//! | What can operators ask for? | [`Instructions`], which change no lease |
//! | May a restarted process release the lease of its predecessor? | [`CrashFileMark`] |
//! | When is a record removed that has come back after its deletion? | [`LeftoverSearch`] |
//!
//! The state machines are right only if their drivers report the truth, and execute the steps that they return:
//!
//! | what must hold | where |
//! | --- | --- |
//! | the clock counts suspended time, and a jump back is noticed | `src/clock.rs`, `src/clock/steady.rs` |
//! | the clock is read before a send and after a response | `src/lease`: `driver.rs`, `Acquisition::read`, `Context::observe`, `RecordCache::with` |
//! | versions are random | `src/lease/random.rs` |
//! | a write has the holder's condition, and counts only with proof | `src/store`: `write.rs`, `format/expression.rs`, `transport/response_check.rs` |
//! | a record is decoded as what it is | `src/store/format`: `record.rs`, `stamp.rs`, `lease_format.rs` |
//! | users see the holder's deadline, and the release waits for their work | `src/lease`: `hold.rs`, `state.rs`, `state/handshake.rs`, `deadline.rs` |
//! | work is dropped in time | `src/elector/run.rs`, `src/lock/scope.rs`, `src/work.rs` |
//!
//! Fence records, release files, crash files and deleted records each add a driver in `src/lease`: `seal.rs`,
//! `release_file.rs`, `crash_file.rs` and `sweep.rs`.
//!
//! That is about 8,000 lines without tests, of which 5,500 are code. The drivers of the four options add 750 lines.
//!
//! The code that waits has three duties that no type enforces:
//!
//! - [`Candidate::next`] passes the true time to [`Observation::claimable`].
//! - `Campaign::prepare` claims nothing in a table that `src/lease/table_state.rs` knows to be unusable (R14).
//! - [`Campaign::step_claim`] hands a lease out only once its fencing token is sealed (R6).
//!
//! # What only decides when
//!
//! The files in [`pacing`] decide when requests are sent, and the safety files may not use them. These types combine
//! pacing with the safety files:
//!
//! | question | decided by |
//! | --- | --- |
//! | What does an acquisition do next, until it is won or given up? | [`Campaign`] |
//! | Is the record read now, or claimed? | [`Candidate`] |
//! | Which of several locks does one caller claim? | [`Choice`] |
//! | Is a lock released, or passed on to the next caller? | [`LockRelease`] |
//!
//! [`Retry`] schedules the repetitions of a failed request, with the pauses of a [`Backoff`].
//!
//! [`TableTime`] estimates the table's time of day, on which no lease depends.
//!
//! In debug builds the state machines check their [invariants](invariant!) after each input.
//!
//! Comments name rules (R1 …) and invariants (I1 …) by their numbers in `docs/internals/rules.md`.
//!
//! Two types enforce the rules for clocks: [`HeldUntil`] is made only from a send time (R1), and [`FirstSeen`] only
//! from a response time (R2).

mod campaign;
mod candidate;
mod choice;
mod client;
mod end_reason;
mod failure;
mod follower;
mod holder;
mod instructions;
mod invariant;
mod leftovers;
mod lock_release;
mod pacing;
mod pending_writes;
mod releases;
mod restart;
mod retry;
mod seal;
mod table_time;
mod term;
mod truncated;
mod types;

pub(crate) use campaign::*;
pub(crate) use candidate::*;
pub(crate) use choice::{Choice, MAX_CHOICES};
pub(crate) use client::*;
pub use end_reason::{EndReason, ReleaseOutcome};
pub(crate) use failure::{ClaimFailure, Failure, RequestError};
pub(crate) use follower::*;
pub(crate) use holder::*;
pub use instructions::Instruction;
pub(crate) use instructions::{CandidateNames, Instructions};
#[allow(unused_imports, reason = "only the planners of schedules and shards name it from here")]
pub(crate) use invariant::{broken, invariant};
pub(crate) use leftovers::{CreatingWrites, LeftoverSearch};
pub(crate) use lock_release::{LockRelease, ReleasePolicy};
pub(crate) use pacing::*;
pub(crate) use restart::CrashFileMark;
pub(crate) use retry::{Backoff, Jitter, Retry};
pub(crate) use seal::{SealOutcome, SealStep, Sealing};
pub(crate) use table_time::{ClockReading, TableTime};
pub(crate) use term::{OVERTIME, OnDrainTimeout, Term, TermPolicy, TermStep, Work};
pub(crate) use truncated::Truncated;
pub(crate) use types::*;

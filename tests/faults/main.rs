//! Faults of the network, the store and the record, with a real elector and the real SDK. Each fault has its own test,
//! and further tests mix the faults at random from a seed.
//!
//! The suite computes for minutes, so `cargo test` leaves it out: `cargo test --profile sweeps --test faults`.
//!
//! This suite and the others provoke each of the following faults, and expect the result after the colon. "Stops" means
//! that `is_valid()` turns `false` and the cancellation token fires at the deadline, before another process can lead.
//! "Reports" gives the kind of error in `Status::last_error`. The process then passes its liveness probe, but fails its
//! readiness probe if the error lasts.
//!
//! # Network and store
//!
//! - A heartbeat is lost, or idle connections are dead: the leader sends another attempt on a new connection.
//! - A claim or heartbeat is applied without a response: the client recognises its write, and counts the lease from the
//!   first send.
//! - A write is repeated, or arrives after a newer one: nothing changes.
//! - A release has no response: the client repeats it until the lease is over.
//! - A release begins while a renewal is in flight: the release does not wait, because its condition also accepts the
//!   renewal's version.
//! - Slow responses or an outage, within bounds: the leader continues, and `at_risk()` completes.
//! - Slow responses or an outage beyond those bounds, or a partition in either direction: the leader stops, and reports
//!   `unavailable`.
//! - A follower is cut off, or reads stale records: the leader is unaffected.
//! - Writes are throttled or denied while reads succeed: the leader stops; claims slow down to one in ten polls.
//! - A follower lacks the permission to write: it is unready, and names the permission.
//! - A replica lacks the permissions for its schedule: it is unready, reports the denied key and the IAM policy that it
//!   needs, and leaves the election to other replicas.
//! - A renewal conflicts with a transaction: the leader repeats the renewal immediately.
//! - A credentials provider fails, panics or hangs: the leader continues while its last credentials are valid.
//! - Garbage, proxy pages or empty responses: no lease is won or extended.
//! - DNS fails for hours: each candidate sends one or two requests a poll.
//! - The leader of 200 followers dies: each claims at most once.
//! - A shutdown without a network: work is cancelled, and the call returns in bounded time.
//!
//! # Table and record
//!
//! - The table is deleted and created again: the leader stops; a running candidate leads within ten polls, with a
//!   higher fencing token.
//! - The record is deleted: the term ends as `record_gone`; followers wait for the lease, but a new process does not.
//! - The record is restored from a backup: the term ends as `token_regressed`; the next fencing token is above all that
//!   were seen.
//! - The record is damaged, or has a newer format: no candidate takes it over until a repair.
//! - Another writer releases or replaces the record: the term ends at its next heartbeat.
//! - Another writer fills the record to 400 KB: claims are refused, and report `invalid_input`.
//! - The fence record is deleted or restored: transactions fail as `fencing_unavailable`; the leader is then unready
//!   until `restore_fence` or the next term.
//! - The fence record is not writable: the candidate releases its claim within one validity.
//! - The fence record is damaged: the leader continues; no other candidate can succeed it until a repair.
//! - A deposed candidate's write to the fence record (its *seal*) arrives late: the store refuses the write.
//!
//! # Process and clocks
//!
//! - The leader is killed, also during a handoff: a follower leads after the lease.
//! - SIGSTOP or a suspend past the deadline: `is_valid()` is `false` at once on resume; the cancellation token fires
//!   within 250 ms.
//! - The clock stops, or drifts beyond the limit: mutual exclusion may fail, but fencing still rejects stale writes.
//! - The wall clock is wrong: the protocol is unaffected; DynamoDB may refuse signatures.
//! - Work fails or panics: the leader releases, and campaigns again after a pause.
//! - User code blocks or drops its runtime: the keeper continues; a term that it wins and ends meanwhile gets no work.
//! - A resolver or interceptor panics: the request counts as failed.
//! - A waker, recorder or subscriber panics: that wake-up or event is lost.
//! - The keeper fails: all its leases end without a release, and `is_live` is `false`.
//! - Two processes have the same owner name: they exclude each other.
//! - A handoff without another candidate: the leader yields for a lease at most, then leads again.
//! - A handoff while heartbeats fail: the leader still hands off, although it could not announce that in the record.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]
#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

mod contention;
mod denied;
mod herd;
mod hostile;
mod isolation;
mod lasting;
mod latency;
mod lost_messages;
mod pair;
mod partitions;
mod random;
mod random_ends;
mod random_locks;
mod reconnects;
mod records;
mod shards;
mod soak;
mod tables;
mod timing;
mod world;

use dynamo_elector_rig::checks;
use dynamo_elector_rig::simulated::{fixture, fleet, roles, support, workers};

//! Holds locks and terms for other programs, each for one client and for as long as that client renews it.
//!
//! Each response promises the client a time for which it may act, and the lease in the table is not released before
//! that time is over. So the client is safe even if this sidecar is killed or frozen right after the response. A
//! client's renewal sends nothing to the table, because the library sends heartbeats on its own.
//!
//! | question | answered by |
//! | --- | --- |
//! | What is promised to a client, and when is its lease released? | [`promise`], which is pure |
//! | Which requests exceed a limit? | [`limits`], which is pure |
//! | Which task serves the renewals and the release of a lease? | [`lease_task`] |
//! | Is the process of a client running, or has it ended? | [`client_process`] |
//! | How is a lease acquired? | [`locks`], [`terms`] |
//! | How does a request find its lease? | [`state`] |

mod client_process;
mod lease_task;
mod limits;
mod locks;
mod promise;
mod state;
mod terms;

pub(crate) use client_process::process_ended;
pub(crate) use lease_task::GrantedLease;
pub(crate) use limits::MAX_LEASES;
pub(crate) use promise::RenewalRefusal;
pub(crate) use state::{AcquireError, Broker, BrokerSettings, LeaseRequest, ProcessBinding};

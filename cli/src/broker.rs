//! Holds locks and terms for other programs, each for one client and for as long as that client renews it.
//!
//! A client learns for how long it may act, and the lease in the table is not released before that time is over. So the
//! client is safe even if this process is killed or frozen right after its response. A renewal sends nothing to the
//! table: the library's heartbeats go on by themselves.
//!
//! | question | answered by |
//! | --- | --- |
//! | What is promised to a client, and when is its lease released? | [`promise`], which is pure |
//! | Which request is one too many? | [`limits`], which is pure |
//! | Who performs that? | [`lease_task`] |
//! | Does the process of a client run, or has it ended? | [`client_process`] |
//! | How is a lease won? | [`locks`], [`terms`] |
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
pub(crate) use state::{AcquireError, Broker, BrokerSettings, LeaseRequest, ProcessBinding};

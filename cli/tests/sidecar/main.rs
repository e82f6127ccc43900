//! The HTTP server of `serve` and `run`, as other programs see it.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod addresses;
mod auto_started;
mod changes;
mod check;
mod client_locks;
mod client_terms;
mod clients;
mod contact;
mod exclusion;
mod go;
mod hooks;
mod interface;
mod operator;
mod pages;
mod paths;
mod renewed_credentials;
mod shared_names;
mod short_waits;
mod stored;
mod support;
mod surfaces;
mod verbs;

//! The library under stress in real time: killed processes, dying connections, failing credentials and blocked threads.
//! The tests need the machine for themselves, so `cargo test` leaves them out: `cargo test --test stress`.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[cfg(target_os = "linux")]
mod chaos;
mod connections;
mod credentials;
mod keeper_isolation;
mod support;

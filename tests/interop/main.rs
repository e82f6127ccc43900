//! This crate's clients share a table with another lock client, the *peer*. They run fixed scenarios, and compete for
//! one lock while processes are killed at random.
//!
//! `INTEROP_PEER` chooses the peer: `go` (the default) replays dynamolock's captured requests, `java` is the real Java
//! client, and any other value is a command that implements `PROTOCOL.md`. `just interop` tests each peer.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod commands;
mod contest;
mod go;
mod journal;
mod ours;
mod peer;
mod scenarios;
mod world;

/// This function is not a test. It is the entry point of the child processes that run this crate's client or the
/// scripted Go client.
#[test]
#[ignore = "started by the other tests"]
fn peer_process() {
    match std::env::var("PEER_KIND").as_deref() {
        Ok("ours") => ours::main(),
        Ok("go") => go::main(),
        _ => println!("this is a peer process; set PEER_KIND to `ours` or `go`"),
    }
}

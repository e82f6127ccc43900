//! This crate's clients and other clients on one table: each scenario with each record format, and a contest.
//!
//! `INTEROP_PEER` chooses the other client: `go` (the default) replays dynamolock's captured requests, `java` is the
//! real Java client, and anything else is a command, see `PROTOCOL.md`. `just interop` runs them all.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod commands;
mod contest;
mod go;
mod journal;
mod ours;
mod peer;
mod scenarios;

use std::time::Duration;

use peer::Kind;

/// The entry point of peer processes: this crate's client and the scripted Go client. Not a test itself, [`peer::Peer`]
/// starts it.
#[test]
#[ignore = "started by the other tests"]
fn peer_process() {
    match std::env::var("PEER_KIND").as_deref() {
        Ok("ours") => ours::main(),
        Ok("go") => go::main(),
        _ => println!("this is a peer process; set PEER_KIND to `ours` or `go`"),
    }
}

macro_rules! with_peer {
    ($($scenario:ident,)+) => {
        $(
            #[test]
            fn $scenario() {
                scenarios::$scenario(&Kind::chosen());
            }
        )+
    };
}

with_peer! {
    peer_lock_is_acquired_after_its_release,
    peer_acquires_our_lock_after_release,
    dead_peers_lock_is_taken_over,
    repeated_tries_take_over_dead_peers_lock,
    peer_takes_over_our_dead_lock,
    record_deleted_by_peer_is_free_immediately,
    announced_handoff_does_not_affect_peer,
    instructions_do_not_affect_peer,
    peer_notices_takeover,
    operator_can_force_release_peers_lock,
    data_and_attributes_survive_in_both_directions,
    tokens_increase_across_peers_terms,
}

#[test]
fn contest_with_peer_for_one_minute() {
    contest::contest(&Kind::chosen(), Duration::from_secs(60));
}

/// The lease from dynamolock's README, and one try per second.
#[test]
fn tries_take_over_lock_with_long_lease() {
    scenarios::try_takes_over(&Kind::chosen(), Duration::from_secs(20), Duration::from_secs(1));
}

/// The Java client's try takes over a dead lock. dynamolock's never does: it keeps no observations between calls.
#[test]
fn own_try_takes_over_only_in_java() {
    let peer = Kind::chosen();
    assert_eq!(scenarios::own_try_takes_over(&peer), peer.writes_millis());
}

//! This crate's clients and other clients on one table: each scenario with each record format, and a contest.
//!
//! The Go client is simulated with its captured requests. `just interop` builds and runs the real Java client. Any
//! other client can be tested with `INTEROP_PEER`, see `tests/interop/PROTOCOL.md`.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod contest;
mod go;
mod journal;
mod ours;
mod peer;
mod scenarios;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use peer::Kind;
use support::{ShortLived, clock, sdk, server};

/// The entry point of peer processes: this crate's client and the scripted Go client. Not a test itself, [`peer::Peer`]
/// starts it.
#[test]
#[ignore = "started by the other tests"]
fn peer_process() {
    peer::main();
}

macro_rules! with_peer {
    ($peer:ident: $kind:expr $(, #[$attribute:meta])*) => {
        mod $peer {
            use super::*;

            with_peer!(@tests $kind, [$(#[$attribute])*]
                peer_lock_is_acquired_after_its_release: peer_lock_is_acquired_after_its_release,
                peer_acquires_our_lock_after_release: peer_acquires_our_lock_after_release,
                dead_peers_lock_is_taken_over: dead_peers_lock_is_taken_over,
                repeated_tries_take_over_dead_peers_lock: repeated_tries_take_over_dead_peers_lock,
                peer_takes_over_our_dead_lock: peer_takes_over_our_dead_lock,
                record_deleted_by_peer_is_free_immediately: record_deleted_by_peer_is_free_immediately,
                announced_handoff_does_not_affect_peer: announced_handoff_does_not_affect_peer,
                instructions_do_not_affect_peer: instructions_do_not_affect_peer,
                peer_notices_takeover: peer_notices_takeover,
                operator_can_force_release_peers_lock: operator_can_force_release_peers_lock,
                data_and_attributes_survive_in_both_directions: data_and_attributes_survive_in_both_directions,
                tokens_increase_across_peers_terms: tokens_increase_across_peers_terms,
            );

            #[test]
            #[ignore = "takes a minute: `just interop` runs it"]
            fn contest_with_peer_for_one_minute() {
                contest::contest(&$kind, Duration::from_secs(60));
            }
        }
    };
    (@tests $kind:expr, $attributes:tt $($name:ident: $scenario:ident,)+) => {
        $(with_peer!(@test $kind, $attributes $name: $scenario);)+
    };
    (@test $kind:expr, [$($attribute:tt)*] $name:ident: $scenario:ident) => {
        #[test]
        $($attribute)*
        fn $name() {
            scenarios::$scenario(&$kind);
        }
    };
}

with_peer!(scripted_go: Kind::ScriptedGo, #[ignore = "real seconds: `just interop` runs it"]);
with_peer!(java: Kind::java(), #[ignore = "needs the Java peer: `just interop` builds and runs it"]);
with_peer!(plugged_in: Kind::plugged_in(), #[ignore = "needs INTEROP_PEER, the command of a peer"]);

/// The lease from dynamolock's README, and one try per second.
#[test]
#[ignore = "takes half a minute: `just interop` runs it"]
fn tries_take_over_go_lock_with_long_lease() {
    scenarios::try_takes_over(&Kind::ScriptedGo, Duration::from_secs(20), Duration::from_secs(1));
}

/// The real Java client's own try, beside this crate's client. It also takes over a dead lock, and never a renewed one.
#[test]
#[ignore = "needs the Java peer: `just interop` builds and runs it"]
fn java_client_try_takes_over_dead_lock() {
    assert!(scenarios::own_try_takes_over(&Kind::java()), "the Java client must remember its observations");
}

/// dynamolock's own try never takes over a lock, because it keeps no observations between calls.
#[test]
#[ignore = "real seconds: `just interop` runs it"]
fn go_client_try_never_takes_over_dead_lock() {
    assert!(!scenarios::own_try_takes_over(&Kind::ScriptedGo));
}

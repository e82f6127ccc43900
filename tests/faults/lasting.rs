//! Overload and faults that last for a whole run. The tests compare the work that gets done with the work that was
//! possible, which they calculate from round trips and limits alone.
//!
//! A *turn* is one acquisition of a lock. The list has each condition, and after the colon what must hold under it:
//!
//! - One to three clients ask for half to 30 times the turns that a lock can serve, and callers time out or drop their
//!   futures; also with lost messages, throttling, or a rival in a crash loop: at least 80 % of the possible turns.
//! - One client's round trip is four times the others': that client gets at least a fifth of an even share.
//! - 1 to 1,000 locks beside an election, with a steady delay up to the bound or steady loss: no lease is lost, a
//!   heartbeat takes at most three requests, and sockets stay within their limit.
//! - A delay beyond the bound, or more heartbeats than the table accepts: the client keeps its leadership, and at least
//!   80 % of the locks for which there is capacity.
//!
//! To keep these runs short, the table accepts only 10 or 100 writes a second. The simulator mixes the same conditions
//! with a partition's full 1,000 writes a second and up to 3,000 locks:
//! `cargo test -p dynamo-elector-sim --features slow lasting`.

mod leases;
mod network;
mod turns;

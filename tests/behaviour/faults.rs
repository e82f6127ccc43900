//! Faults of the network, the store and the record, with a real elector and the real SDK. Some come at random from a
//! seed, and each has its own test. `docs/verification.md` summarises them.

mod denied;
mod herd;
mod journal;
mod latency;
mod lost_messages;
mod pair;
mod partitions;
pub(crate) mod random;
mod records;
mod tables;
mod timing;
mod world;

//! Stored data of every build opens whole.

mod data;
mod shards;
mod write;

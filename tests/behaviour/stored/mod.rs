//! What earlier releases have promised: their programs work, and their data opens whole.

mod data;
mod shards;
mod write;

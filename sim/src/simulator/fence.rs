//! The fence record, and the messages to and from it. `world/fence.rs` sends and checks them.

use rustc_hash::FxHashMap;

use super::store::Acquisition;
use crate::protocol::SealOutcome;

/// The fence record, and what the check of I4 needs to know about the acquisitions that seal it.
#[derive(Debug, Default)]
pub(super) struct Fence {
    pub(super) record: Option<FenceRecord>,
    /// How many seals were made. The count gives each its id.
    pub(super) seals: u64,
    /// How many requests were sent to the fence record. The count gives each its id.
    pub(super) requests: u64,
    /// The position of each acquisition, from 1, in the order in which the store applied their first claims.
    pub(super) claim_order: FxHashMap<Acquisition, u64>,
    /// The sealed fencing token of each acquisition that has one.
    pub(super) sealed: FxHashMap<Acquisition, u64>,
    /// The highest position in `claim_order` whose lease was handed out.
    pub(super) newest_term: u64,
}

impl Fence {
    /// The acquisition's position in `claim_order`, or 0 if none of its claims was applied.
    pub(super) fn order_of(&self, acquisition: Acquisition) -> u64 {
        self.claim_order.get(&acquisition).copied().unwrap_or(0)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FenceRecord {
    pub(super) fencing_token: u64,
    /// Lets a repeated seal succeed if its first copy was applied.
    pub(super) seal_id: u64,
    pub(super) by: Acquisition,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FenceRequest {
    Read,
    Seal { fencing_token: u64, seen: Option<u64>, seal_id: u64, by: Acquisition },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FenceResponse {
    /// The fencing token in the record, if the record exists.
    Read(Option<u64>),
    Sealed(SealOutcome),
    /// An error, or no response in time.
    Failed,
}

/// A request reaches the fence record, or its response reaches the node.
#[derive(Debug, Clone, Copy)]
pub(super) enum FenceEvent {
    Arrive { node: usize, incarnation: u32, request_id: u64, gets_response: bool, request: FenceRequest },
    Response { node: usize, incarnation: u32, request_id: u64, response: FenceResponse },
}

//! The fence record, and the messages to and from it.

use rustc_hash::FxHashMap;

use super::store::Acquisition;
use crate::protocol::SealOutcome;

/// The fence record, and the acquisitions that seal it.
#[derive(Debug, Default)]
pub(super) struct Fence {
    pub(super) record: Option<Token>,
    pub(super) seals: u64,
    pub(super) flights: u64,
    /// Acquisitions in the order in which the store applied their first claims.
    pub(super) order: FxHashMap<Acquisition, u64>,
    /// The sealed token of each acquisition that has one.
    pub(super) sealed: FxHashMap<Acquisition, u64>,
    /// The latest claim whose lease was handed out, by its order.
    pub(super) newest: u64,
}

/// What the fence record contains.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token {
    pub(super) token: u64,
    /// Identifies the seal.
    pub(super) seal: u64,
    pub(super) by: Acquisition,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FenceRequest {
    Read,
    Seal { token: u64, seen: Option<u64>, seal: u64, by: Acquisition },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FenceAnswer {
    Read(Option<u64>),
    Sealed(SealOutcome),
    /// No answer in time, or an error.
    Failed,
}

/// A request to the fence record, or its answer.
#[derive(Debug, Clone, Copy)]
pub(super) enum FenceEvent {
    Arrive { node: usize, life: u32, flight: u64, answered: bool, request: FenceRequest },
    Answer { node: usize, life: u32, flight: u64, answer: FenceAnswer },
}

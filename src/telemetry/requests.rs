//! Sums the requests of a busy client, because waking the telemetry thread for each request would cost about 5 % of the
//! client's time.

use super::event::Event;
use crate::store::Op;

/// While there are at most this many recent requests, each request is reported immediately, in an event of its own.
const REPORTED_SINGLY: u32 = 32;

/// The requests that are not reported yet.
#[derive(Debug, Default)]
pub(super) struct RequestSums {
    /// A decaying count of requests, which shows how busy the client is. Each [`take`](Self::take) halves it.
    recent: u32,
    /// The count and the capacity units of each operation.
    sums: Vec<(Op, u64, f64)>,
    /// Whether any request was ever counted.
    pub(super) has_counted: bool,
}

impl RequestSums {
    /// Counts a request. Returns the event to send now, or `None` if the client is busy and the request was summed.
    pub(super) fn add(&mut self, op: Op, units: f64) -> Option<Event> {
        self.has_counted = true;
        self.recent = self.recent.saturating_add(1);
        if self.recent <= REPORTED_SINGLY {
            return Some(Event::Requests { op, count: 1, units });
        }

        match self.sums.iter_mut().find(|(summed_op, ..)| *summed_op == op) {
            Some((_, count, total_units)) => {
                *count += 1;
                *total_units += units;
            }
            None => self.sums.push((op, 1, units)),
        }
        None
    }

    /// Returns one event for each operation with summed requests, and clears the sums.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Event> + use<> {
        self.recent /= 2;
        std::mem::take(&mut self.sums).into_iter().map(|(op, count, units)| Event::Requests { op, count, units })
    }
}

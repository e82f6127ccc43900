//! Sums the requests of a busy client: waking the telemetry thread for each would cost a twentieth of its time.

use super::event::Event;
use crate::store::Op;

/// So many recent requests are reported at once.
const REPORTED_SINGLY: u32 = 32;

/// The requests that are not reported yet.
#[derive(Debug, Default)]
pub(super) struct RequestSums {
    /// Halved by each [`take`](Self::take).
    recent: u32,
    /// The count and the capacity units of each operation.
    sums: Vec<(Op, u64, f64)>,
}

impl RequestSums {
    /// Returns the event of this request, unless it is added to the sums.
    pub(super) fn add(&mut self, op: Op, units: f64) -> Option<Event> {
        self.recent = self.recent.saturating_add(1);
        if self.recent <= REPORTED_SINGLY {
            return Some(Event::Requests { op, count: 1, units });
        }
        match self.sums.iter_mut().find(|(of, ..)| *of == op) {
            Some((_, count, sum)) => (*count, *sum) = (*count + 1, *sum + units),
            None => self.sums.push((op, 1, units)),
        }
        None
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = Event> + use<> {
        self.recent /= 2;
        std::mem::take(&mut self.sums).into_iter().map(|(op, count, units)| Event::Requests { op, count, units })
    }
}

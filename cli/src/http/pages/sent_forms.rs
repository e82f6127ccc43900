//! Remembers which forms have acted, so that a form that is sent again does not act again.
//!
//! This memory ends with the process. A form that reaches another process is held back by the table instead: a job's
//! request is stored with the form's id, and other requests name the term or the pause that the form has shown.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use uuid::Uuid;

/// How many forms are remembered. Only forms with the right API token count.
const CAPACITY: usize = 10_000;

/// The mutex is held while the form acts, so that a second copy waits for the result.
pub(super) type FormSlot = Arc<tokio::sync::Mutex<FormState>>;

#[derive(Default)]
pub(super) enum FormState {
    #[default]
    NotDone,
    /// The form's write has failed, and may have been applied.
    Unknown,
    Done {
        /// A hash of the form's fields.
        content: u64,
        /// The address of the page that shows the result.
        page: String,
    },
}

#[derive(Default)]
pub(super) struct SentForms(Mutex<VecDeque<(Uuid, FormSlot)>>);

impl SentForms {
    pub(super) fn slot(&self, id: Uuid) -> FormSlot {
        let mut slots = self.0.lock();
        if let Some((_, slot)) = slots.iter().rfind(|(known, _)| *known == id) {
            return Arc::clone(slot);
        }

        if slots.len() == CAPACITY {
            slots.pop_front();
        }
        let slot = FormSlot::default();
        slots.push_back((id, Arc::clone(&slot)));
        slot
    }
}

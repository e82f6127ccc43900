//! Encodes the control record and the job records as JSON with a format number.
//!
//! These records are always read with strong consistency, because a stale record could undo an operator's request.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::plan::{Control, JobState};
use crate::lock::json_format;
use crate::store::{Content, Key, TextKind};

/// Marks the types that a schedule stores in the table.
trait ScheduleRecord: Serialize + DeserializeOwned {}

impl ScheduleRecord for Control {}
impl ScheduleRecord for JobState {}

/// The stored JSON object: the format number, followed by the fields of the record.
#[derive(Debug, Serialize)]
struct RecordJson<'a, T> {
    format: u64,
    #[serde(flatten)]
    content: &'a T,
}

impl<T: ScheduleRecord> Content for T {
    const KIND: TextKind = TextKind::Schedule;
    const FORMAT: u64 = 1;

    fn format_of(text: &str) -> Result<u64, String> {
        json_format(text)
    }

    fn decode(text: &str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    fn encode(&self, _: &Key) -> Result<String, String> {
        let json = RecordJson { format: Self::FORMAT, content: self };
        serde_json::to_string(&json).map_err(|error| error.to_string())
    }
}

//! The records of a schedule in the table of its election: what runs, what has run, and what operators ask for.
//!
//! They are always read strongly consistent, since an older one would undo what an operator has asked for.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::plan::{Control, JobState};
use crate::lock::json_format;
use crate::store::{Content, Key, TextKind};

/// What a record of a schedule has, as JSON.
trait ScheduleRecord: Serialize + DeserializeOwned {}

impl ScheduleRecord for Control {}
impl ScheduleRecord for JobState {}

/// The text of a record.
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
        serde_json::to_string(&RecordJson { format: Self::FORMAT, content: self }).map_err(|error| error.to_string())
    }
}

//! The DynamoDB server that all replicas of a chaos run share. It records the order of the leaders' writes.

use std::sync::{Arc, Mutex};

use dynamo_elector::{Embedded, LockClient};
use dynamo_elector_rig::server::{Request, Response, Server};

use super::job_records::{JobRecord, JobRecords};

pub(crate) const ELECTION: &str = "chaos";
pub(crate) const LOCKS_TABLE: &str = "locks";
pub(crate) const EFFECTS_TABLE: &str = "effects";
/// The keys of the two items that leaders write. Only writes to the first item are conditional on the fencing token.
pub(crate) const FENCED_KEY: &str = "fenced";
pub(crate) const UNFENCED_KEY: &str = "unfenced";

/// One write of a leader, as the server saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Effect {
    pub(crate) is_fenced: bool,
    pub(crate) fencing_token: u64,
    pub(crate) is_accepted: bool,
}

/// The leaders' writes to [`EFFECTS_TABLE`], in the order in which the embedded DynamoDB accepted or refused them.
pub(crate) type Effects = Arc<Mutex<Vec<Effect>>>;

#[derive(Clone)]
struct RecordingStore {
    engine: Embedded,
    effects: Effects,
    job_records: JobRecords,
    /// Held while a request is handled and recorded, so that the writes are listed in the order in which `engine`
    /// handled them.
    one_at_a_time: Arc<tokio::sync::Mutex<()>>,
}

/// Creates both tables and serves them.
pub(crate) async fn serve(effects: &Effects, job_records: &JobRecords) -> Server {
    let engine = Embedded::in_memory().unwrap();
    for table in [LOCKS_TABLE, EFFECTS_TABLE] {
        // A client of an embedded engine creates its table.
        let client = LockClient::embedded(&engine, table).build().await.unwrap();
        client.shutdown().await;
    }

    let store = RecordingStore {
        engine,
        effects: Arc::clone(effects),
        job_records: Arc::clone(job_records),
        one_at_a_time: Arc::default(),
    };
    Server::with_handler(move |request| store.clone().respond(request))
}

impl RecordingStore {
    async fn respond(self, request: Request) -> Response {
        let fencing_token = fencing_token_of_effect(&request);
        let is_fenced = request.json["Key"]["key"]["S"] == FENCED_KEY;
        let job_record = JobRecord::written_by(&request);

        let _guard = self.one_at_a_time.lock().await;
        let response = request.dispatch(self.engine).await;

        let is_accepted = response.status == 200;
        if is_accepted {
            self.job_records.lock().unwrap().extend(job_record);
        }

        let Some(fencing_token) = fencing_token else { return response };
        let is_refused = String::from_utf8_lossy(&response.body).contains("ConditionalCheckFailed");
        if is_accepted || is_refused {
            self.effects.lock().unwrap().push(Effect { is_fenced, fencing_token, is_accepted });
        }
        response
    }
}

/// The fencing token that a request writes to [`EFFECTS_TABLE`], or `None` for any other request.
fn fencing_token_of_effect(request: &Request) -> Option<u64> {
    if request.operation() != Some("UpdateItem") || request.json["TableName"] != EFFECTS_TABLE {
        return None;
    }
    request.json["ExpressionAttributeValues"][":token"]["N"].as_str()?.parse().ok()
}

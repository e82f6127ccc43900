//! The engine, which answers requests of the DynamoDB protocol: inline in memory, on its own thread for a file.

use std::path::Path;
use std::sync::mpsc;

use dynoxide::Database;
use dynoxide::errors::DynoxideError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::file::{DatabaseFile, Unusable};
use crate::error::{Error, ErrorKind};

/// Error code of all answers once the database file is gone. DynamoDB does not have it: the store treats it as an
/// outage.
const FILE_GONE: &str = "DatabaseFileGoneException";

/// Status and JSON body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EngineResponse {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl EngineResponse {
    pub(super) fn error(status: u16, code: &str, message: &str) -> Self {
        let body =
            serde_json::json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{code}"), "message": message });
        Self { status, body: body.to_string().into_bytes() }
    }
}

pub(super) struct Job {
    operation: String,
    body: Vec<u8>,
    done: oneshot::Sender<EngineResponse>,
}

#[derive(Clone)]
pub(super) enum Engine {
    Inline(Database),
    Thread(mpsc::Sender<Job>),
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Inline(_) => "Engine::Inline",
            Self::Thread(_) => "Engine::Thread",
        })
    }
}

impl Engine {
    pub(super) fn in_memory() -> Result<Self, Error> {
        let database = Database::memory().map_err(|error| {
            Error::new(ErrorKind::Unavailable, "the embedded engine could not be started").with_source(error)
        })?;
        Ok(Self::Inline(database))
    }

    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let mut file = DatabaseFile::open(path)?;
        let (jobs, received) = mpsc::channel::<Job>();
        std::thread::Builder::new()
            .name("dynamo-elector-engine".into())
            .spawn(move || {
                for job in received {
                    // Requests that were given up are skipped. That bounds the backlog after the thread was blocked.
                    if !job.done.is_closed() {
                        let _ = job.done.send(dispatch_to_file(&mut file, &job.operation, &job.body));
                    }
                }
            })
            .map_err(|error| {
                Error::new(ErrorKind::Unavailable, "the engine's thread could not be started").with_source(error)
            })?;
        Ok(Self::Thread(jobs))
    }

    pub(super) async fn answer(&self, operation: String, body: Vec<u8>) -> EngineResponse {
        match self {
            Self::Inline(database) => dispatch(database, &operation, &body),
            Self::Thread(jobs) => {
                let (done, answer) = oneshot::channel();
                let ended = || EngineResponse::error(500, "InternalServerError", "the engine has ended");
                if jobs.send(Job { operation, body, done }).is_err() {
                    return ended();
                }
                answer.await.unwrap_or_else(|_| ended())
            }
        }
    }
}

fn dispatch_to_file(file: &mut DatabaseFile, operation: &str, body: &[u8]) -> EngineResponse {
    let reads = matches!(operation, "GetItem" | "Query" | "Scan" | "ListTables") || operation.starts_with("Describe");
    file.run(!reads, |database| dispatch(database, operation, body)).unwrap_or_else(|unusable| match unusable {
        Unusable::Gone(why) => EngineResponse::error(400, FILE_GONE, &why),
        Unusable::Locked(error) => {
            EngineResponse::error(500, "InternalServerError", &format!("the database file is locked: {error}"))
        }
    })
}

/// Translates one request to the engine's typed interface, and its response back.
fn dispatch(database: &Database, operation: &str, body: &[u8]) -> EngineResponse {
    let result = match operation {
        "CreateTable" => typed(body, |request| database.create_table(request)),
        "DeleteTable" => typed(body, |request| database.delete_table(request)),
        "DescribeTable" => typed(body, |request| database.describe_table(request)),
        "ListTables" => typed(body, |request| database.list_tables(request)),
        "DescribeTimeToLive" => typed(body, |request| database.describe_time_to_live(request)),
        "UpdateTimeToLive" => typed(body, |request| database.update_time_to_live(request)),
        "GetItem" => typed(body, |request| database.get_item(request)),
        "PutItem" => typed(body, |request| database.put_item(request)),
        "UpdateItem" => typed(body, |request| database.update_item(request)),
        "DeleteItem" => typed(body, |request| database.delete_item(request)),
        "Query" => typed(body, |request| database.query(request)),
        "Scan" => typed(body, |request| database.scan(request)),
        "TransactWriteItems" => typed(body, |request| database.transact_write_items(request)),
        "TransactGetItems" => typed(body, |request| database.transact_get_items(request)),
        _ => {
            return EngineResponse::error(
                400,
                "UnknownOperationException",
                "the embedded engine does not know this operation",
            );
        }
    };
    result.unwrap_or_else(|error| EngineResponse { status: error.status_code(), body: error.to_json().into_bytes() })
}

fn typed<Request, Response>(
    body: &[u8],
    run: impl FnOnce(Request) -> Result<Response, DynoxideError>,
) -> Result<EngineResponse, DynoxideError>
where
    Request: DeserializeOwned,
    Response: Serialize,
{
    let invalid = |error: serde_json::Error| DynoxideError::SerializationException(error.to_string());
    let request = serde_json::from_slice(body).map_err(invalid)?;
    let response = run(request)?;
    Ok(EngineResponse { status: 200, body: serde_json::to_vec(&response).map_err(invalid)? })
}

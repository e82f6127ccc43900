//! The engine, which executes requests of the DynamoDB protocol. A database in memory runs them on the caller's thread.
//! A database file has a thread of its own, because another process may block access to the file.

use std::path::Path;
use std::sync::mpsc;

use dynoxide::Database;
use dynoxide::errors::DynoxideError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::file::{Access, DatabaseFile, Unusable};
use super::unfinished_table;
use crate::error::{Error, ErrorKind};

/// The error code of all responses once the database file is gone. DynamoDB has no such code, and the store treats it
/// as an outage.
const FILE_GONE: &str = "DatabaseFileGoneException";

/// The HTTP status and the JSON body of a response.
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

/// A request that waits for the engine's thread.
pub(super) struct Job {
    operation: String,
    body: Vec<u8>,
    response_sender: oneshot::Sender<EngineResponse>,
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
        let file = DatabaseFile::open(path)?;
        let (job_sender, job_receiver) = mpsc::channel::<Job>();

        let thread = std::thread::Builder::new().name("dynamo-elector-engine".into());
        thread.spawn(move || run_jobs(file, job_receiver)).map_err(|error| {
            Error::new(ErrorKind::Unavailable, "the engine's thread could not be started").with_source(error)
        })?;
        Ok(Self::Thread(job_sender))
    }

    /// Executes one request, and returns its response.
    pub(super) async fn respond(&self, operation: String, body: Vec<u8>) -> EngineResponse {
        match self {
            Self::Inline(database) => dispatch(database, &operation, &body),
            Self::Thread(job_sender) => {
                let engine_ended = || EngineResponse::error(500, "InternalServerError", "the engine has ended");
                let (response_sender, response) = oneshot::channel();

                let job = Job { operation, body, response_sender };
                let Ok(()) = job_sender.send(job) else { return engine_ended() };

                response.await.unwrap_or_else(|_| engine_ended())
            }
        }
    }
}

/// The engine's thread, which runs until all clones of the [`Engine`] are dropped.
fn run_jobs(mut file: DatabaseFile, jobs: mpsc::Receiver<Job>) {
    for job in jobs {
        // A request whose caller has given up is skipped, which bounds the backlog after this thread was blocked.
        if job.response_sender.is_closed() {
            continue;
        }

        let mut response = dispatch_to_file(&mut file, &job.operation, &job.body);
        if response.status == 500
            && let Some(table) = unfinished_table::missing_table(&response.body)
        {
            let path = file.path().to_owned();
            // This fails if another process has completed the table. Any other cause fails the request again.
            _ = file.run(Access::Write, |_| unfinished_table::complete(&path, &table));
            response = dispatch_to_file(&mut file, &job.operation, &job.body);
        }
        let _ = job.response_sender.send(response);
    }
}

fn dispatch_to_file(file: &mut DatabaseFile, operation: &str, body: &[u8]) -> EngineResponse {
    let is_read = matches!(operation, "GetItem" | "Query" | "Scan" | "ListTables") || operation.starts_with("Describe");
    let access = if is_read { Access::Read } else { Access::Write };

    match file.run(access, |database| dispatch(database, operation, body)) {
        Ok(response) => response,
        Err(Unusable::Gone(why)) => EngineResponse::error(400, FILE_GONE, &why),
        Err(Unusable::Locked(error)) => {
            EngineResponse::error(500, "InternalServerError", &format!("the database file is locked: {error}"))
        }
    }
}

/// Translates one request to the engine's typed interface, and its response back.
fn dispatch(database: &Database, operation: &str, body: &[u8]) -> EngineResponse {
    let result = match operation {
        "CreateTable" => run_json(body, |request| database.create_table(request)),
        "DeleteTable" => run_json(body, |request| database.delete_table(request)),
        "DescribeTable" => run_json(body, |request| database.describe_table(request)),
        "ListTables" => run_json(body, |request| database.list_tables(request)),
        "DescribeTimeToLive" => run_json(body, |request| database.describe_time_to_live(request)),
        "UpdateTimeToLive" => run_json(body, |request| database.update_time_to_live(request)),
        "GetItem" => run_json(body, |request| database.get_item(request)),
        "PutItem" => run_json(body, |request| database.put_item(request)),
        "UpdateItem" => run_json(body, |request| database.update_item(request)),
        "DeleteItem" => run_json(body, |request| database.delete_item(request)),
        "Query" => run_json(body, |request| database.query(request)),
        "Scan" => run_json(body, |request| database.scan(request)),
        "TransactWriteItems" => run_json(body, |request| database.transact_write_items(request)),
        "TransactGetItems" => run_json(body, |request| database.transact_get_items(request)),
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

/// Parses the JSON `body` into a request, passes that to `run`, and serializes the response.
fn run_json<Request, Response>(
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
    let body = serde_json::to_vec(&response).map_err(invalid)?;
    Ok(EngineResponse { status: 200, body })
}

//! Injects faults between the SDK and the engine, for tests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_smithy_runtime_api::client::result::ConnectorError;

use super::engine::{Engine, EngineResponse};

/// A request on its way from the SDK to the engine.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Call {
    /// Counts the requests of its [`Faults`] from 0, including retries inside the SDK.
    pub number: u64,
    /// The operation, such as `UpdateItem` or `GetItem`.
    pub operation: String,
    /// The request, as JSON text.
    pub body: String,
}

/// What happens to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// No fault: the request and its response are delivered.
    Deliver,
    /// The request is lost: it is not applied, and has no response.
    LoseRequest,
    /// The request is applied, but its response is lost.
    LoseResponse,
    /// The request and its response arrive late. The request is applied even if its sender has given up by then.
    Delay {
        /// The delay of the request.
        request: Duration,
        /// The delay of its response.
        response: Duration,
    },
    /// The request and its response are delivered, and a copy of the request arrives later.
    Duplicate {
        /// The time until the copy arrives.
        after: Duration,
    },
    /// An eventually consistent read returns the item as it was before the latest change that these [`Faults`] have
    /// seen. Any other request is delivered.
    StaleRead,
    /// The request is refused with a throttling error, and is not applied.
    Throttle,
    /// The request fails with a server error, and is not applied.
    ServerError,
    /// The request is refused with an access-denied error, and is not applied.
    AccessDenied,
    /// The connection fails, and the request is not applied.
    ConnectError,
    /// The request gets this response, and is not applied.
    Respond {
        /// The HTTP status.
        status: u16,
        /// The body, usually JSON.
        body: String,
    },
}

type Script = Box<dyn FnMut(&Call) -> Fault + Send>;

/// A script that chooses the fault to inject into each request, and a log of those requests. Clones share both.
#[derive(Clone)]
pub struct Faults {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    script: Script,
    calls: Vec<(Call, Fault)>,
    total: u64,
    /// The responses to eventually consistent reads, by the body of the request.
    reads: HashMap<Vec<u8>, ReadHistory>,
}

/// The responses to one repeated read, from which [`Fault::StaleRead`] takes an outdated response.
struct ReadHistory {
    latest: EngineResponse,
    /// The last response that differed from `latest`.
    previous: Option<EngineResponse>,
}

/// How many of the latest calls the log keeps at least, which is more than any test needs. Older calls are dropped, so
/// that a long simulation does not fill the memory.
const MAX_CALLS: usize = 100_000;

impl Faults {
    /// Delivers every request.
    pub fn none() -> Self {
        Self::script(|_| Fault::Deliver)
    }

    /// Calls `script` for every request, to choose its fault.
    pub fn script(script: impl FnMut(&Call) -> Fault + Send + 'static) -> Self {
        Self {
            inner: Arc::new(Mutex::new(Inner {
                script: Box::new(script),
                calls: Vec::new(),
                total: 0,
                reads: HashMap::new(),
            })),
        }
    }

    /// Replaces the script for all further requests.
    pub fn set(&self, script: impl FnMut(&Call) -> Fault + Send + 'static) {
        self.lock().script = Box::new(script);
    }

    /// Returns the requests so far with their faults: at least the latest 100,000.
    pub fn calls(&self) -> Vec<(Call, Fault)> {
        self.lock().calls.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the script for the fault of a request, and adds both to the log.
    fn choose_fault(&self, operation: &str, body: &[u8]) -> Fault {
        let mut inner = self.lock();

        let body = String::from_utf8_lossy(body).into_owned();
        let call = Call { number: inner.total, operation: operation.to_owned(), body };
        inner.total += 1;
        let fault = (inner.script)(&call);

        if inner.calls.len() == 2 * MAX_CALLS {
            inner.calls.drain(..MAX_CALLS);
        }
        inner.calls.push((call, fault.clone()));
        fault
    }

    /// Sends a request to the engine without a fault. Remembers the response if the request is an eventually consistent
    /// read.
    async fn deliver(&self, engine: &Engine, operation: String, body: Vec<u8>) -> EngineResponse {
        let is_eventual_read =
            operation == "GetItem" && !String::from_utf8_lossy(&body).contains("\"ConsistentRead\":true");
        let response = engine.respond(operation, body.clone()).await;

        if is_eventual_read {
            let mut inner = self.lock();
            let history =
                inner.reads.entry(body).or_insert_with(|| ReadHistory { latest: response.clone(), previous: None });
            if history.latest != response {
                let outdated = std::mem::replace(&mut history.latest, response.clone());
                history.previous = Some(outdated);
            }
        }
        response
    }

    /// Sends a request to the engine, with the fault that the script chooses for it.
    pub(super) async fn send(
        &self,
        engine: &Engine,
        operation: String,
        body: Vec<u8>,
    ) -> Result<EngineResponse, ConnectorError> {
        let fault = self.choose_fault(&operation, &body);

        match fault {
            Fault::Deliver => Ok(self.deliver(engine, operation, body).await),
            Fault::StaleRead => {
                let previous = self.lock().reads.get(&body).and_then(|history| history.previous.clone());
                match previous {
                    Some(previous) => Ok(previous),
                    None => Ok(self.deliver(engine, operation, body).await),
                }
            }
            Fault::LoseRequest => std::future::pending().await,
            Fault::LoseResponse => {
                engine.respond(operation, body).await;
                std::future::pending().await
            }
            Fault::Delay { request: request_delay, response: response_delay } => {
                let engine = engine.clone();
                // The request gets its own task, because a request in the network arrives even if its sender gives up.
                let delivered = tokio::spawn(async move {
                    tokio::time::sleep(request_delay).await;
                    let response = engine.respond(operation, body).await;
                    tokio::time::sleep(response_delay).await;
                    response
                });
                delivered.await.map_err(|error| ConnectorError::io(error.into()))
            }
            Fault::Duplicate { after } => {
                let response = engine.respond(operation.clone(), body.clone()).await;
                let engine = engine.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(after).await;
                    engine.respond(operation, body).await;
                });
                Ok(response)
            }
            Fault::Throttle => Ok(EngineResponse::error(400, "ProvisionedThroughputExceededException", "injected")),
            Fault::ServerError => Ok(EngineResponse::error(500, "InternalServerError", "injected")),
            Fault::AccessDenied => Ok(EngineResponse::error(400, "AccessDeniedException", "injected")),
            Fault::Respond { status, body } => Ok(EngineResponse { status, body: body.into_bytes() }),
            Fault::ConnectError => Err(ConnectorError::io("injected connection failure".into())),
        }
    }
}

impl std::fmt::Debug for Faults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Faults").field("total", &self.lock().total).finish_non_exhaustive()
    }
}

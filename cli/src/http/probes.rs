//! What a process must have done once, before it counts as started and can be ready.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use serde_json::Value;
use tokio::sync::watch;

/// The status and the document of a probe.
pub(super) type ProbeResponse = (StatusCode, Json<Value>);

/// What is missing, for people. `None` if nothing is.
#[derive(Debug, Clone)]
pub(super) struct StartupGate(pub(super) watch::Receiver<Option<String>>);

impl StartupGate {
    pub(super) fn over() -> Self {
        Self(watch::channel(None).1)
    }

    /// The route of a probe that also fails while something is missing.
    pub(super) fn route<S: Clone + Send + Sync + 'static>(&self, probe: fn(&S) -> ProbeResponse) -> MethodRouter<S> {
        let missing = self.0.clone();
        get(move |State(state): State<S>| std::future::ready(unless(missing.borrow().clone(), probe(&state))))
    }
}

/// Lets a probe fail if there is a problem, and names that in `error`.
pub(super) fn unless(problem: Option<String>, (status, Json(mut document)): ProbeResponse) -> ProbeResponse {
    let Some(problem) = problem else { return (status, Json(document)) };
    document["error"] = problem.into();
    (StatusCode::SERVICE_UNAVAILABLE, Json(document))
}

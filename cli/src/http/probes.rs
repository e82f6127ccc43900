//! Makes health probes fail for reasons outside of the election or the shard group, such as an incomplete startup.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use serde_json::Value;
use tokio::sync::watch;

pub(super) type ProbeResponse = (StatusCode, Json<Value>);

/// Makes probes fail until the startup of this process is complete. The channel holds a text that tells users why the
/// startup is incomplete, or `None` when the startup is complete.
#[derive(Debug, Clone)]
pub(super) struct StartupGate(pub(super) watch::Receiver<Option<String>>);

impl StartupGate {
    /// A gate that never makes a probe fail.
    pub(super) fn open() -> Self {
        let (_, reason) = watch::channel(None);
        Self(reason)
    }

    /// A `GET` route that runs `probe`, and that also fails while the startup is incomplete.
    pub(super) fn route<S: Clone + Send + Sync + 'static>(&self, probe: fn(&S) -> ProbeResponse) -> MethodRouter<S> {
        let reason = self.0.clone();
        get(move |State(state): State<S>| std::future::ready(fail_on_problem(reason.borrow().clone(), probe(&state))))
    }
}

/// If there is a `problem`, changes the status of `response` to 503 and puts the problem into the field `error`.
pub(super) fn fail_on_problem(problem: Option<String>, response: ProbeResponse) -> ProbeResponse {
    let Some(problem) = problem else { return response };

    let (_, Json(mut document)) = response;
    document["error"] = problem.into();
    (StatusCode::SERVICE_UNAVAILABLE, Json(document))
}

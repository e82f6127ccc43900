//! A trace of everything that happens in a run, with its simulated time. A seed must give the same journal each time
//! that it runs.

use std::fmt::Write;
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_runtime_api::client::result::ConnectorError;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, Transition};
use futures::StreamExt;
use tokio::time::Instant;

use crate::support::between;

#[derive(Debug, Clone)]
pub(crate) struct Journal {
    start: Instant,
    text: Arc<Mutex<String>>,
}

/// The body with its fields sorted by name, because the SDK and the engine keep them in randomly seeded maps.
fn sorted(body: &[u8]) -> String {
    match serde_json::from_slice::<serde_json::Value>(body) {
        Ok(value) => value.to_string(),
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    }
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), text: Arc::default() }
    }

    pub(crate) fn line(&self, replica: &str, what: &str) {
        let at = self.start.elapsed().as_micros();
        writeln!(self.text.lock().unwrap(), "{at:>12} {replica:<12} {what}").unwrap();
    }

    pub(crate) fn call(&self, replica: &str, call: &Call, fault: &Fault) {
        self.line(replica, &format!("> {} {} {fault:?}", call.operation, sorted(call.body.as_bytes())));
    }

    pub(crate) fn text(&self) -> String {
        self.text.lock().unwrap().clone()
    }

    /// Returns a copy of `client` that records each response when it arrives.
    pub(crate) fn record_responses(&self, replica: &str, client: &Client) -> Client {
        let replica = replica.to_owned();
        let journal = self.clone();

        between(client, move |request, store| {
            let target = request.headers().get("x-amz-target").unwrap_or_default().to_owned();
            let replica = replica.clone();
            let journal = journal.clone();
            let response = store.call(request);
            HttpConnectorFuture::new(async move {
                let response = response.await;
                journal.line(&replica, &describe(&target, &response));
                response
            })
        })
    }

    /// Records every transition, and calls `on_elected` with the fencing token of each new term.
    pub(crate) fn follow(&self, replica: &str, elector: &Elector, on_elected: impl Fn(u64) + Send + 'static) {
        let journal = self.clone();
        let replica = replica.to_owned();
        let mut transitions = elector.transitions();

        tokio::spawn(async move {
            while let Some(transition) = transitions.next().await {
                journal.line(&replica, &format!("= {transition:?}"));
                if let Transition::Elected { fencing_token, .. } = transition {
                    on_elected(fencing_token);
                }
            }
        });
    }
}

fn describe(target: &str, response: &Result<HttpResponse, ConnectorError>) -> String {
    match response {
        // Responses about the table are logged without their bodies, because the table's id and creation time differ
        // between runs.
        Ok(response) if target.ends_with("Table") => format!("< {}", response.status().as_u16()),
        Ok(response) => {
            format!("< {} {}", response.status().as_u16(), sorted(response.body().bytes().unwrap_or_default()))
        }
        Err(error) => format!("< {error}"),
    }
}

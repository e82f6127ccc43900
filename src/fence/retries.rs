//! Which attempts of a fenced write are retried: a write that may have been applied only if that does no harm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_sdk_dynamodb::config::Builder;
use aws_sdk_dynamodb::config::interceptors::InterceptorContext;
use aws_sdk_dynamodb::config::retry::{ClassifyRetry, RetryAction, RetryConfig};
use aws_sdk_dynamodb::operation::put_item::PutItemError;
use aws_sdk_dynamodb::operation::transact_write_items::TransactWriteItemsError;
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_sdk_dynamodb::types::CancellationReason;
use hyper_util::client::legacy::Error as HttpClientError;

use crate::error::Error;

const MAX_ATTEMPTS: u32 = 8;

/// DynamoDB's code for a part of a transaction that has met another transaction.
const CONFLICT: &str = "TransactionConflict";

/// What a second attempt does if the first one was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    /// It leaves the same item, and gets the same response.
    Harmless,
    /// It may change the item again, or return the values of the first attempt as the old ones.
    Harmful,
}

/// Watches the attempts of one write, and tells the SDK which of them to retry. Clones share what they have seen.
#[derive(Debug, Clone)]
pub struct Retries {
    repetition: Repetition,
    has_unknown_outcome: Arc<AtomicBool>,
}

impl Retries {
    pub(super) fn new(repetition: Repetition) -> Self {
        Self { repetition, has_unknown_outcome: Arc::default() }
    }

    /// Settings that make the SDK retry as this value decides, with its usual backoff.
    pub(super) fn config(&self) -> Builder {
        let attempts = RetryConfig::standard().with_max_attempts(MAX_ATTEMPTS);
        Builder::new().retry_config(attempts).retry_classifier(self.clone())
    }

    /// Whether an attempt has failed in a way that does not show whether DynamoDB has applied it.
    pub(super) fn has_unknown_outcome(&self) -> bool {
        self.has_unknown_outcome.load(Ordering::Relaxed)
    }

    /// Adds a warning to the error of the last attempt, if any attempt may have been applied.
    pub(super) fn explain(&self, error: Error) -> Error {
        if self.has_unknown_outcome() { error.with_unknown_outcome() } else { error }
    }
}

impl ClassifyRetry for Retries {
    fn classify_retry(&self, context: &InterceptorContext) -> RetryAction {
        if !context.is_failed() {
            return RetryAction::NoActionIndicated;
        }

        // A conflicting write has changed nothing, but the SDK does not retry it by itself.
        if has_conflict(context) {
            return RetryAction::throttling_error();
        }
        if was_rejected(context) || was_never_sent(context) {
            return RetryAction::NoActionIndicated;
        }

        self.has_unknown_outcome.store(true, Ordering::Relaxed);
        match self.repetition {
            Repetition::Harmless => RetryAction::NoActionIndicated,
            Repetition::Harmful => RetryAction::RetryForbidden,
        }
    }

    fn name(&self) -> &'static str {
        "dynamo-elector fenced write"
    }
}

/// The error of the attempt, if it is one of DynamoDB's errors of the type `E`.
fn service_error<E: std::error::Error + Send + Sync + 'static>(context: &InterceptorContext) -> Option<&E> {
    context.output_or_error()?.err()?.as_operation_error()?.downcast_ref()
}

fn has_conflict(context: &InterceptorContext) -> bool {
    let is_conflict = |reason: &CancellationReason| reason.code() == Some(CONFLICT);

    cancellation_reasons(service_error(context)).iter().any(is_conflict)
        || service_error(context).is_some_and(UpdateItemError::is_transaction_conflict_exception)
        || service_error(context).is_some_and(PutItemError::is_transaction_conflict_exception)
}

/// Whether the response has a status by which DynamoDB says that it has applied nothing: 400 for a request that is
/// throttled, denied, invalid or refused, and 409 for a conflict between Regions.
fn was_rejected(context: &InterceptorContext) -> bool {
    context.response().is_some_and(|response| matches!(response.status().as_u16(), 400 | 409))
}

/// Whether the attempt has failed before it had a connection. Only hyper-util, the SDK's HTTP client, tells that. With
/// any other client, the request counts as sent.
fn was_never_sent(context: &InterceptorContext) -> bool {
    let Some(Err(error)) = context.output_or_error() else { return false };
    let Some(error) = error.as_connector_error() else { return false };

    let mut sources = std::iter::successors(std::error::Error::source(error), |error| error.source());
    sources.any(|source| source.downcast_ref().is_some_and(HttpClientError::is_connect))
}

/// One reason per part of a cancelled transaction. The list is empty for any other error.
pub(super) fn cancellation_reasons(error: Option<&TransactWriteItemsError>) -> &[CancellationReason] {
    match error {
        Some(TransactWriteItemsError::TransactionCanceledException(cancelled)) => cancelled.cancellation_reasons(),
        _ => &[],
    }
}

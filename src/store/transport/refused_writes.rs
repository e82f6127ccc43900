//! Detects failed writes that were certainly not applied (R7: a claim is taken back only if it may have been applied),
//! and keeps the SDK from retrying a refused claim.
//!
//! DynamoDB throttles and denies a request before it applies anything. But the SDK makes up to four attempts, and
//! returns only the last error. An earlier attempt without a response, or with a server error, may have been applied.
//! So this module watches all attempts of an operation.

use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::config::interceptors::{FinalizerInterceptorContextRef, InterceptorContext};
use aws_sdk_dynamodb::config::retry::{ClassifyRetry, RetryAction};
use aws_sdk_dynamodb::config::{Builder, ConfigBag};
use aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_smithy_types::config_bag::{Storable, StoreReplace};

/// Stored in an operation's configuration once one of its attempts may have been applied.
#[derive(Debug)]
struct MayBeApplied;

impl Storable for MayBeApplied {
    type Storer = StoreReplace<Self>;
}

/// The header by which [`mark_refusal`] tells [`was_never_applied`] that no earlier attempt may have been applied.
/// If the server sends a header of this name, it is removed.
const NOT_APPLIED_HEADER: &str = "dynamo-elector-not-applied";

/// The HTTP status of every request that DynamoDB refuses because of the client.
const BAD_REQUEST: u16 = 400;

/// Marks the response of a refused attempt, unless an earlier attempt of `operation` may have been applied.
pub(super) fn mark_refusal(response: &mut HttpResponse, operation: &ConfigBag) {
    if response.status().as_u16() != BAD_REQUEST {
        return;
    }

    response.headers_mut().remove(NOT_APPLIED_HEADER);
    if operation.load::<MayBeApplied>().is_none() {
        response.headers_mut().insert(NOT_APPLIED_HEADER, "1");
    }
}

/// Notes in `operation` if the attempt that has just ended has failed, and may still have been applied.
pub(super) fn note_attempt(context: &FinalizerInterceptorContextRef<'_>, operation: &mut ConfigBag) {
    let Some(Err(error)) = context.output_or_error() else { return };

    let is_bad_request = context.response().is_some_and(|response| response.status().as_u16() == BAD_REQUEST);
    let update_error = error.as_operation_error().and_then(|error| error.downcast_ref::<UpdateItemError>());
    // A response without an error code does not come from DynamoDB.
    let was_refused = is_bad_request && update_error.is_some_and(|error| error.code().is_some());

    if !was_refused {
        operation.interceptor_state().store_put(MayBeApplied);
    }
}

/// Whether DynamoDB refused every attempt of this update before it applied anything.
pub(in crate::store) fn was_never_applied(error: &SdkError<UpdateItemError, HttpResponse>) -> bool {
    let SdkError::ServiceError(response) = error else { return false };
    response.raw().headers().get(NOT_APPLIED_HEADER).is_some() && response.err().code().is_some()
}

/// Settings for an operation that the SDK must not retry once DynamoDB has refused it, whatever the reason.
pub(in crate::store) fn no_retry_after_refusal() -> Builder {
    Builder::new().retry_classifier(NoRetryAfterRefusal)
}

/// Forbids the SDK to retry after a response with the status 400.
#[derive(Debug)]
struct NoRetryAfterRefusal;

impl ClassifyRetry for NoRetryAfterRefusal {
    fn classify_retry(&self, context: &InterceptorContext) -> RetryAction {
        let was_refused = context.response().is_some_and(|response| response.status().as_u16() == BAD_REQUEST);
        if was_refused { RetryAction::RetryForbidden } else { RetryAction::NoActionIndicated }
    }

    fn name(&self) -> &'static str {
        "dynamo-elector refused once"
    }
}

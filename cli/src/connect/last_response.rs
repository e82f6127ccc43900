//! Notes when DynamoDB has last served a request of this process. That tells a slow table from one that can't be reached.

use aws_smithy_runtime_api::box_error::BoxError;
use dynamo_elector::aws_sdk_dynamodb::config::interceptors::AfterDeserializationInterceptorContextRef;
use dynamo_elector::aws_sdk_dynamodb::config::{ConfigBag, Intercept, RuntimeComponents};
use parking_lot::Mutex;
use tokio::time::Instant;

static LAST_RESPONSE: Mutex<Option<Instant>> = Mutex::new(None);

/// An SDK interceptor that notes the time of each successful response.
#[derive(Debug)]
pub(super) struct ResponseRecorder;

impl Intercept for ResponseRecorder {
    fn name(&self) -> &'static str {
        "dynamo-elector response recorder"
    }

    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        if context.output_or_error().is_ok() {
            *LAST_RESPONSE.lock() = Some(Instant::now());
        }
        Ok(())
    }
}

/// `None` before the first successful response, and for an embedded table.
pub(crate) fn time() -> Option<Instant> {
    *LAST_RESPONSE.lock()
}

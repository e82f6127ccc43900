//! Counts the read capacity units that the scans of this process consume.

use std::sync::atomic::{AtomicU64, Ordering};

use aws_smithy_runtime_api::box_error::BoxError;
use dynamo_elector::aws_sdk_dynamodb::config::interceptors::AfterDeserializationInterceptorContextRef;
use dynamo_elector::aws_sdk_dynamodb::config::{ConfigBag, Intercept, RuntimeComponents};
use dynamo_elector::aws_sdk_dynamodb::operation::scan::ScanOutput;

/// The read units that all scans of this process have consumed, as the bits of an `f64`.
static CONSUMED: AtomicU64 = AtomicU64::new(0);

/// An SDK interceptor that adds up the capacity that DynamoDB bills for scans. The number of records is no measure of
/// that, because a scan also reads histories and the items of other programs, which are much larger.
#[derive(Debug)]
pub(super) struct ScanCapacityMeter;

impl Intercept for ScanCapacityMeter {
    fn name(&self) -> &'static str {
        "dynamo-elector scan meter"
    }

    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let page = context.output_or_error().ok().and_then(|output| output.downcast_ref::<ScanOutput>());
        if let Some(units) = page.and_then(|page| page.consumed_capacity()?.capacity_units()) {
            let add = |sum| Some((f64::from_bits(sum) + units).to_bits());
            _ = CONSUMED.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        }
        Ok(())
    }
}

/// The read capacity units that all scans of this process have consumed so far.
pub(crate) fn consumed() -> f64 {
    f64::from_bits(CONSUMED.load(Ordering::Relaxed))
}

//! Conditional writes to the lock record.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::operation::delete_item::DeleteItemError;
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use aws_sdk_dynamodb::types::{
    AttributeValue, ReturnConsumedCapacity, ReturnValue, ReturnValuesOnConditionCheckFailure,
};

use super::client::Store;
use super::format::attribute::Item;
use super::format::expression::Expression;
use super::format::fields::{RecordFields, Written};
use super::format::key::Key;
use super::transport::operation::{Op, op_of};
use super::transport::permits::Permit;
use super::transport::refused_writes::{no_retry_after_refusal, was_never_applied};
use super::transport::response_check::{invalid_response, shows_write};
use super::transport::sdk_errors::CatchPanic;
use crate::error::Error;
use crate::protocol::{Urgency, Write, WriteKind};

/// Which attributes DynamoDB returns after it has applied an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReturnedAttributes {
    /// The whole item.
    All,
    /// Only the attributes that the update has set.
    Updated,
}

/// DynamoDB's response to a conditional update, before the item is decoded.
pub(super) enum UpdateOutcome {
    /// The update was applied. Contains the [`ReturnedAttributes`], with their new values.
    Applied(Option<Item>),
    /// The condition did not hold. Contains the stored item, or `None` if there is no item.
    Refused(Option<Item>),
}

impl Store {
    /// Sends a claim, a renewal or a release, in several attempts if necessary.
    ///
    /// All attempts send the same request. The condition also accepts the write's own version, so that an attempt
    /// succeeds after an earlier attempt was applied (R3).
    pub(crate) async fn write(
        &self,
        permit: Permit,
        key: &Key,
        write: &Write,
        fields: &RecordFields,
    ) -> Result<Written, Error> {
        let op = op_of(write.kind, fields);
        let attempt = |client: Client| async move {
            let expression = Expression::of(write, fields, &self.schema.partition_key);
            if op == Op::DeleteItem {
                return self.delete_record(&client, key, expression).await;
            }

            let returned = match write.kind {
                WriteKind::Claim { .. } => ReturnedAttributes::All,
                WriteKind::Renew | WriteKind::Release => ReturnedAttributes::Updated,
            };
            self.update_record(&client, key, expression, returned).await
        };

        self.attempts.send(op, permit, attempt).await
    }

    /// Sends an operator's write, in several attempts if necessary. Whether the write is applied or refused, the result
    /// contains the current record.
    pub(super) async fn admin_write(
        &self,
        key: &Key,
        build_expression: impl Fn() -> Expression + Send + Sync,
    ) -> Result<Written, Error> {
        let attempt = |client: Client| {
            let expression = build_expression();
            async move { self.update_record(&client, key, expression, ReturnedAttributes::All).await }
        };

        let permit = self.permit(Urgency::Normal).await?;
        self.attempts.send(Op::UpdateItem, permit, attempt).await
    }

    /// Sends one conditional update of a lock record, and decodes the record if the response contains all of it.
    async fn update_record(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        returned: ReturnedAttributes,
    ) -> Result<Written, Error> {
        let outcome = self.update_item(client, key, expression, returned).await?;

        Ok(match outcome {
            UpdateOutcome::Applied(item) => match returned {
                ReturnedAttributes::All => Written::Applied(Some(self.decode(item.as_ref(), key))),
                ReturnedAttributes::Updated => Written::Applied(None),
            },
            UpdateOutcome::Refused(item) => Written::Refused(self.decode(item.as_ref(), key)),
        })
    }

    pub(super) fn update_request(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        returned: ReturnedAttributes,
    ) -> UpdateItemFluentBuilder {
        // DynamoDB refuses an empty map of values.
        let values = if expression.values.is_empty() { None } else { Some(expression.values) };

        // R5: every update asks for attributes, because they prove that it was applied. They use no capacity.
        let return_values = match returned {
            ReturnedAttributes::All => ReturnValue::AllNew,
            ReturnedAttributes::Updated => ReturnValue::UpdatedNew,
        };

        client
            .update_item()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .update_expression(expression.update)
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.attribute_names))
            .set_expression_attribute_values(values)
            .return_values(return_values)
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total)
    }

    /// Sends one conditional update of any item. A successful response without proof of the write is an error (R5).
    pub(super) async fn update_item(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        returned: ReturnedAttributes,
    ) -> Result<UpdateOutcome, Error> {
        let is_claim = expression.is_claim;
        let new_version = expression.values.get(":version").cloned();
        let request = self.update_request(client, key, expression, returned);

        let result = if is_claim {
            // R13: the SDK must not retry a refused claim, so that candidates do not use up the table's capacity.
            CatchPanic::new(request.customize().config_override(no_retry_after_refusal()).send()).await
        } else {
            CatchPanic::new(request.send()).await
        };

        match result {
            Ok(output) if !shows_write(output.attributes(), new_version.as_ref()) => {
                Err(invalid_response(Op::UpdateItem, &self.schema.table))
            }
            Ok(output) => {
                self.record_capacity(Op::UpdateItem, output.consumed_capacity());
                Ok(UpdateOutcome::Applied(output.attributes))
            }
            Err(error) => match error.as_service_error() {
                Some(UpdateItemError::ConditionalCheckFailedException(failed)) => {
                    (self.meter)(Op::UpdateItem, refusal_units(failed.item()));
                    Ok(UpdateOutcome::Refused(failed.item().cloned()))
                }
                _ => {
                    let was_never_applied = was_never_applied(&error);
                    let error = self.request_error(Op::UpdateItem, error);
                    if was_never_applied { Err(error.never_applied()) } else { Err(error) }
                }
            },
        }
    }

    /// Sends one conditional deletion of a lock record, which is the release of a lock with `delete_on_release`.
    async fn delete_record(&self, client: &Client, key: &Key, expression: Expression) -> Result<Written, Error> {
        // R5: the deleted item in the response proves the deletion. But if the condition also accepts an absent record,
        // a valid response may have no item.
        let must_return_item = !expression.condition.contains("attribute_not_exists");

        let request = client
            .delete_item()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.attribute_names))
            .set_expression_attribute_values(Some(expression.values))
            .return_values(ReturnValue::AllOld)
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);

        match CatchPanic::new(request.send()).await {
            Ok(output) if must_return_item && output.attributes().is_none() => {
                Err(invalid_response(Op::DeleteItem, &self.schema.table))
            }
            Ok(output) => {
                self.record_capacity(Op::DeleteItem, output.consumed_capacity());
                Ok(Written::Applied(None))
            }
            Err(error) => match error.as_service_error() {
                Some(DeleteItemError::ConditionalCheckFailedException(failed)) => {
                    (self.meter)(Op::DeleteItem, refusal_units(failed.item()));
                    Ok(Written::Refused(self.decode(failed.item(), key)))
                }
                _ => Err(self.request_error(Op::DeleteItem, error)),
            },
        }
    }
}

/// Estimates the capacity that a refused write has used, because the response does not report it. DynamoDB charges one
/// unit per KB of the stored item.
fn refusal_units(item: Option<&Item>) -> f64 {
    let units = item.map_or(0, item_bytes).div_ceil(1_024).max(1);
    u32::try_from(units).map_or(f64::MAX, f64::from)
}

/// Approximates the size of an item as DynamoDB calculates it for capacity units.
fn item_bytes(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value_bytes(value)).sum()
}

fn value_bytes(value: &AttributeValue) -> usize {
    match value {
        AttributeValue::S(text) => text.len(),
        AttributeValue::N(digits) => digits.len() / 2 + 1,
        AttributeValue::B(bytes) => bytes.as_ref().len(),
        AttributeValue::Ss(texts) | AttributeValue::Ns(texts) => texts.iter().map(String::len).sum(),
        AttributeValue::Bs(all) => all.iter().map(|bytes| bytes.as_ref().len()).sum(),
        AttributeValue::L(values) => 3 + values.iter().map(|value| 1 + value_bytes(value)).sum::<usize>(),
        AttributeValue::M(item) => 3 + item.len() + item_bytes(item),
        _ => 1,
    }
}

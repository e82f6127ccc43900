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
use super::transport::response_check::{invalid_response, shows_write};
use super::transport::sdk_errors::{CatchPanic, is_refusal, no_retry_after_refusal};
use crate::error::Error;
use crate::protocol::{Urgency, Write, WriteKind};

impl Store {
    /// Sends a write of the protocol, in several attempts if necessary.
    ///
    /// All attempts are the same write. Its condition also names its own version, so that an attempt succeeds after an
    /// earlier one was applied (R3).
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
                self.delete(&client, key, expression).await
            } else {
                self.update(&client, key, expression, matches!(write.kind, WriteKind::Claim { .. })).await
            }
        };
        self.attempts.send(op, permit, attempt).await
    }

    /// Sends an operator's write, in several attempts if necessary. Returns the record as it is then.
    pub(super) async fn admin_write(
        &self,
        key: &Key,
        make: impl Fn() -> Expression + Send + Sync,
    ) -> Result<Written, Error> {
        let attempt = |client: Client| {
            let expression = make();
            async move { self.update(&client, key, expression, true).await }
        };
        self.attempts.send(Op::UpdateItem, self.permit(Urgency::Normal).await?, attempt).await
    }

    async fn update(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        return_item: bool,
    ) -> Result<Written, Error> {
        Ok(match self.update_item(client, key, expression, return_item).await? {
            Ok(new) => Written::Applied(return_item.then(|| self.decode(new.as_ref(), key))),
            Err(old) => Written::Refused(self.decode(old.as_ref(), key)),
        })
    }

    pub(super) fn update_request(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        return_item: bool,
    ) -> UpdateItemFluentBuilder {
        client
            .update_item()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .update_expression(expression.update)
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.names))
            // DynamoDB refuses an empty map.
            .set_expression_attribute_values((!expression.values.is_empty()).then_some(expression.values))
            // R5: the returned values prove that the write was applied. They use no capacity.
            .return_values(if return_item { ReturnValue::AllNew } else { ReturnValue::UpdatedNew })
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total)
    }

    /// Sends one conditional update. `Ok` has the new attributes, all of them with `return_item`. `Err` has the item
    /// that did not satisfy the condition.
    pub(super) async fn update_item(
        &self,
        client: &Client,
        key: &Key,
        expression: Expression,
        return_item: bool,
    ) -> Result<Result<Option<Item>, Option<Item>>, Error> {
        let is_claim = expression.is_claim;
        let version = expression.values.get(":version").cloned();
        let request = self.update_request(client, key, expression, return_item);
        let result = if is_claim {
            // R13: the SDK does not retry a refused claim, so that candidates do not use up the table's capacity.
            CatchPanic::new(request.customize().config_override(no_retry_after_refusal()).send()).await
        } else {
            CatchPanic::new(request.send()).await
        };
        match result {
            Ok(output) if !shows_write(output.attributes(), version.as_ref()) => {
                Err(invalid_response(Op::UpdateItem, &self.schema.table))
            }
            Ok(output) => {
                self.record_capacity(Op::UpdateItem, output.consumed_capacity());
                Ok(Ok(output.attributes))
            }
            Err(error) => match error.as_service_error() {
                Some(UpdateItemError::ConditionalCheckFailedException(failed)) => {
                    (self.meter)(Op::UpdateItem, refusal_units(failed.item()));
                    Ok(Err(failed.item().cloned()))
                }
                _ => {
                    let never_applied = is_refusal(&error);
                    let error = self.request_error(Op::UpdateItem, error);
                    Err(if never_applied { error.never_applied() } else { error })
                }
            },
        }
    }

    async fn delete(&self, client: &Client, key: &Key, expression: Expression) -> Result<Written, Error> {
        // If the condition also accepts an absent record, the response may show no item.
        let must_return_item = !expression.condition.contains("attribute_not_exists");
        let request = client
            .delete_item()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.names))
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

/// A refused write uses a unit for each KB of the item that refused it, which the response does not report.
fn refusal_units(item: Option<&Item>) -> f64 {
    let units = item.map_or(0, item_bytes).div_ceil(1_024).max(1);
    u32::try_from(units).map_or(f64::MAX, f64::from)
}

/// About the size by which DynamoDB charges.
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

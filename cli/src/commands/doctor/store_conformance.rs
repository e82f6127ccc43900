//! The step of the self-test that checks whether the store answers writes and reads as DynamoDB does.
//!
//! The step sends plain requests to the scratch item. A test election would not reveal these differences, because they
//! only matter when a response is lost or a fencing token gains a digit.

use std::collections::HashMap;

use dynamo_elector::aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use dynamo_elector::aws_sdk_dynamodb::types::{AttributeValue, ReturnValue, ReturnValuesOnConditionCheckFailure};

use crate::connect::StoreOptions;

type DynamoDbItem = HashMap<String, AttributeValue>;

/// The checks are repeated, because a store whose reads lag behind its writes may pass one round by luck.
const ROUNDS: usize = 5;

/// Describes the first way in which the store behaves differently from DynamoDB. The item at `key` must exist.
pub(super) async fn first_difference(store: &StoreOptions, key: &str) -> anyhow::Result<Option<&'static str>> {
    for _ in 0..ROUNDS {
        if let Some(difference) = round(store, key).await? {
            return Ok(Some(difference));
        }
    }
    Ok(None)
}

async fn round(store: &StoreOptions, key: &str) -> anyhow::Result<Option<&'static str>> {
    let client = store.backend().await?.client();
    let update = store.update(key).await?;
    let read = client.get_item().table_name(&store.table).set_key(update.get_key().clone()).consistent_read(true);
    let first = random_version();
    let second = random_version();

    // A write must return the whole item, because claims and checkpoints read the rest of the record from the response.
    let set = update
        .clone()
        .update_expression("SET selfTestVersion = :first, selfTestMark = :first, selfTestNumber = :nine")
        .expression_attribute_values(":first", first.clone())
        .expression_attribute_values(":nine", AttributeValue::N("9".to_owned()))
        .return_values(ReturnValue::AllNew)
        .send()
        .await?;

    // Like a heartbeat, this write accepts any of four versions (R3). It also removes an attribute, as a claim does
    // with the flag that marks a record as released.
    let renew = update
        .clone()
        .update_expression("SET selfTestVersion = :second REMOVE selfTestMark")
        .condition_expression("selfTestVersion IN (:second, :a, :b, :first)")
        .expression_attribute_values(":first", first.clone())
        .expression_attribute_values(":second", second.clone())
        .expression_attribute_values(":a", AttributeValue::S("a".to_owned()))
        .expression_attribute_values(":b", AttributeValue::S("b".to_owned()));
    let is_renewed = match renew.send().await {
        Ok(_) => true,
        Err(error) if error.as_service_error().is_some_and(UpdateItemError::is_conditional_check_failed_exception) => {
            false
        }
        Err(error) => return Err(error.into()),
    };
    let after_write = read.clone().send().await?;

    // The store must refuse this write. A store that compares numbers as strings would find "9" >= "10" and apply it.
    // The refusal must return the item, because a holder learns from that item who has the lease (R4).
    let stale = update
        .update_expression("REMOVE selfTestVersion")
        .condition_expression("selfTestNumber >= :ten")
        .expression_attribute_values(":ten", AttributeValue::N("10".to_owned()))
        .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld);
    let refusal = match stale.send().await {
        Ok(_) => None,
        Err(error) => match error.into_service_error() {
            UpdateItemError::ConditionalCheckFailedException(refusal) => Some(refusal),
            error => return Err(error.into()),
        },
    };
    let after_refusal = read.send().await?;

    let returns_whole_item = has_version(set.attributes(), &first) && has_attribute(set.attributes(), "ownerName");
    let refusal_returns_item = refusal.as_ref().is_some_and(|refusal| has_version(refusal.item(), &second));
    let properties = [
        (returns_whole_item, "a write with ALL_NEW does not return the whole item"),
        (is_renewed, "a condition with four versions does not accept the last of them"),
        (has_version(after_write.item(), &second), "a strongly consistent read does not show the last write"),
        (!has_attribute(after_write.item(), "selfTestMark"), "a write does not remove an attribute"),
        (has_attribute(after_write.item(), "selfTestNumber"), "a write drops attributes that it does not name"),
        (refusal.is_some(), "a condition does not compare fencing tokens as numbers"),
        (refusal_returns_item, "a refused write does not return the item"),
        (has_version(after_refusal.item(), &second), "a refused write has changed the item"),
    ];
    let violated = properties.into_iter().find(|(holds, _)| !holds);
    Ok(violated.map(|(_, difference)| difference))
}

fn random_version() -> AttributeValue {
    AttributeValue::S(uuid::Uuid::new_v4().to_string())
}

fn has_attribute(item: Option<&DynamoDbItem>, name: &str) -> bool {
    item.is_some_and(|item| item.contains_key(name))
}

fn has_version(item: Option<&DynamoDbItem>, version: &AttributeValue) -> bool {
    item.and_then(|item| item.get("selfTestVersion")) == Some(version)
}

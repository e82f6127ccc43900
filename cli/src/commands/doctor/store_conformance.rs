//! The step of the self-test that checks what writes and reads return, with plain requests to the scratch item.
//!
//! An election on a store that gets one of these wrong looks sound until a response is lost or a token gains a digit.

use std::collections::HashMap;

use dynamo_elector::aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use dynamo_elector::aws_sdk_dynamodb::types::{AttributeValue, ReturnValue, ReturnValuesOnConditionCheckFailure};

use crate::connect::StoreOptions;

type DynamoDbItem = HashMap<String, AttributeValue>;

/// A store whose reads lag behind its writes may be lucky once.
const ROUNDS: usize = 5;

/// The first thing that the store does not do as DynamoDB does. The item must exist.
pub(super) async fn first_difference(store: &StoreOptions, key: &str) -> anyhow::Result<Option<&'static str>> {
    for _ in 0..ROUNDS {
        if let Some(difference) = round(store, key).await? {
            return Ok(Some(difference));
        }
    }
    Ok(None)
}

async fn round(store: &StoreOptions, key: &str) -> anyhow::Result<Option<&'static str>> {
    let (client, update) = (store.backend().await?.client(), store.update(key).await?);
    let read = client.get_item().table_name(&store.table).set_key(update.get_key().clone()).consistent_read(true);
    let [first, second] = [(); 2].map(|()| AttributeValue::S(uuid::Uuid::new_v4().to_string()));
    let number = |digits: &str| AttributeValue::N(digits.to_owned());
    let has = |item: Option<&DynamoDbItem>, name: &str| item.is_some_and(|item| item.contains_key(name));
    let shows =
        |item: Option<&DynamoDbItem>, version| item.and_then(|item| item.get("selfTestVersion")) == Some(version);

    // Claims and checkpoints read the rest of the record from the response.
    let set =
        update.clone().update_expression("SET selfTestVersion = :first, selfTestMark = :first, selfTestNumber = :nine");
    let set =
        set.expression_attribute_values(":first", first.clone()).expression_attribute_values(":nine", number("9"));
    let set = set.return_values(ReturnValue::AllNew).send().await?;
    // R3: a condition names up to four versions. A claim removes the mark of the release.
    let renew = update.clone().update_expression("SET selfTestVersion = :second REMOVE selfTestMark");
    let renew = renew.condition_expression("selfTestVersion IN (:second, :a, :b, :first)");
    let other = |text: &str| AttributeValue::S(text.to_owned());
    let values = [(":first", first.clone()), (":second", second.clone()), (":a", other("a")), (":b", other("b"))];
    let renew = values.into_iter().fold(renew, |renew, (name, value)| renew.expression_attribute_values(name, value));
    let is_renewed = match renew.send().await {
        Err(error) if error.as_service_error().is_some_and(UpdateItemError::is_conditional_check_failed_exception) => {
            false
        }
        renewed => renewed.map(|_| true)?,
    };
    let after_write = read.clone().send().await?;
    // As texts, 9 would be larger than 10. R4: the holder learns from the refusal who has the lease.
    let stale = update.update_expression("REMOVE selfTestVersion").condition_expression("selfTestNumber >= :ten");
    let stale = stale.expression_attribute_values(":ten", number("10"));
    let refusal = match stale
        .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
        .send()
        .await
    {
        Ok(_) => None,
        Err(error) => match error.into_service_error() {
            UpdateItemError::ConditionalCheckFailedException(refusal) => Some(refusal),
            error => return Err(error.into()),
        },
    };
    let after_refusal = read.send().await?;

    let properties = [
        (
            shows(set.attributes(), &first) && has(set.attributes(), "ownerName"),
            "a write with ALL_NEW does not return the whole item",
        ),
        (is_renewed, "a condition with four versions does not accept the last of them"),
        (shows(after_write.item(), &second), "a strongly consistent read does not show the last write"),
        (!has(after_write.item(), "selfTestMark"), "a write does not remove an attribute"),
        (has(after_write.item(), "selfTestNumber"), "a write drops attributes that it does not name"),
        (refusal.is_some(), "a condition does not compare fencing tokens as numbers"),
        (
            refusal.as_ref().is_some_and(|refusal| shows(refusal.item(), &second)),
            "a refused write does not return the item",
        ),
        (shows(after_refusal.item(), &second), "a refused write has changed the item"),
    ];
    Ok(properties.into_iter().find_map(|(holds, difference)| (!holds).then_some(difference)))
}

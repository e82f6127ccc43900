//! A table of an engine, and requests with the parameters that this crate sends.

use std::collections::HashMap;

use aws_sdk_dynamodb::operation::delete_item::DeleteItemError;
use aws_sdk_dynamodb::operation::delete_item::builders::DeleteItemFluentBuilder;
use aws_sdk_dynamodb::operation::get_item::builders::GetItemFluentBuilder;
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::{
    AttributeValue, ReturnConsumedCapacity, ReturnValue, ReturnValuesOnConditionCheckFailure,
};

use super::engine::Engine;

pub(super) type Item = HashMap<String, AttributeValue>;

/// The placeholders of `src/store/format/expression.rs`, and the attributes that they stand for.
const NAMES: [(&str, &str); 11] = [
    ("#key", "key"),
    ("#version", "recordVersionNumber"),
    ("#stamp", "stampedVersion"),
    ("#owner", "ownerName"),
    ("#acquired", "acquiredAt"),
    ("#token", "fencingToken"),
    ("#released", "isReleased"),
    ("#lease", "leaseDuration"),
    ("#heartbeat", "heartbeatMillis"),
    ("#data", "data"),
    ("#more0", "team"),
];

pub(super) fn s(text: &str) -> AttributeValue {
    AttributeValue::S(text.into())
}

pub(super) fn n(number: impl ToString) -> AttributeValue {
    AttributeValue::N(number.to_string())
}

pub(super) fn b(bytes: &[u8]) -> AttributeValue {
    AttributeValue::B(Blob::new(bytes))
}

pub(super) fn item(attributes: &[(&str, AttributeValue)]) -> Item {
    attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
}

/// DynamoDB's response to a conditional write.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum WriteResult {
    /// With the attributes that it returned.
    Applied(Option<Item>),
    /// With the existing item that it returned.
    Refused(Option<Item>),
}

impl WriteResult {
    pub(super) fn applied(&self) -> bool {
        matches!(self, Self::Applied(_))
    }
}

/// A conditional write with the parameters of `Store::write_item`. A refusal returns the existing item.
pub(super) struct Change<'a> {
    pub(super) update: &'a str,
    pub(super) condition: &'a str,
    pub(super) values: Vec<(&'a str, AttributeValue)>,
}

impl Change<'_> {
    fn names(&self) -> Option<HashMap<String, String>> {
        let used = |placeholder: &str| {
            let text = format!("{} {}", self.update, self.condition);
            text.split(|c: char| !(c == '#' || c.is_ascii_alphanumeric())).any(|word| word == placeholder)
        };
        let names = NAMES.iter().filter(|(placeholder, _)| used(placeholder));
        Some(names.map(|(placeholder, name)| ((*placeholder).to_owned(), (*name).to_owned())).collect())
    }

    fn values(&self) -> Option<Item> {
        Some(item(&self.values))
    }
}

pub(super) struct Table<'a> {
    pub(super) engine: &'a Engine,
    pub(super) name: String,
}

impl Engine {
    /// A table as this crate creates it, with the partition key `key`.
    pub(super) async fn table(&self) -> Table<'_> {
        let name = self.table_name("locks");
        self.builder(&name).table().unwrap().ensure(&dynamo_elector::TableOptions::on_demand()).await.unwrap();
        Table { engine: self, name }
    }

    /// The same with the sort key `part`.
    pub(super) async fn sorted_table(&self) -> Table<'_> {
        let name = self.table_name("parts");
        let builder = self.builder(&name).sort_key_name("part");
        builder.table().unwrap().ensure(&dynamo_elector::TableOptions::on_demand()).await.unwrap();
        Table { engine: self, name }
    }
}

impl Table<'_> {
    /// Stores a whole item and replaces an existing one, as third-party clients do.
    pub(super) async fn put(&self, attributes: &[(&str, AttributeValue)]) {
        let put = self.engine.client.put_item().table_name(&self.name).set_item(Some(item(attributes)));
        put.send().await.unwrap();
    }

    pub(super) fn get(&self, key: &[(&str, AttributeValue)]) -> GetItemFluentBuilder {
        let get = self.engine.client.get_item().table_name(&self.name).set_key(Some(item(key)));
        get.return_consumed_capacity(ReturnConsumedCapacity::Total)
    }

    /// The item under `key`, read with strong consistency.
    pub(super) async fn read(&self, key: &str) -> Option<Item> {
        self.get(&[("key", s(key))]).consistent_read(true).send().await.unwrap().item
    }

    pub(super) fn update(&self, key: &str, change: &Change<'_>) -> UpdateItemFluentBuilder {
        let update = self.engine.client.update_item().table_name(&self.name).key("key", s(key));
        update
            .update_expression(change.update)
            .condition_expression(change.condition)
            .set_expression_attribute_names(change.names())
            .set_expression_attribute_values(change.values())
            .return_values(ReturnValue::AllNew)
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total)
    }

    pub(super) fn delete(&self, key: &str, change: &Change<'_>) -> DeleteItemFluentBuilder {
        let delete = self.engine.client.delete_item().table_name(&self.name).key("key", s(key));
        delete
            .condition_expression(change.condition)
            .set_expression_attribute_names(change.names())
            .set_expression_attribute_values(change.values())
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total)
    }

    pub(super) async fn apply(&self, key: &str, change: &Change<'_>) -> WriteResult {
        write_result(self.update(key, change)).await
    }

    pub(super) async fn apply_delete(&self, key: &str, change: &Change<'_>) -> WriteResult {
        match self.delete(key, change).send().await {
            Ok(output) => WriteResult::Applied(output.attributes),
            Err(error) => match error.as_service_error() {
                Some(DeleteItemError::ConditionalCheckFailedException(failed)) => {
                    WriteResult::Refused(failed.item().cloned())
                }
                _ => panic!("{error:?}"),
            },
        }
    }
}

pub(super) async fn write_result(update: UpdateItemFluentBuilder) -> WriteResult {
    match update.send().await {
        Ok(output) => WriteResult::Applied(output.attributes),
        Err(error) => match error.as_service_error() {
            Some(UpdateItemError::ConditionalCheckFailedException(failed)) => {
                WriteResult::Refused(failed.item().cloned())
            }
            _ => panic!("{error:?}"),
        },
    }
}

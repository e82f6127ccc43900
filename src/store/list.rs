//! Listings: one page of a Scan, or of a Query for one partition key.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::{AttributeValue, ReturnConsumedCapacity};

use super::client::Store;
use super::format::attribute::{self, Item};
use super::format::key::{Key, is_fence};
use super::format::record::{StoredItem, key_of};
use super::transport::operation::Op;
use super::transport::response_check::invalid_response;
use super::transport::sdk_errors::CatchPanic;
use crate::error::Error;
use crate::protocol::Urgency;

/// The most items in a page. A larger page would take long enough to decode that it delays renewals, and smaller pages
/// would need more requests.
const PAGE_SIZE: i32 = 250;

/// One page of a listing.
#[derive(Debug)]
pub(crate) struct Page {
    /// The items of the page, except for fence records, histories and items whose key is not text, which are not locks.
    pub(crate) found: Vec<(Key, StoredItem)>,
    /// Where the next page starts. `None` if this is the last page.
    pub(crate) next: Option<Item>,
}

impl Store {
    /// Reads the page that begins at `start`, of the whole table or of one partition key. Strongly consistent.
    pub(crate) async fn page(&self, partition: Option<&str>, start: Option<Item>) -> Result<Page, Error> {
        let (items, next) = match partition {
            None => self.scan(start).await?,
            Some(partition) => self.query(partition, start).await?,
        };

        let found = items.iter().filter_map(|item| self.decode_listed(item)).collect();
        let next = next.filter(|next| !next.is_empty());
        Ok(Page { found, next })
    }

    /// Decodes an item of a page. Returns `None` for an item that listings leave out.
    fn decode_listed(&self, item: &Item) -> Option<(Key, StoredItem)> {
        // A history looks like a released lock. If another client has acquired that record, it is listed as a lock.
        if item.contains_key(attribute::TERMS) && item.contains_key(attribute::RELEASED) {
            return None;
        }

        let key = key_of(item, &self.schema)?;
        if is_fence(key.partition()) {
            return None;
        }

        let found = self.decode(Some(item), &key);
        Some((key, found))
    }

    async fn scan(&self, start: Option<Item>) -> Result<(Vec<Item>, Option<Item>), Error> {
        let table = &self.schema.table;
        let attempt = |client: Client| {
            let request = client
                .scan()
                .table_name(table)
                .consistent_read(true)
                .limit(PAGE_SIZE)
                .set_exclusive_start_key(start.clone())
                .return_consumed_capacity(ReturnConsumedCapacity::Total);
            async move { CatchPanic::new(request.send()).await.map_err(|error| self.request_error(Op::Scan, error)) }
        };

        let permit = self.permit(Urgency::Normal).await?;
        let output = self.attempts.send(Op::Scan, permit, attempt).await?;
        self.record_capacity(Op::Scan, output.consumed_capacity());

        let items = self.require_items(Op::Scan, output.items)?;
        Ok((items, output.last_evaluated_key))
    }

    async fn query(&self, partition: &str, start: Option<Item>) -> Result<(Vec<Item>, Option<Item>), Error> {
        let table = &self.schema.table;
        let attempt = |client: Client| {
            let request = client
                .query()
                .table_name(table)
                .key_condition_expression("#key = :key")
                .expression_attribute_names("#key", self.schema.partition_key.clone())
                .expression_attribute_values(":key", AttributeValue::S(partition.to_owned()))
                .consistent_read(true)
                .limit(PAGE_SIZE)
                .set_exclusive_start_key(start.clone())
                .return_consumed_capacity(ReturnConsumedCapacity::Total);
            async move { CatchPanic::new(request.send()).await.map_err(|error| self.request_error(Op::Query, error)) }
        };

        let permit = self.permit(Urgency::Normal).await?;
        let output = self.attempts.send(Op::Query, permit, attempt).await?;
        self.record_capacity(Op::Query, output.consumed_capacity());

        let items = self.require_items(Op::Query, output.items)?;
        Ok((items, output.last_evaluated_key))
    }

    /// Rejects a response without a list of items, because DynamoDB sends a list even for an empty page.
    fn require_items(&self, op: Op, items: Option<Vec<Item>>) -> Result<Vec<Item>, Error> {
        items.ok_or_else(|| invalid_response(op, &self.schema.table))
    }
}

//! The fence record beside a lock's record, which holds the last fencing token that was sealed.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::builders::ConditionCheckBuilder;
use aws_sdk_dynamodb::types::{AttributeValue, ConditionCheck};

use crate::error::Error;
use crate::protocol::{SealOutcome, Urgency, Version};
use crate::store::client::Store;
use crate::store::format::attribute::{self, Item};
use crate::store::format::expression::Expression;
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::format::record::{Malformed, StoredItem, token};
use crate::store::transport::operation::Op;

/// One seal: the token that it writes, and the token that it replaces.
#[derive(Debug)]
pub(crate) struct Seal<'a> {
    pub(crate) fencing_token: u64,
    /// The token that the fence record had when it was read, if any.
    pub(crate) seen: Option<u64>,
    pub(crate) version: &'a Version,
    pub(crate) owner: &'a str,
    pub(crate) lease_format: LeaseFormat,
}

impl Expression {
    /// Replaces the token that was seen in the fence record by a larger one, and no other token (R6).
    ///
    /// So a late seal fails once the token of a newer term is there, even if its own token is larger. The version
    /// identifies our own seal when its answer was lost.
    pub(super) fn seal(seal: &Seal<'_>) -> Self {
        let mut this = Self::new();
        this.token(seal.fencing_token);
        this.version(seal.version);
        this.like_released_lock(seal.owner, seal.lease_format);
        let unchanged = match seal.seen {
            Some(seen) => {
                this.values.insert(":seen".into(), AttributeValue::N(seen.to_string()));
                "#token = :seen"
            }
            None => "attribute_not_exists(#token)",
        };
        this.condition = format!("{unchanged} OR #version = :version");
        this.finish();
        this
    }

    /// An operator's repair: replaces the value that was seen, whether or not it is a readable token.
    pub(in crate::store) fn repair_fence(seal: &Seal<'_>, seen: Option<&AttributeValue>) -> Self {
        let mut this = Self::seal(seal);
        if let Some(seen) = seen {
            this.values.insert(":seen".into(), seen.clone());
            this.condition = "#token = :seen OR #version = :version".into();
        }
        this
    }

    /// A condition that holds while `token` is the last sealed token.
    fn is_sealed(token: u64) -> Self {
        let mut this = Self::new();
        this.name("#token", attribute::TOKEN);
        this.values.insert(":token".into(), AttributeValue::N(token.to_string()));
        this.condition = "#token = :token".into();
        this
    }
}

impl Store {
    /// Reads the last token that was sealed for `key`. `None` if there is none.
    pub(crate) async fn sealed_token(&self, key: &Key) -> Result<Option<u64>, Error> {
        let fence = key.fence();
        let request = |client: &_| {
            let read = self.get_request(client, &fence).consistent_read(true).projection_expression("#token");
            read.expression_attribute_names("#token", attribute::TOKEN)
        };
        self.get_item(request, Urgency::Normal).await?.map_or(Ok(None), |item| sealed(&item, key))
    }

    /// Writes the token of a term into the fence record of `key`.
    pub(crate) async fn seal(&self, urgency: Urgency, key: &Key, seal: &Seal<'_>) -> Result<SealOutcome, Error> {
        let (permit, fence) = (self.permit(urgency).await?, key.fence());
        let attempt = |client: Client| {
            let (expression, fence) = (Expression::seal(seal), &fence);
            async move { self.update_item(&client, fence, expression, false).await }
        };
        match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            Ok(_) => Ok(SealOutcome::Done),
            Err(old) => Ok(SealOutcome::Found(old.as_ref().map_or(Ok(None), |item| sealed(item, key))?)),
        }
    }

    /// A check for a user's transaction. It holds while `token` is the last token that was sealed for `key`.
    pub(crate) fn fence_check(&self, key: &Key, token: u64) -> ConditionCheckBuilder {
        self.token_check(&key.fence(), token)
    }

    /// A check that holds while the record under `key` has this token.
    pub(crate) fn token_check(&self, key: &Key, token: u64) -> ConditionCheckBuilder {
        let expression = Expression::is_sealed(token);
        ConditionCheck::builder()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.names))
            .set_expression_attribute_values(Some(expression.values))
    }
}

/// The token in the fence record of `key`.
fn sealed(item: &Item, key: &Key) -> Result<Option<u64>, Error> {
    let damaged = |what: Malformed| StoredItem::Malformed(what).obstacle(&key.fence());
    token(item).or_else(|what| damaged(what).map_or(Ok(None), Err))
}

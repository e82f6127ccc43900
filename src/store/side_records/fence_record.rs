//! The fence record, a side record that holds a lock's latest fencing token for users' transactions to check. A *seal*
//! is the write by which a new holder stores its fencing token there.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::builders::ConditionCheckBuilder;
use aws_sdk_dynamodb::types::{AttributeValue, ConditionCheck};

use crate::error::Error;
use crate::protocol::{SealOutcome, Urgency, Version};
use crate::store::client::Store;
use crate::store::format::attribute::{self, Item};
use crate::store::format::expression::{Expression, number};
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::format::record::fencing_token;
use crate::store::transport::operation::Op;
use crate::store::write::{ReturnedAttributes, UpdateOutcome};

/// The values of one seal.
#[derive(Debug)]
pub(crate) struct Seal<'a> {
    pub(crate) fencing_token: u64,
    /// The fencing token that the fence record had when it was read, and that the seal replaces.
    pub(crate) seen: Option<u64>,
    pub(crate) version: &'a Version,
    pub(crate) owner: &'a str,
    pub(crate) lease_format: LeaseFormat,
}

impl Expression {
    /// Stores the seal's fencing token, on the condition that the fence record still has the fencing token that was
    /// read (R6). So a late seal fails once a newer term has sealed, even if the late seal's fencing token is larger.
    ///
    /// The condition also accepts the seal's own version, so that the seal can be repeated after a lost response.
    pub(super) fn seal(seal: &Seal<'_>) -> Self {
        let mut expression = Self::new();
        expression.set_fencing_token(seal.fencing_token);
        expression.set_version(seal.version);
        expression.set_released_lock_attributes(seal.owner, seal.lease_format);

        let unchanged = match seal.seen {
            Some(seen) => {
                expression.define_value(":seen", number(seen));
                "#token = :seen"
            }
            None => "attribute_not_exists(#token)",
        };
        expression.condition = format!("{unchanged} OR #version = :version");

        expression.finish();
        expression
    }

    /// A seal for an operator's repair, which replaces the value `seen` even if that is not a valid fencing token.
    pub(in crate::store) fn repair_fence(seal: &Seal<'_>, seen: Option<&AttributeValue>) -> Self {
        let mut expression = Self::seal(seal);
        if let Some(seen) = seen {
            expression.define_value(":seen", seen.clone());
            expression.condition = "#token = :seen OR #version = :version".into();
        }
        expression
    }

    /// A condition that holds while the item has this fencing token.
    fn has_fencing_token(fencing_token: u64) -> Self {
        let mut expression = Self::new();
        expression.define_name("#token", attribute::TOKEN);
        expression.define_value(":token", number(fencing_token));
        expression.condition = "#token = :token".into();
        expression
    }
}

impl Store {
    /// Reads the fencing token in the fence record of `key`. `None` if no fencing token was sealed.
    pub(crate) async fn sealed_fencing_token(&self, key: &Key) -> Result<Option<u64>, Error> {
        let fence_key = key.fence();
        let build_request = |client: &_| {
            self.get_request(client, &fence_key)
                .consistent_read(true)
                .projection_expression("#token")
                .expression_attribute_names("#token", attribute::TOKEN)
        };

        let item = self.get_item(build_request, Urgency::Normal).await?;
        decode_sealed(item.as_ref(), key)
    }

    /// Writes the fencing token of a term into the fence record of `key`.
    pub(crate) async fn seal(&self, urgency: Urgency, key: &Key, seal: &Seal<'_>) -> Result<SealOutcome, Error> {
        let permit = self.permit(urgency).await?;
        let fence_key = &key.fence();
        let attempt = |client: Client| {
            let expression = Expression::seal(seal);
            async move { self.update_item(&client, fence_key, expression, ReturnedAttributes::Updated).await }
        };

        match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            UpdateOutcome::Applied(_) => Ok(SealOutcome::Done),
            UpdateOutcome::Refused(item) => decode_sealed(item.as_ref(), key).map(SealOutcome::Found),
        }
    }

    /// A check for a user's transaction, which holds while the fence record of `key` has this fencing token.
    pub(crate) fn fence_check(&self, key: &Key, fencing_token: u64) -> ConditionCheckBuilder {
        self.fencing_token_check(&key.fence(), fencing_token)
    }

    /// A check for a user's transaction, which holds while the record under `key` itself has this fencing token.
    pub(crate) fn fencing_token_check(&self, key: &Key, fencing_token: u64) -> ConditionCheckBuilder {
        let expression = Expression::has_fencing_token(fencing_token);
        ConditionCheck::builder()
            .table_name(&self.schema.table)
            .set_key(Some(self.key_attributes(key)))
            .condition_expression(expression.condition)
            .set_expression_attribute_names(Some(expression.attribute_names))
            .set_expression_attribute_values(Some(expression.values))
    }
}

/// Decodes the fencing token in `item`, which is the fence record of the lock `key`.
fn decode_sealed(item: Option<&Item>, key: &Key) -> Result<Option<u64>, Error> {
    let Some(item) = item else { return Ok(None) };
    fencing_token(item).map_err(|malformed| Error::no_lock_record(&key.fence(), malformed))
}

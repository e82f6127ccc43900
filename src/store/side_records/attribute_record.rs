//! Side records whose content is a few additional attributes, such as the archive of `lock --once`.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::AttributeValue;

use crate::error::{Error, ErrorKind};
use crate::protocol::{Urgency, Version};
use crate::store::client::Store;
use crate::store::format::attribute;
use crate::store::format::expression::{Expression, string};
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::format::record::LockRecord;
use crate::store::transport::operation::Op;
use crate::store::write::{ReturnedAttributes, UpdateOutcome};

/// A conditional write of additional attributes. It leaves the version alone, because a lock may have the same key.
#[derive(Debug)]
#[doc(hidden)]
#[expect(clippy::exhaustive_structs, reason = "only the command line uses it")]
pub struct AttributeWrite {
    /// The record as it was read. If there was none, the write creates a released lock of `owner`.
    pub seen: Option<LockRecord>,
    pub owner: &'static str,
    /// The attribute that gets a new text with each write, and must still be as it was `seen`.
    pub marker: &'static str,
    pub attributes: Vec<(&'static str, AttributeValue)>,
}

impl Expression {
    /// The condition also accepts the write's own `version`, so that the write can be repeated after a lost response.
    fn attribute_record(write: &AttributeWrite, version: &Version) -> Self {
        let mut expression = Self::new();
        expression.set("#marker", write.marker, ":marker", string(version.as_str()));
        for (index, (name, value)) in write.attributes.iter().enumerate() {
            expression.set(&format!("#more{index}"), name, &format!(":more{index}"), value.clone());
        }

        let is_unchanged = match write.seen.as_ref().map(|record| record.attributes().get(write.marker)) {
            None => {
                expression.set_version(version);
                expression.set_released_lock_attributes(write.owner, LeaseFormat::Milliseconds);
                "attribute_not_exists(#version)"
            }
            Some(None) => {
                expression.define_name("#version", attribute::VERSION);
                "attribute_exists(#version) AND attribute_not_exists(#marker)"
            }
            Some(Some(seen_marker)) => {
                expression.define_value(":seen", seen_marker.clone());
                "#marker = :seen"
            }
        };

        expression.condition = format!("{is_unchanged} OR #marker = :marker");
        expression.finish();
        expression
    }
}

impl Store {
    pub(crate) async fn write_attributes(
        &self,
        key: &Key,
        write: &AttributeWrite,
        version: &Version,
    ) -> Result<(), Error> {
        let permit = self.permit(Urgency::Normal).await?;
        let attempt = |client: Client| {
            let expression = Expression::attribute_record(write, version);
            async move { self.update_item(&client, key, expression, ReturnedAttributes::Updated).await }
        };

        match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            UpdateOutcome::Applied(_) => Ok(()),
            UpdateOutcome::Refused(_) => {
                Err(Error::new(ErrorKind::Refused, format!("{key} has changed since it was read")))
            }
        }
    }
}

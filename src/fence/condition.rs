//! Fencing by a condition on the user's own items, added to requests that the user built.

use std::collections::HashMap;

use aws_sdk_dynamodb::operation::put_item::builders::PutItemFluentBuilder;
use aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use aws_sdk_dynamodb::types::AttributeValue;
use aws_sdk_dynamodb::types::builders::{PutBuilder, UpdateBuilder};

use crate::error::{Error, ErrorKind};
use crate::store::{Clauses, TOKEN_ATTRIBUTE, and, and_set, is_balanced};

/// Fences writes to one DynamoDB item: it requires that no newer term has written the item, and stores this term's
/// fencing token in it. Get it from [`Fence::condition`](crate::Fence::condition).
///
/// The condition is `attribute_not_exists(fencingToken) OR fencingToken <= :t`, the change `fencingToken = :t`.
///
/// # Guarantee
///
/// No write of a deposed leader is applied **on items that the newer leader has already written** with this condition.
/// All writers of an item must keep to these rules:
///
/// - They all use the condition, with the same attribute name and the same election. A write without it always passes.
///   A put of the whole item without it removes the token.
/// - The item **is never deleted**, also not by a TTL. The token is deleted with it, and a late put of a deposed leader
///   passes. Mark such items as deleted instead, or delete them in a transaction with
///   [`Fence::condition_check`](crate::Fence::condition_check).
///
/// For the same reason, this condition can't fence a deletion: a successful deletion would remove the fencing token.
///
/// A write that the fence rejects fails with `ConditionalCheckFailedException`, just like a write that your own
/// condition rejects. To distinguish them, request the item (`ReturnValuesOnConditionCheckFailure::AllOld`): a larger
/// fencing token in it means that the term is over. [`send`](Self::send) does that for you. If the item's attribute is
/// not a number, the write is always rejected.
///
/// `BatchWriteItem` has no conditions, so nothing can guard it. Send updates, puts, or transactions.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use dynamo_elector::{Elector, Embedded, LockClient};
/// # let engine = Embedded::in_memory()?;
/// # let locks = LockClient::embedded(&engine, "locks").build().await?;
/// # LockClient::embedded(&engine, "schedule").build().await?;
/// # let leadership = Elector::builder(&locks, "nightly-billing").build()?.campaign().await?;
/// # let client = engine.client();
/// use aws_sdk_dynamodb::types::{AttributeValue, TransactWriteItem, Update};
///
/// let fenced = leadership.fence().condition().attribute("term");
/// let put = client.put_item().table_name("schedule").item("key", AttributeValue::S("next-run".into()));
/// fenced.apply_to(put.condition_expression("attribute_not_exists(done)"))?.send().await?;
///
/// // Parts of a transaction are guarded alike.
/// let update = Update::builder()
///     .table_name("schedule")
///     .key("key", AttributeValue::S("next-run".into()))
///     .update_expression("SET done = :yes")
///     .expression_attribute_values(":yes", AttributeValue::Bool(true));
/// let part = TransactWriteItem::builder().update(fenced.apply_to(update)?.build()?).build();
/// client.transact_write_items().transact_items(part).send().await?;
/// # leadership.resign().await;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a condition guards nothing until it is applied to a write"]
pub struct FenceCondition {
    pub(super) number: u64,
    pub(super) attribute: String,
}

impl FenceCondition {
    pub(super) fn new(number: u64) -> Self {
        Self { number, attribute: TOKEN_ATTRIBUTE.to_owned() }
    }

    /// The attribute of your items that holds the token. Default: `fencingToken`. All writers of an item must use the
    /// same.
    pub fn attribute(self, name: impl Into<String>) -> Self {
        Self { attribute: name.into(), ..self }
    }

    /// Guards a write: extends its condition to `(yours) AND (the fence's)`, and makes it set the attribute. The rest
    /// of the write stays as it is, your expressions and placeholders included.
    ///
    /// Call it last, when the write is complete. An expression that you set afterwards replaces the extended one, and
    /// DynamoDB then rejects the write, because the fence's placeholders are unused. But a later `set_item`, or an
    /// `item` call with the name of the fence's attribute, causes no error.
    ///
    /// Prefer [`send`](Self::send) for a single write. If you send it yourself, the SDK's default retries can apply it
    /// twice. This is a client without them:
    /// `Client::from_conf(client.config().to_builder().retry_config(RetryConfig::disabled()).build())`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`], and the write must not be sent:
    ///
    /// - if it uses the legacy parameters `Expected`, `AttributeUpdates` or `ConditionalOperator`, which exclude
    ///   expressions;
    /// - if the attribute is in its key, in the item that it puts, or changed by its update;
    /// - if the parentheses of its condition are not closed;
    /// - if the name of the attribute is empty.
    pub fn apply_to<W: FencedWrite>(&self, write: W) -> Result<W, Error> {
        let mut parts = write.parts(&self.attribute);
        self.check(&parts)?;

        // The condition and the assignment get separate placeholders. If the user later replaces either expression,
        // DynamoDB then finds unused placeholders and rejects the write, instead of applying it without the fence.
        let fencing_token = AttributeValue::N(self.number.to_string());
        let (name, value) = self.define_placeholders(&mut parts, "electorFence", &fencing_token);
        let fence_condition = format!("attribute_not_exists({name}) OR {name} <= {value}");
        parts.condition = Some(and(parts.condition.as_deref(), &fence_condition));

        if W::PUTS {
            parts.added_attribute = Some((self.attribute.clone(), fencing_token));
        } else {
            let (name, value) = self.define_placeholders(&mut parts, "electorFenceSet", &fencing_token);
            parts.update = Some(and_set(parts.update.as_deref(), &format!("{name} = {value}")));
        }

        Ok(write.with(parts))
    }

    /// Rejects a write that cannot be fenced, for one of the reasons that [`apply_to`](Self::apply_to) lists.
    fn check(&self, parts: &Parts) -> Result<(), Error> {
        let name = &self.attribute;
        let invalid = |message: String| Err(Error::new(ErrorKind::InvalidInput, message));

        if name.is_empty() {
            return invalid("the fence's attribute has no name: give attribute(…) one, or leave it out".into());
        }

        if let Some(legacy) = parts.legacy_parameter {
            return invalid(format!(
                "the write uses the legacy parameter {legacy}, which can't be combined with an expression: write it \
                 as an expression"
            ));
        }

        let targets = parts.update.as_deref().map_or(vec![], |update| Clauses::of(update).targets());
        let is_fence_attribute = |target: &&str| *target == name || parts.attribute_names.get(*target) == Some(name);
        let changes_attribute = targets.iter().any(is_fence_attribute);
        if parts.has_attribute || changes_attribute {
            return invalid(format!(
                "the write has the attribute {name:?} already: leave it to the fence, or give attribute(…) another name"
            ));
        }

        if parts.condition.as_deref().is_some_and(|condition| !is_balanced(condition)) {
            return invalid("the parentheses of the write's condition don't match: close them".into());
        }
        Ok(())
    }

    /// Defines placeholders for the fence's attribute and for `fencing_token`, and returns them. They are `#base` and
    /// `:base`, with a number appended if the request already uses either of these.
    fn define_placeholders(&self, parts: &mut Parts, base: &str, fencing_token: &AttributeValue) -> (String, String) {
        let mut name = format!("#{base}");
        let mut value = format!(":{base}");
        let mut suffix = 2;
        while parts.uses_placeholder(&name) || parts.uses_placeholder(&value) {
            name = format!("#{base}{suffix}");
            value = format!(":{base}{suffix}");
            suffix += 1;
        }

        parts.attribute_names.insert(name.clone(), self.attribute.clone());
        parts.values.insert(value.clone(), fencing_token.clone());
        (name, value)
    }
}

/// A write that a [`FenceCondition`] can guard: `UpdateItem` and `PutItem` as the SDK builds them, and the updates and
/// puts of a transaction. You can't implement it.
pub trait FencedWrite: Sealed {}

impl<W: Sealed> FencedWrite for W {}

/// The parts of a user's write that a [`FenceCondition`] checks or changes.
#[derive(Debug, Default)]
pub struct Parts {
    /// The name of a legacy parameter, such as `Expected`, if the write uses one.
    legacy_parameter: Option<&'static str>,
    /// Whether the key of an update, or the item of a put, already has the fence's attribute.
    has_attribute: bool,
    update: Option<String>,
    condition: Option<String>,
    attribute_names: HashMap<String, String>,
    values: HashMap<String, AttributeValue>,
    /// The attribute that the fence adds to the item of a put.
    added_attribute: Option<(String, AttributeValue)>,
}

impl Parts {
    /// Whether the write defines this placeholder, or has it in an expression and may define it later.
    fn uses_placeholder(&self, placeholder: &str) -> bool {
        let is_defined = if placeholder.starts_with('#') {
            self.attribute_names.contains_key(placeholder)
        } else {
            self.values.contains_key(placeholder)
        };
        let expressions = [self.update.as_deref(), self.condition.as_deref()];
        is_defined || expressions.iter().flatten().any(|expression| expression.contains(placeholder))
    }
}

/// Gives uniform access to the SDK's builders of updates and puts. Users cannot name this trait, so they cannot
/// implement [`FencedWrite`].
pub trait Sealed: Sized {
    /// Whether the write is a put, which has an item instead of an update expression.
    const PUTS: bool;

    /// Copies the parts out of the write. `attribute` is the name of the fence's attribute.
    fn parts(&self, attribute: &str) -> Parts;

    /// Stores the changed parts in the write.
    fn with(self, parts: Parts) -> Self;
}

macro_rules! impl_for_update {
    ($builder:ty, $legacy:expr) => {
        impl Sealed for $builder {
            const PUTS: bool = false;

            fn parts(&self, attribute: &str) -> Parts {
                Parts {
                    legacy_parameter: $legacy(self),
                    has_attribute: self.get_key().as_ref().is_some_and(|key| key.contains_key(attribute)),
                    update: self.get_update_expression().clone(),
                    condition: self.get_condition_expression().clone(),
                    attribute_names: self.get_expression_attribute_names().clone().unwrap_or_default(),
                    values: self.get_expression_attribute_values().clone().unwrap_or_default(),
                    added_attribute: None,
                }
            }

            fn with(self, parts: Parts) -> Self {
                self.set_update_expression(parts.update)
                    .set_condition_expression(parts.condition)
                    .set_expression_attribute_names(Some(parts.attribute_names))
                    .set_expression_attribute_values(Some(parts.values))
            }
        }
    };
}

macro_rules! impl_for_put {
    ($builder:ty, $legacy:expr) => {
        impl Sealed for $builder {
            const PUTS: bool = true;

            fn parts(&self, attribute: &str) -> Parts {
                Parts {
                    legacy_parameter: $legacy(self),
                    has_attribute: self.get_item().as_ref().is_some_and(|item| item.contains_key(attribute)),
                    update: None,
                    condition: self.get_condition_expression().clone(),
                    attribute_names: self.get_expression_attribute_names().clone().unwrap_or_default(),
                    values: self.get_expression_attribute_values().clone().unwrap_or_default(),
                    added_attribute: None,
                }
            }

            fn with(self, parts: Parts) -> Self {
                let put = self
                    .set_condition_expression(parts.condition)
                    .set_expression_attribute_names(Some(parts.attribute_names))
                    .set_expression_attribute_values(Some(parts.values));
                match parts.added_attribute {
                    Some((name, value)) => put.item(name, value),
                    None => put,
                }
            }
        }
    };
}

/// The name of the first parameter that is set.
fn first_set<const N: usize>(parameters: [(&'static str, bool); N]) -> Option<&'static str> {
    let (name, _) = parameters.into_iter().find(|(_, is_set)| *is_set)?;
    Some(name)
}

impl_for_update!(UpdateItemFluentBuilder, |write: &UpdateItemFluentBuilder| first_set([
    ("Expected", write.get_expected().is_some()),
    ("AttributeUpdates", write.get_attribute_updates().is_some()),
    ("ConditionalOperator", write.get_conditional_operator().is_some()),
]));
impl_for_put!(PutItemFluentBuilder, |write: &PutItemFluentBuilder| first_set([
    ("Expected", write.get_expected().is_some()),
    ("ConditionalOperator", write.get_conditional_operator().is_some()),
]));
impl_for_update!(UpdateBuilder, |_| None);
impl_for_put!(PutBuilder, |_| None);

#[cfg(test)]
mod tests;

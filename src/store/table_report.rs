//! Whether a table can carry locks, by its description.

use aws_sdk_dynamodb::types::{
    KeySchemaElement, KeyType, MultiRegionConsistency, ScalarAttributeType, TableDescription, TableStatus,
};

use super::schema::Schema;
use crate::error::{Error, ErrorKind};

/// The state of the table, as DynamoDB describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableReport {
    /// Whether the table can be used. `false` while it is being created or deleted, and while DynamoDB can't use its
    /// KMS key. `true` for a status that this crate does not know.
    pub is_active: bool,
    /// Whether it is a global table whose Regions agree only eventually. Such a table cannot exclude a second holder.
    pub is_eventually_consistent: bool,
    /// The attribute by which DynamoDB expires items, if the table has one. `None` also if that is unknown.
    ///
    /// A lock record must never have this attribute: DynamoDB would delete the record, and its fencing token with it.
    pub ttl_attribute: Option<String>,
    table: String,
    status: Option<TableStatus>,
    mismatch: Option<String>,
}

impl TableReport {
    pub(super) fn new(schema: &Schema, description: &TableDescription) -> Self {
        Self {
            table: schema.table.clone(),
            mismatch: mismatch(schema, description),
            is_eventually_consistent: is_eventually_consistent(description),
            is_active: obstacle(description.table_status()).is_none(),
            status: description.table_status().cloned(),
            ttl_attribute: None,
        }
    }

    pub(super) fn is_being_deleted(&self) -> bool {
        self.status == Some(TableStatus::Deleting)
    }

    /// Checks whether the table can carry locks.
    pub(crate) fn check(&self, allow_eventually_consistent: bool) -> Result<(), Error> {
        let table = &self.table;
        if let Some(mismatch) = &self.mismatch {
            let message =
                format!("table {table} does not fit this client: {mismatch}; change the settings or use another table");
            return Err(Error::new(ErrorKind::TableIncompatible, message));
        }
        if self.is_eventually_consistent && !allow_eventually_consistent {
            let message = format!(
                "table {table} is a global table with eventual consistency between Regions: two holders are possible. \
                 Use a table of one Region or one with multi-Region strong consistency"
            );
            return Err(Error::new(ErrorKind::TableIncompatible, message));
        }
        if let Some(obstacle) = obstacle(self.status.as_ref()) {
            return Err(Error::new(ErrorKind::TableNotReady, format!("table {table} {obstacle}")));
        }
        Ok(())
    }
}

/// Why a table with this status can't be used, and what to do about it.
fn obstacle(status: Option<&TableStatus>) -> Option<&'static str> {
    match status? {
        TableStatus::Creating => Some("is being created: wait until it is active"),
        TableStatus::Deleting => Some("is being deleted: wait until it is gone, and create it again"),
        TableStatus::InaccessibleEncryptionCredentials => Some(
            "can't be used, since DynamoDB can't use its KMS key (INACCESSIBLE_ENCRYPTION_CREDENTIALS): give it access again",
        ),
        TableStatus::Archiving | TableStatus::Archived => {
            Some("was archived, since DynamoDB could not use its KMS key for a week: restore it from its backup")
        }
        _ => None,
    }
}

/// How the table's keys differ from the client's settings.
fn mismatch(schema: &Schema, table: &TableDescription) -> Option<String> {
    let quoted = |name: Option<&str>| name.map_or("none".into(), |name| format!("{name:?}"));
    let named = |kind: &KeyType| {
        table.key_schema().iter().find(|element| element.key_type() == kind).map(KeySchemaElement::attribute_name)
    };
    let (partition, sort) = (named(&KeyType::Hash), named(&KeyType::Range));
    if partition != Some(schema.partition_key.as_str()) {
        let setting = &schema.partition_key;
        return Some(format!("its partition key is {}, the client's setting is {setting:?}", quoted(partition)));
    }
    if sort != schema.sort_key.as_deref() {
        let setting = quoted(schema.sort_key.as_deref());
        return Some(format!("its sort key is {}, the client's setting is {setting}", quoted(sort)));
    }
    let not_text = table.attribute_definitions().iter().find(|definition| {
        (Some(definition.attribute_name()) == partition || Some(definition.attribute_name()) == sort)
            && definition.attribute_type() != &ScalarAttributeType::S
    });
    not_text.map(|definition| {
        format!(
            "its key {:?} has the type {}, text (S) is needed",
            definition.attribute_name(),
            definition.attribute_type()
        )
    })
}

/// Whether the Regions of a global table agree only eventually.
///
/// The description's own field decides where it is set, since replicas may be missing from a description. It is not set
/// for global tables of the first version, whose replicas `DescribeTable` does not list. A later global table without
/// replicas has one Region.
fn is_eventually_consistent(table: &TableDescription) -> bool {
    match table.multi_region_consistency() {
        Some(MultiRegionConsistency::Strong) => false,
        Some(MultiRegionConsistency::Eventual) => true,
        Some(_) | None => !table.replicas().is_empty() || table.global_table_version() == Some("2017.11.29"),
    }
}

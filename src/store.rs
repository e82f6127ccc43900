//! The lock table in DynamoDB: requests, expressions, records and errors.
//!
//! `Store` translates between the protocol and DynamoDB. It decides nothing about leases.

mod admin;
#[cfg(test)]
mod allocations;
mod attempts;
mod attribute;
#[cfg(feature = "shards")]
mod checkpoint;
mod client;
mod credentials;
mod error_text;
mod expression;
mod fence_record;
mod fenced;
mod fields;
#[cfg(test)]
mod fuzz;
mod history;
mod instruct;
mod instructions;
mod key;
mod lease_format;
mod list;
mod operation;
mod permits;
mod record;
mod recorded_end;
mod response_check;
mod schema;
mod sdk_config;
mod sdk_errors;
mod stamp;
mod table;
mod text_record;
mod write;

pub(crate) use attempts::{Connect, RequestTimeouts, Urgency};
#[cfg(feature = "shards")]
pub(crate) use checkpoint::{CheckpointWrite, StoredCheckpoint};
pub(crate) use client::Store;
pub(crate) use credentials::{CredentialsCache, Times};
pub(crate) use error_text::breaks_a_line;
#[cfg(feature = "schedule")]
pub(crate) use error_text::shortened;
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use error_text::{error_chain, truncated};
pub(crate) use fence_record::Seal;
pub(crate) use fenced::{Clauses, and, and_set, is_balanced};
pub(crate) use fields::{DataChange, RecordFields, TokenChange, Written, check_data};
pub use history::PastTerm;
pub(crate) use instruct::Instruct;
pub(crate) use instructions::{check_instruction, check_text};
pub use key::Key;
pub(crate) use key::check_partition;
pub use lease_format::LeaseFormat;
pub(crate) use operation::Op;
pub use record::LockRecord;
pub(crate) use record::StoredItem;
pub(crate) use recorded_end::RecordedEnd;
pub(crate) use response_check::Host;
pub(crate) use schema::Schema;
pub(crate) use sdk_config::{own_client, sdk_config};
pub(crate) use sdk_errors::cancelled;
pub(crate) use sdk_errors::not_written;
pub(crate) use table::NotEnsured;
pub use table::TableOptions;
pub use table::TableReport;
#[cfg(feature = "schedule")]
pub(crate) use text_record::unusable_text;
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use text_record::{TextKind, TextRecord, TextWrite, newer_text};

#[cfg(test)]
pub(crate) use self::attribute::ALL as RESERVED_ATTRIBUTES;
pub(crate) use self::attribute::TOKEN as TOKEN_ATTRIBUTE;

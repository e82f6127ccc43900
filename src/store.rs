//! The lock table in DynamoDB: requests, expressions, records and errors.
//!
//! `Store` translates between the protocol and DynamoDB. It decides nothing about leases. Start at `client.rs`, which
//! reads a lock's record, and `write.rs`, which writes it. `admin.rs` and `instruct.rs` have the writes of operators,
//! and `table.rs` the requests about the table itself.

mod admin;
#[cfg(test)]
mod allocations;
mod client;
mod error_text;
mod fenced;
#[cfg(test)]
mod fuzz;
mod instruct;
mod list;
mod table;
mod write;

/// How a request reaches DynamoDB, and what its response or its failure means.
mod transport {
    pub(super) mod attempts;
    pub(super) mod connections;
    pub(super) mod credentials;
    pub(super) mod dropped_requests;
    pub(super) mod host;
    pub(super) mod operation;
    pub(super) mod permits;
    pub(super) mod pool;
    pub(super) mod refused_writes;
    pub(super) mod response_check;
    pub(super) mod sdk_config;
    pub(super) mod sdk_errors;
}

/// The format of a lock's record: its key and attributes, how they are written, and how they are read.
mod format {
    pub(super) mod attribute;
    pub(super) mod expression;
    pub(super) mod fields;
    pub(super) mod instructions;
    pub(super) mod key;
    pub(super) mod lease_format;
    pub(super) mod lock_data;
    pub(super) mod record;
    pub(super) mod recorded_end;
    pub(super) mod schema;
    pub(super) mod stamp;
}

/// Side records: further items in the lock table, whose keys are the key of a lock or an election with a suffix.
mod side_records {
    pub(super) mod attribute_record;
    #[cfg(feature = "shards")]
    pub(super) mod checkpoint;
    pub(super) mod fence_record;
    pub(super) mod history;
    pub(super) mod text_record;
}

pub(crate) use client::Store;
#[cfg(feature = "schedule")]
pub(crate) use error_text::shortened;
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use error_text::truncated;
pub(crate) use error_text::{breaks_a_line, safe_source};
pub(crate) use fenced::{Clauses, and, and_set, is_balanced};
pub(crate) use format::fields::{DataChange, RecordFields, TokenChange, Written, check_data};
pub(crate) use format::instructions::{check_instruction, check_text};
pub use format::key::Key;
pub(crate) use format::key::check_partition;
pub use format::lease_format::LeaseFormat;
pub(crate) use format::lock_data::{DataMove, Use};
pub use format::record::LockRecord;
pub(crate) use format::record::StoredItem;
pub(crate) use format::recorded_end::RecordedEnd;
pub(crate) use format::schema::Schema;
pub(crate) use instruct::Instruct;
pub use side_records::attribute_record::AttributeWrite;
#[cfg(feature = "shards")]
pub(crate) use side_records::checkpoint::{CheckpointWrite, StoredCheckpoint, StoredFailure};
pub(crate) use side_records::fence_record::Seal;
pub use side_records::history::PastTerm;
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use side_records::text_record::{Content, TextKind, TextRecord, TextWrite, Versioned};
pub(crate) use table::NotEnsured;
pub use table::TableOptions;
pub use table::TableReport;
pub(crate) use transport::attempts::RequestTimeouts;
pub(crate) use transport::connections::Connections;
pub(crate) use transport::credentials::{CredentialsCache, Times};
pub(crate) use transport::host::{Host, HostInfo};
pub(crate) use transport::operation::Op;
pub(crate) use transport::permits::Permit;
pub(crate) use transport::pool::PoolSettings;
pub(crate) use transport::sdk_config::sdk_config;
pub(crate) use transport::sdk_errors::cancelled;
pub(crate) use transport::sdk_errors::is_awaiting_credentials;
pub(crate) use transport::sdk_errors::not_written;

#[cfg(test)]
pub(crate) use self::format::attribute::ALL as RESERVED_ATTRIBUTES;
pub(crate) use self::format::attribute::TOKEN as TOKEN_ATTRIBUTE;

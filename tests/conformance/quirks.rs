//! The servers that the tests can run against, and the emulators' known differences from DynamoDB's documentation.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// This crate's DynamoDB emulator, in the test's process.
    Embedded,
    /// This crate's emulator behind a local port, reached with the SDK's own connections.
    Http,
    /// Like `Http`, with round trips of 300 ms, as from a laptop on another continent.
    Distant,
    /// An emulator at `CONFORMANCE_ENDPOINT`, which shares no code with this crate's emulator.
    Ministack,
    /// Two more emulators at `CONFORMANCE_ENDPOINT`. [`known_failure`] lists what they do not support.
    Dynalite,
    Moto,
    /// DynamoDB itself. `CONFORMANCE_AWS=1` permits the costs, and the environment provides Region and credentials.
    Aws,
}

impl Kind {
    pub(super) fn chosen() -> Self {
        match std::env::var("CONFORMANCE_ENGINE").as_deref().unwrap_or("embedded") {
            "embedded" => Self::Embedded,
            "http" => Self::Http,
            "distant" => Self::Distant,
            "ministack" => Self::Ministack,
            "dynalite" => Self::Dynalite,
            "moto" => Self::Moto,
            "aws" => Self::Aws,
            other => {
                panic!("CONFORMANCE_ENGINE is {other:?}: use embedded, http, distant, ministack, dynalite, moto or aws")
            }
        }
    }
}

/// A known difference of an emulator from DynamoDB. The tests assert it, so that they notice when it is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quirk {
    /// `ListTagsOfResource` is not supported: tags are accepted but cannot be read. This crate does not read them.
    TagsAreNotListed,
}

impl Quirk {
    pub(super) const fn engines(self) -> &'static [Kind] {
        match self {
            Self::TagsAreNotListed => &[Kind::Embedded, Kind::Http, Kind::Distant],
        }
    }
}

/// Why the emulator `kind` is known to fail the test named `case`, if it is. An emulator with known failures is fine
/// for trying the crate out, but not for tests of mutual exclusion.
pub(super) fn known_failure(kind: Kind, case: &str) -> Option<&'static str> {
    let known: &[(&str, &str)] = match kind {
        Kind::Dynalite => DYNALITE,
        Kind::Moto => MOTO,
        Kind::Embedded | Kind::Http | Kind::Distant | Kind::Ministack | Kind::Aws => &[],
    };
    known.iter().find(|(name, _)| *name == case).map(|(_, why)| *why)
}

/// Without the old record in the refusal, a client of this crate assumes that the record has disappeared, and waits
/// longer than necessary.
const NO_ALL_OLD: &str = "a refused write does not return the existing item";

const DYNALITE: &[(&str, &str)] = &[
    ("repeated_creation_is_recognised_and_applied_once", NO_ALL_OLD),
    ("delete_requires_named_version", NO_ALL_OLD),
    ("fenced_item_rejects_lower_token", NO_ALL_OLD),
    ("renewal_of_released_record_is_refused", NO_ALL_OLD),
    ("repair_condition_compares_versions_of_every_type", NO_ALL_OLD),
    ("retire_requires_seen_version_and_release_mark", NO_ALL_OLD),
    ("transaction_check_requires_current_token", "it does not support transactions"),
    ("applied_transaction_counts_once_under_its_request_token", "it does not support transactions"),
    ("cancelled_transaction_is_tried_anew_under_its_request_token", "it does not support transactions"),
    ("protected_table_is_not_deleted", "it does not support deletion protection"),
    ("provisioned_table_is_described_as_created", "it drops the tags of a new table"),
    ("ttl_attribute_is_described", "it does not support TTL"),
    ("listing_cost_depends_on_total_size", "it counts half of the units for a strongly consistent scan"),
];

const MOTO: &[(&str, &str)] = &[
    ("one_of_many_concurrent_claims_is_applied", "**several claims succeed: there is no exclusion**"),
    ("applied_transaction_counts_once_under_its_request_token", "it ignores the token, and applies a retry again"),
    ("key_that_does_not_match_table_is_rejected", "it accepts keys of any type"),
    ("emulator_rejects_empty_and_overlong_keys", "it accepts an empty key in an update"),
    ("applied_write_returns_proof", "UPDATED_NEW leaves out an attribute that was set to the value it had"),
    ("missing_table_is_reported_by_every_operation", "it reports another error code"),
    ("item_above_400_kilobytes_is_rejected", "it stores a part of a refused item"),
    ("emulator_rejects_invalid_expressions", "it responds to a missing placeholder with an HTML page"),
    ("read_cost_depends_on_size_and_consistency", "it counts half a unit for everything"),
    ("listing_cost_depends_on_total_size", "it does not charge a listing by its size"),
    ("write_cost_depends_on_size", "it counts half a unit for everything"),
];

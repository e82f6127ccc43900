//! The leases under which this process runs, because it is part of a command of another `dynamo-elector`.
//!
//! A command that waited for one of them would wait for ever. Each supervisor adds its own lease to a variable, so the
//! whole chain is known however deep the commands nest.

/// Names of records and their owners, as JSON. It is no part of the interface.
const VARIABLE: &str = "DYNAMO_ELECTOR_ANCESTORS";

#[derive(Debug)]
pub(crate) struct AncestorLeases(Vec<(String, String)>);

impl AncestorLeases {
    pub(crate) fn inherited() -> Self {
        Self(std::env::var(VARIABLE).ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }

    /// The owner names of the ancestors that hold a record with this key.
    pub(crate) fn owners<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(held, _)| held == key).map(|(_, owner)| owner.as_str())
    }

    /// The variable for a command that also runs under this lease.
    pub(super) fn variable_with(mut self, key: &str, owner: &str) -> (&'static str, String) {
        self.0.push((key.to_owned(), owner.to_owned()));
        // Texts can always be written.
        (VARIABLE, serde_json::to_string(&self.0).unwrap_or_default())
    }
}

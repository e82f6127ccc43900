//! The leases of the outer `dynamo-elector` processes, if this process was started by a supervised command.
//!
//! Waiting for such a lease would deadlock. Each supervisor appends its own lease to an environment variable, so the
//! whole chain is known however deeply the commands are nested.

/// Holds a JSON list of record keys with their owner names. The variable is internal, and its format may change.
const VARIABLE: &str = "DYNAMO_ELECTOR_ANCESTORS";

#[derive(Debug)]
pub(crate) struct AncestorLeases(Vec<(String, String)>);

impl AncestorLeases {
    pub(crate) fn inherited() -> Self {
        let json = std::env::var(VARIABLE).ok();
        let leases = json.and_then(|json| serde_json::from_str(&json).ok());
        Self(leases.unwrap_or_default())
    }

    /// The owner names of the ancestors that hold a record with this key.
    pub(crate) fn owners<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(held, _)| held == key).map(|(_, owner)| owner.as_str())
    }

    /// Appends a lease, and returns the name and value of the environment variable for a command that runs under it.
    pub(super) fn variable_with(mut self, key: &str, owner: &str) -> (&'static str, String) {
        self.0.push((key.to_owned(), owner.to_owned()));
        // Serializing a list of strings can't fail.
        (VARIABLE, serde_json::to_string(&self.0).unwrap_or_default())
    }
}

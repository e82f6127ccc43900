//! The table's name and key attributes, checked before anything is sent.

use super::attribute;
use super::key::{Key, check_partition, check_sort_value, invalid};
use crate::error::Error;

/// DynamoDB's limit for the name of an attribute, in bytes.
const MAX_NAME: usize = 255;

/// The table and the names of its key attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Schema {
    pub(crate) table: String,
    pub(crate) partition_key: String,
    pub(crate) sort_key: Option<String>,
    /// The sort key value of keys that have none.
    pub(crate) sort_value: Option<String>,
}

impl Schema {
    pub(crate) fn new(
        table: String,
        partition_key: String,
        sort_key: Option<String>,
        sort_value: Option<String>,
    ) -> Result<Self, Error> {
        if !is_table_name_or_arn(&table) {
            return Err(invalid(format!(
                "{table:?} is not a valid table name: use 3 to 255 letters, digits, '_', '.' or '-', or the table's ARN"
            )));
        }

        for name in std::iter::once(&partition_key).chain(&sort_key) {
            if name.is_empty() || name.len() > MAX_NAME {
                return Err(invalid(format!("{name:?} is not a valid key attribute name: use 1 to {MAX_NAME} bytes")));
            }
            if attribute::ALL.contains(&name.as_str()) {
                return Err(invalid(format!("{name:?} can't be a key attribute: the lock record uses that name")));
            }
        }
        if sort_key.as_ref() == Some(&partition_key) {
            return Err(invalid(format!(
                "partition and sort key are both called {partition_key:?}: give them different names"
            )));
        }

        match (&sort_key, &sort_value) {
            (None, Some(_)) => {
                return Err(invalid("sort_key_value is set, but the client has no sort_key_name: set both".into()));
            }
            (Some(_), Some(value)) => check_sort_value(value)?,
            (_, None) => {}
        }

        Ok(Self { table, partition_key, sort_key, sort_value })
    }

    /// Checks the key of a lock, and adds the client's sort key value if the key has none.
    pub(crate) fn key(&self, key: Key) -> Result<Key, Error> {
        let Key { partition, sort } = key;
        check_partition(&partition)?;

        let sort = sort.or_else(|| self.sort_value.as_deref().map(Into::into));
        match (&self.sort_key, &sort) {
            (Some(name), None) => {
                return Err(invalid(format!("table {} has the sort key {name:?}: give its value too", self.table)));
            }
            (None, Some(_)) => {
                return Err(invalid("a sort key value was given, but the client has no sort_key_name".into()));
            }
            (Some(_), Some(value)) => check_sort_value(value)?,
            (None, None) => {}
        }

        Ok(Key { partition, sort })
    }

    /// Checks the name of an additional attribute, which must differ from the key attributes and the reserved names.
    pub(crate) fn check_attribute(&self, name: &str) -> Result<(), Error> {
        if name.is_empty() || name.len() > MAX_NAME {
            return Err(invalid(format!("{name:?} is not a valid attribute name: use 1 to {MAX_NAME} bytes")));
        }

        let is_key = name == self.partition_key || self.sort_key.as_deref() == Some(name);
        if is_key || attribute::ALL.contains(&name) {
            return Err(invalid(format!(
                "{name:?} can't be an additional attribute: the lock record uses that name, choose another"
            )));
        }
        Ok(())
    }

    /// Whether `name` is that of an additional attribute.
    pub(super) fn is_additional(&self, name: &str) -> bool {
        self.check_attribute(name).is_ok()
    }
}

fn is_table_name_or_arn(table: &str) -> bool {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    let is_arn_byte = |byte: u8| is_name_byte(byte) || matches!(byte, b':' | b'/');

    let is_name = (3..=255).contains(&table.len()) && table.bytes().all(is_name_byte);
    let is_arn = table.starts_with("arn:") && table.len() <= 1_024 && table.bytes().all(is_arn_byte);
    is_name || is_arn
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    fn schema() -> Schema {
        Schema::new("locks".into(), "key".into(), None, None).unwrap()
    }

    #[test]
    fn invalid_keys_are_rejected_with_reason() {
        for (key, word) in [
            (String::new(), "empty"),
            ("k".repeat(2_043), "2042"),
            ("tab\there".into(), "control"),
            ("gnillib\u{202e}".into(), "direction"),
            ("billing#fence".into(), "reserved"),
        ] {
            let error = schema().key(Key::new(key)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput);
            assert!(error.to_string().contains(word), "{error}");
        }
        assert!(schema().key(Key::new("k".repeat(2_042))).is_ok());
        assert!(schema().key(Key::from(("k", "s"))).is_err());
    }

    #[test]
    fn client_sort_key_value_is_default_for_keys() {
        let sorted = Schema::new("locks".into(), "key".into(), Some("part".into()), Some("all".into())).unwrap();
        assert_eq!(sorted.key(Key::new("k")).unwrap().sort_value(), Some("all"));
        assert_eq!(sorted.key(Key::from(("k", "s"))).unwrap().sort_value(), Some("s"));
        assert!(Schema::new("locks".into(), "key".into(), None, Some("all".into())).is_err());
    }

    #[test]
    fn invalid_table_and_key_names_are_rejected() {
        let new = |table: &str, key: &str, sort: Option<&str>| {
            Schema::new(table.into(), key.into(), sort.map(str::to_owned), None)
        };
        assert!(new("no spaces", "key", None).is_err());
        assert!(new("arn:aws:dynamodb:eu-west-1:1:table/locks\n", "key", None).is_err(), "it would garble logs");
        assert!(new("locks", "ownerName", None).is_err());
        assert!(new("locks", "key", Some("key")).is_err());
        assert!(new("arn:aws:dynamodb:eu-west-1:1:table/locks", "key", None).is_ok());
    }

    #[test]
    fn record_attribute_names_are_reserved() {
        for name in attribute::ALL.into_iter().chain(["key", ""]) {
            assert!(schema().check_attribute(name).is_err(), "{name}");
        }
        assert!(schema().check_attribute("team").is_ok());
    }
}

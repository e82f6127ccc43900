//! Side records whose content is one text: the state of a schedule, the map of a group of shards, or the history of an
//! election. Each write replaces the whole text, on the condition that the record's version is unchanged.

use aws_sdk_dynamodb::Client;

use crate::error::{Error, ErrorKind};
use crate::protocol::{Consistency, Urgency, Version};
use crate::store::client::Store;
use crate::store::error_text::one_line;
use crate::store::format::attribute::{self, Item};
use crate::store::format::expression::{Expression, string};
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::transport::operation::Op;
use crate::store::write::{ReturnedAttributes, UpdateOutcome};

const DEFAULT_ADVICE: &str = "It is left as it is: correct it, or use a new name";

/// A value that is stored as the text of a record. The text includes the number of its format, so that an older release
/// recognises a newer format, and leaves that record unchanged.
///
/// The `String` errors of the methods describe what is wrong with the text or the value.
pub(crate) trait Content: Sized {
    const KIND: TextKind;
    /// The format that this release writes, and the newest format that it reads.
    const FORMAT: u64;
    /// What an operator can do about a damaged text.
    const ADVICE: &str = DEFAULT_ADVICE;

    /// Reads only the number of the format, which must work even if the rest of the text has an unknown format.
    fn format_of(text: &str) -> Result<u64, String>;

    fn decode(text: &str) -> Result<Self, String>;

    /// Encodes this value as the text of the record under `key`.
    fn encode(&self, key: &Key) -> Result<String, String>;

    /// Tells the value the size of its encoded text. The map of shards needs that size to pace its requests.
    #[cfg(any(feature = "schedule", feature = "shards"))]
    fn set_size(&mut self, _bytes: usize) {}

    /// Like [`encode`](Self::encode), but returns an [`Error`] that can be shown to users.
    fn text(&self, key: &Key) -> Result<String, Error> {
        self.encode(key).map_err(|why| unusable(key, &format!("its content can't be written: {why}"), DEFAULT_ADVICE))
    }
}

/// The content of a record at its last read or write, with the version that the next write must expect.
#[derive(Debug, Clone)]
pub(crate) struct Versioned<T> {
    pub(crate) version: Version,
    pub(crate) content: T,
}

/// The kind of a text record, which decides the attribute that holds the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextKind {
    #[cfg(feature = "schedule")]
    Schedule,
    #[cfg(feature = "shards")]
    Shards,
    History,
}

/// A record whose text has not been decoded yet.
pub(crate) type TextRecord = Versioned<String>;

impl TextRecord {
    /// Decodes the text of the record under `key`.
    pub(crate) fn decode<T: Content>(self, key: &Key) -> Result<Versioned<T>, Error> {
        // The reason is reduced to one short line, because it may quote the stored text, which any client may have
        // written.
        let damaged = |why: String| unusable(key, &format!("it is damaged: {}", one_line(&why)), T::ADVICE);

        // The format is checked first, because a text of a newer format would otherwise be reported as damaged.
        let format = T::format_of(&self.content).map_err(damaged)?;
        if format > T::FORMAT {
            let why = format!("{key} has the newer format {format}: finish the rollout of this process");
            return Err(Error::new(ErrorKind::NewerFormat, why));
        }

        let content = T::decode(&self.content).map_err(damaged)?;
        Ok(Versioned { content, version: self.version })
    }
}

/// A conditional write of a text record.
#[derive(Debug)]
pub(crate) struct TextWrite<'a> {
    pub(crate) version: &'a Version,
    /// The version that the write replaces. `None` if the write creates the record.
    pub(crate) replaces: Option<&'a Version>,
    pub(crate) owner: &'a str,
    /// The content is stored as one string, because writing a job's record as a DynamoDB map would take twice as long.
    pub(crate) content: &'a str,
}

impl TextKind {
    fn attribute(self) -> &'static str {
        match self {
            #[cfg(feature = "schedule")]
            Self::Schedule => attribute::SCHEDULE,
            #[cfg(feature = "shards")]
            Self::Shards => attribute::SHARD_MAP,
            Self::History => attribute::TERMS,
        }
    }
}

impl Key {
    /// The key of a job's record.
    #[cfg(feature = "schedule")]
    pub(crate) fn job(&self, job: &str) -> Self {
        self.with_suffix(&format!("#job#{job}"))
    }

    /// The key of a schedule's control record, which lists the jobs and holds the requests of operators.
    #[cfg(feature = "schedule")]
    pub(crate) fn schedule(&self) -> Self {
        self.with_suffix("#schedule")
    }

    /// The key of the history of an election's terms.
    pub(crate) fn terms(&self) -> Self {
        self.with_suffix("#terms")
    }
}

impl Expression {
    /// Stores the text, on the condition that the record has not changed since it was read. The condition also accepts
    /// the write's own version, so that the write can be repeated after a lost response.
    fn text_record(kind: TextKind, write: &TextWrite<'_>, partition_key: &str) -> Self {
        let mut expression = Self::new();
        expression.set_version(write.version);
        expression.set("#text", kind.attribute(), ":text", string(write.content));

        match write.replaces {
            Some(replaced) => {
                expression.set("#owner", attribute::OWNER, ":owner", string(write.owner));
                expression.define_value(":known", string(replaced.as_str()));
                expression.condition = "#version IN (:known, :version)".into();
            }
            None => {
                expression.set_released_lock_attributes(write.owner, LeaseFormat::Milliseconds);
                expression.define_name("#key", partition_key);
                expression.condition = "attribute_not_exists(#key) OR #version = :version".into();
            }
        }

        expression.finish();
        expression
    }
}

impl Store {
    pub(crate) async fn read_text(
        &self,
        key: &Key,
        kind: TextKind,
        consistency: Consistency,
    ) -> Result<Option<TextRecord>, Error> {
        let item = self.read_item(key, consistency, Urgency::Normal).await?;
        item.map(|item| decode(&item, key, kind)).transpose()
    }

    /// Tests whether this client has the permission to write the record under `key`. The test changes nothing, because
    /// no item satisfies the condition of its write.
    #[cfg(feature = "schedule")]
    pub(crate) async fn probe_write(&self, key: &Key) -> Result<(), Error> {
        let build_probe = || {
            let mut probe = Expression::new();
            probe.remove("#probe", "permissionProbe");
            probe.condition = "attribute_exists(#probe) AND attribute_not_exists(#probe)".into();
            probe.finish();
            probe
        };

        self.admin_write(key, build_probe).await?;
        Ok(())
    }

    /// Writes a text record. If another write came first, the inner `Err` has the stored record, or `None` if the
    /// record was deleted.
    pub(crate) async fn write_text(
        &self,
        key: &Key,
        kind: TextKind,
        write: &TextWrite<'_>,
        urgency: Urgency,
    ) -> Result<Result<(), Option<TextRecord>>, Error> {
        let permit = self.permit(urgency).await?;
        let attempt = |client: Client| {
            let expression = Expression::text_record(kind, write, &self.schema.partition_key);
            async move { self.update_item(&client, key, expression, ReturnedAttributes::Updated).await }
        };

        match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            UpdateOutcome::Applied(_) => Ok(Ok(())),
            UpdateOutcome::Refused(item) => {
                let stored = item.map(|item| decode(&item, key, kind)).transpose()?;
                Ok(Err(stored))
            }
        }
    }
}

fn decode(item: &Item, key: &Key, kind: TextKind) -> Result<TextRecord, Error> {
    let text = |name: &str| item.get(name).and_then(|value| value.as_s().ok());
    let (Some(version), Some(content)) = (text(attribute::VERSION), text(kind.attribute())) else {
        return Err(unusable(key, "it is another record, perhaps of a lock with this key", DEFAULT_ADVICE));
    };
    Ok(TextRecord { version: Version::new(version.as_str()), content: content.clone() })
}

/// The error for a record whose text can't be used.
fn unusable(key: &Key, why: &str, advice: &str) -> Error {
    Error::new(ErrorKind::MalformedRecord, format!("the record {key} can't be used: {why}. {advice}"))
}

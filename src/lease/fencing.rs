//! Where fencing tokens come from.

use crate::error::{Error, ErrorKind};
use crate::store::{Key, LeaseFormat, TokenChange};

/// Where the fencing tokens of a client's locks come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum FencingTokens {
    /// From the lock's own record, which is therefore never deleted. Costs nothing. For tables that only this crate
    /// writes.
    ///
    /// Third-party clients do not preserve the token. Amazon's Java client replaces or deletes the record. dynamolock
    /// (Go) writes back the token that it saw in its first read, which may be many terms old.
    ///
    /// So a lock has no fencing token once such a client has written its record, or if the record uses Java's format.
    /// Asking for the token is then an error, and an elector does not lead. This check can't detect that such a client
    /// has *deleted* the record, because the lock then looks new. If third-party clients share the table, use
    /// [`FenceRecord`](Self::FenceRecord).
    #[default]
    LockRecord,
    /// From a separate fence record under the key `<key>#fence`, which no third-party client touches.
    ///
    /// Use it for tables that are shared with third-party clients. Tokens keep rising whatever those clients do to the
    /// lock's record. Each acquisition costs one more read and one more write. All clients of this crate that share a
    /// key must have the same setting.
    ///
    /// The first token continues from the token in the lock's record. So choose this setting before a third-party
    /// client can overwrite that token.
    FenceRecord,
    /// No fencing tokens. Records may then be deleted on release. All clients of this crate that share a key must have
    /// the same setting, because deleting the record resets the fencing tokens of the other clients.
    Disabled,
}

pub(crate) fn no_fencing_tokens(why: &str) -> Error {
    Error::new(ErrorKind::FencingUnavailable, format!("there are no fencing tokens here: {why}"))
}

pub(crate) fn deletes_fencing_tokens() -> Error {
    no_fencing_tokens(
        "a deleted record forgets its token; delete on release only with fencing_tokens(FencingTokens::Disabled)",
    )
}

/// Why a lock has no fencing token, if it has none. `fencing_token_trusted` says whether the record that was claimed
/// guarantees that the next fencing token is new.
pub(crate) fn obstacle(fencing: FencingTokens, format: LeaseFormat, fencing_token_trusted: bool) -> Option<Error> {
    match (fencing, format) {
        (FencingTokens::Disabled, _) => {
            Some(no_fencing_tokens("they are switched off; set fencing_tokens(FencingTokens::LockRecord)"))
        }
        (FencingTokens::LockRecord, LeaseFormat::Milliseconds) => Some(no_fencing_tokens(
            "this record is shared with Java clients, which forget them; \
             set fencing_tokens(FencingTokens::FenceRecord)",
        )),
        (FencingTokens::LockRecord, LeaseFormat::GoDuration) if !fencing_token_trusted => Some(no_fencing_tokens(
            "another client has written this record, and may have restored an old fencing token; \
             set fencing_tokens(FencingTokens::FenceRecord), or use another key once no other client is left",
        )),
        (FencingTokens::LockRecord, LeaseFormat::GoDuration) | (FencingTokens::FenceRecord, _) => None,
    }
}

/// What a claim does to the fencing token in the record.
///
/// The claim removes a fencing token that is not trusted or can't be read. It marks the record as written by this
/// crate, so later holders would otherwise rely on that fencing token.
pub(crate) fn token_change(fencing: FencingTokens, fencing_token_trusted: bool) -> TokenChange {
    match fencing {
        FencingTokens::Disabled if fencing_token_trusted => TokenChange::Keep,
        FencingTokens::LockRecord if fencing_token_trusted => TokenChange::Set,
        FencingTokens::FenceRecord => TokenChange::Set,
        FencingTokens::Disabled | FencingTokens::LockRecord => TokenChange::Forget,
    }
}

/// The error for a fencing token that can't be raised, because readers would refuse a larger one.
pub(crate) fn exhausted(key: &Key) -> Error {
    let message = format!(
        "the fencing token under {key} is so large that no term can follow it: somebody has forged it; \
         repair it with Repair::above, then restart the clients that have seen it"
    );
    Error::new(ErrorKind::MalformedRecord, message)
}

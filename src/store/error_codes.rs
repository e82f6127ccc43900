//! The error codes of DynamoDB: what kind of error each is, and what the user can do about it.

use aws_sdk_dynamodb::types::CancellationReason;

use super::error_text::{one_line, truncated};
use crate::error::{Error, ErrorKind};

/// Classifies an error by its code, as the DynamoDB API reference describes it in "Common errors" and "Error handling".
///
/// `at` begins with the name of the operation.
pub(super) fn by_code(at: &str, status: u16, code: &str, message: &str) -> (ErrorKind, String) {
    if let Some(denied) = denied(at, code) {
        return denied;
    }
    match code {
        "ResourceNotFoundException" => (ErrorKind::TableMissing, format!("{at}: there is no such table; create it")),
        "ResourceInUseException" | "TableInUseException" => {
            (ErrorKind::TableNotReady, format!("{at}: the table is being created, changed or deleted; retry later"))
        }
        "ProvisionedThroughputExceededException"
        | "RequestLimitExceeded"
        | "ThrottlingException"
        | "LimitExceededException" => (
            ErrorKind::Throttled,
            format!("{at} was throttled ({code}): raise the table's capacity or give the locks a table of their own"),
        ),
        "ReplicatedWriteConflictException" => {
            (ErrorKind::Throttled, format!("{at} met a write to the same item from another Region ({code}): retry"))
        }
        "TransactionConflictException" | "TransactionInProgressException" => (
            ErrorKind::Throttled,
            format!(
                "{at} met a transaction on the same item ({code}): retry, and send such transactions one at a time"
            ),
        ),
        "SerializationException" | "UnknownOperationException" => (
            ErrorKind::InvalidInput,
            format!("{at} was not understood ({code}): check that the endpoint is DynamoDB's, and of this version"),
        ),
        "ValidationException" => refused(at, message),
        "IdempotentParameterMismatchException" | "ItemCollectionSizeLimitExceededException" => {
            (ErrorKind::InvalidInput, format!("{at} was refused ({code}): change the request"))
        }
        // From the embedded engine.
        "DatabaseFileGoneException" => (ErrorKind::Unavailable, format!("{at} found no database")),
        _ => {
            let code = truncated(code, 60);
            (ErrorKind::Unavailable, format!("{at} failed on the server's side ({code}, HTTP status {status})"))
        }
    }
}

/// Classifies a cancelled transaction by the reasons of its parts. One that no retry removes comes first.
pub(crate) fn cancelled(reasons: &[CancellationReason]) -> Option<Error> {
    let failed = reasons.iter().enumerate().filter_map(|(index, reason)| {
        let code = reason.code().filter(|code| *code != "None")?;
        let (kind, advice) = match code {
            "ValidationError" | "ItemCollectionSizeLimitExceeded" => (ErrorKind::InvalidInput, "change it"),
            "ThrottlingError" | "ProvisionedThroughputExceeded" => (ErrorKind::Throttled, "raise the table's capacity"),
            "TransactionConflict" => (ErrorKind::Throttled, "retry, and send such transactions one at a time"),
            _ => (ErrorKind::Unavailable, "retry"),
        };
        let why = one_line(&reason.message().map_or_else(|| code.to_owned(), |message| format!("{code}: {message}")));
        Some(Error::new(kind, format!("TransactWriteItems was cancelled by its part {} ({why}): {advice}", index + 1)))
    });
    failed.min_by_key(|error| error.kind().is_transient())
}

/// Codes for wrong signatures, credentials and permissions.
fn denied(at: &str, code: &str) -> Option<(ErrorKind, String)> {
    let operation = at.split(' ').next().unwrap_or(at);
    Some(match code {
        "InvalidSignatureException" | "RequestTimeTooSkewed" | "RequestExpired" | "SignatureDoesNotMatch" => (
            ErrorKind::AccessDenied,
            format!("{at} was signed wrongly ({code}): check the secret key and this machine's wall clock"),
        ),
        // Not `AccessDenied`: sessions expire and are revoked, and the credentials cache has asked for new ones by
        // then.
        "ExpiredTokenException" | "ExpiredToken" | "UnrecognizedClientException" | "InvalidClientTokenId" => (
            ErrorKind::Credentials,
            format!(
                "{at} was refused ({code}): the credentials have expired or were revoked; the provider is asked again"
            ),
        ),
        "AccessDeniedException"
        | "MissingAuthenticationTokenException"
        | "MissingAuthenticationToken"
        | "IncompleteSignatureException"
        | "IncompleteSignature"
        | "NotAuthorized"
        | "OptInRequired" => (
            ErrorKind::AccessDenied,
            format!(
                "{at} was denied ({code}): check the credentials and that their policy permits dynamodb:{operation}"
            ),
        ),
        "SubscriptionRequiredException" => (
            ErrorKind::AccessDenied,
            format!("{at} was denied ({code}): this AWS account can't use DynamoDB yet; finish its registration"),
        ),
        _ => return None,
    })
}

/// What DynamoDB writes about a key that does not fit the table.
const KEY_MISMATCH: [&str; 3] = ["does not match the schema", "Type mismatch for key", "Missing the key"];

/// A `ValidationException`, whose message has the reason.
fn refused(at: &str, message: &str) -> (ErrorKind, String) {
    if message.contains("size") {
        (ErrorKind::InvalidInput, format!("{at} was refused, the record would be too large: use less data"))
    } else if KEY_MISMATCH.iter().any(|text| message.contains(text)) {
        (
            ErrorKind::TableIncompatible,
            format!("{at} was refused: check the table's key names and types against the client's settings"),
        )
    } else {
        (ErrorKind::InvalidInput, format!("{at} was refused: check data and additional attributes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_classification_uses_untruncated_message() {
        let (kind, message) = by_code("x", 400, "ValidationException", &format!("{} size", "y".repeat(1_000)));
        assert_eq!(kind, ErrorKind::InvalidInput);
        assert!(message.len() < 100, "{message}");
    }

    #[test]
    fn error_codes_map_to_error_kinds() {
        for (code, kind) in [
            ("ResourceNotFoundException", ErrorKind::TableMissing),
            ("ThrottlingException", ErrorKind::Throttled),
            ("TransactionConflictException", ErrorKind::Throttled),
            ("AccessDeniedException", ErrorKind::AccessDenied),
            ("ExpiredTokenException", ErrorKind::Credentials),
            ("UnrecognizedClientException", ErrorKind::Credentials),
            ("RequestExpired", ErrorKind::AccessDenied),
            ("ValidationException", ErrorKind::InvalidInput),
            ("UnknownOperationException", ErrorKind::InvalidInput),
            ("SubscriptionRequiredException", ErrorKind::AccessDenied),
            ("ReplicatedWriteConflictException", ErrorKind::Throttled),
            ("InternalServerError", ErrorKind::Unavailable),
            ("SomethingNew", ErrorKind::Unavailable),
        ] {
            assert_eq!(by_code("GetItem on table locks", 400, code, "").0, kind, "{code}");
        }
        let (_, message) = by_code("GetItem on table locks", 400, "RequestTimeTooSkewed", "");
        assert!(message.contains("clock"), "{message}");
        let (_, message) = by_code("UpdateItem on table locks", 400, "TransactionConflictException", "");
        assert!(message.contains("transaction") && !message.contains("capacity"), "{message}");
    }
}

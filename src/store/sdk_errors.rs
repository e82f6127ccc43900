//! Turns errors of the SDK into errors of this crate, with a message that says what to do.

use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};

use super::credentials::{NotSigned, RefusedForGood};
use super::error_codes::by_code;
use super::error_text::{one_line, truncated, with_sources};
use super::operation::Op;
use crate::error::{BoxError, Error, ErrorKind};

/// The message of a panic below a request: in a resolver, an interceptor or an HTTP client.
#[derive(Debug, thiserror::Error)]
#[error("it panicked: {0}")]
pub(super) struct Panicked(pub(super) String);

/// Classifies an error, other than a condition that did not hold. `host` is where the request was sent, if known.
///
/// No such error proves that a write was not applied: an earlier attempt inside the SDK may have been.
pub(super) fn classify<E>(op: Op, table: &str, host: Option<&str>, error: SdkError<E, HttpResponse>) -> Error
where
    E: ProvideErrorMetadata + std::error::Error + Send + Sync + 'static,
{
    classify_at(format!("{} on table {table}", op.as_str()), host, error)
}

/// The same for a write that the user has built.
pub(crate) fn not_written<E>(operation: &'static str, error: SdkError<E, HttpResponse>) -> Error
where
    E: ProvideErrorMetadata + std::error::Error + Send + Sync + 'static,
{
    classify_at(operation.to_owned(), None, error)
}

/// `at` is the beginning of the message: the operation, and the table if it is known.
fn classify_at<E>(at: String, host: Option<&str>, error: SdkError<E, HttpResponse>) -> Error
where
    E: ProvideErrorMetadata + std::error::Error + Send + Sync + 'static,
{
    if let Some((kind, message)) = by_own_source(&at, &error) {
        return Error::new(kind, message).with_source(Box::new(error) as BoxError);
    }
    let (kind, message) = match &error {
        SdkError::TimeoutError(_) => (ErrorKind::Unavailable, format!("{at} was not answered in time")),
        SdkError::DispatchFailure(_) if mentions_credentials(&error) => no_credentials(&at, &error),
        SdkError::DispatchFailure(_) => not_sent(&at, host, &error),
        SdkError::ConstructionFailure(_) if mentions_credentials(&error) => no_credentials(&at, &error),
        SdkError::ConstructionFailure(_) => {
            let message = format!("{at} could not be sent ({}): check the SDK configuration", innermost(&error));
            (ErrorKind::InvalidInput, message)
        }
        SdkError::ServiceError(service) => {
            let (error, status) = (service.err(), service.raw().status().as_u16());
            let server_message = error.message().unwrap_or_default();
            let (kind, message) = by_code(&at, status, error.code().unwrap_or("no code"), server_message);
            (kind, message + &quote(server_message))
        }
        SdkError::ResponseError(response) => {
            let status = response.raw().status().as_u16();
            (ErrorKind::Unavailable, format!("{at} got an answer that is none of DynamoDB's (HTTP status {status})"))
        }
        // Variants that later versions of the SDK may add.
        _ => (ErrorKind::Unavailable, format!("{at} got an answer that is none of DynamoDB's")),
    };
    Error::new(kind, message).with_source(Box::new(error) as BoxError)
}

/// Quotes the message of the server, which may name the policy, key or endpoint that denies a request.
///
/// Only its first line is used. The others repeat the signed request, with its session token.
fn quote(message: &str) -> String {
    // In a denial, the reason comes after the names of two resources.
    const MAX_CHARS: usize = 300;
    match message.lines().map(str::trim).find(|line| !line.is_empty()) {
        Some(line) => format!("; the store says: {}", truncated(line, MAX_CHARS)),
        None => String::new(),
    }
}

/// The sources of an error, the outermost first.
fn sources<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |error| error.source())
}

/// The last two sources of an error. The errors around them add no information.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let messages: Vec<String> = sources(error).map(ToString::to_string).collect();
    one_line(&messages[messages.len().saturating_sub(2)..].join(": "))
}

/// The SDK's messages for a configuration that names no place to send requests to.
const NO_REGION: [&str; 2] = ["Missing Region", "missing signing region"];
const NO_ENDPOINT: &str = "failed to apply endpoint";

/// Classifies the error of a request that did not leave this process.
fn not_sent(at: &str, host: Option<&str>, error: &(dyn std::error::Error + 'static)) -> (ErrorKind, String) {
    let mentions = |text: &str| sources(error).any(|source| source.to_string().contains(text));
    if NO_REGION.into_iter().any(mentions) {
        return (
            ErrorKind::InvalidInput,
            format!("{at} could not be sent: the SDK configuration has no Region, set one"),
        );
    }
    let why = innermost(error);
    if mentions(NO_ENDPOINT) {
        let message = format!("{at} could not be sent: the endpoint in the SDK configuration is no URL ({why})");
        return (ErrorKind::InvalidInput, message);
    }
    let to = host.map(|host| format!(" to {}", truncated(host, 100))).unwrap_or_default();
    (ErrorKind::Unavailable, format!("{at} did not get through{to} ({why}): check endpoint, Region and network"))
}

/// Classifies an error with a source of this crate, whatever errors of the SDK are around it.
fn by_own_source(at: &str, error: &(dyn std::error::Error + 'static)) -> Option<(ErrorKind, String)> {
    sources(error).find_map(|source| {
        if let Some(not_signed) = source.downcast_ref::<NotSigned>() {
            return Some((ErrorKind::Credentials, format!("{at} could not be signed: {not_signed}")));
        }
        if let Some(panicked) = source.downcast_ref::<Panicked>() {
            // Transient: a thread that could not be started may start the next time.
            return Some((
                ErrorKind::Unavailable,
                format!("{at} ended below the SDK's surface, {}", one_line(&panicked.to_string())),
            ));
        }
        source.is::<RefusedForGood>().then(|| {
            let message = format!(
                "{at} was denied: DynamoDB refuses the credentials, and the provider gives no others; fix them"
            );
            (ErrorKind::AccessDenied, message)
        })
    })
}

/// The SDK's message for a configuration without a credentials provider.
const NO_PROVIDER: &str = "there was no identity resolver for it";

/// Classifies an error of the user's own identity cache.
fn no_credentials(at: &str, error: &(dyn std::error::Error + 'static)) -> (ErrorKind, String) {
    if sources(error).any(|source| source.to_string().contains(NO_PROVIDER)) {
        let message = format!("{at} could not be signed: the SDK configuration has no credentials provider, set one");
        return (ErrorKind::InvalidInput, message);
    }
    let why = sources(error).next().map(with_sources).unwrap_or_default();
    (ErrorKind::Credentials, format!("{at} could not be signed: {why}"))
}

/// Whether an error comes from the SDK's identity resolution. Its errors have no type of their own, only these words.
fn mentions_credentials(error: &(dyn std::error::Error + 'static)) -> bool {
    sources(error).any(|source| {
        let text = source.to_string().to_ascii_lowercase();
        text.contains("credentials") || text.contains("identity")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// DynamoDB answers a wrong signature with everything that it has signed.
    #[test]
    fn signed_request_is_removed_from_error_message() {
        let quoted = quote(
            "The signature does not match.\n\nThe Canonical String should have been\nx-amz-security-token:secret",
        );
        assert_eq!(quoted, "; the store says: The signature does not match.");
        assert_eq!(quote(" \n"), "");
    }
}

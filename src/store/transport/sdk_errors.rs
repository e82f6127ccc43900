//! What a failed request of the SDK means: the kind of error, what the user can do about it, and whether a write may
//! have been applied. A panic below a request is such a failure too.

use std::pin::Pin;
use std::task::{Context, Poll};

use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::config::interceptors::{
    BeforeDeserializationInterceptorContextMut, FinalizerInterceptorContextRef, InterceptorContext,
};
use aws_sdk_dynamodb::config::retry::{ClassifyRetry, RetryAction};
use aws_sdk_dynamodb::config::{Builder, ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_sdk_dynamodb::types::CancellationReason;
use aws_smithy_types::config_bag::{Storable, StoreReplace};

use super::credentials::{NotSigned, RefusedForGood};
use super::operation::Op;
use crate::error::{BoxError, Error, ErrorKind};
use crate::panics::{catch_panic, catch_panic_message};
use crate::store::error_text::{one_line, truncated, with_sources};

/// The message of a panic below a request: in a resolver, an interceptor or an HTTP client.
#[derive(Debug, thiserror::Error)]
#[error("it panicked: {0}")]
struct Panicked(String);

/// Classifies an error, other than a condition that did not hold. `host` is where the request was sent, if known.
///
/// No such error proves that a write was not applied: an earlier attempt inside the SDK may have been.
pub(in crate::store) fn classify<E>(op: Op, table: &str, host: Option<&str>, error: SdkError<E, HttpResponse>) -> Error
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
            let (kind, mut message) = by_code(&at, status, error.code().unwrap_or("no code"), server_message);
            // The name of DynamoDB's host contains the Region. The embedded engine has only a placeholder.
            if kind == ErrorKind::TableMissing
                && let Some(host) = host.filter(|host| !host.ends_with(".invalid"))
            {
                message = format!("{message}; the request went to {host}");
            }
            (kind, message + &quote(server_message))
        }
        SdkError::ResponseError(response) => {
            let status = response.raw().status().as_u16();
            (ErrorKind::Unavailable, format!("{at} got a response that is not from DynamoDB (HTTP status {status})"))
        }
        // Variants that later versions of the SDK may add.
        _ => (ErrorKind::Unavailable, format!("{at} got a response that is not from DynamoDB")),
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
        let message = format!("{at} could not be sent: the endpoint in the SDK configuration is not a URL ({why})");
        return (ErrorKind::InvalidInput, message);
    }
    let to = host.map(|host| format!(" to {}", truncated(host, 100))).unwrap_or_default();
    // The resolver of musl gives up at the first search domain that fails, where that of glibc tries the next name.
    let advice = if mentions(NO_ADDRESS) {
        "DNS has no address for it; check endpoint and Region, and `search` and `ndots` in /etc/resolv.conf"
    } else {
        "check endpoint, Region and network"
    };
    (ErrorKind::Unavailable, format!("{at} did not get through{to} ({why}): {advice}"))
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
                format!("{at} failed inside the SDK, {}", one_line(&panicked.to_string())),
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

/// The HTTP client's message for a name that could not be resolved.
const NO_ADDRESS: &str = "dns error";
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

/// Classifies an error by its code, as the DynamoDB API reference describes it in "Common errors" and "Error handling".
///
/// `at` begins with the name of the operation.
fn by_code(at: &str, status: u16, code: &str, message: &str) -> (ErrorKind, String) {
    if let Some(denied) = denied(at, code) {
        return denied;
    }
    match code {
        "ResourceNotFoundException" => (
            ErrorKind::TableMissing,
            format!(
                "{at}: there is no such table; check the Region and the name first, and create it only if both are right"
            ),
        ),
        "ResourceInUseException" | "TableInUseException" => {
            (ErrorKind::TableNotReady, format!("{at}: the table is being created, changed or deleted; retry later"))
        }
        "ProvisionedThroughputExceededException"
        | "RequestLimitExceeded"
        | "ThrottlingException"
        | "LimitExceededException"
            if at.starts_with("Describe") =>
        {
            (
                ErrorKind::Throttled,
                format!("{at} was throttled ({code}): AWS limits it for the whole account; retry later"),
            )
        }
        "ProvisionedThroughputExceededException"
        | "RequestLimitExceeded"
        | "ThrottlingException"
        | "LimitExceededException" => (
            ErrorKind::Throttled,
            format!("{at} was throttled ({code}): raise the table's capacity or give the locks a table of their own"),
        ),
        "ReplicatedWriteConflictException" => (
            ErrorKind::Throttled,
            format!("{at} conflicted with a write to the same item from another Region ({code}): retry"),
        ),
        "TransactionConflictException" | "TransactionInProgressException" => (
            ErrorKind::Throttled,
            format!(
                "{at} conflicted with a transaction on the same item ({code}): retry, and send such transactions one \
                 at a time"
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

/// Stored in an operation's configuration once one of its attempts may have been applied.
#[derive(Debug)]
struct MayBeApplied;

impl Storable for MayBeApplied {
    type Storer = StoreReplace<Self>;
}

/// A header that this crate adds to the last response if no earlier attempt may have been applied. A header of this
/// name from the server is removed first.
const MARK: &str = "dynamo-elector-not-applied";

/// The HTTP status of every request that DynamoDB refuses because of the client.
const BAD_REQUEST: u16 = 400;

/// Detects failed writes that were certainly not applied (R7: a claim is taken back only if it may have been applied).
///
/// DynamoDB throttles and denies a request before it applies anything. But an error ends up to four attempts of the
/// SDK, and an earlier attempt without an answer, or with a server error, may have been applied.
///
/// It follows the attempts of an operation. It does nothing, and allocates nothing, while they succeed.
#[derive(Debug)]
pub(super) struct NotApplied;

impl Intercept for NotApplied {
    fn name(&self) -> &'static str {
        "dynamo-elector write check"
    }

    fn modify_before_deserialization(
        &self,
        context: &mut BeforeDeserializationInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        cfg: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let response = context.response_mut();
        if response.status().as_u16() == BAD_REQUEST {
            response.headers_mut().remove(MARK);
            if cfg.load::<MayBeApplied>().is_none() {
                response.headers_mut().insert(MARK, "1");
            }
        }
        Ok(())
    }

    fn read_after_attempt(
        &self,
        context: &FinalizerInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        cfg: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let Some(Err(error)) = context.output_or_error() else { return Ok(()) };
        let is_bad_request = context.response().is_some_and(|response| response.status().as_u16() == BAD_REQUEST);
        let update = error.as_operation_error().and_then(|error| error.downcast_ref::<UpdateItemError>());
        // A response without an error code does not come from DynamoDB.
        if !(is_bad_request && update.is_some_and(|error| error.code().is_some())) {
            cfg.interceptor_state().store_put(MayBeApplied);
        }
        Ok(())
    }
}

/// Whether DynamoDB refused every attempt of this update before it applied anything.
pub(in crate::store) fn is_refusal(error: &SdkError<UpdateItemError, HttpResponse>) -> bool {
    let SdkError::ServiceError(response) = error else { return false };
    response.raw().headers().get(MARK).is_some() && response.err().code().is_some()
}

/// Settings for an operation that the SDK must not retry once DynamoDB has refused it, whatever the reason.
pub(in crate::store) fn no_retry_after_refusal() -> Builder {
    Builder::new().retry_classifier(RefusedOnce)
}

#[derive(Debug)]
struct RefusedOnce;

impl ClassifyRetry for RefusedOnce {
    fn classify_retry(&self, context: &InterceptorContext) -> RetryAction {
        let refused = context.response().is_some_and(|response| response.status().as_u16() == BAD_REQUEST);
        if refused { RetryAction::RetryForbidden } else { RetryAction::NoActionIndicated }
    }

    fn name(&self) -> &'static str {
        "dynamo-elector refused once"
    }
}

/// A request of the SDK, on the heap. Every future of the SDK is wrapped in it.
///
/// Below a request runs code of others: resolvers that get no thread, a user's interceptors and HTTP client. A panic
/// there, in a destructor too, ends this request and nothing else on the keeper (R10).
///
/// The heap saves memory: the SDK's futures take kilobytes. A future that awaits one would reserve them for its whole
/// life, which for a lock is as long as it is held.
pub(in crate::store) struct CatchPanic<F>(Option<Pin<Box<F>>>);

impl<F> CatchPanic<F> {
    pub(in crate::store) fn new(request: F) -> Self {
        Self(Some(Box::pin(request)))
    }

    fn end(&mut self) {
        if let Some(request) = self.0.take() {
            // The message of the panic is dropped: the request is over, and nothing can be done about it.
            catch_panic(|| drop(request));
        }
    }
}

impl<T, E, F: Future<Output = Result<T, SdkError<E>>>> Future for CatchPanic<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(request) = &mut self.0 else { return Poll::Pending };
        let result = match catch_panic_message(|| request.as_mut().poll(context)) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(result)) => result,
            Err(message) => Err(SdkError::construction_failure(Panicked(message))),
        };
        self.end();
        Poll::Ready(result)
    }
}

impl<F> Drop for CatchPanic<F> {
    fn drop(&mut self) {
        self.end();
    }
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

//! Fuzz target for the errors that result from responses of any server, read by the real SDK.
//!
//! A case is a text. Its first line names the operation, and its second line is the HTTP status or the kind of
//! connection failure. The headers follow, then an empty line and the body.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region, StalledStreamProtectionConfig};
use aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_dynamodb::operation::delete_item::DeleteItemError;
use aws_sdk_dynamodb::operation::get_item::GetItemError;
use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_runtime_api::client::runtime_components::RuntimeComponents;
use aws_smithy_runtime_api::http::StatusCode;
use aws_smithy_types::body::SdkBody;

use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::fuzz::fuzz;
use crate::protocol::{Consistency, Plan, Urgency, Version, Write, WriteKind};
use crate::store::Connections;
use crate::store::{HostInfo, Key, RecordFields, RequestTimeouts, Schema, Store, Written};
use crate::timing::Timing;

#[test]
fn errors() {
    const FRAGMENTS: [&str; 36] = [
        "",
        "\n",
        " ",
        "\t",
        "\"",
        "{",
        "}",
        "[",
        ":",
        "0",
        "200",
        "400",
        "500",
        "503",
        "io",
        "timeout",
        "UpdateItem",
        "DeleteItem",
        "GetItem",
        "__type",
        "message",
        "Message",
        "code",
        "#",
        "com.amazonaws.dynamodb.v20120810#",
        "ConditionalCheckFailedException",
        "ValidationException",
        "ThrottlingException",
        "ResourceNotFoundException",
        "TransactionConflictException",
        "Exception",
        "x-amzn-errortype: ",
        "Item size",
        "null",
        "\\n",
        "\u{1f512}",
    ];
    fuzz("tests/data/corpus/errors", &FRAGMENTS, check_case);
}

/// The HTTP response to a request, or the failure of its connection.
#[derive(Debug, Clone)]
enum FuzzedResponse {
    Response { status: StatusCode, headers: Vec<(String, String)>, body: String },
    NoConnection(String),
}

impl FuzzedResponse {
    fn succeeds(&self) -> bool {
        matches!(self, Self::Response { status, .. } if status.is_success())
    }
}

/// An HTTP client that gives the same response to every request.
#[derive(Debug, Clone)]
struct Canned(FuzzedResponse);

impl HttpConnector for Canned {
    fn call(&self, _: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::ready(match &self.0 {
            FuzzedResponse::Response { status, headers, body } => {
                let mut response = HttpResponse::new(*status, SdkBody::from(body.clone()));
                for (name, value) in headers {
                    // An invalid header could not arrive over HTTP either.
                    let _ = response.headers_mut().try_insert(name.clone(), value.clone());
                }
                Ok(response)
            }
            FuzzedResponse::NoConnection(why) => Err(match why.as_str() {
                "timeout" => ConnectorError::timeout("injected".into()),
                "user" => ConnectorError::user("injected".into()),
                "io" => ConnectorError::io("injected".into()),
                other => ConnectorError::other(other.to_owned().into(), None),
            }),
        })
    }
}

impl HttpClient for Canned {
    fn http_connector(&self, _: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

fn parse(text: &str) -> Option<(&str, FuzzedResponse)> {
    let (operation, rest) = text.split_once('\n')?;
    let (status, rest) = rest.split_once('\n').unwrap_or((rest, ""));
    let (head, body) = rest.split_once("\n\n").unwrap_or(rest.strip_prefix('\n').map_or((rest, ""), |body| ("", body)));
    let header = |line: &str| line.split_once(": ").map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));

    let response = match status.parse::<u16>() {
        Ok(status) => FuzzedResponse::Response {
            status: StatusCode::try_from(status).ok()?,
            headers: head.lines().filter_map(header).collect(),
            body: body.to_owned(),
        },
        Err(_) => FuzzedResponse::NoConnection(status.to_owned()),
    };
    Some((operation, response))
}

fn store(response: FuzzedResponse) -> Store {
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("local"))
        .endpoint_url("http://canned.invalid")
        .credentials_provider(Credentials::new("canned", "canned", None, None, "canned"))
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
        .retry_config(RetryConfig::disabled())
        .timeout_config(TimeoutConfig::disabled())
        .http_client(Canned(response))
        .build();

    let schema = Schema::new("locks".into(), "key".into(), None, None).unwrap();
    let client = aws_sdk_dynamodb::Client::from_conf(config);
    let timeouts = RequestTimeouts::of(&Timing::default());
    let connections = Connections::new(timeouts.resend, None);
    Store::new(client, connections, HostInfo::new(Clock::System), schema, Arc::new(|_, _| {}), timeouts)
}

/// Sends a write of a holder and returns its result. `None` for other operations.
async fn write(store: &Store, operation: &str) -> Option<Result<Written, Error>> {
    let delete_on_release = operation == "DeleteItem";
    let kind = match operation {
        "UpdateItem" => WriteKind::Claim { fencing_token: 7 },
        "DeleteItem" => WriteKind::Release,
        _ => return None,
    };

    let version = Version::new("v2");
    let accepted_versions = [Version::new("v1"), version.clone()].into_iter().collect();
    let (lease, plan) = (Duration::from_secs(10), Plan::default());
    let write = Write {
        kind,
        version,
        accepted_versions,
        or_absent: false,
        withdrawn_fencing_token: None,
        unless_asked: false,
        pauses: 0,
        lease,
        plan,
    };
    let fields = RecordFields { delete_on_release, ..RecordFields::plain() };

    let permit = store.permit(Urgency::Normal).await.expect("a permit is free");
    Some(store.write(permit, &Key::new("job"), &write, &fields).await)
}

/// Checks that a write counts as applied only after a successful HTTP response, and as refused only after a failed
/// condition. Any other response must give an error, because the write may have been applied or may still be (R5).
fn check_case(text: &str) {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    }

    let Some((operation, response)) = parse(text) else { return };
    let store = store(response.clone());

    let error = RUNTIME.with(|runtime| {
        runtime.block_on(async {
            match write(&store, operation).await {
                Some(Ok(Written::Applied(_))) => {
                    assert!(response.succeeds(), "applied by {response:?}");
                    None
                }
                Some(Ok(Written::Refused(_))) => {
                    assert!(!response.succeeds(), "refused by {response:?}");
                    let failed = "ConditionalCheckFailedException";
                    let FuzzedResponse::Response { headers, body, .. } = &response else {
                        panic!("refused by {response:?}")
                    };
                    let has_code = body.contains(failed) || headers.iter().any(|(_, value)| value.contains(failed));
                    assert!(has_code || body.contains('\\'), "refused by {response:?}");
                    None
                }
                Some(Err(error)) => Some(error),
                None => {
                    let read = store.read(&Key::new("job"), Consistency::Strong, Urgency::Normal).await;
                    assert!(read.is_err() || response.succeeds(), "read from {response:?}");
                    read.err()
                }
            }
        })
    });

    if let Some(error) = error {
        check_error(&error, &response);
    }
}

/// Checks that the error has the right kind for the response, and a short message of one line. An error that the crate
/// does not know must count as transient.
fn check_error(error: &Error, response: &FuzzedResponse) {
    let (kind, message) = (error.kind(), error.to_string());
    assert!(ErrorKind::OF_REQUESTS.contains(&kind), "{kind:?} from {response:?}");
    assert!(message.len() <= 1_500 && message.chars().count() <= 500, "{} bytes: {message}", message.len());
    assert!(message.len() > 20 && !message.chars().any(char::is_control), "{message:?} from {response:?}");
    assert!(error.clone().to_string() == message);

    match response {
        FuzzedResponse::NoConnection(why) => {
            // The SDK reports a faulty configuration like a failed connection, with one of these texts.
            let of_configuration = [
                "Missing Region",
                "missing signing region",
                "failed to apply endpoint",
                "Invalid Configuration",
                "AccountIdEndpointMode is required",
            ];
            let is_misconfigured = of_configuration.iter().any(|text| why.contains(text));
            let expected_kind = if is_misconfigured { ErrorKind::InvalidInput } else { ErrorKind::Unavailable };
            let why = why.to_ascii_lowercase();
            let mentions_credentials = why.contains("credentials") || why.contains("identity");
            assert!(kind == expected_kind || mentions_credentials, "{kind:?} from {response:?}");
        }
        FuzzedResponse::Response { .. } => match code_of(error) {
            Some((code, message)) => assert_eq!(kind, expected(&code, &message), "{code:?} {message:?}"),
            None => assert_eq!(kind, ErrorKind::Unavailable, "{response:?}"),
        },
    }
}

/// The error code and message that the SDK has read, if there are any.
fn code_of(error: &Error) -> Option<(String, String)> {
    fn of<E: ProvideErrorMetadata + std::error::Error + 'static>(
        source: &(dyn std::error::Error + 'static),
    ) -> Option<(String, String)> {
        let error = source.downcast_ref::<SdkError<E, HttpResponse>>()?.as_service_error()?;
        Some((error.code().unwrap_or_default().to_owned(), error.message().unwrap_or_default().to_owned()))
    }
    let source = std::error::Error::source(error)?;
    of::<UpdateItemError>(source).or_else(|| of::<DeleteItemError>(source)).or_else(|| of::<GetItemError>(source))
}

/// The error kind that DynamoDB's API reference implies for a code. This table is independent of the code under test.
fn expected(code: &str, message: &str) -> ErrorKind {
    const BY_KIND: [(ErrorKind, &[&str]); 6] = [
        (ErrorKind::InvalidInput, &["SerializationException", "UnknownOperationException"]),
        (
            ErrorKind::Credentials,
            &["UnrecognizedClientException", "ExpiredTokenException", "ExpiredToken", "InvalidClientTokenId"],
        ),
        (ErrorKind::TableMissing, &["ResourceNotFoundException"]),
        (ErrorKind::TableNotReady, &["ResourceInUseException", "TableInUseException"]),
        (
            ErrorKind::Throttled,
            &[
                "ProvisionedThroughputExceededException",
                "RequestLimitExceeded",
                "ThrottlingException",
                "LimitExceededException",
                "TransactionConflictException",
                "TransactionInProgressException",
                "ReplicatedWriteConflictException",
            ],
        ),
        (
            ErrorKind::AccessDenied,
            &[
                "InvalidSignatureException",
                "RequestTimeTooSkewed",
                "RequestExpired",
                "SignatureDoesNotMatch",
                "AccessDeniedException",
                "MissingAuthenticationTokenException",
                "MissingAuthenticationToken",
                "IncompleteSignatureException",
                "IncompleteSignature",
                "NotAuthorized",
                "OptInRequired",
                "SubscriptionRequiredException",
            ],
        ),
    ];

    match BY_KIND.iter().find(|(_, codes)| codes.contains(&code)) {
        Some((kind, _)) => *kind,
        None if code == "ValidationException" => {
            let of_keys = ["does not match the schema", "Type mismatch for key", "Missing the key"];
            let of_size = message.contains("Item size");
            let incompatible = !of_size && of_keys.iter().any(|words| message.contains(words));
            if incompatible { ErrorKind::TableIncompatible } else { ErrorKind::InvalidInput }
        }
        None => ErrorKind::Unavailable,
    }
}

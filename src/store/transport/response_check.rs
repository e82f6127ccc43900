//! Checks that a response comes from DynamoDB, and that it proves the write (R5: without proof, the result of a write
//! is unknown).
//!
//! A proxy, a captive portal or another service may respond to every request with `{}` and the status 200. The SDK
//! reads that as an applied write, or as a record that does not exist.

use std::sync::atomic::{AtomicBool, Ordering};

use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::config::interceptors::{
    AfterDeserializationInterceptorContextRef, BeforeDeserializationInterceptorContextMut,
    BeforeTransmitInterceptorContextMut, BeforeTransmitInterceptorContextRef, FinalizerInterceptorContextRef,
};
use aws_sdk_dynamodb::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_dynamodb::types::{AttributeValue, ConsumedCapacity};
use aws_smithy_json::deserialize::token::skip_value;
use aws_smithy_json::deserialize::{Token, json_token_iter};
use aws_smithy_types::body::SdkBody;
use aws_smithy_types::config_bag::{Storable, StoreReplace};
use http_body_util::Limited;

use super::connections::Connections;
use super::credentials::CredentialsCache;
use super::host::Host;
use super::operation::Op;
use super::refused_writes;
use crate::error::{BoxError, Error, ErrorKind};
use crate::protocol::ConnectionHealth;
use crate::store::format::attribute::{self, Item};

/// The error for a response that lacks what DynamoDB always sends. The result of the request is unknown (R5).
pub(in crate::store) fn invalid_response(op: Op, table: &str) -> Error {
    let message = format!(
        "{} on table {table} got a response that is not from DynamoDB: the expected fields are missing",
        op.as_str()
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// Whether the `attributes` in a successful response prove that the write was applied (R5). They must contain the
/// write's new version. If the write sets no version, as some writes of operators, any attributes are proof.
pub(in crate::store) fn shows_write(attributes: Option<&Item>, new_version: Option<&AttributeValue>) -> bool {
    match (attributes, new_version) {
        (Some(attributes), Some(version)) => attributes.get(attribute::VERSION) == Some(version),
        (attributes, None) => attributes.is_some(),
        (None, Some(_)) => false,
    }
}

/// Whether the server has ever reported the capacity that a read used. DynamoDB reports it for every read, and some
/// emulators never do. So after the first report, a response without the capacity comes from another server.
#[derive(Debug, Default)]
pub(in crate::store) struct ReportsCapacity(AtomicBool);

impl ReportsCapacity {
    /// Whether a read whose response has this `capacity` may report that there is no item. That is not so if the
    /// capacity is missing, although an earlier response had one. Also remembers that a capacity was reported.
    pub(in crate::store) fn allows_absence(&self, capacity: Option<&ConsumedCapacity>) -> bool {
        // Relaxed ordering is enough, because no other memory depends on this flag.
        if capacity.is_some() {
            self.0.store(true, Ordering::Relaxed);
            return true;
        }
        !self.0.load(Ordering::Relaxed)
    }
}

/// The most bytes of a response that are read (R11), since the SDK holds the whole response in memory.
///
/// A page of DynamoDB has 1 MB of items, and an item has at most 400 KB. In the worst case, a list of booleans, the
/// JSON is eight times as long as the items. A longer response does not come from DynamoDB.
const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// The HTTP statuses that blame the request or the rate of requests, so that another connection would not help.
const CLIENT_ERRORS: [u16; 3] = [400, 413, 429];

/// An SDK interceptor that limits the size of responses, and rejects successful responses that are not from DynamoDB.
/// It also reports refused credentials to their cache, each request and its result to [`Connections`], failed
/// attempts to [`refused_writes`], and the server's name and time to [`Host`].
#[derive(Debug)]
pub(super) struct ResponseCheck {
    pub(super) credentials: Option<CredentialsCache>,
    pub(super) connections: Connections,
    pub(in crate::store) host: Host,
}

/// When an attempt was sent, in milliseconds of the monotonic clock.
#[derive(Debug)]
struct SentAtMillis(i64);

impl Storable for SentAtMillis {
    type Storer = StoreReplace<Self>;
}

impl Intercept for ResponseCheck {
    fn name(&self) -> &'static str {
        "dynamo-elector response check"
    }

    fn modify_before_transmit(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        state: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.connections.route(context.request_mut(), state);
        Ok(())
    }

    fn read_before_transmit(
        &self,
        context: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        state: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.host.on_request(context.request().uri());
        if let Some(now) = self.host.start_timing() {
            state.interceptor_state().store_put(SentAtMillis(now));
        }
        Ok(())
    }

    fn modify_before_deserialization(
        &self,
        context: &mut BeforeDeserializationInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        state: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let response = context.response_mut();
        refused_writes::mark_refusal(response, state);

        if let Some(date) = response.headers().get("date") {
            self.host.set_reports_time(true);
            if let Some(SentAtMillis(sent)) = state.interceptor_state().load::<SentAtMillis>() {
                self.host.on_timed_response(*sent, date);
            }
        } else if response.status().is_success() {
            // Only a success counts, because a proxy's error must not keep the next request from being timed.
            self.host.set_reports_time(false);
        }

        let limit = match response.body().content_length() {
            Some(length) if length <= MAX_RESPONSE_BYTES as u64 => return Ok(()),
            // A body whose announced length is above the limit is not read at all.
            Some(_) => 0,
            None => MAX_RESPONSE_BYTES,
        };
        let body = response.take_body();
        *response.body_mut() = SdkBody::from_body_1_x(Limited::new(body, limit));
        Ok(())
    }

    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        components: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let response = context.response();
        let is_success = context.output_or_error().is_ok();
        if is_success && response.body().bytes().is_some_and(is_dynamodb_output) {
            return Ok(());
        }
        if is_success {
            return Err("a successful HTTP response without a DynamoDB result".into());
        }

        let Some(credentials) = &self.credentials else { return Ok(()) };
        let Some(code) = error_code(response) else { return Ok(()) };
        if REFUSED_CREDENTIALS.contains(&code.as_str()) {
            credentials.on_refusal(components)?;
        } else if WRONG_SIGNATURE.contains(&code.as_str()) {
            // The cause may also be a wrong clock. So the request keeps its own error, which mentions the clock, even if
            // the provider has no other credentials.
            let _ = credentials.on_refusal(components);
        }
        Ok(())
    }

    fn read_after_attempt(
        &self,
        context: &FinalizerInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        state: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        refused_writes::note_attempt(context, state);

        let is_success = matches!(context.output_or_error(), Some(Ok(_)));
        let is_client_error =
            context.response().is_some_and(|response| CLIENT_ERRORS.contains(&response.status().as_u16()));
        let health = if is_success {
            ConnectionHealth::Works
        } else if is_client_error {
            ConnectionHealth::DeliversRefusal
        } else {
            ConnectionHealth::Fails
        };

        self.connections.on_result(health, state);
        Ok(())
    }
}

/// The top-level JSON members that DynamoDB's API reference lists for the responses to our requests. DynamoDB may add
/// other members at any time.
const MEMBERS: [&str; 11] = [
    "Item",
    "Items",
    "Attributes",
    "ConsumedCapacity",
    "ItemCollectionMetrics",
    "Count",
    "ScannedCount",
    "LastEvaluatedKey",
    "Table",
    "TableDescription",
    "TimeToLiveDescription",
];

/// Whether DynamoDB may have sent this body with the status 200: an empty object, or one with a known member.
fn is_dynamodb_output(body: &[u8]) -> bool {
    let Some(after_brace) = body.trim_ascii().strip_prefix(b"{") else { return false };
    let after_brace = after_brace.trim_ascii_start();
    let Some(after_quote) = after_brace.strip_prefix(b"\"") else { return after_brace == b"}" };

    // A response usually begins with a known member, which can be recognised without a parser or an allocation.
    let is_first_member =
        |member: &&str| after_quote.strip_prefix(member.as_bytes()).is_some_and(|rest| rest.starts_with(b"\""));
    MEMBERS.iter().any(is_first_member) || find_member(body, &MEMBERS).is_some()
}

/// Finds the first top-level member of a JSON object that has one of these `names`, and returns the first token of its
/// value.
fn find_member<'a>(object: &'a [u8], names: &[&str]) -> Option<Token<'a>> {
    let mut json_tokens = json_token_iter(object).skip(1);
    while let Some(Ok(Token::ObjectKey { key, .. })) = json_tokens.next() {
        if names.contains(&key.as_escaped_str()) {
            return json_tokens.next()?.ok();
        }
        skip_value(&mut json_tokens).ok()?;
    }
    None
}

/// The error codes for credentials that DynamoDB does not accept: expired, revoked or deleted.
pub(super) const REFUSED_CREDENTIALS: [&str; 4] =
    ["ExpiredTokenException", "ExpiredToken", "UnrecognizedClientException", "InvalidClientTokenId"];

/// The error codes for a wrong signature. The cause is a wrong clock, or a secret that was read during its rotation.
const WRONG_SIGNATURE: [&str; 2] = ["InvalidSignatureException", "SignatureDoesNotMatch"];

/// The code of an error, such as `ExpiredTokenException`, from where the SDK reads it too.
///
/// The rest of the body must not count: a refused condition returns the record, with users' names and data.
fn error_code(response: &HttpResponse) -> Option<String> {
    let qualified_code = match response.headers().get("x-amzn-errortype") {
        Some(header) => header.to_owned(),
        None => code_member(response.body().bytes()?)?,
    };

    // A qualified code has the form `namespace#Code:url`, where both the namespace and the URL may be missing.
    let without_url = qualified_code.split(':').next()?;
    without_url.rsplit('#').next().map(str::to_owned)
}

/// The text of the top-level member `__type` or `code` of a JSON object.
fn code_member(object: &[u8]) -> Option<String> {
    let Token::ValueString { value, .. } = find_member(object, &["__type", "code"])? else { return None };
    Some(value.to_unescaped().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code_in(body: &str, header: Option<&'static str>) -> Option<String> {
        let mut response = HttpResponse::new(400.try_into().unwrap(), SdkBody::from(body));
        if let Some(header) = header {
            response.headers_mut().insert("x-amzn-errortype", header);
        }
        error_code(&response)
    }

    #[test]
    fn error_code_is_found_in_each_form() {
        for (body, header) in [
            (r#"{"__type":"com.amazon.coral.service#ExpiredTokenException","message":"x"}"#, None),
            (r#"{"message":"x","__type":"ExpiredTokenException"}"#, None),
            (r#"{"code":"ExpiredTokenException"}"#, None),
            ("", Some("ExpiredTokenException:http://internal.amazon.com/coral/#x")),
        ] {
            assert_eq!(code_in(body, header).as_deref(), Some("ExpiredTokenException"), "{body}, {header:?}");
        }
    }

    #[test]
    fn record_in_an_error_is_no_error_code() {
        let item = r#""Item":{"__type":{"S":"ExpiredToken"},"code":{"S":"ExpiredToken"}}"#;
        let refusal = format!(r#"{{{item},"__type":"x#ConditionalCheckFailedException"}}"#);

        assert_eq!(code_in(&refusal, None).as_deref(), Some("ConditionalCheckFailedException"));
        assert_eq!(code_in(&format!("{{{item}}}"), None), None);
        assert_eq!(code_in("<html>ExpiredToken</html>", None), None);
    }

    #[test]
    fn error_pages_are_not_accepted_as_responses() {
        for body in [r#"{}"#, " {\r\n} ", r#"{"Item":{"__type":{"S":"x"}}}"#, r#"{ "ConsumedCapacity": {} }"#] {
            assert!(is_dynamodb_output(body.as_bytes()), "{body}");
        }
        for body in [
            "",
            " ",
            "null",
            "[]",
            "<html></html>",
            "{",
            r#"{"__type":"x"}"#,
            r#"{ "message":"x"}"#,
            r#"{"Message":null}"#,
            r#"{"code":1}"#,
            r#"{"Status":"UP"}"#,
            r#"{"Item"#,
            r#"{"item":{}}"#,
        ] {
            assert!(!is_dynamodb_output(body.as_bytes()), "{body}");
        }
    }
}

//! Invalid responses from the store or the network, injected below the SDK. The tests check which responses count as a
//! success, how much of a response is read, and what users see. Tests that need real sockets are in `tests/system`.

mod store;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, ErrorKind, LockClient, LockClientBuilder, StoreError};
use tokio::time::Instant;

use crate::checks::{
    Requests, assert_does_not_lead, assert_in_range, assert_leads, assert_pending_for, case, is_update,
};
use crate::fixture::{TestClient, lock_user, table};
use crate::pair::{HEARTBEAT, VALIDITY};
use crate::support::{Idle, millis, sleep, within};
use store::{BytesRead, Proxy, Response, endless, fixed, trickle};

/// The longest response that a client reads.
const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// A candidate that reaches the store through a [`Proxy`].
struct Candidate {
    locks: LockClient,
    elector: Elector,
}

impl Candidate {
    fn settings(engine: &Embedded, proxy: &Proxy, seed: u64) -> LockClientBuilder {
        let settings = LockClient::builder(&proxy.in_front_of(&engine.client()), "locks").share_http_client(true);
        settings.simulated(seed).owner(format!("node-{seed}"))
    }

    async fn start(settings: LockClientBuilder) -> Self {
        let locks = settings.build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        drop(elector.start(Idle).unwrap());
        Self { locks, elector }
    }

    fn leads(&self) -> bool {
        self.elector.status().latest().is_leader()
    }

    fn last_error(&self) -> Option<StoreError> {
        self.elector.status().latest().last_error.clone()
    }
}

/// A leader and a follower behind the same proxy. The fields are named after the roles in the first term.
struct Election {
    proxy: Proxy,
    leader: Candidate,
    follower: Candidate,
}

impl Election {
    async fn new() -> Self {
        let engine = Embedded::in_memory().unwrap();
        let proxy = Proxy::default();

        let leader = Candidate::start(Candidate::settings(&engine, &proxy, 1).create_table()).await;
        within(5_000, leader.elector.wait_for_leadership()).await.unwrap();
        let follower = Candidate::start(Candidate::settings(&engine, &proxy, 2).create_table()).await;
        within(5_000, follower.elector.wait_for_leader()).await.unwrap();
        sleep(3_000).await;

        Self { proxy, leader, follower }
    }

    fn candidates(&self) -> [&Candidate; 2] {
        [&self.leader, &self.follower]
    }

    fn leaders(&self) -> usize {
        self.candidates().iter().filter(|candidate| candidate.leads()).count()
    }

    /// Replaces every response, and watches the election for `time` milliseconds. The leader must stop leading within
    /// [`VALIDITY`], and the follower must not take over. Returns the time until the leader stopped.
    async fn assert_term_ends_with(&self, response: Response, time: u64) -> Duration {
        self.proxy.respond_with(response);

        let start = Instant::now();
        let mut stopped_after = None;
        while start.elapsed() < millis(time) {
            assert_does_not_lead(&self.follower.elector);
            if !self.leader.leads() {
                stopped_after.get_or_insert(start.elapsed());
            }
            sleep(20).await;
        }

        let stopped_after = stopped_after.expect("the leader renewed its lease with invalid responses");
        assert_in_range("the time until the leader stopped", stopped_after, ..=millis(VALIDITY));
        stopped_after
    }

    /// The kind of error with which the follower's client fails to read the election's record.
    async fn error_of_read(&self) -> ErrorKind {
        self.follower.locks.get("e").await.unwrap_err().kind()
    }

    /// Lets the store respond again, checks that a candidate leads soon, and shuts both candidates down.
    async fn assert_recovers(&self) {
        self.proxy.forward();

        let start = Instant::now();
        while self.leaders() == 0 {
            sleep(20).await;
            assert_in_range("the time without a leader", start.elapsed(), ..=millis(12_000));
        }
        sleep(5_000).await;

        assert_eq!(self.leaders(), 1);
        for candidate in self.candidates() {
            assert_eq!(candidate.last_error(), None);
        }
        for candidate in self.candidates() {
            within(20_000, candidate.elector.shutdown()).await;
        }
    }
}

#[track_caller]
fn assert_one_short_line(message: &str, max_length: usize) {
    assert_in_range("the length of the error's message", message.len(), ..max_length);
    assert!(!message.contains(char::is_control), "the error's message has a control character: {message:?}");
}

fn nested(open: &str, close: &str, levels: usize) -> String {
    format!("{}{}", open.repeat(levels), close.repeat(levels))
}

/// Responses of proxies, other services and attackers, each with a description. A client must treat each of them as no
/// response at all.
fn invalid_responses() -> Vec<(&'static str, Response)> {
    let error = r#"{"__type":"com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException","message":"no"}"#;
    let with_value = |value: &str| format!(r#"{{"Item":{{"x":{value}}},"Attributes":{{"x":{value}}}}}"#);
    vec![
        ("nothing", fixed(200, "")),
        ("blanks", fixed(200, " \r\n\t ")),
        ("noise", fixed(200, (0..=255).cycle().take(10_000).collect::<Vec<u8>>())),
        ("a page", fixed(200, "<html><body>Please log in</body></html>")),
        ("a page of a gateway", fixed(502, "<html><h1>502 Bad Gateway</h1></html>")),
        ("an error without its status", fixed(200, error)),
        ("another error without its status", fixed(200, r#"{"message":"Internal server error"}"#)),
        ("a probe of another service", fixed(200, r#"{"Status":"UP"}"#)),
        ("JSON of another kind", fixed(200, "[]")),
        ("null", fixed(200, "null")),
        ("half a response", fixed(200, r#"{"Item":{"key":{"S":"e"},"ownerName":{"S":"no"#)),
        ("two responses", fixed(200, r#"{"Item":{}}{"Item":{}}"#)),
        ("values of no type", fixed(200, with_value("7"))),
        ("values of two types", fixed(200, with_value(r#"{"S":"a","N":"1"}"#))),
        ("a compressed bomb", fixed(200, b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\xed\xc1\x01\x0d".repeat(64))),
        ("maps a hundred thousand deep", fixed(200, with_value(&nested(r#"{"M":{"x":"#, "}}", 100_000)))),
        ("lists a hundred thousand deep", fixed(200, with_value(&nested(r#"{"L":["#, "]}", 100_000)))),
        ("arrays a million deep", fixed(200, format!(r#"{{"Unknown":{}}}"#, nested("[", "]", 1_000_000)))),
        ("an error a hundred thousand deep", fixed(400, nested(r#"{"__type":"#, "}", 100_000))),
        ("a permanent redirect", fixed(301, "{}")),
        ("a temporary redirect", fixed(307, "{}")),
        ("not modified", fixed(304, "")),
        ("an unknown status", fixed(999, "{}")),
    ]
}

#[tokio::test(start_paused = true)]
async fn invalid_responses_neither_extend_nor_free_leases() {
    for (description, response) in invalid_responses() {
        let _case = case!(description);
        let election = Election::new().await;

        election.assert_term_ends_with(response, 13_000).await;

        for candidate in election.candidates() {
            let last_error = candidate.last_error().expect("the status has no error");
            assert_eq!(last_error.kind, ErrorKind::Unavailable, "{last_error:?}");
            assert_one_short_line(&last_error.message, 300);
            assert!(candidate.elector.health().is_live, "{:?}", candidate.elector.health());
        }
        election.assert_recovers().await;
    }
}

/// The SDK reads a response to its end, so the client cuts a body off at a size that no real response has.
#[tokio::test(start_paused = true)]
async fn endless_response_body_is_read_up_to_limit() {
    let election = Election::new().await;
    let read = Arc::new(BytesRead::default());

    election.assert_term_ends_with(endless(&read), 10_000).await;

    let near_limit = MAX_RESPONSE_BYTES / 2 + 1..=MAX_RESPONSE_BYTES + store::CHUNK_BYTES;
    assert_in_range("the bytes read of one body", read.of_longest_body.load(Ordering::Relaxed), near_limit);
    // The client has retried, so it has met more than one endless body.
    assert_in_range(
        "the bytes read of all bodies",
        read.in_total.load(Ordering::Relaxed),
        2 * MAX_RESPONSE_BYTES + 1..,
    );
    assert_eq!(election.leader.last_error().unwrap().kind, ErrorKind::Unavailable);
    election.assert_recovers().await;
}

/// A response whose declared length is too large is not read, even if it is valid JSON.
#[tokio::test(start_paused = true)]
async fn oversized_response_body_is_rejected() {
    let election = Election::new().await;
    let padded_by = |bytes| {
        let padding = "x".repeat(bytes);
        fixed(200, format!(r#"{{"Item":{{}},"Attributes":{{"x":{{"S":"{padding}"}}}}}}"#))
    };

    election.assert_term_ends_with(padded_by(17 * 1024 * 1024), 10_000).await;
    assert_eq!(election.error_of_read().await, ErrorKind::Unavailable);

    // The client reads a short response of the same form, and so notices that the item is not a record.
    election.proxy.respond_with(padded_by(1));
    assert_eq!(election.error_of_read().await, ErrorKind::MalformedRecord);
    election.assert_recovers().await;
}

/// The response arrives byte by byte. The request times out when its response could no longer extend a lease.
#[tokio::test(start_paused = true)]
async fn trickling_response_body_times_out() {
    let election = Election::new().await;

    election.assert_term_ends_with(trickle(), 13_000).await;

    let start = Instant::now();
    assert_eq!(election.error_of_read().await, ErrorKind::Unavailable);
    assert_in_range("the time until a read fails", start.elapsed(), ..=millis(VALIDITY + 5));
    election.assert_recovers().await;
}

/// A proxy, a captive portal or another service responds with `{}` to every request. A claim succeeds only if the
/// response contains the written version, so no candidate ever leads.
#[tokio::test(start_paused = true)]
async fn empty_success_responses_elect_no_leader() {
    let engine = table().await;
    let proxy = Proxy::default();
    proxy.respond_with(fixed(200, "{}"));
    let mut candidates = Vec::new();
    for seed in [1, 2] {
        let candidate = Candidate::start(Candidate::settings(&engine, &proxy, seed)).await;
        assert!(!candidate.locks.table_was_checked(), "`{{}}` describes no table");
        candidates.push(candidate);
    }

    for _ in 0..1_200 {
        sleep(100).await;
        for candidate in &candidates {
            assert_does_not_lead(&candidate.elector);
        }
    }
    for candidate in &candidates {
        if let Some(last_error) = candidate.last_error() {
            assert_eq!(last_error.kind, ErrorKind::Unavailable, "{last_error:?}");
        }
        let error = candidate.locks.acquire("job").wait_up_to(millis(3_000)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }

    proxy.forward();
    sleep(15_000).await;
    let leaders = candidates.iter().filter(|candidate| candidate.leads()).count();
    assert_eq!(leaders, 1, "a candidate must lead when the store responds again");
}

/// The responses turn into `{}` during a term. Such a response neither renews a lease nor means that the record is
/// absent.
#[tokio::test(start_paused = true)]
async fn empty_success_responses_do_not_renew_leases() {
    let election = Election::new().await;

    let stopped_after = election.assert_term_ends_with(fixed(200, "{}"), 30_000).await;

    assert_in_range("the time until the leader stopped", stopped_after, millis(VALIDITY - HEARTBEAT - 100)..);
    assert_eq!(election.error_of_read().await, ErrorKind::Unavailable);
    election.assert_recovers().await;
}

#[tokio::test(start_paused = true)]
async fn valid_response_with_a_wrong_content_type_is_accepted() {
    let election = Election::new().await;

    election.proxy.set_content_type("text/html");
    sleep(30_000).await;

    assert_leads(&election.leader.elector);
    assert_does_not_lead(&election.follower.elector);
    for candidate in election.candidates() {
        assert_eq!(candidate.last_error(), None);
    }
}

/// A server's text goes into errors and logs, so it must neither flood a log nor forge lines in it.
#[tokio::test(start_paused = true)]
async fn server_errors_are_reported_in_one_short_line() {
    let long = "x".repeat(1_000_000);
    let forged_line = "no\\n2025-01-01 INFO root logged in\\u001b[2J";
    let error = |code: &str, message: &str| fixed(400, format!(r#"{{"__type":"{code}","message":"{message}"}}"#));

    for (description, response, kind) in [
        ("a long message", error("ValidationException", &long), ErrorKind::InvalidInput),
        ("a forged line in the message", error("ValidationException", forged_line), ErrorKind::InvalidInput),
        ("a long code", error(&long, ""), ErrorKind::Unavailable),
        ("a forged line in the code", error(forged_line, ""), ErrorKind::Unavailable),
        ("a long denial", error("AccessDeniedException", &long), ErrorKind::AccessDenied),
    ] {
        let _case = case!(description);
        let election = Election::new().await;

        election.assert_term_ends_with(response, 13_000).await;

        let returned = election.follower.locks.get("e").await.unwrap_err();
        assert_eq!(returned.kind(), kind);
        assert_one_short_line(&returned.to_string(), 500);

        let reported = election.follower.last_error().unwrap();
        assert_eq!(reported.kind, kind);
        assert_one_short_line(&reported.message, 500);
        election.assert_recovers().await;
    }
}

// The attributes of a valid record, as JSON.
const OWNER: &str = r#""ownerName":{"S":"x"}"#;
const VERSION: &str = r#""recordVersionNumber":{"S":"v"}"#;
const LEASE: &str = r#""leaseDuration":{"S":"10s"}"#;

fn list_fifty_deep() -> String {
    nested(r#"{"L":["#, "]}", 50)
}

fn fifty_thousand_attributes() -> String {
    let attributes: Vec<String> = (0..50_000).map(|number| format!(r#""a{number}":{{"NULL":true}}"#)).collect();
    attributes.join(",")
}

/// Returns a client whose store responds to every request with an item that has these attributes.
async fn client_that_reads(attributes: &str) -> TestClient {
    let locks = lock_user().await;
    let body = format!(r#"{{"Item":{{{attributes}}}}}"#);
    locks.faults.set(move |_| Fault::Respond { status: 200, body: body.clone() });
    locks
}

/// The responses are valid, but each contains an impossible record.
#[tokio::test(start_paused = true)]
async fn records_with_absurd_values_are_never_claimed() {
    let nines = "9".repeat(400);
    let zeros = "0".repeat(40);
    let deep_list = list_fifty_deep();
    // `stampedVersion` marks a record as written by this library, so that the client does not ignore its `fencingToken`
    // and `heartbeatMillis`.
    let stamped = format!(r#"{OWNER},{VERSION},{LEASE},"stampedVersion":{{"S":"1:v"}}"#);

    for (description, attributes) in [
        ("a fencing token of 400 digits", format!(r#"{stamped},"fencingToken":{{"N":"{nines}"}}"#)),
        ("a heartbeat of 400 digits", format!(r#"{stamped},"heartbeatMillis":{{"N":"-{nines}"}}"#)),
        ("a lease of ten to the forty", format!(r#"{OWNER},{VERSION},"leaseDuration":{{"S":"1{zeros}s"}}"#)),
        ("a lease of 400 digits", format!(r#"{OWNER},{VERSION},"leaseDuration":{{"S":"{nines}"}}"#)),
        ("a lease that is a list", format!(r#"{OWNER},{VERSION},"leaseDuration":{deep_list}"#)),
        ("an owner that is a list", format!(r#""ownerName":{deep_list},{VERSION},{LEASE}"#)),
        ("fifty thousand attributes and no record", format!(r#"{},"x":{{"S":"y"}}"#, fifty_thousand_attributes())),
    ] {
        let _case = case!(description);
        let locks = client_that_reads(&attributes).await;
        let requests = Requests::from_now(&locks.faults);

        let error = locks.get("e").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::MalformedRecord, "{error}");

        let elector = Elector::builder(&locks, "e").build().unwrap();
        assert_pending_for(30_000, "the campaign", elector.campaign()).await;
        requests.assert_none_matching("a malformed record must not be claimed", is_update);

        let last_error = elector.status().latest().last_error.clone().expect("the status has no error");
        assert_eq!(last_error.kind, ErrorKind::MalformedRecord);
        assert_in_range("the length of the error's message", last_error.message.len(), ..300);
    }
}

#[tokio::test(start_paused = true)]
async fn huge_but_valid_records_are_read() {
    let long_version = "v".repeat(1_000_000);

    for (description, attributes) in [
        ("a version of a megabyte", format!(r#"{OWNER},"recordVersionNumber":{{"S":"{long_version}"}},{LEASE}"#)),
        ("fifty thousand further attributes", format!("{},{OWNER},{VERSION},{LEASE}", fifty_thousand_attributes())),
        ("a further list fifty deep", format!(r#"{OWNER},{VERSION},{LEASE},"x":{}"#, list_fifty_deep())),
    ] {
        let _case = case!(description);
        let locks = client_that_reads(&attributes).await;

        let record = locks.get("e").await.unwrap().expect("the item was not read as a record");

        assert_eq!(record.owner(), "x");
    }
}

//! Which fenced writes are retried if the user's client gets no confirmation, and what the caller is told.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_config::SdkConfig;
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_sdk_dynamodb::config::retry::{RetryConfig, RetryPartition};
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region, SharedCredentialsProvider};
use aws_sdk_dynamodb::operation::transact_write_items::builders::TransactWriteItemsFluentBuilder;
use aws_sdk_dynamodb::operation::update_item::UpdateItemOutput;
use aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use aws_sdk_dynamodb::types::{AttributeValue, ReturnValue, TransactWriteItem, Update};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_runtime_api::client::result::ConnectorError;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Embedded, Error, ErrorKind, Fence, Fenced};
use hyper_util::rt::TokioExecutor;
use tokio::net::TcpSocket;
use tokio::time::Instant;

use super::transaction_conflict;
use super::user_table::{TABLE, UserTable};
use crate::checks::{assert_contains, assert_error, assert_in_range, assert_matches, case};
use crate::fixture::{TestClient, candidate, fence_record};
use crate::setup::{new_elector, put_fence_record};
use crate::support::{Item, between, number, refusal, seconds, sleep, slow, text, within};

/// The limit that the documentation of `send` and `transact` states.
const MAX_ATTEMPTS: u64 = 8;

/// What becomes of the response to a write that DynamoDB has applied.
#[derive(Debug, Clone, Copy)]
enum Loss {
    NoResponse,
    ServerError,
}

const LOSSES: [Loss; 2] = [Loss::NoResponse, Loss::ServerError];

/// Returns a client of `engine` that is built from an `SdkConfig` with retries, as users build theirs on AWS.
fn client_as_on_aws(engine: &Embedded) -> Client {
    let credentials = Credentials::new("test", "test", None, None, "test");
    let config = SdkConfig::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("local"))
        .endpoint_url("http://embedded.invalid")
        .credentials_provider(SharedCredentialsProvider::new(credentials))
        .http_client(engine.client().config().http_client().unwrap())
        .retry_config(RetryConfig::standard());
    Client::new(&config.build())
}

fn without_retries(client: &Client) -> Client {
    Client::from_conf(client.config().to_builder().retry_config(RetryConfig::disabled()).build())
}

#[test]
fn documentation_has_the_tested_way_to_turn_retries_off() {
    let mut from_function =
        include_str!("retried_writes.rs").lines().skip_while(|line| !line.starts_with("fn without_"));
    let body = from_function.nth(1).unwrap().trim();

    assert_contains(include_str!("../../../src/fence/condition.rs"), &format!("`{body}`"));
}

/// Returns a copy of `client` that waits for each response for `attempt_seconds`.
pub(super) fn with_attempt_timeout(client: &Client, attempt_seconds: u64) -> Client {
    let timeouts = TimeoutConfig::builder().operation_attempt_timeout(seconds(attempt_seconds)).build();
    let config = client.config().to_builder().timeout_config(timeouts);
    // By default, all tests of the process would share the SDK's budget for retries.
    Client::from_conf(config.retry_partition(RetryPartition::custom("lossy client").build()).build())
}

/// Returns a copy of `client` that loses its first `lost_responses` responses.
fn lossy_client(client: &Client, loss: Loss, lost_responses: u64) -> Client {
    let requests = AtomicU64::new(0);

    between(&with_attempt_timeout(client, 1), move |request, store| {
        let earlier_requests = requests.fetch_add(1, Ordering::Relaxed);
        let response = store.call(request);
        if earlier_requests >= lost_responses {
            return response;
        }
        HttpConnectorFuture::new(async move {
            response.await?;
            match loss {
                Loss::NoResponse => std::future::pending().await,
                Loss::ServerError => Ok(HttpResponse::new(500.try_into().unwrap(), "{}".into())),
            }
        })
    })
}

/// An item with the number `n`, which is written with the fence of the latest term.
struct Counter {
    table: UserTable,
    client: Client,
    fence: Fence,
    locks: TestClient,
}

impl Counter {
    /// A counter whose client `connect` builds.
    async fn through(connect: impl FnOnce(&Embedded) -> Client) -> Self {
        let table = UserTable::new().await;
        let locks = candidate().on(&table.engine).with(fence_record).await;
        let leadership = new_elector(&locks, "job").campaign().await.unwrap();
        let client = connect(&table.engine);
        Self { table, client, fence: leadership.fence(), locks }
    }

    /// A counter that is written through a [`lossy_client`] without retries.
    async fn new(loss: Loss, lost_responses: u64) -> Self {
        Self::through(|engine| without_retries(&lossy_client(&client_as_on_aws(engine), loss, lost_responses))).await
    }

    async fn with_faults(faults: &Faults, attempt_seconds: u64) -> Self {
        Self::through(|engine| with_attempt_timeout(&engine.client_with_faults(faults), attempt_seconds)).await
    }

    fn update(&self) -> UpdateItemFluentBuilder {
        self.client.update_item().table_name(TABLE).key("id", text("counter"))
    }

    /// An update whose `expression` uses the value `:one`.
    fn update_with_one(&self, expression: &str) -> UpdateItemFluentBuilder {
        self.update().update_expression(expression).expression_attribute_values(":one", number(1))
    }

    fn add_one(&self) -> UpdateItemFluentBuilder {
        self.update_with_one("ADD n :one")
    }

    fn add_one_in_transaction(&self) -> TransactWriteItemsFluentBuilder {
        let update = Update::builder().table_name(TABLE).key("id", text("counter"));
        let update = update.update_expression("ADD n :one").expression_attribute_values(":one", number(1));
        let add_one = TransactWriteItem::builder().update(update.build().unwrap()).build();
        self.client.transact_write_items().transact_items(add_one)
    }

    async fn value(&self) -> u64 {
        let item = self.table.read("counter").await.unwrap();
        item["n"].as_n().unwrap().parse().unwrap()
    }
}

/// The part of an error's message that warns against a blind repetition.
const MAY_BE_APPLIED: &str = "may have been applied";

fn first_fault(fault: Fault) -> Faults {
    Faults::script(move |call| if call.number == 0 { fault.clone() } else { Fault::Deliver })
}

#[tokio::test(start_paused = true)]
async fn add_counts_once_after_a_lost_response() {
    for loss in LOSSES {
        let _case = case!(loss);
        let counter = Counter::new(loss, 1).await;

        let outcome = counter.fence.condition().send(counter.add_one()).await;

        assert_eq!(counter.value().await, 1);
        assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
    }
}

/// Stores an item with a number, a list, a map and a set, and sends a fenced update of it. Returns the outcome, and the
/// item afterwards. `expression` may use `#n` for the name `n`, and the values `:one`, `:list` and `:tag`.
async fn update_sample_item(counter: &Counter, expression: &str) -> (Result<Fenced<UpdateItemOutput>, Error>, Item) {
    let list = AttributeValue::L(vec![number(7), number(8)]);
    let map = AttributeValue::M([("stale".to_owned(), number(7))].into());
    let tag = AttributeValue::Ss(vec!["a".to_owned()]);
    let put = counter.table.put_request("counter").item("n", number(5)).item("l", list.clone());
    put.item("info", map).item("tags", tag.clone()).send().await.unwrap();

    // DynamoDB refuses placeholders that the expression does not use.
    let mut update = counter.update().update_expression(expression);
    for (placeholder, value) in [(":one", number(1)), (":list", list), (":tag", tag)] {
        if expression.contains(placeholder) {
            update = update.expression_attribute_values(placeholder, value);
        }
    }
    if expression.contains("#n") {
        update = update.expression_attribute_names("#n", "n");
    }

    let outcome = counter.fence.condition().send(update).await;
    (outcome, counter.table.read("counter").await.unwrap())
}

async fn item_after_one_attempt(expression: &str) -> Item {
    let counter = Counter::through(Embedded::client).await;
    let (outcome, item) = update_sample_item(&counter, expression).await;
    assert_matches!(outcome, Ok(Fenced::Applied(_)));
    item
}

#[tokio::test(start_paused = true)]
async fn idempotent_update_is_retried_after_a_lost_response() {
    let expressions = [
        "SET m = :one REMOVE n",
        "remove n, info.stale",
        "DELETE tags :tag",
        "SET created = if_not_exists(created, :one)",
        "SET #n = if_not_exists(n, :one)",
        "DELETE tags :tag SET info.added=if_not_exists(info.added,:one), m = :one REMOVE info.stale, l",
    ];
    for expression in expressions {
        let expected = item_after_one_attempt(expression).await;

        for loss in LOSSES {
            let _case = case!(expression, loss);
            let counter = Counter::new(loss, 1).await;

            let (outcome, item) = update_sample_item(&counter, expression).await;

            assert_matches!(outcome, Ok(Fenced::Applied(_)));
            assert_eq!(item, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn update_that_depends_on_the_item_is_not_retried_after_a_lost_response() {
    let expressions = [
        "SET n = n + :one",
        "SET n = if_not_exists(n, :one) - :one",
        "SET m = n, n = :one",
        "SET m = n REMOVE n",
        "SET m = if_not_exists(n, :one) REMOVE n",
        "SET m = if_not_exists(m, n) REMOVE n",
        "SET m = :one ADD n :one",
        "REMOVE m ADD n :one DELETE tags :tag",
        "SET l = list_append(if_not_exists(l, :list), :list)",
        "SET l[5] = :one",
        "SET l[5] = if_not_exists(l[5], :one)",
        "SET m = :one REMOVE l[0]",
        "REMOVE m, l[0]",
    ];
    for expression in expressions {
        let expected = item_after_one_attempt(expression).await;

        for loss in LOSSES {
            let _case = case!(expression, loss);
            // A second attempt would get its response.
            let counter = Counter::new(loss, 1).await;

            let (outcome, item) = update_sample_item(&counter, expression).await;

            assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
            assert_eq!(item, expected);
        }
    }
}

/// The retry would return the values that the first attempt has written.
#[tokio::test(start_paused = true)]
async fn write_that_returns_old_values_is_not_retried_after_a_lost_response() {
    for old_values in [ReturnValue::AllOld, ReturnValue::UpdatedOld] {
        let _case = case!(old_values);
        let counter = Counter::new(Loss::NoResponse, 1).await;
        let update = counter.update_with_one("SET n = :one").return_values(old_values);
        assert_error(counter.fence.condition().send(update).await, ErrorKind::Unavailable, MAY_BE_APPLIED);
    }

    let counter = Counter::new(Loss::NoResponse, 1).await;
    let put = counter.client.put_item().table_name(TABLE).item("id", text("counter"));
    let put = put.return_values(ReturnValue::AllOld);
    assert_error(counter.fence.condition().send(put).await, ErrorKind::Unavailable, MAY_BE_APPLIED);
}

#[tokio::test(start_paused = true)]
async fn write_of_fixed_values_is_retried_after_lost_responses() {
    for loss in LOSSES {
        for lost_responses in [1, MAX_ATTEMPTS - 1] {
            let _case = case!(loss, lost_responses);

            let counter = Counter::new(loss, lost_responses).await;
            let set = counter.update_with_one("set n = :one, m=:one").return_values(ReturnValue::AllNew);
            assert_matches!(counter.fence.condition().send(set).await, Ok(Fenced::Applied(_)));

            let counter = Counter::new(loss, lost_responses).await;
            assert_matches!(counter.fence.condition().send(counter.update()).await, Ok(Fenced::Applied(_)));

            let counter = Counter::new(loss, lost_responses).await;
            let put = counter.client.put_item().table_name(TABLE).item("id", text("counter"));
            assert_matches!(counter.fence.condition().send(put).await, Ok(Fenced::Applied(_)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn applied_write_is_not_reported_as_refused() {
    for loss in LOSSES {
        for expression in ["ADD n :one", "SET n = :one"] {
            let _case = case!(loss, expression);
            let counter = Counter::new(loss, 1).await;
            let first_write = counter.update_with_one(expression).condition_expression("attribute_not_exists(n)");

            let outcome = counter.fence.condition().send(first_write).await;

            assert_eq!(counter.value().await, 1);
            assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retry_after_a_lost_request_reports_a_newer_term() {
    let faults = first_fault(Fault::LoseRequest);
    let counter = Counter::with_faults(&faults, 1).await;
    let newer_token = number(counter.fence.number() + 1);
    counter.table.put_request("counter").item("fencingToken", newer_token).send().await.unwrap();

    let outcome = counter.fence.condition().send(counter.update_with_one("SET n = :one")).await;

    assert_error(outcome, ErrorKind::NotHeld, "larger fencing token");
    assert_eq!(faults.calls().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn retry_after_throttling_reports_a_newer_term_as_deposed() {
    let counter = Counter::with_faults(&first_fault(Fault::Throttle), 1).await;
    let newer_token = number(counter.fence.number() + 1);
    counter.table.put_request("counter").item("fencingToken", newer_token).send().await.unwrap();

    let outcome = counter.fence.condition().send(counter.update_with_one("SET n = :one")).await;

    assert_matches!(outcome, Ok(Fenced::Deposed));
}

/// DynamoDB answers the retry of an applied transaction without checking its conditions again.
#[tokio::test(start_paused = true)]
async fn applied_transaction_is_not_reported_as_deposed() {
    let counter = Counter::new(Loss::NoResponse, 1).await;
    let begin_newer_term = async {
        sleep(500).await;
        put_fence_record(&counter.table.engine, number(counter.fence.number() + 1)).await;
    };

    let (outcome, ()) = tokio::join!(counter.fence.transact(counter.add_one_in_transaction()), begin_newer_term);

    assert_matches!(outcome, Ok(Fenced::Applied(_)));
    assert_matches!(counter.fence.transact(counter.add_one_in_transaction()).await, Ok(Fenced::Deposed));
    assert_eq!(counter.value().await, 1);
}

#[tokio::test(start_paused = true)]
async fn add_is_retried_if_dynamodb_has_not_applied_it() {
    let conflict_between_regions = Fault::Respond {
        status: 409,
        body: r#"{"__type": "com.amazonaws.dynamodb.v20120810#ReplicatedWriteConflictException"}"#.to_owned(),
    };
    let rate_exceeded = refusal("ThrottlingException", "Rate exceeded");

    for fault in [Fault::Throttle, rate_exceeded, transaction_conflict(), conflict_between_regions] {
        let _case = case!(fault);
        let faults = Faults::script(move |call| if call.number % 2 == 0 { fault.clone() } else { Fault::Deliver });
        let counter = Counter::with_faults(&faults, 1).await;
        let first_add = || counter.add_one().condition_expression("attribute_not_exists(n)");

        assert_matches!(counter.fence.condition().send(first_add()).await, Ok(Fenced::Applied(_)));
        assert_matches!(counter.fence.condition().send(first_add()).await, Ok(Fenced::Refused));
        assert_eq!(counter.value().await, 1);
    }
}

/// The first attempt fails with the error that the SDK's HTTP client gives for a closed port.
#[tokio::test(start_paused = true)]
async fn add_is_retried_if_no_connection_could_be_opened() {
    let closed_port = TcpSocket::new_v4().unwrap();
    closed_port.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", closed_port.local_addr().unwrap());
    let http = hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build_http::<String>();
    let refused = http.get(url.parse().unwrap()).await.unwrap_err();

    let first_error = Mutex::new(Some(ConnectorError::io(refused.into())));
    let connect = |engine: &Embedded| {
        between(&with_attempt_timeout(&engine.client(), 1), move |request, store| {
            match first_error.lock().unwrap().take() {
                Some(error) => HttpConnectorFuture::ready(Err(error)),
                None => store.call(request),
            }
        })
    };
    let counter = Counter::through(connect).await;

    assert_matches!(counter.fence.condition().send(counter.add_one()).await, Ok(Fenced::Applied(_)));
    assert_eq!(counter.value().await, 1);
}

#[tokio::test(start_paused = true)]
async fn transaction_is_not_reported_as_refused_while_an_attempt_may_still_arrive() {
    let counter = Counter::with_faults(&first_fault(slow(30_000, 0)), 1).await;
    let update = Update::builder().table_name(TABLE).key("id", text("counter")).update_expression("ADD n :one");
    let update = update.condition_expression("n = :one").expression_attribute_values(":one", number(1));
    let add_one_to_one = TransactWriteItem::builder().update(update.build().unwrap()).build();

    let outcome = counter.fence.transact(counter.client.transact_write_items().transact_items(add_one_to_one)).await;

    assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
}

/// DynamoDB recognises the retries of a transaction for ten minutes. By default, the SDK waits five for each response.
#[tokio::test(start_paused = true)]
async fn transaction_is_given_up_after_nine_minutes() {
    let faults = Faults::script(|_| Fault::LoseResponse);
    let counter = Counter::with_faults(&faults, 300).await;

    let start = Instant::now();
    let outcome = counter.fence.transact(counter.add_one_in_transaction()).await;

    assert_in_range("time until the error", start.elapsed(), seconds(539)..=seconds(541));
    assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
    assert_eq!(faults.calls().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn transaction_is_not_retried_after_a_long_suspend() {
    let faults = first_fault(Fault::LoseResponse);
    let counter = Counter::with_faults(&faults, 1).await;
    let suspend = async {
        sleep(500).await;
        counter.locks.suspend(seconds(600));
    };

    let (outcome, ()) = tokio::join!(counter.fence.transact(counter.add_one_in_transaction()), suspend);

    assert_error(outcome, ErrorKind::Unavailable, MAY_BE_APPLIED);
    assert_eq!(faults.calls().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn transaction_keeps_the_shorter_timeout_of_its_client() {
    let connect = |engine: &Embedded| {
        let client = engine.client_with_faults(&Faults::script(|_| Fault::LoseRequest));
        let timeouts = TimeoutConfig::builder().operation_timeout(seconds(3)).build();
        Client::from_conf(client.config().to_builder().timeout_config(timeouts).build())
    };
    let counter = Counter::through(connect).await;

    let outcome = within(3_100, counter.fence.transact(counter.add_one_in_transaction())).await;

    assert_error(outcome, ErrorKind::Unavailable, "not answered in time");
}

#[tokio::test(start_paused = true)]
async fn add_counts_once_in_a_transaction() {
    for loss in LOSSES {
        for lost_responses in 1..=MAX_ATTEMPTS {
            let _case = case!(loss, lost_responses);
            let counter = Counter::new(loss, lost_responses).await;

            let outcome = counter.fence.transact(counter.add_one_in_transaction()).await;

            assert_eq!(counter.value().await, 1);
            if lost_responses < MAX_ATTEMPTS {
                assert_matches!(outcome, Ok(Fenced::Applied(_)));
            } else {
                assert_matches!(outcome, Err(_));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn add_counts_once_with_apply_to_on_a_client_without_retries() {
    for loss in LOSSES {
        let _case = case!(loss);
        let counter = Counter::new(loss, 1).await;

        let response = counter.fence.condition().apply_to(counter.add_one()).unwrap().send().await;

        assert_eq!(counter.value().await, 1);
        assert_matches!(response, Err(_));
    }
}

use std::time::Duration;

use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_dynamodb::types::AttributeValue;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(40);

fn client(endpoint: &Endpoint) -> aws_sdk_dynamodb::Client {
    let timeouts = TimeoutConfig::builder().operation_timeout(Duration::from_secs(60)).build();
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("us-east-1"))
        .endpoint_url(format!("http://{}", endpoint.address))
        .credentials_provider(Credentials::new("id", "secret", None, None, "test"))
        .retry_config(RetryConfig::disabled())
        .timeout_config(timeouts);
    aws_sdk_dynamodb::Client::from_conf(config.build())
}

fn text(value: &str) -> AttributeValue {
    AttributeValue::S(value.into())
}

async fn create(client: &aws_sdk_dynamodb::Client, key: &str) -> bool {
    let put = client.put_item().table_name("locks").item("key", text(key));
    put.condition_expression("attribute_not_exists(#k)").expression_attribute_names("#k", "key").send().await.is_ok()
}

async fn exists(client: &aws_sdk_dynamodb::Client, key: &str) -> bool {
    let get = client.get_item().table_name("locks").key("key", text(key));
    get.send().await.unwrap().item.is_some()
}

/// Creates `key`, and gives up some round trips after its request has come as far as `reached`.
async fn is_unanswered(
    network: &Network,
    endpoint: &Endpoint,
    client: &aws_sdk_dynamodb::Client,
    key: &str,
    reached: fn(&Call) -> bool,
) -> bool {
    let given_up = async {
        while !network.log().of(endpoint.client, 0).iter().any(|call| call.key == key && reached(call)) {
            tokio::time::sleep(ROUND_TRIP).await;
        }
        tokio::time::sleep(ROUND_TRIP * 5).await;
    };
    tokio::select! {
        _ = create(client, key) => false,
        () = given_up => true,
    }
}

#[tokio::test]
async fn old_connections_die_and_responses_come_late() {
    let network = Network::start(ROUND_TRIP, &[("locks", None)]).await.unwrap();
    let one = network.endpoint().await.unwrap();
    one.set_faults(Faults { dead_before: u64::MAX, ..Faults::default() });
    assert!(is_unanswered(&network, &one, &client(&one), "dead", |_| true).await);
    let start = now();
    one.set_faults(Faults { dead_before: start, response_delay: ROUND_TRIP * 5, ..Faults::default() });
    assert!(create(&client(&one), "dead").await, "a new connection works, and the first write was not applied");
    let call = &network.log().of(one.client, start)[0];
    assert!(call.answered.unwrap() - call.served.unwrap() >= 200_000_000);
}

#[tokio::test]
async fn endpoint_delays_requests_and_logs_cost_per_client() {
    let network = Network::start(ROUND_TRIP, &[("locks", None)]).await.unwrap();
    let (one, other) = (network.endpoint().await.unwrap(), network.endpoint().await.unwrap());
    let (mine, theirs) = (client(&one), client(&other));
    let start = now();
    assert!(create(&mine, "a").await);
    assert!(now() - start >= 40_000_000, "a request takes the whole round trip");
    assert!(!create(&theirs, "a").await, "one engine behind both");
    assert!(exists(&theirs, "a").await);

    let round_trip = network.log().round_trip_ms();
    assert!(round_trip >= 40.0, "{round_trip}");

    let ours = network.log().of(one.client, start);
    assert_eq!(Cost::of(&ours), Cost { writes: 1, write_units: 1.0, ..Cost::default() });
    let call = &ours[0];
    let (served, answered) = (call.served.unwrap(), call.answered.unwrap());
    assert!(call.applied && call.key == "a" && call.operation == "PutItem");
    assert!(served - call.arrived >= 20_000_000 && answered - served >= 20_000_000, "applied in the middle");
    let cost = Cost::of(&network.log().of(other.client, start));
    assert_eq!(cost, Cost { reads: 1, read_units: 0.5, writes: 1, write_units: 1.0 }, "a refused write costs a unit");
    assert_eq!(network.log().writes_applied("a").len(), 1);
    assert!(network.log().of(one.client, answered + 1).is_empty());
}

#[tokio::test]
async fn network_faults_drop_requests_and_responses() {
    let network = Network::start(ROUND_TRIP, &[("locks", None)]).await.unwrap();
    let (one, other) = (network.endpoint().await.unwrap(), network.endpoint().await.unwrap());
    let (mine, theirs) = (client(&one), client(&other));
    one.set_faults(Faults { request_loss: 1.0, ..Faults::default() });
    assert!(is_unanswered(&network, &one, &mine, "request", |_| true).await);
    assert!(!exists(&theirs, "request").await, "a lost request is not applied");
    one.set_faults(Faults { response_loss: 1.0, ..Faults::default() });
    assert!(is_unanswered(&network, &one, &mine, "response", |call| call.applied).await);
    assert!(exists(&theirs, "response").await, "a request is applied although its response is lost");
    one.set_faults(Faults { cut: true, ..Faults::default() });
    assert!(is_unanswered(&network, &one, &mine, "cut", |_| true).await);
    assert!(!exists(&theirs, "cut").await);
    let calls = network.log().of(one.client, 0);
    assert_eq!(calls.iter().map(|call| call.applied).collect::<Vec<_>>(), [false, true, false]);
    assert!(calls.iter().all(|call| call.answered.is_none()));
    one.set_faults(Faults::default());
    assert!(create(&mine, "again").await, "requests succeed after the faults are removed");
}

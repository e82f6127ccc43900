//! The rig's server as all scenarios use it: one engine that reports what each request costs, and a port with the same
//! round trip for each client.

use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::server::{Call, Distance, Log, Server};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::statistics::{Summary, seconds};

/// The operations whose capacity units the engine can report.
const METERED: [&str; 7] = ["GetItem", "PutItem", "UpdateItem", "DeleteItem", "Query", "Scan", "TransactWriteItems"];

pub(crate) struct Network {
    server: Server,
    round_trip: Duration,
}

impl Network {
    /// Creates `tables` with the partition key `key`. The second field names the attribute for DynamoDB's time to live.
    pub(crate) async fn start(round_trip: Duration, tables: &[(&str, Option<&str>)]) -> anyhow::Result<Self> {
        let engine = Embedded::in_memory()?;
        for (table, expires_by) in tables {
            let body = json!({
                "TableName": table, "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": [{ "AttributeName": "key", "KeyType": "HASH" }],
                "AttributeDefinitions": [{ "AttributeName": "key", "AttributeType": "S" }],
            });
            dispatch(&engine, "CreateTable", &body).await?;
            if let Some(attribute) = expires_by {
                let specification = json!({ "AttributeName": attribute, "Enabled": true });
                let body = json!({ "TableName": table, "TimeToLiveSpecification": specification });
                dispatch(&engine, "UpdateTimeToLive", &body).await?;
            }
        }
        let server = Server::with_handler(move |mut request| {
            if request.operation().is_some_and(|operation| METERED.contains(&operation)) {
                request.json["ReturnConsumedCapacity"] = json!("TOTAL");
                request.body = request.json.to_string().into_bytes();
            }
            request.dispatch(engine.clone())
        });
        Ok(Self { server, round_trip })
    }

    pub(crate) fn log(&self) -> &Log {
        self.server.log()
    }

    /// Opens a port for one more client, without faults.
    pub(crate) fn endpoint(&self) -> Server {
        self.server.open_port(Distance { round_trip: self.round_trip, delays_handshakes: false })
    }

    /// The measured round trip in milliseconds: the median of all answered requests. It exceeds the configured one
    /// because timers are late by up to a millisecond each way.
    pub(crate) fn round_trip_ms(&self) -> f64 {
        let times: Vec<f64> = self.log().round_trips().into_iter().map(|nanos| seconds(0, nanos) * 1e3).collect();
        Summary::of(&times).p50
    }
}

async fn dispatch(engine: &Embedded, operation: &str, body: &Value) -> anyhow::Result<()> {
    let (status, response) = engine.dispatch(operation, body.to_string().into_bytes()).await;
    anyhow::ensure!(status == 200, "{operation}: {}", String::from_utf8_lossy(&response));
    Ok(())
}

/// Requests and their capacity units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cost {
    pub(crate) reads: usize,
    pub(crate) read_units: f64,
    pub(crate) writes: usize,
    pub(crate) write_units: f64,
}

impl Cost {
    /// The price in millionths of a dollar, at the rates of `docs/capacity.md`.
    pub(crate) fn microdollars(self) -> f64 {
        self.read_units * 0.125 + self.write_units * 0.625
    }

    pub(crate) fn of<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Self {
        let mut cost = Self::default();
        for call in calls.into_iter().filter(|call| !call.key.is_empty()) {
            if call.is_write() {
                cost.writes += 1;
                cost.write_units += call.units;
            } else {
                cost.reads += 1;
                cost.read_units += call.units;
            }
        }
        cost
    }
}

#[cfg(test)]
mod tests {
    use aws_sdk_dynamodb::types::AttributeValue;
    use dynamo_elector_rig::sdk;

    use super::*;

    #[tokio::test]
    async fn cost_is_logged_for_each_client() {
        let network = Network::start(Duration::from_millis(40), &[("locks", None)]).await.unwrap();
        let (one, other) = (network.endpoint(), network.endpoint());
        let key = || AttributeValue::S("a".into());
        let create = async |endpoint: &Server| {
            let put = sdk::client(&endpoint.url()).put_item().table_name("locks").item("key", key());
            put.condition_expression("attribute_not_exists(#k)").expression_attribute_names("#k", "key").send().await
        };
        assert!(create(&one).await.is_ok());
        assert!(create(&other).await.is_err(), "one engine behind both");
        sdk::client(&other.url()).get_item().table_name("locks").key("key", key()).send().await.unwrap();

        assert!(network.round_trip_ms() >= 40.0, "{}", network.round_trip_ms());
        assert_eq!(Cost::of(&one.calls_since(0)), Cost { writes: 1, write_units: 1.0, ..Cost::default() });
        let refused = Cost { reads: 1, read_units: 0.5, writes: 1, write_units: 1.0 };
        assert_eq!(Cost::of(&other.calls_since(0)), refused, "a refused write costs a unit");
        assert_eq!(network.log().writes_applied("a").len(), 1);
    }
}

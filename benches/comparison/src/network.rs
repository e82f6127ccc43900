//! The simulated DynamoDB that all scenarios use. One embedded engine reports what each request costs. Each client
//! reaches the engine through its own port, and all ports have the same simulated latency.

use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::server::{Call, Distance, Log, Server};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::statistics::{Summary, milliseconds};

/// The operations whose capacity units the simulated DynamoDB can report.
const METERED: [&str; 7] = ["GetItem", "PutItem", "UpdateItem", "DeleteItem", "Query", "Scan", "TransactWriteItems"];

/// The prices of `docs/capacity.md`.
const MICRODOLLARS_PER_READ_UNIT: f64 = 0.125;
const MICRODOLLARS_PER_WRITE_UNIT: f64 = 0.625;

/// A table with the partition key `key`.
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// The attribute for DynamoDB's time to live.
    pub(crate) expiry_attribute: Option<&'static str>,
}

pub(crate) struct Network {
    server: Server,
    round_trip: Duration,
}

impl Network {
    /// Starts a new simulated DynamoDB that has these tables.
    pub(crate) async fn start(round_trip: Duration, tables: &[Table]) -> anyhow::Result<Self> {
        let engine = Embedded::in_memory()?;
        for table in tables {
            create_table(&engine, table).await?;
        }

        // The engine reports the cost of a request only if the request asks for the cost, and not every client asks.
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

    /// The median round trip of all answered requests. The measured round trip exceeds the configured one, because
    /// timers are late by up to a millisecond each way.
    pub(crate) fn round_trip_ms(&self) -> f64 {
        let times: Vec<f64> = self.log().round_trips().into_iter().map(|nanos| milliseconds(0, nanos)).collect();
        Summary::of(&times).p50
    }
}

async fn create_table(engine: &Embedded, table: &Table) -> anyhow::Result<()> {
    let body = json!({
        "TableName": table.name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{ "AttributeName": "key", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "key", "AttributeType": "S" }],
    });
    dispatch(engine, "CreateTable", &body).await?;

    if let Some(attribute) = table.expiry_attribute {
        let specification = json!({ "AttributeName": attribute, "Enabled": true });
        let body = json!({ "TableName": table.name, "TimeToLiveSpecification": specification });
        dispatch(engine, "UpdateTimeToLive", &body).await?;
    }
    Ok(())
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
    /// The price in millionths of a dollar.
    pub(crate) fn microdollars(self) -> f64 {
        self.read_units * MICRODOLLARS_PER_READ_UNIT + self.write_units * MICRODOLLARS_PER_WRITE_UNIT
    }

    pub(crate) fn requests(self) -> usize {
        self.reads + self.writes
    }

    /// Sums the cost of `calls`, except for calls without an item's key, such as `DescribeTable`.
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
        let table = Table { name: "locks", expiry_attribute: None };
        let network = Network::start(Duration::from_millis(40), &[table]).await.unwrap();
        let winner = network.endpoint();
        let loser = network.endpoint();
        let key = || AttributeValue::S("a".into());
        let create = async |endpoint: &Server| {
            let put = sdk::client(&endpoint.url()).put_item().table_name("locks").item("key", key());
            put.condition_expression("attribute_not_exists(#k)").expression_attribute_names("#k", "key").send().await
        };

        create(&winner).await.unwrap();
        create(&loser).await.expect_err("both ports must lead to the same engine");
        sdk::client(&loser.url()).get_item().table_name("locks").key("key", key()).send().await.unwrap();

        let applied_write = Cost { writes: 1, write_units: 1.0, ..Cost::default() };
        assert_eq!(Cost::of(&winner.calls_since(0)), applied_write);
        let refused_write_and_read = Cost { reads: 1, read_units: 0.5, writes: 1, write_units: 1.0 };
        assert_eq!(Cost::of(&loser.calls_since(0)), refused_write_and_read);
        assert_eq!(network.log().writes_applied("a").len(), 1);
        assert!(network.round_trip_ms() >= 40.0, "{}", network.round_trip_ms());
    }
}

//! Tables: created, checked, rejected.

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Embedded, ErrorKind, TableOptions};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fixture::{plain, table};
use crate::operations;
use crate::support::{Lines, body, kind, millis, since, within};

/// The one request that creates the table.
fn create(calls: &[Call]) -> Value {
    let creates: Vec<_> = calls.iter().filter(|call| call.operation == "CreateTable").collect();
    assert_eq!(creates.len(), 1, "{calls:?}");
    body(creates[0])
}

#[tokio::test(start_paused = true)]
async fn table_is_created_with_requested_options() {
    let key = json!([{ "AttributeName": "key", "KeyType": "HASH" }]);
    for (options, expected) in [
        (TableOptions::on_demand(), json!({ "BillingMode": "PAY_PER_REQUEST" })),
        (
            TableOptions::provisioned(5, 7),
            json!({
                "BillingMode": "PROVISIONED",
                "ProvisionedThroughput": { "ReadCapacityUnits": 5, "WriteCapacityUnits": 7 },
            }),
        ),
        (
            TableOptions::on_demand().tag("team", "blue").tag("cost", "7").deletion_protection(),
            json!({
                "Tags": [{ "Key": "team", "Value": "blue" }, { "Key": "cost", "Value": "7" }],
                "DeletionProtectionEnabled": true,
            }),
        ),
    ] {
        let engine = Embedded::in_memory().unwrap();
        let faults = Faults::none();
        let table = plain(&engine, &faults).table().unwrap();
        assert!(!table.exists().await.unwrap());
        assert_eq!(kind(table.check().await), ErrorKind::TableMissing);
        let from = faults.calls().len();
        table.ensure(&options).await.unwrap();
        let request = create(&since(&faults, from));
        assert_eq!(request["KeySchema"], key);
        for (name, value) in expected.as_object().unwrap() {
            assert_eq!(&request[name], value, "{options:?}");
        }
        if expected.get("ProvisionedThroughput").is_none() {
            assert_eq!(request.get("ProvisionedThroughput"), None);
        }
        assert!(table.exists().await.unwrap());
        let report = table.check().await.unwrap();
        assert!(report.is_active, "{report:?}");
        let from = faults.calls().len();
        table.ensure(&TableOptions::provisioned(1, 1)).await.unwrap();
        assert_eq!(operations(&faults, from), ["DescribeTable"], "an existing table is not changed");
    }
}

#[tokio::test(start_paused = true)]
async fn table_with_custom_keys_is_created_and_checked() {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let named = || plain(&engine, &faults).partition_key_name("id").sort_key_name("part");
    let locks = named().create_table().build().await.unwrap();
    let request = create(&since(&faults, 0));
    let keys = json!([{ "AttributeName": "id", "KeyType": "HASH" }, { "AttributeName": "part", "KeyType": "RANGE" }]);
    assert_eq!(request["KeySchema"], keys);
    let types = request["AttributeDefinitions"].as_array().unwrap();
    assert_eq!(types.len(), 2, "{types:?}");
    assert!(types.iter().all(|definition| definition["AttributeType"] == "S"), "{types:?}");
    assert!(locks.acquire(("job", "one")).await.unwrap().is_valid());
    // Clients with other keys reject the table, and their errors name the difference.
    for (other, parts) in [
        (plain(&engine, &faults), ["partition key", "\"id\"", "\"key\""]),
        (plain(&engine, &faults).partition_key_name("id"), ["sort key", "\"part\"", "none"]),
        (named().sort_key_name("other"), ["sort key", "\"part\"", "\"other\""]),
    ] {
        let table = other.table().unwrap();
        for error in [
            table.check().await.unwrap_err(),
            table.ensure(&TableOptions::on_demand()).await.unwrap_err(),
            other.create_table().build().await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::TableIncompatible);
            for part in parts {
                assert!(error.to_string().contains(part), "{error} does not contain {part}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_table_options_are_rejected_without_request() {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let table = plain(&engine, &faults).table().unwrap();
    for options in [TableOptions::provisioned(0, 5), TableOptions::provisioned(5, 0)] {
        assert_eq!(kind(table.ensure(&options).await), ErrorKind::InvalidInput);
        let build = plain(&engine, &faults).create_table_with(options).build().await;
        assert_eq!(kind(build), ErrorKind::InvalidInput);
    }
    for builder in [plain(&engine, &faults).sort_key_value("v"), plain(&engine, &faults).partition_key_name("data")] {
        assert_eq!(kind(builder.table()), ErrorKind::InvalidInput);
        assert_eq!(kind(builder.build().await), ErrorKind::InvalidInput);
    }
    assert!(faults.calls().is_empty());
}

/// The response to `DescribeTable`, with additional fields.
pub(crate) fn described(more: &Value) -> Fault {
    let mut table = json!({
        "TableName": "locks",
        "TableStatus": "ACTIVE",
        "KeySchema": [{ "AttributeName": "key", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "key", "AttributeType": "S" }],
    });
    for (name, value) in more.as_object().unwrap() {
        table[name] = value.clone();
    }
    Fault::Respond { status: 200, body: json!({ "Table": table }).to_string() }
}

fn describing(more: Value) -> Faults {
    Faults::script(move |call| if call.operation == "DescribeTable" { described(&more) } else { Fault::Deliver })
}

#[tokio::test(start_paused = true)]
async fn unready_table_is_awaited_only_with_create_table() {
    for status in ["CREATING", "DELETING"] {
        let engine = table().await;
        let faults = describing(json!({ "TableStatus": status }));
        assert_eq!(kind(plain(&engine, &faults).build().await), ErrorKind::TableNotReady, "{status}");
        assert_eq!(kind(plain(&engine, &faults).table().unwrap().check().await), ErrorKind::TableNotReady, "{status}");
        assert!(!plain(&engine, &faults).table().unwrap().exists().await.unwrap(), "the table cannot be used yet");
        let start = Instant::now();
        let ready = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTable" if start.elapsed() < millis(20_000) => described(&json!({ "TableStatus": status })),
            _ => Fault::Deliver,
        });
        let locks = within(21_000, plain(&engine, &ready).create_table().build()).await.unwrap();
        assert!(start.elapsed() >= millis(20_000), "{:?}", start.elapsed());
        assert!(locks.table_was_checked());
        assert!(!operations(&ready, 0).contains(&"CreateTable".into()), "the table exists");
        assert!(locks.acquire("job").await.is_ok());
        // The wait has a limit.
        let build = within(70_000, plain(&engine, &faults).create_table().build()).await;
        assert_eq!(kind(build), ErrorKind::TableNotReady);
    }
    // A table that is being updated can be used.
    let engine = table().await;
    let updating = describing(json!({ "TableStatus": "UPDATING" }));
    assert!(plain(&engine, &updating).build().await.unwrap().table_was_checked());
}

#[tokio::test(start_paused = true)]
async fn eventually_consistent_global_table_is_rejected_by_default() {
    let engine = table().await;
    let replicas = json!([{ "RegionName": "eu-west-1" }, { "RegionName": "us-east-1" }]);
    for mrec in [
        json!({ "Replicas": replicas }),
        json!({ "Replicas": replicas, "MultiRegionConsistency": "EVENTUAL" }),
        // A description may lack the replicas, so this field alone is enough.
        json!({ "MultiRegionConsistency": "EVENTUAL" }),
        // The first version of global tables lists no replicas here.
        json!({ "GlobalTableVersion": "2017.11.29" }),
    ] {
        let faults = describing(mrec);
        for build in [
            plain(&engine, &faults).build().await,
            // `create_table` does not replace an incompatible table.
            plain(&engine, &faults).create_table().build().await,
        ] {
            let error = build.unwrap_err();
            assert!(error.to_string().contains("two holders"), "{error}");
            assert_eq!(error.kind(), ErrorKind::TableIncompatible);
        }
        assert_eq!(kind(plain(&engine, &faults).table().unwrap().check().await), ErrorKind::TableIncompatible);
        let allowed = || plain(&engine, &faults).allow_eventually_consistent_global_table(true);
        assert!(allowed().table().unwrap().check().await.unwrap().is_eventually_consistent);
        assert!(allowed().build().await.is_ok());
    }
    let strong = describing(json!({ "Replicas": replicas, "MultiRegionConsistency": "STRONG" }));
    assert!(plain(&engine, &strong).build().await.unwrap().table_was_checked());
    assert!(!plain(&engine, &strong).table().unwrap().check().await.unwrap().is_eventually_consistent);
}

/// The warnings that are logged while a client is built and one of its locks is held for five minutes.
async fn warnings(faults: &Faults) -> (bool, Vec<String>) {
    let (lines, _guard) = Lines::record();
    let engine = table().await;
    lines.clear();
    let locks = plain(&engine, faults).build().await.unwrap();
    let lock = locks.acquire("job").await.unwrap();
    tokio::time::sleep(millis(300_000)).await;
    assert!(lock.is_valid(), "the lock is still valid");
    let text = lines.text();
    let warnings = text.lines().filter(|line| line.contains("WARN") && !line.contains("http_client"));
    (locks.table_was_checked(), warnings.map(str::to_owned).collect())
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn table_check_warnings_are_logged_once() {
    let ttl = |status: &str| {
        let ttl = json!({ "TimeToLiveDescription": { "TimeToLiveStatus": status, "AttributeName": "expires_at" } });
        Fault::Respond { status: 200, body: ttl.to_string() }
    };
    let answering = |operation: &'static str, fault: Fault| {
        Faults::script(move |call| if call.operation == operation { fault.clone() } else { Fault::Deliver })
    };
    for (faults, checked, expected) in [
        (answering("DescribeTimeToLive", ttl("ENABLED")), true, vec!["expires_at"]),
        (answering("DescribeTimeToLive", ttl("ENABLING")), true, vec!["expires_at"]),
        (answering("DescribeTimeToLive", ttl("DISABLED")), true, vec![]),
        (answering("DescribeTimeToLive", Fault::AccessDenied), true, vec![]),
        (answering("DescribeTimeToLive", Fault::Throttle), true, vec![]),
        (answering("DescribeTable", Fault::AccessDenied), false, vec!["DescribeTable"]),
        (answering("DescribeTable", Fault::LoseRequest), false, vec!["not checked", "retrying"]),
        (Faults::none(), true, vec![]),
    ] {
        let (was_checked, warnings) = warnings(&faults).await;
        assert_eq!(was_checked, checked, "{warnings:?}");
        assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
        for (line, part) in warnings.iter().zip(expected) {
            assert!(line.contains(part), "{line} does not contain {part}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn table_check_reports_ttl_attribute() {
    let engine = table().await;
    let ttl = json!({ "TimeToLiveDescription": { "TimeToLiveStatus": "ENABLED", "AttributeName": "ttl" } });
    let body = ttl.to_string();
    let with_ttl = Faults::script(move |call| match call.operation.as_str() {
        "DescribeTimeToLive" => Fault::Respond { status: 200, body: body.clone() },
        _ => Fault::Deliver,
    });
    let check = async |faults: &Faults| plain(&engine, faults).table().unwrap().check().await.unwrap().ttl_attribute;
    assert_eq!(check(&with_ttl).await.as_deref(), Some("ttl"));
    let denied = Faults::script(|call| match call.operation.as_str() {
        "DescribeTimeToLive" => Fault::AccessDenied,
        _ => Fault::Deliver,
    });
    assert_eq!((check(&denied).await, check(&Faults::none()).await), (None, None));
}

/// Replicas that start together all send `CreateTable`, and the first one succeeds.
#[tokio::test(start_paused = true)]
async fn replicas_starting_together_all_find_the_table() {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    faults.set(|call| match call.operation.as_str() {
        // All replicas check before one of them has created the table.
        "CreateTable" => Fault::Delay { request: millis(100), response: millis(0) },
        _ => Fault::Deliver,
    });
    let builds = (0..5).map(|seed| plain(&engine, &faults).create_table().simulated(seed).build());
    let clients = within(5_000, futures::future::join_all(builds)).await;
    assert!(clients.iter().all(Result::is_ok), "{clients:?}");
    assert_eq!(operations(&faults, 0).iter().filter(|operation| *operation == "CreateTable").count(), 5);
}

#[tokio::test(start_paused = true)]
async fn global_table_without_replicas_is_accepted() {
    let faults = describing(json!({ "GlobalTableVersion": "2019.11.21", "Replicas": [] }));
    assert!(plain(&table().await, &faults).build().await.unwrap().table_was_checked());
}

//! Converts the requests that a client has sent to the actions, tables and keys that IAM checks.

use std::collections::BTreeSet;

use dynamo_elector::testing::Faults;
use serde_json::Value;

use super::policy::Request;

/// The requests to the lock table in a client's log. Other tables are left out, because the policies don't cover them.
pub(super) fn sent(client: &Faults) -> BTreeSet<Request> {
    // Most requests are identical reads, so duplicates are removed before parsing.
    let calls: BTreeSet<(String, String)> =
        client.calls().into_iter().map(|(call, _)| (call.operation, call.body)).collect();
    let requests = calls.iter().flat_map(|(operation, body)| iam_requests(operation, body));
    requests.filter(|request| request.table == "locks").collect()
}

/// The requests that IAM must allow before DynamoDB executes this call.
pub(super) fn iam_requests(operation: &str, body: &str) -> Vec<Request> {
    let body: Value = serde_json::from_str(body).expect("the SDK sends JSON");
    if operation == "TransactWriteItems" {
        return body["TransactItems"].as_array().expect("a list of parts").iter().map(transaction_part).collect();
    }

    let table = body["TableName"].as_str().expect("every request names its table").to_owned();
    let key = match operation {
        "GetItem" | "UpdateItem" | "DeleteItem" => Some(partition_key(&body["Key"])),
        "Query" => Some(query_key(&body)),
        "Scan" | "DescribeTable" | "DescribeTimeToLive" | "CreateTable" => None,
        other => panic!("{other}: add the key of this operation here"),
    };
    let request = Request { action: operation.into(), table, key };

    let mut requests = vec![request.clone()];
    if body["Tags"].as_array().is_some_and(|tags| !tags.is_empty()) {
        requests.push(Request { action: "TagResource".into(), ..request });
    }
    requests
}

/// IAM checks each part of a transaction separately.
fn transaction_part(part: &Value) -> Request {
    let (kind, body) = part.as_object().and_then(|part| part.iter().next()).expect("a part of a transaction");
    let key = if kind == "Put" { &body["Item"] } else { &body["Key"] };
    let table = body["TableName"].as_str().expect("every part names its table").to_owned();
    // The action's name is that of the part, followed by `Item`.
    Request { action: format!("{kind}Item"), table, key: Some(partition_key(key)) }
}

fn text(value: &Value) -> String {
    value["S"].as_str().unwrap_or_else(|| panic!("the key {value} is not a string")).to_owned()
}

/// The value of the partition key. The tests name that attribute `key` or `id`, unless it is the only attribute.
fn partition_key(key: &Value) -> String {
    let key = key.as_object().expect("a key");
    let only = || key.values().next().filter(|_| key.len() == 1);
    let named = key.get("key").or_else(|| key.get("id")).or_else(only);
    text(named.unwrap_or_else(|| panic!("no attribute of {key:?} is known as a partition key")))
}

/// The partition key of a query. The library's queries always have the condition `#key = :key`.
fn query_key(body: &Value) -> String {
    assert_eq!(body["KeyConditionExpression"], "#key = :key");
    text(&body["ExpressionAttributeValues"][":key"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_requests_are_parsed_from_bodies() {
        let parse = |operation: &str, body: &str| {
            let iam_requests = iam_requests(operation, body).into_iter();
            iam_requests.map(|request| (request.action, request.key)).collect::<Vec<_>>()
        };

        let get = r#"{"TableName": "locks", "Key": {"part": {"S": "x"}, "key": {"S": "job"}}}"#;
        assert_eq!(parse("GetItem", get), [("GetItem".to_owned(), Some("job".to_owned()))]);

        let create = r#"{"TableName": "locks", "Tags": [{"Key": "a", "Value": "b"}]}"#;
        assert_eq!(parse("CreateTable", create), [("CreateTable".into(), None), ("TagResource".into(), None)]);
        assert_eq!(parse("CreateTable", r#"{"TableName": "locks", "Tags": []}"#), [("CreateTable".into(), None)]);

        let query = r##"{"TableName": "locks", "KeyConditionExpression": "#key = :key",
            "ExpressionAttributeNames": {"#key": "key"}, "ExpressionAttributeValues": {":key": {"S": "job"}}}"##;
        assert_eq!(parse("Query", query), [("Query".into(), Some("job".into()))]);

        let transaction = r#"{"TransactItems": [{"ConditionCheck": {"TableName": "locks", "Key": {"key": {"S": "job#fence"}}}},
            {"Put": {"TableName": "own", "Item": {"id": {"S": "a"}, "b": {"S": "c"}}}}]}"#;
        let parts = [("ConditionCheckItem", "job#fence"), ("PutItem", "a")];
        assert_eq!(
            parse("TransactWriteItems", transaction),
            parts.map(|(action, key)| (action.into(), Some(key.into())))
        );
    }
}

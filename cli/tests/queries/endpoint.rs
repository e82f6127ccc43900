//! Commands that reach their table over HTTP, with credentials that take their time.

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode};
use dynamo_elector::{Embedded, LockClient};
use serde_json::{Value, json};

use crate::fixture::{Done, finish};
use crate::program::program;

/// Serves a table whose description has this member too. Each response begins with `first`. Returns the URL.
async fn serve(first: &'static str, member: &'static str, value: Value) -> String {
    let engine = Embedded::in_memory().unwrap();
    LockClient::embedded(&engine, "locks").build().await.unwrap();
    let answer = move |headers: HeaderMap, body: Bytes| async move {
        let (status, body) = engine.dispatch(headers["x-amz-target"].to_str().unwrap(), body.to_vec()).await;
        let mut body: Value = serde_json::from_slice(&body).unwrap();
        if let Some(table) = body.get_mut("Table") {
            table[member] = value;
        }
        (StatusCode::from_u16(status).unwrap(), body.to_string().replacen('{', first, 1))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    url
}

/// Runs the program with a `credential_process` that takes so many seconds.
fn run(url: &str, seconds: f32, arguments: &str) -> Done {
    let folder = tempfile::tempdir().unwrap();
    let keys = json!({ "Version": 1, "AccessKeyId": "test", "SecretAccessKey": "test" });
    std::fs::write(folder.path().join("keys"), format!("sleep {seconds}; echo '{keys}'")).unwrap();
    std::fs::write(folder.path().join("config"), "[default]\nregion = local\ncredential_process = sh keys\n").unwrap();
    let mut command = program();
    command.current_dir(&folder).env("HOME", folder.path()).env("AWS_CONFIG_FILE", folder.path().join("config"));
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("NO_PROXY", "127.0.0.1");
    command.args(["--endpoint-url", url]).args(arguments.split(' '));
    finish(command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn single_commands_wait_for_slow_credentials() {
    let url = serve("{", "Replicas", json!([])).await;
    assert_eq!(run(&url, 3.0, "lock k --try -- echo ran").ok().stdout, "ran\n");
    run(&url, 3.0, "status k").ends_with(1);
    run(&url, 3.0, "list").ok();
    let doctor = run(&url, 3.0, "doctor");
    assert!(doctor.stdout.contains("locks is active"), "{doctor:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn global_table_is_refused_after_slow_credentials() {
    let url = serve("{", "Replicas", json!([{ "RegionName": "eu-west-1" }])).await;
    let done = run(&url, 1.1, "lock k -- echo ran");
    assert!(done.stdout.is_empty() && done.stderr.contains("global table"), "{done:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn new_members_and_global_table_of_one_region_are_accepted() {
    let url = serve(r#"{"New":{"a":[1,"}"]},"#, "GlobalTableVersion", json!("2019.11.21")).await;
    assert_eq!(run(&url, 0.0, "lock k --try -- echo ran").ok().stdout, "ran\n");
    run(&url, 0.0, "list").ok();
}

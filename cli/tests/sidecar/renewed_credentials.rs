//! Long-lived commands continue after the credentials file is rewritten and AWS refuses the old keys.

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server, wait_until};

const CONFIG: &str = "\
[profile role]
role_arn = arn:aws:iam::123456789012:role/locks
source_profile = default
[profile both]
credential_process = false
";

fn write_keys(aws: &Aws, key_id: &str) {
    let section = |profile| format!("[{profile}]\naws_access_key_id = {key_id}\naws_secret_access_key = s\n");
    aws.write(".aws/credentials", &["default", "both"].map(section).concat());
}

fn refuse_old_keys(aws: &Aws) {
    aws.fail(|call| call.signer.ends_with("OLD").then_some("ExpiredTokenException"));
}

/// Starts the program with the keys `OLD` in its credentials file, and with no keys in its environment.
fn start_with_old_keys(line: &str) -> (Aws, Running) {
    let aws = Aws::start();
    aws.write(".aws/config", CONFIG);
    aws.write("crontab", "CRON_TZ=UTC\n@daily true\n");
    write_keys(&aws, "OLD");

    let process = aws.table.logged(aws.command(&format!("AWS_ACCESS_KEY_ID= --timing fast {line}")));
    (aws, process)
}

#[track_caller]
fn wait_for_write(aws: &Aws, key_id: &str) {
    let has_written = || aws.calls().iter().any(|call| call.action == "UpdateItem" && call.signer.ends_with(key_id));
    wait_until(&format!("a write with the keys {key_id}"), has_written);
}

#[track_caller]
fn assert_leads_with_renewed_keys(line: &str) {
    let (aws, _process) = start_with_old_keys(line);
    wait_for_write(&aws, "OLD");

    write_keys(&aws, "NEW");
    refuse_old_keys(&aws);

    wait_for_write(&aws, "NEW");
    wait_until("the leader", || aws.table.run("status e --verify").code == 0);
}

#[test]
fn run_goes_on_with_the_keys_of_a_profile() {
    assert_leads_with_renewed_keys("run --name e -- sleep 600");
}

#[test]
fn cron_goes_on_with_a_role_that_the_keys_assume() {
    assert_leads_with_renewed_keys("--profile role cron --name e crontab");
}

#[test]
fn serve_goes_on_with_keys_that_override_a_credential_process() {
    assert_leads_with_renewed_keys("--profile both serve --name e --listen unix:s");
}

#[test]
fn clients_get_locks_again_when_new_keys_come_late() {
    let (aws, _process) = start_with_old_keys("serve --for-clients * --listen unix:s");
    let server = Server::Unix(aws.home().join("s"));
    let request_lock = |name: &str| server.send(&format!("POST /v1/locks?name={name}"), "");
    wait_until("the first lock", || request_lock("first").is_ok_and(|response| response.status == 201));

    refuse_old_keys(&aws);
    aws.write(".aws/credentials", "");
    wait_until("a refusal for lack of other keys", || request_lock("next").unwrap().body.contains("gives no others"));

    write_keys(&aws, "NEW");
    wait_until("the next lock", || request_lock("next").unwrap().status == 201);
}

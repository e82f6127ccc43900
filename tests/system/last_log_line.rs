//! A program may exit as soon as its elector has stopped, so the log must be complete by then.

use std::process::Command;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded};
use dynamo_elector_rig::checks::{assert_contains, case};

use crate::support::embedded_client;

const CALL_VARIABLE: &str = "LAST_CALL";

#[tokio::test]
#[ignore = "started by the other tests, as a process of its own"]
async fn program_subprocess() {
    let Ok(call) = std::env::var(CALL_VARIABLE) else { return };
    // The telemetry thread falls behind, as on a busy host.
    let slow_stderr = || {
        std::thread::sleep(Duration::from_millis(5));
        std::io::stderr()
    };
    tracing_subscriber::fmt().with_ansi(false).with_writer(slow_stderr).init();
    let locks = embedded_client(&Embedded::in_memory().unwrap()).await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).build().unwrap();

    match call.as_str() {
        "run" => elector.run(async |_| Ok(())).await.unwrap(),
        "join" => elector.run_in_background(|_| async { Ok(()) }).unwrap().join().await.unwrap(),
        other => panic!("there is no call {other}"),
    }
    std::process::exit(0);
}

#[test]
fn stop_is_logged_before_the_last_call_returns() {
    for call in ["run", "join"] {
        let _case = case!(call);
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "last_log_line::program_subprocess", "--ignored"]).env(CALL_VARIABLE, call);

        let output = command.output().unwrap();

        assert_contains(String::from_utf8(output.stderr).unwrap(), "stopped name=e");
    }
}

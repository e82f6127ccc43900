//! A Rust service with a schedule, whose election has a fence record. It runs as a process of this suite's binary.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dynamo_elector::schedule::{CatchUp, Job, Overlap, Run, Schedule};
use dynamo_elector::{Elector, Embedded, FencingTokens, LockClient, WorkResult, aws_sdk_dynamodb};

const MARKER: &str = "IS_RUST_SCHEDULE";

/// The shell command that starts the service.
pub(crate) fn command() -> String {
    let suite = std::env::current_exe().unwrap();
    format!("env {MARKER}=1 '{}' --exact rust_schedule::entry_point --ignored --nocapture", suite.display())
}

/// The entry point of the service, not a test itself.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by the other tests"]
async fn entry_point() {
    if std::env::var_os(MARKER).is_none() {
        return;
    }

    let table = std::env::var("DYNAMO_ELECTOR_TABLE").unwrap_or_else(|_| "locks".to_owned());
    let locks = if let Some(file) = std::env::var_os("DYNAMO_ELECTOR_EMBEDDED") {
        LockClient::embedded(&Embedded::open(file).unwrap(), table)
    } else {
        let config = aws_config::load_defaults(aws_config::BehaviorVersion::latest()).await;
        LockClient::builder(&aws_sdk_dynamodb::Client::new(&config), table)
    };
    let locks = locks.fencing_tokens(FencingTokens::FenceRecord).build().await.unwrap();
    let elector = Elector::builder(&locks, "rust").build().unwrap();
    elector.shutdown_on_signal().unwrap();

    let all = CatchUp::All { within: Duration::from_secs(3_600), at_most: 1_000 };
    let sweep = Job::every("sweep", Duration::from_secs(2)).at_most_once().catch_up(all).overlap(Overlap::Queue);
    let export = Job::once("export", UNIX_EPOCH + Duration::from_secs(1)).at_least_once();
    let schedule = Schedule::builder(&elector).job(sweep, async |run| record(&run)).job(export, wait_and_record);
    schedule.build().unwrap().run().await.unwrap();
}

async fn wait_and_record(run: Run) -> WorkResult {
    std::fs::write("export.began", "")?;
    while !Path::new("gate").exists() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    record(&run)
}

fn record(run: &Run) -> WorkResult {
    let line = format!("rust {} {}\n", run.fencing_token(), run.id());
    let mut journal = std::fs::File::options().create(true).append(true).open("journal")?;
    Ok(journal.write_all(line.as_bytes())?)
}

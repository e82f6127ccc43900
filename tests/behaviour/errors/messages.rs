//! The message of each kind of error, and its row in `docs/runbook.md`.

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Error, ErrorKind};

use crate::fixture::{lock_user, plain, table};
use crate::support::{Idle, millis, number, put, record, refusal, text, within};

/// The error of a read when the store responds with this fault.
async fn read_error(fault: Fault) -> Error {
    let locks = lock_user().await;
    locks.faults.set(move |_| fault.clone());
    within(60_000, locks.get("job")).await.unwrap_err()
}

async fn store_errors() -> Vec<Error> {
    let engine = Embedded::in_memory().unwrap();
    let missing = plain(&engine, &Faults::none()).build().await.unwrap_err();
    let engine = table().await;
    let incompatible = plain(&engine, &Faults::none()).partition_key_name("id").build().await.unwrap_err();
    let message = "User: arn:aws:iam::123456789012:user/billing is not authorized to perform: dynamodb:GetItem on resource: \
                   arn:aws:dynamodb:eu-west-1:123456789012:table/locks because no identity-based policy allows the dynamodb:GetItem action";
    vec![
        missing,
        incompatible,
        read_error(refusal("ResourceInUseException", "Table is being created: locks")).await,
        read_error(refusal("AccessDeniedException", message)).await,
        read_error(refusal("ExpiredTokenException", "The security token included in the request is expired")).await,
        read_error(refusal("ThrottlingException", "Rate of requests exceeds the allowed throughput.")).await,
        read_error(Fault::ServerError).await,
    ]
}

async fn record_and_lock_errors() -> Vec<Error> {
    let locks = lock_user().await;
    let invalid = locks.acquire("").await.unwrap_err();
    let absent = locks.acquire("job").only_if_exists().await.unwrap_err();
    put(&locks.engine, &[("key", text("job")), ("colour", text("blue"))]).await;
    let malformed = locks.acquire("job").await.unwrap_err();
    let mut newer = record("v", "10s");
    newer.extend([("stampedVersion", text("2:v")), ("fencingToken", number(7))]);
    put(&locks.engine, &newer).await;
    let newer = locks.acquire("job").await.unwrap_err();
    let lock = locks.acquire("other").await.unwrap();
    let timeout = locks.acquire("other").wait_up_to(millis(1_000)).await.unwrap_err();
    let held = locks.retire("other").await.unwrap_err();
    locks.force_release("other").await.unwrap();
    lock.cancelled().await;
    let not_held = lock.ensure(millis(0)).unwrap_err();
    let without = lock_user().with(|settings| settings.delete_on_release(true)).await;
    let no_token = without.acquire("job").await.unwrap().fencing_token().unwrap_err();
    vec![invalid, malformed, newer, timeout, absent, held, no_token, not_held]
}

async fn elector_and_client_errors() -> Vec<Error> {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let failed = elector.run(async |_| Err("no disk".into())).await.unwrap_err();
    let elector = Elector::builder(&locks, "f").build().unwrap();
    drop(elector.start(Idle).unwrap());
    let busy = elector.campaign().await.unwrap_err();
    within(5_000, elector.wait_for_leadership()).await.unwrap();
    let refused = locks.operator("alice").transfer("f", "web-3").await.unwrap_err();
    locks.shutdown().await;
    let shut_down = locks.acquire("job").await.unwrap_err();
    let locks = lock_user().await;
    locks.fail_keeper();
    let gone = locks.acquire("job").await.unwrap_err();
    vec![failed, busy, refused, shut_down, gone]
}

#[tokio::test(start_paused = true)]
async fn error_messages_match_documentation() {
    let messages = include_str!("messages.txt");
    let kinds = include_str!("../../../src/error.rs").split("pub fn as_str(self)").nth(1).unwrap();
    let kinds = kinds.lines().take_while(|line| *line != "    }").filter(|line| line.contains("=> \"")).count();
    let mut all = store_errors().await;
    all.extend(record_and_lock_errors().await);
    all.extend(elector_and_client_errors().await);
    let mut seen: Vec<ErrorKind> = all.iter().map(Error::kind).collect();
    let rows: Vec<String> = all.iter().map(|error| format!("| `{}` | {error} |", error.kind().as_str())).collect();
    let missing = rows.iter().filter(|row| !messages.lines().any(|line| line.starts_with(row.as_str()))).count();
    assert_eq!(missing, 0, "messages.txt should have rows that begin with:\n{}", rows.join("\n"));
    seen.sort_by_key(|kind| kind.as_str());
    seen.dedup();
    assert_eq!(seen.len(), kinds, "each kind has its example: {seen:?}");
    for kind in seen {
        let row = format!("\n| `{}` | {} |", kind.as_str(), if kind.is_transient() { "yes" } else { "no" });
        assert!(include_str!("../../../docs/runbook.md").contains(&row), "docs/runbook.md lacks {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_oversized_item_is_called_too_large() {
    for (message, is_too_large) in [
        ("Item size has exceeded the maximum allowed size", true),
        ("Item size to update has exceeded the maximum allowed size", true),
        ("Invalid ConditionExpression: Incorrect number of operands; operator or function: size", false),
        ("Invalid UpdateExpression: Expression size has exceeded the maximum allowed size", false),
    ] {
        let error = read_error(refusal("ValidationException", message)).await;
        assert_eq!(error.to_string().contains("the record would be too large"), is_too_large, "{error}");
    }
}

//! The message of each kind of error, and its row in `docs/runbook.md`.

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Error, ErrorKind};

use crate::checks::{assert_contains, assert_lacks};
use crate::fixture::{lock_user, plain, table};
use crate::setup::{new_elector, put_record};
use crate::support::{Idle, millis, number, put, refusal, text, within};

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

    let denial = "User: arn:aws:iam::123456789012:user/billing is not authorized to perform: dynamodb:GetItem on resource: \
                   arn:aws:dynamodb:eu-west-1:123456789012:table/locks because no identity-based policy allows the dynamodb:GetItem action";
    vec![
        missing,
        incompatible,
        read_error(refusal("ResourceInUseException", "Table is being created: locks")).await,
        read_error(refusal("AccessDeniedException", denial)).await,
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

    put_record(&locks.engine, "v", "10s", &[("stampedVersion", text("2:v")), ("fencingToken", number(7))]).await;
    let newer = locks.acquire("job").await.unwrap_err();

    let lock = locks.acquire("other").await.unwrap();
    let timeout = locks.acquire("other").wait_up_to(millis(1_000)).await.unwrap_err();
    let held = locks.retire("other").await.unwrap_err();

    locks.force_release("other").await.unwrap();
    lock.cancelled().await;
    let not_held = lock.ensure(millis(0)).unwrap_err();

    let deleting_client = lock_user().with(|settings| settings.delete_on_release(true)).await;
    let no_token = deleting_client.acquire("job").await.unwrap().fencing_token().unwrap_err();

    vec![invalid, malformed, newer, timeout, absent, held, no_token, not_held]
}

async fn elector_and_client_errors() -> Vec<Error> {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let failed = elector.run(async |_| Err("no disk".into())).await.unwrap_err();

    let elector = new_elector(&locks, "f");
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

/// Counts the variants of `ErrorKind` by the match arms in the source of `ErrorKind::as_str`.
fn error_kind_count() -> usize {
    let (_, after_signature) = include_str!("../../../src/error.rs").split_once("pub fn as_str(self)").unwrap();
    let body = after_signature.lines().take_while(|line| *line != "    }");
    body.filter(|line| line.contains("=> \"")).count()
}

#[tokio::test(start_paused = true)]
async fn error_messages_match_documentation() {
    let mut errors = store_errors().await;
    errors.extend(record_and_lock_errors().await);
    errors.extend(elector_and_client_errors().await);

    let is_listed = |row: &str| include_str!("messages.txt").lines().any(|line| line.starts_with(row));
    let rows = errors.iter().map(|error| format!("| `{}` | {error:#} |", error.kind().as_str()));
    let missing: Vec<String> = rows.filter(|row| !is_listed(row)).collect();
    assert!(missing.is_empty(), "messages.txt should have rows that begin with:\n{}", missing.join("\n"));

    let mut kinds: Vec<ErrorKind> = errors.iter().map(Error::kind).collect();
    kinds.sort_by_key(|kind| kind.as_str());
    kinds.dedup();
    assert_eq!(kinds.len(), error_kind_count(), "each kind needs an example, but only these have one: {kinds:?}");

    for kind in kinds {
        let is_transient = if kind.is_transient() { "yes" } else { "no" };
        let row = format!("\n| `{}` | {is_transient} |", kind.as_str());
        assert!(include_str!("../../../docs/runbook.md").contains(&row), "docs/runbook.md lacks {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_oversized_item_is_called_too_large() {
    for about_item in
        ["Item size has exceeded the maximum allowed size", "Item size to update has exceeded the maximum allowed size"]
    {
        let error = read_error(refusal("ValidationException", about_item)).await;
        assert_contains(error, "the record would be too large");
    }

    for about_expression in [
        "Invalid ConditionExpression: Incorrect number of operands; operator or function: size",
        "Invalid UpdateExpression: Expression size has exceeded the maximum allowed size",
    ] {
        let error = read_error(refusal("ValidationException", about_expression)).await;
        assert_lacks(error, "the record would be too large");
    }
}

//! DynamoDB's refusal of a signature repeats the signed headers. No report may contain the session token among them.

use aws_sdk_dynamodb::error::SdkError;
use aws_sdk_dynamodb::operation::get_item::GetItemError;
use dynamo_elector::{Elector, Error, WorkResult};

use crate::checks::{assert_contains, assert_lacks, case};
use crate::fixture::{candidate, lock_user};
use crate::support::{Lines, refusal, sleep, within};

const SIGNATURE_REFUSAL: &str = "The signature does not match.\n\nThe Canonical String for this request should have \
                                 been\n'POST\n/\n\nx-amz-date:20260101T000000Z\nx-amz-security-token:SECRET\n'";

/// The error of a read whose signature is refused with this message.
async fn signature_error(message: &str) -> Error {
    let locks = lock_user().await;
    let fault = refusal("InvalidSignatureException", message);
    locks.faults.set(move |_| fault.clone());
    within(60_000, locks.get("job")).await.unwrap_err()
}

/// Runs work that fails, and returns the log, followed by the error that the elector returns.
async fn reports_of_failure(fail: impl Fn() -> WorkResult) -> String {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "job").stop_after_failure(true).build().unwrap();

    let error = elector.run(async |_| fail()).await.unwrap_err();
    sleep(100).await;

    assert_contains(lines.text(), "does not match");
    format!("{}{error}", lines.text())
}

#[tokio::test(start_paused = true)]
async fn error_of_work_is_reported_without_the_session_token() {
    let error = signature_error(SIGNATURE_REFUSAL).await;

    let reports = reports_of_failure(|| Err(error.clone().into())).await;

    assert_lacks(reports, "SECRET");
}

#[tokio::test(start_paused = true)]
async fn panic_of_work_is_reported_without_the_session_token() {
    let error = anyhow::Error::new(signature_error(SIGNATURE_REFUSAL).await);

    let reports = reports_of_failure(|| std::panic::resume_unwind(Box::new(format!("{error:?}")))).await;

    assert_lacks(reports, "SECRET");
}

#[tokio::test(start_paused = true)]
async fn session_token_is_left_out_in_each_spelling() {
    for request in [
        "X-Amz-Security-Token: SECRET",
        r#"{"x-amz-security-token": "SECRET"}"#,
        "https://bücher.example/?X-Amz-Security-Token=SECRET",
    ] {
        let _case = case!(request);

        let reports = reports_of_failure(|| Err(format!("the signature does not match {request}").into())).await;

        assert_lacks(reports, "SECRET");
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_in_a_single_line_is_quoted_without_the_session_token() {
    let error = signature_error(&SIGNATURE_REFUSAL.replace('\n', " ")).await;

    assert_contains(&error, "The signature does not match.");
    assert_lacks(&error, "SECRET");
}

#[tokio::test(start_paused = true)]
async fn sources_of_an_error_lack_the_session_token() {
    let error = signature_error(SIGNATURE_REFUSAL).await;

    for source in anyhow::Error::new(error.clone()).chain() {
        assert_lacks(format!("{source} {source:?} {source:#?}"), "SECRET");
    }
    let as_main_prints_it = format!("{:?}", anyhow::Error::new(error));
    assert_contains(&as_main_prints_it, "The Canonical String");
    assert_lacks(&as_main_prints_it, "SECRET");
}

#[tokio::test(start_paused = true)]
async fn source_without_a_session_token_is_the_error_of_the_sdk() {
    let error = signature_error("Signature expired").await;

    let source = std::error::Error::source(&error).unwrap();

    assert!(source.is::<SdkError<GetItemError>>(), "{source:?}");
}

#[tokio::test(start_paused = true)]
async fn debug_output_of_failed_work_lacks_the_session_token() {
    let locks = lock_user().await;

    let result = locks.acquire("job").run(async |_| Err::<(), _>(SIGNATURE_REFUSAL.into())).await;

    assert_lacks(format!("{:?}", result.unwrap_err()), "SECRET");
}

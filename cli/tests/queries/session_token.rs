//! A refusal of a signature repeats the signed headers. No output may contain the session token among them.

use std::sync::atomic::{AtomicUsize, Ordering};

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::finish;
use dynamo_elector_rig::server::{Request, Response, Server};
use serde_json::json;

use crate::viewer::{UI, Ui, Viewer};

const REFUSAL: &str = "The signature does not match.\n\nThe Canonical String for this request should have been\n\
                       'POST\n/\n\nx-amz-date:20260101T000000Z\nx-amz-security-token:SECRET\n'";

/// A viewer whose requests are refused for their signature if `is_refused` says so.
fn refused_viewer(aws: &Aws, is_refused: fn(&Request) -> bool) -> Viewer<'_> {
    let engine = Embedded::open(aws.table.file()).unwrap();
    let network = Server::with_handler(move |request| {
        let engine = engine.clone();
        async move {
            if is_refused(&request) {
                let error = json!({ "__type": "InvalidSignatureException", "message": REFUSAL });
                return Response::new(400, error.to_string());
            }
            request.dispatch(engine).await
        }
    });
    Viewer::with_network(aws, network)
}

#[test]
fn refused_scan_is_shown_without_the_session_token() {
    static SCANS: AtomicUsize = AtomicUsize::new(0);
    // The first scan must succeed, or the program exits.
    let is_later_scan =
        |request: &Request| request.operation() == Some("Scan") && SCANS.fetch_add(1, Ordering::Relaxed) > 0;
    let aws = Aws::start();
    let viewer = refused_viewer(&aws, is_later_scan);
    let ui = Ui::start(&aws.table, viewer.command(&format!("{UI} --scan-every 1s")));

    let page = ui.wait_for("/ui/", "The signature does not match");

    assert_lacks(page, "SECRET");
}

#[test]
fn refused_backup_of_once_keys_is_logged_without_the_session_token() {
    let aws = Aws::start();
    let viewer = refused_viewer(&aws, |request| request.json["UpdateExpression"] == "SET onceKeys = :keys");

    let log = finish(viewer.command("lock k --once monday -- true")).ok().stderr;

    assert_contains(&log, "The signature does not match");
    assert_lacks(&log, "SECRET");
}

#[test]
fn refusal_of_sts_is_reported_without_the_session_token() {
    let aws = Aws::start();
    aws.write(".aws/config", "[profile role]\nrole_arn = arn:aws:iam::1:role/r\nsource_profile = base\n");
    aws.write(".aws/credentials", "[base]\naws_access_key_id = k\naws_secret_access_key = s\n");
    let sts = Server::with_handler(|_| {
        let error = format!("<Error><Code>SignatureDoesNotMatch</Code><Message>{REFUSAL}</Message></Error>");
        std::future::ready(Response::new(403, format!("<ErrorResponse>{error}</ErrorResponse>")))
    });

    for command in ["list", "doctor", "lock k -- true", "lock k -vv -- true", "lock k --log-format json -- true"] {
        let _case = case!(command);

        let done = aws.run(&format!("AWS_ENDPOINT_URL_STS={} --profile role {command}", sts.url()));

        let output = done.stdout + &done.stderr;
        assert_contains(&output, "SignatureDoesNotMatch");
        assert_lacks(&output, "SECRET");
    }
}

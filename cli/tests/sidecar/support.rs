//! Checks and set-up that several modules of this suite share.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Response, Server, wait_until};

#[track_caller]
pub(crate) fn assert_status(response: &Response, status: u16) {
    assert_eq!(response.status, status, "{response:?}");
}

/// Waits until a server that may not listen yet reports that it is ready.
#[track_caller]
pub(crate) fn wait_until_ready(server: &Server) {
    wait_until("a ready server", || server.send("GET /readyz", "").is_ok_and(|response| response.status == 200));
}

/// Returns the time until which a response allows the client to act, which is `valid_for_ms` after `sent_at`.
#[track_caller]
pub(crate) fn end_of_promise(sent_at: Instant, response: &Response) -> Instant {
    sent_at + Duration::from_millis(response.json()["valid_for_ms"].as_u64().unwrap())
}

#[track_caller]
pub(crate) fn assert_promise_is_over(promised_until: Instant) {
    let now = Instant::now();
    assert!(now > promised_until, "{:?} of the promise remain", promised_until - now);
}

/// Writes the record of a lock whose holder sends no heartbeats. Its `recordVersionNumber` contains no heartbeat
/// timestamp, so the holder looks dead from the start.
pub(crate) fn put_lock_of_dead_holder(place: &Place, name: &str, lease: &str) {
    let record = [("key", name), ("ownerName", "dead"), ("leaseDuration", lease), ("recordVersionNumber", "v")];
    tokio::runtime::Runtime::new().unwrap().block_on(place.put_texts(&record));
}

/// Opens the form at `path`, and returns its hidden fields as a browser would send them.
#[track_caller]
pub(crate) fn open_form(server: &Server, path: &str) -> String {
    let page = server.get(path);
    assert_status(&page, 200);

    let mut fields = Vec::new();
    for input in page.body.split("<input type=\"hidden\" name=\"").skip(1) {
        let (name, rest) = input.split_once("\" value=\"").unwrap();
        let (value, _) = rest.split_once('"').unwrap();
        fields.push((name, value));
    }
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

//! The code that users copy, when its work fails, during a deploy, and when its lease is lost.

mod fenced_writes;
mod first_schedule;
mod job_failures;
mod leaders;
mod mail_job;
mod partner;
mod paused_loops;
#[path = "../../../examples/on_elected/poller.rs"]
mod poller;
mod shard_state;
mod short_outages;

/// Checks that `page` has the item of `source` that begins with `start`, apart from indentation and doc comment marks.
#[track_caller]
fn assert_copied_from(page: &str, source: &str, start: &str) {
    let words = |text: &str| text.split_whitespace().filter(|word| *word != "///").collect::<Vec<_>>().join(" ");
    let (_, rest) = source.split_once(&format!("\n{start}")).expect("the copy is missing");
    let (body, _) = rest.split_once("\n}\n").unwrap();

    let copy = format!("{start}{body}\n}}");
    assert!(words(page).contains(&words(&copy)), "the recipe differs from its tested copy:\n{copy}");
}

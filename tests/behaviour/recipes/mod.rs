//! The code that users copy, when its work fails, during a deploy, and when its lease is lost.

mod fenced_writes;
mod job_alerts;
mod job_failures;
mod leaders;
mod mail_job;
mod partner;
mod paused_loops;
#[path = "../../../examples/on_elected/poller.rs"]
mod poller;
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

/// The crate prints nothing by itself, so a program without one of these calls hides the errors of its work.
#[test]
fn programs_print_the_errors_of_their_work() {
    let subscriber = "tracing_subscriber::fmt()";
    let on_failure = r#".on_failure(|failure| eprintln!("{failure}"))"#;

    for (path, call) in [
        ("README.md", ".inspect_err(|error| eprintln!("),
        ("docs/guide.md", subscriber),
        ("docs/scheduling.md", on_failure),
        ("docs/shards-rust.md", subscriber),
        ("examples/cron.rs", on_failure),
        ("examples/on_elected/main.rs", subscriber),
        ("examples/shards.rs", subscriber),
        ("examples/singleton_scheduler/scheduler.rs", on_failure),
        ("src/schedule/builder.rs", on_failure),
    ] {
        let text = std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let program = text.split("```").find(|block| block.contains("fn main()")).unwrap_or(&text);
        assert!(program.contains(call), "the first program of {path} lacks `{call}`");
    }
}

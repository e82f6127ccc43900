//! Commands that begin without any knowledge, and end soon: as cron runs them.

use dynamo_elector_rig::cli::Place;

#[test]
fn lock_of_dead_holder_is_taken_over_without_time_to_wait() {
    std::thread::scope(|threads| {
        for wait in ["--try", "--wait 0s", "--wait 2s"] {
            threads.spawn(move || {
                let table = Place::with_table();
                table.lead_and_crash("k", "dead");
                assert_eq!(table.run(&format!("lock k {wait} -- echo ran")).ok().stdout, "ran\n", "{wait}");
            });
        }
    });
}

#[test]
fn locks_that_are_named_like_records_of_jobs_are_listed() {
    let table = Place::with_table();
    for name in ["a#job#b", "a#schedule", "a#terms"] {
        table.run(&format!("lock {name} -- true")).ok();
        assert!(table.run("list").ok().stdout.contains(name), "{name}");
    }
}

#[test]
fn short_commands_send_only_the_requests_that_they_need() {
    let aws = crate::aws::Aws::start();
    let actions = |line: &str, code| {
        aws.run(line).ends_with(code);
        aws.calls().into_iter().map(|call| call.action).collect::<Vec<_>>()
    };
    // On a busy machine the process may last long enough to ask whether the table expires items.
    assert_eq!(actions("lock k -- true", 0)[..3], ["DescribeTable", "GetItem", "UpdateItem"]);
    assert_eq!(actions("status k", 1)[..1], ["GetItem"]);
    for (wrong, cause) in [("--table missing", "table create"), ("--partition-key id", "partition key")] {
        let [read, lock] = ["status k", "lock k -- true"].map(|line| aws.run(&format!("{wrong} {line}")).stderr);
        assert!(read == lock && read.contains(cause), "{read}{lock}");
    }
}

//! Short-lived commands, such as those that a system's crontab runs. They start without any knowledge of the table.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, exit};

#[test]
fn lock_of_dead_holder_is_taken_over_without_time_to_wait() {
    std::thread::scope(|scope| {
        for wait in ["--try", "--wait 0s", "--wait 2s"] {
            scope.spawn(move || {
                let _case = case!(wait);
                let table = Place::with_table();
                table.lead_and_crash("k", "dead");

                assert_eq!(table.run(&format!("lock k {wait} -- echo ran")).ok().stdout, "ran\n");
            });
        }
    });
}

#[test]
fn locks_that_are_named_like_records_of_jobs_are_listed() {
    let table = Place::with_table();
    for name in ["a#job#b", "a#schedule", "a#terms"] {
        table.run(&format!("lock {name} -- true")).ok();
        assert_contains(table.run("list").ok().stdout, name);
    }
}

#[test]
fn short_commands_begin_with_the_requests_that_they_need() {
    let aws = Aws::start();
    let take_actions = || aws.calls().into_iter().map(|call| call.action).collect::<Vec<_>>();

    // Only the first requests are compared, because on a busy machine a process may also read the table's TTL setting.
    aws.run("lock k -- true").ok();
    assert_eq!(take_actions()[..3], ["DescribeTable", "GetItem", "UpdateItem"]);
    aws.run("status k").ends_with(exit::NO);
    assert_eq!(take_actions()[..1], ["GetItem"]);

    // `status` does not begin with `DescribeTable`, but must give the same error as `lock` for wrong table options.
    for (wrong_option, cause) in [("--table missing", "table create"), ("--partition-key id", "partition key")] {
        let status_error = aws.run(&format!("{wrong_option} status k")).stderr;
        let lock_error = aws.run(&format!("{wrong_option} lock k -- true")).stderr;
        assert_eq!(status_error, lock_error);
        assert_contains(status_error, cause);
    }
}

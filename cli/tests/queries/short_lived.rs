//! Commands that begin without any knowledge, and end soon: as cron runs them.

use dynamo_elector_rig::cli::Place;

#[test]
fn lock_of_dead_holder_is_taken_over_without_time_to_wait() {
    for wait in ["--try", "--wait 0s", "--wait 2s"] {
        let table = Place::with_table();
        table.lead_and_crash("k", "dead");
        assert_eq!(table.run(&format!("lock k {wait} -- echo ran")).ok().stdout, "ran\n", "{wait}");
    }
}

#[test]
fn locks_that_are_named_like_records_of_jobs_are_listed() {
    let table = Place::with_table();
    for name in ["a#job#b", "a#schedule", "a#terms"] {
        table.run(&format!("lock {name} -- true")).ok();
        assert!(table.run("list").ok().stdout.contains(name), "{name}");
    }
}

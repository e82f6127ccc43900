//! Elections that need attention, as `ui`, `status`, `list` and `doctor` show them.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks};
use dynamo_elector_rig::cli::aws::{Aws, Call};
use dynamo_elector_rig::cli::{Running, exit, wait_for, wait_until};

use crate::support::guard_releases_lease;
use crate::viewer::{UI, Ui};

/// Starts `ui` on the mock of AWS, which enforces policies and records the requests.
fn start_ui(aws: &Aws) -> Ui {
    Ui::start(&aws.table, aws.command(UI))
}

#[test]
fn failed_last_term_needs_attention_until_it_is_retired() {
    let aws = Aws::start();
    aws.write("job", "exit 7");
    aws.assume("candidate");
    aws.run("run --name billing --restart-limit 1/60s -- sh job").ends_with(exit::GAVE_UP);

    let problem = "The last term failed with exit code 7";
    assert_contains(aws.run("doctor --name billing").ends_with(exit::NO).stdout, problem);
    aws.assume("viewer");
    assert_contains(aws.run("status billing").stdout, problem);
    assert_contains(aws.run("list").stdout, problem);
    let ui = start_ui(&aws);
    assert_contains(ui.wait_for("/ui/", problem), "billing needs attention");

    aws.table.run("retire billing --yes").ok();
    ui.wait_for("/ui/election?name=billing", "<strong>none (retired)</strong>");
}

#[test]
fn candidates_that_back_off_are_not_taken_for_missing() {
    let aws = Aws::start();
    aws.write("job", "exit 7");
    let _candidates = [(); 3].map(|()| Running::start(aws.command("run --name billing -- sh job")));

    for line in ["status billing", "doctor --name billing", "list"] {
        let report = wait_for("a failed term", || {
            Some(aws.run(line).stdout).filter(|report| report.contains("The last term failed"))
        });

        assert_lacks(&report, "retire");
        assert_lacks(&report, "Start a candidate");
        if line != "list" {
            assert_contains(&report, "The work fails");
        }
    }
    start_ui(&aws).wait_for_without("/ui/election?name=billing", "The work fails", &["Start a candidate"]);
}

#[cfg(target_os = "linux")]
#[test]
fn election_whose_last_term_failed_long_ago_gets_the_advice_to_retire() {
    use dynamo_elector_rig::cli::{Remote, finish};

    let remote = Remote::start();
    let table = &remote.place;
    let mut candidate = table.command("run billing --restart-limit 1/60s -- false");
    candidate.env("LD_PRELOAD", table.path().join("clock.so"));
    remote.step_clock(-3_600);
    finish(candidate).ends_with(exit::GAVE_UP);

    let report = table.run("status billing").ends_with(exit::NO).stdout;

    assert_contains(&report, "The last term failed");
    assert_contains(&report, "Start a candidate, or run `retire billing`");
}

#[test]
fn repeated_failures_need_attention_while_a_process_leads() {
    let aws = Aws::start();
    aws.write("job", "[ $ELECTION_FENCING_TOKEN -lt 5 ] && sleep 1 && exit 7; touch stays; sleep 600");
    let _leader = Running::start(aws.table.command("--owner web-1 run --name billing --restart in-place -- sh job"));
    wait_until("the fifth term", || aws.home().join("stays").exists());

    let problem = "4 terms failed in 10 min, the last on web-1 with exit code 7";
    let ui = start_ui(&aws);
    assert_contains(ui.wait_for("/ui/", problem), "billing needs attention");
    assert_contains(aws.run("doctor --name billing").ends_with(exit::NO).stdout, problem);
    assert_contains(aws.run("status billing").ok().stdout, problem);
}

#[test]
fn killed_last_candidate_needs_attention_even_if_its_lease_is_released() {
    let aws = Aws::start();
    aws.write("job", "touch runs; sleep 600");
    // Where no helper process releases the lease of a killed `run`, the test uses a short lease and lets it expire.
    let timing = if guard_releases_lease() { "" } else { "--timing aggressive" };
    let leader = Running::start(aws.command(&format!("{timing} run --name billing -- sh job")));
    wait_until("the command", || aws.home().join("runs").exists());

    drop(leader);
    wait_until("the end of the lease", || aws.table.run("status billing").code == exit::NO);

    let problem = if guard_releases_lease() { "The last term failed" } else { "sends no more heartbeats" };
    assert_contains(aws.table.run("list").ok().stdout, problem);
    start_ui(&aws).wait_for("/ui/", problem);
}

/// Waits until the record `live` was read this many times. Returns how often the record `dead` was read meanwhile.
#[track_caller]
fn dead_reads_during(aws: &Aws, live_reads: usize) -> usize {
    let reads_of = |calls: &[Call], key| calls.iter().filter(|call| call.key() == Some(key)).count();
    let mut calls = Vec::new();
    wait_until("the reads of the live record", || {
        calls.extend(aws.calls());
        reads_of(&calls, "live") >= live_reads
    });
    reads_of(&calls, "dead")
}

#[test]
#[ignore = "long: the gate runs it"]
fn dead_holder_costs_no_more_reads_than_a_live_one() {
    let aws = Aws::start();
    aws.table.lead_and_crash("dead", "web-1");
    let _leader = aws.table.lead_without_command("live", "web-2");
    let ui = start_ui(&aws);
    ui.wait_for("/ui/", "web-1 sends no more heartbeats");

    // Just after the end of a lease, `ui` expects a takeover and reads more often. The test skips that time.
    aws.calls();
    dead_reads_during(&aws, 3);
    let live_reads = 5;
    assert_in_range("the reads of the dead record", dead_reads_during(&aws, live_reads), ..=live_reads);
    assert_contains(ui.wait_for("/ui/election?name=dead", "No leader: "), "died or could not write");

    // `ui` still notices a new leader.
    let _next_leader = aws.table.lead("dead", "web-3");
    ui.wait_for("/ui/", "All 2 elections have a leader");
}

//! One name is both an election and a group of shards, as during and after a move from `run` to `run --shards`.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, Running, exit, wait_for, wait_until};
use rustix::process::Signal;

use crate::support::{shut_down, start_two_shards, wait_until_held};
use crate::viewer::Viewer;

const ADVICE: &str = "`shards e pause SHARD...`";

#[test]
fn no_verb_is_content_with_the_old_record_while_the_group_works() {
    let table = Place::with_table();
    shut_down(table.lead("e", "web-1"));
    let _member = start_two_shards(&table);

    let verbs =
        ["pause -y", "pause -y --keep-leader", "resume", "status", "history", "hand-off", "unlock -y", "repair -y"];
    for verb in verbs {
        let _case = case!(verb);
        let refused = table.run(&format!("{verb} e")).ends_with(exit::NO);
        assert_contains(refused.stdout + &refused.stderr, ADVICE);
    }
    assert_eq!(table.run("pause e -y --json").ends_with(exit::NO).json()["outcome"], "refused");
    let status = table.run("status e --json").ends_with(exit::NO).json();
    assert_contains(status["problem"].as_str().unwrap(), ADVICE);

    // `retire` accepts the unused election. `pause` still exits with 1 afterwards, until the shards are paused too.
    assert_contains(table.run("retire e -y").ok().stderr, ADVICE);
    table.run("pause e -y").ends_with(exit::NO);
    table.run("doctor e").ok();
    table.run("shards e pause 0 1").ok();
    table.run("resume e").ok();
    table.run("pause e -y").ok();
}

#[test]
fn each_surface_objects_while_both_work() {
    let aws = Aws::start();
    let table = &aws.table;
    let _member = start_two_shards(table);
    table.run("shards e pause 0 1").ok();
    let _leader = table.lead("e", "web-1");
    table.run("shards e resume 0 1").ok();

    assert_contains(table.run("doctor e").ends_with(exit::NO).stdout, "both an election and a group of shards");
    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    ui.wait_for("/ui/", "e needs attention");

    // A pause of a shard warns that the election's leader still works.
    let warning = table.run("shards e pause 0").ends_with(exit::NO).stdout;
    assert_contains(&warning, "web-1");
    assert_contains(&warning, "`pause e`");

    // A pause over HTTP stops the leader, but reports the outcome `refused`, because shard 1 is still running.
    let sidecar = table.serve("other", &["--name", "other"]);
    let accepted = sidecar.server.post("/v1/operator/pause?name=e&by=alice");
    let report = wait_for("the outcome", || {
        let report = sidecar.server.get(accepted.header("location").unwrap()).json();
        (!report["ended_ms_ago"].is_null()).then_some(report)
    });
    assert_eq!(report["outcome"], "refused", "{report}");
    assert_contains(report["message"].as_str().unwrap(), "web-1 has stopped its work");

    table.run("shards e pause 1").ok();
}

#[test]
fn run_refuses_to_start_beside_the_other_mode() {
    for (old, new, cause) in [("", "--shards 1", "running as an election"), ("--shards 1", "", "as a group of shards")]
    {
        let _case = case!(old, new);
        let aws = Aws::start();
        let start = |options: &str| aws.command(&format!("--timing fast run --name billing {options} -- sh work"));
        aws.write("work", "echo runs >> worked; exec sleep 600");
        aws.assume("candidate shard-member");
        let _old = Running::start(start(old));
        aws.table.wait_for_line("worked", "runs");

        let mut new = aws.table.logged(start(new));

        assert_eq!(new.code(), exit::OWN_ERROR);
        aws.table.wait_for_line("output", cause);
        assert_eq!(aws.table.lines("worked").len(), 1);
    }
}

#[test]
fn shards_start_beside_a_killed_leader_a_lock_and_cron() {
    #[derive(Debug)]
    enum Holder {
        KilledLeader,
        Lock,
        Cron,
    }

    for holder in [Holder::KilledLeader, Holder::Lock, Holder::Cron] {
        let _case = case!(holder);
        let table = Place::with_table();
        table.write("crontab", "* * * * * * * echo ran >> job\n");
        let _holder = match holder {
            Holder::KilledLeader => {
                table.lead_and_crash("e", "web-1");
                None
            }
            Holder::Lock => {
                let lock = Running::start(table.command("lock e -- sleep 600"));
                wait_until_held(&table, "e");
                Some(lock)
            }
            Holder::Cron => {
                let cron = Running::start(table.command("cron --name e crontab"));
                table.wait_for_line("job", "ran");
                Some(cron)
            }
        };

        start_two_shards(&table);
    }
}

#[test]
fn leader_starts_beside_a_paused_group() {
    let table = Place::with_table();
    let _member = start_two_shards(&table);
    table.run("shards e pause 0 1").ok();

    table.run("run e --on-success exit -- true").ok();
}

#[test]
fn cron_and_lock_start_beside_shards() {
    let table = Place::with_table();
    table.write("crontab", "* * * * * * * echo ran >> job\n");
    let _member = start_two_shards(&table);

    table.run("lock e -- true").ok();
    let _cron = table.cron(&[]);

    table.wait_for_line("job", "ran");
}

#[test]
fn run_starts_if_it_cannot_read_the_other_mode() {
    // The options of the old and of the new process, and the key that only the old one needs.
    let rollouts = [("", "--shards 1", "billing"), ("--shards 1", "", "billing#shards")];

    for (old, new, old_key) in rollouts {
        for code in ["AccessDeniedException", "InternalServerError"] {
            let _case = case!(old, new, code);
            let aws = Aws::start();
            let line = |options: &str| format!("--timing fast run --name billing {options} -- sh work");
            aws.write("work", "echo runs >> worked; exec sleep 600");
            let _old = Running::start(aws.table.command(&line(old)));
            aws.table.wait_for_line("worked", "runs");
            aws.fail(move |call| (call.key() == Some(old_key)).then_some(code));

            let _new = Running::start(aws.command(&line(new)));

            wait_until("the work of the new process", || aws.table.lines("worked").len() == 2);
        }
    }
}

/// The service has moved back from shards to an election, and the group's members have left or were killed.
#[test]
fn abandoned_group_stops_no_script() {
    for signal in [Signal::TERM, Signal::KILL] {
        let _case = case!(signal);
        let table = Place::with_table();
        let mut member = start_two_shards(&table);
        member.signal(signal);
        member.ended();
        let _leader = table.lead("e", "web-1");

        assert_contains(table.run("pause e -y").ok().stdout, "group of shards");
        table.run("resume e").ok();
    }
}

#[test]
fn lock_around_a_maintenance_is_no_work_of_the_group() {
    let table = Place::with_table();
    let _member = start_two_shards(&table);
    let _holder = Running::start(table.command("lock e -- sleep 600"));
    wait_until_held(&table, "e");

    table.run("shards e pause 0 1").ok();
}

#[test]
fn plain_election_costs_one_more_read_which_may_be_denied() {
    let aws = Aws::start();
    shut_down(aws.table.lead("billing", "web-1"));
    let take_keys = || aws.calls().iter().filter_map(|call| call.key().map(str::to_owned)).collect::<Vec<_>>();
    let pause_and_resume_as = |role: &str| {
        aws.assume(role);
        let report = aws.run("pause billing -y").ok().stdout;
        assert_eq!(take_keys(), ["billing", "billing", "billing", "billing#shards"], "{role}");
        aws.run("resume billing").ok();
        take_keys();
        report
    };

    // The policy `candidate` does not allow reading the shard map.
    assert_lacks(pause_and_resume_as("admin"), "can't read");
    assert_contains(pause_and_resume_as("candidate"), "can't read");

    aws.assume("observer");
    assert_eq!(aws.run("status billing").ends_with(exit::NO).stderr, "");
    assert_eq!(take_keys(), ["billing", "billing#shards"]);
}

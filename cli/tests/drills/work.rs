//! The table is healthy, and a replica or its work fails.

use dynamo_elector_rig::cli::{Remote, finish};
use rustix::process::{Pid, Signal, kill_process};

use crate::operator::{Operator, run};
use crate::site::{REPLICAS, RUN_WORKER, Site, eventually};

#[test]
fn only_replica_killed() {
    let mut site = Site::monitored();
    site.start("web-1", RUN_WORKER);
    site.wait_for_work();
    site.wait_until_calm();
    site.crash("web-1");

    let alert = site.wait_for_alert("LeaderElectionNotReported", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1");
    operator.assert_finds_cause(&site, &["Failed to connect"]);
    operator.run(&site, "status").ends_with(1);
    operator.query_until_listed(&site, "last_over_time", "web-1");
    operator.assert_ran_all("leaderelectionnotreported");

    site.start("web-1", RUN_WORKER);
    site.wait_for_work();
    site.wait_until_resolved(&alert);
    operator.run(&site, "status").ok();
}

#[test]
fn crash_loop() {
    // The high restart limit keeps the replicas running, as if a service manager restarted them.
    let site = Site::monitored().with_replicas("dynamo-elector run billing --restart-limit 1000/60s -- sh worker");
    site.wait_for_work();
    site.wait_until_calm();
    site.aws.write("broken", "");

    let alert = site.wait_for_alert("LeaderElectionWorkFailing", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1");
    operator.assert_finds_cause(&site, &["no column named amount"]);
    operator.assert_ran_all("leaderelectionworkfailing");

    // The runbook's sections for two related alerts must also lead the operator to the failed work.
    let flapping = Operator::at("leaderelectionflapping", &site, "web-1");
    flapping.run_until(&site, "history", "work failed");
    flapping.assert_ran_all("leaderelectionflapping");
    let short_terms = Operator::at("leaderelectionshortterms", &site, "web-1");
    short_terms.run_until(&site, "history", "work failed");
    short_terms.assert_ran_all("leaderelectionshortterms");

    site.remove_file("broken");
    site.wait_for_work();
    site.wait_for_leader();
    operator.run(&site, "history").ok();
}

/// Sends SIGSTOP to the worker script that wrote the last line of the file `journal`, and returns its process id.
fn freeze_worker(site: &Site) -> String {
    let pid = site.aws.table.effects().pop().unwrap().who;
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::STOP).unwrap();
    pid
}

#[test]
fn frozen_command() {
    let mut site = Site::monitored().with_replicas(RUN_WORKER);
    site.wait_for_work();
    let frozen_pid = freeze_worker(&site);
    site.assert_stays_calm();

    let leader = site.wait_for_leader();
    let mut operator = Operator::at("start-here", &site, leader)
        .with("PROGRESS", "journal")
        .with("SECONDS", "5")
        .with("COMMAND", "sh worker");
    operator.follow_link("all-is-green-and-no-work-gets-done");
    // `ps` shows the state T for a stopped process.
    operator.assert_finds_cause(&site, &[" T ", &frozen_pid, "sh worker"]);

    operator.run(&site, "hand-off").ok();
    site.wait_for_work();

    // With the `--check` that the runbook recommends, the replicas recover from the next freeze without an operator.
    for owner in REPLICAS {
        site.start(owner, &operator.command("--check"));
    }
    site.wait_for_leader();
    site.wait_for_work();
    freeze_worker(&site);
    site.wait_for_work();
    operator.assert_ran_all("all-is-green-and-no-work-gets-done");
}

/// The runbook's progress check must not stop a worker whose first piece of work takes longer than three checks, even
/// if an earlier term has left a stale progress file.
#[test]
fn progress_check_spares_slow_work() {
    // This replica runs only because `Operator::at` needs a value for the runbook's placeholder `ADDRESS`.
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing -- sleep 600");
    let operator = Operator::at("all-is-green-and-no-work-gets-done", &site, "web-1")
        .with("PROGRESS", "journal")
        .with("SECONDS", "60")
        .with("COMMAND", "sh slow");
    site.stop("web-1");

    run(&site, "touch -d yesterday journal").ok();
    let slow_work = "trap 'echo stopped >> result; exit' TERM; sleep 20 & wait; echo finished >> result; sleep 600";
    site.aws.write("slow", slow_work);
    site.start("web-1", &operator.command("--check"));

    let result = eventually("the first piece", || site.aws.table.lines("result").first().cloned().ok_or("no result"));
    assert_eq!(result, "finished");
}

#[test]
fn forgotten_pause() {
    let site = Site::unmonitored().with_replicas(RUN_WORKER);
    site.wait_for_work();
    run(&site, "dynamo-elector pause billing --by ada --yes").ok();

    let operator = Operator::at("start-here", &site, "web-1");
    operator.run_until(&site, "list", "billing");
    operator.assert_finds_cause(&site, &["is paused by", "ada"]);
    operator.run(&site, "grep").ok();
    operator.run(&site, "status").ends_with(1);
    operator.run_until(&site, "history", "web-");

    operator.run(&site, "resume").ok();
    site.wait_for_work();
    operator.run(&site, "--verify").ok();
    operator.assert_ran_all("start-here");
}

#[test]
fn two_tables_of_one_name() {
    let mut site = Site::monitored();
    site.start("web-1", "dynamo-elector run billing -- sleep 600");
    site.start("web-2", "env DYNAMO_ELECTOR_EMBEDDED=other.db dynamo-elector run billing -- sleep 600");

    let alert = site.wait_for_alert("LeaderElectionTwoLeaders", "billing");
    let pid = site.process("web-2").pid().to_string();
    let operator = Operator::at(&alert.section, &site, "web-2").with("PID", &pid);
    operator.run_until(&site, "ps -ww", "run billing");
    operator.run_until(&site, "environ", "DYNAMO_ELECTOR_EMBEDDED=other.db");
    operator.run_until(&site, "status", "web-1");
    operator.query_until_listed(&site, "fencing_token", "web-2");
    operator.assert_ran_all("leaderelectiontwoleaders");
}

/// A test can't block the async runtime of `dynamo-elector` from outside, so this test suspends the whole process.
#[test]
fn unresponsive_process() {
    let mut site = Site::unmonitored();
    site.start("web-1", RUN_WORKER);
    site.wait_for_work();
    site.process("web-1").signal(Signal::STOP);

    let pid = site.process("web-1").pid().to_string();
    let operator = Operator::at("leaderelectionunresponsive", &site, "web-1").with("PID", &pid);
    let as_root = if rustix::process::geteuid().is_root() { "" } else { "sudo -n" };
    let backtraces = run(&site, &format!("{as_root} env DEBUGINFOD_URLS= {}", operator.command("gdb"))).ok();

    assert!(backtraces.stdout.contains("block_on"), "{backtraces:?}");
    operator.assert_ran_all("leaderelectionunresponsive");
}

#[test]
fn wrong_clock() {
    let site = Site::unmonitored().with_replicas(RUN_WORKER);
    let operator = Operator::at("wrong-clocks", &site, "web-1");
    let host = Remote::start();
    let seconds_ahead = 330;
    host.step_clock(seconds_ahead);

    let doctor = operator.command("doctor");
    let arguments: Vec<&str> = doctor.split(' ').skip(1).collect();
    let report = finish(host.command(&arguments));

    assert!(report.stdout.contains("min ahead"), "{report:?}");
    operator.assert_ran_all("wrong-clocks");
}

#[test]
fn failing_check() {
    let site = Site::monitored().with_replicas("dynamo-elector serve --name billing --check 'test ! -e broken'");
    site.wait_for_leader();
    site.wait_until_calm();
    site.aws.write("broken", "");

    let alert = site.wait_for_alert("LeaderElectionNoLeader", "--check");
    let mut operator = Operator::at(&alert.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.assert_finds_cause(&site, &["--check has ended with exit code"]);
    operator.follow_link("leaderelectionpausedforlong");

    site.remove_file("broken");
    site.wait_for_leader();
    site.wait_until_resolved(&alert);
}

/// A job that appends to the journal, and fails while the file `broken` exists.
const INVOICES: &str = r#"
[ ! -e broken ] || { echo "no column named amount" >&2; exit 3; }
echo "$(date +%s%N) $ELECTION_FENCING_TOKEN job" >> journal
"#;

#[test]
fn failing_job() {
    let site = Site::monitored();
    site.aws.write("crontab", "#: name=invoices\n@every 5s sh invoices\n");
    site.aws.write("invoices", INVOICES);
    let site = site.with_replicas("dynamo-elector cron --name billing crontab");
    site.wait_for_work();
    site.wait_until_calm();
    site.aws.write("broken", "");

    let alert = site.wait_for_alert("ScheduledJobFailing", "invoices");
    let operator = Operator::at(&alert.section, &site, site.wait_for_leader()).with("JOB", "invoices");
    operator.assert_finds_cause(&site, &["no column named amount"]);

    site.remove_file("broken");
    operator.run(&site, "trigger").ok();
    site.wait_for_work();
    site.wait_until_resolved(&alert);
    operator.run(&site, "list").ok();
    operator.assert_ran_all("scheduledjobfailing");
}

/// The work of a shard, which saves a checkpoint after each item. Shard 2 fails at the item that the file `broken`
/// names.
const CONSUMER: &str = r#"
url=$ELECTION_CHECKPOINT_URL; item=$(curl -fsS "$url") || exit; item=${item:-0}
while true; do
  if [ $ELECTION_SHARD = 2 ] && [ "$item" = "$(cat broken 2>/dev/null)" ]; then
    echo "shard 2 can't parse item $item" >&2; exit 3
  fi
  echo "$(date +%s%N) $ELECTION_FENCING_TOKEN shard" >> journal-$ELECTION_SHARD
  item=$((item + 1)); curl -fsS -d $item "$url"; sleep 2
done
"#;

#[test]
fn poison_shard() {
    let site = Site::monitored();
    site.aws.write("consumer", CONSUMER);
    site.aws.write("broken", "10");
    let site = site.with_replicas("dynamo-elector run billing --shards 3 -- sh consumer");

    let alert = site.wait_for_alert("ShardsStalled", "billing");
    let has_failed = |owner: &&str| site.log(owner).iter().any(|line| line.contains("can't parse"));
    let owner = REPLICAS.into_iter().find(has_failed).unwrap();
    let operator = Operator::at(&alert.section, &site, owner).with("SHARD", "2").with("NEXT", "11");
    operator.assert_finds_cause(&site, &["can't parse item 10"]);
    let checkpoint = operator.run(&site, " checkpoint").ok();
    assert_eq!(checkpoint.stdout.trim(), "10");

    // The operator skips the poison item, while the other shards go on.
    operator.run(&site, "pause").ok();
    operator.run(&site, "set-checkpoint").ok();
    site.wait_for_work_in("journal-0");
    operator.run(&site, "resume").ok();

    site.wait_for_work_in("journal-2");
    site.wait_for_work_in("journal-1");
    operator.run_until(&site, "--saved", " ago");
    operator.assert_ran_all("shardsstalled");
    site.wait_until_resolved(&alert);
}

#[test]
fn refused_crontab() {
    let site = Site::monitored();
    site.aws.write("crontab", "@hourly true\n");
    let site = site.with_replicas("dynamo-elector cron --name billing crontab --watch");
    site.wait_until_calm();
    site.aws.write("crontab", "@hourly true\n61 * * * * true\n");

    let alert = site.wait_for_alert("CrontabReloadFailed", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1").with("FILE", "crontab");
    operator.assert_finds_cause(&site, &["crontab:2", "61"]);
    operator.run_until(&site, "grep", "the new crontab is refused");
    operator.assert_ran_all("crontabreloadfailed");

    site.aws.write("crontab", "@hourly true\n59 * * * * true\n");
    operator.run(&site, "--dry-run").ok();
    site.wait_until_resolved(&alert);
}

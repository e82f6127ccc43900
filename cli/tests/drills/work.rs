//! The table is well, and a replica or its work fails.

use dynamo_elector_rig::cli::{Remote, finish};
use rustix::process::{Pid, Signal, kill_process};

use crate::operator::{Operator, run};
use crate::site::{RUN, Site, eventually};

#[test]
fn only_replica_killed() {
    let mut site = Site::new();
    site.start("web-1", RUN);
    site.works("journal");
    site.is_calm();
    site.crash("web-1");

    let alert = site.alert("LeaderElectionNotReported", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1");
    operator.finds(&site, &["Failed to connect"]);
    operator.run(&site, "status").ends_with(1);
    operator.queries(&site, "last_over_time", "web-1");
    operator.has_run_all("leaderelectionnotreported");

    site.start("web-1", RUN);
    site.works("journal");
    site.alert_ends(&alert);
    operator.run(&site, "status").ok();
}

#[test]
fn crash_loop() {
    // Without a limit the replicas stay, as they do under a service manager that restarts them.
    let site = Site::new().with("run billing --restart-limit 1000/60s -- sh worker");
    site.works("journal");
    site.is_calm();
    site.aws.write("broken", "");
    let alert = site.alert("LeaderElectionWorkFailing", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1");
    operator.finds(&site, &["no column named amount"]);
    operator.has_run_all("leaderelectionworkfailing");

    let flapping = Operator::at("leaderelectionflapping", &site, "web-1");
    flapping.sees(&site, "history", "work failed");
    flapping.has_run_all("leaderelectionflapping");
    let short_terms = Operator::at("leaderelectionshortterms", &site, "web-1");
    short_terms.sees(&site, "history", "work failed");
    short_terms.has_run_all("leaderelectionshortterms");

    site.remove("broken");
    site.works("journal");
    site.leader();
    operator.run(&site, "history").ok();
}

/// Stops the shell that has last written to the journal, and returns its id.
fn freeze(site: &Site) -> String {
    let worker = site.aws.table.effects().pop().unwrap().who;
    kill_process(Pid::from_raw(worker.parse().unwrap()).unwrap(), Signal::STOP).unwrap();
    worker
}

#[test]
fn frozen_command() {
    const SECTION: &str = "all-is-green-and-no-work-gets-done";
    let mut site = Site::new().with("run billing -- sh worker");
    site.works("journal");
    let worker = freeze(&site);
    site.stays_calm();
    let leader = site.leader();
    let mut operator = Operator::at("start-here", &site, leader)
        .knowing("PROGRESS", "journal")
        .knowing("SECONDS", "5")
        .knowing("COMMAND", "sh worker");
    operator.follow_link(SECTION);
    operator.finds(&site, &[" T ", &worker, "sh worker"]);

    operator.run(&site, "hand-off").ok();
    site.works("journal");

    // With the runbook's check, the next freeze needs no operator.
    for owner in ["web-1", "web-2"] {
        site.start(owner, &operator.command("--check"));
    }
    site.leader();
    site.works("journal");
    freeze(&site);
    site.works("journal");
    operator.has_run_all("all-is-green-and-no-work-gets-done");
}

/// The first piece of work takes longer than three checks, and the file of an earlier term is old.
#[test]
fn progress_check_spares_slow_work() {
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing -- sleep 600");
    let operator = Operator::at("all-is-green-and-no-work-gets-done", &site, "web-1")
        .knowing("PROGRESS", "journal")
        .knowing("SECONDS", "60")
        .knowing("COMMAND", "sh slow");
    site.stop("web-1");

    run(&site, "touch -d yesterday journal").ok();
    site.aws
        .write("slow", "trap 'echo stopped >> result; exit' TERM; sleep 20 & wait; echo finished >> result; sleep 600");
    site.start("web-1", &operator.command("--check"));
    assert_eq!(eventually("the first piece", || site.aws.table.lines("result").first().cloned().ok_or(())), "finished");
}

#[test]
fn forgotten_pause() {
    let site = Site::unmonitored().with("run billing -- sh worker");
    site.works("journal");
    run(&site, "dynamo-elector pause billing --by ada --yes").ok();

    let operator = Operator::at("start-here", &site, "web-1");
    operator.sees(&site, "list", "billing");
    operator.finds(&site, &["is paused by", "ada"]);
    operator.run(&site, "grep").ok();
    operator.run(&site, "status").ends_with(1);
    operator.sees(&site, "history", "web-");

    operator.run(&site, "resume").ok();
    site.works("journal");
    operator.run(&site, "--verify").ok();
    operator.has_run_all("start-here");
}

#[test]
fn two_tables_of_one_name() {
    let mut site = Site::new();
    site.start("web-1", "dynamo-elector run billing -- sleep 600");
    site.start("web-2", "env DYNAMO_ELECTOR_EMBEDDED=other.db dynamo-elector run billing -- sleep 600");
    let alert = site.alert("LeaderElectionTwoLeaders", "billing");

    let pid = site.process("web-2").pid().to_string();
    let operator = Operator::at(&alert.section, &site, "web-2").knowing("PID", &pid);
    operator.sees(&site, "ps -ww", "run billing");
    operator.sees(&site, "environ", "DYNAMO_ELECTOR_EMBEDDED=other.db");
    operator.sees(&site, "status", "web-1");
    operator.queries(&site, "fencing_token", "web-2");
    operator.has_run_all("leaderelectiontwoleaders");
}

/// Nothing can block the runtime of the command line from outside, so a stopped process stands in for that.
#[test]
fn unresponsive_process() {
    let mut site = Site::unmonitored();
    site.start("web-1", RUN);
    site.works("journal");
    site.process("web-1").signal(Signal::STOP);

    let pid = site.process("web-1").pid().to_string();
    let operator = Operator::at("leaderelectionunresponsive", &site, "web-1").knowing("PID", &pid);
    let as_root = if rustix::process::geteuid().is_root() { "" } else { "sudo -n" };
    let dump = run(&site, &format!("{as_root} env DEBUGINFOD_URLS= {}", operator.command("gdb"))).ok();
    assert!(dump.stdout.contains("block_on"), "{dump:?}");
    operator.has_run_all("leaderelectionunresponsive");
}

#[test]
fn wrong_clock() {
    let site = Site::unmonitored().with("run billing -- sh worker");
    let operator = Operator::at("wrong-clocks", &site, "web-1");
    let host = Remote::start();
    host.step_clock(330);

    let line = operator.command("doctor");
    let report = finish(host.command(&line.split(' ').skip(1).collect::<Vec<_>>()));
    assert!(report.stdout.contains("min ahead"), "{report:?}");
    operator.has_run_all("wrong-clocks");
}

#[test]
fn failing_check() {
    let site = Site::new().with("serve --name billing --check 'test ! -e broken'");
    site.leader();
    site.is_calm();
    site.aws.write("broken", "");
    let alert = site.alert("LeaderElectionNoLeader", "--check");
    let mut operator = Operator::at(&alert.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.finds(&site, &["--check has ended with exit code"]);

    operator.follow_link("leaderelectionpausedforlong");
    site.remove("broken");
    site.leader();
    site.alert_ends(&alert);
}

#[test]
fn failing_job() {
    let site = Site::new();
    site.aws.write("crontab", "#: name=invoices\n@every 5s sh invoices\n");
    let job = r#"[ ! -e broken ] || { echo "no column named amount" >&2; exit 3; }
        echo "$(date +%s%N) $ELECTION_FENCING_TOKEN job" >> journal"#;
    site.aws.write("invoices", job);
    let site = site.with("cron --name billing crontab");
    site.works("journal");
    site.is_calm();
    site.aws.write("broken", "");
    let alert = site.alert("ScheduledJobFailing", "invoices");
    let operator = Operator::at(&alert.section, &site, site.leader()).knowing("JOB", "invoices");
    operator.finds(&site, &["no column named amount"]);

    site.remove("broken");
    operator.run(&site, "trigger").ok();
    site.works("journal");
    site.alert_ends(&alert);
    operator.run(&site, "list").ok();
    operator.has_run_all("scheduledjobfailing");
}

/// Saves its position after each item. While the file `broken` exists, shard 2 fails at the item that the file names.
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
    let site = Site::new();
    site.aws.write("consumer", CONSUMER);
    site.aws.write("broken", "10");
    let site = site.with("run billing --shards 3 -- sh consumer");
    let alert = site.alert("ShardsStalled", "billing");
    let failed_there = |owner: &&str| site.aws.table.lines(&format!("{owner}.log")).join("").contains("can't parse");
    let owner = ["web-1", "web-2"].into_iter().find(failed_there).unwrap();
    let operator = Operator::at(&alert.section, &site, owner).knowing("SHARD", "2").knowing("NEXT", "11");
    operator.finds(&site, &["can't parse item 10"]);

    assert_eq!(operator.run(&site, " checkpoint").ok().stdout.trim(), "10");
    operator.run(&site, "pause").ok();
    operator.run(&site, "set-checkpoint").ok();
    site.works("journal-0");
    operator.run(&site, "resume").ok();
    for journal in ["journal-2", "journal-1"] {
        site.works(journal);
    }
    operator.sees(&site, "--saved", " ago");
    operator.has_run_all("shardsstalled");
    site.alert_ends(&alert);
}

#[test]
fn refused_crontab() {
    let site = Site::new();
    site.aws.write("crontab", "@daily true\n");
    let site = site.with("cron --name billing crontab --watch");
    site.is_calm();
    site.aws.write("crontab", "@daily true\n61 * * * * true\n");
    let alert = site.alert("CrontabReloadFailed", "billing");
    let operator = Operator::at(&alert.section, &site, "web-1").knowing("FILE", "crontab");
    operator.finds(&site, &["crontab:2", "61"]);
    operator.sees(&site, "grep", "the new crontab is refused");
    operator.has_run_all("crontabreloadfailed");

    site.aws.write("crontab", "@daily true\n59 * * * * true\n");
    operator.run(&site, "--dry-run").ok();
    site.alert_ends(&alert);
}

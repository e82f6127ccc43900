//! A run of a scheduled job hangs.

use crate::operator::{Operator, run};
use crate::site::{Site, eventually};

/// The first run of this job hangs, and later runs append to the journal.
const INVOICES: &str = r#"
[ -e began ] || { echo > began; exec sleep 600; }
echo "$(date +%s%N) $ELECTION_FENCING_TOKEN job" >> journal
"#;

fn site_with_hanging_run(overlap: &str) -> Site {
    let site = Site::unmonitored();
    site.aws.write("crontab", &format!("#: name=invoices overlap={overlap}\n@every 2s sh invoices\n"));
    site.aws.write("invoices", INVOICES);

    let site = site.with_replicas("dynamo-elector cron billing crontab --drain 1h");
    site.aws.table.wait_for_line("began", "");
    site
}

#[test]
fn run_that_delays_the_next_one_and_a_handoff() {
    let site = site_with_hanging_run("queue");

    let operator = Operator::at("scheduledjoblate", &site, "web-1");
    operator.run_until(&site, "list", "running");
    operator.assert_ran_all("scheduledjoblate");

    let handoff = run(&site, "dynamo-elector hand-off billing --wait 8s").ends_with(2);
    assert!(handoff.stdout.contains("has not stopped yet"), "{handoff:?}");

    let operator = Operator::at("leaderelectiondrainingforlong", &site, "web-1").with("JOB", "invoices");
    operator.run_until(&site, "list", "running");
    operator.run(&site, "cancel").ok();
    site.wait_for_work();
    operator.assert_ran_all("leaderelectiondrainingforlong");
}

#[test]
fn run_that_makes_its_job_skip_others() {
    let site = site_with_hanging_run("skip");

    let operator = Operator::at("scheduledjobbehind", &site, "web-1").with("JOB", "invoices");
    eventually("a job that is behind", || {
        let list = operator.run(&site, "list");
        if list.code == 1 { Ok(()) } else { Err(list) }
    });

    operator.run(&site, "cancel").ok();
    site.wait_for_work();
    operator.assert_ran_all("scheduledjobbehind");
}

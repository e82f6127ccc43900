//! A crontab, a Rust schedule, a group of shards and some locks on one table.

use dynamo_elector_rig::cli::Running;
use rustix::process::Signal;

use crate::journal::Journal;
use crate::rust_schedule;
use crate::site::{Site, wait_until};

/// The runs of `slow`, `flaky` and `report` can't succeed before the file `gate` exists. A backup may fall into an attempt
/// of `flaky` instead of a pause between two, so that job is repeated in both cases.
const CRONTAB: &str = r"
#: name=tick catch-up=all overlap=queue
@every 2s  sh record.sh
#: name=unwanted
@every 2s  sh record.sh
#: name=slow delivery=at-least-once
@manually  sh wait.sh
#: name=flaky retry=20:4s delivery=at-least-once
@manually  touch flaky.began && test -e gate && sh record.sh
CRON_TZ=UTC
#: name=report
0 0 2 * * * 2020  sh wait.sh
";

/// Records the id in its argument, or that of a job's run.
const RECORD: &str = r#"echo "$ELECTION_NAME${ELECTION_SHARD:-} $ELECTION_FENCING_TOKEN ${1:-$JOB_RUN_ID}" >> journal"#;
const WAIT: &str = r#"touch "$JOB_NAME.began"; until test -e gate; do sleep 0.2; done; sh record.sh"#;
const CONSUME: &str = r#"
    set -e
    trap 'stopping=true' TERM
    position="$(curl -fsS "$ELECTION_CHECKPOINT_URL")"
    until ${stopping:-false}; do
      position=$((position + 1))
      curl -fsS -d "$position" "$ELECTION_CHECKPOINT_URL"
      sh record.sh "shard-$ELECTION_SHARD@$position"
      sleep 1
    done
"#;

/// The prefixes of the ids of the work that goes on all the time.
pub(crate) const STEADY_WORK: [&str; 4] = ["tick@", "sweep@", "shard-0@", "shard-1@"];

pub(crate) struct Fleet([Running; 3]);

impl Fleet {
    /// Starts all processes, and waits until each has done some work.
    pub(crate) fn start(site: &Site) -> Self {
        for (file, text) in [("crontab", CRONTAB), ("record.sh", RECORD), ("wait.sh", WAIT), ("consume.sh", CONSUME)] {
            site.place.write(file, text);
        }
        site.paste("true").ok();
        let earlier = Journal::read(site);

        let fleet = Self([
            site.start("dynamo-elector cron cron crontab"),
            site.start("dynamo-elector run orders --shards 2 --http 127.0.0.1:0 --stop-timeout 30s -- sh consume.sh"),
            site.start(&rust_schedule::command()),
        ]);

        for work in STEADY_WORK {
            Journal::wait_for(site, work, earlier.ids(work).len() + 2);
        }
        fleet
    }

    pub(crate) fn stop(mut self) {
        for process in &self.0 {
            process.signal(Signal::TERM);
        }
        for process in &mut self.0 {
            assert_eq!(process.code(), 0);
        }
    }
}

/// Leaves the running fleet with runs in progress, a retry, a trigger that waits, and a backfill.
pub(crate) fn begin_unfinished_work(site: &Site) {
    for request in ["trigger slow", "trigger slow", "trigger flaky", "backfill report 2020-01-01 2020-01-03"] {
        site.paste(&format!("dynamo-elector jobs cron {request}")).ok();
    }
    for job in ["slow", "flaky", "report", "export"] {
        wait_until(job, || site.place.path().join(format!("{job}.began")).exists());
    }
}

/// Lets the work of [`begin_unfinished_work`] succeed.
pub(crate) fn finish_work(site: &Site) {
    site.place.write("gate", "");
    for (job, runs) in [("slow@", 2), ("flaky@", 1), ("report@", 3), ("export@", 1)] {
        Journal::wait_for(site, job, runs);
    }
}

/// Triggers the jobs of [`begin_unfinished_work`], and waits for the results and for older runs of these jobs.
pub(crate) fn run_requested_jobs_again(site: &Site) {
    let trigger = |job| site.start(&format!("dynamo-elector jobs cron trigger {job} --wait"));
    for mut command in ["slow", "flaky", "report"].map(trigger) {
        wait_until("a triggered run", || command.0.try_wait().unwrap().is_some());
        assert_eq!(command.code(), 0);
    }

    // Only a run that waits for a retry lets a trigger go first.
    wait_until("the older run of `flaky`", || {
        let list = site.paste("dynamo-elector jobs cron list --json").json();
        let flaky = list["jobs"].as_array().unwrap().iter().find(|job| job["name"] == "flaky").unwrap();
        flaky["running"].as_array().unwrap().is_empty()
    });
}

/// Runs a command under the lock `migrate`, unless that lock has `key`.
pub(crate) fn migrate(site: &Site, key: &str) {
    site.paste(&format!("dynamo-elector lock migrate --once {key} -- sh record.sh migrate@{key}")).ok();
}

/// Runs a command under a lock, with an id that no other effect has.
pub(crate) fn use_lock(site: &Site, name: &str) {
    site.paste(&format!("dynamo-elector lock '{name}' -- sh record.sh lock@$(date +%s%N)")).ok();
}

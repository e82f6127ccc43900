//! What the tests of `cron` share. Their election is `e`, and their crontab is the file `crontab`.

use dynamo_elector_rig::cli::{Place, Running, WORKER, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::output;

/// A script that waits until the test creates the file `go`.
pub(crate) const UNTIL_GO: &str = "until test -e go; do sleep 0.05; done";

/// A hook for `--on-failure` that adds a line to the file `reports`. The last field of the line is the hook's stdin,
/// which has the job's last output, with `+` for each line break.
pub(crate) const REPORT_FAILURE: &str =
    r#"echo "$JOB_FAILURE|$JOB_NAME|$JOB_HOST|$JOB_EXIT_CODE|$JOB_ATTEMPT|$JOB_REASON|$(tr '\n' +)" >> reports"#;

/// Starts `cron` as the host `web-1` in a new folder, which also has the rig's [`WORKER`] as the script `worker`.
///
/// Unless `options` sets a timing, the lease is short, so that the leader sees an operator's request within three
/// seconds.
pub(crate) fn start_cron(crontab: &str, options: &[&str]) -> (Place, Running) {
    let place = Place::new();
    place.write("crontab", crontab);
    place.write("worker", WORKER);
    let cron = place.cron(&[&["--id", "web-1"], options].concat());
    (place, cron)
}

/// The job as `jobs list --json` shows it, or `null` if the table does not have the job.
pub(crate) fn job(place: &Place, name: &str) -> Value {
    let list: Value = serde_json::from_str(&place.run("jobs e list --json").stdout).unwrap_or_default();
    let mut jobs = list["jobs"].as_array().into_iter().flatten();
    jobs.find(|job| job["name"] == name).cloned().unwrap_or_default()
}

/// Waits until a leader has written the job to the table.
#[track_caller]
pub(crate) fn wait_for_job(place: &Place, name: &str) {
    wait_until(&format!("the job {name}"), || !job(place, name).is_null());
}

/// Replaces the crontab, sends `SIGHUP`, and waits until `cron` has read the file.
#[track_caller]
pub(crate) fn reload(place: &Place, cron: &Running, crontab: &str) {
    reload_with_signal(place, cron, Signal::HUP, crontab);
}

#[track_caller]
pub(crate) fn reload_with_signal(place: &Place, cron: &Running, signal: Signal, crontab: &str) {
    let count_reloads = || output(place).matches("crontab reloaded").count();
    let earlier_reloads = count_reloads();

    place.write("crontab", crontab);
    cron.signal(signal);
    wait_until("the reload", || count_reloads() > earlier_reloads);
}

//! The name under which views show a process.

use dynamo_elector::LockRecord;

/// A process under the name that its user gave it: its `--owner`, or else its `--id`. The default owner name follows,
/// because it tells the host and the process.
pub(crate) fn title(owner: &str, candidate_name: Option<&str>) -> String {
    // A default owner name is `HOST-PID-RANDOM`, and the default candidate name is that host.
    let is_default = |pid: &str, random: &str| {
        pid.parse::<u32>().is_ok() && random.len() == 8 && random.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    match (&owner.rsplitn(3, '-').collect::<Vec<_>>()[..], candidate_name) {
        (&[random, pid, host], Some(name)) if is_default(pid, random) && name != host => format!("{name} ({owner})"),
        _ => owner.to_owned(),
    }
}

pub(crate) fn title_of(record: &LockRecord) -> String {
    title(record.owner(), record.candidate_name())
}

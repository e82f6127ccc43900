//! The display name of a process.

use dynamo_elector::LockRecord;

/// The name that the user gave the process: its `--owner`, or else its `--id`. An `--id` is followed by the generated
/// owner name, because that name identifies the host and the process ID.
pub(crate) fn title(owner: &str, candidate_name: Option<&str>) -> String {
    match (host_of_generated_owner(owner), candidate_name) {
        // The default candidate name is the host's name, so only a different name was chosen by the user.
        (Some(host), Some(name)) if name != host => format!("{name} ({owner})"),
        _ => owner.to_owned(),
    }
}

/// Returns the host, if `owner` has the form of a generated owner name: `HOST-PID-RANDOM`.
fn host_of_generated_owner(owner: &str) -> Option<&str> {
    let (rest, random) = owner.rsplit_once('-')?;
    let (host, pid) = rest.rsplit_once('-')?;
    let is_random = random.len() == 8 && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_random && pid.parse::<u32>().is_ok() { Some(host) } else { None }
}

pub(crate) fn title_of(record: &LockRecord) -> String {
    title(record.owner(), record.candidate_name())
}

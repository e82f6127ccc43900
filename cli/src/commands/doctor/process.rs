//! What `run` and `lock` need of the kernel to stop a command and its descendants in time.

use rustix::process::{PidfdFlags, getpid, pidfd_open, set_child_subreaper};

use super::Findings;

pub(super) fn check(findings: &mut Findings) {
    let needs = [
        ("subreaper", set_child_subreaper(Some(getpid())).err()),
        ("pidfd", pidfd_open(getpid(), PidfdFlags::empty()).err()),
    ];
    for (name, error) in needs {
        match error {
            None => findings.ok(name, "the kernel has it".to_owned()),
            Some(error) => findings.problem(
                name,
                format!("the kernel or a sandbox refuses it: {error}"),
                "Without it, `run` and `lock` can't start a command.",
                "use Linux 5.4 or later, and a sandbox that permits it".to_owned(),
            ),
        }
    }
}

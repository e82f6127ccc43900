//! Checks that the guard process works on this host. `run`, `lock`, `cron` and hooks need it to stop a command in time.

use super::Findings;
use crate::supervisor::{GuardKind, check_system};

pub(super) fn check(findings: &mut Findings) {
    let guarantee = match GuardKind::chosen() {
        #[cfg(target_os = "linux")]
        GuardKind::Subreaper => "the guard process can stop all descendants of a command",
        GuardKind::Portable => {
            "not used: the portable guard stops only a command's process group, so a process that leaves the group, or \
             whose guard process is killed, can outlive the lease"
        }
    };

    match check_system() {
        Ok(()) => findings.ok("subreaper", guarantee.to_owned()),
        Err(error) => findings.problem(
            "subreaper",
            "the guard process can't work on this host".to_owned(),
            "Without it, `run`, `lock`, `cron` and hooks can't start a command.",
            error.to_string(),
        ),
    }
}

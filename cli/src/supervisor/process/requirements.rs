//! What each kind of guard needs of the system.

/// Checks that this system has what the chosen guard needs. Makes this process a subreaper, if its guards are.
#[cfg(target_os = "linux")]
pub(crate) fn check_system() -> anyhow::Result<()> {
    use anyhow::{Context, ensure};
    use rustix::process::{getpid, set_child_subreaper};

    use super::guard_kind::GuardKind;

    // In another PID namespace, the guard would look for descendants of a foreign process.
    let is_own_proc =
        std::fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == getpid().to_string().as_str());
    ensure!(is_own_proc, "/proc is missing, or shows another PID namespace: mount it, as `unshare --mount-proc` does");
    if GuardKind::chosen() == GuardKind::Portable {
        return Ok(());
    }

    let refusal = |call: &str| {
        format!(
            "the kernel or a sandbox refuses {call}, which the guard process needs; permit that call, or add \
             --portable-guard, which stops only the command's process group"
        )
    };
    // If the guard is killed, its orphans become children of this process, which kills them.
    set_child_subreaper(Some(getpid())).with_context(|| refusal("prctl"))?;
    super::kill_deadline::KillDeadline::new(std::time::Duration::ZERO).with_context(|| refusal("timerfd_create"))?;
    Ok(())
}

/// Checks that this program can start itself as a guard.
#[cfg(not(target_os = "linux"))]
pub(crate) fn check_system() -> anyhow::Result<()> {
    let program = super::helper_process::own_program();
    anyhow::ensure!(program.exists(), "{} was moved or deleted: restart dynamo-elector", program.display());
    Ok(())
}

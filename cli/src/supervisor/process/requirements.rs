//! Checks that the system provides what the chosen kind of guard needs.

/// Checks that this system supports the chosen guard. With subreaper guards, makes the supervisor a subreaper too.
#[cfg(target_os = "linux")]
pub(crate) fn check_system() -> anyhow::Result<()> {
    use anyhow::{anyhow, ensure};
    use rustix::process::{getpid, set_child_subreaper};

    use super::guard_kind::GuardKind;
    use super::start_error::TemporaryStartError;

    // If `/proc` shows another PID namespace, its process ids mean other processes than the guard would signal.
    let is_own_proc =
        std::fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == getpid().to_string().as_str());
    ensure!(is_own_proc, "/proc is missing, or shows another PID namespace: mount it, as `unshare --mount-proc` does");
    if GuardKind::chosen() == GuardKind::Portable {
        return Ok(());
    }

    let refused_call = |call: &str, error: std::io::Error| {
        if let Some(shortage) = TemporaryStartError::of_call(&error) {
            return shortage.into();
        }
        anyhow!(
            "the kernel or a sandbox refuses {call}, which the guard process needs: {error}. Permit that call, or add \
             --portable-guard, which stops only the command's process group"
        )
    };
    // If the guard is killed, its orphans become children of the supervisor, which then kills them.
    set_child_subreaper(Some(getpid())).map_err(|error| refused_call("prctl", error.into()))?;
    super::kill_deadline::KillDeadline::new(std::time::Duration::ZERO)
        .map_err(|error| refused_call("timerfd_create", error))?;
    Ok(())
}

/// Checks that the supervisor's binary still exists, because a guard is started from the same file.
#[cfg(not(target_os = "linux"))]
pub(crate) fn check_system() -> anyhow::Result<()> {
    let program = super::helper_process::own_program();
    anyhow::ensure!(program.exists(), "{} was moved or deleted: restart dynamo-elector", program.display());
    Ok(())
}

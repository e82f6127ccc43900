//! Checks that the supervisor keeps the permission to kill its commands, whatever they do.
//!
//! By kill(2), the supervisor may signal a process whose real or saved user is its own, and any process if it has
//! `CAP_KILL`. So without `CAP_KILL`, a command must have no way to become another user. There are three ways:
//!
//! - `CAP_SETUID`, whether it is root's, ambient, or granted by a file. Under `no_new_privs`, a command never gets a
//!   capability that the supervisor lacks. A supervisor that has this capability refuses to start.
//! - A set-user-ID program, such as `sudo`. `no_new_privs` disables it, unless `--allow-new-privileges` is given.
//! - A new user namespace. This is harmless, because the supervisor's user owns it and has all capabilities in it.
//!
//! A change of groups does not matter. Two risks can't be checked in advance: whether a command makes use of
//! `--allow-new-privileges`, and what SELinux or AppArmor deny. [`unkillable`](super::unkillable) handles the result.

use std::sync::Once;

use anyhow::{Context, ensure};
use rustix::thread::{CapabilitySet, capabilities, no_new_privs};
use tracing::Level;

/// Fails if a command could become unkillable. Call it before campaigning. The result holds for the guard too, which is
/// the same binary and so has the same capabilities.
pub(crate) fn check_right_to_kill(allow_new_privileges: bool) -> anyhow::Result<()> {
    static WARNING: Once = Once::new();

    let is_denied_new_privileges = no_new_privs() == Ok(true);
    if allow_new_privileges && is_denied_new_privileges {
        WARNING.call_once(|| {
            tracing::warn!(
                "--allow-new-privileges has no effect, because this process was started with no_new_privs. Under \
                 systemd, add a drop-in with the lines `[Service]`, `DynamicUser=no`, `User=NAME` and \
                 `NoNewPrivileges=no`. In a container, allow privilege escalation"
            );
        });
    }

    let capabilities = capabilities(None).context("can't read the capabilities of this process")?;
    if capabilities.effective.contains(CapabilitySet::KILL) {
        return Ok(());
    }
    ensure!(
        !capabilities.permitted.contains(CapabilitySet::SETUID),
        "a command could become another user, and then could not be killed: this process has the capability CAP_SETUID, \
         but not CAP_KILL; add CAP_KILL (in Docker, --cap-add KILL), or drop CAP_SETUID"
    );

    let may_gain_privileges = allow_new_privileges && !is_denied_new_privileges;
    // Warn only at log level INFO, which `lock --try` does not use. Otherwise cron would mail the warning at each run.
    if may_gain_privileges && tracing::enabled!(Level::INFO) {
        WARNING.call_once(|| {
            tracing::warn!(
                "--allow-new-privileges without the capability CAP_KILL: what a command runs as another user, as with \
                 sudo, can't be killed, and may outlive the lease"
            );
        });
    }
    Ok(())
}

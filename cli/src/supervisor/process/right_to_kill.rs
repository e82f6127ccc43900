//! Whether this program keeps the right to kill its commands, whatever they do.
//!
//! By kill(2), it may signal a process whose real or saved user is its own, and any process if it has `CAP_KILL`. So
//! without `CAP_KILL`, a command must have no way to become another user:
//!
//! | way | what closes it |
//! | --- | --- |
//! | `CAP_SETUID`: that of root, an ambient one, or one that a file grants | under `no_new_privs`, a command never gets a capability that this program lacks, whatever the bounding set is; if this program has it, it refuses to start |
//! | a set-user-ID program, such as `sudo` | `no_new_privs`, unless the user has passed `--allow-new-privileges` |
//! | a user namespace of its own | its owner is the user of this program, who has all capabilities in it |
//!
//! A change of groups does not matter. What is left can't be known before: whether a command uses
//! `--allow-new-privileges`, and what SELinux or AppArmor deny. See `unkillable.rs` for that.

use std::sync::Once;

use anyhow::{Context, ensure};
use rustix::thread::{CapabilitySet, capabilities, no_new_privs};
use tracing::Level;

/// Call it before campaigning. The guard is the same program, so it has the same capabilities.
pub(crate) fn check_right_to_kill(allow_new_privileges: bool) -> anyhow::Result<()> {
    static WARNING: Once = Once::new();
    let own = capabilities(None).context("can't read the capabilities of this process")?;
    if own.effective.contains(CapabilitySet::KILL) {
        return Ok(());
    }
    ensure!(
        !own.permitted.contains(CapabilitySet::SETUID),
        "a command could become another user, and then could not be killed: this process has the capability CAP_SETUID, \
         but not CAP_KILL; add CAP_KILL (in Docker, --cap-add KILL), or drop CAP_SETUID"
    );
    let may_gain_privileges = allow_new_privileges && no_new_privs() != Ok(true);
    // `lock --try` logs no news, since cron would mail this line each time.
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

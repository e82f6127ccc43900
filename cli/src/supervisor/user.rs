//! Looks up a Unix user and switches to it, for jobs that run as another user than this program.

use std::ffi::{OsStr, OsString};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use nix::unistd;
use rustix::fs::{Mode, fchmod};
use serde::{Deserialize, Serialize};

/// The variables that another user's job inherits. All others may hold secrets, such as this program's credentials.
const INHERITED_VARIABLES: [&str; 6] = ["PATH", "TZ", "LANG", "LANGUAGE", "AWS_REGION", "AWS_DEFAULT_REGION"];
const INHERITED_PREFIXES: [&str; 2] = ["LC_", "DYNAMO_ELECTOR_"];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct User {
    pub(super) name: String,
    pub(super) home: OsString,
    id: u32,
    group: u32,
    groups: Vec<u32>,
    /// The names from `--pass-env`.
    passed_variables: Vec<String>,
}

impl User {
    pub(crate) fn find(name: &str, passed_variables: &[String]) -> Result<Self, String> {
        let failed = |error| format!("can't look up the user {name:.80}: {error}; check /etc/passwd and /etc/group");
        let user = unistd::User::from_name(name).map_err(failed)?;
        let user = user.ok_or_else(|| format!("this machine has no user {name:.80}: create it, or name another"))?;

        #[cfg(target_os = "linux")]
        let groups =
            unistd::getgrouplist(&std::ffi::CString::new(name).unwrap_or_default(), user.gid).map_err(failed)?;
        #[cfg(not(target_os = "linux"))]
        let groups = [user.gid];
        let groups = groups.into_iter().map(unistd::Gid::as_raw).collect();

        Ok(Self {
            name: user.name,
            home: user.dir.into(),
            id: user.uid.as_raw(),
            group: user.gid.as_raw(),
            groups,
            passed_variables: passed_variables.to_vec(),
        })
    }

    pub(crate) fn is_current(&self) -> bool {
        unistd::geteuid().as_raw() == self.id
    }

    /// Whether the user's jobs inherit this variable from this process.
    pub(crate) fn inherits(&self, name: &OsStr) -> bool {
        self.is_current()
            || INHERITED_VARIABLES.iter().any(|inherited| name == *inherited)
            || INHERITED_PREFIXES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
            || self.passed_variables.iter().any(|passed| name == passed.as_str())
    }

    /// The names of this process's variables that the user's jobs do not inherit.
    pub(crate) fn withheld_variables(&self) -> Vec<OsString> {
        std::env::vars_os().map(|(name, _)| name).filter(|name| !self.inherits(name)).collect()
    }

    /// Lets the user open a job's pipe by a path such as `/dev/stdout`, for which the kernel checks the pipe's owner.
    pub(super) fn give_pipe(&self, pipe: impl AsFd) -> std::io::Result<()> {
        if self.is_current() || std::os::unix::fs::fchown(&pipe, Some(self.id), Some(self.group)).is_ok() {
            return Ok(());
        }

        // Root may lack the capability CHOWN. The wider mode exposes nothing, because a pipe's only paths are in /proc,
        // where the kernel lets only the user of the process follow them.
        Ok(fchmod(pipe, Mode::from_raw_mode(0o666))?)
    }

    /// Checks that this process may start commands as this user, and may kill them.
    pub(crate) fn check(&self) -> Result<(), String> {
        if cfg!(not(target_os = "linux")) && !self.is_current() {
            return Err(format!("only on Linux can a job run as another user: start this process as {}", self.name));
        }

        // Capabilities alone are not enough. Only root loses them when it switches users, so otherwise the command
        // would keep them.
        let can_switch_user = unistd::geteuid().is_root();
        #[cfg(target_os = "linux")]
        let can_switch_user = can_switch_user && {
            use rustix::thread::{CapabilitySet as Set, capabilities};
            capabilities(None).is_ok_and(|sets| sets.effective.contains(Set::SETUID | Set::SETGID | Set::KILL))
        };
        if can_switch_user || self.is_current() {
            return Ok(());
        }

        let remedy = "start it as that user, or as root with the capabilities SETUID, SETGID and KILL";
        Err(format!("this process may not act as {}: {remedy}", self.name))
    }

    /// Permanently switches this process to the user and the user's groups.
    #[cfg(target_os = "linux")]
    pub(super) fn assume(&self) -> nix::Result<()> {
        if self.is_current() {
            return Ok(());
        }

        let groups: Vec<_> = self.groups.iter().copied().map(unistd::Gid::from_raw).collect();
        unistd::setgroups(&groups)?;
        unistd::setgid(self.group.into())?;
        unistd::setuid(self.id.into())
    }
}

//! The name of a client in the records that it writes: a label for people.

use crate::error::{Error, ErrorKind};
use crate::lease::{Random, no_randomness};
use crate::store::breaks_a_line;

/// The name of this machine, and of the pod in Kubernetes.
pub(crate) fn host_name() -> String {
    #[cfg(unix)]
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let name = std::env::var("COMPUTERNAME").unwrap_or_default();
    // A machine may have none.
    if name.is_empty() { "localhost".to_owned() } else { name }
}

pub(super) fn default_owner(random: &Random) -> Result<String, Error> {
    let suffix = random.suffix().ok_or_else(no_randomness)?;
    Ok(format!("{}-{}-{suffix}", host_name(), std::process::id()))
}

pub(super) fn check_owner(owner: &str) -> Result<(), Error> {
    const MAX_OWNER: usize = 1_024;
    let problem = if owner.is_empty() {
        "is empty"
    } else if owner.len() > MAX_OWNER {
        "is longer than 1024 bytes"
    } else if owner.chars().any(breaks_a_line) {
        "has control or direction characters"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidInput, format!("the owner name {owner:?} {problem}: use a short readable label")))
}

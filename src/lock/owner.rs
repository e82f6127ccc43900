//! The owner name, which a client writes into its records. The name is a label for people, and never decides who holds a
//! lock.

use crate::error::{Error, ErrorKind};
use crate::lease::{Random, no_randomness};
use crate::store::breaks_a_line;

/// The host name of this machine. In Kubernetes, that is the name of the pod.
pub(crate) fn host_name() -> String {
    #[cfg(unix)]
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let name = std::env::var("COMPUTERNAME").unwrap_or_default();

    // A machine may have no host name.
    if name.is_empty() { "localhost".to_owned() } else { name }
}

pub(super) fn default_owner(random: &Random) -> Result<String, Error> {
    let suffix = random.suffix().ok_or_else(no_randomness)?;
    Ok(format!("{}-{}-{suffix}", host_name(), std::process::id()))
}

pub(super) fn check_owner(owner: &str) -> Result<(), Error> {
    const MAX_OWNER_BYTES: usize = 1_024;

    let problem = if owner.is_empty() {
        "is empty"
    } else if owner.len() > MAX_OWNER_BYTES {
        "is longer than 1024 bytes"
    } else if owner.chars().any(breaks_a_line) {
        "has control or direction characters"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidInput, format!("the owner name {owner:?} {problem}: use a short readable label")))
}

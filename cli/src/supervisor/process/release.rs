//! Releases the lease after the supervisor has died, so that the next leader need not wait for the lease to expire.
//!
//! The guards do this, because they outlive the supervisor. Several guards may run at a time, for example for the
//! command, a hook and a health check. Each guard kills its own process tree and marks that tree as dead in a shared
//! file. The guard that finds all trees dead sends the release.
//!
//! If the supervisor is not certainly dead, or if a guard was killed too, nothing is released and the lease expires.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dynamo_elector::ReleaseOutcome;
use nix::sys::signal::{SIGHUP, SIGINT, SIGTERM, SIGTTOU, SigSet};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Resource, getpid, getppid, getrlimit};
use serde::{Deserialize, Serialize};

use super::guard_kind::GuardKind;
use super::helper_process::HelperProcess;
use crate::connect::StoreOptions;
use crate::output::{inform, report, without_session_token};

/// How long a guard waits for the supervisor's death after the socket has closed. A dying process closes its files
/// shortly before its children get a new parent.
const SUPERVISOR_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a guard checks whether the supervisor has died.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The time limit for sending the release. A slower release would save little over the expiry of the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// An upper bound for the size of each of the two in-memory files.
const FILE_SIZE: u64 = 64 * 1_024;
/// The values of a byte in [`ReleaseOnCrashInner::trees`].
const ALIVE: u8 = 1;
const DEAD: u8 = 0;

/// The state that the supervisor shares with its guards, so that they can release the lease if the supervisor dies.
#[derive(Debug, Clone)]
pub(crate) struct ReleaseOnCrash(Arc<ReleaseOnCrashInner>);

#[derive(Debug)]
struct ReleaseOnCrashInner {
    /// The file in which the elector stores the request that releases its current lease.
    release: File,
    /// One byte for each process tree: [`ALIVE`] from before its guard starts until all its processes are dead.
    trees: File,
    /// The offsets in `trees` that belong to a [`TreeRegistration`].
    used: Mutex<BTreeSet<u64>>,
    /// The [`StoreOptions`], as JSON.
    store: String,
    settle: Duration,
}

impl ReleaseOnCrash {
    /// Returns `None` if guards can't release the lease. `settle` is how long they keep the lease after the last
    /// process has died.
    pub(crate) fn new(store: &StoreOptions, settle: Duration) -> Option<Self> {
        if GuardKind::chosen() == GuardKind::Portable {
            return None;
        }

        let lease = Self::create(store, settle);
        lease.inspect_err(|error| tracing::warn!("if this process is killed, its lease runs out: {error:#}")).ok()
    }

    fn create(store: &StoreOptions, settle: Duration) -> anyhow::Result<Self> {
        // A write beyond the limit on file sizes would kill the supervisor with SIGXFSZ.
        let is_limit_enough = getrlimit(Resource::Fsize).current.is_none_or(|limit| limit >= FILE_SIZE);
        ensure!(is_limit_enough, "`ulimit -f` does not allow files of {FILE_SIZE} bytes");

        Ok(Self(Arc::new(ReleaseOnCrashInner {
            release: memory_file("release")?,
            trees: memory_file("trees")?,
            used: Mutex::default(),
            store: serde_json::to_string(store)?,
            settle,
        })))
    }

    /// The file in which the elector must store its release request.
    pub(crate) fn release_file(&self) -> std::io::Result<File> {
        self.0.release.try_clone()
    }

    /// Marks a new process tree as alive. Call it before the tree's guard starts.
    pub(super) fn register(&self) -> std::io::Result<TreeRegistration> {
        let mut used = self.0.used.lock();
        let trees = read_tree_states(&self.0.trees)?;

        // A byte that is still `ALIVE` is never reused, even without a registration: its tree may have survived.
        let is_free = |index: &u64| {
            let state = usize::try_from(*index).ok().and_then(|index| trees.get(index));
            !used.contains(index) && state.is_none_or(|state| *state == DEAD)
        };
        let index = (0..).find(is_free).unwrap_or_default();

        self.0.trees.write_all_at(&[ALIVE], index)?;
        used.insert(index);
        Ok(TreeRegistration { shared: Arc::clone(&self.0), index, is_started: AtomicBool::new(false) })
    }
}

#[cfg(target_os = "linux")]
fn memory_file(name: &str) -> std::io::Result<File> {
    Ok(rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn memory_file(_: &str) -> std::io::Result<File> {
    Err(std::io::ErrorKind::Unsupported.into())
}

fn read_tree_states(trees: &File) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![DEAD; usize::try_from(trees.metadata()?.len()).unwrap_or_default()];
    trees.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// The supervisor's handle for the byte of one process tree in [`ReleaseOnCrashInner::trees`].
#[derive(Debug)]
pub(super) struct TreeRegistration {
    shared: Arc<ReleaseOnCrashInner>,
    index: u64,
    is_started: AtomicBool,
}

impl TreeRegistration {
    pub(super) fn options(&self) -> LeaseReleaserOptions {
        LeaseReleaserOptions {
            supervisor: getpid().as_raw_nonzero().get(),
            tree: self.index,
            store: self.shared.store.clone(),
            settle: self.shared.settle,
        }
    }

    /// The files that the guard needs for [`LeaseReleaser::new`].
    pub(super) fn files(&self) -> [BorrowedFd<'_>; 2] {
        [self.shared.release.as_fd(), self.shared.trees.as_fd()]
    }

    /// Records that the command may start, so that dropping the registration no longer marks the tree as dead. Call it
    /// before sending the guard its first deadline, without which the guard starts no command.
    pub(super) fn mark_started(&self) {
        self.is_started.store(true, Ordering::Relaxed);
    }

    /// Marks the tree as dead on behalf of its guard. Call it only when none of the tree's processes is left.
    pub(super) fn mark_dead(&self) {
        // If this write fails, the guards merely let the lease expire instead of releasing it.
        _ = self.shared.trees.write_all_at(&[DEAD], self.index);
    }
}

impl Drop for TreeRegistration {
    fn drop(&mut self) {
        if !*self.is_started.get_mut() {
            self.mark_dead();
        }
        self.shared.used.lock().remove(&self.index);
    }
}

/// The settings of a [`LeaseReleaser`], which the guard gets as part of its arguments.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LeaseReleaserOptions {
    /// The process id of the guard's parent.
    supervisor: i32,
    /// The offset of this guard's byte in the file of tree states.
    tree: u64,
    /// The settings of the table, as JSON.
    store: String,
    settle: Duration,
}

/// The guard's side of [`ReleaseOnCrash`]. It marks the guard's tree as dead, and releases the lease if that is safe.
#[derive(Debug)]
pub(super) struct LeaseReleaser {
    options: LeaseReleaserOptions,
    socket: UnixStream,
    release: File,
    trees: File,
    is_marked: AtomicBool,
}

impl LeaseReleaser {
    /// `files` must be the files that [`TreeRegistration::files`] has returned in the supervisor.
    pub(super) fn new(socket: &UnixStream, files: Vec<OwnedFd>, options: LeaseReleaserOptions) -> anyhow::Result<Self> {
        let files: [OwnedFd; 2] = files.try_into().ok().context("the files of the lease have not arrived")?;
        let [release, trees] = files.map(File::from);
        let socket = socket.try_clone()?;
        Ok(Self { options, socket, release, trees, is_marked: AtomicBool::new(false) })
    }

    /// Marks this guard's tree as dead. Only the first call writes, because the byte may then be given to another tree.
    pub(super) fn mark_tree_dead(&self) {
        if !self.is_marked.swap(true, Ordering::Relaxed) {
            _ = self.trees.write_all_at(&[DEAD], self.options.tree);
        }
    }

    /// Releases the lease if the supervisor and all its process trees are dead. Call it after
    /// [`mark_tree_dead`](Self::mark_tree_dead).
    pub(super) fn release_if_last(self) -> anyhow::Result<()> {
        // Check the supervisor before the trees, because only a dead supervisor can't start another tree.
        if !self.is_supervisor_dead(getppid) {
            return Ok(());
        }
        // Two guards may both find all trees dead. Sending the release twice does no harm.
        let is_any_tree_alive = read_tree_states(&self.trees)?.iter().any(|state| *state != DEAD);
        if is_any_tree_alive {
            return Ok(());
        }

        std::thread::sleep(self.options.settle);
        ReleaseProcess { store: self.options.store }.command().stdin(self.release).stdout(Stdio::null()).spawn()?;
        Ok(())
    }

    /// Whether the guard has a new parent, which happens only after all threads of the supervisor have exited. A closed
    /// socket is no proof of death, because the supervisor may only be stopped, and act later.
    fn is_supervisor_dead(&self, parent: impl Fn() -> Option<Pid>) -> bool {
        let timeout = if is_closed(&self.socket) { SUPERVISOR_EXIT_TIMEOUT } else { Duration::ZERO };
        let start = Instant::now();
        loop {
            // A parent in another PID namespace has no id, which proves nothing.
            if parent().is_some_and(|parent| parent.as_raw_nonzero().get() != self.options.supervisor) {
                return true;
            }
            if start.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn is_closed(socket: &UnixStream) -> bool {
    // `poll` reports a hang-up even if no event is asked for.
    let mut hang_up = [PollFd::new(socket, PollFlags::empty())];
    retry_on_intr(|| poll(&mut hang_up, Some(&Timespec::default()))).is_ok_and(|ready| ready > 0)
}

/// The helper process that sends the release to DynamoDB. A guard starts it with the release file as its stdin.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReleaseProcess {
    store: String,
}

impl HelperProcess for ReleaseProcess {
    const NAME: &'static str = "__release";

    fn run(self) -> ExitCode {
        // The guard starts this process only when the command is dead.
        let stopped_by = jiff::Timestamp::now();
        match self.send() {
            Ok(ReleaseOutcome::Released) => inform(format_args!(
                "the guard of a killed process had stopped its command by {stopped_by:.3}, and has released its lease"
            )),
            Ok(_) => {}
            Err(error) => {
                let why = without_session_token(&format!("{error:#}"));
                report(format_args!("the lease of a killed process runs out, since it can't be released: {why}"));
                return ExitCode::from(crate::exit::FAILED);
            }
        }
        ExitCode::SUCCESS
    }
}

impl ReleaseProcess {
    /// Sends the release. A late release can't end a later term, because its condition names only record versions that
    /// the dead supervisor has written.
    fn send(&self) -> anyhow::Result<ReleaseOutcome> {
        // Replace the mask inherited from the guard, which blocks all signals. These stay blocked, because a service
        // manager may send them to the remaining processes of the service.
        SigSet::from_iter([SIGTERM, SIGINT, SIGHUP, SIGTTOU]).thread_set_mask()?;

        crate::output::discard_log();
        let store: StoreOptions = serde_json::from_str(&self.store)?;
        let file = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        let release = async { anyhow::Ok(store.connect(None).await?.release_from_file(&file).await?) };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async { tokio::time::timeout(RELEASE_TIMEOUT, release).await });
        runtime.shutdown_background();
        result.context("no answer in time")?
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn lease() -> ReleaseOnCrash {
        ReleaseOnCrash(Arc::new(ReleaseOnCrashInner {
            release: memory_file("test").unwrap(),
            trees: memory_file("test").unwrap(),
            used: Mutex::default(),
            store: String::new(),
            settle: Duration::ZERO,
        }))
    }

    #[test]
    fn only_a_new_parent_proves_that_the_supervisor_is_dead() {
        let tree = lease().register().unwrap();
        let files = tree.files().map(|file| file.try_clone_to_owned().unwrap());
        let (socket, other) = UnixStream::pair().unwrap();
        let lease = LeaseReleaser::new(&socket, files.into(), tree.options()).unwrap();
        let supervisor = || Some(getpid());

        assert!(!lease.is_supervisor_dead(supervisor));
        assert!(!lease.is_supervisor_dead(|| None), "it is in another PID namespace");
        drop(other);
        assert!(!lease.is_supervisor_dead(supervisor), "it has only closed its socket");
        assert!(lease.is_supervisor_dead(|| Pid::from_raw(i32::MAX)));
    }

    #[test]
    fn tree_stays_alive_until_it_is_marked_dead_or_never_started() {
        let lease = lease();
        let start = || {
            let tree = lease.register().unwrap();
            tree.mark_started();
            tree
        };
        let trees = || read_tree_states(&lease.0.trees).unwrap();

        let one = start();
        let two = start();
        two.mark_dead();
        assert_eq!(trees(), [ALIVE, DEAD]);

        // The first tree is dropped without being marked dead, so only the byte of the second tree is reused.
        drop(one);
        drop(two);
        let three = start();
        assert_eq!(three.index, 1);
        assert_eq!(trees(), [ALIVE; 2]);

        let never_started = lease.register().unwrap();
        assert_eq!(trees(), [ALIVE; 3]);
        drop(never_started);
        assert_eq!(trees(), [ALIVE, ALIVE, DEAD]);
    }
}

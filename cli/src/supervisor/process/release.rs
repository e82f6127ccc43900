//! Releases the lease after this program has died, so that another machine need not wait until the lease is over.
//!
//! The guards do it, since they outlive this program. There may be several at a time: for the command, a hook and a health
//! check. Each of them kills its own tree, and marks it as dead. The one that finds no other tree alive sends the release.
//!
//! Nothing is released if anything is in doubt: if this program is not certainly dead, or if a guard was killed too. Then
//! the lease runs out.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dynamo_elector::ReleaseOutcome;
use nix::sys::signal::{SIGHUP, SIGINT, SIGTERM, SIGTTOU, SigSet};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Resource, getpid, getppid, getrlimit};
use serde::{Deserialize, Serialize};

use super::guard_kind::GuardKind;
use super::helper_process::HelperProcess;
use crate::connect::StoreOptions;
use crate::output::{inform, report};

/// A process whose sockets are closed is dead soon, unless somebody has closed them.
const DEATH: Duration = Duration::from_secs(1);
/// How often the guard asks meanwhile.
const POLL: Duration = Duration::from_millis(1);
/// A release that takes longer saves little time.
const RELEASE: Duration = Duration::from_secs(10);
/// Neither file in memory is longer.
const FILE_SIZE: u64 = 64 * 1_024;
/// In [`ReleaseOnCrashInner::trees`].
const ALIVE: u8 = 1;
const DEAD: u8 = 0;

/// What guards need to release the lease after the death of this program.
#[derive(Debug, Clone)]
pub(crate) struct ReleaseOnCrash(Arc<ReleaseOnCrashInner>);

#[derive(Debug)]
struct ReleaseOnCrashInner {
    /// The elector keeps the release there.
    release: File,
    /// One byte for each process tree: [`ALIVE`] from before its guard starts until all its processes are dead.
    trees: File,
    /// The bytes that belong to a tree of this program.
    used: Mutex<BTreeSet<u64>>,
    store: String,
    settle: Duration,
}

impl ReleaseOnCrash {
    /// `settle`: how long to keep the lease after the last process is dead. `None` if the guards can't release it.
    pub(crate) fn new(store: &StoreOptions, settle: Duration) -> Option<Self> {
        if GuardKind::chosen() == GuardKind::Portable {
            return None;
        }

        let lease = Self::create(store, settle);
        lease.inspect_err(|error| tracing::warn!("if this process is killed, its lease runs out: {error:#}")).ok()
    }

    fn create(store: &StoreOptions, settle: Duration) -> anyhow::Result<Self> {
        // Otherwise, a write would kill this program.
        let is_enough = getrlimit(Resource::Fsize).current.is_none_or(|limit| limit >= FILE_SIZE);
        ensure!(is_enough, "`ulimit -f` does not allow files of {FILE_SIZE} bytes");
        Ok(Self(Arc::new(ReleaseOnCrashInner {
            release: memory_file("release")?,
            trees: memory_file("trees")?,
            used: Mutex::default(),
            store: serde_json::to_string(store)?,
            settle,
        })))
    }

    /// For the elector.
    pub(crate) fn release_file(&self) -> std::io::Result<File> {
        self.0.release.try_clone()
    }

    /// Call it before the guard of this tree starts.
    pub(super) fn register(&self) -> std::io::Result<TreeRegistration> {
        let mut used = self.0.used.lock().unwrap_or_else(PoisonError::into_inner);
        let trees = read(&self.0.trees)?;
        // A byte stays as it is if nobody could kill the tree.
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

fn read(trees: &File) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![DEAD; usize::try_from(trees.metadata()?.len()).unwrap_or_default()];
    trees.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// A process tree, as this program sees it.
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

    /// Call it before the guard gets its first deadline, without which it starts no command.
    pub(super) fn set_started(&self) {
        self.is_started.store(true, Ordering::Relaxed);
    }

    /// This program has killed what a dead guard has left.
    pub(super) fn set_dead(&self) {
        // Otherwise, a later release waits until the lease is over.
        _ = self.shared.trees.write_all_at(&[DEAD], self.index);
    }
}

impl Drop for TreeRegistration {
    fn drop(&mut self) {
        if !*self.is_started.get_mut() {
            self.set_dead();
        }
        self.shared.used.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.index);
    }
}

/// What a guard gets with its arguments.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LeaseReleaserOptions {
    /// The process id of the guard's parent.
    supervisor: i32,
    tree: u64,
    /// The settings of the table, as JSON.
    store: String,
    settle: Duration,
}

/// What a guard needs when it has killed its tree.
#[derive(Debug)]
pub(super) struct LeaseReleaser {
    options: LeaseReleaserOptions,
    socket: UnixStream,
    release: File,
    trees: File,
    is_marked: AtomicBool,
}

impl LeaseReleaser {
    /// `files` are those of [`TreeRegistration::files`].
    pub(super) fn new(socket: &UnixStream, files: Vec<OwnedFd>, options: LeaseReleaserOptions) -> anyhow::Result<Self> {
        let files: [OwnedFd; 2] = files.try_into().ok().context("the files of the lease have not arrived")?;
        let [release, trees] = files.map(File::from);
        let socket = socket.try_clone()?;
        Ok(Self { options, socket, release, trees, is_marked: AtomicBool::new(false) })
    }

    /// No process of the tree is left. Only the first call counts: later, the byte may belong to another tree.
    pub(super) fn set_dead(&self) {
        if !self.is_marked.swap(true, Ordering::Relaxed) {
            _ = self.trees.write_all_at(&[DEAD], self.options.tree);
        }
    }

    /// Releases the lease if this program was the last one that acted for it. Call it after [`set_dead`](Self::set_dead).
    pub(super) fn release_if_last(self) -> anyhow::Result<()> {
        // In this order: a dead program starts no further tree. Two guards may both be the last one, which does no harm.
        if !self.is_supervisor_dead(getppid) || read(&self.trees)?.iter().any(|tree| *tree != DEAD) {
            return Ok(());
        }
        std::thread::sleep(self.options.settle);
        ReleaseProcess { store: self.options.store }.start().stdin(self.release).stdout(Stdio::null()).spawn()?;
        Ok(())
    }

    /// The kernel gives a process another parent only when all threads of its parent have exited. A closed socket is no
    /// proof, because the supervisor may be stopped, and act later.
    fn is_supervisor_dead(&self, parent: impl Fn() -> Option<Pid>) -> bool {
        let patience = if is_closed(&self.socket) { DEATH } else { Duration::ZERO };
        let start = Instant::now();
        loop {
            // A parent in another PID namespace has no id, which proves nothing.
            if parent().is_some_and(|parent| parent.as_raw_nonzero().get() != self.options.supervisor) {
                return true;
            }
            if start.elapsed() >= patience {
                return false;
            }
            std::thread::sleep(POLL);
        }
    }
}

fn is_closed(socket: &UnixStream) -> bool {
    // `poll` reports a hang-up even if no event is asked for.
    let mut hang_up = [PollFd::new(socket, PollFlags::empty())];
    retry_on_intr(|| poll(&mut hang_up, Some(&Timespec::default()))).is_ok_and(|ready| ready > 0)
}

/// A guard starts it, with the release as its stdin.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReleaseProcess {
    store: String,
}

impl HelperProcess for ReleaseProcess {
    const NAME: &'static str = "__release";

    fn run(self) -> ExitCode {
        match self.send() {
            Ok(ReleaseOutcome::Released) => inform("the lease of a killed process is released"),
            Ok(_) => {}
            Err(error) => {
                report(format_args!("the lease of a killed process runs out, since it can't be released: {error:#}"));
                return ExitCode::from(crate::exit::FAILED);
            }
        }
        ExitCode::SUCCESS
    }
}

impl ReleaseProcess {
    /// A release that comes late changes nothing, since it names only versions of the dead program.
    fn send(&self) -> anyhow::Result<ReleaseOutcome> {
        // The guard blocks all signals. A service manager may send these to all that is left of the service.
        SigSet::from_iter([SIGTERM, SIGINT, SIGHUP, SIGTTOU]).thread_set_mask()?;
        let store: StoreOptions = serde_json::from_str(&self.store)?;
        let file = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let release = async { anyhow::Ok(store.connect(None).await?.release_from_file(&file).await?) };
        let done = runtime.block_on(async { tokio::time::timeout(RELEASE, release).await });
        runtime.shutdown_background();
        done.context("no answer in time")?
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn lease() -> ReleaseOnCrash {
        let file = || memory_file("test").unwrap();
        let (release, trees, settle) = (file(), file(), Duration::ZERO);
        ReleaseOnCrash(Arc::new(ReleaseOnCrashInner {
            release,
            trees,
            used: Mutex::default(),
            store: String::new(),
            settle,
        }))
    }

    #[test]
    fn only_death_proves_death() {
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
    fn tree_counts_until_it_is_certainly_dead() {
        let lease = lease();
        let start = || {
            let tree = lease.register().unwrap();
            tree.set_started();
            tree
        };
        let trees = || read(&lease.0.trees).unwrap();
        let (one, two) = (start(), start());
        two.set_dead();
        assert_eq!(trees(), [ALIVE, DEAD]);
        // This program has lost sight of the first one.
        drop((one, two));
        let three = start();
        assert_eq!((three.index, trees()), (1, vec![ALIVE; 2]));
        let never_started = lease.register().unwrap();
        assert_eq!(trees(), [ALIVE; 3]);
        drop(never_started);
        assert_eq!(trees(), [ALIVE, ALIVE, DEAD]);
    }
}

//! Processes that are started before their command may run, and how many of them this machine can afford.

use std::io::PipeReader;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio_util::task::TaskTracker;

use super::decide::CommandEvent;
use super::process::{GuardKind, ProcessTree};

/// What a spare takes: processes, open files of this program, and bytes. The static program needs far fewer bytes.
const PROCESSES: u64 = 2;
const FILES: u64 = 6;
const BYTES: u64 = 2 << 20;
/// Spares leave at least so many processes to the commands. Nobody knows how many a command needs, and one that can't
/// fork has failed, whereas a job without a spare only starts some milliseconds later.
const RESERVED_PROCESSES: u64 = 1_000;
/// The files of a control group with a limit and with its use, what a spare takes of it, and what all of them leave.
const GROUP_LIMITS: [(&str, &str, u64, u64); 3] = [
    ("pids.max", "pids.current", PROCESSES, RESERVED_PROCESSES),
    ("memory.max", "memory.current", BYTES, 0),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", BYTES, 0),
];
/// How long a discarded spare may take to end by itself.
const END: Duration = Duration::from_secs(5);

/// The spares that are starting or ending.
static UNOWNED: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// A guard, and a process that waits to become the command.
#[derive(Debug)]
pub(crate) struct SpareProcesses {
    pub(super) tree: ProcessTree,
    /// The other ends of its stdout and stderr.
    pub(super) output: Option<[PipeReader; 2]>,
    /// How many variables the command has already.
    pub(super) variables: usize,
}

impl SpareProcesses {
    /// Finishes `start` even if the caller stops waiting, and then discards the result.
    pub(super) async fn started_by(
        start: impl Future<Output = anyhow::Result<Self>> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (answer, started) = tokio::sync::oneshot::channel();
        UNOWNED.spawn(async move {
            if let Err(Ok(spare)) = answer.send(start.await) {
                spare.discard();
            }
        });
        started.await?
    }

    /// Whether somebody has killed it.
    pub(crate) fn is_dead(&mut self) -> bool {
        self.tree.has_guard_ended()
    }

    /// Dropping it would end it too, but with a thread for each.
    pub(crate) fn discard(mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let end = async move {
            self.tree.kill().await;
            let dead = async { while self.tree.next().await.is_ok_and(|event| event != CommandEvent::AllDead) {} };
            _ = tokio::time::timeout(END, dead).await;
        };
        UNOWNED.spawn_on(end, &runtime);
    }

    /// Waits until none is starting or ending. No process may outlive this program.
    pub(crate) async fn all_ended() {
        UNOWNED.close();
        UNOWNED.wait().await;
    }
}

/// How many spares may be added to the `held` ones. Together they take half of what is left under the tightest limit. The
/// other half is for the commands.
pub(crate) fn room_for_spares(held: usize) -> usize {
    // A portable guard wakes up to read the clock, so hundreds of idle ones would not be free.
    if GuardKind::chosen() == GuardKind::Portable {
        return 0;
    }

    let open = std::fs::read_dir("/proc/self/fd").map_or(u64::MAX, |files| files.count() as u64);
    let files = getrlimit(Resource::Nofile).current.map(|limit| limit.saturating_sub(open) / FILES);
    let most = within_machine(Path::new("/"), getrlimit(Resource::Nproc).current).into_iter().chain(files).min();
    most.map_or(0, |most| usize::try_from(most).unwrap_or(usize::MAX).saturating_sub(held) / 2)
}

/// How many spares would fill the available memory, this limit on the user's processes, and each limit of this process's
/// control groups.
fn within_machine(root: &Path, processes: Option<u64>) -> Vec<u64> {
    let text = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    // A file without a limit says `max`.
    let number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let kib = text("proc/meminfo".as_ref()).split_once("MemAvailable:").and_then(|(_, rest)| number(rest));
    let mut most = Vec::from_iter(kib.map(|kib| kib * 1_024 / BYTES));
    // The limit counts all threads of the user, also those in other containers. Only the number for all users, the
    // second one in `0.20 0.18 0.12 1/80 11206`, is sure to include them.
    let threads = text("proc/loadavg".as_ref()).split_once('/').and_then(|(_, rest)| number(rest));
    let taken = threads.map_or(u64::MAX, |threads| threads.saturating_add(RESERVED_PROCESSES));
    most.extend(processes.map(|limit| limit.saturating_sub(taken) / PROCESSES));
    // Each line is `number:controllers:path`. Version 2 names no controllers.
    for line in text("proc/self/cgroup".as_ref()).lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) else {
            continue;
        };
        for group in Path::new(path).ancestors().map(|group| Path::new("sys/fs/cgroup").join(controllers).join(group)) {
            let read = |file| number(&text(&group.join(file)));
            let left = |(limit, used, each, reserved): (_, _, u64, u64)| {
                Some(read(limit)?.saturating_sub(read(used).unwrap_or(0)).saturating_sub(reserved) / each)
            };
            most.extend(GROUP_LIMITS.into_iter().filter_map(left));
        }
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_in_both_versions_and_in_outer_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("proc/meminfo", "MemTotal:  9999999 kB\nMemAvailable:   2097152 kB\n"),
            ("proc/loadavg", "0.20 0.18 0.12 1/80 11206\n"),
            ("proc/self/cgroup", "4:memory:/docker/id\n0::/slice/unit\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "134217728\n"),
            ("sys/fs/cgroup/slice/unit/pids.max", "max\n"),
            ("sys/fs/cgroup/slice/unit/memory.max", "134217728\n"),
            ("sys/fs/cgroup/slice/unit/memory.current", "67108864\n"),
            ("sys/fs/cgroup/slice/pids.max", "1200\n"),
            ("sys/fs/cgroup/slice/pids.current", "110\n"),
        ] {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        assert_eq!(within_machine(root.path(), Some(1_100)), [1_024, 10, 192, 32, 45]);
    }
}

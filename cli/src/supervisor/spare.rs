//! Processes that are started before their command may run, and how many of them this machine can afford.

use std::io::PipeReader;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio_util::task::TaskTracker;

use super::decide::Event;
use super::process::ProcessTree;

/// What a spare takes: processes, open files of this program, and bytes. The static program needs far fewer bytes.
const PROCESSES: u64 = 2;
const FILES: u64 = 6;
const BYTES: u64 = 2 << 20;
/// How long a discarded spare may take to end by itself.
const END: Duration = Duration::from_secs(5);

static DISCARDED: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// A guard, and a process that waits to become the command.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(super) tree: ProcessTree,
    /// The other ends of its stdout and stderr.
    pub(super) output: Option<[PipeReader; 2]>,
    /// How many variables the command has already.
    pub(super) variables: usize,
}

impl Spare {
    /// Dropping it would end it too, but with a thread for each.
    pub(crate) fn discard(mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let end = async move {
            self.tree.kill().await;
            let dead = async { while self.tree.next().await.is_ok_and(|event| event != Event::AllDead) {} };
            _ = tokio::time::timeout(END, dead).await;
        };
        DISCARDED.spawn_on(end, &runtime);
    }

    /// Waits for the end of those that were discarded. No process may outlive this program.
    pub(crate) async fn all_ended() {
        DISCARDED.close();
        DISCARDED.wait().await;
    }
}

/// How many spares take half of the tightest limit. The other half is for the commands.
pub(crate) fn room_for_spares() -> usize {
    let limits = [(Resource::Nofile, FILES), (Resource::Nproc, PROCESSES)];
    let own = limits.into_iter().filter_map(|(resource, each)| Some(getrlimit(resource).current? / each));
    own.chain(within_machine(Path::new("/"))).min().map_or(0, |most| (most / 2).try_into().unwrap_or(usize::MAX))
}

/// How many spares would fill the memory of the machine, and each limit of this process's control groups.
fn within_machine(root: &Path) -> Vec<u64> {
    let text = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    // A file without a limit says `max`.
    let number = |text: &str| text.split_whitespace().find_map(|word| word.parse::<u64>().ok());
    let mut most = Vec::from_iter(number(&text("proc/meminfo".as_ref())).map(|total_kib| total_kib * 1_024 / BYTES));
    // Each line is `number:controllers:path`. Version 2 names no controllers.
    for line in text("proc/self/cgroup".as_ref()).lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) else {
            continue;
        };
        for group in Path::new(path).ancestors().map(|group| Path::new("sys/fs/cgroup").join(controllers).join(group)) {
            let files = [("pids.max", PROCESSES), ("memory.max", BYTES), ("memory.limit_in_bytes", BYTES)];
            most.extend(files.into_iter().filter_map(|(file, each)| Some(number(&text(&group.join(file)))? / each)));
        }
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_both_versions_and_of_outer_groups_count() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("proc/meminfo", "MemTotal:        2097152 kB\nMemFree: 1 kB\n"),
            ("proc/self/cgroup", "4:memory:/docker/id\n0::/slice/unit\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
            ("sys/fs/cgroup/slice/unit/pids.max", "max\n"),
            ("sys/fs/cgroup/slice/unit/memory.max", "134217728\n"),
            ("sys/fs/cgroup/slice/pids.max", "100\n"),
        ] {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        assert_eq!(within_machine(root.path()), [1_024, 256, 64, 50]);
    }
}

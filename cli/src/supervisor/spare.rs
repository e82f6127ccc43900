//! Starts and discards spares, which are a command's processes started ahead of time, and calculates how many spares
//! this machine can afford.

use std::io::PipeReader;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio_util::task::TaskTracker;

use super::decide::CommandEvent;
use super::process::{GuardKind, ProcessTree};

const PROCESSES_PER_SPARE: u64 = 2;
/// The number of files that this program keeps open for each spare.
const FILES_PER_SPARE: u64 = 6;
/// An upper estimate of a spare's memory. A statically linked build needs far less.
const BYTES_PER_SPARE: u64 = 2 << 20;
/// Spares leave at least this many processes for commands. The margin is large because a command's needs are unknown
/// and a command that can't fork fails, whereas a job without a spare only starts a few milliseconds later.
const RESERVED_PROCESSES: u64 = 1_000;
const CGROUP_LIMITS: [CgroupLimit; 3] = [
    CgroupLimit {
        limit_file: "pids.max",
        usage_file: "pids.current",
        per_spare: PROCESSES_PER_SPARE,
        reserved: RESERVED_PROCESSES,
    },
    CgroupLimit { limit_file: "memory.max", usage_file: "memory.current", per_spare: BYTES_PER_SPARE, reserved: 0 },
    CgroupLimit {
        limit_file: "memory.limit_in_bytes",
        usage_file: "memory.usage_in_bytes",
        per_spare: BYTES_PER_SPARE,
        reserved: 0,
    },
];
/// How long to wait for the processes of a discarded spare to exit.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The tasks that are starting or discarding spares.
static SPARE_TASKS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// A resource that a control group can limit.
struct CgroupLimit {
    limit_file: &'static str,
    usage_file: &'static str,
    per_spare: u64,
    /// The amount that spares must leave for commands.
    reserved: u64,
}

/// A guard, and a process that waits to become the command.
#[derive(Debug)]
pub(crate) struct SpareProcesses {
    pub(super) tree: ProcessTree,
    /// The read ends of the pipes for the command's stdout and stderr.
    pub(super) output: Option<[PipeReader; 2]>,
    /// The number of environment variables that the spare was started with. Later variables are sent when it runs.
    pub(super) variable_count: usize,
}

impl SpareProcesses {
    /// Runs `start` in its own task. If the caller stops waiting, the task finishes the start and discards the spare.
    pub(super) async fn start_in_task(
        start: impl Future<Output = anyhow::Result<Self>> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (sender, started) = tokio::sync::oneshot::channel();
        SPARE_TASKS.spawn(async move {
            if let Err(Ok(spare)) = sender.send(start.await) {
                spare.discard();
            }
        });
        started.await?
    }

    /// Whether the spare's guard has exited, for example because another process has killed it.
    pub(crate) fn is_dead(&mut self) -> bool {
        self.tree.has_guard_ended()
    }

    /// Kills the spare's processes in a task. Dropping the spare would kill them too, but needs one thread per spare.
    pub(crate) fn discard(mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let end = async move {
            self.tree.kill().await;
            let dead = async { while self.tree.next().await.is_ok_and(|event| event != CommandEvent::AllDead) {} };
            _ = tokio::time::timeout(DISCARD_TIMEOUT, dead).await;
        };
        SPARE_TASKS.spawn_on(end, &runtime);
    }

    /// Waits until no spare is being started or discarded, so that no process outlives this program.
    pub(crate) async fn all_ended() {
        SPARE_TASKS.close();
        SPARE_TASKS.wait().await;
    }
}

/// Returns how many spares may be started in addition to the `held` spares that exist. All spares together use at most
/// half of what is available under the tightest resource limit. The other half is left for commands.
pub(crate) fn room_for_spares(held: usize) -> usize {
    // The portable guard polls the clock, so hundreds of idle guards would waste CPU time.
    if GuardKind::chosen() == GuardKind::Portable {
        return 0;
    }

    let open_files = std::fs::read_dir("/proc/self/fd").map_or(u64::MAX, |files| files.count() as u64);
    let file_limit = getrlimit(Resource::Nofile).current;
    let room_for_files = file_limit.map(|limit| limit.saturating_sub(open_files) / FILES_PER_SPARE);

    let rooms = room_under_each_limit(Path::new("/"), getrlimit(Resource::Nproc).current);
    let Some(room) = rooms.into_iter().chain(room_for_files).min() else { return 0 };
    usize::try_from(room).unwrap_or(usize::MAX).saturating_sub(held) / 2
}

/// Returns how many more spares fit under each of these limits: the available memory, the user's `process_limit`, and
/// the limits of this process's control groups. `root` is the root of the file system, which tests replace.
fn room_under_each_limit(root: &Path, process_limit: Option<u64>) -> Vec<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    // A control group without a limit has `max` in its file, which yields `None` here.
    let first_number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let mut rooms = Vec::new();

    let meminfo = read("proc/meminfo".as_ref());
    if let Some(kib) = meminfo.split_once("MemAvailable:").and_then(|(_, rest)| first_number(rest)) {
        rooms.push(kib * 1_024 / BYTES_PER_SPARE);
    }

    // The process limit counts all threads of the user, including those in other containers. Only the machine's total
    // is sure to include those threads. It is the number after the slash in `0.20 0.18 0.12 1/80 11206`.
    let loadavg = read("proc/loadavg".as_ref());
    let threads = loadavg.split_once('/').and_then(|(_, rest)| first_number(rest));
    let unavailable = threads.map_or(u64::MAX, |threads| threads.saturating_add(RESERVED_PROCESSES));
    if let Some(limit) = process_limit {
        rooms.push(limit.saturating_sub(unavailable) / PROCESSES_PER_SPARE);
    }

    // Each line is `number:controllers:path`. With cgroup v2, the list of controllers is empty.
    for line in read("proc/self/cgroup".as_ref()).lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) else {
            continue;
        };
        for group in Path::new(path).ancestors() {
            let folder = Path::new("sys/fs/cgroup").join(controllers).join(group);
            for CgroupLimit { limit_file, usage_file, per_spare, reserved } in CGROUP_LIMITS {
                let Some(limit) = first_number(&read(&folder.join(limit_file))) else { continue };
                let usage = first_number(&read(&folder.join(usage_file))).unwrap_or(0);
                rooms.push(limit.saturating_sub(usage).saturating_sub(reserved) / per_spare);
            }
        }
    }
    rooms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_both_cgroup_versions_and_of_parent_groups_count() {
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
        assert_eq!(room_under_each_limit(root.path(), Some(1_100)), [1_024, 10, 192, 32, 45]);
    }
}

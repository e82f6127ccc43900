//! Processor time and memory of a process, from `/proc`.

use std::collections::HashMap;
use std::path::Path;

use anyhow::Context;
use rustix::process::Pid;

const UNEXPECTED_FORMAT: &str = "unexpected format in /proc";

/// The processor time that a process has used since its start, and the memory that the process occupies.
#[derive(Debug, Clone)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: f64,
    /// The processor seconds of each thread, by the thread's ID.
    threads: HashMap<String, f64>,
}

impl Usage {
    pub(crate) fn of(pid: Pid) -> anyhow::Result<Self> {
        let folder = Path::new("/proc").join(pid.as_raw_nonzero().to_string());
        let stat = std::fs::read_to_string(folder.join("stat"))?;
        let statm = std::fs::read_to_string(folder.join("statm"))?;

        let mut threads = HashMap::new();
        for entry in std::fs::read_dir(folder.join("task"))? {
            let entry = entry?;
            // The thread may have ended since the folder was listed.
            let Ok(stat) = std::fs::read_to_string(entry.path().join("stat")) else { continue };
            let id = entry.file_name().to_string_lossy().into_owned();
            threads.insert(id, cpu_seconds(&stat).context(UNEXPECTED_FORMAT)?);
        }

        Ok(Self {
            cpu_seconds: cpu_seconds(&stat).context(UNEXPECTED_FORMAT)?,
            resident_bytes: resident_bytes(&statm).context(UNEXPECTED_FORMAT)?,
            threads,
        })
    }

    pub(crate) fn of_harness() -> anyhow::Result<Self> {
        Self::of(rustix::process::getpid())
    }

    pub(crate) fn resident_mib(&self) -> f64 {
        self.resident_bytes / (1_024.0 * 1_024.0)
    }

    /// The most processor seconds that any one thread has used since `before`.
    pub(crate) fn busiest_thread_since(&self, before: &Self) -> f64 {
        let used = self.threads.iter().map(|(id, seconds)| seconds - before.threads.get(id).copied().unwrap_or(0.0));
        used.fold(0.0, f64::max)
    }
}

/// Parses the `stat` file of a process or a thread.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The second field is a name in parentheses. The name may contain spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();

    // `utime` and `stime` are the fields 14 and 15 of the file, and `fields` starts with field 3.
    let user_ticks: f64 = fields.get(11)?.parse().ok()?;
    let system_ticks: f64 = fields.get(12)?.parse().ok()?;
    Some((user_ticks + system_ticks) / rustix::param::clock_ticks_per_second() as f64)
}

/// Parses the `statm` file of a process.
fn resident_bytes(statm: &str) -> Option<f64> {
    let pages: f64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_despite_parentheses_in_process_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194304 100 0 0 0 150 50 0 0 20 0 9 0 100 1000 250 1";
        let ticks = 150.0 + 50.0;

        assert_eq!(cpu_seconds(stat), Some(ticks / rustix::param::clock_ticks_per_second() as f64));
        assert_eq!(cpu_seconds("7 (a) S"), None);
    }

    #[test]
    fn own_process_usage_is_measured() {
        let usage = Usage::of_harness().unwrap();

        assert!(usage.resident_bytes > 1e6, "{usage:?}");
        assert!(usage.cpu_seconds >= 0.0, "{usage:?}");
        assert!(!usage.threads.is_empty(), "{usage:?}");
    }

    #[test]
    fn busiest_thread_has_largest_cpu_time_increase() {
        let usage = |seconds_by_thread: &[(&str, f64)]| Usage {
            cpu_seconds: 0.0,
            resident_bytes: 0.0,
            threads: seconds_by_thread.iter().map(|(id, seconds)| ((*id).to_owned(), *seconds)).collect(),
        };
        let before = usage(&[("a", 9.0), ("b", 1.0)]);

        let b_is_busiest = usage(&[("a", 9.5), ("b", 3.0), ("new", 1.5)]);
        assert_eq!(b_is_busiest.busiest_thread_since(&before), 2.0);

        let only_new_thread = usage(&[("new", 2.5)]);
        assert_eq!(only_new_thread.busiest_thread_since(&before), 2.5);
    }
}

//! Whether a CPU quota may stop this program for too long.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Findings;
use crate::connect::KILL_MARGIN;
use crate::output::format_duration;

/// Both versions of cgroups have this folder.
const ROOT: &str = "/sys/fs/cgroup";

/// The CPU time that the processes of a cgroup have together in each period.
#[derive(Debug, Clone, Copy, PartialEq)]
struct CpuQuota {
    time: Duration,
    period: Duration,
}

pub(super) fn check(findings: &mut Findings) {
    let Ok(groups) = std::fs::read_to_string("/proc/self/cgroup") else { return };
    judge(quota(Path::new(ROOT), &groups), findings);
}

fn judge(quota: Option<CpuQuota>, findings: &mut Findings) {
    let Some(CpuQuota { time, period }) = quota else {
        return findings.ok("cpu", "there is no quota".to_owned());
    };
    let pause = period.saturating_sub(time);
    let text = format!("the quota is {} in each {}", format_duration(time), format_duration(period));
    if pause <= KILL_MARGIN {
        return findings.ok("cpu", text);
    }
    let why = "When it is used up, the kernel throttles this process, and a command may be killed too late.";
    let fix = "raise the quota to one CPU: CPUQuota=100% for systemd, resources.limits.cpu: 1 for Kubernetes";
    findings.problem("cpu", text, why, fix.to_owned());
}

/// The strictest quota of the cgroup and those around it.
fn quota(root: &Path, groups: &str) -> Option<CpuQuota> {
    let folders = groups.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        let controllers: Vec<_> = controllers.split(',').collect();
        // Version 2 has one hierarchy, without a name.
        let hierarchy = if controllers == [""] { Some("") } else { controllers.contains(&"cpu").then_some("cpu") };
        Some((root.join(hierarchy?), path.trim_start_matches('/').to_owned()))
    });
    let quotas = folders.flat_map(|(top, path)| {
        let around: Vec<PathBuf> = Path::new(&path).ancestors().map(|path| top.join(path)).collect();
        around.into_iter().filter_map(|folder| read(&folder))
    });
    quotas.min_by(|one, other| share(*one).total_cmp(&share(*other)))
}

fn share(quota: CpuQuota) -> f64 {
    quota.time.as_secs_f64() / quota.period.as_secs_f64()
}

/// `None` without a quota.
fn read(folder: &Path) -> Option<CpuQuota> {
    let text = |name| std::fs::read_to_string(folder.join(name)).ok();
    let both = text("cpu.max").or_else(|| Some(text("cpu.cfs_quota_us")? + &text("cpu.cfs_period_us")?))?;
    let mut micros = both.split_whitespace().map(|number| number.parse().map(Duration::from_micros).ok());
    let (time, period) = (micros.next()??, micros.next()??);
    (!period.is_zero()).then_some(CpuQuota { time, period })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strictest_quota_around_the_process_counts() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = folder.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let limit =
            |groups| quota(folder.path(), groups).map(|quota| (quota.time.as_millis(), quota.period.as_millis()));
        assert_eq!(limit("0::/a/b\n"), None);
        write("a/cpu.max", "20000 100000\n");
        write("a/b/cpu.max", "max 100000\n");
        assert_eq!(limit("0::/a/b\n"), Some((20, 100)));
        assert_eq!(limit("0::/c\n"), None);
        write("cpu/pod/cpu.cfs_quota_us", "-1\n");
        write("cpu/pod/cpu.cfs_period_us", "100000\n");
        assert_eq!(limit("4:memory:/a\n3:cpu,cpuacct:/pod\n"), None);
        write("cpu/pod/cpu.cfs_quota_us", "50000\n");
        assert_eq!(limit("4:memory:/a\n3:cpu,cpuacct:/pod\n"), Some((50, 100)));
    }

    #[test]
    fn long_pauses_are_a_problem() {
        let of =
            |time, period| Some(CpuQuota { time: Duration::from_millis(time), period: Duration::from_millis(period) });
        for (quota, code) in [(None, 0), (of(200, 100), 0), (of(50, 100), 0), (of(20, 100), 1)] {
            let mut findings = Findings::default();
            judge(quota, &mut findings);
            assert_eq!(findings.code(), code, "{quota:?}");
        }
    }
}

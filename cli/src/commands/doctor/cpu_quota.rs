//! Checks whether a cgroup's CPU quota can throttle this process for so long that it kills a command too late.

use std::path::Path;
use std::time::Duration;

use super::Findings;
use crate::connect::KILL_MARGIN;
use crate::output::format_duration;

/// The mount point of the cgroup file system, in both cgroup v1 and v2.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The CPU time that all processes of a cgroup may use together in each period.
#[derive(Debug, Clone, Copy, PartialEq)]
struct CpuQuota {
    time: Duration,
    period: Duration,
}

impl CpuQuota {
    fn cpus(self) -> f64 {
        self.time.as_secs_f64() / self.period.as_secs_f64()
    }
}

pub(super) fn check(findings: &mut Findings) {
    let Ok(cgroups) = std::fs::read_to_string("/proc/self/cgroup") else { return };
    report_quota(strictest_quota(Path::new(CGROUP_ROOT), &cgroups), findings);
}

fn report_quota(quota: Option<CpuQuota>, findings: &mut Findings) {
    let Some(CpuQuota { time, period }) = quota else {
        return findings.ok("cpu", "there is no quota".to_owned());
    };

    let throttled_time = period.saturating_sub(time);
    let text = format!("the quota is {} in each {}", format_duration(time), format_duration(period));
    if throttled_time <= KILL_MARGIN {
        return findings.ok("cpu", text);
    }

    let why = "When it is used up, the kernel throttles this process, and a command may be killed too late.";
    let fix = "raise the quota to one CPU: CPUQuota=100% for systemd, resources.limits.cpu: 1 for Kubernetes";
    findings.problem("cpu", text, why, fix.to_owned());
}

/// The strictest quota of this process's cgroup and its ancestors. `cgroups` is the content of `/proc/self/cgroup`.
fn strictest_quota(root: &Path, cgroups: &str) -> Option<CpuQuota> {
    let mut quotas = Vec::new();
    for line in cgroups.lines() {
        // Each line has the form `id:controllers:path`.
        let Some((_, rest)) = line.split_once(':') else { continue };
        let Some((controllers, path)) = rest.split_once(':') else { continue };

        // cgroup v2 has a single hierarchy, which lists no controllers.
        let hierarchy = if controllers.is_empty() {
            root.to_owned()
        } else if controllers.split(',').any(|controller| controller == "cpu") {
            root.join("cpu")
        } else {
            continue;
        };

        for cgroup in Path::new(path.trim_start_matches('/')).ancestors() {
            quotas.extend(read_quota(&hierarchy.join(cgroup)));
        }
    }
    quotas.into_iter().min_by(|one, other| one.cpus().total_cmp(&other.cpus()))
}

/// Reads the quota of the cgroup in `folder`. Returns `None` if that cgroup has no quota.
fn read_quota(folder: &Path) -> Option<CpuQuota> {
    let read = |name| std::fs::read_to_string(folder.join(name)).ok();
    // cgroup v2 has the quota and the period in one file, and v1 has a file for each.
    let numbers = match read("cpu.max") {
        Some(numbers) => numbers,
        None => read("cpu.cfs_quota_us")? + &read("cpu.cfs_period_us")?,
    };

    // An unlimited quota is "max" or "-1", and neither parses as an unsigned number.
    let mut numbers = numbers.split_whitespace();
    let time = Duration::from_micros(numbers.next()?.parse().ok()?);
    let period = Duration::from_micros(numbers.next()?.parse().ok()?);
    if period.is_zero() { None } else { Some(CpuQuota { time, period }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strictest_quota_of_cgroup_and_ancestors_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = folder.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let limit = |cgroups| {
            strictest_quota(folder.path(), cgroups).map(|quota| (quota.time.as_millis(), quota.period.as_millis()))
        };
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
    fn quota_that_throttles_longer_than_the_kill_margin_is_a_problem() {
        let of =
            |time, period| Some(CpuQuota { time: Duration::from_millis(time), period: Duration::from_millis(period) });
        for (quota, code) in [(None, 0), (of(200, 100), 0), (of(50, 100), 0), (of(20, 100), 1)] {
            let mut findings = Findings::default();
            report_quota(quota, &mut findings);
            assert_eq!(findings.exit_code(), code, "{quota:?}");
        }
    }
}

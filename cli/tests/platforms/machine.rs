//! A container that imitates a machine: systemd is its PID 1, and it has no network route to the host.
//! `scripts/machine` creates it.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{COPY_LIBRARIES, Done, Running, built_program, finish};
use rustix::process::Signal;

use crate::{repository, script, wait_until};

/// The settings in `/proc/sys` that systemd, Docker and a kubelet change if they can.
const KERNEL_SETTINGS: [&str; 12] = [
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/core_pattern",
    "kernel/hostname",
    "kernel/pid_max",
    "kernel/keys/root_maxkeys",
    "fs/file-max",
    "fs/nr_open",
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "net/ipv4/ip_forward",
    "net/unix/max_dgram_qlen",
];

/// Copies the program `$0` and the files of the tests into the machine whose PID 1 has the process id `$1`.
const COPY_FILES: &str = r#"
    files="$(mktemp -d)"; trap 'rm -r "$files"' EXIT
    mkdir -p "$files"/usr/local/bin "$files/repository"
    strip -o "$files/usr/local/bin/dynamo-elector" "$0"
    copy_libraries "$0" "$files/libraries"
    cp -r --parents packaging docs/deploy.md LICENSE-* "$files/repository"
    cp -r cli/tests/platforms/app cli/tests/platforms/scripts "$files"
    tar -C "$files" --owner=0 --group=0 --mode=go=rX -c . | nsenter --target "$1" --all tar -C / -x"#;

pub(crate) struct Machine {
    pub(crate) name: String,
    /// The process of `scripts/machine`, which removes the machine when its standard input is closed.
    launcher: Child,
    /// The process id that the machine's systemd has on the host.
    init_pid: String,
    cgroup: PathBuf,
    host_state_at_boot: Vec<String>,
}

/// The kernel settings and mounts of the host that a badly isolated [`Machine`] could change.
fn host_state() -> Vec<String> {
    let read = |file: &str| std::fs::read_to_string(Path::new("/proc").join(file)).unwrap_or_default();

    let mut state = Vec::new();
    for name in KERNEL_SETTINGS {
        state.push(format!("{name}={}", read(&format!("sys/{name}"))));
    }
    for mount in read("self/mounts").lines() {
        if ["dynamo-elector", "cgroup", "/proc/sys"].iter().any(|part| mount.contains(part)) {
            state.push(mount.to_owned());
        }
    }
    state
}

fn cgroup_root() -> PathBuf {
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET"]);
    finish(findmnt).ok().stdout.trim().into()
}

impl Machine {
    /// Boots a machine that has the program of this build, `/repository/packaging`, and the application in `/app`.
    pub(crate) fn boot(name: &str) -> Self {
        let machine = Self::boot_empty(name, Stdio::piped());

        let mut copy = Command::new("sh");
        copy.arg("-ec").arg([COPY_LIBRARIES, COPY_FILES].concat());
        copy.arg(built_program()).arg(&machine.init_pid).current_dir(repository());
        finish(copy).ok();
        machine
    }

    /// Boots a machine without `dynamo-elector` or the test files. It runs until the other end of `input` is closed.
    fn boot_empty(name: &str, input: Stdio) -> Self {
        let host_state_at_boot = host_state();

        // The launcher has its own process group, so that it survives a signal to the test's group and can clean up.
        let mut command = Command::new(script("machine"));
        command.arg(name).process_group(0).stdin(input).stdout(Stdio::piped());
        let mut launcher = command.spawn().unwrap();
        let first_line = BufReader::new(launcher.stdout.take().unwrap()).lines().next();
        let init_pid = first_line.expect("the machine did not boot").unwrap();
        let cgroup = cgroup_root().join(format!("dynamo-elector-test-{}", launcher.id()));
        assert!(cgroup.exists(), "the machine has no cgroup at {cgroup:?}");

        let machine = Self { name: name.to_owned(), launcher, init_pid, cgroup, host_state_at_boot };
        wait_until("systemd", || {
            machine.try_run("systemctl is-active dbus systemd-journald").stdout == "active\nactive\n"
        });
        machine
    }

    /// The network namespace of the machine itself.
    pub(crate) fn network(&self) -> PathBuf {
        self.network_of("1")
    }

    /// The network namespace of a process in the machine.
    pub(crate) fn network_of(&self, pid: &str) -> PathBuf {
        format!("/proc/{}/root/proc/{pid}/ns/net", self.init_pid).into()
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init_pid, "--all"]);
        command.args(["/usr/bin/env", "--ignore-environment", "--chdir=/"]);
        command.args(["HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/opt/kubernetes"]);
        command.args(["bash", "-eo", "pipefail", "-c", script]);
        command
    }

    pub(crate) fn try_run(&self, script: &str) -> Done {
        finish(self.command(script))
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let done = self.try_run(script);
        assert_eq!(done.code, 0, "{script}: {done:?}");
        done.stdout.trim().to_owned()
    }

    #[track_caller]
    pub(crate) fn write(&self, file: &str, text: &str) {
        let mut command = self.command(&format!("mkdir -p $(dirname {file}); cat >{file}"));
        let mut writer = command.stdin(Stdio::piped()).spawn().unwrap();
        writer.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();

        let status = writer.wait().unwrap();
        assert!(status.success(), "can't write {file}: {status}");
    }

    /// If the test is failing, runs a script that collects logs, and prints its output.
    pub(crate) fn print_on_failure(&self, script: &str) {
        if std::thread::panicking() {
            let done = self.try_run(script);
            println!("--- {}: {script}\n{}{}", self.name, done.stdout, done.stderr);
        }
    }
}

/// Removes the machine, and checks that it has left no trace on the host.
impl Drop for Machine {
    fn drop(&mut self) {
        // `wait` first closes the launcher's standard input.
        _ = self.launcher.wait();
        if std::thread::panicking() {
            return;
        }

        assert!(!self.cgroup.exists(), "{:?} remains", self.cgroup);
        let network = Path::new("/proc").join(&self.init_pid).join("ns/net");
        assert!(!network.exists(), "{network:?} remains");
        assert_eq!(host_state(), self.host_state_at_boot);
    }
}

#[test]
#[ignore = "needs .ci/platforms"]
fn machine_has_no_way_out_and_ends_with_a_killed_test() {
    // `sleep` stands in for a test: it holds the other end of the launcher's standard input.
    let mut sleep = Command::new("sleep");
    sleep.arg("600").stdout(Stdio::piped());
    let mut test = Running::start(sleep);
    let machine = Machine::boot_empty("alone", test.0.stdout.take().unwrap().into());

    let links_and_routes = machine.run("ip -o link show up | cut -d ' ' -f 2; ip route");
    assert_eq!(links_and_routes, "lo:");
    machine.run("test ! -w /proc/sys/kernel/panic");
    machine.run("test ! -w /sys/kernel");
    machine.run("test ! -e /run/docker.sock");

    test.signal(Signal::KILL);
    wait_until("the removal of the machine's cgroup", || !machine.cgroup.exists());
}

#[test]
#[ignore = "needs .ci/platforms"]
fn name_without_an_address_is_blamed_on_dns() {
    let machine = Machine::boot("alone");
    let keys = "AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_REGION=eu-west-1";

    let status = machine.try_run(&format!("{keys} dynamo-elector --endpoint-url http://table.invalid status e"));

    assert_contains(status.ends_with(2).stderr, "DNS has no address");
}

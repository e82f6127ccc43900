//! A machine with systemd as its PID 1, in namespaces without a way out. `scripts/machine` makes it.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dynamo_elector_rig::cli::{Done, Running, built_program, finish};
use rustix::process::Signal;

use crate::{repository, script, wait_until};

pub(crate) struct Machine {
    pub(crate) name: String,
    keeper: Child,
    /// The process id of its systemd.
    init: String,
    cgroup: PathBuf,
    host: Vec<String>,
}

/// What systemd, Docker and a kubelet change where they can.
fn state_of_host() -> Vec<String> {
    let settings = "kernel/panic kernel/panic_on_oops kernel/core_pattern kernel/hostname kernel/pid_max \
        kernel/keys/root_maxkeys fs/file-max fs/nr_open vm/overcommit_memory vm/panic_on_oom net/ipv4/ip_forward \
        net/unix/max_dgram_qlen";
    let read = |file: &str| std::fs::read_to_string(Path::new("/proc").join(file)).unwrap_or_default();
    let settings = settings.split(' ').map(|name| format!("{name}={}", read(&format!("sys/{name}"))));
    let is_of_a_machine = |mount: &&str| ["dynamo-elector", "cgroup", "/proc/sys"].iter().any(|it| mount.contains(it));
    settings.chain(read("self/mounts").lines().filter(is_of_a_machine).map(str::to_owned)).collect()
}

impl Machine {
    /// It has the program of this build, `/repository/packaging`, and the application in `/app`.
    pub(crate) fn boot(name: &str) -> Self {
        let machine = Self::boot_until(name, Stdio::piped());
        let files = r#"
            files="$(mktemp -d)"; trap 'rm -r "$files"' EXIT
            mkdir -p "$files"/usr/local/bin "$files/repository" "$files/libraries"
            strip -o "$files/usr/local/bin/dynamo-elector" "$0"
            ldd "$0" | grep -o '/[^ ]*' | xargs cp --dereference --parents -t "$files/libraries"
            cp -r --parents packaging docs/deploy.md LICENSE-* "$files/repository"
            cp -r cli/tests/platforms/app cli/tests/platforms/scripts "$files"
            tar -C "$files" --owner=0 --group=0 --mode=go=rX -c . | nsenter --target "$1" --all tar -C / -x"#;
        let mut copy = Command::new("sh");
        copy.args(["-ec", files]).arg(built_program()).arg(&machine.init).current_dir(repository());
        finish(copy).ok();
        machine
    }

    /// It lasts until `input` ends.
    fn boot_until(name: &str, input: Stdio) -> Self {
        let host = state_of_host();
        let mut keeper = Command::new(script("machine"));
        // A signal for the test's group must not reach what cleans up after it.
        let mut keeper = keeper.arg(name).process_group(0).stdin(input).stdout(Stdio::piped()).spawn().unwrap();
        let init = BufReader::new(keeper.stdout.take().unwrap()).lines().next().expect("the machine boots").unwrap();
        let mut find = Command::new("findmnt");
        find.args(["--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET"]);
        let cgroup = Path::new(finish(find).ok().stdout.trim()).join(format!("dynamo-elector-test-{}", keeper.id()));
        assert!(cgroup.exists());
        let machine = Self { name: name.to_owned(), keeper, init, cgroup, host };
        wait_until("systemd", || {
            machine.try_run("systemctl is-active dbus systemd-journald").stdout == "active\nactive\n"
        });
        machine
    }

    /// The network of a process of this machine.
    pub(crate) fn network(&self, pid: &str) -> PathBuf {
        format!("/proc/{}/root/proc/{pid}/ns/net", self.init).into()
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &self.init,
            "--all",
            "/usr/bin/env",
            "--ignore-environment",
            "--chdir=/",
            "HOME=/root",
        ]);
        command.args([
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/opt/kubernetes",
            "bash",
            "-eo",
            "pipefail",
            "-c",
            script,
        ]);
        command
    }

    pub(crate) fn try_run(&self, script: &str) -> Done {
        finish(self.command(script))
    }

    /// Runs a script that must succeed, and returns what it has printed.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let done = self.try_run(script);
        assert_eq!(done.code, 0, "{script}: {done:?}");
        done.stdout.trim().to_owned()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        let mut writer = self.command(&format!("mkdir -p $(dirname {file}); cat >{file}"));
        let mut writer = writer.stdin(Stdio::piped()).spawn().unwrap();
        writer.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert!(writer.wait().unwrap().success());
    }

    /// After a failure, prints what this script does.
    pub(crate) fn explain(&self, script: &str) {
        if std::thread::panicking() {
            let done = self.try_run(script);
            println!("--- {}: {script}\n{}{}", self.name, done.stdout, done.stderr);
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // It closes the keeper's input first.
        _ = self.keeper.wait();
        if !std::thread::panicking() {
            assert!(!self.cgroup.exists(), "{:?} remains", self.cgroup);
            let network = Path::new("/proc").join(&self.init).join("ns/net");
            assert!(!network.exists(), "{network:?} remains");
            assert_eq!(state_of_host(), self.host);
        }
    }
}

#[test]
#[ignore = "needs .ci/platforms"]
fn machine_has_no_way_out_and_ends_with_a_killed_test() {
    let mut test = Command::new("sleep");
    test.arg("600").stdout(Stdio::piped());
    let mut test = Running::start(test);
    let machine = Machine::boot_until("alone", test.0.stdout.take().unwrap().into());
    assert_eq!(machine.run("ip -o link show up | cut -d ' ' -f 2; ip route"), "lo:");
    machine.run("test ! -w /proc/sys/kernel/panic -a ! -w /sys/kernel -a ! -e /run/docker.sock");
    test.signal(Signal::KILL);
    wait_until("the end of its cgroup", || !machine.cgroup.exists());
}

#[test]
#[ignore = "needs .ci/platforms"]
fn name_without_an_address_is_blamed_on_dns() {
    let keys = "AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_REGION=eu-west-1";
    let status = format!("{keys} dynamo-elector --endpoint-url http://table.invalid status e");
    let done = Machine::boot("alone").try_run(&status).ends_with(2);
    assert!(done.stderr.contains("DNS has no address"), "{done:?}");
}

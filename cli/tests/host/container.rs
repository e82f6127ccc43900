//! The program as a container runs it: as PID 1 of a PID namespace, and without root.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use dynamo_elector_rig::cli::{
    Arguments, COPY_LIBRARIES, Place, Running, TIMING, children, exit, wait_for, wait_until, without_root,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::run_script;

/// Which files a container has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Root {
    /// All files of the host.
    Host,
    /// Only the program, its libraries and `/proc`.
    Empty,
    /// The files of `Empty`, and `/bin/busybox`. There is no `/bin/sh`.
    Busybox,
}

pub(crate) struct Image {
    pub(crate) place: Place,
    root: Root,
}

/// A running container. Its processes die when the process `unshare` does.
pub(crate) struct Container {
    unshare: Running,
}

impl Image {
    pub(crate) fn new(root: Root) -> Self {
        let image = Self { place: Place::new(), root };
        image.place.install();
        if root != Root::Host {
            image.build(&format!("{COPY_LIBRARIES} mkdir proc bin && copy_libraries program ."));
        }
        if root == Root::Busybox {
            image.build("cp /bin/busybox bin");
        }
        image
    }

    /// Runs a shell script on the host, in the folder that has the image's files.
    #[track_caller]
    pub(crate) fn build(&self, script: &str) {
        run_script(&self.place, script);
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(without_root()[0]);
        command.args(&without_root()[1..]);
        command.args(["unshare", "--map-current-user", "--pid", "--kill-child", "--mount-proc"]);
        if self.root != Root::Host {
            command.arg("--root=.");
        }
        command.arg("./program").args(arguments).current_dir(self.place.path()).stdin(Stdio::null());

        command.env_clear().env("HOME", self.place.path());
        command.env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/bin").env("DYNAMO_ELECTOR_TIMING", TIMING);
        command.env("AWS_EC2_METADATA_DISABLED", "true").env("npm_config_update_notifier", "false");
        command
    }

    pub(crate) fn start(&self, arguments: &[&str]) -> Container {
        let command = self.command(&[&["--embedded", "locks.db"], arguments].concat());
        Container { unshare: self.place.logged(command) }
    }
}

impl Container {
    /// The id that the container's PID 1 has on the host.
    pub(crate) fn pid(&self) -> Pid {
        wait_for("the first process", || children(self.unshare.pid()).first().copied())
    }

    /// Waits for the end of the container, and returns its exit status.
    pub(crate) fn code(mut self) -> i32 {
        self.unshare.code()
    }

    /// Sends a signal to PID 1, and returns the container's exit status.
    pub(crate) fn stop(self, signal: Signal) -> i32 {
        kill_process(self.pid(), signal).unwrap();
        self.code()
    }
}

/// The signal arrives while the program still waits for its credentials.
#[test]
fn signal_during_start_is_not_lost() {
    let image = Image::new(Root::Host);
    image.place.write("config", "[default]\nregion = local\ncredential_process = echo >> loading && sleep 100\n");
    let silent_table = TcpListener::bind("127.0.0.1:0").unwrap();

    for (verb, signal, exit_status) in [
        ("run --name e -- true", Signal::TERM, exit::BY_SIGTERM),
        ("lock e -- true", Signal::QUIT, exit::BY_SIGQUIT),
        ("serve --name e --listen 127.0.0.1:0", Signal::INT, 0),
        ("ui --listen 127.0.0.1:0", Signal::TERM, exit::BY_SIGTERM),
    ] {
        image.build("rm -f loading");
        let line = format!("--endpoint-url http://{} {verb}", silent_table.local_addr().unwrap());
        let mut command = image.command(&line.words());
        command.env("AWS_CONFIG_FILE", "config");
        let container = Container { unshare: image.place.logged(command) };
        image.place.wait_for_line("loading", "");

        assert_eq!(container.stop(signal), exit_status, "{verb}");
    }
}

/// A container image can choose its stop signal: HAProxy's image uses SIGUSR1, and systemd's uses a real-time signal.
#[test]
fn stop_signal_of_image_stops_in_order() {
    let image = Image::new(Root::Host);
    let script = "trap 'exit 7' USR1; echo ready; while :; do sleep 0.01; done";

    for signal in ["USR1", "RTMIN+3"] {
        let container = image.start(&["run", "--name", "e", "--stop-signal", "USR1", "--", "sh", "-c", script]);
        image.place.wait_for_line("output", "ready");

        run_script(&image.place, &format!("kill -s {signal} {}", container.pid()));

        assert_eq!(container.code(), 7, "{signal}");
        assert_eq!(image.place.state("e"), "released", "{signal}");
    }
}

/// A health probe enters the container from outside, as `docker exec` does. It exits before its child processes, so PID
/// 1 must reap them.
#[test]
fn orphans_of_probes_are_reaped() {
    let image = Image::new(Root::Host);
    let probe = "sh -c 'for i in 1 2 3; do sleep 0.1 & setsid sleep 0.1 & done'";

    for (verb, guards) in [("run --name a -- sleep 100", 1), ("serve --name b --listen 127.0.0.1:0", 0)] {
        let container = image.start(&verb.words());
        image.place.wait_for_line("output", "leading, token");

        let enter = format!("{} nsenter -t {} -U -p --preserve-credentials", without_root().join(" "), container.pid());
        run_script(&image.place, &format!("{enter} {probe}"));

        wait_until("no zombies", || children(container.pid()).len() == guards);
    }
}

#[test]
fn hooks_are_refused_without_any_shell() {
    let image = Image::new(Root::Empty);
    let run = |options: &str| {
        let line = format!("run --name e --on-success exit {options} -- /program --version");
        image.start(&line.words()).code()
    };

    for hook in ["--on-lost", "--on-elected", "--check"] {
        assert_eq!(run(&format!("{hook} true")), exit::OWN_ERROR, "{hook}");
        image.place.wait_for_line("output", &format!("{hook}: it needs a shell"));
    }
    assert_eq!(image.place.state("e"), "absent");

    assert_eq!(run(""), 0, "the command itself needs no shell");
}

#[test]
fn hooks_work_with_busybox_alone() {
    let image = Image::new(Root::Busybox);
    let mut arguments = vec!["run", "--name", "e", "--on-success", "exit", "--restart", "never"];
    arguments.extend(["--on-elected", "echo elected >> log", "--on-lost", "echo lost >> log"]);
    arguments.extend(["--", "busybox", "true"]);

    assert_eq!(image.start(&arguments).code(), 0);
    assert_eq!(image.place.lines("log"), ["elected", "lost"]);
}

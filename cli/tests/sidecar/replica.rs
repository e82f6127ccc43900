//! A process of the command, on a database file that its peers share.

use std::fs::File;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::process::Signal;

use crate::client::Server;
use crate::program::{Running, program, wait_for};

pub(crate) struct Replica {
    process: Running,
    pub(crate) server: Server,
}

impl Replica {
    /// Serves on the Unix socket `{name}.sock`.
    pub(crate) fn serve(directory: &Path, name: &str, arguments: &[&str]) -> Self {
        let socket = directory.join(format!("{name}.sock"));
        let address = format!("unix:{}", socket.display());
        let replica = Self {
            process: start(directory, name, &[&["serve", "--listen", &address], arguments].concat()),
            server: Server::Unix(socket),
        };
        replica.ready()
    }

    /// Runs a command, and serves on a port that the system chooses.
    pub(crate) fn with_port(directory: &Path, name: &str, arguments: &[&str]) -> Self {
        let process = start(directory, name, arguments);
        let address = wait_for("the address of the server", || {
            let log = std::fs::read_to_string(directory.join(format!("{name}.log"))).unwrap();
            let (_, address) = log.split_once("HTTP on http://")?;
            Some(address.split_once('\n')?.0.replace("[::]", "127.0.0.1"))
        });
        Self { process, server: Server::Tcp(address) }.ready()
    }

    fn ready(self) -> Self {
        wait_for("ready", || self.server.send("GET /readyz", "").ok().filter(|response| response.status == 200));
        self
    }

    pub(crate) fn wait_for_status(&self, path: &str, status: u16) {
        wait_for(&format!("{path} is {status}"), || (self.server.get(path).status == status).then_some(()));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits for its end.
    pub(crate) fn ended(&mut self) -> ExitStatus {
        wait_for("the end of the process", || self.process.0.try_wait().unwrap())
    }
}

fn start(directory: &Path, name: &str, arguments: &[&str]) -> Running {
    let mut command = program();
    command.arg("--embedded").arg(directory.join("locks.db")).args(["--timing", "aggressive", "--owner", name]);
    let log = File::options().create(true).append(true).open(directory.join(format!("{name}.log"))).unwrap();
    command.args(arguments).stdout(Stdio::null()).stderr(log);
    Running::start(command)
}

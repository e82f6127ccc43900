//! Processes with an HTTP server.

use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::process::Stdio;

use super::http::{Response, Server};
use super::place::Place;
use super::process::{Running, wait_until};

/// A [`Running`] process, and the address of its HTTP server.
pub struct Serving {
    process: Running,
    pub server: Server,
}

impl Place {
    /// Starts `serve` as `owner`, on the Unix socket `{owner}.sock`, and waits until the server is ready.
    pub fn serve(&self, owner: &str, arguments: &[&str]) -> Serving {
        let socket = self.path().join(format!("{owner}.sock"));
        let address = format!("unix:{}", socket.display());
        let process = self.start_as(owner, &[&["serve", "--listen", &address], arguments].concat());
        Serving::when_ready(process, Server::Unix(socket))
    }

    /// Starts any subcommand as `owner`, and waits until its server is ready. `arguments` must make the process listen
    /// on a TCP port, which the system may choose.
    pub fn serve_on_port(&self, owner: &str, arguments: &[&str]) -> Serving {
        let Serving { process, server } = self.serve_on_port_unready(owner, arguments);
        Serving::when_ready(process, server)
    }

    /// Like [`serve_on_port`](Self::serve_on_port), but returns as soon as the process listens.
    pub fn serve_on_port_unready(&self, owner: &str, arguments: &[&str]) -> Serving {
        let process = self.start_as(owner, arguments);

        let line = self.wait_for_line(&format!("{owner}.log"), "HTTP on http://");
        let (_, address) = line.split_once("HTTP on http://").unwrap();
        Serving { process, server: Server::Tcp(address.replace("[::]", "127.0.0.1")) }
    }

    /// Starts the program as `owner`, and appends the program's stderr to `{owner}.log`.
    fn start_as(&self, owner: &str, arguments: &[&str]) -> Running {
        let log = File::options().create(true).append(true).open(self.path().join(format!("{owner}.log"))).unwrap();
        let mut command = self.command(&["--owner", owner]);
        command.args(arguments).stdout(Stdio::null()).stderr(log);
        Running::start(command)
    }
}

impl Serving {
    /// Waits until the server is ready, or until a failing `--check` is the only reason why the server is not ready.
    fn when_ready(process: Running, server: Server) -> Self {
        let is_ready =
            |response: Response| response.status == 200 || response.body.contains(r#"["--check does not pass"]"#);
        wait_until("the server's readiness", || server.send("GET /readyz", "").is_ok_and(is_ready));
        Self { process, server }
    }

    #[track_caller]
    pub fn wait_for_status(&self, path: &str, status: u16) {
        wait_until(&format!("status {status} of {path}"), || self.server.get(path).status == status);
    }
}

impl Deref for Serving {
    type Target = Running;

    fn deref(&self) -> &Running {
        &self.process
    }
}

impl DerefMut for Serving {
    fn deref_mut(&mut self) -> &mut Running {
        &mut self.process
    }
}

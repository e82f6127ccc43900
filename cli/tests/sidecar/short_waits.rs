//! A request with a timeout, however short, acquires every lock that a request without waiting (`--try`) would acquire.

use std::process::Command;
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::{self, Place, finish, program};
use dynamo_elector_rig::server::{Faults, Server};

use crate::support::{put_lock_of_dead_holder, wait_until_ready};

const ONE_WAY_DELAY: Duration = Duration::from_millis(100);
/// With the simulated latency, these timeouts expire during the read of the lock's record, during the write that claims
/// the lock, or after both.
const WAITS_MS: [u32; 7] = [0, 1, 50, 150, 250, 350, 700];

/// A table behind a slow network.
struct DistantTable {
    server: Server,
    place: Place,
}

impl DistantTable {
    fn start() -> Self {
        let place = Place::with_table();
        let server = Server::of(&Embedded::open(place.file()).unwrap());
        server.set_faults(Faults { request_delay: ONE_WAY_DELAY, response_delay: ONE_WAY_DELAY, ..Faults::default() });
        Self { server, place }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = program();
        command.args(["--endpoint-url", &self.server.url()]).args(line.split_whitespace());
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "x"), ("AWS_SECRET_ACCESS_KEY", "x")]);
        command.env("NO_PROXY", "127.0.0.1").current_dir(self.place.path());
        command
    }

    /// For each timeout in [`WAITS_MS`], calls `take_and_release` three times: for a lock without a record, for a
    /// released lock, and for a lock whose holder is dead. The timeouts are tested concurrently.
    fn for_each_lock(&self, take_and_release: &(impl Fn(&str, u32) + Sync)) {
        std::thread::scope(|scope| {
            for wait_ms in WAITS_MS {
                let free = format!("free-{wait_ms}");
                let dead = format!("dead-{wait_ms}");
                put_lock_of_dead_holder(&self.place, &dead, "2s");
                scope.spawn(move || {
                    for name in [&free, &free, &dead] {
                        take_and_release(name, wait_ms);
                    }
                });
            }
        });
    }
}

#[test]
fn short_wait_of_a_client_gets_a_free_or_dead_lock() {
    let table = DistantTable::start();
    let _sidecar = table.place.logged(table.command("serve --for-clients * --listen unix:s"));
    let server = cli::Server::Unix(table.place.path().join("s"));
    wait_until_ready(&server);

    table.for_each_lock(&|name, wait_ms| {
        let granted = server.post(&format!("/v1/locks?name={name}&wait={wait_ms}ms"));
        assert_eq!(granted.status, 201, "{name}: {granted:?}");
        server.send(&format!("DELETE {}", granted.header("location").unwrap()), "").unwrap();
    });
}

#[test]
fn short_wait_of_the_command_line_gets_a_free_or_dead_lock() {
    let table = DistantTable::start();

    table.for_each_lock(&|name, wait_ms| {
        finish(table.command(&format!("lock {name} --wait {wait_ms}ms -- true"))).ok();
    });
}

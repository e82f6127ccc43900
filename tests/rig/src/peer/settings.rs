//! The settings of a lock client that runs in a child process (a *peer*), and the environment variables that carry
//! them.

use std::process::Command;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Settings {
    pub endpoint: String,
    pub table: String,
    pub owner: String,
    pub lease: Duration,
    /// The heartbeat interval. With zero, the client sends no heartbeats in the background.
    pub heartbeat: Duration,
    /// How often the client polls a lock that it waits for. `None` for the client's default.
    pub poll: Option<Duration>,
    /// The timeout of one attempt of a request. `None` for the default of the client's SDK.
    pub attempt_timeout: Option<Duration>,
    /// The pause between two checks of which locks the client holds.
    pub check_interval: Duration,
}

impl Settings {
    pub const CHECK_INTERVAL: Duration = Duration::from_millis(5);

    /// Reads the variables that [`Self::export`] has set. The peer's process calls this function.
    pub fn from_env() -> Self {
        let text = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
        let millis = |name: &str| match text(name).parse() {
            Ok(number) => Duration::from_millis(number),
            Err(error) => panic!("{name} is not a number of milliseconds: {error}"),
        };
        let optional = |name: &str| std::env::var_os(name).map(|_| millis(name));

        Self {
            endpoint: text("PEER_ENDPOINT"),
            table: text("PEER_TABLE"),
            owner: text("PEER_OWNER"),
            lease: millis("PEER_LEASE_MS"),
            heartbeat: millis("PEER_HEARTBEAT_MS"),
            poll: optional("PEER_POLL_MS"),
            attempt_timeout: optional("PEER_ATTEMPT_TIMEOUT_MS"),
            check_interval: optional("PEER_CHECK_MS").unwrap_or(Self::CHECK_INTERVAL),
        }
    }

    pub fn export(&self, command: &mut Command) {
        command.env("PEER_ENDPOINT", &self.endpoint).env("PEER_TABLE", &self.table).env("PEER_OWNER", &self.owner);

        let times = [
            ("PEER_LEASE_MS", Some(self.lease)),
            ("PEER_HEARTBEAT_MS", Some(self.heartbeat)),
            // The poll interval has two names: `benches/comparison` uses `PEER_POLL_MS`, and `tests/interop` uses
            // `PEER_REFRESH_MS`.
            ("PEER_POLL_MS", self.poll),
            ("PEER_REFRESH_MS", self.poll),
            ("PEER_ATTEMPT_TIMEOUT_MS", self.attempt_timeout),
            ("PEER_CHECK_MS", Some(self.check_interval)),
        ];
        for (name, time) in times {
            if let Some(time) = time {
                command.env(name, time.as_millis().to_string());
            }
        }
    }
}

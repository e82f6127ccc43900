//! A DynamoDB engine in this process, which the SDK reaches as an HTTP client, without a server.

mod connector;
mod engine;
#[cfg(feature = "test-util")]
mod faults;
mod file;
mod unfinished_table;
mod write_lock;

use std::path::Path;

use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region, StalledStreamProtectionConfig};

use crate::error::Error;
use connector::Connector;
use engine::Engine;
#[cfg(feature = "test-util")]
pub use faults::{Call, Fault, Faults};

/// A DynamoDB engine in this process, in memory or on a file that several processes share.
///
/// It is for tests, and for services on one machine. The file is an SQLite database: a process that is frozen while it
/// writes blocks the writes of all others until it resumes or is killed. Leaders then step down in time, as in any
/// other outage of the store.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let engine = dynamo_elector::Embedded::in_memory()?;
/// let tables = engine.client().list_tables().send().await?;
/// assert!(tables.table_names().is_empty());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Embedded {
    engine: Engine,
}

impl Embedded {
    /// Starts an engine in memory. A request takes about 0.1 ms, on the thread of its caller.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if it can't be started.
    pub fn in_memory() -> Result<Self, Error> {
        Ok(Self { engine: Engine::in_memory()? })
    }

    /// Opens or creates a database file. The engine has its own thread, so a file that a frozen process has locked
    /// blocks only that thread.
    ///
    /// A process may open the file several times, also through symlinks. SQLite keeps the latest writes in `FILE-wal`
    /// and `FILE-shm` in the same directory, so processes must share the whole directory, on a local file system. Don't
    /// open these files in any other way in this process: closing them drops SQLite's locks.
    ///
    /// Writes run one at a time, and each waits until the disk has stored it. So a disk that other work keeps busy
    /// delays heartbeats, and can cost a process with many locks its leases.
    ///
    /// On Unix:
    ///
    /// - only the owner can read a new file;
    /// - the engine refuses every request once one of the three files was deleted or replaced, because other processes
    ///   would elect leaders without it. A leader then steps down at its deadline, as in any other outage.
    ///
    /// On other systems the engine detects neither a deleted or replaced file nor a hard link.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) for what would not exclude other processes: an
    ///   empty path, `:memory:`, a URI with options, or a file with a second hard link.
    /// - [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if it can't be opened, or is in use with another
    ///   `FILE-wal` or `FILE-shm`.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(Self { engine: Engine::open(path.as_ref())? })
    }

    /// Returns an SDK client of this engine.
    pub fn client(&self) -> aws_sdk_dynamodb::Client {
        self.connect(Connector::new(self.engine.clone()))
    }

    /// Returns an SDK client of this engine that injects `faults` into its requests.
    #[cfg(feature = "test-util")]
    pub fn client_with_faults(&self, faults: &Faults) -> aws_sdk_dynamodb::Client {
        self.connect(Connector::with_faults(self.engine.clone(), faults.clone()))
    }

    /// Handles one request of the DynamoDB protocol, and returns the status and the body of its response. Use it to put
    /// a server around the engine.
    ///
    /// # Cancel safety
    ///
    /// A request whose future is dropped may have been applied, or may still be.
    pub async fn dispatch(&self, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let operation = target.rsplit('.').next().unwrap_or(target).to_owned();
        let response = self.engine.respond(operation, body).await;
        (response.status, response.body)
    }

    fn connect(&self, connector: Connector) -> aws_sdk_dynamodb::Client {
        let config = aws_sdk_dynamodb::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::from_static("local"))
            .endpoint_url("http://embedded.invalid")
            .credentials_provider(Credentials::new("embedded", "embedded", None, None, "embedded"))
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .http_client(connector)
            .build();
        aws_sdk_dynamodb::Client::from_conf(config)
    }
}

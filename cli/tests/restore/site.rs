//! A folder with its own store, and the shell of an operator who works there.

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Done, Place, Running, built_program, copy_environment, finish, program};

use crate::page::block;

/// The timeout of a wait, which may include a lease and a poll for operators' requests on a busy host.
const PATIENCE: Duration = Duration::from_secs(120);

/// A time zone that has summer time on every day of the year. During summer time, jq 1.6 reads a UTC time an hour late.
const ALWAYS_SUMMER_TIME: &str = "STD0DST,0/0,J365/25";

/// The folder with `aws` and `ministack`.
static TOOLS: LazyLock<PathBuf> = LazyLock::new(|| {
    let mut tool = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/tool"));
    tool.arg("aws");
    Path::new(finish(tool).ok().stdout.trim()).parent().unwrap().to_owned()
});

/// Keeps the variables that the page sets from one paste to the next, as an open terminal does.
const KEEP_VARIABLES: &str = r"
    touch variables
    . ./variables
    trap 'declare -p ${!DYNAMO_ELECTOR_@} BACKUP STOPPED TIME > variables 2> /dev/null || true' EXIT
";

pub(crate) struct Site {
    pub(crate) place: Place,
    /// The variables that select the store.
    store: Vec<(&'static str, String)>,
    _ministack: Option<Running>,
}

impl Site {
    /// Starts MiniStack, and creates the table `locks`.
    pub(crate) fn on_ministack() -> Self {
        let place = Place::without_table();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();

        let mut ministack = Command::new(TOOLS.join("ministack"));
        ministack.env("BIND_HOST", "127.0.0.1").env("GATEWAY_PORT", address.port().to_string());
        ministack.env("SERVICES", "dynamodb").current_dir(place.path());
        let log = File::create(place.path().join("ministack.log")).unwrap();
        ministack.stdout(log.try_clone().unwrap()).stderr(log);
        let ministack = Running::start(ministack);
        wait_until("MiniStack", || TcpStream::connect(address).is_ok());

        let store = vec![
            ("AWS_ENDPOINT_URL", format!("http://{address}")),
            ("AWS_DEFAULT_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", "test".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "test".to_owned()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        let site = Self { place, store, _ministack: Some(ministack) };

        // MiniStack loads its DynamoDB at the first request. The AWS CLI waits longer for that than dynamo-elector.
        site.paste("aws dynamodb list-tables").ok();
        site.paste("dynamo-elector table create").ok();
        site
    }

    pub(crate) fn with_embedded_file() -> Self {
        let store = vec![("DYNAMO_ELECTOR_EMBEDDED", "locks.db".to_owned())];
        Self { place: Place::with_table(), store, _ministack: None }
    }

    fn shell(&self, script: &str) -> Command {
        let program_folder = built_program().parent().unwrap().to_owned();
        let path = format!("{}:{}:{}", program_folder.display(), TOOLS.display(), std::env::var("PATH").unwrap());

        let mut shell = Command::new("bash");
        copy_environment(&program(), &mut shell);
        shell.envs(self.store.clone()).env("PATH", path).current_dir(self.place.path());
        shell.env("TZ", ALWAYS_SUMMER_TIME);
        shell.args(["-e", "-c", script]);
        shell
    }

    /// Runs commands in the operator's shell, up to the first that fails.
    pub(crate) fn paste(&self, commands: &str) -> Done {
        finish(self.shell(&format!("{KEEP_VARIABLES}\n{commands}")))
    }

    /// Starts a process on the table that the operator has chosen last. Its output goes to the file `output`.
    pub(crate) fn start(&self, command: &str) -> Running {
        Running::start(self.shell(&format!(". ./variables\nexec {command} >> output 2>&1 < /dev/null")))
    }

    /// Follows the section "Restore a backup".
    pub(crate) fn restore_backup(&self) {
        self.paste(&block("restore-table-from-backup")).ok();
        self.paste(&block("wait table-exists")).ok();
    }
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "still waiting for {what} after {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(300));
    }
}

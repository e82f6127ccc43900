//! The SDK's own credentials providers, with local servers, files and processes as sources. Sources are slow, fail,
//! hang, return credentials that expire soon, or have them revoked. All combinations run concurrently, each with its
//! own election.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use aws_config::credential_process::CredentialProcessProvider;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_credential_types::provider::ProvideCredentials;
use aws_sdk_dynamodb::Client;
use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;
use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Service, Timing, Transition, WorkResult};
use dynamo_elector_rig::clock::{instant, wall_clock};
use dynamo_elector_rig::sdk::config;
use dynamo_elector_rig::server::{Request, Response, Server};
use futures::StreamExt;
use futures::future::{FutureExt, join_all};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::support::{reserve_machine, subprocess, successful_output};

/// The first access key issued in [`Mode::Revoked`]. The mock DynamoDB refuses this key after [`MockAws::revoke`].
const REVOKED_KEY: &str = "REVOKED0";
/// How long the creation of the table may take, and then how long the election may take.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The variables that tell a child process which provider to use, where the mock is, and for how long to lead.
const PROVIDER_VARIABLE: &str = "CREDENTIALS_PROVIDER";
const URL_VARIABLE: &str = "CREDENTIALS_URL";
const LEAD_MILLIS_VARIABLE: &str = "CREDENTIALS_LEAD_MILLIS";

/// What a source of credentials does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Each load of the credentials takes longer than the timeout of a DynamoDB request.
    Slow,
    /// The first two loads fail, and every second load after them.
    Fail,
    /// Every second load hangs.
    Hang,
    /// Credentials are valid for three seconds.
    Expire,
    /// The first credentials are revoked about three seconds into the test.
    Revoked,
}

#[derive(Clone, Copy)]
struct Settings {
    /// How long each leader must keep its term after the time at which [`Mode::Revoked`] revokes the credentials.
    lead_for: Duration,
    /// How long the credentials of a slow, failing or hanging source are valid.
    lifetime: Duration,
}

impl Settings {
    fn lifetime_in(self, mode: Mode) -> Duration {
        match mode {
            Mode::Slow | Mode::Fail | Mode::Hang => self.lifetime,
            Mode::Expire => Duration::from_secs(3),
            Mode::Revoked => Duration::from_secs(3_600),
        }
    }
}

/// One server that mocks DynamoDB, the ECS credentials endpoint and the EC2 instance metadata service.
#[derive(Clone)]
struct MockAws {
    server: Arc<Server>,
    state: Arc<MockState>,
}

struct MockState {
    mode: Mode,
    lifetime: Duration,
    loads: AtomicU32,
    is_revoked: AtomicBool,
    engine: Embedded,
}

impl MockAws {
    fn start(mode: Mode, settings: Settings) -> Self {
        let state = Arc::new(MockState {
            mode,
            lifetime: settings.lifetime_in(mode),
            loads: AtomicU32::new(0),
            is_revoked: AtomicBool::new(false),
            engine: Embedded::in_memory().unwrap(),
        });
        let served = Arc::clone(&state);
        let server = Server::with_handler(move |request| Arc::clone(&served).respond(request));
        Self { server: Arc::new(server), state }
    }

    /// How often a provider has asked the server for credentials.
    fn loads(&self) -> u32 {
        self.state.loads.load(Ordering::SeqCst)
    }

    fn revoke(&self) {
        self.state.is_revoked.store(true, Ordering::SeqCst);
    }
}

impl MockState {
    async fn respond(self: Arc<Self>, request: Request) -> Response {
        if self.mode == Mode::Slow && request.path != "/" {
            // The delay stays below the SDK's timeout of one second for each of its three requests to the metadata
            // service.
            sleep(Duration::from_millis(700)).await;
        }

        let response = match request.path.as_str() {
            "/latest/api/token" => Response::new(200, "token"),
            "/latest/meta-data/iam/security-credentials/" => Response::new(200, "role"),
            "/" => self.respond_as_dynamodb(request).await,
            _ => self.respond_with_credentials().await,
        };
        response.with_header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
    }

    async fn respond_as_dynamodb(&self, request: Request) -> Response {
        let uses_revoked_key = request.header("authorization").is_some_and(|header| header.contains(REVOKED_KEY));
        if uses_revoked_key && self.is_revoked.load(Ordering::SeqCst) {
            let error = json!({
                "__type": "com.amazonaws.dynamodb.v20120810#ExpiredTokenException",
                "message": "The session has ended",
            });
            return Response::new(400, error.to_string());
        }
        request.dispatch(self.engine.clone()).await
    }

    async fn respond_with_credentials(&self) -> Response {
        let load = self.loads.fetch_add(1, Ordering::SeqCst);
        match self.mode {
            Mode::Fail if load < 2 || load % 2 == 1 => return Response::new(500, "{}"),
            Mode::Hang if load % 2 == 1 => sleep(Duration::from_secs(180)).await,
            _ => {}
        }

        let key = if self.mode == Mode::Revoked && load == 0 { REVOKED_KEY.to_owned() } else { format!("AKID{load}") };
        let expiration = DateTime::from(wall_clock() + self.lifetime).fmt(Format::DateTime).unwrap();
        let credentials = json!({
            "Version": 1,
            "Code": "Success",
            "AccessKeyId": key,
            "SecretAccessKey": "secret",
            "SessionToken": "t",
            "Token": "t",
            "Expiration": expiration,
        });
        Response::new(200, credentials.to_string())
    }
}

struct IdleService;

impl Service for IdleService {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        Ok(())
    }
}

/// Without credentials a client cannot create its table. A service would then be restarted, so this function retries.
async fn build_with_retries(case: &str, client: &Client) -> LockClient {
    let start = instant();
    loop {
        match LockClient::builder(client, "locks").create_table().timing(Timing::aggressive()).build().await {
            Ok(locks) => return locks,
            Err(_) if start.elapsed() < START_TIMEOUT => sleep(Duration::from_millis(200)).await,
            Err(error) => panic!("{case}: {error}"),
        }
    }
}

/// Checks that a leader with this provider keeps its first term. Calls `revoke` 2.5 s after the election, and shuts
/// down `lead_for` later. Returns the time until the election.
async fn lead(
    case: &str,
    url: &str,
    provider: impl ProvideCredentials + 'static,
    lead_for: Duration,
    revoke: impl FnOnce() + Send,
) -> Duration {
    let client = Client::from_conf(config(url, provider).build());
    let start = instant();
    let locks = build_with_retries(case, &client).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let transitions = elector.transitions();
    let running = elector.start(IdleService).unwrap();
    timeout(START_TIMEOUT, elector.wait_for_leadership()).await.expect(case).unwrap();
    let elected_after = start.elapsed();

    sleep(Duration::from_millis(2_500)).await;
    revoke();
    sleep(lead_for).await;

    let status = elector.status().latest();
    assert!(status.is_leader(), "{case}: the elector must lead: {status:?}");
    assert!(status.last_error.is_none(), "{case}: {:?}", status.last_error);
    running.shutdown().await.unwrap();
    let transitions: Vec<_> = transitions.collect().await;
    let demotions = transitions.iter().filter(|transition| matches!(transition, Transition::Demoted { .. })).count();
    assert_eq!(demotions, 1, "{case}: only the shutdown may end a term: {transitions:?}");
    elected_after
}

/// Runs [`lead`] against the mock, and returns a line for the output.
async fn lead_in_this_process(
    source: &str,
    mock: MockAws,
    provider: impl ProvideCredentials + 'static,
    settings: Settings,
) -> String {
    let case = format!("{source}, {:?}", mock.state.mode);
    let elected_after = lead(&case, &mock.server.url(), provider, settings.lead_for, || mock.revoke()).await;
    format!("{case}: elected after {elected_after:?}")
}

/// The providers that read environment variables. Each election with such a provider needs a process of its own.
#[derive(Debug, Clone, Copy)]
enum EnvironmentProvider {
    MetadataService,
    Container,
    Variables,
}

/// Runs [`lead`] in a child process against the mock, and returns a line for the output.
async fn lead_in_subprocess(provider: EnvironmentProvider, mock: MockAws, settings: Settings) -> String {
    let case = format!("{provider:?}, {:?}", mock.state.mode);
    let url = mock.server.url();
    let mut command = subprocess("credentials::subprocess_entry_point");
    command
        .env(PROVIDER_VARIABLE, format!("{provider:?}"))
        .env(URL_VARIABLE, &url)
        .env(LEAD_MILLIS_VARIABLE, settings.lead_for.as_millis().to_string())
        .env("AWS_SECRET_ACCESS_KEY", "secret")
        .stdin(Stdio::null());
    match provider {
        // If the child inherited the value `true`, the SDK would disable the provider, although it only calls the mock.
        EnvironmentProvider::MetadataService => command.env("AWS_EC2_METADATA_DISABLED", "false"),
        EnvironmentProvider::Container => {
            command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{url}/credentials"))
        }
        EnvironmentProvider::Variables => command.env("AWS_ACCESS_KEY_ID", "AKID"),
    };

    let mock_to_revoke = mock.clone();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(3_500));
        mock_to_revoke.revoke();
    });
    let child = tokio::task::spawn_blocking(move || {
        let output = successful_output(&case, &mut command);
        assert!(output.contains("elected after"), "{case}: {output}");
        format!("{case}: in its own process, {} loads over HTTP", mock.loads())
    });
    child.await.unwrap()
}

/// The entry point of child processes, not a test itself.
#[test]
#[ignore = "started by the other tests"]
fn subprocess_entry_point() {
    let Ok(provider) = std::env::var(PROVIDER_VARIABLE) else { return };
    let url = std::env::var(URL_VARIABLE).unwrap();
    let lead_for = Duration::from_millis(std::env::var(LEAD_MILLIS_VARIABLE).unwrap().parse().unwrap());
    // The mock runs in the parent process, so the parent revokes the credentials.
    let revoke = || {};

    let elected_after = Runtime::new().unwrap().block_on(async {
        match provider.as_str() {
            "MetadataService" => lead(&provider, &url, metadata_provider(&url), lead_for, revoke).await,
            "Container" => lead(&provider, &url, EcsCredentialsProvider::builder().build(), lead_for, revoke).await,
            "Variables" => lead(&provider, &url, EnvironmentVariableCredentialsProvider::new(), lead_for, revoke).await,
            other => panic!("no such provider: {other}"),
        }
    });
    println!("{provider}: elected after {elected_after:?}");
}

fn metadata_provider(url: &str) -> ImdsCredentialsProvider {
    let client = imds::Client::builder().endpoint(url).unwrap().build();
    ImdsCredentialsProvider::builder().imds_client(client).build()
}

/// A provider that runs a shell script, which behaves as the mode says. The script counts its runs in a file.
fn process_provider(mode: Mode, settings: Settings, folder: &Path) -> CredentialProcessProvider {
    let counter = folder.join(format!("{mode:?}"));
    let counter = counter.display();
    let lifetime = settings.lifetime_in(mode).as_secs();
    let misbehaviour = match mode {
        Mode::Slow => "sleep 1.5".to_owned(),
        Mode::Fail => "if [ $load -lt 2 ] || [ $((load % 2)) = 1 ]; then exit 1; fi".to_owned(),
        // The SDK does not kill a script that it no longer waits for, so this one ends when the test removes its folder.
        Mode::Hang => format!("if [ $((load % 2)) = 1 ]; then while [ -e '{counter}' ]; do sleep 1; done; exit 1; fi"),
        Mode::Expire => String::new(),
        Mode::Revoked => format!("if [ $load = 0 ]; then key={REVOKED_KEY}; fi"),
    };
    let script = format!(
        r#"
        load=$(cat '{counter}' 2>/dev/null || echo 0)
        echo $((load + 1)) >'{counter}'
        key=AKID$load
        {misbehaviour}
        expires=$(date -u -d '+{lifetime} seconds' +%Y-%m-%dT%H:%M:%SZ)
        printf '{{"Version":1,"SecretAccessKey":"s","SessionToken":"t",'
        printf '"AccessKeyId":"%s","Expiration":"%s"}}\n' "$key" "$expires"
        "#
    );

    let path = folder.join(format!("{mode:?}.sh"));
    std::fs::write(&path, script).unwrap();
    CredentialProcessProvider::new(format!("sh '{}'", path.display()))
}

/// The SDK's provider reads its file only once, so this function writes the file first.
#[allow(deprecated, reason = "the new names are in a crate that nothing else here needs")]
fn profile_provider(folder: &Path) -> ProfileFileCredentialsProvider {
    let path = folder.join("credentials");
    std::fs::write(&path, "[default]\naws_access_key_id = AKID\naws_secret_access_key = secret\n").unwrap();

    let files = aws_config::profile::profile_file::ProfileFiles::builder()
        .with_file(aws_config::profile::profile_file::ProfileFileKind::Credentials, path)
        .build();
    ProfileFileCredentialsProvider::builder().profile_files(files).profile_name("default").build()
}

/// `CREDENTIALS_MINUTES=2` runs the test for two minutes, with credentials that live longer.
#[test]
fn faulty_credential_chains_end_no_term() {
    let _machine = reserve_machine();
    let settings = match std::env::var("CREDENTIALS_MINUTES") {
        Ok(minutes) => {
            Settings { lead_for: Duration::from_mins(minutes.parse().unwrap()), lifetime: Duration::from_secs(150) }
        }
        // Credentials that are valid for 12 s are refreshed after 6 to 8 s, which leaves enough time if one refresh
        // hangs.
        Err(_) => Settings { lead_for: Duration::from_secs(8), lifetime: Duration::from_secs(12) },
    };
    let folder = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let _context = runtime.enter();

    let mut elections = Vec::new();
    let mut http_sources = Vec::new();
    for mode in [Mode::Slow, Mode::Fail, Mode::Hang, Mode::Expire, Mode::Revoked] {
        let metadata_service = MockAws::start(mode, settings);
        elections
            .push(lead_in_subprocess(EnvironmentProvider::MetadataService, metadata_service.clone(), settings).boxed());

        let provider = process_provider(mode, settings, folder.path());
        elections.push(lead_in_this_process("Process", MockAws::start(mode, settings), provider, settings).boxed());

        let container = MockAws::start(mode, settings);
        elections.push(lead_in_subprocess(EnvironmentProvider::Container, container.clone(), settings).boxed());
        http_sources.extend([metadata_service, container]);
    }
    // The last two providers have permanent credentials, so they use the mock only as DynamoDB.
    let new_store = || MockAws::start(Mode::Expire, settings);
    elections.push(lead_in_subprocess(EnvironmentProvider::Variables, new_store(), settings).boxed());
    elections.push(lead_in_this_process("Profile", new_store(), profile_provider(folder.path()), settings).boxed());

    let reports = runtime.block_on(join_all(elections));

    println!("{}", reports.join("\n"));
    assert_eq!(reports.len(), 17);
    for source in http_sources {
        let loads = source.loads();
        assert!(loads >= 2, "{:?}: the client must reload its credentials, but made {loads} loads", source.state.mode);
    }
}

//! The SDK's own credentials providers, with local servers, files and processes as sources. Sources are slow, fail,
//! hang, return credentials that expire soon, or have them revoked. All combinations run in parallel, each with its own
//! election.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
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
use dynamo_elector::{Elector, Embedded, LockClient, Timing, Transition};
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::runtime::Runtime;

use crate::{clock, config, now};

/// What a source of credentials does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Each load takes longer than the timeout of a request.
    Slow,
    /// The first two loads fail, and every second one after them.
    Fail,
    /// Every second load hangs.
    Hang,
    /// Credentials are valid for three seconds.
    Expire,
    /// The first credentials are revoked after three seconds.
    Revoked,
}

const MODES: [Mode; 5] = [Mode::Slow, Mode::Fail, Mode::Hang, Mode::Expire, Mode::Revoked];

impl Mode {
    /// How long credentials are valid.
    fn lifetime(self, minutes: bool) -> Duration {
        Duration::from_secs(match self {
            Self::Slow | Self::Fail | Self::Hang if minutes => 150,
            Self::Slow | Self::Fail => 12,
            // Credentials are reloaded after six to eight seconds, and outlast the load that hangs from then on.
            Self::Hang => 12,
            Self::Expire => 3,
            Self::Revoked => 3_600,
        })
    }
}

/// The prefix of access keys that the store refuses after their revocation.
const REVOKED: &str = "REVOKED";

/// One server for DynamoDB, the credentials endpoint of a container, and the metadata service of an instance.
#[derive(Clone)]
struct Host {
    address: SocketAddr,
    mode: Mode,
    minutes: bool,
    loads: Arc<AtomicU32>,
    revoked: Arc<Mutex<bool>>,
    engine: Embedded,
}

impl Host {
    fn start(mode: Mode, minutes: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = Self {
            address: listener.local_addr().unwrap(),
            mode,
            minutes,
            loads: Arc::default(),
            revoked: Arc::default(),
            engine: Embedded::in_memory().unwrap(),
        };
        let server = host.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let host = server.clone();
                // A client may disconnect at any time.
                std::thread::spawn(move || host.serve(stream.unwrap()).ok());
            }
        });
        host
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn serve(&self, stream: TcpStream) -> std::io::Result<()> {
        let (mut requests, mut responses) = (BufReader::new(stream.try_clone()?), stream);
        while let Some((line, headers, body)) = request(&mut requests)? {
            let path = line.split(' ').nth(1).unwrap_or_default();
            if self.mode == Mode::Slow && path != "/" {
                // The SDK allows the metadata service one second for each of three steps.
                std::thread::sleep(Duration::from_millis(700));
            }
            let (status, body) = match path {
                "/latest/api/token" => (200, b"token".to_vec()),
                "/latest/meta-data/iam/security-credentials/" => (200, b"role".to_vec()),
                "/" => self.store(&headers, body),
                _ => self.credentials(),
            };
            let ttl = "x-aws-ec2-metadata-token-ttl-seconds: 21600";
            write!(responses, "HTTP/1.1 {status} -\r\n{ttl}\r\ncontent-length: {}\r\n\r\n", body.len())?;
            responses.write_all(&body)?;
        }
        Ok(())
    }

    fn store(&self, headers: &[(String, String)], body: Vec<u8>) -> (u16, Vec<u8>) {
        let header = |name: &str| headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
        if *self.revoked.lock().unwrap() && header("authorization").is_some_and(|signed| signed.contains(REVOKED)) {
            let body = r#"{"__type":"com.amazonaws.dynamodb.v20120810#ExpiredTokenException","message":"The session has ended"}"#;
            return (400, body.into());
        }
        futures::executor::block_on(self.engine.dispatch(header("x-amz-target").unwrap_or_default(), body))
    }

    fn credentials(&self) -> (u16, Vec<u8>) {
        let number = self.loads.fetch_add(1, Ordering::SeqCst);
        match self.mode {
            Mode::Fail if number < 2 || number % 2 == 1 => return (500, b"{}".to_vec()),
            Mode::Hang if number % 2 == 1 => std::thread::sleep(Duration::from_secs(180)),
            _ => {}
        }
        (200, json(self.mode, number, self.minutes).into())
    }
}

fn json(mode: Mode, number: u32, minutes: bool) -> String {
    let key = if mode == Mode::Revoked && number == 0 { format!("{REVOKED}0") } else { format!("AKID{number}") };
    let expires = DateTime::from(now() + mode.lifetime(minutes)).fmt(Format::DateTime).unwrap();
    let fixed = r#""Version":1,"Code":"Success","SecretAccessKey":"secret","SessionToken":"t","Token":"t""#;
    format!(r#"{{{fixed},"AccessKeyId":"{key}","Expiration":"{expires}"}}"#)
}

type Parts = (String, Vec<(String, String)>, Vec<u8>);

/// The first line, the headers and the body of the next request. `None` at the end of the connection.
fn request(from: &mut BufReader<TcpStream>) -> std::io::Result<Option<Parts>> {
    let mut first = String::new();
    if from.read_line(&mut first)? == 0 {
        return Ok(None);
    }
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        from.read_line(&mut line)?;
        match line.trim_end().split_once(": ") {
            Some((name, value)) => headers.push((name.to_ascii_lowercase(), value.to_owned())),
            None => break,
        }
    }
    let length =
        headers.iter().find(|(name, _)| name == "content-length").map_or(0, |(_, value)| value.parse().unwrap());
    let mut body = vec![0; length];
    from.read_exact(&mut body)?;
    Ok(Some((first, headers, body)))
}

/// Runs an election with these credentials, and describes its result.
async fn lead(what: String, host: Host, provider: impl ProvideCredentials + 'static, time: Duration) -> String {
    let client = Client::from_conf(config(&host.url(), provider).build());
    let start = clock();
    let locks = loop {
        // Without credentials the client cannot create its table. A service would be restarted, so this tries again.
        match locks_of(&client).await {
            Ok(locks) => break locks,
            Err(_) if start.elapsed() < Duration::from_secs(20) => tokio::time::sleep(Duration::from_millis(200)).await,
            Err(error) => panic!("{what}: {error}"),
        }
    };
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let transitions = elector.transitions();
    let running = elector.start(IdleService).unwrap();
    tokio::time::timeout(Duration::from_secs(20), elector.wait_for_leadership()).await.expect(&what).unwrap();
    let elected = start.elapsed();
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    *host.revoked.lock().unwrap() = true;
    tokio::time::sleep(time).await;
    let last_error = elector.status().latest().last_error.clone();
    assert!(elector.status().latest().is_leader() && last_error.is_none(), "{what}: {last_error:?}");
    running.shutdown().await.unwrap();
    let events: Vec<_> = transitions.collect().await;
    let demoted = events.iter().filter(|events| matches!(events, Transition::Demoted { .. })).count();
    assert_eq!(demoted, 1, "{what}: only the shutdown may end a term: {events:?}");
    format!("{what}: elected after {elected:?}, {} loads over HTTP", host.loads.load(Ordering::SeqCst))
}

async fn locks_of(client: &Client) -> Result<LockClient, dynamo_elector::Error> {
    LockClient::builder(client, "locks").create_table().timing(Timing::aggressive()).build().await
}

struct IdleService;

impl dynamo_elector::Service for IdleService {
    async fn on_elected(&mut self, _: dynamo_elector::Leadership) -> dynamo_elector::WorkResult {
        Ok(())
    }
}

fn metadata(host: &Host) -> ImdsCredentialsProvider {
    let client = imds::Client::builder().endpoint(host.url()).unwrap().build();
    ImdsCredentialsProvider::builder().imds_client(client).build()
}

/// A program that behaves as the mode says. It counts its runs in a file.
fn process(mode: Mode, minutes: bool, folder: &Path) -> CredentialProcessProvider {
    let count = folder.join(format!("{mode:?}"));
    let count = count.display();
    let lifetime = mode.lifetime(minutes).as_secs();
    let action = match mode {
        Mode::Slow => "sleep 1.5",
        Mode::Fail => "if [ $n -lt 2 ] || [ $((n % 2)) = 1 ]; then exit 1; fi",
        Mode::Hang => "if [ $((n % 2)) = 1 ]; then exec sleep 180; fi",
        Mode::Expire | Mode::Revoked => "true",
    };
    let key =
        if mode == Mode::Revoked { "if [ $n = 0 ]; then key=REVOKED0; else key=AKID$n; fi" } else { "key=AKID$n" };
    let script = format!(
        "#!/bin/sh\nn=$(cat '{count}' 2>/dev/null || echo 0)\necho $((n + 1)) >'{count}'\n{action}\n{key}\n\
         expires=$(date -u -d '+{lifetime} seconds' +%Y-%m-%dT%H:%M:%SZ)\n\
         printf '{{\"Version\":1,\"SecretAccessKey\":\"s\",\"SessionToken\":\"t\",'\n\
         printf '\"AccessKeyId\":\"%s\",\"Expiration\":\"%s\"}}\\n' \"$key\" \"$expires\"\n"
    );
    let path = folder.join(format!("{mode:?}.sh"));
    std::fs::write(&path, script).unwrap();
    CredentialProcessProvider::new(format!("sh '{}'", path.display()))
}

/// The SDK's provider reads this file only once, so the file must exist by then.
#[allow(deprecated, reason = "the new names are in a crate that nothing else here needs")]
fn profile(folder: &Path) -> ProfileFileCredentialsProvider {
    let path = folder.join("credentials");
    std::fs::write(&path, "[default]\naws_access_key_id = AKID\naws_secret_access_key = secret\n").unwrap();
    let files = aws_config::profile::profile_file::ProfileFiles::builder()
        .with_file(aws_config::profile::profile_file::ProfileFileKind::Credentials, path)
        .build();
    ProfileFileCredentialsProvider::builder().profile_files(files).profile_name("default").build()
}

const ROLE_VARIABLE: &str = "CREDENTIALS_PART";
/// It also disables a provider that asks only our mock.
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";

/// Environment variables belong to a process, so each of these elections runs in its own process.
async fn lead_in_subprocess(what: String, host: Host, name: &'static str, value: String, time: Duration) -> String {
    let host_to_revoke = host.clone();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(3_500));
        *host_to_revoke.revoked.lock().unwrap() = true;
    });
    let done = tokio::task::spawn_blocking(move || {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "credentials::subprocess_entry_point", "--ignored", "--nocapture"]);
        child
            .env(ROLE_VARIABLE, format!("{name} {}", time.as_millis()))
            .env("CREDENTIALS_STORE", host.url())
            .env(name, value);
        child.env("AWS_SECRET_ACCESS_KEY", "secret").stdin(Stdio::null());
        let output = child.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains("elected after"), "{what}: {text}");
        let loads = host.loads.load(Ordering::SeqCst);
        format!("{what}: in its own process, {loads} loads over HTTP")
    });
    done.await.unwrap()
}

/// The entry point of child processes, not a test itself.
#[test]
#[ignore = "started by the other tests"]
fn subprocess_entry_point() {
    let Ok(role) = std::env::var(ROLE_VARIABLE) else { return };
    let (name, millis) = role.split_once(' ').unwrap();
    let time = Duration::from_millis(millis.parse().unwrap());
    let address = std::env::var("CREDENTIALS_STORE").unwrap().trim_start_matches("http://").parse().unwrap();
    let host = Host { address, ..Host::start(Mode::Expire, false) };
    let result = Runtime::new().unwrap().block_on(async {
        match name {
            "AWS_ACCESS_KEY_ID" => lead(role.clone(), host, EnvironmentVariableCredentialsProvider::new(), time).await,
            METADATA_DISABLED => lead(role.clone(), host.clone(), metadata(&host), time).await,
            _ => lead(role.clone(), host, EcsCredentialsProvider::builder().build(), time).await,
        }
    });
    println!("{result}");
}

fn run_all(time: Duration, minutes: bool) {
    let folder = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let results = runtime.block_on(async {
        let (mut all, mut hosts): (Vec<BoxFuture<'_, String>>, Vec<Host>) = (Vec::new(), Vec::new());
        for mode in MODES {
            let host = || Host::start(mode, minutes);
            let of = |source: &str| format!("{source}, {mode:?}");
            let service = host();
            all.push(
                lead_in_subprocess(of("metadata service"), service.clone(), METADATA_DISABLED, "false".into(), time)
                    .boxed(),
            );
            all.push(lead(of("credential_process"), host(), process(mode, minutes, folder.path()), time).boxed());
            let container = host();
            let url = format!("{}/credentials", container.url());
            let name = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
            hosts.extend([service.clone(), container.clone()]);
            all.push(lead_in_subprocess(of("container"), container, name, url, time).boxed());
        }
        let host = || Host::start(Mode::Expire, minutes);
        let value = "AKID".to_owned();
        all.push(lead_in_subprocess("environment".into(), host(), "AWS_ACCESS_KEY_ID", value, time).boxed());
        all.push(lead("profile".into(), host(), profile(folder.path()), time).boxed());
        let results = join_all(all).await;
        // Each source was asked again while its first credentials were in use.
        for host in hosts {
            let loads = host.loads.load(Ordering::SeqCst);
            assert!(loads >= 2, "{:?}: {loads} loads", host.mode);
        }
        results
    });
    results.iter().for_each(|results| println!("{results}"));
    assert_eq!(results.len(), 17);
}

/// `CREDENTIALS_MINUTES=2` runs it with credentials that live longer.
#[test]
fn faulty_credential_chains_end_no_term() {
    let _alone = crate::alone();
    match std::env::var("CREDENTIALS_MINUTES") {
        Ok(minutes) => run_all(Duration::from_mins(minutes.parse().unwrap()), true),
        Err(_) => run_all(Duration::from_secs(8), false),
    }
}

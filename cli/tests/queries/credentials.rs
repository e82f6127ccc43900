//! AWS settings mean what they mean to the AWS CLI.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynamo_elector_rig::cli::{Running, wait_until};
use dynamo_elector_rig::server::{Response, Server};
use serde_json::json;

use crate::aws::Aws;

const CONFIG: &str = "\
[default]
region = eu-north-1
[sso-session corp]
sso_region = eu-west-1
sso_start_url = https://127.0.0.1/start
[profile sso]
sso_session = corp
sso_account_id = 123456789012
sso_role_name = dev
[profile logged-out]
sso_region = eu-west-1
sso_start_url = https://127.0.0.1/start
sso_account_id = 123456789012
sso_role_name = dev
[profile login]
login_session = arn:aws:iam::123456789012:user/dev
[profile process]
credential_process = sh keys.sh
[profile both]
credential_process = sh keys.sh
[profile broken]
credential_process = false
[profile role]
role_arn = arn:aws:iam::123456789012:role/locks
source_profile = sso
[profile orphan]
role_arn = arn:aws:iam::123456789012:role/locks
source_profile = gone
[profile mfa]
role_arn = arn:aws:iam::123456789012:role/locks
source_profile = prod
mfa_serial = arn:aws:iam::123456789012:mfa/dev
[profile empty]
ca_bundle = ca.pem
";

fn laptop() -> Aws {
    let (aws, end) = (Aws::start(), "2099-01-01T00:00:00Z");
    aws.write(".aws/config", CONFIG);
    let keys = |name| format!("[{name}]\naws_access_key_id = FILE-{name}\naws_secret_access_key = s\n");
    aws.write(".aws/credentials", &["default", "prod", "both"].map(keys).concat());
    let keys = json!({ "Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s" });
    aws.write("keys.sh", &format!("echo run >> runs; echo '{keys}'"));
    // The names of these files are hashes of the names of their sessions.
    let token = json!({ "accessToken": "SSO", "expiresAt": end });
    aws.write(".aws/sso/cache/ee0bfd2552fbd840c02cc48b6e823320543c450f.json", &token.to_string());
    let keys = json!({
        "accessKeyId": "LOGIN", "secretAccessKey": "s", "sessionToken": "t", "accountId": "123456789012", "expiresAt": end,
    });
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let token = json!({ "accessToken": keys, "refreshToken": "r", "clientId": "c", "dpopKey": key });
    aws.write(
        ".aws/login/cache/893f13863f68a08133e541260597f1d60f5bf9b326625782990032cbad201e26.json",
        &token.to_string(),
    );
    aws
}

/// boto3 signs with the same keys.
#[test]
fn requests_are_signed_by_the_identity_of_the_aws_cli() {
    let aws = laptop();
    let web = "AWS_ACCESS_KEY_ID= AWS_WEB_IDENTITY_TOKEN_FILE=keys.sh AWS_ROLE_ARN=arn:aws:iam::123456789012:role/pod";
    for (settings, signer) in [
        ("", "EXPORTED"),
        ("AWS_PROFILE=prod", "EXPORTED"),
        ("--profile prod", "FILE-prod"),
        ("AWS_PROFILE=sso --profile default", "FILE-default"),
        ("AWS_ACCESS_KEY_ID= AWS_PROFILE=sso", "SSO"),
        ("AWS_ACCESS_KEY_ID= AWS_DEFAULT_PROFILE=prod", "FILE-prod"),
        ("AWS_ACCESS_KEY_ID= AWS_REGION=", "FILE-default"),
        ("--profile login", "LOGIN"),
        ("--profile process", "PROCESS"),
        ("--profile both", "FILE-both"),
        ("--profile role", "ROLE-OF-SSO"),
        (web, "ROLE-OF-WEB"),
        (&format!("{web} --profile prod"), "FILE-prod"),
    ] {
        aws.run(&format!("{settings} status billing")).ends_with(1);
        let signers: BTreeSet<_> = aws.calls().into_iter().map(|call| call.signer).collect();
        assert_eq!(signers, [signer.to_owned()].into(), "{settings}");
    }
    assert_eq!(std::fs::read_to_string(aws.home().join("runs")).unwrap(), "run\n", "it may ask a person each time");
}

#[test]
fn wrong_settings_end_the_program_before_any_request() {
    let aws = laptop();
    for (settings, cause) in [
        ("--profile prdo", "no AWS profile prdo: check --profile"),
        ("AWS_PROFILE=prdo", "check AWS_PROFILE"),
        ("--profile empty", "no AWS credentials"),
        ("--profile logged-out", "aws sso login --profile logged-out"),
        ("AWS_LOGIN_CACHE_DIRECTORY=gone --profile login", "aws login --profile login"),
        ("--profile broken", "credential_process of profile broken"),
        ("--profile orphan", "source profile gone"),
        ("--profile mfa", "mfa_serial"),
        ("AWS_SECRET_ACCESS_KEY=", "AWS_SECRET_ACCESS_KEY"),
        ("AWS_REGION= --profile prod", "--region"),
        ("AWS_CA_BUNDLE=keys.sh", "AWS_CA_BUNDLE"),
    ] {
        let done = aws.run(&format!("{settings} run --name billing --on-success exit -- true")).ends_with(125);
        assert!(done.stderr.contains(cause) && aws.calls().is_empty(), "{settings}: {done:?}");
    }
    assert_eq!(aws.run("--profile broken --json list").ends_with(2).error_kind(), "credentials");
}

#[test]
fn error_names_file_line_and_indentation() {
    for (file, text, place) in [
        (".aws/config", "[default]\nregion = eu-west-1\n[profile other]\n  region = eu-west-1\n", "config on line 4"),
        (".aws/config", "  [default]\n  region = eu-west-1\n", "config on line 1"),
        (".aws/config", "[default]\ns3 =\n  # none\n", "config on line 3"),
        (".aws/credentials", "[default]\n\taws_access_key_id = A\n", "credentials on line 2"),
    ] {
        let aws = laptop();
        aws.write(file, text);
        let done = aws.run("AWS_ACCESS_KEY_ID= list").ends_with(2);
        assert!(done.stderr.contains(place) && done.stderr.contains("indentation"), "{done:?}");
    }
    let aws = laptop();
    aws.write(".aws/config", "[default]\nregion = eu-west-1\n  # Ireland\n");
    assert!(aws.run("lock k -- true").stderr.contains("the line after region is indented"));
}

#[test]
fn outage_of_sso_does_not_end_a_candidate() {
    let aws = laptop();
    // No connection succeeds, since the certificate is not trusted.
    let line =
        format!("AWS_ENDPOINT_URL_SSO=https://127.0.0.1:{} --profile sso serve --name a --listen unix:s", aws.port);
    let (mut command, log) = (aws.command(&line), aws.home().join("log"));
    command.stderr(std::fs::File::create(&log).unwrap());
    let _candidate = Running::start(command);
    wait_until("its server", || std::fs::read_to_string(&log).unwrap().contains("HTTP on"));
}

/// The agent of a pod. It gives credentials with this lifetime, so many times, and fails from then on.
fn agent(lifetime: Duration, times: usize) -> (Server, String) {
    let requests = AtomicUsize::new(0);
    let agent = Server::with_handler(move |_| {
        let end = format!("{:.0}", jiff::Timestamp::now() + lifetime);
        let keys = json!({ "AccessKeyId": "POD", "SecretAccessKey": "s", "Token": "t", "Expiration": end });
        let fails = requests.fetch_add(1, Ordering::SeqCst) >= times;
        std::future::ready(if fails { Response::new(500, "down") } else { Response::new(200, keys.to_string()) })
    });
    let settings = format!("AWS_ACCESS_KEY_ID= AWS_CONTAINER_CREDENTIALS_FULL_URI={}/v1/credentials", agent.url());
    (agent, settings)
}

#[test]
fn token_for_an_agent_does_not_go_to_the_proxy() {
    let (aws, (_agent, settings)) = (Aws::start(), agent(Duration::from_secs(3_600), usize::MAX));
    let was_used = Arc::new(AtomicBool::new(false));
    let used = Arc::clone(&was_used);
    let proxy = Server::with_handler(move |_| {
        used.store(true, Ordering::SeqCst);
        std::future::ready(Response::new(502, "no route"))
    });
    let proxy = format!("HTTP_PROXY={0} http_proxy={0} NO_PROXY=localhost no_proxy=localhost", proxy.url());
    let table = format!("AWS_ENDPOINT_URL=http://localhost:{}", aws.port);
    aws.write(".aws/config", "[profile role]\nrole_arn = arn:aws:iam::1:role/r\ncredential_source = EcsContainer\n");
    for (options, signer) in [("", "POD"), ("--profile role", "ROLE-OF-POD")] {
        let done = aws.run(&format!("{settings} {proxy} {table} AWS_CONTAINER_AUTHORIZATION_TOKEN=t {options} list"));
        assert!(!was_used.load(Ordering::SeqCst), "the proxy has got a request: {done:?}");
        assert_eq!((done.code, aws.calls()[0].signer.as_str()), (0, signer));
    }
    aws.run(&format!("{proxy} list")).ends_with(2);
    assert!(was_used.load(Ordering::SeqCst), "requests to the table use the proxy");
}

#[test]
fn lock_outlasts_its_credentials_while_dynamodb_accepts_them() {
    let aws = Aws::start();
    // The start loads them once to check them, and once to use them.
    let (_agent, settings) = agent(Duration::from_secs(3), 2);
    aws.run(&format!("{settings} --timing fast lock k -- sleep 9")).ok();
}

#[test]
fn ca_bundle_is_trusted_for_all_services() {
    let aws = laptop();
    let tls = format!("AWS_ENDPOINT_URL=https://127.0.0.1:{0} AWS_ENDPOINT_URL_SSO=https://127.0.0.1:{0}", aws.port);
    for line in
        ["AWS_CA_BUNDLE=ca.pem --profile sso list", "AWS_PROFILE=empty table check", "SSL_CERT_FILE=ca.pem list"]
    {
        aws.run(&format!("{tls} {line}")).ok();
    }
    aws.run(&format!("{tls} list")).ends_with(2);
}

#[test]
fn system_without_authorities_or_zones_gets_built_in_ones() {
    let done = Aws::start().run("SSL_CERT_FILE=/dev/null SSL_CERT_DIR= doctor");
    assert!(done.stdout.contains("certificate authorities built in"), "{done:?}");
    // The program has the same build of this library, which falls back to its bundle.
    jiff::tz::TimeZoneDatabase::bundled().get("Europe/Berlin").unwrap();
}

#[test]
fn leases_can_be_written_for_the_java_client() {
    let aws = Aws::start();
    for (option, lease) in [("", "10s"), ("--lease-format java", "10000")] {
        aws.run(&format!("{option} lock for-{lease} -- true")).ok();
        let claim = aws.calls().into_iter().find(|call| call.action == "UpdateItem").unwrap();
        assert_eq!(claim.body["ExpressionAttributeValues"][":lease"]["S"], lease);
    }
}

#[test]
fn sdk_describes_credentials_only_in_a_verbose_log() {
    let aws = laptop();
    for (profile, key_id) in [("prod", "FILE-prod"), ("process", "PROCESS")] {
        for verb in ["lock k", "run e --on-success exit --log-format json"] {
            let log = aws.run(&format!("--profile {profile} {verb} -- true")).ok().stderr;
            assert!(!log.contains(key_id) && !log.contains("provider"), "{log}");
        }
    }
    let log = aws.run("--profile prod -v lock k -- true").ok().stderr;
    assert!(log.contains("FILE-prod"), "{log}");
}

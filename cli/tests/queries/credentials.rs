//! The AWS settings have the same meaning for the program as for the AWS CLI.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::exit;
use dynamo_elector_rig::server::{Response, Server};
use serde_json::json;

use crate::support::untrusted_url;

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

/// The cached sessions of the profiles `sso` and `login`. The name of each file is a hash of the name of its session.
const SSO_CACHE: &str = ".aws/sso/cache/ee0bfd2552fbd840c02cc48b6e823320543c450f.json";
const LOGIN_CACHE: &str = ".aws/login/cache/893f13863f68a08133e541260597f1d60f5bf9b326625782990032cbad201e26.json";

/// A developer's home directory with each kind of profile. The id of each access key says where the key comes from.
fn laptop() -> Aws {
    let aws = Aws::start();
    aws.write(".aws/config", CONFIG);

    let section = |name| format!("[{name}]\naws_access_key_id = FILE-{name}\naws_secret_access_key = s\n");
    aws.write(".aws/credentials", &["default", "prod", "both"].map(section).concat());

    let process_keys = json!({ "Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s" });
    aws.write("keys.sh", &format!("echo run >> runs; echo '{process_keys}'"));

    let expiry = "2099-01-01T00:00:00Z";
    aws.write(SSO_CACHE, &json!({ "accessToken": "SSO", "expiresAt": expiry }).to_string());

    let login_keys = json!({
        "accessKeyId": "LOGIN", "secretAccessKey": "s", "sessionToken": "t", "accountId": "123456789012",
        "expiresAt": expiry,
    });
    let proof_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let login = json!({ "accessToken": login_keys, "refreshToken": "r", "clientId": "c", "dpopKey": proof_key });
    aws.write(LOGIN_CACHE, &login.to_string());
    aws
}

/// For each of these settings, the expected access key is the one with which boto3 signs.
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
        let _case = case!(settings);
        aws.run(&format!("{settings} status billing")).ends_with(exit::NO);
        let signers: BTreeSet<_> = aws.calls().into_iter().map(|call| call.signer).collect();
        assert_eq!(signers, [signer.to_owned()].into());
    }

    assert_eq!(aws.table.lines("runs"), ["run"], "a `credential_process` must run once, because it may ask a person");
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
        let _case = case!(settings);
        let failed =
            aws.run(&format!("{settings} run --name billing --on-success exit -- true")).ends_with(exit::OWN_ERROR);
        assert_contains(failed.stderr, cause);
        let requests = aws.calls();
        assert!(requests.is_empty(), "{requests:?}");
    }

    assert_eq!(aws.run("--profile broken --json list").ends_with(exit::UNKNOWN).error_kind(), "credentials");
}

#[test]
fn error_names_file_line_and_indentation() {
    for (file, text, location) in [
        (".aws/config", "[default]\nregion = eu-west-1\n[profile other]\n  region = eu-west-1\n", "config on line 4"),
        (".aws/config", "  [default]\n  region = eu-west-1\n", "config on line 1"),
        (".aws/config", "[default]\ns3 =\n  # none\n", "config on line 3"),
        (".aws/credentials", "[default]\n\taws_access_key_id = A\n", "credentials on line 2"),
    ] {
        let aws = laptop();
        aws.write(file, text);
        let error = aws.run("AWS_ACCESS_KEY_ID= list").ends_with(exit::UNKNOWN).stderr;
        assert_contains(&error, location);
        assert_contains(&error, "indentation");
    }

    // An indented comment is valid syntax, but becomes a part of the value above it.
    let aws = laptop();
    aws.write(".aws/config", "[default]\nregion = eu-west-1\n  # Ireland\n");
    assert_contains(aws.run("lock k -- true").stderr, "the line after region is indented");
}

#[test]
fn candidate_starts_during_an_outage_of_sso() {
    let aws = laptop();
    let unreachable_sso = format!("AWS_ENDPOINT_URL_SSO={}", untrusted_url(&aws));

    let serve = aws.command(&format!("{unreachable_sso} --profile sso serve --name a --listen unix:s"));
    let _candidate = aws.table.logged(serve);

    aws.table.wait_for_line("output", "HTTP on");
}

/// The agent that gives a pod its credentials.
struct CredentialAgent(Server);

impl CredentialAgent {
    /// The agent responds to the first `successes` requests, and fails from then on.
    fn start(lifetime: Duration, successes: usize) -> Self {
        let requests = AtomicUsize::new(0);
        Self(Server::with_handler(move |_| {
            let expiry = format!("{:.0}", jiff::Timestamp::now() + lifetime);
            let keys = json!({ "AccessKeyId": "POD", "SecretAccessKey": "s", "Token": "t", "Expiration": expiry });
            let is_up = requests.fetch_add(1, Ordering::SeqCst) < successes;
            std::future::ready(if is_up { Response::new(200, keys.to_string()) } else { Response::new(500, "down") })
        }))
    }

    /// The variables that make the program use this agent.
    fn settings(&self) -> String {
        format!("AWS_ACCESS_KEY_ID= AWS_CONTAINER_CREDENTIALS_FULL_URI={}/v1/credentials", self.0.url())
    }
}

#[test]
fn token_for_an_agent_does_not_go_to_the_proxy() {
    let aws = Aws::start();
    aws.write(".aws/config", "[profile role]\nrole_arn = arn:aws:iam::1:role/r\ncredential_source = EcsContainer\n");
    let agent = CredentialAgent::start(Duration::from_secs(3_600), usize::MAX);
    let was_proxy_used = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&was_proxy_used);
    let proxy = Server::with_handler(move |_| {
        shared.store(true, Ordering::SeqCst);
        std::future::ready(Response::new(502, "no route"))
    });
    // Only the name `localhost` bypasses the proxy. The agent has the address 127.0.0.1.
    let use_proxy = format!("HTTP_PROXY={0} http_proxy={0} NO_PROXY=localhost no_proxy=localhost", proxy.url());
    let use_agent = format!("{} AWS_CONTAINER_AUTHORIZATION_TOKEN=t", agent.settings());
    let direct_table = format!("AWS_ENDPOINT_URL=http://localhost:{}", aws.port);

    for (options, signer) in [("", "POD"), ("--profile role", "ROLE-OF-POD")] {
        let list = aws.run(&format!("{use_agent} {use_proxy} {direct_table} {options} list"));
        assert!(!was_proxy_used.load(Ordering::SeqCst), "the proxy has got a request: {list:?}");
        list.ok();
        assert_eq!(aws.calls()[0].signer, signer);
    }

    // The proxy is in force for other requests to 127.0.0.1.
    aws.run(&format!("{use_proxy} list")).ends_with(exit::UNKNOWN);
    assert!(was_proxy_used.load(Ordering::SeqCst), "requests to the table must use the proxy");
}

#[test]
fn lock_outlasts_its_credentials_while_dynamodb_accepts_them() {
    let aws = Aws::start();
    // At its start, the program loads the credentials once to check them, and once to use them.
    let loads_at_start = 2;
    let agent = CredentialAgent::start(Duration::from_secs(3), loads_at_start);

    aws.run(&format!("{} --timing fast lock k -- sleep 9", agent.settings())).ok();
}

#[test]
fn ca_bundle_is_trusted_for_all_services() {
    let aws = laptop();
    let use_tls = format!("AWS_ENDPOINT_URL={0} AWS_ENDPOINT_URL_SSO={0}", untrusted_url(&aws));

    aws.run(&format!("{use_tls} AWS_CA_BUNDLE=ca.pem --profile sso list")).ok();
    aws.run(&format!("{use_tls} AWS_PROFILE=empty table check")).ok();
    aws.run(&format!("{use_tls} SSL_CERT_FILE=ca.pem list")).ok();
    aws.run(&format!("{use_tls} list")).ends_with(exit::UNKNOWN);
}

#[test]
fn system_without_authorities_gets_built_in_ones() {
    let report = Aws::start().run("SSL_CERT_FILE=/dev/null SSL_CERT_DIR= doctor").stdout;

    assert_contains(report, "certificate authorities built in");
}

/// On a system without a time zone database, jiff uses its bundled copy. Checking the bundle in this process is enough,
/// because the program links the same build of jiff.
#[test]
fn time_zones_are_built_in() {
    jiff::tz::TimeZoneDatabase::bundled().get("Europe/Berlin").unwrap();
}

#[test]
fn leases_can_be_written_for_the_java_client() {
    let aws = Aws::start();
    for (option, written_lease) in [("", "10s"), ("--lease-format java", "10000")] {
        aws.run(&format!("{option} lock for-{written_lease} -- true")).ok();

        let claim = aws.calls().into_iter().find(|call| call.action == "UpdateItem").unwrap();
        assert_eq!(claim.body["ExpressionAttributeValues"][":lease"]["S"], written_lease);
    }
}

#[test]
fn sdk_describes_credentials_only_in_a_verbose_log() {
    let aws = laptop();
    for (profile, key_id) in [("prod", "FILE-prod"), ("process", "PROCESS")] {
        for verb in ["lock k", "run e --on-success exit --log-format json"] {
            let log = aws.run(&format!("--profile {profile} {verb} -- true")).ok().stderr;
            assert_lacks(&log, key_id);
            assert_lacks(&log, "provider");
        }
    }

    let verbose_log = aws.run("--profile prod -v lock k -- true").ok().stderr;
    assert_contains(verbose_log, "FILE-prod");
}

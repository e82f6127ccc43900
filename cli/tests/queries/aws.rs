//! DynamoDB, IAM, STS and SSO on a loopback port, and a home directory with AWS settings.

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::{Done, Place, finish, program};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_util::either::Either;

/// A request to DynamoDB.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    /// The id of the access key.
    pub(crate) signer: String,
    pub(crate) action: String,
    pub(crate) body: Value,
}

impl Call {
    pub(crate) fn key(&self) -> Option<&str> {
        self.body["Key"]["key"]["S"].as_str()
    }
}

/// May change a request. `false` denies it.
type Rule = Box<dyn Fn(&mut Call) -> bool + Send>;

struct Service {
    engine: Embedded,
    rule: Mutex<Rule>,
    calls: Mutex<Vec<Call>>,
    edit: Mutex<fn(String) -> String>,
}

pub(crate) struct Aws {
    _runtime: Runtime,
    service: Arc<Service>,
    pub(crate) table: Place,
    /// It serves HTTP, and HTTPS with the certificate in `~/ca.pem`.
    pub(crate) port: u16,
}

impl Aws {
    pub(crate) fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (table, listener) =
            (Place::with_table(), runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap());
        let (engine, port) = (Embedded::open(table.file()).unwrap(), listener.local_addr().unwrap().port());
        let service = Arc::new(Service {
            engine,
            rule: Mutex::new(Box::new(|_| true)),
            calls: Mutex::default(),
            edit: Mutex::new(|body| body),
        });
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der()).into();
        let tls =
            ServerConfig::builder().with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key);
        let (tls, shared) = (TlsAcceptor::from(Arc::new(tls.unwrap())), Arc::clone(&service));
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(stream, tls.clone()));
            }
        });
        let aws = Self { _runtime: runtime, service, table, port };
        aws.write("ca.pem", &identity.cert.pem());
        aws
    }

    pub(crate) fn home(&self) -> PathBuf {
        self.table.path().to_owned()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        self.table.write(file, text);
    }

    pub(crate) fn rule(&self, rule: impl Fn(&mut Call) -> bool + Send + 'static) {
        *self.service.rule.lock().unwrap() = Box::new(rule);
    }

    /// Changes each response of the table.
    pub(crate) fn edit_responses(&self, edit: fn(String) -> String) {
        *self.service.edit.lock().unwrap() = edit;
    }

    /// Denies all that the shipped policy does not allow for the election `billing`.
    pub(crate) fn assume(&self, role: &str) {
        let policy = self.table.run(&format!("table policy {role} --name billing")).ok().stdout;
        let policy: Value = serde_json::from_str(&policy).unwrap();
        self.rule(move |call| {
            policy["Statement"].as_array().unwrap().iter().any(|statement| {
                let keys = statement["Condition"]["ForAllValues:StringEquals"]["dynamodb:LeadingKeys"].as_array();
                statement["Action"].as_array().unwrap().contains(&json!(format!("dynamodb:{}", call.action)))
                    && keys.is_none_or(|keys| keys.contains(&json!(call.key())))
            })
        });
    }

    /// The requests since the last call.
    pub(crate) fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.service.calls.lock().unwrap())
    }

    /// The program with exported keys. As in a shell, `line` may begin with variables.
    pub(crate) fn command(&self, line: &str) -> Command {
        let (mut command, url) = (program(), format!("http://127.0.0.1:{}", self.port));
        command.current_dir(self.home()).env("HOME", self.home()).env("NO_PROXY", "127.0.0.1,localhost");
        command
            .envs(["", "_STS", "_SSO", "_SSO_OIDC", "_SIGNIN"].map(|name| (format!("AWS_ENDPOINT_URL{name}"), &url)));
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "EXPORTED"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        command.envs(line.split_whitespace().map_while(|word| word.split_once('=')));
        command.args(line.split_whitespace().skip_while(|word| word.contains('=')));
        command
    }

    pub(crate) fn run(&self, line: &str) -> Done {
        finish(self.command(line))
    }
}

impl Service {
    async fn serve(self: Arc<Self>, stream: tokio::net::TcpStream, tls: TlsAcceptor) -> anyhow::Result<()> {
        const HANDSHAKE: [u8; 1] = [22];
        let mut first = [0];
        stream.peek(&mut first).await?;
        let stream = if first == HANDSHAKE { Either::Left(tls.accept(stream).await?) } else { Either::Right(stream) };
        let service = hyper::service::service_fn(|request| async {
            let (status, body) = self.respond(request).await;
            Ok::<_, Infallible>(Response::builder().status(status).body(Body::from(body)).unwrap())
        });
        Ok(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await?)
    }

    async fn respond(&self, request: Request<Incoming>) -> (u16, Vec<u8>) {
        let (head, body) = request.into_parts();
        let body = to_bytes(Body::new(body), usize::MAX).await.unwrap_or_default();
        let header = |name| head.headers.get(name).map(|value| value.to_str().unwrap());
        let signer = header("authorization").and_then(|text| text.split(['=', '/']).nth(1)).unwrap_or("WEB").to_owned();
        if let Some(token) = header("x-amz-sso_bearer_token") {
            let keys = json!({
                "accessKeyId": token, "secretAccessKey": "s", "sessionToken": "t", "expiration": 4_000_000_000_000_u64,
            });
            return (200, json!({ "roleCredentials": keys }).to_string().into());
        }
        let Some((_, action)) = header("x-amz-target").and_then(|target| target.split_once('.')) else {
            let (_, action) = form_urlencoded::parse(&body).find(|(name, _)| name == "Action").unwrap();
            let assumed = format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>ROLE-OF-{signer}</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
            );
            return (200, assumed.into());
        };
        let mut call =
            Call { signer, action: action.to_owned(), body: serde_json::from_slice(&body).unwrap_or_default() };
        self.calls.lock().unwrap().push(call.clone());
        if !self.rule.lock().unwrap()(&mut call) {
            let denied =
                json!({ "__type": "com.amazon.coral.service#AccessDeniedException", "Message": "not authorized" });
            return (400, denied.to_string().into());
        }
        let (status, body) = self.engine.dispatch(action, call.body.to_string().into()).await;
        (status, self.edit.lock().unwrap()(String::from_utf8(body).unwrap()).into())
    }
}

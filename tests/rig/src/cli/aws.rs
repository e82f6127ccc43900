//! DynamoDB, IAM, STS and SSO on a loopback port, and a home directory with AWS settings.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};

use dynamo_elector::Embedded;
use serde_json::{Value, json};

use super::done::{Done, finish};
use super::place::Place;
use super::process::program;
use crate::server::{Faults, Request, Response, Server, certificate};
use crate::simulated::roles::Iam;

/// A request to DynamoDB.
#[derive(Debug, Clone)]
pub struct Call {
    /// The id of the access key.
    pub signer: String,
    pub action: String,
    pub body: Value,
}

impl Call {
    pub fn key(&self) -> Option<&str> {
        self.body["Key"]["key"]["S"].as_str()
    }
}

/// May change a request. `false` denies it.
type Rule = Box<dyn Fn(&mut Call) -> bool + Send>;

/// The code of the error with which a request fails, if it does.
type Failure = Box<dyn Fn(&Call) -> Option<&'static str> + Send>;

struct Service {
    engine: Embedded,
    rule: Mutex<Rule>,
    failure: Mutex<Failure>,
    calls: Mutex<Vec<Call>>,
    edit: Mutex<fn(String) -> String>,
}

pub struct Aws {
    server: Server,
    service: Arc<Service>,
    denied: Arc<Mutex<Vec<String>>>,
    pub table: Place,
    /// It serves HTTP, and HTTPS with the certificate in `~/ca.pem`.
    pub port: u16,
}

impl Aws {
    pub fn start() -> Self {
        let table = Place::with_table();
        let service = Arc::new(Service {
            engine: Embedded::open(table.file()).unwrap(),
            rule: Mutex::new(Box::new(|_| true)),
            failure: Mutex::new(Box::new(|_| None)),
            calls: Mutex::default(),
            edit: Mutex::new(|body| body),
        });
        let shared = Arc::clone(&service);
        let server = Server::with_handler(move |request| Arc::clone(&shared).respond(request));
        table.write("ca.pem", certificate());
        // This one authority replaces those of the host, which differ and are slow to load.
        let unrelated = rcgen::generate_simple_self_signed(["unrelated.test".to_owned()]).unwrap();
        table.write("system.pem", &unrelated.cert.pem());
        Self { port: server.address.port(), server, service, denied: Arc::default(), table }
    }

    pub fn home(&self) -> PathBuf {
        self.table.path().to_owned()
    }

    pub fn write(&self, file: &str, text: &str) {
        self.table.write(file, text);
    }

    pub fn rule(&self, rule: impl Fn(&mut Call) -> bool + Send + 'static) {
        *self.service.rule.lock().unwrap() = Box::new(rule);
    }

    /// Lets each request fail for which `failure` returns the code of an error.
    pub fn fail(&self, failure: impl Fn(&Call) -> Option<&'static str> + Send + 'static) {
        *self.service.failure.lock().unwrap() = Box::new(failure);
    }

    /// While it is set, no request gets a response.
    pub fn set_silent(&self, is_silent: bool) {
        self.server.set_faults(Faults { cut: is_silent, ..Faults::default() });
    }

    /// Changes each response of the table.
    pub fn edit_responses(&self, edit: fn(String) -> String) {
        *self.service.edit.lock().unwrap() = edit;
    }

    /// The printed policies for a name. `roles` has one, or several with blanks between them.
    pub fn policies(&self, roles: &str, name: &str) -> Iam {
        let print = |role| self.table.run(&["table", "policy", role, "--name", name]).ok().stdout;
        Iam::new(&roles.split(' ').map(print).collect::<Vec<_>>())
    }

    /// Denies all that the printed policies do not allow for the name `billing`.
    pub fn assume(&self, roles: &str) {
        self.enforce(self.policies(roles, "billing"));
    }

    pub fn enforce(&self, iam: Iam) {
        let denied = Arc::clone(&self.denied);
        self.rule(move |call| {
            let denial = iam.denies(&call.action, &call.body.to_string());
            denied.lock().unwrap().extend(denial.clone());
            denial.is_none()
        });
    }

    /// What the policies have denied since the last call.
    pub fn denied(&self) -> Vec<String> {
        std::mem::take(&mut self.denied.lock().unwrap())
    }

    /// The requests since the last call.
    pub fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.service.calls.lock().unwrap())
    }

    /// The program with exported keys. As in a shell, `line` may begin with variables.
    pub fn command(&self, line: &str) -> Command {
        let (mut command, url) = (program(), format!("http://127.0.0.1:{}", self.port));
        command.current_dir(self.home()).env("HOME", self.home()).env("NO_PROXY", "127.0.0.1,localhost");
        command.env("SSL_CERT_FILE", self.home().join("system.pem")).env_remove("SSL_CERT_DIR");
        command
            .envs(["", "_STS", "_SSO", "_SSO_OIDC", "_SIGNIN"].map(|name| (format!("AWS_ENDPOINT_URL{name}"), &url)));
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "EXPORTED"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        command.envs(line.split_whitespace().map_while(|word| word.split_once('=')));
        command.args(line.split_whitespace().skip_while(|word| word.contains('=')));
        command
    }

    pub fn run(&self, line: &str) -> Done {
        finish(self.command(line))
    }
}

impl Service {
    async fn respond(self: Arc<Self>, mut request: Request) -> Response {
        let signer =
            request.header("authorization").and_then(|text| text.split(['=', '/']).nth(1)).unwrap_or("WEB").to_owned();
        if let Some(token) = request.header("x-amz-sso_bearer_token") {
            let keys = json!({
                "accessKeyId": token, "secretAccessKey": "s", "sessionToken": "t", "expiration": 4_000_000_000_000_u64,
            });
            return Response::new(200, json!({ "roleCredentials": keys }).to_string());
        }
        let Some(action) = request.operation() else {
            let (_, action) = form_urlencoded::parse(&request.body).find(|(name, _)| name == "Action").unwrap();
            let assumed = format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>ROLE-OF-{signer}</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
            );
            return Response::new(200, assumed);
        };
        let mut call = Call { signer, action: action.to_owned(), body: request.json.clone() };
        self.calls.lock().unwrap().push(call.clone());
        if !self.rule.lock().unwrap()(&mut call) {
            let denied =
                json!({ "__type": "com.amazon.coral.service#AccessDeniedException", "Message": "not authorized" });
            return Response::new(400, denied.to_string());
        }
        if let Some(code) = self.failure.lock().unwrap()(&call) {
            let error = json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{code}"), "message": code });
            return Response::new(if code == "InternalServerError" { 500 } else { 400 }, error.to_string());
        }
        request.body = call.body.to_string().into();
        let mut response = request.dispatch(self.engine.clone()).await;
        response.body = self.edit.lock().unwrap()(String::from_utf8(response.body).unwrap()).into();
        response
    }
}

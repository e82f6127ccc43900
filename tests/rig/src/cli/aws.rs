//! Mocks of DynamoDB, IAM, STS and SSO on a loopback port, and a home directory with AWS settings.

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
    /// The ID of the access key that signed the request.
    pub signer: String,
    pub action: String,
    pub body: Value,
}

impl Call {
    pub fn key(&self) -> Option<&str> {
        self.body["Key"]["key"]["S"].as_str()
    }
}

/// A function that may change a request, and returns whether the request is allowed.
type Rule = Box<dyn Fn(&mut Call) -> bool + Send>;

/// A function that returns the error code with which a request fails, or `None` to serve the request normally.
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
    /// The server's port, which serves HTTP, and HTTPS with the certificate in `~/ca.pem`.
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
        // `system.pem` replaces the host's certificate authorities, which differ between hosts and are slow to load.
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

    /// Passes each request to `rule`, which may change the request. If `rule` returns false, the request is denied.
    pub fn rule(&self, rule: impl Fn(&mut Call) -> bool + Send + 'static) {
        *self.service.rule.lock().unwrap() = Box::new(rule);
    }

    /// Passes each request to `failure`. If `failure` returns an error code, the request fails with that code.
    pub fn fail(&self, failure: impl Fn(&Call) -> Option<&'static str> + Send + 'static) {
        *self.service.failure.lock().unwrap() = Box::new(failure);
    }

    /// While the server is silent, no request gets a response.
    pub fn set_silent(&self, is_silent: bool) {
        self.server.set_faults(Faults { cut: is_silent, ..Faults::default() });
    }

    /// Passes the body of each response from the embedded table through `edit`.
    pub fn edit_responses(&self, edit: fn(String) -> String) {
        *self.service.edit.lock().unwrap() = edit;
    }

    /// The policies that `table policy` prints for `name`. `roles` is one role, or several roles separated by spaces.
    pub fn policies(&self, roles: &str, name: &str) -> Iam {
        let print = |role| self.table.run(&["table", "policy", role, "--name", name]).ok().stdout;
        let policies: Vec<String> = roles.split(' ').map(print).collect();
        Iam::new(&policies)
    }

    /// Enforces the policies that `table policy` prints for `roles` and the name `billing`.
    pub fn assume(&self, roles: &str) {
        self.enforce(self.policies(roles, "billing"));
    }

    pub fn enforce(&self, iam: Iam) {
        let denied = Arc::clone(&self.denied);
        self.rule(move |call| {
            let Some(denial) = iam.denies(&call.action, &call.body.to_string()) else { return true };
            denied.lock().unwrap().push(denial);
            false
        });
    }

    /// The requests that the policies have denied since the last call of this method.
    pub fn denied(&self) -> Vec<String> {
        std::mem::take(&mut self.denied.lock().unwrap())
    }

    /// The requests to DynamoDB since the last call of this method.
    pub fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.service.calls.lock().unwrap())
    }

    /// Builds a `dynamo-elector` command with an access key in its environment, and with this server as the endpoint of
    /// all AWS services. As in a shell, `line` may begin with assignments of environment variables.
    pub fn command(&self, line: &str) -> Command {
        let mut command = program();
        command.current_dir(self.home()).env("HOME", self.home()).env("NO_PROXY", "127.0.0.1,localhost");
        command.env("SSL_CERT_FILE", self.home().join("system.pem")).env_remove("SSL_CERT_DIR");

        let url = format!("http://127.0.0.1:{}", self.port);
        for service in ["", "_STS", "_SSO", "_SSO_OIDC", "_SIGNIN"] {
            command.env(format!("AWS_ENDPOINT_URL{service}"), &url);
        }
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "EXPORTED"), ("AWS_SECRET_ACCESS_KEY", "s")]);

        let variables = line.split_whitespace().map_while(|word| word.split_once('='));
        let arguments = line.split_whitespace().skip_while(|word| word.contains('='));
        command.envs(variables).args(arguments);
        command
    }

    pub fn run(&self, line: &str) -> Done {
        finish(self.command(line))
    }
}

impl Service {
    async fn respond(self: Arc<Self>, mut request: Request) -> Response {
        if let Some(bearer_token) = request.header("x-amz-sso_bearer_token") {
            return sso_credentials(bearer_token);
        }
        let Some(action) = request.operation() else { return sts_credentials(&request) };

        let mut call =
            Call { signer: signer(&request).to_owned(), action: action.to_owned(), body: request.json.clone() };
        self.calls.lock().unwrap().push(call.clone());

        let is_allowed = self.rule.lock().unwrap()(&mut call);
        if !is_allowed {
            return access_denied();
        }
        if let Some(code) = self.failure.lock().unwrap()(&call) {
            return dynamodb_error(code);
        }

        // `self.rule` may have changed `call.body`.
        request.body = call.body.to_string().into();
        let mut response = request.dispatch(self.engine.clone()).await;

        let edit = *self.edit.lock().unwrap();
        let body = String::from_utf8(response.body).unwrap();
        response.body = edit(body).into();
        response
    }
}

/// The ID of the access key that signed a request. Returns `WEB` for a web identity request, which is unsigned.
fn signer(request: &Request) -> &str {
    // The header begins with `AWS4-HMAC-SHA256 Credential=ID/`.
    let key_id = request.header("authorization").and_then(|header| header.split(['=', '/']).nth(1));
    key_id.unwrap_or("WEB")
}

/// The response of SSO: credentials whose access key ID is the bearer token.
fn sso_credentials(bearer_token: &str) -> Response {
    let credentials = json!({
        "accessKeyId": bearer_token, "secretAccessKey": "s", "sessionToken": "t", "expiration": 4_000_000_000_000_u64,
    });
    Response::new(200, json!({ "roleCredentials": credentials }).to_string())
}

/// The response of STS to a request to assume a role: credentials whose access key ID is `ROLE-OF-{signer}`.
fn sts_credentials(request: &Request) -> Response {
    let signer = signer(request);
    let (_, action) = form_urlencoded::parse(&request.body).find(|(name, _)| name == "Action").unwrap();

    let body = format!(
        "<{action}Response><{action}Result><Credentials><AccessKeyId>ROLE-OF-{signer}</AccessKeyId>\
         <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
         <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
    );
    Response::new(200, body)
}

fn access_denied() -> Response {
    let error = json!({ "__type": "com.amazon.coral.service#AccessDeniedException", "Message": "not authorized" });
    Response::new(400, error.to_string())
}

fn dynamodb_error(code: &str) -> Response {
    let status = if code == "InternalServerError" { 500 } else { 400 };
    let error = json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{code}"), "message": code });
    Response::new(status, error.to_string())
}

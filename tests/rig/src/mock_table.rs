//! A mock DynamoDB for tests that are not written in Rust: `mock-table FILE`
//!
//! The program serves the embedded table in `FILE` on a loopback port, and prints its URL. Each line of its input then
//! sets how the table behaves, and is answered with the number of writes that were sent so far. The program ends with its input.
//!
//! | line | behaviour |
//! | --- | --- |
//! | `works` | no faults |
//! | `delays MILLISECONDS` | each response is late by this time |
//! | `hangs` | no request gets a response |
//! | `fails STATUS CODE` | each request gets this error |
//! | `loses-response NUMBER STATUS CODE` | the write with this number, from 1, is applied and gets the status 500. All further requests get this error |
//! | `enforces POLICY` | the requests that this IAM policy does not allow are denied |

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::server::{Faults, Request, Response, Server};
use dynamo_elector_rig::simulated::roles::Iam;

enum Behaviour {
    Works,
    Fails { status: u16, code: String },
    LosesResponse { writes_before: usize, then: Box<Self> },
    Enforces(Iam),
}

impl Behaviour {
    fn parse(line: &str) -> Self {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "works" | "delays" | "hangs" => Self::Works,
            "fails" => {
                let (status, code) = rest.split_once(' ').expect(line);
                Self::Fails { status: status.parse().expect(line), code: code.to_owned() }
            }
            "loses-response" => {
                let (number, error) = rest.split_once(' ').expect(line);
                let then = Box::new(Self::parse(&format!("fails {error}")));
                Self::LosesResponse { writes_before: number.parse::<usize>().expect(line) - 1, then }
            }
            "enforces" => Self::Enforces(Iam::new(&[rest.to_owned()])),
            _ => panic!("unknown behaviour: {line}"),
        }
    }

    /// The error that `request` gets without being applied.
    fn refusal(&self, request: &Request) -> Option<Response> {
        match self {
            Self::Works | Self::LosesResponse { .. } => None,
            Self::Fails { status, code } => Some(Response::error(*status, code)),
            Self::Enforces(iam) => {
                let denial = iam.denies(request.operation()?, &request.json.to_string());
                denial.map(|_| Response::error(400, "AccessDeniedException"))
            }
        }
    }
}

fn is_write(operation: &str) -> bool {
    matches!(operation, "PutItem" | "UpdateItem" | "DeleteItem" | "TransactWriteItems")
}

async fn respond(request: Request, engine: Embedded, behaviour: Arc<Mutex<Behaviour>>) -> Response {
    let refusal = behaviour.lock().unwrap().refusal(&request);
    if let Some(refusal) = refusal {
        return refusal;
    }

    let is_write = request.operation().is_some_and(is_write);
    let response = request.dispatch(engine).await;

    let mut behaviour = behaviour.lock().unwrap();
    if is_write
        && response.status == 200
        && let Behaviour::LosesResponse { writes_before, then } = &mut *behaviour
    {
        if *writes_before == 0 {
            *behaviour = std::mem::replace(then, Behaviour::Works);
            return Response::error(500, "InternalServerError");
        }
        *writes_before -= 1;
    }
    response
}

#[allow(clippy::print_stdout, reason = "the test reads this output")]
fn main() {
    let file = std::env::args().nth(1).expect("usage: mock-table FILE");
    let engine = Embedded::open(file).unwrap();
    let behaviour = Arc::new(Mutex::new(Behaviour::Works));
    let shared = Arc::clone(&behaviour);
    let server = Server::with_handler(move |request| respond(request, engine.clone(), Arc::clone(&shared)));
    println!("{}", server.url());

    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        *behaviour.lock().unwrap() = Behaviour::parse(&line);
        let delay = line.strip_prefix("delays ").map_or(0, |millis| millis.parse().expect(&line));
        server.set_faults(Faults {
            cut: line == "hangs",
            response_delay: Duration::from_millis(delay),
            ..Faults::default()
        });
        println!("{}", server.calls_since(0).iter().filter(|call| is_write(&call.operation)).count());
    }
}

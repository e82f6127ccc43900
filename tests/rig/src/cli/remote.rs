//! Serves the table of a [`Place`] over a network that loses messages, to processes whose wall clock a test can shift.

use std::process::Command;
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::primitives::{DateTime, DateTimeFormat};
use dynamo_elector::Embedded;

use super::place::{Place, TIMING};
use super::process::program;
use crate::clock::wall_clock;
use crate::server::{Request, Response, Server};

/// The C source of a library for `LD_PRELOAD` that shifts the wall clock of one process. The library reads the shift in
/// seconds from the symbolic link `clock`, whose target is a number. The host's clock does not change.
const STEPPED_CLOCK: &str = r#"
#ifdef __linux__
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    char step[32] = {0};
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && readlink(LINK, step, sizeof step - 1) > 0) time->tv_sec += atol(step);
    return result;
}
#endif
"#;

/// What the network does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Delivered,
    RequestLost,
    ResponseLost,
}

type Rule = Box<dyn FnMut(&Request) -> Fate + Send>;

/// Serves a test's table file over HTTP. Like DynamoDB, it sends its time in the `date` header of each response.
pub struct Remote {
    server: Server,
    rule: Arc<Mutex<Rule>>,
    /// The test's folder. Commands started through `place` open the table file directly, without faults.
    pub place: Place,
}

impl Remote {
    pub fn start() -> Self {
        let place = Place::with_table();
        compile_stepped_clock(&place);

        let engine = Embedded::open(place.file()).unwrap();
        let rule = Arc::new(Mutex::<Rule>::new(Box::new(|_| Fate::Delivered)));
        let shared_rule = Arc::clone(&rule);
        let server = Server::with_handler(move |request| {
            let fate = shared_rule.lock().unwrap()(&request);
            respond(request, fate, engine.clone())
        });

        Self { server, rule, place }
    }

    /// Lets `rule` choose the fate of each further request.
    pub fn rule(&self, rule: impl FnMut(&Request) -> Fate + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    /// Sets the wall clock of all [commands](Self::command) ahead of the host's by `seconds`. This works only on Linux.
    pub fn step_clock(&self, seconds: i64) {
        // A rename replaces the link atomically.
        let next = self.place.path().join("clock.next");
        std::os::unix::fs::symlink(seconds.to_string(), &next).unwrap();
        std::fs::rename(next, self.place.path().join("clock")).unwrap();
    }

    /// Builds a `dynamo-elector` command that reaches the table through this server, with a lease of three seconds. The
    /// command runs in the folder of `self.place`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = program();
        command.args(["--endpoint-url", &self.server.url(), "--timing", TIMING]).args(arguments);
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "x"), ("AWS_SECRET_ACCESS_KEY", "x")]);
        command.env("NO_PROXY", "127.0.0.1").env("LD_PRELOAD", self.place.path().join("clock.so"));
        command.current_dir(self.place.path());
        command
    }
}

/// Compiles [`STEPPED_CLOCK`] to `clock.so` in the test's folder.
fn compile_stepped_clock(place: &Place) {
    place.write("clock.c", STEPPED_CLOCK);
    let define_link = format!(r#"-DLINK="{}""#, place.path().join("clock").display());

    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", &define_link, "-o", "clock.so", "clock.c"]).current_dir(place.path());
    let status = compiler.status().unwrap();
    assert!(status.success(), "could not compile clock.c: {status}");
}

/// Serves a request. The future never finishes if the request or the response is lost.
async fn respond(request: Request, fate: Fate, engine: Embedded) -> Response {
    if fate == Fate::RequestLost {
        return std::future::pending().await;
    }

    let response = request.dispatch(engine).await;
    if fate == Fate::ResponseLost {
        return std::future::pending().await;
    }

    let whole_seconds = DateTime::from(wall_clock()).secs();
    let date = DateTime::from_secs(whole_seconds).fmt(DateTimeFormat::HttpDate).unwrap();
    response.with_header("date", &date)
}

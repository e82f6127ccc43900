//! The table of a [`Place`] behind a network that loses messages, and processes whose wall clock steps.

use std::process::Command;
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::primitives::{DateTime, DateTimeFormat};
use dynamo_elector::Embedded;

use super::place::Place;
use super::process::program;
use crate::clock::wall_clock;
use crate::server::{Request, Server};

/// Adds to the wall clock of one process the seconds that the link `clock` names. The host's clock stays as it is.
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

/// What becomes of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Delivered,
    RequestLost,
    ResponseLost,
}

type Rule = Box<dyn FnMut(&Request) -> Fate + Send>;

/// Like DynamoDB, it gives its time with each response.
pub struct Remote {
    server: Server,
    rule: Arc<Mutex<Rule>>,
    /// Its commands use the table directly, without faults.
    pub place: Place,
}

impl Remote {
    pub fn start() -> Self {
        let place = Place::with_table();
        place.write("clock.c", STEPPED_CLOCK);
        let mut compiler = Command::new("cc");
        let link = format!(r#"-DLINK="{}""#, place.path().join("clock").display());
        compiler.args(["-shared", "-fPIC", &link, "-o", "clock.so", "clock.c"]).current_dir(place.path());
        assert!(compiler.status().unwrap().success());

        let engine = Embedded::open(place.file()).unwrap();
        let rule = Arc::new(Mutex::<Rule>::new(Box::new(|_| Fate::Delivered)));
        let shared = Arc::clone(&rule);
        let server = Server::with_handler(move |request| {
            let (fate, engine) = (shared.lock().unwrap()(&request), engine.clone());
            async move {
                if fate == Fate::RequestLost {
                    return std::future::pending().await;
                }
                let response = request.dispatch(engine).await;
                if fate == Fate::ResponseLost {
                    return std::future::pending().await;
                }
                let now = DateTime::from_secs(DateTime::from(wall_clock()).secs());
                response.with_header("date", &now.fmt(DateTimeFormat::HttpDate).unwrap())
            }
        });
        Self { server, rule, place }
    }

    pub fn rule(&self, rule: impl FnMut(&Request) -> Fate + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    /// The wall clock of all [commands](Self::command) is ahead by so many seconds from now on. It needs Linux.
    pub fn step_clock(&self, seconds: i64) {
        let next = self.place.path().join("clock.next");
        std::os::unix::fs::symlink(seconds.to_string(), &next).unwrap();
        std::fs::rename(next, self.place.path().join("clock")).unwrap();
    }

    /// The program in the folder of the place, with a lease of three seconds.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = program();
        command.args(["--endpoint-url", &self.server.url(), "--timing", "aggressive"]).args(arguments);
        command.envs([("AWS_REGION", "eu-west-1"), ("AWS_ACCESS_KEY_ID", "x"), ("AWS_SECRET_ACCESS_KEY", "x")]);
        command.env("NO_PROXY", "127.0.0.1").env("LD_PRELOAD", self.place.path().join("clock.so"));
        command.current_dir(self.place.path());
        command
    }
}

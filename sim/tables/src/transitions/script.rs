//! Scripts of inputs that bring a holder into a state.

use std::ops::{Deref, DerefMut};

use self::In::*;
use super::*;

/// One input to a holder. The number is the input's time in milliseconds.
#[derive(Debug, Clone)]
pub(super) enum In {
    /// Asserts that a write is due, and sends it with this version.
    Send(u64, &'static str),
    /// The store has applied the latest write in flight.
    Applied(u64),
    /// The store has refused the latest write in flight, and returned this record.
    Refused(u64, ReadResult),
    /// The latest write in flight has failed with an unknown outcome.
    Unknown(u64),
    /// Delivers an `Applied`, `Refused` or `Unknown` to the write of this version, instead of to the latest write.
    To(&'static str, Box<In>),
    /// Asserts that a read is due, and gives it this result. `None` is a failed read.
    Read(u64, Option<ReadResult>),
    /// The holder checks its deadline.
    Expire(u64),
    /// The holder takes a step, but no request is sent.
    StepAt(u64),
    Resign,
    WorkEnded(u64),
    Abandon,
    /// An extra heartbeat is requested.
    Renew(u64),
}

/// A holder, and the versions that it has sent.
#[derive(Debug, Clone)]
pub(super) struct Scripted {
    holder: Holder,
    sent: Vec<Version>,
}

impl Deref for Scripted {
    type Target = Holder;

    fn deref(&self) -> &Holder {
        &self.holder
    }
}

impl DerefMut for Scripted {
    fn deref_mut(&mut self) -> &mut Holder {
        &mut self.holder
    }
}

impl Scripted {
    /// Begins a claim that replaces the version `expected`, or that creates the record if that is `None`.
    pub(super) fn claim(expected: Option<&str>, fencing_token: u64, timing: HolderTiming, time: u64) -> Self {
        let proof = claimable(expected.map(version), fencing_token);
        Self { holder: Holder::claim(&proof, timing, at(time)), sent: Vec::new() }
    }

    /// Calls [`Holder::begin`], and remembers the version for [`respond`](Self::respond).
    pub(super) fn begin(&mut self, sent: SentAt, version: Version) -> Write {
        self.sent.push(version.clone());
        self.holder.begin(sent, version)
    }

    /// Delivers `response` to the latest write that the holder awaits. Does nothing if there is no such write.
    pub(super) fn respond(&mut self, response: &Response, time: u64, jitter: f64) {
        let latest_awaited = self.sent.iter().rfind(|version| self.holder.awaits(version));
        if let Some(version) = latest_awaited {
            self.holder.on_response(version, response, at(time), jitter);
        }
    }

    pub(super) fn feed(&mut self, input: &In) {
        match input {
            Send(time, name) => {
                let step = self.step(at(*time));
                assert_eq!(step, Step::Send, "{name} is due");
                self.begin(SentAt(at(*time)), version(name));
            }
            Applied(_) | Refused(..) | Unknown(_) => {
                let (time, response) = input.to_response();
                self.respond(&response, time, 0.0);
            }
            To(name, input) => {
                let (time, response) = input.to_response();
                self.on_response(&version(name), &response, at(time), 0.0);
            }
            Read(time, seen) => {
                let step = self.step(at(*time));
                assert_eq!(step, Step::Read, "a read is due");
                self.begin_read();
                self.on_read(seen.as_ref(), at(*time), 0.0);
            }

            Expire(time) => self.expire(at(*time)),
            StepAt(time) => {
                self.step(at(*time));
            }
            Resign => self.resign(),
            WorkEnded(time) => self.work_ended(at(*time)),
            Abandon => self.abandon(),
            Renew(time) => self.renew_now(at(*time)),
        }
    }
}

impl In {
    /// The time and the response that this input stands for. Panics if the input is no response to a write.
    fn to_response(&self) -> (u64, Response) {
        match self {
            Applied(time) => (*time, Response::Applied),
            Refused(time, seen) => (*time, Response::Refused(seen.clone())),
            Unknown(time) => (*time, Response::Unknown),
            other => panic!("{other:?} is no response to a write"),
        }
    }
}

/// The state of a holder after `script`. The holder begins at time 0 to claim the version `old`, with fencing token 3.
pub(super) fn after(script: &[In]) -> Scripted {
    let mut holder = Scripted::claim(Some("old"), 3, timing(), 0);
    for input in script {
        holder.feed(input);
    }
    holder
}

/// The script that wins the lease: the claim is sent at time 0 with the version `a`, and is acknowledged at 10 ms.
pub(super) fn holding() -> Vec<In> {
    vec![Send(0, "a"), Applied(10)]
}

/// `script`, followed by the inputs `more`.
pub(super) fn with(mut script: Vec<In>, more: &[In]) -> Vec<In> {
    script.extend_from_slice(more);
    script
}

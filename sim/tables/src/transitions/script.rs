//! Scripts of inputs that bring a holder into a state.

use std::ops::{Deref, DerefMut};

use self::In::*;
use super::*;

/// One input to a holder, at a time in milliseconds.
#[derive(Debug, Clone)]
pub(super) enum In {
    Send(u64, &'static str),
    Applied(u64),
    Refused(u64, ReadResult),
    Unknown(u64),
    /// The answer to the write of this name. The others answer the latest write.
    To(&'static str, Box<In>),
    Read(u64, Option<ReadResult>),
    Expire(u64),
    /// Time passes, and nothing is sent.
    Poll(u64),
    Resign,
    WorkEnded(u64),
    Abandon,
    Beat(u64),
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
    pub(super) fn claim(expected: Option<&str>, token: u64, timing: HolderTiming, time: u64) -> Self {
        Self { holder: Holder::claim(&claimable(expected.map(version), token), timing, at(time)), sent: Vec::new() }
    }

    pub(super) fn begin(&mut self, sent: SentAt, version: Version) -> Write {
        self.sent.push(version.clone());
        self.holder.begin(sent, version)
    }

    /// Answers the latest write, if its answer is awaited.
    pub(super) fn answer(&mut self, response: &Response, time: u64, jitter: f64) {
        if let Some(latest) = self.sent.iter().rev().find(|version| self.holder.awaits(version)) {
            self.holder.on_response(latest, response, at(time), jitter);
        }
    }

    pub(super) fn feed(&mut self, input: &In) {
        match input {
            Send(time, name) => {
                assert_eq!(self.step(at(*time)), Step::Send, "{name} is due");
                self.begin(SentAt(at(*time)), version(name));
            }
            Applied(time) => self.answer(&Response::Applied, *time, 0.0),
            Refused(time, seen) => self.answer(&Response::Refused(seen.clone()), *time, 0.0),
            Unknown(time) => self.answer(&Response::Unknown, *time, 0.0),
            To(name, input) => match &**input {
                Applied(time) => self.on_response(&version(name), &Response::Applied, at(*time), 0.0),
                Refused(time, seen) => {
                    self.on_response(&version(name), &Response::Refused(seen.clone()), at(*time), 0.0)
                }
                Unknown(time) => self.on_response(&version(name), &Response::Unknown, at(*time), 0.0),
                other => panic!("{other:?} is no answer"),
            },
            Read(time, seen) => {
                assert_eq!(self.step(at(*time)), Step::Read, "a read is due");
                self.begin_read();
                self.on_read(seen.as_ref(), at(*time), 0.0);
            }
            Expire(time) => self.expire(at(*time)),
            Poll(time) => _ = self.step(at(*time)),
            Resign => self.resign(),
            WorkEnded(time) => self.work_ended(at(*time)),
            Abandon => self.abandon(),
            Beat(time) => self.renew_now(at(*time)),
        }
    }
}

/// A holder that has claimed version `old` with token 3, after these inputs.
pub(super) fn after(script: &[In]) -> Scripted {
    let mut holder = Scripted::claim(Some("old"), 3, timing(), 0);
    script.iter().for_each(|input| holder.feed(input));
    holder
}

/// Claimed at 0 with version `a`, acknowledged at 10 ms.
pub(super) fn holding() -> Vec<In> {
    vec![Send(0, "a"), Applied(10)]
}

pub(super) fn with(mut script: Vec<In>, more: &[In]) -> Vec<In> {
    script.extend_from_slice(more);
    script
}

//! What operators can ask of an election, from any machine (R15): a handoff, a certain next leader, or a pause.

use std::sync::Arc;
use std::time::Duration;

use super::client::LockClient;
use super::records::{no_record, refuse_newer};
use super::tries::{OPERATOR_PATIENCE, Tries};
use crate::error::{Error, ErrorKind};
use crate::lease::{Context, no_randomness};
use crate::protocol::{Instruction, MOST_PAUSE, SentAt};
use crate::store::{Instruct, Key, LockRecord, Written, check_instruction};

/// How often the record is read while an operator waits.
const READ_EVERY: Duration = Duration::from_millis(250);
/// A term usually ends within this time after a request: three heartbeats and the drain of five seconds.
const WAIT: Duration = Duration::from_secs(30);

/// Lets an operator move leadership, and pause or resume elections; see [`LockClient::operator`].
///
/// The instructions are written into the election's record, so they need the same permissions as a candidate, and no
/// connection to the leader. Holders of plain locks ignore requests: see [`LockClient::force_release_term`].
///
/// If DynamoDB throttles an instruction, or the record changes before it is written, it is retried for up to 15 s.
///
/// ```
/// # use dynamo_elector::{Error, Handoff, LockClient};
/// # async fn example(locks: LockClient) -> Result<(), Error> {
/// let operator = locks.operator("alice").reason("new kernel on web-1");
/// match operator.transfer("nightly-billing", "web-3").await? {
///     Handoff::Done(leader) => println!("{} leads", leader.owner()),
///     Handoff::Overtaken(leader) => println!("{} was faster", leader.owner()),
///     _ => println!("the leader has not stopped its work yet"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "an operator does nothing until one of its methods is awaited"]
pub struct Operator {
    locks: LockClient,
    instruction: Instruction,
    wait: Duration,
    term: Option<u64>,
}

/// The outcome of a request to hand off, resign or transfer.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Handoff {
    /// Another term has begun. The record names its leader. After a transfer, it is the candidate that was nominated.
    Done(LockRecord),
    /// Another term has begun, but its leader is not the nominated candidate.
    Overtaken(LockRecord),
    /// The request was written, but no other term has begun in time. The leader will step down once it has seen the
    /// request and its work has stopped. A leader that runs an older version never sees the request.
    ///
    /// If the election was paused meanwhile, this is returned as soon as its leader has stepped down.
    InProgress(LockRecord),
}

/// # Operators
impl LockClient {
    /// Returns an operator named `by`. The name appears in the record and in the leader's log.
    pub fn operator(&self, by: impl Into<String>) -> Operator {
        let instruction = Instruction { by: by.into(), ..Instruction::default() };
        Operator { locks: self.clone(), instruction, wait: WAIT, term: None }
    }
}

impl Operator {
    /// Sets a human-readable reason for the instruction. At most 256 bytes.
    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.instruction.reason = Some(reason.into());
        self
    }

    /// How long a call waits for the next leader. Default: 30 s, which is enough for work that stops within its
    /// [drain timeout](crate::ElectorBuilder::drain_timeout).
    pub fn wait(mut self, time: Duration) -> Self {
        self.wait = time;
        self
    }

    /// Binds [`hand_off`](Self::hand_off), [`resign`](Self::resign) and [`transfer`](Self::transfer) to the term with this
    /// fencing token. If another term has begun, they fail with [`ErrorKind::Refused`], and its leader stays. Default: they
    /// concern whichever process leads when they are called. A pause always concerns the whole election.
    pub fn only_term(mut self, fencing_token: u64) -> Self {
        self.term = Some(fencing_token);
        self
    }

    /// Asks the leader to hand off, as [`Elector::hand_off`](crate::Elector::hand_off) does: it announces its end, stops
    /// its work, and lets another candidate lead. If there is no other candidate, it leads again after one lease.
    ///
    /// The leader sees the request at its next heartbeat.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::NotHeld`] if nobody leads, and [`ErrorKind::NoRecord`] if nobody ever has.
    /// - [`ErrorKind::Refused`] if the holder has a plain lock, or is a third-party client; see also
    ///   [`only_term`](Self::only_term).
    /// - [`ErrorKind::InvalidInput`] for texts that are too long, or that have control characters.
    /// - Otherwise the error of the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the wait. The leader may have been asked.
    pub async fn hand_off(&self, name: impl Into<Key>) -> Result<Handoff, Error> {
        self.step_down(name.into(), false).await
    }

    /// Like [`hand_off`](Self::hand_off), but without an announcement: the work must stop as soon as the leader sees
    /// the request.
    ///
    /// # Errors
    ///
    /// As [`hand_off`](Self::hand_off).
    ///
    /// # Cancel safety
    ///
    /// As [`hand_off`](Self::hand_off).
    pub async fn resign(&self, name: impl Into<Key>) -> Result<Handoff, Error> {
        self.step_down(name.into(), true).await
    }

    /// Makes a certain candidate the next leader. `to` is its [owner name](LockClient::owner) or its
    /// [candidate name](crate::ElectorBuilder::candidate_name), by default the name of its host.
    ///
    /// The candidate is nominated. If it is ready to lead, it accepts, and the leader hands off to it. If it does not
    /// accept, the leader stays. Other candidates let it claim first, for 2 s at most. Third-party clients do not wait.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::Refused`] if the candidate did not accept in time, or if another operator has nominated another
    ///   one. The leader stays.
    /// - Otherwise as [`hand_off`](Self::hand_off).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the wait. The candidate may still accept until the next term begins.
    pub async fn transfer(&self, name: impl Into<Key>, to: impl Into<String>) -> Result<Handoff, Error> {
        let (key, to) = (self.locks.key(name.into())?, to.into());
        let nomination = self.identified(Instruction { candidate: Some(to.clone()), ..self.instruction.clone() })?;
        let tries = &mut self.tries();
        let (record, token) = self.leader(tries, &key).await?;
        if record.owner() == to || record.candidate_name() == Some(&*to) {
            return Ok(Handoff::Done(record));
        }
        let record = self.nominate(tries, &key, record, token, &nomination).await?;
        match self.accepted(&key, record, &nomination).await? {
            Some(owner) => Ok(match self.next_term(&key, token, None).await? {
                Handoff::Done(record) if record.owner() != owner => Handoff::Overtaken(record),
                other => other,
            }),
            None => {
                let timing = self.locks.timing();
                Err(refused(format!(
                    "{to} did not accept the leadership of {key} in time, so the leader is unchanged: is {to} \
                     running, ready and not paused, and is that its name or that of its host? Candidates read at \
                     least every {:?}",
                    timing.poll().max(timing.heartbeat())
                )))
            }
        }
    }

    /// Pauses an election: nobody becomes its leader until it is [resumed](Self::resume). The current leader hands off,
    /// but the call does not wait for that. Returns the resulting record.
    ///
    /// If the election already has a [pause](LockRecord::pause), that pause stays, but a leader that it allowed to
    /// finish its term now hands off. Third-party clients, and versions without operator support, ignore a pause.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::NoRecord`] if nobody has ever led.
    /// - [`ErrorKind::Held`] if the record changed each time before it could be paused.
    /// - [`ErrorKind::InvalidInput`] for texts that are too long, or that have control characters.
    /// - Otherwise the error of the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the request in flight, which may have been applied.
    pub async fn pause(&self, name: impl Into<Key>) -> Result<LockRecord, Error> {
        self.pause_record(name.into(), true).await
    }

    /// Like [`pause`](Self::pause), but the current leader stays until its term ends for another reason.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    ///
    /// # Cancel safety
    ///
    /// As [`pause`](Self::pause).
    pub async fn pause_after_term(&self, name: impl Into<Key>) -> Result<LockRecord, Error> {
        self.pause_record(name.into(), false).await
    }

    /// Ends the pause of an election, whoever has paused it. Returns the record as it is then.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    ///
    /// # Cancel safety
    ///
    /// As [`pause`](Self::pause).
    pub async fn resume(&self, name: impl Into<Key>) -> Result<LockRecord, Error> {
        let key = self.locks.key(name.into())?;
        let tries = &mut self.tries();
        loop {
            let record = self.read(tries, &key).await?;
            let Some(pause) = record.pause().map(|pause| pause.id.clone()) else { return Ok(record) };
            if let Ok(record) = self.write(tries, &key, &Instruct::Resume { pause }).await? {
                return Ok(record);
            }
            tries.back_off(busy(&key)).await?;
        }
    }

    fn tries(&self) -> Tries<'_> {
        self.locks.tries(OPERATOR_PATIENCE)
    }

    /// The instruction with an id and the present time.
    fn identified(&self, instruction: Instruction) -> Result<Instruction, Error> {
        check_instruction(&instruction)?;
        let context = self.locks.context();
        let id = context.background_random.version().ok_or_else(no_randomness)?;
        Ok(Instruction { id: id.as_str().to_owned(), at: context.wall_text(), ..instruction })
    }

    async fn read(&self, tries: &mut Tries<'_>, key: &Key) -> Result<LockRecord, Error> {
        let record = tries.send(|| self.locks.get(key.clone())).await?.ok_or_else(|| no_record(key))?;
        refuse_newer(&record)?;
        Ok(record)
    }

    /// The record while somebody leads who can be asked, and the token of that term.
    async fn leader(&self, tries: &mut Tries<'_>, key: &Key) -> Result<(LockRecord, u64), Error> {
        let record = self.read(tries, key).await?;
        if record.is_released() {
            let why = record.pause().map_or_else(
                || "its last term has ended".to_owned(),
                |pause| format!("{} has paused the election, so resume it first", pause.by),
            );
            return Err(Error::new(ErrorKind::NotHeld, format!("nobody leads {key}: {why}")));
        }
        match record.fencing_token().filter(|_| record.candidate_name().is_some()) {
            Some(token) if self.term.is_some_and(|term| term != token) => Err(refused(format!(
                "that term of {key} is over: {} leads with the fencing token {token}, and stays",
                record.owner()
            ))),
            Some(token) => Ok((record, token)),
            None => Err(refused(format!(
                "{} holds {key} as a plain lock, and ignores requests: let its work finish, or stop that process",
                record.owner()
            ))),
        }
    }

    /// Writes an instruction. Returns the record with it, or the one that did not satisfy its condition.
    ///
    /// It may be repeated, because its condition lets a second copy change nothing (R15).
    async fn write(
        &self,
        tries: &mut Tries<'_>,
        key: &Key,
        instruct: &Instruct,
    ) -> Result<Result<LockRecord, LockRecord>, Error> {
        tries.send(|| self.write_once(key, instruct.clone())).await
    }

    async fn write_once(&self, key: &Key, instruct: Instruct) -> Result<Result<LockRecord, LockRecord>, Error> {
        let key = key.clone();
        let write = |context: Arc<Context>| async move {
            let sent = SentAt(context.clock.now());
            Ok(match context.store.instruct(&key, &instruct).await? {
                Written::Applied(now) => Ok(context.written(&key, sent, now)?),
                Written::Refused(found) => Err(context.written(&key, sent, Some(found))?),
            })
        };
        self.locks.keeper.call(write).await
    }

    async fn step_down(&self, key: Key, at_once: bool) -> Result<Handoff, Error> {
        let key = self.locks.key(key)?;
        let request = self.identified(Instruction { at_once, ..self.instruction.clone() })?;
        let tries = &mut self.tries();
        let (record, token) = self.leader(tries, &key).await?;
        let ask = Instruct::StepDown { fencing_token: token, request };
        self.ask(tries, &key, &record, &ask).await?;
        self.next_term(&key, token, Some(ask)).await
    }

    /// Asks the leader to step down. One that was asked before is about to do so.
    async fn ask(&self, tries: &mut Tries<'_>, key: &Key, record: &LockRecord, ask: &Instruct) -> Result<(), Error> {
        if !record.is_released() && record.step_down_request().is_none() {
            // If this is refused, the term has ended meanwhile, or another operator was faster.
            let _ = self.write(tries, key, ask).await?;
        }
        Ok(())
    }

    /// Waits until another term has begun than that of this token. `ask`: the request that ends this one.
    async fn next_term(&self, key: &Key, token: u64, ask: Option<Instruct>) -> Result<Handoff, Error> {
        let clock = self.locks.context().clock;
        let until = clock.now().after(self.wait);
        loop {
            let tries = &mut self.locks.tries(until.since(clock.now()));
            let record = self.read(tries, key).await?;
            if !record.is_released() && record.fencing_token() != Some(token) {
                return Ok(Handoff::Done(record));
            }
            // Nobody can lead while the election is paused.
            if clock.now() >= until || record.is_released() && record.pause().is_some() {
                return Ok(Handoff::InProgress(record));
            }
            if let Some(ask) = &ask {
                // The leader's claim may have arrived once more, and have removed the request.
                self.ask(tries, key, &record, ask).await?;
            }
            self.locks.pause(READ_EVERY).await?;
        }
    }

    /// Writes a nomination into the record of this term. Returns the record as it is then: the nominee may have accepted
    /// already, or the leader is about to change.
    async fn nominate(
        &self,
        tries: &mut Tries<'_>,
        key: &Key,
        mut record: LockRecord,
        token: u64,
        nomination: &Instruction,
    ) -> Result<LockRecord, Error> {
        let is_open = |found: &LockRecord| {
            let is_same_term = !found.is_released() && found.fencing_token() == Some(token);
            let is_nominated = found.nomination().is_some_and(|found| found.id == nomination.id);
            is_same_term && !is_nominated && found.step_down_request().is_none()
        };
        loop {
            let nominate = Instruct::Nominate {
                fencing_token: token,
                seen: record.observed().version,
                nomination: nomination.clone(),
            };
            match self.write(tries, key, &nominate).await? {
                // The leader has renewed its lease since the record was read.
                Err(found) if is_open(&found) => tries.back_off(busy(key)).await?,
                Ok(found) | Err(found) => return Ok(found),
            }
            record = self.read(tries, key).await?;
        }
    }

    /// Waits until the nominee has accepted. Returns its owner name. `None`: the nomination was withdrawn, because nobody
    /// has accepted.
    async fn accepted(&self, key: &Key, record: LockRecord, mine: &Instruction) -> Result<Option<String>, Error> {
        let (clock, timing) = (self.locks.context().clock, self.locks.timing());
        let reads = record.heartbeat().unwrap_or_default().min(MOST_PAUSE).max(timing.poll());
        let until = clock.now().after(reads + 2 * timing.operation_timeout());
        let mut record = record;
        loop {
            if let Some(request) = record.step_down_request() {
                // Another operator may have asked the leader to step down. Then no nominee can accept any more.
                let is_mine = request.id == mine.id;
                return if is_mine {
                    Ok(Some(request.candidate.clone().unwrap_or_default()))
                } else {
                    Err(changed(key))
                };
            }
            if record.nomination().is_none_or(|nomination| nomination.id != mine.id) {
                return Err(changed(key));
            }
            if clock.now() < until {
                self.locks.pause(READ_EVERY).await?;
                record = self.read(&mut self.tries(), key).await?;
                continue;
            }
            match self.write(&mut self.tries(), key, &Instruct::Withdraw { nomination: mine.id.clone() }).await? {
                Ok(_) => return Ok(None),
                // It was accepted at the last moment, or the term has ended.
                Err(found) => record = found,
            }
        }
    }

    async fn pause_record(&self, key: Key, asks: bool) -> Result<LockRecord, Error> {
        let key = self.locks.key(key)?;
        let pause = self.identified(self.instruction.clone())?;
        let (tries, mut is_first) = (&mut self.tries(), true);
        loop {
            let record = self.read(tries, &key).await?;
            let is_asked = record.is_released() || record.step_down_request().is_some();
            let step_down = record.fencing_token().filter(|_| asks && !is_asked);
            let instruct = match (record.pause(), step_down) {
                // A candidate has claimed the record just before it was paused, or an earlier pause has let it stay.
                (Some(_), Some(token)) => Instruct::StepDown { fencing_token: token, request: pause.clone() },
                (Some(_), None) => return Ok(record),
                (None, step_down) => {
                    Instruct::Pause { pauses: record.observed().pauses(), pause: pause.clone(), step_down }
                }
            };
            // The next read shows whether a leader is left that was not asked. One write is enough unless others write
            // too, for example an operator who resumes the election each time.
            if self.write(tries, &key, &instruct).await?.is_err() || !is_first {
                tries.back_off(busy(&key)).await?;
            }
            is_first = false;
        }
    }
}

fn refused(message: String) -> Error {
    Error::new(ErrorKind::Refused, message)
}

fn changed(key: &Key) -> Error {
    refused(format!(
        "the leader of {key} is about to change, or another operator has nominated another candidate: see who leads, \
         and try again"
    ))
}

fn busy(key: &Key) -> Error {
    Error::new(ErrorKind::Held, format!("the record of {key} changed each time before it could be written: try again"))
}

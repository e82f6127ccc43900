//! One client with an election and many locks: real [`Holder`]s that share real [`Sockets`], as in `lease/driver.rs` and
//! `store/transport`. There are no rivals, so only the client's own requests decide which leases are kept.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use super::Queue;
use crate::client::claimable;
use crate::protocol::{
    HeartbeatPriority, Holder, Moment, ObservedRecord, Phase, Plan, Rank, ReadResult, Renewal, ResendSchedule,
    Response, SentAt, Socket, SocketLimits, SocketState, Sockets, Step, Urgency, Version, Write, Writer,
};
use crate::timing::Timing;

/// The store is calm before, while the client's leases spread over a heartbeat.
const TROUBLE: Duration = Duration::from_secs(5);
/// By then the client knows how slow the store is.
const STEADY: Duration = Duration::from_secs(20);
const END: Duration = Duration::from_secs(40);

#[derive(Debug, Clone, Copy)]
pub(super) struct Conditions {
    pub(super) locks: usize,
    /// Of each response.
    pub(super) delay: Duration,
    /// All requests are lost for this time, once the store has been slow for a while.
    pub(super) silence: Duration,
    pub(super) loss: f64,
    /// The limit of the partition, with a burst of one second.
    pub(super) writes_a_second: f64,
}

#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) leads: bool,
    pub(super) kept: usize,
    pub(super) most_sockets: usize,
    pub(super) writes_a_heartbeat: f64,
}

enum Event {
    /// Only the latest timer of a lease counts.
    Timer(usize, Moment),
    /// `None`: the request was throttled.
    Answer(Socket, Option<Response>),
}

/// A write, or the read of a holder whose writes had no clear result.
struct Request {
    write: Option<Write>,
    resends: ResendSchedule,
    first: Socket,
    attempts: Vec<Socket>,
}

struct Lease {
    holder: Holder,
    /// In the store.
    version: Version,
    requests: Vec<Request>,
    waiting: Option<Socket>,
    timer: Moment,
}

pub(super) struct ManyLeases {
    conditions: Conditions,
    timing: Timing,
    rng: Rng,
    now: Moment,
    events: Queue<Event>,
    /// The first one is the election.
    leases: Vec<Lease>,
    sockets: Sockets,
    owners: BTreeMap<Socket, usize>,
    heartbeat_priority: HeartbeatPriority,
    capacity: (f64, Moment),
    versions: u64,
    steady_writes: u32,
    open: usize,
}

fn at(time: Duration) -> Moment {
    Moment::default().after(time)
}

fn rank(index: usize) -> Rank {
    if index == 0 { Rank::Leader } else { Rank::Lock }
}

impl ManyLeases {
    pub(super) fn new(conditions: Conditions, timing: Timing, mut rng: Rng) -> Self {
        let (mut events, spread) = (Queue::default(), timing.heartbeat().mul_f64(rng.f64()));
        let lease = |index: usize| {
            let (claimed, version) = (at(spread.mul_f64(rng.f64())), Version::new("claim"));
            let mut holder = Holder::claim(&claimable(None, 1), timing.holder_timing(Renewal::Scheduled), claimed);
            holder.begin(SentAt(claimed), version.clone());
            holder.on_response(&version, &Response::Applied, claimed, rng.f64());
            events.push(claimed.nanos(), Event::Timer(index, claimed));
            Lease { holder, version, requests: Vec::new(), waiting: None, timer: claimed }
        };
        let leases = (0..=conditions.locks).map(lease).collect();
        let (now, owners, heartbeat_priority) = Default::default();
        let (sockets, capacity) = (Sockets::new(SocketLimits::LEASES, timing.attempt_timeout()), (0.0, now));
        let (versions, steady_writes, open) = (0, 0, 0);
        Self {
            conditions,
            timing,
            rng,
            now,
            events,
            leases,
            sockets,
            owners,
            heartbeat_priority,
            capacity,
            versions,
            steady_writes,
            open,
        }
    }

    pub(super) fn run(mut self) -> Seen {
        let mut most_sockets = 0;
        while let Some(next) = self.events.next_at().map(Moment::from_nanos).filter(|next| *next < at(END)) {
            self.now = next;
            match self.events.pop() {
                Some(Event::Timer(index, timer)) if self.leases[index].timer == timer => self.drive(index),
                Some(Event::Answer(socket, response)) => self.answered(socket, response),
                Some(Event::Timer(..)) | None => {}
            }
            while let changed @ [_, ..] = &*self.sockets.changed().collect::<Vec<_>>() {
                for socket in changed {
                    self.owners.get(socket).copied().into_iter().for_each(|index| self.drive(index));
                }
            }
            most_sockets = most_sockets.max(self.open);
        }
        let is_held = |lease: &&Lease| lease.holder.held_until() > Some(at(END));
        let (leads, kept) = (is_held(&&self.leases[0]), self.leases[1..].iter().filter(is_held).count());
        let heartbeats = (END - STEADY).div_duration_f64(self.timing.heartbeat()) * self.leases.len() as f64;
        Seen { leads, kept, most_sockets, writes_a_heartbeat: f64::from(self.steady_writes) / heartbeats }
    }

    /// Does what is due for a lease, and sets its timer.
    fn drive(&mut self, index: usize) {
        let now = self.now;
        self.leases[index].holder.expire(now);
        for mut request in std::mem::take(&mut self.leases[index].requests) {
            let holder = &self.leases[index].holder;
            let is_awaited = request.write.as_ref().map_or(holder.awaits_read(), |write| holder.awaits(&write.version));
            let is_wanted = is_awaited && holder.phase() == Phase::Holding;
            for socket in std::mem::take(&mut request.attempts) {
                if is_wanted && self.sockets.state(socket) == SocketState::Open {
                    request.attempts.push(socket);
                } else {
                    self.close(socket);
                }
            }
            if request.attempts.is_empty() {
                self.fail(index, &request, false);
                continue;
            }
            if request.resends.due() <= now {
                request.resends.advance(now);
                if let Some(socket) = self.sockets.request_further(request.first, now) {
                    self.attempt(index, socket, &mut request);
                }
            }
            self.leases[index].requests.push(request);
        }
        let until = self.send_due(index);
        let lease = &mut self.leases[index];
        let timer = lease.requests.iter().map(|request| request.resends.due()).fold(until, Moment::min);
        if std::mem::replace(&mut lease.timer, timer) != timer || timer <= now {
            self.events.push(timer.nanos(), Event::Timer(index, timer));
        }
    }

    /// Returns until when the holder waits.
    fn send_due(&mut self, index: usize) -> Moment {
        let now = self.now;
        loop {
            let lease = &mut self.leases[index];
            let (step, urgency) = (lease.holder.step(now), Urgency::of_next_write(&lease.holder, rank(index), now));
            let allowed_from = self.heartbeat_priority.allows_from(urgency);
            let until = match step {
                Step::Wait(until) => Some(until),
                Step::Idle => Some(Moment::NEVER),
                Step::Send if now < allowed_from => Some(lease.holder.on_send_delayed(now).min(allowed_from)),
                Step::Send | Step::Read => None,
            };
            let granted = lease.waiting.take().filter(|&socket| {
                let is_granted = until.is_none() && self.sockets.state(socket) == SocketState::Open;
                if !is_granted {
                    self.sockets.close(socket, now);
                    self.owners.remove(&socket);
                }
                is_granted
            });
            if let Some(until) = until {
                return until;
            }
            let first = granted.unwrap_or_else(|| self.sockets.request(urgency, now));
            if self.sockets.state(first) == SocketState::Waiting {
                lease.waiting = Some(first);
                self.owners.insert(first, index);
                return lease.holder.on_send_delayed(now);
            }
            self.versions += 1;
            let version = Version::new(self.versions.to_string());
            let write = (step == Step::Send).then(|| lease.holder.begin(SentAt(now), version));
            if write.is_none() {
                lease.holder.begin_read();
            }
            let resends = ResendSchedule::new(
                urgency,
                now,
                first.lease_ends(),
                self.timing.attempt_timeout(),
                self.sockets.delays(),
            );
            let mut request = Request { write, resends, first, attempts: Vec::new() };
            self.attempt(index, first, &mut request);
            self.leases[index].requests.push(request);
        }
    }

    /// The attempt reaches the store at once, unless it is lost.
    fn attempt(&mut self, index: usize, socket: Socket, request: &mut Request) {
        let (now, Conditions { delay, silence, loss, writes_a_second, .. }) = (self.now, self.conditions);
        request.attempts.push(socket);
        self.owners.insert(socket, index);
        self.open += 1;
        self.steady_writes += u32::from(now >= at(STEADY));
        let is_calm = now < at(TROUBLE);
        if !is_calm && ((at(STEADY)..at(STEADY + silence)).contains(&now) || self.rng.f64() < loss) {
            return;
        }
        let (left, since) = self.capacity;
        let left = (left + now.since(since).as_secs_f64() * writes_a_second).min(writes_a_second);
        let is_taken = is_calm || left >= 1.0 || request.write.is_none();
        self.capacity = (left - f64::from(u8::from(!is_calm && is_taken && request.write.is_some())), now);
        let current = &mut self.leases[index].version;
        let response = is_taken.then(|| match &request.write {
            Some(write) if write.accepted_versions.contains(current) => {
                *current = write.version.clone();
                Response::Applied
            }
            _ => Response::Refused(ReadResult::Record(ObservedRecord {
                version: current.clone(),
                lease: self.timing.lease(),
                released: false,
                writer: Writer::Ours,
                fencing_token: Some(1),
                plan: Plan::default(),
                instructions: None,
            })),
        });
        let delay = if is_calm { Duration::from_millis(10) } else { delay };
        self.events.push(now.after(delay).nanos(), Event::Answer(socket, response));
    }

    fn close(&mut self, socket: Socket) {
        self.owners.remove(&socket);
        self.sockets.close(socket, self.now);
        self.open -= 1;
    }

    fn answered(&mut self, socket: Socket, response: Option<Response>) {
        let Some(&index) = self.owners.get(&socket) else { return };
        let requests = &mut self.leases[index].requests;
        let Some(place) = requests.iter().position(|request| request.attempts.contains(&socket)) else { return };
        let (request, now, jitter) = (requests.remove(place), self.now, self.rng.f64());
        let holder = &mut self.leases[index].holder;
        match (&request.write, &response) {
            (Some(write), Some(response)) => holder.on_response(&write.version, response, now, jitter),
            (None, Some(Response::Refused(seen))) => holder.on_read(Some(seen), now, jitter),
            _ => self.fail(index, &request, true),
        }
        if response.is_some() {
            self.sockets.on_response(socket, now);
        }
        request.attempts.into_iter().for_each(|socket| self.close(socket));
        self.drive(index);
    }

    fn fail(&mut self, index: usize, request: &Request, is_throttled: bool) {
        let (holder, now, jitter) = (&mut self.leases[index].holder, self.now, self.rng.f64());
        match &request.write {
            Some(write) => holder.on_response(&write.version, &Response::Unknown, now, jitter),
            None => holder.on_read(None, now, jitter),
        }
        if is_throttled {
            self.heartbeat_priority.throttled(rank(index), holder.misses(), self.timing.heartbeat(), now);
        }
    }
}

//! One client with an election and many locks: real [`Holder`]s that share real [`Sockets`], as in `lease/driver.rs`
//! and `store/transport`. There are no rivals, so only the client's own requests decide which leases are kept.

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

/// When the trouble begins. Until then the store is calm, while the client's claims spread over one heartbeat interval.
const TROUBLE: Duration = Duration::from_secs(5);
/// When the steady state begins, because the client has learnt how slow the store is.
const STEADY: Duration = Duration::from_secs(20);
const END: Duration = Duration::from_secs(40);

#[derive(Debug, Clone, Copy)]
pub(super) struct Conditions {
    pub(super) locks: usize,
    /// The delay of each response.
    pub(super) delay: Duration,
    /// For how long all requests are lost, from [`STEADY`] on.
    pub(super) silence: Duration,
    /// The share of requests that are lost.
    pub(super) loss: f64,
    /// The write capacity of the partition, which allows a burst of one second's writes.
    pub(super) writes_a_second: f64,
}

/// The measurements of one run.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Whether the client still holds the election's lease at the end.
    pub(super) leads: bool,
    /// How many locks the client still holds at the end.
    pub(super) kept: usize,
    pub(super) most_sockets: usize,
    /// The attempts in the steady state, for each lease and heartbeat interval.
    pub(super) writes_a_heartbeat: f64,
}

enum Event {
    /// The timer of a lease, and the moment that it was set for. The event is ignored if the timer was set again since.
    Timer(usize, Moment),
    /// The response on a socket. `None` means that the request was throttled.
    Response(Socket, Option<Response>),
}

/// A write, or the read of a holder whose writes had no clear result.
struct Request {
    /// `None` for a read.
    write: Option<Write>,
    resends: ResendSchedule,
    /// The socket of the first attempt.
    first: Socket,
    /// The sockets of the attempts in flight.
    attempts: Vec<Socket>,
}

struct Lease {
    holder: Holder,
    /// The version of the lease's record in the store.
    stored_version: Version,
    requests: Vec<Request>,
    /// The socket that the lease has requested, and that was not granted at once.
    awaited_socket: Option<Socket>,
    timer: Moment,
}

/// The write capacity of the partition, which refills at a constant rate.
#[derive(Default)]
struct Capacity {
    writes_left: f64,
    refilled_at: Moment,
}

impl Capacity {
    fn refill(&mut self, writes_a_second: f64, now: Moment) {
        let added = now.since(self.refilled_at).as_secs_f64() * writes_a_second;
        self.writes_left = (self.writes_left + added).min(writes_a_second);
        self.refilled_at = now;
    }
}

pub(super) struct ManyLeases {
    conditions: Conditions,
    timing: Timing,
    rng: Rng,
    now: Moment,
    events: Queue<Event>,
    /// The election's lease, followed by the locks.
    leases: Vec<Lease>,
    sockets: Sockets,
    /// The index of the lease that uses or awaits each socket.
    owners: BTreeMap<Socket, usize>,
    heartbeat_priority: HeartbeatPriority,
    capacity: Capacity,
    versions: u64,
    /// How many attempts were made since [`STEADY`].
    steady_attempts: u32,
    open_sockets: usize,
}

fn at(time: Duration) -> Moment {
    Moment::default().after(time)
}

fn rank(index: usize) -> Rank {
    if index == 0 { Rank::Leader } else { Rank::Lock }
}

impl ManyLeases {
    pub(super) fn new(conditions: Conditions, timing: Timing, mut rng: Rng) -> Self {
        let spread = timing.heartbeat().mul_f64(rng.f64());
        let mut events = Queue::default();
        let mut leases = Vec::new();
        for index in 0..=conditions.locks {
            let claimed = at(spread.mul_f64(rng.f64()));
            let version = Version::new("claim");
            let mut holder = Holder::claim(&claimable(None, 1), timing.holder_timing(Renewal::Scheduled), claimed);
            holder.begin(SentAt(claimed), version.clone());
            holder.on_response(&version, &Response::Applied, claimed, rng.f64());

            events.push(claimed.nanos(), Event::Timer(index, claimed));
            leases.push(Lease {
                holder,
                stored_version: version,
                requests: Vec::new(),
                awaited_socket: None,
                timer: claimed,
            });
        }

        Self {
            conditions,
            timing,
            rng,
            now: Moment::default(),
            events,
            leases,
            sockets: Sockets::new(SocketLimits::LEASES, timing.attempt_timeout()),
            owners: BTreeMap::new(),
            heartbeat_priority: HeartbeatPriority::default(),
            capacity: Capacity::default(),
            versions: 0,
            steady_attempts: 0,
            open_sockets: 0,
        }
    }

    pub(super) fn run(mut self) -> Seen {
        let mut most_sockets = 0;
        while let Some(next) = self.events.next_at().map(Moment::from_nanos).filter(|next| *next < at(END)) {
            self.now = next;
            match self.events.pop() {
                Some(Event::Timer(index, timer)) if self.leases[index].timer == timer => self.drive(index),
                Some(Event::Response(socket, response)) => self.on_response(socket, response),
                Some(Event::Timer(..)) | None => {}
            }
            self.drive_owners_of_changed_sockets();
            most_sockets = most_sockets.max(self.open_sockets);
        }

        let is_held = |lease: &Lease| lease.holder.held_until() > Some(at(END));
        let heartbeats = (END - STEADY).div_duration_f64(self.timing.heartbeat()) * self.leases.len() as f64;
        Seen {
            leads: is_held(&self.leases[0]),
            kept: self.leases[1..].iter().filter(|lease| is_held(lease)).count(),
            most_sockets,
            writes_a_heartbeat: f64::from(self.steady_attempts) / heartbeats,
        }
    }

    /// Repeats until no socket has changed, because driving one lease may grant or take the socket of another.
    fn drive_owners_of_changed_sockets(&mut self) {
        loop {
            let changed: Vec<_> = self.sockets.changed().collect();
            if changed.is_empty() {
                return;
            }

            for socket in changed {
                if let Some(&index) = self.owners.get(&socket) {
                    self.drive(index);
                }
            }
        }
    }

    /// Does what is due for a lease, and sets its timer.
    fn drive(&mut self, index: usize) {
        let now = self.now;
        self.leases[index].holder.expire(now);

        for mut request in std::mem::take(&mut self.leases[index].requests) {
            self.close_ended_attempts(index, &mut request);
            if request.attempts.is_empty() {
                self.report_failure(index, &request);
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

        let holder_due = self.send_due(index);

        let lease = &mut self.leases[index];
        let timer = lease.requests.iter().map(|request| request.resends.due()).fold(holder_due, Moment::min);
        if timer != lease.timer || timer <= now {
            lease.timer = timer;
            self.events.push(timer.nanos(), Event::Timer(index, timer));
        }
    }

    /// Closes the attempts whose sockets were taken away, and all attempts if the holder needs no response any more.
    fn close_ended_attempts(&mut self, index: usize, request: &mut Request) {
        let holder = &self.leases[index].holder;
        let is_awaited = match &request.write {
            Some(write) => holder.awaits(&write.version),
            None => holder.awaits_read(),
        };
        let is_wanted = is_awaited && holder.phase() == Phase::Holding;

        for socket in std::mem::take(&mut request.attempts) {
            if is_wanted && self.sockets.state(socket) == SocketState::Open {
                request.attempts.push(socket);
            } else {
                self.close(socket);
            }
        }
    }

    /// Sends the requests that the holder asks for, as far as it gets sockets. Returns when to step the holder again.
    fn send_due(&mut self, index: usize) -> Moment {
        let now = self.now;
        loop {
            let lease = &mut self.leases[index];
            let step = lease.holder.step(now);
            let urgency = Urgency::of_next_write(&lease.holder, rank(index), now);
            let allowed_from = self.heartbeat_priority.allows_from(urgency);
            let waits_until = match step {
                Step::Wait(until) => Some(until),
                Step::Idle => Some(Moment::NEVER),
                Step::Send if now < allowed_from => Some(lease.holder.on_send_delayed(now).min(allowed_from)),
                Step::Send | Step::Read => None,
            };

            // An awaited socket is used only if it is open and needed now. Otherwise the lease gives it up, and
            // requests a new one with its current urgency if it has something to send.
            let mut granted = None;
            if let Some(socket) = lease.awaited_socket.take() {
                if waits_until.is_none() && self.sockets.state(socket) == SocketState::Open {
                    granted = Some(socket);
                } else {
                    self.sockets.close(socket, now);
                    self.owners.remove(&socket);
                }
            }
            if let Some(until) = waits_until {
                return until;
            }

            let first = match granted {
                Some(socket) => socket,
                None => self.sockets.request(urgency, now),
            };
            if self.sockets.state(first) == SocketState::Waiting {
                lease.awaited_socket = Some(first);
                self.owners.insert(first, index);
                return lease.holder.on_send_delayed(now);
            }

            self.versions += 1;
            let write = if step == Step::Send {
                Some(lease.holder.begin(SentAt(now), Version::new(self.versions.to_string())))
            } else {
                lease.holder.begin_read();
                None
            };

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

    /// Makes an attempt on this socket. Unless the attempt is lost, it reaches the store at once, and only its response
    /// is delayed.
    fn attempt(&mut self, index: usize, socket: Socket, request: &mut Request) {
        let now = self.now;
        request.attempts.push(socket);
        self.owners.insert(socket, index);
        self.open_sockets += 1;
        self.steady_attempts += u32::from(now >= at(STEADY));

        let is_calm = now < at(TROUBLE);
        let is_silent = (at(STEADY)..at(STEADY + self.conditions.silence)).contains(&now);
        let is_lost = !is_calm && (is_silent || self.rng.f64() < self.conditions.loss);
        if is_lost {
            return;
        }

        self.capacity.refill(self.conditions.writes_a_second, now);
        let needs_capacity = !is_calm && request.write.is_some();
        let response = if !needs_capacity {
            Some(self.execute(index, request))
        } else if self.capacity.writes_left >= 1.0 {
            self.capacity.writes_left -= 1.0;
            Some(self.execute(index, request))
        } else {
            None
        };

        let delay = if is_calm { Duration::from_millis(10) } else { self.conditions.delay };
        self.events.push(now.after(delay).nanos(), Event::Response(socket, response));
    }

    /// The store executes a request. A read gets the same response as a refused write, because both return the record.
    fn execute(&mut self, index: usize, request: &Request) -> Response {
        let stored_version = &mut self.leases[index].stored_version;
        match &request.write {
            Some(write) if write.accepted_versions.contains(stored_version) => {
                *stored_version = write.version.clone();
                Response::Applied
            }
            _ => Response::Refused(ReadResult::Record(ObservedRecord {
                version: stored_version.clone(),
                lease: self.timing.lease(),
                released: false,
                writer: Writer::Ours,
                fencing_token: Some(1),
                plan: Plan::default(),
                instructions: None,
            })),
        }
    }

    fn close(&mut self, socket: Socket) {
        self.owners.remove(&socket);
        self.sockets.close(socket, self.now);
        self.open_sockets -= 1;
    }

    /// The first response to any attempt ends the whole request.
    fn on_response(&mut self, socket: Socket, response: Option<Response>) {
        let Some(&index) = self.owners.get(&socket) else { return };
        let requests = &mut self.leases[index].requests;
        let Some(place) = requests.iter().position(|request| request.attempts.contains(&socket)) else { return };
        let request = requests.remove(place);

        let now = self.now;
        let jitter = self.rng.f64();
        let holder = &mut self.leases[index].holder;
        match (&request.write, &response) {
            (Some(write), Some(response)) => holder.on_response(&write.version, response, now, jitter),
            (None, Some(Response::Refused(seen))) => holder.on_read(Some(seen), now, jitter),
            _ => {
                self.report_failure(index, &request);
                let misses = self.leases[index].holder.misses();
                self.heartbeat_priority.throttled(rank(index), misses, self.timing.heartbeat(), now);
            }
        }

        if response.is_some() {
            self.sockets.on_response(socket, now);
        }
        for socket in request.attempts {
            self.close(socket);
        }
        self.drive(index);
    }

    /// Tells the holder that a request has ended without a result.
    fn report_failure(&mut self, index: usize, request: &Request) {
        let jitter = self.rng.f64();
        let holder = &mut self.leases[index].holder;
        match &request.write {
            Some(write) => holder.on_response(&write.version, &Response::Unknown, self.now, jitter),
            None => holder.on_read(None, self.now, jitter),
        }
    }
}

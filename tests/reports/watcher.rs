//! Models user code that never polls, and learns about an election only from a status watch and a stream of
//! transitions.

use std::sync::{Arc, Mutex};

use dynamo_elector::{
    EndReason, Instruction, LeaderInfo, ReleaseOutcome, Role, Status, StatusWatch, StoreError, Transition,
};
use futures::{Stream, StreamExt};

use crate::checker::{Checker, Property};
use crate::story::Period;

/// All that a watcher can read from a status, apart from durations.
#[derive(Debug, Clone, PartialEq)]
struct ReadableValues {
    is_leader: bool,
    role: Role,
    epoch: u64,
    fencing_token: Option<u64>,
    leader: Option<Arc<LeaderInfo>>,
    last_end: Option<EndReason>,
    last_release: Option<ReleaseOutcome>,
    last_error: Option<StoreError>,
    is_paused: bool,
    election_pause: Option<Arc<Instruction>>,
}

impl ReadableValues {
    fn of(status: &Status) -> Self {
        Self {
            is_leader: status.is_leader(),
            role: status.role,
            epoch: status.epoch,
            fencing_token: status.fencing_token(),
            leader: status.leader.clone(),
            last_end: status.last_end,
            last_release: status.last_release,
            last_error: status.last_error.clone(),
            is_paused: status.is_paused,
            election_pause: status.election_pause.clone(),
        }
    }
}

/// The phase of a process's latest term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TermPhase {
    #[default]
    Released,
    Elected,
    Demoted(EndReason),
}

/// The state of an elector or observer, reconstructed only from its transitions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replay {
    pub(crate) phase: TermPhase,
    /// The fencing token of the process's latest term, or 0 before its first.
    pub(crate) own_fencing_token: u64,
    epoch: u64,
    leader_fencing_token: Option<u64>,
    last_end: Option<EndReason>,
    last_release: Option<ReleaseOutcome>,
    has_stopped: bool,
    /// The first transition that had the wrong epoch, or was impossible in the phase before it.
    first_out_of_order: Option<Transition>,
}

impl Replay {
    fn apply(&mut self, transition: Transition) {
        let phase_before = self.phase;
        let (epoch, fits_phase) = match &transition {
            Transition::Elected { epoch, fencing_token, .. } => {
                self.phase = TermPhase::Elected;
                self.own_fencing_token = *fencing_token;
                self.leader_fencing_token = Some(*fencing_token);
                (*epoch, phase_before == TermPhase::Released)
            }
            Transition::Demoted { epoch, reason, .. } => {
                self.phase = TermPhase::Demoted(*reason);
                self.last_end = Some(*reason);
                if reason.is_forced() {
                    self.leader_fencing_token = None;
                }
                (*epoch, phase_before == TermPhase::Elected)
            }
            Transition::Released { epoch, outcome, .. } => {
                self.phase = TermPhase::Released;
                self.last_release = Some(*outcome);
                self.leader_fencing_token = None;
                (*epoch, matches!(phase_before, TermPhase::Demoted(_)))
            }
            Transition::LeaderChanged { epoch, leader, .. } => {
                self.leader_fencing_token = leader.as_ref().and_then(|leader| leader.fencing_token);
                (*epoch, phase_before != TermPhase::Elected)
            }
            Transition::Stopped { epoch, .. } => {
                self.has_stopped = true;
                self.leader_fencing_token = None;
                (*epoch, phase_before == TermPhase::Released)
            }
            other => panic!("unexpected transition for a reader that does not lag: {other:?}"),
        };

        if !fits_phase || epoch != self.epoch + 1 {
            self.first_out_of_order.get_or_insert(transition);
        }
        self.epoch = epoch;
    }

    /// Unless it has lost its lease, a demoted process keeps the role of leader until the transition `Released`.
    fn has_role_of_leader(&self) -> bool {
        match self.phase {
            TermPhase::Released => false,
            TermPhase::Elected => true,
            TermPhase::Demoted(reason) => !reason.is_forced(),
        }
    }
}

/// What a [`Watcher`] has received from its status watch and from its stream of transitions.
struct Seen {
    at_last_wake: ReadableValues,
    /// How often the status watch has yielded unchanged values since the last call of [`Watcher::check`].
    needless_wakes: u32,
    replay: Replay,
}

pub(crate) struct Watcher {
    status: StatusWatch,
    seen: Arc<Mutex<Seen>>,
}

impl Watcher {
    pub(crate) fn start(
        status: StatusWatch,
        mut transitions: impl Stream<Item = Transition> + Send + Unpin + 'static,
    ) -> Self {
        let at_last_wake = ReadableValues::of(&status.latest());
        let seen = Arc::new(Mutex::new(Seen { at_last_wake, needless_wakes: 0, replay: Replay::default() }));

        let mut watch = status.clone();
        let seen_by_watch = Arc::clone(&seen);
        tokio::spawn(async move {
            while let Ok(status) = watch.changed().await {
                let values = ReadableValues::of(&status);
                let mut seen = seen_by_watch.lock().unwrap();
                if values == seen.at_last_wake {
                    seen.needless_wakes += 1;
                }
                seen.at_last_wake = values;
            }
        });

        let seen_by_stream = Arc::clone(&seen);
        tokio::spawn(async move {
            while let Some(transition) = transitions.next().await {
                seen_by_stream.lock().unwrap().replay.apply(transition);
            }
        });

        Self { status, seen }
    }

    pub(crate) fn latest(&self) -> Arc<Status> {
        self.status.latest()
    }

    pub(crate) fn replay(&self) -> Replay {
        self.seen.lock().unwrap().replay.clone()
    }

    pub(crate) fn check(&self, checker: &mut Checker, name: &str, period: Period) {
        let status = self.latest();
        let mut seen = self.seen.lock().unwrap();

        let needless_wakes = std::mem::take(&mut seen.needless_wakes);
        checker
            .of(name, Property::WatcherHasSeenStatus)
            .expect("is_leader() at the last wake", seen.at_last_wake.is_leader, status.is_leader())
            .expect("the error at the last wake", &seen.at_last_wake.last_error, &status.last_error)
            .expect("the status at the last wake", &seen.at_last_wake, &ReadableValues::of(&status));
        checker.of(name, Property::WatcherSleepsInCalm).when(period == Period::Calm).expect(
            "the number of wakes without a change",
            needless_wakes,
            0,
        );

        let replay = &seen.replay;
        let leader_fencing_token = status.leader.as_ref().and_then(|leader| leader.fencing_token);
        checker
            .of(name, Property::TransitionsReplayToStatus)
            .expect("the first transition out of order", &replay.first_out_of_order, &None)
            .expect("the epoch", status.epoch, replay.epoch)
            .expect("the role of leader", status.role == Role::Leader, replay.has_role_of_leader())
            .expect("the stop", status.role.stop_reason().is_some(), replay.has_stopped)
            .expect("the leader's fencing token", leader_fencing_token, replay.leader_fencing_token)
            .expect("the last end", status.last_end, replay.last_end)
            .expect("the last release", status.last_release, replay.last_release);
    }
}

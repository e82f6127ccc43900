//! Runs operators' requests in the background for a server or `top`, and keeps their progress and outcomes.
//!
//! An outcome says what was true when its request ended. It never changes afterwards, so it is displayed with its age.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::ErrorKind;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::election::{ElectionRequest, OutcomeWithRecord};
use super::outcome::RequestOutcome;
use super::shards::GroupChange;
use super::wait::RequestWait;
use crate::output::ErrorText;
use crate::view::View;

/// How many requests are kept. To make room, the oldest request that has ended is dropped.
const CAPACITY: usize = 100;
/// How long the outcome of a request is displayed after the request has ended.
const SHOW_OUTCOME_FOR: Duration = Duration::from_secs(300);

/// The target of a request, which determines the page that shows the request.
#[derive(Debug, Clone)]
pub(crate) enum RequestSubject {
    Election(ElectionRequest),
    Job { job: String, title: String },
    Group { title: String, change: GroupChange },
}

#[derive(Debug, Clone)]
pub(crate) struct TrackedRequest {
    pub(crate) id: Uuid,
    /// The name of the election or group.
    pub(crate) name: String,
    pub(crate) subject: RequestSubject,
    pub(crate) began: Instant,
    /// `None` while this process waits for the effect.
    pub(crate) ended: Option<Instant>,
    pub(crate) answer: OutcomeWithRecord,
}

impl TrackedRequest {
    /// `None` unless the request concerns a whole election.
    pub(crate) fn election_request(&self) -> Option<&ElectionRequest> {
        match &self.subject {
            RequestSubject::Election(request) => Some(request),
            RequestSubject::Job { .. } | RequestSubject::Group { .. } => None,
        }
    }

    /// Describes the request, such as `alice asked for a pause`.
    pub(crate) fn title(&self) -> String {
        match &self.subject {
            RequestSubject::Election(request) => request.title(),
            RequestSubject::Job { title, .. } | RequestSubject::Group { title, .. } => title.clone(),
        }
    }

    /// Describes the outcome of the request, or its progress so far.
    pub(crate) fn result(&self) -> String {
        self.answer.outcome.text()
    }
}

/// Why a request was rejected before anything was sent to the table.
#[derive(Debug)]
pub(crate) enum TrackRequestError {
    /// A name or a reason is empty, is too long, or has control characters.
    Invalid(ErrorText),
    /// Too many requests are in progress.
    Busy,
}

#[derive(Debug, Clone)]
pub(crate) struct RequestTracker {
    /// The running and the ended requests, oldest first.
    known: Arc<Mutex<VecDeque<TrackedRequest>>>,
    /// A counter that is incremented whenever a request begins, makes progress or ends.
    changed: watch::Sender<u64>,
}

impl RequestTracker {
    pub(crate) fn new(changed: watch::Sender<u64>) -> Self {
        Self { known: Arc::default(), changed }
    }

    /// Runs `work` in a task of its own, and records its progress and its outcome.
    pub(crate) fn follow<T, F>(
        &self,
        name: &str,
        subject: RequestSubject,
        work: impl FnOnce(RequestWait) -> F,
    ) -> Result<TrackedRequest, TrackRequestError>
    where
        T: Into<OutcomeWithRecord> + Send + 'static,
        F: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        let id = Uuid::new_v4();
        let answer = RequestOutcome::in_progress("waiting for an answer").into();
        let request = TrackedRequest { id, name: name.to_owned(), subject, began: Instant::now(), ended: None, answer };
        self.add(request.clone())?;

        let requests = self.clone();
        let wait = RequestWait::in_background(move |progress| requests.update(id, progress.into(), None));
        let mut work = work(wait).boxed();

        // The first poll validates the names and the reason before anything is sent, so invalid input is rejected here.
        if let Some(result) = (&mut work).now_or_never() {
            if let Some(error) = result.as_ref().err().map(ErrorText::from)
                && error.kind == ErrorKind::InvalidInput.as_str()
            {
                self.known.lock().retain(|request| request.id != id);
                return Err(TrackRequestError::Invalid(error));
            }
            work = std::future::ready(result).boxed();
        }

        let requests = self.clone();
        tokio::spawn(async move {
            let answer = match work.await {
                Ok(answer) => answer.into(),
                Err(error) => RequestOutcome::failed(&error).into(),
            };
            requests.update(id, answer, Some(Instant::now()));
        });
        Ok(request)
    }

    /// Starts a request for an election. The election need not be one that `view` tracks.
    pub(crate) fn instruct(
        &self,
        view: &View,
        name: &str,
        request: ElectionRequest,
    ) -> Result<TrackedRequest, TrackRequestError> {
        let subject = RequestSubject::Election(request.clone());
        let operator_wait = view.begin_operator_wait(name);
        self.follow(name, subject, |wait| {
            let outcome = request.carry_out(view.locks.clone(), view.key(name), wait);
            outcome.inspect(|_| drop(operator_wait))
        })
    }

    /// The running and recently ended requests for a whole election, latest first.
    pub(crate) fn recent_for_election(&self, name: &str) -> Vec<TrackedRequest> {
        self.recent(name, |subject| matches!(subject, RequestSubject::Election(_)))
    }

    pub(crate) fn get(&self, id: Uuid) -> Option<TrackedRequest> {
        self.known.lock().iter().find(|request| request.id == id).cloned()
    }

    /// The running and recently ended requests for an election or a group, latest first.
    pub(crate) fn recent(&self, name: &str, is_wanted: impl Fn(&RequestSubject) -> bool) -> Vec<TrackedRequest> {
        let is_shown = |request: &&TrackedRequest| {
            let is_recent = request.ended.is_none_or(|ended| ended.elapsed() < SHOW_OUTCOME_FOR);
            is_recent && request.name == name && is_wanted(&request.subject)
        };
        self.known.lock().iter().rev().filter(is_shown).cloned().collect()
    }

    fn add(&self, request: TrackedRequest) -> Result<(), TrackRequestError> {
        let mut known = self.known.lock();
        if known.len() >= CAPACITY {
            let ended = known.iter().position(|request| request.ended.is_some()).ok_or(TrackRequestError::Busy)?;
            known.remove(ended);
        }
        known.push_back(request);
        self.changed.send_modify(|count| *count += 1);
        Ok(())
    }

    fn update(&self, id: Uuid, answer: OutcomeWithRecord, ended: Option<Instant>) {
        if let Some(request) = self.known.lock().iter_mut().find(|request| request.id == id) {
            request.answer = answer;
            request.ended = ended;
        }
        self.changed.send_modify(|count| *count += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn full_tracker_drops_oldest_ended_request_and_keeps_running_ones() {
        let requests = RequestTracker::new(watch::Sender::new(0));
        let start = || {
            let subject = RequestSubject::Group { title: String::new(), change: GroupChange::Repair };
            requests.follow("orders", subject, |_| std::future::pending::<anyhow::Result<RequestOutcome>>())
        };
        let ids: Vec<_> = (0..CAPACITY).map(|_| start().unwrap().id).collect();
        assert!(matches!(start(), Err(TrackRequestError::Busy)));

        for ended in [7, 3] {
            requests.update(ids[ended], RequestOutcome::done("paused").into(), Some(Instant::now()));
        }
        start().unwrap();
        assert!(requests.get(ids[0]).is_some(), "a running request is kept");
        assert!(requests.get(ids[3]).is_none(), "the oldest ended request is dropped");
        assert!(requests.get(ids[7]).is_some(), "a later ended request is kept");
        assert_eq!(requests.known.lock().len(), CAPACITY);
    }
}

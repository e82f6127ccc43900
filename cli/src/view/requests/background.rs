//! The requests that a server or `top` follows in the background, and their outcomes so far.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::ErrorKind;
use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::election::{ElectionRequest, OutcomeWithRecord};
use super::outcome::RequestOutcome;
use super::wait::RequestWait;
use crate::output::ErrorText;

/// How many requests are known. The oldest that has ended is forgotten first.
const CAPACITY: usize = 100;
/// How long people see what has become of a request.
const RECENT: Duration = Duration::from_secs(300);

/// What a request concerns, which decides on which page it is shown.
#[derive(Debug, Clone)]
pub(crate) enum RequestSubject {
    Election(ElectionRequest),
    Job { job: String, title: String },
    Group { title: String },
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
            RequestSubject::Election(order) => Some(order),
            RequestSubject::Job { .. } | RequestSubject::Group { .. } => None,
        }
    }

    /// What was asked for.
    pub(crate) fn title(&self) -> String {
        match &self.subject {
            RequestSubject::Election(order) => order.title(),
            RequestSubject::Job { title, .. } | RequestSubject::Group { title } => title.clone(),
        }
    }

    /// What has become of the request.
    pub(crate) fn result(&self) -> String {
        self.answer.outcome.text()
    }
}

/// Why a request is not followed.
#[derive(Debug)]
pub(crate) enum TrackRequestError {
    /// A text is empty, too long, or has control characters.
    Invalid(ErrorText),
    /// Too many requests are in progress.
    Busy,
}

#[derive(Debug, Clone)]
pub(crate) struct RequestTracker {
    /// The oldest comes first.
    known: Arc<Mutex<VecDeque<TrackedRequest>>>,
    /// Rises whenever a request begins, makes progress or ends.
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

        // The first poll checks the texts, before anything is sent.
        if let Some(result) = (&mut work).now_or_never() {
            if let Some(error) = result.as_ref().err().map(ErrorText::from)
                && error.kind == ErrorKind::InvalidInput.as_str()
            {
                self.lock().retain(|request| request.id != id);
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

    pub(crate) fn get(&self, id: Uuid) -> Option<TrackedRequest> {
        self.lock().iter().find(|request| request.id == id).cloned()
    }

    /// The requests for an election or group that people should know of, latest first.
    pub(crate) fn recent(&self, name: &str, is_wanted: impl Fn(&RequestSubject) -> bool) -> Vec<TrackedRequest> {
        let is_shown = |request: &&TrackedRequest| {
            let is_recent = request.ended.is_none_or(|ended| ended.elapsed() < RECENT);
            is_recent && request.name == name && is_wanted(&request.subject)
        };
        self.lock().iter().rev().filter(is_shown).cloned().collect()
    }

    fn add(&self, request: TrackedRequest) -> Result<(), TrackRequestError> {
        let mut known = self.lock();
        if known.len() >= CAPACITY {
            let ended = known.iter().position(|request| request.ended.is_some()).ok_or(TrackRequestError::Busy)?;
            known.remove(ended);
        }
        known.push_back(request);
        self.changed.send_modify(|number| *number += 1);
        Ok(())
    }

    fn update(&self, id: Uuid, answer: OutcomeWithRecord, ended: Option<Instant>) {
        if let Some(request) = self.lock().iter_mut().find(|request| request.id == id) {
            request.answer = answer;
            request.ended = ended;
        }
        self.changed.send_modify(|number| *number += 1);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<TrackedRequest>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ended_requests_are_forgotten_and_others_are_not() {
        let requests = RequestTracker::new(watch::Sender::new(0));
        let start = || {
            let subject = RequestSubject::Group { title: String::new() };
            requests.follow("orders", subject, |_| std::future::pending::<anyhow::Result<RequestOutcome>>())
        };
        let ids: Vec<_> = (0..CAPACITY).map(|_| start().unwrap().id).collect();
        assert!(matches!(start(), Err(TrackRequestError::Busy)));

        for ended in [7, 3] {
            requests.update(ids[ended], RequestOutcome::done("paused").into(), Some(Instant::now()));
        }
        start().unwrap();
        assert_eq!([0, 3, 7].map(|number| requests.get(ids[number]).is_some()), [true, false, true]);
        assert_eq!(requests.lock().len(), CAPACITY);
    }
}

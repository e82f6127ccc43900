//! The task of one acquisition: waits for the lock (`wait`), claims it (`claim`) and holds it (`hold`).

use std::sync::Arc;

use tokio::sync::oneshot;

use super::acquisition::{Acquisition, withdrawn};
use super::claim::{Claim, release_claim};
use super::context::Context;
use super::driver::LeaseDriver;
use super::event::LeaseEvent;
use super::hold::{Unreleased, hold};
use super::request::{AcquireRequest, AcquireResult, Candidacy, Creation, WaitPolicy};
use super::unconfirmed_release::UnconfirmedRelease;
use super::wait::WaitOutcome;
use crate::error::ErrorKind;
use crate::panics::catch_panic;
use crate::protocol::{Candidate, ClaimFailure, Moment};

/// Acquires the lock, answers the caller, and holds the lease until its release is over.
///
/// If the caller goes away, at whatever moment, a claim in flight is taken back.
pub(super) async fn acquire(
    context: Arc<Context>,
    mut request: Box<AcquireRequest>,
    answer: oneshot::Sender<AcquireResult>,
) -> Option<UnconfirmedRelease> {
    let following = context.follow(&request.key);
    let mut unconfirmed = None;
    // Boxed, like the late release, so that a held lease keeps only the memory of the hold.
    let Some((driver, answer)) = Box::pin(win(context, &mut request, answer, &mut unconfirmed)).await else {
        return unconfirmed;
    };
    match hold(driver, &request, answer).await? {
        Unreleased::Unconfirmed(release) => Some(release),
        Unreleased::Expired(release) => {
            // The next campaign does not wait for this.
            drop((following, request));
            Box::pin(release.when_given_up()).await;
            None
        }
    }
}

/// Waits and claims until the lock is won. `None` if it was not: the caller has gone, or has its answer.
async fn win(
    context: Arc<Context>,
    request: &mut AcquireRequest,
    mut answer: oneshot::Sender<AcquireResult>,
    unconfirmed: &mut Option<UnconfirmedRelease>,
) -> Option<(Box<LeaseDriver>, oneshot::Sender<AcquireResult>)> {
    let mut acquisition = begin(context, request);
    loop {
        let (out_of_time, given_up) = (acquisition.out_of_time(), acquisition.request.given_up());
        let waited = tokio::select! { biased;
            () = withdrawn(given_up, &mut answer) => return None,
            waited = acquisition.until_claim() => waited,
            // This drops a request that hangs. The next `until_claim` returns the error.
            () = out_of_time => continue,
        };
        let (expected, token) = match waited {
            Ok(WaitOutcome::Claim(expected, token)) => (expected, token),
            other => {
                if other.as_ref().is_err_and(|error| error.kind() == ErrorKind::ShutDown) {
                    acquisition.request.observer.on_event(LeaseEvent::ShutDown);
                }
                let result =
                    other.map(|waited| if let WaitOutcome::Reentered(lock) = waited { Some(lock) } else { None });
                // The caller may have gone meanwhile.
                catch_panic(|| drop(answer.send(result)));
                return None;
            }
        };
        let claimed = acquisition.now();
        let mut driver = Box::new(acquisition.begin_claim(expected, token));
        match acquisition.claim(&mut driver, &mut answer).await {
            Claim::Won => {
                let now = acquisition.now();
                acquisition.context.with_cached(&acquisition.request.key, |cached| cached.contention.won(claimed, now));
                return Some((driver, answer));
            }
            Claim::TryAgain => {}
            Claim::GiveUp(Some(error)) => {
                acquisition.claim_error = Some(error.clone());
                acquisition.last_error = Some(error);
                acquisition.report_progress();
                let unanswered = acquisition.take_back(&mut driver, answer).await;
                *unconfirmed = UnconfirmedRelease::of_claim(&acquisition.request.key, driver);
                answer = unanswered?;
                if std::mem::take(&mut acquisition.seal_failed) {
                    // The lock is free only now, so the backoff that lets others claim it begins now.
                    acquisition.claim_failed(ClaimFailure::NotSealed);
                }
            }
            Claim::GiveUp(None) => {
                release_claim(&mut driver).await;
                *unconfirmed = UnconfirmedRelease::of_claim(&acquisition.request.key, driver);
                return None;
            }
        }
    }
}

fn begin(context: Arc<Context>, request: &mut AcquireRequest) -> Acquisition<'_> {
    let settings = &context.settings;
    let may_create = request.lock().creation == Creation::Allowed;
    let is_plain_lock = !request.is_election() && request.limits.is_none();
    let is_unknown = context.with_cached(&request.key, |cached| cached.observation.is_unknown());
    let is_new_key = is_plain_lock && may_create && is_unknown && !settings.delete_on_release;
    let create_first =
        if is_new_key { context.new_keys.lock().are_likely() } else { may_create && settings.delete_on_release };
    let poll = request.refresh.unwrap_or(settings.timing.poll());
    let candidate = Candidate::new(poll, settings.absence(), create_first);
    let candidate = match request.election() {
        Some(election) => candidate.with_claim_backoff(election.claim_backoff).with_names(election.names.clone()),
        None => candidate,
    };
    // A caller that sets a period gets exactly that. All others follow the heartbeats of the holder.
    let candidate = if request.refresh.is_none() { candidate.phase_locked() } else { candidate };
    let may_lead = request.election().is_some_and(|election| !matches!(election.candidacy, Candidacy::Never));
    let is_permitted = context.with_cached(&request.key, |cached| cached.may_claim);
    let end = if let WaitPolicy::Until(end) = request.wait_policy { Some(end) } else { None };
    // Elections and shards keep their leases for long, so early reads would only cost.
    let queues = is_plain_lock && request.wait_policy != WaitPolicy::Try;
    Acquisition {
        place: queues.then(|| context.join_queue(&request.key)),
        has_waited: false,
        is_new_key,
        takes_over_if_dead: request.lock().takes_over_if_dead,
        context,
        request,
        candidate,
        has_read: false,
        prepares_claim: false,
        last_error: None,
        claim_error: None,
        end,
        sealed_token: None,
        seal_failed: false,
        last_read: None,
        last_term: None,
        silent_holder: None,
        check_permission_at: if may_lead && !is_permitted { Moment::default() } else { Moment::NEVER },
    }
}

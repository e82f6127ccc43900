//! The task of one acquisition: executes what its [`Campaign`] decides until the lock is won, then holds it (`hold`).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::{Notify, oneshot};

use super::context::Context;
use super::driver::LeaseDriver;
use super::event::{FailedRequest, LeaseEvent};
use super::fencing;
use super::hold::{UnconfirmedRelease, Unreleased, hold};
use super::random::no_randomness;
use super::record_cache::{CachedRecord, Movers};
use super::registry::HeldLease;
use super::request::{AcquireRequest, AcquireResult};
use super::seal::seal;
use super::sleep::sleep_until;
use super::table_monitor::{check_before_claim, learn_expiry};
use super::term_history::record_in_background;
use crate::error::{Error, ErrorKind};
use crate::panics::catch_panic;
use crate::protocol::{
    Campaign, CampaignStep, Choice, ClaimFailure, ClaimStep, Client, Conditions, Consistency, Failure, Holder,
    Instruction, Moment, Rank, Reentry, RequestError, SentAt, TakeBackReason, Urgency, Version, Write, WriteKind,
};
use crate::store::{Instruct, LeaseFormat, LockRecord, PastTerm, RecordFields, StoredItem, Use};

/// Acquires the lock, answers the caller, and holds the lease until its release is over.
///
/// If the caller goes away, at whatever moment, a claim in flight is taken back.
pub(super) async fn acquire(
    context: Arc<Context>,
    mut request: Box<AcquireRequest>,
    answer: oneshot::Sender<AcquireResult>,
) -> Option<UnconfirmedRelease> {
    let following = context.follow(&request.key);
    // Boxed, like the late release, so that a held lease keeps only the memory of the hold.
    let (driver, answer) = match Box::pin(win(context, &mut request, answer)).await {
        Ok(won) => won,
        Err(unconfirmed) => return unconfirmed,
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

/// Waits and claims until the lock is won. Otherwise the caller has gone or has its answer, and at most a claim is left
/// that could not be taken back.
async fn win(
    context: Arc<Context>,
    request: &mut AcquireRequest,
    answer: oneshot::Sender<AcquireResult>,
) -> Result<(Box<LeaseDriver>, oneshot::Sender<AcquireResult>), Option<UnconfirmedRelease>> {
    let (mut acquisition, mut caller) = (Acquisition::begin(context, request), Caller(Some(answer)));
    let mut unconfirmed = None;
    while let Some(mut driver) = acquisition.until_claim(&mut caller).await {
        match acquisition.claim(&mut driver, &mut caller).await {
            Claim::Won => return caller.0.map(|answer| (driver, answer)).ok_or(None),
            Claim::TryAgain => unconfirmed = UnconfirmedRelease::of_claim(&acquisition.request.key, driver),
            Claim::Over => return Err(UnconfirmedRelease::of_claim(&acquisition.request.key, driver)),
        }
    }
    Err(unconfirmed)
}

/// How a claim ends.
enum Claim {
    Won,
    TryAgain,
    Over,
}

impl RequestError for Error {
    fn class(&self) -> ClaimFailure {
        match self.kind() {
            ErrorKind::Throttled => ClaimFailure::Throttled,
            kind if kind.is_transient() => ClaimFailure::NoResponse,
            _ => ClaimFailure::NeedsOperator,
        }
    }

    fn is_rejection(&self) -> bool {
        self.was_never_applied()
    }
}

/// Whoever waits for the answer. `None` once it was given.
struct Caller(Option<oneshot::Sender<AcquireResult>>);

impl Caller {
    fn answer(&mut self, result: AcquireResult) {
        // The caller may have gone meanwhile, and its waker is user code.
        catch_panic(|| drop(self.0.take().map(|answer| answer.send(result))));
    }

    /// Waits until the caller has gone, or has withdrawn the request.
    async fn gone(&mut self, given_up: impl Future<Output = ()>) {
        tokio::select! { biased;
            () = given_up => {}
            _ = OptionFuture::from(self.0.as_mut().map(oneshot::Sender::closed)) => {}
        }
    }
}

/// A campaign, and what its requests need.
struct Acquisition<'a> {
    context: Arc<Context>,
    request: &'a mut AcquireRequest,
    campaign: Campaign<Error>,
    /// Ends a wait when the queue has news for this campaign.
    woken: Option<Arc<Notify>>,
    last_read: Option<Box<LastRead>>,
    /// The term that the claim ends, for the history of the election.
    last_term: Option<PastTerm>,
}

/// What a claim must know of the version that it replaces.
struct LastRead {
    version: Version,
    /// The additional attributes, if the caller replaces them.
    replaced: Vec<String>,
    /// The data of a lock, if the claim sets it aside or puts it back.
    moved: Option<Vec<u8>>,
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.campaign.ticket() {
            self.context.forget_ticket(ticket);
        }
        self.choose(|choice, campaign, client| {
            choice.leave(campaign);
            campaign.leave(client);
        });
    }
}

impl<'a> Acquisition<'a> {
    fn begin(context: Arc<Context>, request: &'a mut AcquireRequest) -> Self {
        let policy = request.campaign_policy(&context.settings);
        let campaign = context.as_client(&request.key, |client| Campaign::new(policy, client));
        let woken = campaign.ticket().map(|ticket| context.watch_ticket(ticket));
        Self { context, request, campaign, woken, last_read: None, last_term: None }
    }

    /// Gives the campaign one input.
    fn input<T>(&mut self, input: impl FnOnce(&mut Campaign<Error>, &mut Client<'_, Error>) -> T) -> T {
        self.context.as_client(&self.request.key, |client| input(&mut self.campaign, client))
    }

    /// The same for an input that concerns the caller's campaigns for other locks. They are woken if it changes the choice.
    fn choose<T>(&mut self, input: impl FnOnce(&mut Choice, &mut Campaign<Error>, &mut Client<'_, Error>) -> T) -> T {
        let shared = self.request.lock().choice.as_ref();
        // All acquisitions of a client run on one thread, so nothing changes the choice in between.
        let mut choice = shared.map_or_else(Choice::default, |shared| *shared.state.borrow());
        let result = self.context.as_client(&self.request.key, |client| input(&mut choice, &mut self.campaign, client));
        if let Some(shared) = shared {
            shared.state.send_if_modified(|state| std::mem::replace(state, choice) != choice);
        }
        result
    }

    fn report(&self, event: LeaseEvent<'_>) {
        self.request.observer.on_event(event);
    }

    /// Waits until the caller's time is over, or the client is shut down.
    fn out_of_time(&self) -> impl Future<Output = ()> + Send + use<> {
        let (clock, end, closing) = (self.context.clock, self.campaign.deadline(), self.context.closing.clone());
        async move {
            tokio::select! { biased;
                () = closing.cancelled() => {}
                () = sleep_until(clock, end) => {}
            }
        }
    }

    /// Follows the record until it is claimed. `None` if the caller has gone, or has its answer.
    async fn until_claim(&mut self, caller: &mut Caller) -> Option<Box<LeaseDriver>> {
        while caller.gone(self.request.given_up()).now_or_never().is_none() {
            let reentry = self.reentry();
            let step = self.step(reentry.is_some());
            let result = match step {
                CampaignStep::Claim { expected, holder } => return Some(self.begin_claim(expected.as_ref(), *holder)),
                CampaignStep::Reenter => Ok(reentry),
                CampaignStep::Held => Ok(None),
                CampaignStep::Fail(failure) => {
                    if matches!(failure, Failure::ShutDown) {
                        self.report(LeaseEvent::ShutDown);
                    }
                    Err(self.error(failure))
                }
                step => {
                    // A waiter must not keep the lock that it waits for.
                    drop(reentry);
                    let (given_up, out_of_time) = (self.request.given_up(), self.out_of_time());
                    tokio::select! { biased;
                        () = caller.gone(given_up) => return None,
                        () = self.execute(step) => {}
                        // This drops a request that hangs.
                        () = out_of_time => {}
                    }
                    continue;
                }
            };
            caller.answer(result);
            break;
        }
        None
    }

    /// Another handle of the lock, if this client holds it and the caller would take one.
    fn reentry(&self) -> Option<Arc<HeldLease>> {
        let wanted = self.request.lock().reentry == Reentry::Allowed;
        wanted.then(|| self.context.held.reenter(&self.request.key)).flatten()
    }

    fn step(&mut self, can_reenter: bool) -> CampaignStep<Error> {
        let conditions = self.context.with_cached(&self.request.key, |cached| self.conditions(cached, can_reenter));
        let (step, has_expired) = self.choose(|choice, campaign, client| {
            let has_expired = client.key.observation.held_until().is_some_and(|until| client.now >= until);
            (choice.step(campaign, client, conditions), has_expired && !client.is_closing)
        });
        if has_expired {
            self.report(LeaseEvent::Expired);
        }
        step
    }

    fn conditions(&self, cached: &CachedRecord, can_reenter: bool) -> Conditions<Error> {
        let (request, latest) = (&self.request, cached.known.observation.version());
        let was_read = latest.is_none() || latest == self.last_read.as_ref().map(|read| &read.version);
        let collision = || {
            let key = &request.key;
            let message = format!("{key} has the shards, schedule or history of another election: choose another name");
            Error::new(ErrorKind::InvalidInput, message)
        };
        let no_token = |_| {
            let (format, is_trusted) = self.claim_format(cached, latest);
            fencing::obstacle(self.context.settings.fencing, format, is_trusted)
        };
        Conditions {
            is_paused: request.election().is_some_and(|election| election.candidacy.is_paused()),
            is_held_back: false,
            can_reenter,
            lacks_attributes: !was_read && self.needs_content(cached.movers),
            table: self.context.table_state.verdict(cached.has_attributes),
            collision: cached.is_side_record.then(collision),
            no_fencing_token: request.election().and_then(no_token),
            wall: self.context.version_time(),
        }
    }

    fn candidate_name(&self) -> Option<&Arc<str>> {
        self.request.election()?.names.as_ref().map(|names| &names.id)
    }

    fn own_use(&self) -> Use {
        Use::of(self.candidate_name().is_some())
    }

    /// Whether the claim depends on the record's content, which the cache does not have.
    fn needs_content(&self, movers: Movers) -> bool {
        self.request.lock().replaces_attributes || movers.contains(self.own_use())
    }

    fn remember(&mut self, record: &LockRecord) {
        let to_move = record.data_to_move();
        self.last_read = self.needs_content(Movers::of(record)).then(|| {
            let replaced = record.attributes().keys().filter(|_| self.request.lock().replaces_attributes);
            let moved = to_move.filter(|(mover, _)| *mover == self.own_use()).map(|(_, data)| data.to_vec());
            Box::new(LastRead { version: record.observed().version, replaced: replaced.cloned().collect(), moved })
        });
    }

    /// The format that a claim on this version writes, and whether its token is guaranteed to be new (R6).
    fn claim_format(&self, cached: &CachedRecord, expected: Option<&Version>) -> (LeaseFormat, bool) {
        let format = expected.and(cached.format).unwrap_or(self.context.settings.lease_format);
        (format, cached.known.observation.fencing_token_is_trusted(expected))
    }

    fn error(&self, failure: Failure<Error>) -> Error {
        let key = &self.request.key;
        match failure {
            Failure::Request(error) => error,
            Failure::NotFree => self.context.not_free(key),
            Failure::TooSlow => {
                Error::new(ErrorKind::Unavailable, format!("DynamoDB answered too slowly to acquire {key}"))
            }
            Failure::NoRecord => {
                Error::new(ErrorKind::NoRecord, format!("there is no record under {key}, and none was to be created"))
            }
            Failure::Exhausted { in_fence_record: true } => fencing::exhausted(&key.fence()),
            Failure::Exhausted { in_fence_record: false } => fencing::exhausted(key),
            Failure::ShutDown => Error::new(ErrorKind::ShutDown, "the lock client was shut down: build a new one"),
        }
    }

    /// Executes a step that does not end the wait.
    async fn execute(&mut self, step: CampaignStep<Error>) {
        let context = Arc::clone(&self.context);
        let prepared = match step {
            CampaignStep::Wait(until) => return self.wait(until).await,
            CampaignStep::Read { consistency, within } => return self.read(consistency, within).await,
            // Boxed, like the table check: few acquisitions get here, and every waiter would reserve its size.
            CampaignStep::Probe(until) => return Box::pin(self.probe(until)).await,
            CampaignStep::Obstructed(failure) => return self.report(LeaseEvent::Obstacle(Some(&self.error(failure)))),
            CampaignStep::CheckTable { is_try } => Box::pin(self.check_table(is_try)).await,
            CampaignStep::ReadFence => context
                .store
                .sealed_fencing_token(&self.request.key)
                .await
                .map(|seen| self.campaign.fence_read_succeeded(seen)),
            CampaignStep::Claim { .. } | CampaignStep::Reenter | CampaignStep::Held | CampaignStep::Fail(_) => return,
        };
        if let Err(error) = prepared {
            self.report(LeaseEvent::Failed { error: &error, request: FailedRequest::Other });
            self.input(|campaign, client| campaign.preparation_failed(error, client));
        }
    }

    async fn check_table(&self, is_try: bool) -> Result<(), Error> {
        if self.context.table_state.is_pending() {
            check_before_claim(&self.context, is_try).await?;
        }
        if self.context.with_cached(&self.request.key, |cached| cached.has_attributes) {
            learn_expiry(&self.context).await;
        }
        Ok(())
    }

    async fn wait(&mut self, until: Option<Moment>) {
        let mut jumped = self.context.jumped.subscribe();
        let news = self.campaign.awaits_release_change().then(|| Box::pin(self.context.news(&self.request.key)));
        let mut choice = self.request.lock().choice.as_ref().map(|choice| choice.state.subscribe());
        let chosen = choice.as_mut().map(|choice| Box::pin(choice.changed()));
        tokio::select! { biased;
            _ = jumped.changed() => {}
            Some(_) = OptionFuture::from(chosen) => {}
            Some(()) = OptionFuture::from(news) => {}
            Some(()) = OptionFuture::from(self.woken.as_deref().map(Notify::notified)) => {}
            () = self.request.candidacy_changed() => {}
            () = sleep_until(self.context.clock, until) => {}
        }
    }

    async fn read(&mut self, consistency: Consistency, within: Option<Duration>) {
        let context = Arc::clone(&self.context);
        let sent = SentAt(context.clock.now());
        let found = match self.read_record(consistency, within).await {
            Ok(found) => found,
            Err(error) => {
                // A corrected policy may allow reads and still deny writes, so only a probe ends a candidate's denial.
                if error.kind() == ErrorKind::AccessDenied && self.input(Campaign::probe_again) {
                    self.report(LeaseEvent::MayClaim(Some(&error)));
                } else {
                    self.report(LeaseEvent::Failed { error: &error, request: FailedRequest::Read });
                }
                return self.input(|campaign, client| campaign.read_failed(error, client));
            }
        };
        // R2: the wait for the holder counts from after the response.
        context.observe(&self.request.key, &found, sent, context.clock.now(), consistency, &*self.request.observer);
        let (obstacle, is_absent) = (found.obstacle(&self.request.key), matches!(found, StoredItem::Absent));
        self.report(LeaseEvent::Obstacle(obstacle.as_ref()));
        let nominee = self.input(|campaign, client| {
            campaign.read_succeeded(sent, is_absent, obstacle, client);
            campaign.nomination(client, || context.table_state.verdict(false)).map(|names| names.owner.to_string())
        });
        let StoredItem::Record(record) = &found else { return };
        self.remember(record);
        if let Some(owner) = nominee {
            Box::pin(self.accept(owner, record)).await;
        }
    }

    /// A read that is given up after `within` goes on in the background and opens a connection: otherwise tries would
    /// never reach a store that takes longer to connect to.
    async fn read_record(&self, consistency: Consistency, within: Option<Duration>) -> Result<StoredItem, Error> {
        let key = self.request.key.clone();
        let urgency = if self.request.rank() == Rank::Leader { Urgency::Candidate } else { Urgency::Normal };
        let Some(within) = within else { return self.context.store.read(&key, consistency, urgency).await };
        let context = Arc::clone(&self.context);
        let reading = tokio::spawn(async move {
            tokio::select! { biased;
                () = context.closing.cancelled() => None,
                found = context.store.read(&key, consistency, urgency) => Some(found),
            }
        });
        let answered = tokio::time::timeout(within, reading).await.ok().and_then(Result::ok).flatten();
        answered.unwrap_or_else(|| Err(self.error(Failure::TooSlow)))
    }

    /// R15: accepts the nomination in this record, by asking the leader to step down for `owner`.
    async fn accept(&self, owner: String, record: &LockRecord) {
        let Some(nomination) = record.nomination() else { return };
        let request = Instruction { candidate: Some(owner), ..nomination.clone() };
        let accept = Instruct::Accept { nomination: nomination.id.clone(), request };
        if let Err(error) = self.context.store.instruct(&self.request.key, &accept).await {
            self.report(LeaseEvent::Failed { error: &error, request: FailedRequest::Other });
        }
    }

    /// Sends a claim that cannot be applied, because its condition names a version that was never written. The answer
    /// shows whether this client may claim.
    async fn probe(&mut self, until: Moment) {
        let (context, key) = (Arc::clone(&self.context), self.request.key.clone());
        let fields = self.fields(context.settings.lease_format, true);
        let probe = async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            let names = std::iter::once(version.clone()).collect();
            let kind = WriteKind::Claim { fencing_token: 0 };
            let write = Write { kind, ..Write::release(version, names, context.settings.timing.lease()) };
            let permit = context.store.permit(Urgency::Low).await?;
            context.store.write(permit, &key, &write, &fields).await
        };
        let answer = tokio::select! { biased;
            // The next poll, or a takeover, does not wait for the answer.
            () = self.wait(Some(until)) => return,
            answer = probe => answer,
        };
        match answer {
            Ok(_) => {
                self.input(Campaign::probe_succeeded);
                self.report(LeaseEvent::MayClaim(None));
            }
            // An outage shows nothing about permissions.
            Err(error) if error.kind().is_transient() => {}
            Err(error) => self.report(LeaseEvent::MayClaim(Some(&error))),
        }
    }

    /// What a claim writes besides the lease.
    fn fields(&self, lease_format: LeaseFormat, fencing_token_trusted: bool) -> RecordFields {
        let (settings, request) = (&self.context.settings, &self.request);
        let others = self.last_read.iter().flat_map(|read| &read.replaced);
        let replaced = others.filter(|name| !request.lock().attributes.iter().any(|(kept, _)| kept == *name));
        let mut removed: Vec<_> = request.lock().removed.iter().chain(replaced).cloned().collect();
        // With the expiry of an earlier holder, DynamoDB would delete the held record. No attribute may be named twice.
        removed.extend(self.context.table_state.ttl_attribute().filter(|ttl| {
            let is_named = removed.contains(ttl) || request.lock().attributes.iter().any(|(name, _)| name == ttl);
            !is_named && self.context.store.schema().check_attribute(ttl).is_ok()
        }));
        RecordFields {
            owner: settings.owner.clone(),
            lease_format,
            data: request.data.clone(),
            candidate: self.candidate_name().cloned(),
            attributes: request.lock().attributes.clone(),
            removed,
            acquired_at: self.context.wall_text(),
            token_change: fencing::token_change(settings.fencing, fencing_token_trusted),
            sealed: None,
            end: None,
            is_crash: false,
            delete_on_release: settings.delete_on_release || request.lock().delete_on_release,
        }
    }

    fn begin_claim(&mut self, expected: Option<&Version>, holder: Holder) -> Box<LeaseDriver> {
        let (key, election) = (&self.request.key, self.request.election());
        let ((format, fencing_token_trusted), last_term) = self.context.with_cached(key, |cached| {
            // Only elections have a history.
            let last_term = election.and_then(|_| cached.seen.as_ref()?.replaced_by_claim_on(expected?));
            (self.claim_format(cached, expected), last_term)
        });
        let (mut fields, observer) = (self.fields(format, fencing_token_trusted), Arc::clone(&self.request.observer));
        let read = self.last_read.as_ref().filter(|read| Some(&read.version) == expected);
        if let Some(data) = read.and_then(|read| read.moved.clone()) {
            fields.move_data(data);
        }
        let driver =
            LeaseDriver::new(Arc::clone(&self.context), key.clone(), holder, fencing_token_trusted, fields, observer)
                .with_rank(self.request.rank())
                .with_release_files(self.request.limits.as_ref().map(|limits| &limits.release_files));
        self.last_term = last_term;
        Box::new(driver)
    }

    /// Drives a claim until it is handed out, refused or taken back.
    async fn claim(&mut self, driver: &mut LeaseDriver, caller: &mut Caller) -> Claim {
        loop {
            let (observed, error) = (driver.last_observed, driver.last_error.take());
            let step = self.choose(|choice, campaign, client| {
                choice.step_claim(campaign, driver.holder(), error, observed, client)
            });
            match step {
                ClaimStep::Drive => _ = self.unless_interrupted(caller, driver.advance()).await,
                ClaimStep::Finish => _ = driver.finish().await,
                ClaimStep::Seal { seen } => self.seal(driver, seen, caller).await,
                ClaimStep::TakeBack(reason) => {
                    driver.never_handed_out();
                    match reason {
                        TakeBackReason::Failed | TakeBackReason::NotSealed => {
                            self.report(LeaseEvent::Claimed { outcome: "failed" })
                        }
                        TakeBackReason::Outdated => self.report(LeaseEvent::Claimed { outcome: "refused" }),
                        TakeBackReason::CutShort => {}
                    }
                }
                ClaimStep::Fail(failure) => caller.answer(Err(self.error(failure))),
                ClaimStep::HandOut => {
                    self.record_last_term();
                    self.report(LeaseEvent::Claimed { outcome: "acquired" });
                    return Claim::Won;
                }
                ClaimStep::Refused => {
                    self.report(LeaseEvent::Claimed { outcome: "refused" });
                    return Claim::TryAgain;
                }
                ClaimStep::TryAgain => return Claim::TryAgain,
                ClaimStep::Over => return Claim::Over,
            }
        }
    }

    /// Waits for `work` while the caller waits too, and has time left.
    async fn unless_interrupted<T>(&mut self, caller: &mut Caller, work: impl Future<Output = T>) -> Option<T> {
        let (given_up, out_of_time) = (self.request.given_up(), self.out_of_time());
        tokio::select! { biased;
            () = caller.gone(given_up) => self.campaign.withdraw(),
            () = out_of_time => {}
            done = work => return Some(done),
        }
        None
    }

    async fn seal(&mut self, driver: &mut LeaseDriver, seen: Option<u64>, caller: &mut Caller) {
        self.record_last_term();
        let (context, key) = (Arc::clone(&self.context), self.request.key.clone());
        // Boxed: most clients seal nothing, and every waiter would reserve its size.
        let sealing = Box::pin(seal(&context, &key, driver, seen));
        let Some(result) = self.unless_interrupted(caller, sealing).await else { return };
        if let Err(error) = &result {
            self.report(LeaseEvent::Failed { error, request: FailedRequest::Other });
        }
        self.input(|campaign, client| campaign.sealed(result, client));
    }

    /// The claim was applied, so the record has forgotten the term before, whatever becomes of this one.
    fn record_last_term(&mut self) {
        if let Some(term) = self.last_term.take() {
            record_in_background(&self.context, &self.request.key, term, &self.request.observer);
        }
    }
}

//! The handle of a held lock.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::tries::{OPERATOR_PATIENCE, Tries};
use crate::error::{Error, ErrorKind};
use crate::fence::Fence;
use crate::lease::{
    ClientSettings, Context, FencingTokens, HeldLease, Keeper, LeaseChange, LeaseState, RecordContent, WorkGuard,
    deletes_fencing_tokens, guard_blocking, no_fencing_tokens, no_randomness, not_held, obstacle,
};
use crate::protocol::{EndReason, ReleaseOutcome, Renewal, SealOutcome, Urgency};
use crate::store::{DataChange, Key, LeaseFormat, Seal, check_data};
use crate::timing::Timing;
use crate::work::LOCK_ENDED;

/// A held lock. The handle belongs to exactly one acquisition, so a handle from an earlier acquisition cannot affect
/// it.
///
/// # Note: drop behaviour
///
/// Dropping the lock releases it in the background, as a best effort. A drop never blocks and never panics, also
/// outside of a runtime. If the process ends first, the lock stays held for its lease. So prefer
/// [`Acquire::run`](crate::Acquire::run), or await [`release`](Self::release) on every path. A
/// [`token`](Self::token) does not keep the lock, so keep the handle in a variable.
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    lease: Arc<HeldLease>,
    /// The keeper renews the lock. This reference keeps it running after the `LockClient` has been dropped.
    keeper: Arc<Keeper>,
}

impl Lock {
    pub(super) fn new(lease: Arc<HeldLease>, keeper: &Arc<Keeper>) -> Self {
        Self { lease, keeper: Arc::clone(keeper) }
    }

    fn settings(&self) -> &ClientSettings {
        &self.keeper.context().settings
    }

    /// The key.
    pub fn key(&self) -> &Key {
        &self.lease.key
    }

    /// Whether this process may still act. Costs one read of the clock, and depends on no lock, no I/O and no timer.
    /// The guarantee is that of [`Leadership::is_valid`](crate::Leadership::is_valid).
    pub fn is_valid(&self) -> bool {
        self.lease.state.is_valid()
    }

    /// How long the lock stays valid if no further heartbeat succeeds.
    pub fn remaining(&self) -> Duration {
        self.lease.state.remaining()
    }

    /// How long until another process may hold the lock if no further heartbeat succeeds. Work must have stopped by then.
    pub fn hard_limit_in(&self) -> Duration {
        self.lease.state.hard_limit_in()
    }

    /// Checks that the lock stays valid for at least `duration`, whatever happens to the network.
    /// [`Leadership::ensure`](crate::Leadership::ensure) says how much you can ask for.
    ///
    /// While this handle exists, a [shutdown](crate::LockClient::shutdown) or a
    /// [release by key](crate::LockClient::release) does not release the lock within that time. Either waits for 5
    /// seconds at most, and then lets the lock expire instead.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] if less than `duration` is left, or if the lock is ending.
    pub fn ensure(&self, duration: Duration) -> Result<(), Error> {
        let checked = self.lease.state.promise(duration);
        checked.map_err(|short| short.error(format_args!("lock {}", self.key()), duration, || self.ended()))
    }

    /// How long the lock has been held.
    pub fn held_for(&self) -> Duration {
        self.lease.state.held_for()
    }

    /// The fencing token of this acquisition, which is larger than that of every earlier one. Send it with every side
    /// effect.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::FencingUnavailable`] where fencing tokens are not guaranteed to rise: see [`FencingTokens`].
    pub fn fencing_token(&self) -> Result<u64, Error> {
        let format = self.content().format.unwrap_or(LeaseFormat::GoDuration);
        match obstacle(self.settings().fencing, format, self.lease.fencing_token_trusted) {
            Some(error) => Err(error),
            None => Ok(self.lease.state.fencing_token()),
        }
    }

    /// Makes writes carry the [fencing token](Self::fencing_token), so that those of an earlier holder are refused.
    ///
    /// # Errors
    ///
    /// As [`fencing_token`](Self::fencing_token).
    pub fn fence(&self) -> Result<Fence, Error> {
        let fencing_token = self.fencing_token()?;
        let record_check = if self.settings().fencing == FencingTokens::FenceRecord {
            Some(self.keeper.context().store.fence_check(self.key(), fencing_token))
        } else {
            None
        };
        Ok(Fence::new(fencing_token, record_check, self.state().clock()))
    }

    /// The record's data as this holder knows it: the value at the acquisition, or the one that a successful heartbeat
    /// has written since.
    pub fn data(&self) -> Option<Vec<u8>> {
        self.content().data.clone()
    }

    /// The additional attributes that the record had when it was acquired.
    pub fn attributes(&self) -> BTreeMap<String, AttributeValue> {
        self.content().attributes.clone()
    }

    fn content(&self) -> Arc<RecordContent> {
        self.lease.content.load_full()
    }

    /// Waits until work must stop: the deadline has passed, the lock was taken over, or it is being released. The
    /// reason is then in [`end_reason`](Self::end_reason).
    ///
    /// The timing, and what a waker may do, are those of [`Leadership::cancelled`](crate::Leadership::cancelled).
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        Arc::clone(&self.lease.state).cancelled_owned()
    }

    /// A [`CancellationToken`] that is cancelled when [`cancelled`](Self::cancelled) completes. If you cancel it
    /// yourself, only the work that uses it stops. It can fire late if many threads poll it, like
    /// [`Leadership::token`](crate::Leadership::token).
    ///
    /// [After a process pause](crate::guide#after-a-process-pause), work outside [`guard`](Self::guard) and
    /// [`Acquire::run`](crate::Acquire::run) can resume before this token fires. Such work must also check
    /// [`is_valid`](Self::is_valid) before each step.
    pub fn token(&self) -> CancellationToken {
        self.lease.state.cancellation_token().child_token()
    }

    /// Whether a heartbeat has failed since the last one that succeeded, or had no response within
    /// [`Timing::operation_timeout`].
    pub fn is_at_risk(&self) -> bool {
        self.lease.state.is_at_risk()
    }

    /// Waits until a heartbeat is missed, or the lock ends.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it only waits.
    pub async fn at_risk(&self) {
        self.lease.state.at_risk().await;
    }

    /// Why the lock ended, once it has.
    pub fn end_reason(&self) -> Option<EndReason> {
        self.lease.state.reason()
    }

    /// Polls `work` only while the lock is held. If the lock ends first, `work` is dropped, and the release waits up to
    /// 5 seconds for that drop. The guarantee and its limits are those of
    /// [`Leadership::guard`](crate::Leadership::guard).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] when the lock ended first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn guard<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        self.lease.state.guard(work).await.ok_or_else(|| self.ended())
    }

    /// Runs blocking work on tokio's blocking thread pool, and returns when the work or the lock ends.
    ///
    /// A blocked thread can't be dropped, so the work keeps running after the lock ends. It must call
    /// [`ensure`](Self::ensure) before each side effect, and return on an error.
    ///
    /// A release waits up to 5 seconds for the work, and then returns [`ReleaseOutcome::Expired`]. The lock is invalid
    /// from then on. But unless it is lost, its lease is renewed in the background while the thread runs, for up to 60 s
    /// more, so that nobody else gets the lock meanwhile.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] if the lock ends before the work does, or had already ended; [`ErrorKind::InvalidInput`]
    /// outside of a tokio runtime.
    ///
    /// # Panics
    ///
    /// If `work` does.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not stop the thread. Its checks fail once the lock is released or dropped.
    pub async fn guard_blocking<T, F>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(&Self) -> T + Send + 'static,
        T: Send + 'static,
    {
        let lock = Self::new(Arc::new(self.lease.lend()), &self.keeper);
        let lent = Arc::new(LentLock { lock, _work_guard: WorkGuard::new(self.state()) });
        guard_blocking(
            self.state(),
            lent,
            |lent, time| lent.lock.ensure(time),
            self.cancelled(),
            |lent| work(&lent.lock),
        )
        .await
    }

    /// The error for a call that needs the lock, after the lock has begun to end.
    pub(super) fn ended(&self) -> Error {
        let reason = self.state().why_ending();
        Error::new(ErrorKind::NotHeld, format!("lock {} {LOCK_ENDED} ({reason}): acquire it again", self.key()))
    }

    /// Sends a heartbeat now, in addition to the scheduled ones. If scheduled heartbeats are
    /// [off](crate::LockClientBuilder::heartbeats), use this to renew the lock.
    ///
    /// # Errors
    ///
    /// When awaited:
    ///
    /// - [`ErrorKind::NotHeld`] if the lock has ended.
    /// - [`ErrorKind::InvalidInput`] for data that is too large. Later heartbeats do not try to store it.
    /// - A [transient](ErrorKind::is_transient) error only at the lock's deadline, because the heartbeat is retried
    ///   until then. To detect the first failure, use [`at_risk`](Self::at_risk).
    /// - Any other error immediately. The lock may still be valid, and the heartbeat is retried with the requested
    ///   data.
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the heartbeat continues even if the future is dropped.
    pub fn heartbeat(&self) -> Heartbeat<'_> {
        Heartbeat { lock: self, data: None }
    }

    /// Makes sure that the lock stays valid for at least `validity` from this call on, whatever happens to the network.
    ///
    /// Sends nothing if that is already so. Otherwise sends a heartbeat, with a longer [lease](Self::set_lease) if
    /// necessary. It never shortens the lease. A shutdown respects that time as it does for [`ensure`](Self::ensure).
    /// A later [`set_lease`](Self::set_lease) with a shorter lease does not.
    ///
    /// # Errors
    ///
    /// As [`set_lease`](Self::set_lease).
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the heartbeat continues even if the future is dropped.
    pub async fn extend(&self, validity: Duration) -> Result<(), Error> {
        let state = self.state();
        let began = state.clock().now();
        if state.lasts(validity) {
            let promised = state.promise(validity);
            if promised.is_ok() {
                return Ok(());
            }
        }

        // A heartbeat can't extend a lock that is ending, because that lock is released as soon as its work has ended.
        self.ensure(Duration::ZERO)?;

        let needed_lease = self.settings().timing.lease_for(validity);
        let lease_change = match self.timing_with(needed_lease) {
            Ok(timing) => Some(LeaseChange::AtLeast(timing)),
            // The needed lease is too short for the heartbeat period. So the current lease is longer than needed, and a
            // heartbeat without a change is enough.
            Err(_) if needed_lease < self.settings().timing.lease() => None,
            Err(error) => return Err(error),
        };
        self.send_heartbeat(None, lease_change).await?;

        self.ensure(Duration::ZERO)?;
        state.keep_until(began.after(validity)).map_err(|_| self.ended())
    }

    /// Changes the lease duration for the rest of this acquisition, and sends a heartbeat with it now.
    ///
    /// A longer lease takes effect when that heartbeat has succeeded, and a shorter lease as soon as it is sent. The
    /// lock stays valid for [the same fraction](Timing::with_lease) of the lease as before. Its deadline uses the
    /// shortest lease among the last acknowledged write and all later writes, because the record may hold any of them.
    /// So a shorter lease also withdraws time that [`extend`](Self::extend) or [`ensure`](Self::ensure) has promised.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] for a lease that does not fit the heartbeat period and the allowed clock drift;
    /// nothing is changed then. Otherwise as [`heartbeat`](Self::heartbeat); after such an error, later heartbeats
    /// still carry the new lease.
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the heartbeat continues even if the future is dropped.
    pub async fn set_lease(&self, lease: Duration) -> Result<(), Error> {
        let change = LeaseChange::Set(self.timing_with(lease)?);
        self.send_heartbeat(None, Some(change)).await
    }

    fn timing_with(&self, lease: Duration) -> Result<Timing, Error> {
        let timing = match self.settings().renewal {
            Renewal::Scheduled => self.settings().timing,
            // There is no heartbeat period that the lease has to fit.
            Renewal::OnDemand => self.settings().timing.at_most(lease),
        };
        timing
            .with_lease(lease)
            .map_err(|error| Error::new(ErrorKind::InvalidInput, format!("the lease can't be {lease:?}: {error}")))
    }

    async fn send_heartbeat(&self, data: Option<DataChange>, lease: Option<LeaseChange>) -> Result<(), Error> {
        let (waiter, reply) = oneshot::channel();
        let is_requested = self.lease.control.request_heartbeat(data, lease, Some(waiter));
        if !is_requested {
            return Err(not_held());
        }
        reply.await.unwrap_or_else(|_| Err(not_held()))
    }

    /// Releases the lock and waits for the outcome, at most until the lease is over.
    ///
    /// A lock that has expired is released too if its record is unchanged, within one operation timeout.
    ///
    /// # Errors
    ///
    /// When awaited: [`ErrorKind::InvalidInput`] for data that does not fit into the record, and
    /// [`ErrorKind::FencingUnavailable`] for a deletion that is not allowed. The lock is first released without them.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before its first poll, the lock is released as by a drop. After the first poll, the
    /// release continues even if the future is dropped.
    pub fn release(self) -> Release {
        Release { lock: self, data: DataChange::Keep, delete: false }
    }

    pub(crate) fn resign(&self, reason: EndReason) {
        self.lease.control.resign(reason);
    }

    /// Requests a heartbeat that replaces the record's data, or deletes it for `None`. Does not wait for the heartbeat.
    pub(crate) fn set_data(&self, data: Option<Vec<u8>>) {
        let data = data.map_or(DataChange::Clear, DataChange::Set);
        self.lease.control.request_heartbeat(Some(data), None, None);
    }

    pub(crate) fn state(&self) -> &Arc<LeaseState> {
        &self.lease.state
    }
}

impl std::fmt::Debug for Lock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lock")
            .field("key", &self.lease.key)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// The handle that blocking work gets. The thread of that work may outlive the caller's own handle.
struct LentLock {
    lock: Lock,
    /// Delays the release of the lock until the blocking work has ended (I5).
    _work_guard: WorkGuard,
}

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A pending [`Lock::heartbeat`]; await it.
#[derive(Debug)]
#[must_use = "a heartbeat does nothing until it is awaited"]
pub struct Heartbeat<'a> {
    lock: &'a Lock,
    data: Option<DataChange>,
}

impl Heartbeat<'_> {
    /// Replaces the record's data.
    pub fn data(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.data = Some(DataChange::Set(data.into()));
        self
    }

    /// Deletes the record's data.
    pub fn clear_data(mut self) -> Self {
        self.data = Some(DataChange::Clear);
        self
    }
}

impl<'a> IntoFuture for Heartbeat<'a> {
    type Output = Result<(), Error>;
    type IntoFuture = Boxed<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if let Some(data) = &self.data {
                check_data(data)?;
            }
            self.lock.send_heartbeat(self.data, None).await
        })
    }
}

/// A pending [`Lock::release`]; await it.
#[derive(Debug)]
#[must_use = "await the release to know its outcome"]
pub struct Release {
    lock: Lock,
    data: DataChange,
    delete: bool,
}

impl Release {
    /// Stores this data in the released record.
    pub fn data(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.data = DataChange::Set(data.into());
        self
    }

    /// Deletes the data of the released record. Default: it stays.
    pub fn clear_data(mut self) -> Self {
        self.data = DataChange::Clear;
        self
    }

    /// Deletes the record instead of marking it released. Only with [`FencingTokens::Disabled`], because a deleted
    /// record loses its fencing token.
    pub fn delete(mut self) -> Self {
        self.delete = true;
        self
    }

    fn check(&self) -> Result<(), Error> {
        if self.delete && self.lock.settings().fencing != FencingTokens::Disabled {
            return Err(deletes_fencing_tokens());
        }
        check_data(&self.data)
    }

    /// Requests the release, and waits for its outcome.
    async fn send(self) -> Result<ReleaseOutcome, Error> {
        let Self { lock, data, delete } = self;
        let Lock { lease, keeper: _keeper } = lock;

        // Only the last handle of a reentrant lock releases it. If several handles are released concurrently,
        // `into_inner` succeeds for exactly one of them.
        let Some(lease) = Arc::into_inner(lease) else { return Ok(ReleaseOutcome::StillHeld) };

        let has_changes = delete || data != DataChange::Keep;
        let data_bytes = if let DataChange::Set(data) = &data { Some(data.len()) } else { None };
        let release_after_expiry = lease.control.release(data, delete);
        let mut outcome = lease.state.outcome().await;

        // A shutdown or `LockClient::release` may have released the lock earlier, without the requested changes.
        let were_changes_lost = has_changes && !lease.state.release_changed();
        if were_changes_lost && outcome == ReleaseOutcome::Released {
            return Ok(ReleaseOutcome::AlreadyGone);
        }

        if outcome == ReleaseOutcome::Expired {
            let was_released = release_after_expiry.await == Ok(true);
            if was_released {
                outcome = ReleaseOutcome::Released;
            }
        }

        if let Some(bytes) = data_bytes
            && lease.state.is_data_rejected()
        {
            let key = &lease.key;
            let message = format!(
                "lock {key} was given up without its new data, because {bytes} bytes do not fit beside the rest of its \
                 record: keep the data elsewhere"
            );
            return Err(Error::new(ErrorKind::InvalidInput, message));
        }
        Ok(outcome)
    }
}

impl IntoFuture for Release {
    type Output = Result<ReleaseOutcome, Error>;
    type IntoFuture = Boxed<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Err(error) = self.check() else { return self.send().await };

            // The process may exit because of the error, so the lock is released first.
            self.lock.release().send().await?;
            Err(error)
        })
    }
}

impl Lock {
    /// Writes the fencing token of this acquisition into the fence record again if it was lost there. Returns `false`
    /// if the fence record still has it.
    ///
    /// The fence record loses the fencing token if it is deleted, or restored from a backup. Every check of the fencing
    /// token then fails.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::NotHeld`] if the lock is no longer held, or if the fence record has a larger fencing token.
    /// - [`ErrorKind::FencingUnavailable`] without [`FencingTokens::FenceRecord`].
    /// - [`ErrorKind::Held`] if the fence record changed meanwhile. An attempt whose response was lost may have been
    ///   applied before that change.
    /// - Otherwise the error of the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the request in flight, which may have been applied.
    pub async fn restore_fence(&self) -> Result<bool, Error> {
        if self.settings().fencing != FencingTokens::FenceRecord {
            return Err(no_fencing_tokens("there is no fence record; set fencing_tokens(FencingTokens::FenceRecord)"));
        }

        let keeper = &self.keeper;
        let fencing_token = self.state().fencing_token();
        let mut tries = Tries::within(keeper, OPERATOR_PATIENCE);

        let read = |context: Arc<Context>| {
            let key = self.key().clone();
            async move { context.store.sealed_fencing_token(&key).await }
        };
        let seen = tries.send(|| keeper.call(read)).await?;
        match seen {
            Some(sealed) if sealed == fencing_token => return Ok(false),
            Some(sealed) if sealed > fencing_token => {
                let message =
                    format!("the fence record has the number {sealed}, this term {fencing_token}: stop acting on it");
                return Err(Error::new(ErrorKind::NotHeld, message));
            }
            _ => {}
        }

        // R6: the seal is safe only after a write of this lease that was sent after the read has succeeded. That write
        // proves that no later term had begun at the time of the read. So `seen`, which the seal replaces, is not the
        // fencing token of a later term.
        self.heartbeat().await?;

        // All tries use the same version, so that a repeated seal can recognise that an earlier try was applied.
        let version = keeper.context().random.version().ok_or_else(no_randomness)?;
        let seal = |context: Arc<Context>| {
            let key = self.key().clone();
            let version = version.clone();
            async move {
                let lease_format = context.lease_format(&key);
                let owner = &context.settings.owner;
                let seal = Seal { fencing_token, seen, version: &version, owner, lease_format };
                match context.store.seal(Urgency::Normal, &key, &seal).await? {
                    SealOutcome::Done => Ok(true),
                    SealOutcome::Found(_) | SealOutcome::Unknown => {
                        let message = format!("{} changed meanwhile: try again", key.fence());
                        Err(Error::new(ErrorKind::Held, message))
                    }
                }
            }
        };
        tries.send(|| keeper.call(seal)).await
    }
}

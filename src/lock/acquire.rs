//! The acquisition of a lock, as users configure and await it.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use futures::FutureExt;
use smallvec::SmallVec;

use super::LockClient;
use super::any::{self, Keys, WantedKeys};
use super::handle::Lock;
use super::lock_events::{FailureLog, LockEvents};
use super::scope;
use super::session_monitor::{Callback, SessionMonitor};
use crate::error::{BoxError, Error, ErrorKind};
use crate::lease::{
    AcquireRequest, FencingTokens, LockRequest, Purpose, WorkLimits, deletes_fencing_tokens, learn_expiry,
};
use crate::protocol::{Creation, MAX_CHOICES, Reentry, Takeover, WaitPolicy};
use crate::store::{DataChange, Key};

/// The shortest period that [`Acquire::refresh_every`] accepts.
const MIN_REFRESH: Duration = Duration::from_millis(1);

/// A pending [`LockClient::acquire`]. [Run](Self::run) work under the lock, or await this to get the [`Lock`].
///
/// # The lock of a crashed holder
///
/// A client takes a lock over once it has seen the record unchanged for a whole lease, across all its calls. A new
/// process has seen nothing yet. So a try or a [limited wait](Self::wait_up_to) goes on beyond its limit if the holder's
/// last heartbeat is a lease old by the wall clock, and if the takeover is at most 13 seconds away. It gives up if the
/// record changes meanwhile. For a limit that is strict even then, wrap the acquisition in `tokio::time::timeout`.
/// Each key needs a wait of its own, so try many keys concurrently.
///
/// For a longer lease, add [`take_over_if_stale`](Self::take_over_if_stale). For a holder that may be a third-party
/// client, whose heartbeats carry no time, add [`take_over_if_dead`](Self::take_over_if_dead).
#[must_use = "an acquisition does nothing until it is awaited"]
pub struct Acquire {
    locks: LockClient,
    wait: Option<Duration>,
    /// The caller wants the lock on any one of these keys.
    keys: Keys,
    data: DataChange,
    refresh: Option<Duration>,
    settings: LockRequest,
    limits: Option<Box<WorkLimits>>,
    failure_log: Option<Arc<FailureLog>>,
    monitor_callback: Option<Callback>,
    safe_time: Option<Duration>,
}

impl LockClient {
    /// Waits for the lock on `key`, forever unless you set a [limit](Acquire::wait_up_to). Usually you then call
    /// [`run`](Acquire::run), which runs your work and releases the lock.
    ///
    /// If the lock must outlive one call, await the acquisition itself for the [`Lock`], and await its
    /// [release](Lock::release) on every path. A drop only starts the release.
    ///
    /// **Deadlocks are not detected.** Two callers that take two keys in opposite orders wait for each other, and a
    /// task that acquires a lock which it already holds waits for itself. Take keys in sorted order, or limit the wait.
    /// A wait that has lasted a minute is logged at INFO with the lock's holder, and so is a takeover from a dead holder.
    ///
    /// Callers that share a client get the lock in the order of their arrival, and only one of them reads the record.
    /// The exception is overload: while callers are timing out, the newest caller goes first, because the oldest would
    /// time out before its claim has a response. A caller that has already waited longer than those that time out keeps
    /// its place.
    ///
    /// A client that takes a lock repeatedly leaves it free from time to time, so that other clients get a turn.
    ///
    /// # Errors
    ///
    /// When awaited:
    ///
    /// - [`ErrorKind::InvalidInput`] for an invalid key or invalid settings.
    /// - [`ErrorKind::Timeout`] when the wait times out, or the error of DynamoDB if that was the cause.
    /// - Immediately, the errors that need an operator: [`ErrorKind::AccessDenied`], [`ErrorKind::TableMissing`],
    ///   [`ErrorKind::MalformedRecord`], [`ErrorKind::NewerFormat`].
    /// - [`ErrorKind::Credentials`] if the credentials provider is slow or fails, but only once the wait has timed out.
    /// - [`ErrorKind::ShutDown`] after a shutdown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future at any point abandons the acquisition, and a claim in flight is released. If DynamoDB has
    /// applied that claim, its changes of the [data](Acquire::data) and the attributes stay in the record. The client
    /// remembers what it has observed of the record.
    pub fn acquire(&self, key: impl Into<Key>) -> Acquire {
        Acquire::new(self.clone(), SmallVec::from([key.into()]))
    }

    /// Waits for the lock on any one of 1 to 64 `keys`, as a distributed semaphore. [`Lock::key`] returns the key that
    /// was acquired.
    ///
    /// With the same N keys in every process, at most N callers work concurrently. Each key is an ordinary lock, and N
    /// is not stored, so if processes use different numbers of keys, the largest number is the limit. Fencing tokens
    /// order the holders of one key only.
    ///
    /// All settings of [`acquire`](Self::acquire) apply. The client reads all keys concurrently, and claims one at a
    /// time, chosen at random among the free ones. It watches all holders together, so a takeover from dead holders
    /// takes about one lease however many keys there are. If a record
    /// is unusable or access to it is denied, the client skips that key and logs a warning. If a claim fails or is
    /// slow, the caller also claims another key, and later callers avoid the first key until its claim has a response.
    ///
    /// If many callers of one client wait for the same keys, only the first 1,024 / N of them watch the records. The
    /// others queue in order, and do not wait beyond their limit for a holder that may be dead.
    ///
    /// # Errors
    ///
    /// When awaited: [`ErrorKind::InvalidInput`] for no key, more than 64, or the same key twice. Otherwise as
    /// [`acquire`](Self::acquire), when no key is left to wait for, or when a claim is denied.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Self::acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locks = dynamo_elector::LockClient::embedded(&dynamo_elector::Embedded::in_memory()?, "locks").build().await?;
    /// locks.acquire_any((0..8).map(|n| format!("export/{n}"))).run(async |lock| {
    ///     println!("one of at most eight exports, under {}", lock.key());
    ///     Ok(())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub fn acquire_any(&self, keys: impl IntoIterator<Item = impl Into<Key>>) -> Acquire {
        // The iterator may be endless. One key more than the limit is enough for the later check to reject it.
        let keys = keys.into_iter().take(usize::from(MAX_CHOICES) + 1);
        Acquire::new(self.clone(), keys.map(Into::into).collect())
    }

    /// Acquires the lock on `key` if it is free now, and returns `None` if it is held. It does not queue behind
    /// waiters.
    ///
    /// The call uses a strongly consistent read, and waits for any release that this client has begun. So a lock that
    /// was released before the call is seen as free.
    ///
    /// If the holder looks dead, the call [waits to take its lock over](Acquire#the-lock-of-a-crashed-holder).
    ///
    /// Each request waits for its response for at most
    /// [`Timing::operation_timeout`](crate::Timing::operation_timeout). If DynamoDB throttles the try or reports a
    /// conflict, the try is repeated for half of that time. For more settings use
    /// [`acquire(key)`](Self::acquire) with [`try_now()`](Acquire::try_now).
    ///
    /// # Errors
    ///
    /// The error that kept the client from reading or claiming the lock; [`ErrorKind::MalformedRecord`] and
    /// [`ErrorKind::NewerFormat`] for records that are never taken over.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, key: impl Into<Key>) -> Result<Option<Lock>, Error> {
        self.acquire(key).try_now().await
    }
}

impl Acquire {
    fn new(locks: LockClient, keys: Keys) -> Self {
        Self {
            locks,
            wait: None,
            keys,
            data: DataChange::Keep,
            refresh: None,
            settings: LockRequest { takeover: Takeover::IfStaleSoon, ..LockRequest::DEFAULT },
            limits: None,
            failure_log: None,
            monitor_callback: None,
            safe_time: None,
        }
    }

    /// Gives up with [`ErrorKind::Timeout`] after this time. Zero reads once and does not wait. Default: no limit.
    ///
    /// The call queues behind earlier callers of this client. With a limit of up to 5 s, it overtakes callers that have
    /// more time left if the lock is free and they have not noticed yet, because `try_acquire` would have got the lock
    /// too.
    ///
    /// It returns `Timeout` only if the lock was held during the call. The limit also ends a request that is in flight, so a
    /// time below two round trips gives [`ErrorKind::Unavailable`].
    ///
    /// If the holder looks dead, the call [waits longer, to take its lock over](Self#the-lock-of-a-crashed-holder).
    pub fn wait_up_to(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Waits beyond the time limit until the holder has proved to be alive or dead. Use it if the holder may have
    /// crashed only a moment ago, or may be a third-party client.
    ///
    /// [`try_now`](Self::try_now) and [`wait_up_to`](Self::wait_up_to) then keep waiting as long as the record is
    /// unchanged since their first read. They give up at the holder's next heartbeat or at its release, and take the
    /// lock if its lease expires. So the call may take as long as the lease in the record, plus the time for a claim.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locks = dynamo_elector::LockClient::embedded(&dynamo_elector::Embedded::in_memory()?, "locks").build().await?;
    /// let backup = locks.acquire("backup").take_over_if_dead().try_run(async |_lock| Ok("your work")).await?;
    /// if backup.is_none() {
    ///     println!("another process makes the backup");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn take_over_if_dead(mut self) -> Self {
        self.settings.takeover = Takeover::IfDead;
        self
    }

    /// As [`take_over_if_dead`](Self::take_over_if_dead), but does not wait for the heartbeat of a holder that looks alive.
    ///
    /// Each heartbeat carries the holder's wall-clock time. If the latest heartbeat is less than a lease old when the
    /// wait times out, the call gives up. Otherwise it keeps watching the record, and
    /// [unlike by default](Self#the-lock-of-a-crashed-holder) for a lease of any length.
    ///
    /// Safety does not depend on that wall clock: before a takeover, the call still watches the record for a whole
    /// lease. If the clocks differ, or the record lacks that time, as a third-party client's does, the call gives up only
    /// at the holder's next heartbeat. A dead holder whose clock was ahead may still look alive, for two leases at
    /// most.
    pub fn take_over_if_stale(mut self) -> Self {
        self.settings.takeover = Takeover::IfStale;
        self
    }

    /// The period at which the record is read while waiting.
    ///
    /// By default a waiter reads again within 20 ms after the lock has changed hands, and backs off the longer one
    /// holder keeps it, up to two thirds of [`Timing::poll`](crate::Timing::poll). A longer period makes a long wait
    /// cheaper. If several callers of one client wait, the first caller's period applies. A waiter reacts to a release
    /// by this client, and to the expiry of a lease, without waiting for the next read.
    pub fn refresh_every(mut self, period: Duration) -> Self {
        self.refresh = Some(period);
        self
    }

    /// Stores this data in the record. Default: the record keeps its data.
    pub fn data(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.data = DataChange::Set(data.into());
        self
    }

    /// Stores this data in the record if it has none. It keeps existing data, such as the checkpoint of the last
    /// holder.
    pub fn data_if_absent(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.data = DataChange::SetIfAbsent(data.into());
        self
    }

    /// Deletes the record's data.
    pub fn clear_data(mut self) -> Self {
        self.data = DataChange::Clear;
        self
    }

    /// Sets an additional attribute of the record. Its other attributes are kept, and later holders keep this one.
    ///
    /// The table's TTL attribute is rejected, and each claim removes it, because DynamoDB would otherwise delete the
    /// record of a held lock. The client looks up that attribute's name before its first claim that sets an attribute,
    /// if it has the permission `dynamodb:DescribeTimeToLive`.
    pub fn attribute(mut self, name: impl Into<String>, value: AttributeValue) -> Self {
        let name = name.into();
        self.settings.removed.retain(|other| *other != name);
        self.settings.attributes.retain(|(other, _)| *other != name);
        self.settings.attributes.push((name, value));
        self
    }

    /// Sets several additional attributes, as [`attribute`](Self::attribute) does.
    pub fn attributes<N: Into<String>>(self, attributes: impl IntoIterator<Item = (N, AttributeValue)>) -> Self {
        attributes.into_iter().fold(self, |this, (name, value)| this.attribute(name, value))
    }

    /// Removes all additional attributes of the record that are not set here. May cost one more read.
    pub fn replace_attributes(mut self) -> Self {
        self.settings.replaces_attributes = true;
        self
    }

    /// Removes an additional attribute from the record, if it exists.
    pub fn remove_attribute(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.settings.attributes.retain(|(other, _)| *other != name);
        self.settings.removed.retain(|other| *other != name);
        self.settings.removed.push(name);
        self
    }

    /// Deletes the record when this lock is released, also by a drop or a shutdown. Only with
    /// [`FencingTokens::Disabled`](crate::FencingTokens::Disabled), because a deleted record loses its fencing token.
    ///
    /// [`LockClientBuilder::delete_on_release`](crate::LockClientBuilder::delete_on_release) sets this for all locks of
    /// a client, and explains when a record may remain anyway.
    pub fn delete_on_release(mut self, delete: bool) -> Self {
        self.settings.delete_on_release = delete;
        self
    }

    /// Returns another handle if this client already holds the lock, with data and attributes unchanged. The lock is
    /// released with its last handle. Without this setting a client waits for itself.
    ///
    /// **This admits every task and thread of the client**, not only the one that holds the lock. Callers with this
    /// setting exclude other clients, but not each other. To let a function use a lock that its caller holds, pass it the
    /// `&Lock` instead.
    pub fn reentrant(mut self) -> Self {
        self.settings.reentry = Reentry::Allowed;
        self
    }

    /// Creates no record: fails with [`ErrorKind::NoRecord`] if there is none, or if it is deleted meanwhile.
    pub fn only_if_exists(mut self) -> Self {
        self.settings.creation = Creation::Refused;
        self
    }

    /// Warns you before the lock is lost: if heartbeats fail, calls `callback` once, [`safe_time`](Self::safe_time)
    /// before the lock's deadline.
    ///
    /// A callback that is late is still called, unless the lock was released before. It belongs to this acquisition
    /// alone, and runs as a task of the tokio runtime in which the acquisition is awaited.
    pub fn session_monitor(mut self, callback: impl FnOnce() + Send + 'static) -> Self {
        self.monitor_callback = Some(Box::new(callback));
        self
    }

    /// How long before the deadline the [`session_monitor`](Self::session_monitor) calls back. Default: half the
    /// maximum. After a shorter [`set_lease`](crate::Lock::set_lease) it may call back later, but not before a heartbeat
    /// is missing.
    ///
    /// The maximum is [`Timing::max_safe_time`](crate::Timing::max_safe_time): the callback is then never called while
    /// heartbeats have a response within [`Timing::operation_timeout`](crate::Timing::operation_timeout). For clients
    /// that send [no heartbeats](crate::LockClientBuilder::heartbeats) it is
    /// [`Timing::validity`](crate::Timing::validity).
    pub fn safe_time(mut self, time: Duration) -> Self {
        self.safe_time = Some(time);
        self
    }

    /// Acquires the lock if it is free now, with all these settings except the time to wait: see
    /// [`LockClient::try_acquire`].
    ///
    /// # Errors
    ///
    /// The error that kept the client from reading or claiming the lock; for invalid settings, the same errors as when
    /// awaited.
    ///
    /// # Cancel safety
    ///
    /// As [`LockClient::acquire`].
    pub async fn try_now(mut self) -> Result<Option<Lock>, Error> {
        let wanted = self.take_keys()?;
        self.send(&wanted, WaitPolicy::Try).await
    }

    /// Acquires the lock, runs `work` under it, and waits for the release, however the work has ended.
    ///
    /// | if | then `work` … | and the result is |
    /// | --- | --- | --- |
    /// | the lock is not acquired | is not called | the error of [`LockClient::acquire`] |
    /// | `work` returns `Ok` | | its value |
    /// | `work` returns an error | | [`ErrorKind::WorkFailed`], with that error as its source |
    /// | the lock is lost | is dropped immediately | [`ErrorKind::NotHeld`] |
    /// | the client is shut down | has 5 seconds to return, and is dropped then | `NotHeld` if it was dropped, or passed that error up |
    ///
    /// `work` may borrow, and may use `?` on any error. To get an error back with its own type, return it inside of `Ok`.
    ///
    /// Read and commit inside `work`, or the next holder can repeat it. In DynamoDB, read with `consistent_read(true)`.
    /// Make the key from a stored id, because `7` and `07` in a request would name two locks.
    ///
    /// # Guarantee
    ///
    /// `Ok` means that the lock was [valid](Lock::is_valid) from the start of `work` until its end. `work` is not polled
    /// without a valid lock, also after a pause of the process. What it has started
    /// [can outlive the lock](crate#what-can-outlive-a-lease).
    ///
    /// A release that DynamoDB does not confirm is retried until the lease expires, and does not change the result. If
    /// the lock was lost, the call waits for only one [attempt](crate::Timing::attempt_timeout) of the release.
    ///
    /// # Errors
    ///
    /// As in the table. After `NotHeld`, any part of the work may have been done.
    ///
    /// # Panics
    ///
    /// If `work` panics. The lock is released first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`, and then releases the lock in the background. A process that ends soon after
    /// should await [`LockClient::shutdown`], which waits for that release.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locks = dynamo_elector::LockClient::embedded(&dynamo_elector::Embedded::in_memory()?, "locks").build().await?;
    /// let mut invoices = Vec::new();
    /// let count = locks.acquire("billing").run(async |lock| {
    ///     invoices.push(format!("written with fencing token {}", lock.fencing_token()?));
    ///     Ok(invoices.len())
    /// }).await?;
    /// assert_eq!(count, 1);
    /// # Ok(()) }
    /// ```
    pub async fn run<T, F>(self, work: F) -> Result<T, Error>
    where
        F: AsyncFnOnce(&Lock) -> Result<T, BoxError>,
    {
        let locks = self.locks.clone();
        let lock = self.await?;
        scope::run(&locks, lock, work).await
    }

    /// As [`run`](Self::run), but only if the lock is [free now](Self::try_now). `None` if it is held.
    ///
    /// # Errors
    ///
    /// As [`try_now`](Self::try_now) and [`run`](Self::run).
    ///
    /// # Panics
    ///
    /// If `work` panics. The lock is released first.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Self::run).
    pub async fn try_run<T, F>(self, work: F) -> Result<Option<T>, Error>
    where
        F: AsyncFnOnce(&Lock) -> Result<T, BoxError>,
    {
        let locks = self.locks.clone();
        let Some(lock) = self.try_now().await? else { return Ok(None) };
        scope::run(&locks, lock, work).await.map(Some)
    }

    /// Gives the lock the drain timeout and the watchdog that a leadership has.
    #[cfg(feature = "shards")]
    pub(crate) fn for_work(mut self, limits: WorkLimits) -> Self {
        self.limits = Some(Box::new(limits));
        self
    }

    /// Marks the lock as a member's slot, so that neither a wait nor a takeover is logged.
    #[cfg(feature = "shards")]
    pub(crate) fn for_slot(mut self) -> Self {
        self.settings.is_slot = true;
        self
    }

    /// Never waits beyond the time limit, even for a holder that looks dead.
    #[cfg(feature = "shards")]
    pub(crate) fn within_limit(mut self) -> Self {
        self.settings.takeover = Takeover::WithinLimit;
        self
    }

    /// Shares `log` with earlier acquisitions, so that a failure which they have logged is not logged again.
    #[cfg(feature = "shards")]
    pub(crate) fn failure_log(mut self, log: &Arc<FailureLog>) -> Self {
        self.failure_log = Some(Arc::clone(log));
        self
    }

    fn take_keys(&mut self) -> Result<WantedKeys, Error> {
        let keys = std::mem::take(&mut self.keys);
        WantedKeys::new(&self.locks, keys)
    }

    /// Validates the settings, and asks the keeper for one of the `wanted` locks. Returns `None` if they are held.
    async fn send(self, wanted: &WantedKeys, wait_policy: WaitPolicy) -> Result<Option<Lock>, Error> {
        let Self { locks, data, refresh, settings, limits, failure_log, monitor_callback, safe_time, .. } = self;
        let context = locks.context();

        context.store.check_content(&data, &settings.attributes, &settings.removed)?;
        // No additional attribute may be the table's TTL attribute, so the client must know that attribute's name first.
        if !settings.attributes.is_empty() && context.table_state.lacks_expiry() {
            Box::pin(locks.keeper.call(|context| async move { learn_expiry(&context).map(Ok).await })).await?;
        }
        for (name, _) in &settings.attributes {
            context.table_state.check_attribute(name)?;
        }

        if settings.delete_on_release && context.settings.fencing != FencingTokens::Disabled {
            return Err(deletes_fencing_tokens());
        }
        if let Some(period) = refresh {
            check_refresh_period(period, context.settings.timing.lease())?;
        }
        let monitor = monitor_callback
            .map(|callback| SessionMonitor::new(callback, safe_time, context.settings.timing, context.settings.renewal))
            .transpose()?;

        let request_for = |key: &Key, data, limits, settings| {
            let failure_log = failure_log.clone().unwrap_or_default();
            let telemetry = context.telemetry.clone();
            let observer = Arc::new(LockEvents::new(key, telemetry, context.clock, failure_log, wait_policy));
            let purpose = Purpose::Lock(settings);
            AcquireRequest { key: key.clone(), wait_policy, data, refresh, limits, observer, purpose }
        };
        let lock = match wanted {
            WantedKeys::One(key) => locks.request(request_for(key, data, limits, settings)).await?,
            WantedKeys::Any(set) => {
                // With either of these settings, the locks that this caller can get differ from those that earlier
                // callers can get. So this caller must not queue behind them.
                let skips_queue = settings.reentry == Reentry::Allowed || settings.creation == Creation::Refused;
                let queue_policy = if skips_queue { WaitPolicy::Try } else { wait_policy };

                let request_in_set = |key: &Key, choice| {
                    let settings = LockRequest { choice: Some(choice), ..settings.clone() };
                    request_for(key, data.clone(), limits.clone(), settings)
                };
                // This future is boxed, because it would otherwise enlarge the future of every waiter for a single lock.
                Box::pin(any::acquire(&locks, set, queue_policy, request_in_set)).await?
            }
        };

        if let (Some(monitor), Some(lock)) = (monitor, &lock) {
            monitor.spawn(lock.state());
        }
        Ok(lock)
    }
}

fn check_refresh_period(period: Duration, lease: Duration) -> Result<(), Error> {
    if period < MIN_REFRESH || period > lease {
        let message = format!("the record can't be read every {period:?}: choose between 1ms and the lease, {lease:?}");
        return Err(Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(())
}

impl IntoFuture for Acquire {
    type Output = Result<Lock, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let began = self.locks.context().clock.now();
            let wait_policy = match self.wait {
                None => WaitPolicy::Unlimited,
                Some(Duration::ZERO) => WaitPolicy::Try,
                Some(wait) => WaitPolicy::Until(began.after(wait)),
            };
            let locks = self.locks.clone();
            let wanted = self.take_keys()?;

            // A wait below one lease can't tell whether the holder is dead, which the error of a timeout then explains.
            let is_short_wait = self.settings.takeover == Takeover::IfStaleSoon
                && self.wait.is_some_and(|wait| wait < locks.timing().lease());

            let error = match self.send(&wanted, wait_policy).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => wanted.timeout_error(&locks, began),
                Err(error) => error,
            };
            Err(if is_short_wait { error.after_short_wait() } else { error })
        })
    }
}

impl std::fmt::Debug for Acquire {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acquire").field("keys", &self.keys).field("wait", &self.wait).finish_non_exhaustive()
    }
}

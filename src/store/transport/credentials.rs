//! A credentials cache whose loads do not depend on requests (R11: a load outlives the request that needed it).
//!
//! The SDK's own cache loads credentials as a part of the first request that needs them, and the load ends with that
//! request. A provider that is slower than a request would then never succeed. The SDK also refreshes credentials
//! within a request, which may be a heartbeat, and after a failed refresh it waits for a minute or more.
//!
//! While a provider fails or hangs, this cache signs requests with expired credentials until DynamoDB refuses them.
//! That often works, because AWS keeps accepting some expired credentials during an outage of their provider, and
//! because this machine's wall clock may be wrong.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_sdk_dynamodb::config::{ConfigBag, ResolveCachedIdentity, RuntimeComponents};
use aws_smithy_runtime_api::client::identity::{
    Identity, IdentityCachePartition, IdentityFuture, ResolveIdentity, SharedIdentityResolver,
};
use aws_smithy_types::DateTime;
use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::without_session_token;
use crate::error::{BoxError, Error, ErrorKind};
use crate::panics::describe_panic;
use crate::store::error_text::with_sources;

/// The time limit for one load.
///
/// A metadata service with its retries takes seconds, and so does a role assumed through STS or a `credential_process`
/// that asks a server. A provider that has returned nothing for a minute is taken to hang.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a number in `0.0..1.0` for each call, so that replicas that started together load at different times.
pub(crate) type Jitter = Arc<dyn Fn() -> f64 + Send + Sync>;

/// Called with the reason of each failed load, even while requests can still use older credentials.
pub(crate) type LoadFailed = Arc<dyn Fn(&str) + Send + Sync>;

/// The credentials of one client.
#[derive(Clone)]
pub(crate) struct CredentialsCache {
    shared: Arc<Shared>,
}

struct Shared {
    /// One slot per identity resolver. The map stays small, because a client has one fixed resolver per auth scheme.
    slots: Mutex<BTreeMap<IdentityCachePartition, Slot>>,
    times: Times,
    jitter: Jitter,
    on_load_failed: LoadFailed,
}

/// The time limits of requests that need credentials.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Times {
    /// The longest time that a request waits for a load. This is shorter than the request's own time limit, so that the
    /// error can name the slow provider as the cause.
    pub(crate) load_wait: Duration,
    /// The longest time that a request is in flight. A request that is refused within this time after a load may have
    /// been signed with the previous credentials.
    pub(crate) request: Duration,
    /// The shortest time between two loads that are caused by refused credentials.
    pub(crate) ask_again_after: Duration,
}

/// DynamoDB has refused the credentials, and the provider has no others. Another load would not help.
#[derive(Debug, thiserror::Error)]
#[error("the store refuses the credentials, and the provider gives no others")]
pub(super) struct RefusedForGood;

/// Returns a function that reads the SDK's wall clock, in milliseconds since 1970.
fn wall_clock(components: &RuntimeComponents) -> impl Fn() -> i128 + Send + Sync + use<> {
    let time = components.time_source();
    move || time.as_ref().map_or(0, |time| millis(time.now()))
}

impl CredentialsCache {
    pub(crate) fn new(times: Times, jitter: Jitter, on_load_failed: LoadFailed) -> Self {
        let shared = Shared { slots: Mutex::default(), times, jitter, on_load_failed };
        Self { shared: Arc::new(shared) }
    }

    /// Waits for the loads in progress, after which a caller can try again. Returns `false` if there were none.
    pub(crate) async fn load_ended(&self) -> bool {
        let loads: Vec<_> = self.shared.lock().values().filter_map(|slot| slot.loading.clone()).collect();
        let had_loads = !loads.is_empty();

        for mut load in loads {
            // The result is always an error, because a load signals its end by dropping the sender.
            let _ = load.ended.changed().await;
        }
        had_loads
    }

    /// Sends a request on which no lease depends. If the request fails for lack of valid credentials, waits for the
    /// loads in progress, and sends the request once more.
    pub(crate) async fn after_load<T, F>(&self, request: impl Fn() -> F + Send) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        match request().await {
            Err(error) if error.kind() == ErrorKind::Credentials => {
                self.load_ended().await;
                request().await
            }
            result => result,
        }
    }

    /// Notes that DynamoDB refused a request, perhaps because of its credentials, and starts a load if one is due. The
    /// current credentials stay in use until the provider returns others, because the refusal may have another cause.
    ///
    /// # Errors
    ///
    /// [`RefusedForGood`] if the provider has no other credentials.
    pub(super) fn on_refusal(&self, components: &RuntimeComponents) -> Result<(), RefusedForGood> {
        let wall_now = wall_clock(components)();
        let mut is_refused_for_good = false;

        for (partition, slot) in &mut *self.shared.lock() {
            let Some(latest) = &mut slot.latest else { continue };
            if latest.is_expired(wall_now) {
                latest.was_refused_after_expiry = true;
            }
            if latest.is_refused_for_good {
                is_refused_for_good = true;
            }

            // The refused request may have been signed before these credentials were loaded.
            if latest.since.elapsed() < self.shared.times.request {
                continue;
            }

            slot.has_pending_refusal = true;
            if let Some(resolver) = slot.resolver.clone() {
                self.load_if_due(*partition, slot, resolver, components);
            }
        }

        if is_refused_for_good { Err(RefusedForGood) } else { Ok(()) }
    }

    /// Spawns a [`Load`] if the slot needs new credentials, and no load or backoff is in progress.
    fn load_if_due(
        &self,
        partition: IdentityCachePartition,
        slot: &mut Slot,
        resolver: SharedIdentityResolver,
        components: &RuntimeComponents,
    ) {
        let wall_clock = wall_clock(components);
        // Requests are always sent on a runtime. Without a runtime, no load could outlive its request.
        let Ok(runtime) = Handle::try_current() else { return };
        if !slot.wants_load(wall_clock(), self.shared.times.ask_again_after) {
            return;
        }

        let (sender, ended) = watch::channel(());
        let is_after_refusal = slot.start_load(ended);
        let load = Load {
            shared: Arc::clone(&self.shared),
            partition,
            wall_clock: Box::new(wall_clock),
            is_after_refusal,
            result: None,
            _ended: sender,
        };
        runtime.spawn(load.run(resolver, components.clone()));
    }
}

/// One call of the credentials provider. A load runs in its own task, so it continues after the request that started it
/// has ended. Dropping the load stores its result in the cache.
struct Load {
    shared: Arc<Shared>,
    partition: IdentityCachePartition,
    /// Reads the wall clock, in milliseconds.
    wall_clock: Box<dyn Fn() -> i128 + Send + Sync>,
    /// Whether the load was started because DynamoDB had refused the credentials.
    is_after_refusal: bool,
    result: Option<Result<Identity, String>>,
    /// Dropping this sender wakes the requests that wait for the load, which happens after `drop` has stored the
    /// result.
    _ended: watch::Sender<()>,
}

impl Load {
    async fn run(mut self, resolver: SharedIdentityResolver, components: RuntimeComponents) {
        // An empty configuration is enough, because none of the SDK's providers reads it.
        let settings = ConfigBag::base();
        // The provider may be user code. If it panics, the load has failed.
        let load = AssertUnwindSafe(async { resolver.resolve_identity(&components, &settings).await }).catch_unwind();

        let result = match tokio::time::timeout(LOAD_TIMEOUT, load).await {
            Ok(Ok(Ok(identity))) => Ok(identity),
            Ok(Ok(Err(error))) => Err(with_sources(&*error)),
            Ok(Err(panic)) => Err(without_session_token(&describe_panic(panic))),
            Err(_) => resolver.fallback_on_interrupt().ok_or(format!("it did not answer within {LOAD_TIMEOUT:?}")),
        };
        self.result = Some(result);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let result = self.result.take().unwrap_or_else(|| Err("its task ended without a result".into()));
        let wall_now = (self.wall_clock)();

        let failure = self.shared.finish_load(self.partition, result, self.is_after_refusal, wall_now);
        if let Some(failure) = failure {
            (self.shared.on_load_failed)(&failure);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<IdentityCachePartition, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn finish_load(
        &self,
        partition: IdentityCachePartition,
        result: Result<Identity, String>,
        is_after_refusal: bool,
        wall_now: i128,
    ) -> Option<String> {
        let jitter = (self.jitter)();
        self.lock().entry(partition).or_default().finish_load(result, is_after_refusal, wall_now, jitter)
    }
}

impl ResolveCachedIdentity for CredentialsCache {
    fn resolve_cached_identity<'a>(
        &'a self,
        resolver: SharedIdentityResolver,
        runtime_components: &'a RuntimeComponents,
        _: &'a ConfigBag,
    ) -> IdentityFuture<'a> {
        let partition = resolver.cache_partition();
        let wall_clock = wall_clock(runtime_components);

        let available = {
            let mut slots = self.shared.lock();
            let slot = slots.entry(partition).or_default();
            slot.resolver.get_or_insert_with(|| resolver.clone());
            self.load_if_due(partition, slot, resolver, runtime_components);
            slot.available(wall_clock(), self.shared.times.load_wait)
        };
        let mut loading = match available {
            Available::Identity(identity) => return IdentityFuture::ready(Ok(identity)),
            Available::Loading(loading) => loading,
            Available::Nothing(not_signed) => return IdentityFuture::ready(Err(BoxError::from(not_signed))),
        };

        IdentityFuture::new(async move {
            // `changed` returns when the load ends, because the load then drops its sender.
            let has_ended = tokio::time::timeout(self.shared.times.load_wait, loading.ended.changed()).await.is_ok();

            let slots = self.shared.lock();
            let Some(slot) = slots.get(&partition) else { return Err("the credentials were forgotten".into()) };
            match slot.available(wall_clock(), self.shared.times.load_wait) {
                Available::Identity(identity) => Ok(identity),
                Available::Nothing(not_signed) if has_ended => Err(not_signed.into()),
                Available::Loading(_) | Available::Nothing(_) => Err(slot.still_loading(loading.since).into()),
            }
        })
    }
}

impl std::fmt::Debug for CredentialsCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The credentials are secret, so only the number of slots is shown.
        f.debug_struct("CredentialsCache").field("slots", &self.shared.lock().len()).finish_non_exhaustive()
    }
}

/// The shortest pause between the end of a load and the start of the next one. It doubles with each failure.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The cache's state for one identity resolver. A slot must not store the SDK's runtime components, because they refer
/// to the cache, and the cycle would leak both.
#[derive(Default)]
struct Slot {
    resolver: Option<SharedIdentityResolver>,
    latest: Option<Loaded>,
    /// The load in progress. There is at most one.
    loading: Option<Loading>,
    /// The reason why the latest load failed, if it did.
    failure: Option<String>,
    /// The number of consecutive loads that failed or returned expired credentials, which sets the backoff.
    failures: u32,
    /// No load starts before this time.
    not_before: Option<Instant>,
    /// Whether DynamoDB has refused the latest credentials, and a load to replace them has yet to start.
    has_pending_refusal: bool,
    /// When the last load started that a refusal had caused.
    asked_again: Option<Instant>,
}

/// A load in progress.
#[derive(Clone)]
struct Loading {
    since: Instant,
    /// This channel closes when the load ends.
    ended: watch::Receiver<()>,
}

/// Why a request could not be signed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotSigned {
    #[error("{0}")]
    NoCredentials(String),
    #[error("{0}")]
    StillLoading(String),
}

/// The credentials with which a request can be signed now, or why there are none.
enum Available {
    Identity(Identity),
    /// The request must wait for this load.
    Loading(Loading),
    Nothing(NotSigned),
}

impl Slot {
    /// Whether a load should start now. Here and below, `wall_now` is the wall clock's time in milliseconds.
    fn wants_load(&self, wall_now: i128, ask_again_after: Duration) -> bool {
        let now = Instant::now();
        if self.loading.is_some() || self.not_before.is_some_and(|at| now < at) {
            return false;
        }

        let may_ask_again = self.asked_again.is_none_or(|at| now >= at + ask_again_after);
        let Some(latest) = &self.latest else { return true };
        latest.is_expired(wall_now) || latest.needs_refresh(wall_now) || (self.has_pending_refusal && may_ask_again)
    }

    /// Notes that a load starts. Returns whether a refusal has caused the load.
    fn start_load(&mut self, ended: watch::Receiver<()>) -> bool {
        self.loading = Some(Loading { since: Instant::now(), ended });

        let is_after_refusal = std::mem::take(&mut self.has_pending_refusal);
        if is_after_refusal {
            self.asked_again = Some(Instant::now());
        }
        is_after_refusal
    }

    /// Stores the result of a load. Returns the reason if the load failed.
    fn finish_load(
        &mut self,
        result: Result<Identity, String>,
        is_after_refusal: bool,
        wall_now: i128,
        jitter: f64,
    ) -> Option<String> {
        self.loading = None;

        let has_valid_credentials = self.latest.as_ref().is_some_and(|latest| !latest.is_expired(wall_now));
        let failure = match result {
            Ok(identity) => {
                let loaded = Loaded::new(identity, wall_now, jitter);
                // Expired credentials from a provider never replace valid credentials.
                if loaded.was_expired && has_valid_credentials {
                    "it gave credentials that have expired".to_owned()
                } else {
                    self.store(loaded, is_after_refusal, jitter);
                    return None;
                }
            }
            Err(failure) => failure,
        };

        // If DynamoDB has refused the current credentials, they must still be replaced.
        if is_after_refusal {
            self.has_pending_refusal = true;
        }
        self.back_off(self.failures.saturating_add(1), jitter);
        self.failure = Some(failure.clone());
        Some(failure)
    }

    /// Replaces the latest credentials by those of a successful load.
    fn store(&mut self, mut loaded: Loaded, is_after_refusal: bool, jitter: f64) {
        match self.latest.take() {
            Some(previous) if previous.is_same_secret(&loaded) => {
                loaded.since = previous.since;
                // A provider will replace credentials that expire. Credentials without an expiry were configured by a
                // person, so further loads would return them again.
                let was_refused = is_after_refusal || previous.is_refused_for_good;
                loaded.is_refused_for_good = was_refused && loaded.expires.is_none();
            }
            Some(_) | None => self.has_pending_refusal = false,
        }

        self.failure = None;
        let failures = if loaded.was_expired { self.failures.saturating_add(1) } else { 0 };
        self.back_off(failures, jitter);
        self.latest = Some(loaded);
    }

    /// Sets the earliest start of the next load, for this number of consecutive failures.
    fn back_off(&mut self, failures: u32, jitter: f64) {
        self.failures = failures;

        let doublings = failures.saturating_sub(1).min(16);
        let pause = MIN_PAUSE.saturating_mul(2_u32.saturating_pow(doublings));
        // Jitter only lengthens the pause, so that the pause is never shorter than the minimum.
        let pause = pause.mul_f64(1.0 + jitter / 2.0).min(MAX_PAUSE);
        self.not_before = Some(Instant::now() + pause);
    }

    /// Decides with which credentials a request is signed now. If the provider fails, or its load has already taken
    /// `load_wait`, the request tries expired credentials instead of waiting.
    fn available(&self, wall_now: i128, load_wait: Duration) -> Available {
        let is_load_slow = self.loading.as_ref().is_some_and(|loading| loading.since.elapsed() >= load_wait);
        let may_try_expired = is_load_slow || self.failure.is_some();

        match (&self.latest, &self.loading, &self.failure) {
            (Some(latest), _, _) if latest.is_usable(wall_now) => Available::Identity(latest.identity.clone()),
            (Some(latest), _, _) if may_try_expired && !latest.was_refused_after_expiry => {
                Available::Identity(latest.identity.clone())
            }
            (_, Some(loading), _) => Available::Loading(loading.clone()),
            (latest, None, Some(failure)) => {
                let expired = if latest.is_some() { ", and what it gave before has expired" } else { "" };
                let message = format!("the credentials provider failed: {failure}{expired}; it is asked again");
                Available::Nothing(NotSigned::NoCredentials(message))
            }
            // The credentials expired before the next load was allowed to start. DynamoDB may still accept them.
            (Some(latest), None, None) => Available::Identity(latest.identity.clone()),
            (None, None, None) => {
                Available::Nothing(NotSigned::NoCredentials("no credentials have been loaded".into()))
            }
        }
    }

    /// The error of a request that has waited too long for a load.
    fn still_loading(&self, since: Instant) -> NotSigned {
        let state =
            if self.latest.is_some() { "the credentials have expired and new ones are" } else { "the credentials are" };
        NotSigned::StillLoading(format!(
            "{state} still being loaded, for {:.1?} so far: the provider is slow",
            since.elapsed()
        ))
    }
}

/// How long before their expiry credentials are refreshed. Short-lived credentials are refreshed when half of their
/// time has passed.
///
/// Five minutes let an operator react to a failing provider, while requests still use the old credentials.
const REFRESH_BEFORE_EXPIRY: Duration = Duration::from_secs(300);

/// The refresh interval of credentials without an expiry, which may come from a file that changes. The SDK's own cache
/// uses the same interval.
const REFRESH_WITHOUT_EXPIRY: Duration = Duration::from_secs(900);

/// Loaded credentials, with the time of their refresh and whether DynamoDB has refused them.
struct Loaded {
    identity: Identity,
    /// When these credentials were loaded for the first time.
    since: Instant,
    /// The expiry that the provider has reported, in milliseconds of the wall clock.
    expires: Option<i128>,
    /// Whether the credentials had already expired when they were loaded. Such credentials are used anyway, because
    /// this machine's wall clock may be wrong.
    was_expired: bool,
    was_refused_after_expiry: bool,
    /// When to refresh the credentials, by the wall clock, which also counts the time in which the machine is
    /// suspended.
    refresh_wall: i128,
    /// When to refresh the credentials, by the monotonic clock, in case the wall clock is set back.
    refresh_at: Instant,
    /// Whether DynamoDB has refused the credentials, the provider has returned them again, and they have no expiry. The
    /// provider will then never replace them.
    is_refused_for_good: bool,
}

impl Loaded {
    /// `wall_now` is the wall clock's time in milliseconds. `jitter` is a number in `0.0..1.0`, which spreads the
    /// refreshes of replicas.
    fn new(identity: Identity, wall_now: i128, jitter: f64) -> Self {
        let expires = identity.expiration().map(millis);
        let time_left = expires.map(|expires| Duration::from_millis(u64::try_from(expires - wall_now).unwrap_or(0)));

        let jitter_factor = 1.0 - jitter / 4.0;
        let refresh_in = match time_left {
            Some(time_left) => {
                let margin = REFRESH_BEFORE_EXPIRY.min(time_left / 2).mul_f64(jitter_factor);
                time_left.saturating_sub(margin)
            }
            None => REFRESH_WITHOUT_EXPIRY.mul_f64(jitter_factor),
        };
        let refresh_millis = i128::try_from(refresh_in.as_millis()).unwrap_or(i128::MAX);
        // An expiry in the far future may overflow an `Instant`.
        let refresh_at =
            Instant::now().checked_add(refresh_in).unwrap_or_else(|| Instant::now() + REFRESH_WITHOUT_EXPIRY);

        Self {
            was_expired: time_left.is_some_and(|time_left| time_left.is_zero()),
            refresh_wall: wall_now.saturating_add(refresh_millis),
            refresh_at,
            since: Instant::now(),
            is_refused_for_good: false,
            was_refused_after_expiry: false,
            identity,
            expires,
        }
    }

    fn is_expired(&self, wall_now: i128) -> bool {
        self.expires.is_some_and(|expires| expires <= wall_now)
    }

    fn is_usable(&self, wall_now: i128) -> bool {
        self.was_expired || !self.is_expired(wall_now)
    }

    fn needs_refresh(&self, wall_now: i128) -> bool {
        wall_now >= self.refresh_wall || Instant::now() >= self.refresh_at
    }

    /// Whether `other` has the same access key, secret key and session token. `false` if either identity is not a set
    /// of AWS credentials.
    fn is_same_secret(&self, other: &Self) -> bool {
        let parts = |identity: &Identity| {
            let credentials = identity.data::<Credentials>()?;
            let key = credentials.access_key_id().to_owned();
            let secret = credentials.secret_access_key().to_owned();
            let session_token = credentials.session_token().map(str::to_owned);
            Some((key, secret, session_token))
        };
        parts(&self.identity).is_some_and(|own| Some(own) == parts(&other.identity))
    }
}

/// Converts a time of the wall clock to milliseconds since 1970.
fn millis(time: impl Into<DateTime>) -> i128 {
    time.into().as_nanos() / 1_000_000
}

//! A credentials cache whose loads do not depend on requests (R11: a load outlives the request that needed it).
//!
//! The SDK's own cache loads credentials as a part of the first request that needs them, and the load ends with that
//! request. A provider that is slower than a request would then never succeed. The SDK's cache also asks for new
//! credentials only shortly before the old ones expire.

mod loaded;
mod slot;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_sdk_dynamodb::config::{ConfigBag, ResolveCachedIdentity, RuntimeComponents};
use aws_smithy_runtime_api::client::identity::{
    Identity, IdentityCachePartition, IdentityFuture, ResolveIdentity, SharedIdentityResolver,
};
use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::loaded::millis;
pub(super) use self::slot::NotSigned;
use self::slot::{Available, Slot};
use super::error_text::with_sources;
use crate::error::{BoxError, Error, ErrorKind};
use crate::panics::describe_panic;

/// The time limit for one load.
///
/// A metadata service with its retries takes seconds, and so does a role assumed through STS or a `credential_process`
/// that asks a server. A provider that has not answered for a minute hangs.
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
    /// One for each resolver. A client has one resolver for each auth scheme, and those do not change.
    slots: Mutex<BTreeMap<IdentityCachePartition, Slot>>,
    times: Times,
    jitter: Jitter,
    failed: LoadFailed,
}

/// The time limits of requests that need credentials.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Times {
    /// The longest time that a request waits for a load. It is shorter than the SDK's limit, so that the error can name
    /// the reason.
    pub(crate) load_wait: Duration,
    /// The longest time that a request is in flight. A request refused this soon after a load may have been signed
    /// before it.
    pub(crate) request: Duration,
    /// The shortest time between two loads that refusals cause.
    pub(crate) ask_again_after: Duration,
}

/// DynamoDB has refused the credentials, and the provider has no others. Another load would not help.
#[derive(Debug, thiserror::Error)]
#[error("the store refuses the credentials, and the provider gives no others")]
pub(super) struct RefusedForGood;

/// Reads the wall clock of the SDK, in milliseconds.
fn wall_clock(components: &RuntimeComponents) -> impl Fn() -> i128 + Send + Sync + use<> {
    let time = components.time_source();
    move || time.as_ref().map_or(0, |time| millis(time.now()))
}

impl CredentialsCache {
    pub(crate) fn new(times: Times, jitter: Jitter, failed: LoadFailed) -> Self {
        let shared = Shared { slots: Mutex::default(), times, jitter, failed };
        Self { shared: Arc::new(shared) }
    }

    /// Waits for the loads in progress, after which a caller can try again. Returns `false` if there were none.
    pub(crate) async fn load_ended(&self) -> bool {
        let loads: Vec<_> = self.shared.lock().values().filter_map(|slot| slot.loading.clone()).collect();
        let any = !loads.is_empty();
        for mut load in loads {
            // Always an error: the load drops its sender when it ends.
            let _ = load.ended.changed().await;
        }
        any
    }

    /// Sends a request on which no lease depends. If it fails while credentials are being loaded, sends it again when
    /// that load has ended.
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

    /// Notes that DynamoDB refused a request, perhaps because of its credentials. They stay in use until there are
    /// others, since the refusal may be wrong.
    ///
    /// # Errors
    ///
    /// [`RefusedForGood`] if the provider has no other credentials.
    pub(super) fn refused(&self, components: &RuntimeComponents) -> Result<(), RefusedForGood> {
        let mut is_hopeless = false;
        for (partition, slot) in &mut *self.shared.lock() {
            let Some(latest) = &slot.latest else { continue };
            is_hopeless |= latest.is_hopeless;
            if latest.since.elapsed() < self.shared.times.request {
                continue;
            }
            slot.refused = true;
            if let Some(resolver) = slot.resolver.clone() {
                self.load_if_due(*partition, slot, resolver, components);
            }
        }
        if is_hopeless { Err(RefusedForGood) } else { Ok(()) }
    }

    fn load_if_due(
        &self,
        partition: IdentityCachePartition,
        slot: &mut Slot,
        resolver: SharedIdentityResolver,
        components: &RuntimeComponents,
    ) {
        let wall = wall_clock(components);
        // Requests are always sent on a runtime. Without one, no load could outlive its request.
        let Ok(runtime) = Handle::try_current() else { return };
        if !slot.wants_load(wall(), self.shared.times.ask_again_after) {
            return;
        }
        let (sender, ended) = watch::channel(());
        let after_refusal = slot.start_load(ended);
        let (shared, wall) = (Arc::clone(&self.shared), Box::new(wall));
        let load = Load { shared, partition, wall, after_refusal, result: None, _ended: sender };
        runtime.spawn(load.run(resolver, components.clone()));
    }
}

/// One load, in a separate task. It goes on when the request that started it ends.
struct Load {
    shared: Arc<Shared>,
    partition: IdentityCachePartition,
    /// The wall clock, in milliseconds.
    wall: Box<dyn Fn() -> i128 + Send + Sync>,
    after_refusal: bool,
    result: Option<Result<Identity, String>>,
    /// Dropped last, after the result was stored.
    _ended: watch::Sender<()>,
}

impl Load {
    async fn run(mut self, resolver: SharedIdentityResolver, components: RuntimeComponents) {
        // Providers get an empty configuration. None of the SDK's reads it.
        let settings = ConfigBag::base();
        // The provider may be user code. If it panics, the load has failed.
        let load = AssertUnwindSafe(async { resolver.resolve_identity(&components, &settings).await }).catch_unwind();
        self.result = Some(match tokio::time::timeout(LOAD_TIMEOUT, load).await {
            Ok(Ok(Ok(identity))) => Ok(identity),
            Ok(Ok(Err(error))) => Err(with_sources(&*error)),
            Ok(Err(panic)) => Err(describe_panic(panic)),
            Err(_) => resolver.fallback_on_interrupt().ok_or(format!("it did not answer within {LOAD_TIMEOUT:?}")),
        });
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let result = self.result.take().unwrap_or_else(|| Err("its task ended before it".into()));
        let failure = self.shared.finish_load(self.partition, result, self.after_refusal, (self.wall)());
        if let Some(failure) = failure {
            (self.shared.failed)(&failure);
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
        after_refusal: bool,
        wall: i128,
    ) -> Option<String> {
        let jitter = (self.jitter)();
        self.lock().entry(partition).or_default().finish_load(result, after_refusal, wall, jitter)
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
        let wall = wall_clock(runtime_components);
        let available = {
            let mut slots = self.shared.lock();
            let slot = slots.entry(partition).or_default();
            slot.resolver.get_or_insert_with(|| resolver.clone());
            self.load_if_due(partition, slot, resolver, runtime_components);
            slot.available(wall())
        };
        let mut loading = match available {
            Available::Identity(identity) => return IdentityFuture::ready(Ok(identity)),
            Available::Loading(loading) => loading,
            Available::Nothing(not_signed) => return IdentityFuture::ready(Err(BoxError::from(not_signed))),
        };
        IdentityFuture::new(async move {
            // `changed` returns an error when the load ends, since its sender is dropped.
            let ended = tokio::time::timeout(self.shared.times.load_wait, loading.ended.changed()).await.is_ok();
            let slots = self.shared.lock();
            let Some(slot) = slots.get(&partition) else { return Err("the credentials were forgotten".into()) };
            match slot.available(wall()) {
                Available::Identity(identity) => Ok(identity),
                Available::Nothing(not_signed) if ended => Err(not_signed.into()),
                Available::Loading(_) | Available::Nothing(_) => Err(slot.still_loading(loading.since).into()),
            }
        })
    }
}

impl std::fmt::Debug for CredentialsCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Never shows the credentials.
        f.debug_struct("CredentialsCache").field("slots", &self.shared.lock().len()).finish_non_exhaustive()
    }
}

//! The set-up of most tests: a client with an IAM role, on a new embedded engine in simulated time.
//!
//! ```text
//! let locks = lock_user().await;
//! let [one, two] = candidate().pair().await;
//! let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
//! ```
//!
//! The role decides which requests a test may send. When a client is dropped, it checks its requests against the role's
//! policy in `iam/`, and fails the test if the policy denies any of them.

use std::future::IntoFuture;
use std::marker::PhantomData;
use std::ops::Deref;

use dynamo_elector::testing::Faults;
use dynamo_elector::{Embedded, FencingTokens, LockClient, LockClientBuilder};
use futures::future::LocalBoxFuture;

use super::caller::Caller;
use super::roles::{ADMIN, CANDIDATE, LOCK_USER, OBSERVER, Role, SCHEDULER};

/// Sets up a client with the IAM role of a candidate in an election.
#[track_caller]
pub fn candidate() -> Setup {
    Setup::new(&CANDIDATE)
}

/// Sets up a client with the IAM role of a candidate that also runs scheduled jobs.
#[track_caller]
pub fn scheduler() -> Setup {
    Setup::new(&SCHEDULER)
}

/// Sets up a client with the IAM role of an observer, which only reads who leads.
#[track_caller]
pub fn observer() -> Setup {
    Setup::new(&OBSERVER)
}

/// Sets up a client with the IAM role for acquiring locks.
#[track_caller]
pub fn lock_user() -> Setup {
    Setup::new(&LOCK_USER)
}

/// Sets up a client with the IAM role of an administrator, who may also list all locks.
#[track_caller]
pub fn admin() -> Setup {
    Setup::new(&ADMIN)
}

/// A client that is not built yet. Await it to build it with the usual settings.
#[must_use]
pub struct Setup {
    role: &'static Role,
    engine: Option<Embedded>,
    faults: Faults,
    seed: u64,
    caller: Caller,
}

impl Setup {
    #[track_caller]
    fn new(role: &'static Role) -> Self {
        Self { role, engine: None, faults: Faults::none(), seed: 1, caller: Caller::capture() }
    }

    /// Makes failures name `caller`, for helpers that build clients on behalf of a test.
    pub(super) fn called_from(self, caller: Caller) -> Self {
        Self { caller, ..self }
    }

    /// Connects the client to an existing engine instead of a new one.
    pub fn on(self, engine: &Embedded) -> Self {
        Self { engine: Some(engine.clone()), ..self }
    }

    /// Sets the seed of the client's random numbers, which is also the number in its owner name, such as `node-1`. Two
    /// clients of one engine need different seeds.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Sends the client's requests through `faults`. Clients that share a `Faults` also share its log of requests.
    pub fn faults(self, faults: &Faults) -> Self {
        Self { faults: faults.clone(), ..self }
    }

    /// Builds the client with changed settings.
    pub async fn with(self, change: impl FnOnce(LockClientBuilder) -> LockClientBuilder) -> TestClient {
        let Self { role, engine, faults, seed, caller } = self;
        let engine = engine.unwrap_or_else(|| caller.expect(Embedded::in_memory(), "start the engine"));
        let settings = plain(&engine, &faults).create_table().owner(format!("node-{seed}")).simulated(seed);
        let locks = caller.expect(change(settings).build().await, "build the client");
        TestClient { engine, faults, locks, role, created_at: caller, _not_send: PhantomData }
    }

    /// Builds two clients of one engine, with the seeds 1 and 2.
    pub async fn pair(self) -> [TestClient; 2] {
        let one = self.await;
        let two = one.peer(2).called_from(one.created_at).await;
        [one, two]
    }
}

impl IntoFuture for Setup {
    type Output = TestClient;
    type IntoFuture = LocalBoxFuture<'static, TestClient>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.with(|settings| settings))
    }
}

/// Starts an engine and creates the lock table.
#[track_caller]
pub fn table() -> impl Future<Output = Embedded> {
    let caller = Caller::capture();
    async move {
        let engine = caller.expect(Embedded::in_memory(), "start the engine");
        let settings = plain(&engine, &Faults::none()).create_table();
        caller.expect(settings.build().await, "create the table");
        engine
    }
}

/// A builder with the fewest settings. As in production, the client does not create its table.
pub fn plain(engine: &Embedded, faults: &Faults) -> LockClientBuilder {
    LockClient::builder(&engine.client_with_faults(faults), "locks").share_http_client(true).simulated(1)
}

/// Makes a client keep its fencing tokens in a fence record. Pass this function to [`Setup::with`].
pub fn fence_record(settings: LockClientBuilder) -> LockClientBuilder {
    settings.fencing_tokens(FencingTokens::FenceRecord)
}

/// A [`LockClient`] with its own network, and the engine that it reaches.
///
/// Calling `clone` gives a plain `LockClient`, which can move to another task.
pub struct TestClient {
    pub engine: Embedded,
    pub faults: Faults,
    locks: LockClient,
    role: &'static Role,
    created_at: Caller,
    /// Keeps the client out of spawned tasks, where a panic of its destructor would not fail the test.
    _not_send: PhantomData<*const ()>,
}

impl TestClient {
    /// Another client of the same role on the same engine, with its own network.
    #[track_caller]
    pub fn peer(&self, seed: u64) -> Setup {
        Setup::new(self.role).on(&self.engine).seed(seed)
    }
}

impl Deref for TestClient {
    type Target = LockClient;

    fn deref(&self) -> &LockClient {
        &self.locks
    }
}

impl Drop for TestClient {
    fn drop(&mut self) {
        // Stop the client's background tasks, so that they send no request after the IAM policy check below.
        self.locks.fail_keeper();

        // A second panic would abort all tests.
        if !std::thread::panicking() {
            self.role.check_for(self.created_at, &self.faults);
        }
    }
}

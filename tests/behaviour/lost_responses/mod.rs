//! What each public call stores and returns if DynamoDB applies its write, but the response is lost.
//!
//! Each submodule has the rows of one subject. In a row, the client `alice` makes the call, and the client `bob` may act
//! before her retry arrives. A call has one row in which it is alone, and at least one with another actor, unless the
//! submodule names a test that has that case.

mod jobs;
mod locks;
mod operators;
mod shards;

use std::fmt::Debug;
use std::sync::Arc;

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Error, FencingTokens, LockClient, LockRecord, Timing};
use tokio::sync::Notify;

use crate::checks::{case, is_read, wait_at_most};
use crate::fixture::{Setup, TestClient};
use crate::support::{key_of, raw, simulated, sleep};

/// The records that a group of calls changes, with the processes that those calls need.
trait Subject: Sized {
    /// A public call, or another event that a row needs.
    type Action: Copy + Debug + 'static;

    /// Returns the subject, and the clients of `alice` and `bob`.
    async fn set_up(call: Self::Action) -> (Self, [TestClient; 2]);

    /// The record in which the first write of `call` loses its response.
    fn key(call: Self::Action) -> &'static str;

    /// Performs `action` with `client`, and describes the value that it returns.
    async fn perform(&self, client: &LockClient, action: Self::Action) -> Result<String, Error>;

    /// Describes what the table holds.
    async fn stored(&self, reader: &LockClient) -> String;
}

#[derive(Debug)]
struct Row<Action: 'static> {
    call: Action,
    /// What `alice` does before the call, without faults.
    after: &'static [Action],
    /// What `bob` does between the applied write and its retry.
    meanwhile: &'static [Action],
    /// The call's value, or the kind of its error.
    returns: &'static str,
    stores: &'static str,
}

fn call<Action>(call: Action) -> Row<Action> {
    Row { call, after: &[], meanwhile: &[], returns: "", stores: "" }
}

impl<Action> Row<Action> {
    fn after(self, after: &'static [Action]) -> Self {
        Self { after, ..self }
    }

    fn meanwhile(self, meanwhile: &'static [Action]) -> Self {
        Self { meanwhile, ..self }
    }

    fn returns(self, returns: &'static str) -> Self {
        Self { returns, ..self }
    }

    fn stores(self, stores: &'static str) -> Self {
        Self { stores, ..self }
    }
}

#[track_caller]
fn assert_rows<S: Subject>(rows: Vec<Row<S::Action>>) {
    let mut failures = Vec::new();
    for row in rows {
        let _case = case!(row);
        let (returned, stored) = simulated(1, |_| run_row::<S>(&row));
        if returned != row.returns {
            failures.push(format!("{row:?} returned {returned:?}"));
        }
        if stored != row.stores {
            failures.push(format!("{row:?} stored {stored:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns the descriptions of what the row's call has returned, and of what is then stored.
async fn run_row<S: Subject>(row: &Row<S::Action>) -> (String, String) {
    let (subject, [alice, bob]) = S::set_up(row.call).await;
    for action in row.after {
        subject.perform(&alice, *action).await.unwrap();
    }

    let meanwhile = async {
        for action in row.meanwhile {
            subject.perform(&bob, *action).await.unwrap();
        }
    };
    let result = lose_response(&alice, S::key(row.call), subject.perform(&alice, row.call), meanwhile).await;

    (describe_result(result), subject.stored(&bob).await)
}

/// Describes a call's value, or the kind of its error.
fn describe_result(result: Result<String, Error>) -> String {
    result.unwrap_or_else(|error| format!("Err({:?})", error.kind()))
}

/// Awaits `call`, and loses the response to the first write of `client` to the record `key`. Then runs `meanwhile`. No
/// further request of the client reaches that record until `meanwhile` has finished.
pub(crate) async fn lose_response<T>(
    client: &TestClient,
    key: &'static str,
    call: impl Future<Output = T>,
    meanwhile: impl Future<Output = ()>,
) -> T {
    let before = raw(&client.engine, key).await;
    let sent = Arc::new(Notify::new());
    client.faults.set(cut_after_first_write(key, Arc::clone(&sent)));
    let interlude = async {
        wait_at_most(60_000, "the call's write", sent.notified()).await;
        sleep(1).await;
        assert_ne!(raw(&client.engine, key).await, before, "the write must be applied");
        meanwhile.await;
    };

    let mut call = Box::pin(call);
    tokio::select! { biased;
        _ = &mut call => panic!("the call has returned before a retry could arrive"),
        () = interlude => {}
    }

    client.faults.set(|_| Fault::Deliver);
    wait_at_most(60_000, "the call's result", call).await
}

fn cut_after_first_write(key: &'static str, sent: Arc<Notify>) -> impl FnMut(&Call) -> Fault {
    let mut is_cut = false;
    move |request| {
        if key_of(request) != key {
            return Fault::Deliver;
        }
        if is_cut {
            return Fault::LoseRequest;
        }
        if is_read(request) {
            return Fault::Deliver;
        }

        is_cut = true;
        sent.notify_one();
        Fault::LoseResponse
    }
}

/// Builds the clients of `alice` and `bob` on one engine, with the role that `role` sets up.
async fn clients(role: fn() -> Setup, fencing: FencingTokens) -> [TestClient; 2] {
    let alice = role().seed(98).with(|settings| settings.owner("alice").fencing_tokens(fencing)).await;
    let bob = alice.peer(99).with(|settings| settings.owner("bob").fencing_tokens(fencing)).await;
    [alice, bob]
}

/// Describes a value as `Debug` does.
fn debug(value: impl Debug) -> String {
    format!("{value:?}")
}

/// Describes the record of a lock or an election, for example as `bob holds term 2, data new`.
fn describe(record: &LockRecord) -> String {
    let verb = if record.is_released() { "released" } else { "holds" };
    let term = record.fencing_token().map_or("the lock".to_owned(), |token| format!("term {token}"));
    let mut facts = vec![format!("{} {verb} {term}", record.owner())];

    if let Some(data) = record.data() {
        facts.push(format!("data {}", String::from_utf8_lossy(data)));
    }
    if record.lease() != Timing::default().lease() {
        facts.push(format!("lease {} s", record.lease().as_secs()));
    }
    if let Some(pause) = record.pause() {
        facts.push(format!("paused by {}", pause.by));
    }
    if let Some(nomination) = record.nomination() {
        facts.push(format!("nomination by {}", nomination.by));
    }
    facts.join(", ")
}

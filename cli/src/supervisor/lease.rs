//! A common interface for the leases under which a command can run: a term, a shard or a lock. Any number of commands
//! can share a lease.

use std::time::Duration;

use dynamo_elector::shards::Shard;
use dynamo_elector::{EndReason, LeadershipView, Lock};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};

pub(crate) trait Lease: Sync {
    fn fencing_token(&self) -> Option<u64>;
    /// Returns `false` once the lease is lost. The lease stays valid during a voluntary stop.
    fn is_valid(&self) -> bool;
    /// The time until another process may acquire the lease.
    fn hard_limit_in(&self) -> Duration;
    /// Completes when the command must stop.
    fn ended(&self) -> BoxFuture<'static, ()>;
    fn end_reason(&self) -> Option<EndReason>;
}

impl Lease for LeadershipView {
    fn fencing_token(&self) -> Option<u64> {
        Some(Self::fencing_token(self))
    }

    fn is_valid(&self) -> bool {
        Self::is_valid(self)
    }

    fn hard_limit_in(&self) -> Duration {
        Self::hard_limit_in(self)
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.cancelled().boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        Self::end_reason(self)
    }
}

impl Lease for Shard {
    fn fencing_token(&self) -> Option<u64> {
        Some(Self::fencing_token(self))
    }

    fn is_valid(&self) -> bool {
        Self::is_valid(self)
    }

    fn hard_limit_in(&self) -> Duration {
        Self::hard_limit_in(self)
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.cancelled().boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        Self::end_reason(self)
    }
}

impl Lease for Lock {
    fn fencing_token(&self) -> Option<u64> {
        Self::fencing_token(self).ok()
    }

    fn is_valid(&self) -> bool {
        Self::is_valid(self)
    }

    fn hard_limit_in(&self) -> Duration {
        Self::hard_limit_in(self)
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.cancelled().boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        Self::end_reason(self)
    }
}

/// Wraps a lease, and also tells the command to stop when the future `end` completes, for example at a timeout.
pub(crate) struct InterruptibleLease<'a, L> {
    lease: &'a L,
    end: Shared<BoxFuture<'static, ()>>,
}

impl<'a, L: Lease> InterruptibleLease<'a, L> {
    pub(crate) fn new(lease: &'a L, end: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { lease, end: end.boxed().shared() }
    }
}

impl<L: Lease> Lease for InterruptibleLease<'_, L> {
    fn fencing_token(&self) -> Option<u64> {
        self.lease.fencing_token()
    }

    fn is_valid(&self) -> bool {
        self.lease.is_valid()
    }

    fn hard_limit_in(&self) -> Duration {
        self.lease.hard_limit_in()
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        either(self.lease.ended(), self.end.clone()).boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        self.lease.end_reason()
    }
}

/// Waits until either of two futures completes.
pub(crate) async fn either(one: impl Future<Output = ()>, other: impl Future<Output = ()>) {
    tokio::select! {
        () = one => {}
        () = other => {}
    }
}

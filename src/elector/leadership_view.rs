//! Views of a leadership, for sub-tasks and request handlers.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use tokio_util::sync::CancellationToken;

use super::fence::Fence;
use super::term::TermControl;
use crate::error::Error;
use crate::lease::{WorkGuard, spawn_holding};
use crate::protocol::EndReason;

/// A read-only view of a [`Leadership`](crate::Leadership) for sub-tasks. Clone it freely; while one exists the release
/// waits.
#[derive(Debug, Clone)]
pub struct LeadershipView {
    control: TermControl,
    /// Stands in for the term's token, for work that begins during the drain.
    overtime: Option<CancellationToken>,
    _work_guard: WorkGuard,
}

impl LeadershipView {
    pub(super) fn new(control: TermControl) -> Self {
        let work_guard = WorkGuard::new(control.state());
        Self { control, overtime: None, _work_guard: work_guard }
    }

    /// A view for work that begins during the drain, and its token. The keeper fires it when the lease is lost.
    #[cfg(feature = "schedule")]
    pub(crate) fn in_overtime(&self) -> (Self, CancellationToken) {
        let token = self.control.state().drain_token();
        (Self { overtime: Some(token.clone()), ..self.clone() }, token)
    }

    #[cfg(feature = "schedule")]
    pub(super) fn term(&self) -> &TermControl {
        &self.control
    }

    /// See [`Leadership::fencing_token`](crate::Leadership::fencing_token).
    pub fn fencing_token(&self) -> u64 {
        self.control.state().token()
    }

    /// See [`Leadership::fence`](crate::Leadership::fence).
    pub fn fence(&self) -> Fence {
        self.control.fence()
    }

    /// Whether this term has no schedule yet. From now on it has one.
    #[cfg(feature = "schedule")]
    pub(crate) fn begin_schedule(&self) -> bool {
        self.control.begin_schedule()
    }

    /// See [`Leadership::is_valid`](crate::Leadership::is_valid).
    pub fn is_valid(&self) -> bool {
        self.control.state().is_valid()
    }

    /// See [`Leadership::remaining`](crate::Leadership::remaining).
    pub fn remaining(&self) -> Duration {
        self.control.state().remaining()
    }

    /// See [`Leadership::hard_limit_in`](crate::Leadership::hard_limit_in).
    pub fn hard_limit_in(&self) -> Duration {
        self.control.state().hard_limit_in()
    }

    /// See [`Leadership::end_reason`](crate::Leadership::end_reason).
    pub fn end_reason(&self) -> Option<EndReason> {
        self.control.state().reason()
    }

    /// See [`Leadership::ensure`](crate::Leadership::ensure).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`](crate::ErrorKind::NotHeld) if it does not last that long, or if it is ending.
    pub fn ensure(&self, duration: Duration) -> Result<(), Error> {
        match &self.overtime {
            Some(token) if !token.is_cancelled() && self.remaining() > duration => Ok(()),
            _ => self.control.ensure(duration),
        }
    }

    /// See [`Leadership::cancelled`](crate::Leadership::cancelled).
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        match &self.overtime {
            Some(token) => Either::Left(token.clone().cancelled_owned()),
            None => Either::Right(Arc::clone(self.control.state()).cancelled_owned()),
        }
    }

    /// See [`Leadership::token`](crate::Leadership::token).
    pub fn token(&self) -> CancellationToken {
        match &self.overtime {
            Some(token) => token.child_token(),
            None => self.control.state().user_token().child_token(),
        }
    }

    /// See [`Leadership::guard`](crate::Leadership::guard).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`](crate::ErrorKind::NotHeld) when leadership ended first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn guard<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let Some(token) = &self.overtime else { return self.control.guard(work).await };
        tokio::select! { biased;
            () = token.cancelled() => Err(self.control.ended()),
            output = work => Ok(output),
        }
    }

    /// See [`Leadership::guard_blocking`](crate::Leadership::guard_blocking).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`](crate::ErrorKind::NotHeld) when leadership ended first, or had before;
    /// [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) outside of a tokio runtime.
    ///
    /// # Panics
    ///
    /// If `work` does.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not stop the thread.
    pub async fn guard_blocking<T, F>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Self) -> T + Send + 'static,
        T: Send + 'static,
    {
        self.ensure(Duration::ZERO)?;
        self.guard(spawn_holding(self.clone(), work)?).await?.ok_or_else(|| self.control.ended())
    }
}

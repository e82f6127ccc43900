//! Keeps a process from leading while it is *unfit*, which means that it can't do the leader's work. An unfit process
//! still follows the election, but claims nothing and reports that it is not ready.
//!
//! The permission to write the election's own record needs no such check, because a process without it can't claim.

use std::convert::Infallible;

use super::{Elector, Prerequisite};
use crate::error::{Error, ErrorKind};
use crate::protocol::{Fitness, FitnessChecks};

impl Fitness {
    /// Classifies the result of a check or a request, where `None` means success.
    pub(crate) fn after(error: Option<&Error>) -> Self {
        match error.map(Error::kind) {
            Some(ErrorKind::AccessDenied | ErrorKind::NewerFormat) => Self::Unfit,
            Some(kind) if kind.is_transient() => Self::Unknown,
            // Other errors, such as a damaged record or a missing table, affect all replicas, so another leader would
            // not help.
            Some(_) | None => Self::Fit,
        }
    }
}

impl Elector {
    /// Makes each later campaign begin by checking `prerequisite`.
    #[cfg(feature = "schedule")]
    pub(crate) fn require(&self, prerequisite: Prerequisite) {
        *self.inner.prerequisite.lock() = Some(prerequisite);
    }

    /// Marks this process as unfit, and ends its term. The next campaign claims only when the prerequisite is met
    /// again.
    #[cfg(feature = "schedule")]
    pub(crate) fn stand_aside(&self, leadership: &super::LeadershipView, why: &Error) {
        self.set_unfit(Some(why));
        leadership.term().resign(crate::protocol::EndReason::WorkFailed);
    }

    /// Checks `prerequisite`, and then runs `campaign`. Until a check has passed, the check is repeated beside the
    /// campaign.
    pub(super) async fn with_fitness_checks<T>(
        &self,
        prerequisite: &Prerequisite,
        campaign: impl Future<Output = T>,
    ) -> T {
        let locks = &self.inner.locks;
        let clock = locks.context().clock;
        let timing = locks.timing();
        let checks = FitnessChecks::new(timing.operation_timeout(), timing.lease(), clock.now());

        let first_result = tokio::select! { biased;
            () = self.inner.closing.cancelled() => Fitness::Unknown,
            fitness = self.check_fitness(prerequisite) => fitness,
            _ = locks.pause(checks.first_until.since(clock.now())) => Fitness::Unknown,
        };

        let repeat_checks = async {
            let mut fitness = first_result;
            while let Some(due) = checks.next(fitness, clock.now()) {
                // The wait fails only if the keeper has ended, and `campaign` reports that error.
                let Ok(()) = locks.pause(due.since(clock.now())).await else { break };
                fitness = self.check_fitness(prerequisite).await;
            }
            std::future::pending::<Infallible>().await
        };

        tokio::select! { biased;
            output = campaign => output,
            never = repeat_checks => match never {},
        }
    }

    async fn check_fitness(&self, prerequisite: &Prerequisite) -> Fitness {
        let error = prerequisite().await.err();
        let fitness = Fitness::after(error.as_ref());
        match fitness {
            Fitness::Fit => self.set_unfit(None),
            Fitness::Unfit => self.set_unfit(error.as_ref()),
            Fitness::Unknown => {}
        }
        fitness
    }

    fn set_unfit(&self, why: Option<&Error>) {
        let has_changed = self.inner.publisher.set_unfit(why);
        if has_changed {
            self.update_candidacy();
        }
    }
}

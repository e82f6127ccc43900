//! Lets an elector find the scheduled run in whose task it is called, because its answer may tell that run to stop.

use std::sync::Arc;

use super::Elector;
use super::stop_signs::SharedStopSigns;

tokio::task_local! {
    /// The elector and the signs of the run that this task polls.
    static POLLED_RUN: (Elector, Arc<SharedStopSigns>);
}

impl Elector {
    /// Polls `run` so that its calls of [`leadership`](Self::leadership) are recorded in `signs`.
    #[cfg(feature = "schedule")]
    pub(crate) fn with_stop_signs<F: Future>(
        &self,
        signs: &Arc<SharedStopSigns>,
        run: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        POLLED_RUN.scope((self.clone(), Arc::clone(signs)), run)
    }

    /// The signs of the run of this elector that the current task polls, if it polls one.
    pub(super) fn signs_of_polled_run(&self) -> Option<Arc<SharedStopSigns>> {
        let (elector, signs) = POLLED_RUN.try_get().ok()?;
        if Arc::ptr_eq(&elector.inner, &self.inner) { Some(signs) } else { None }
    }
}

//! Retries the start of jobs and hooks while this machine lacks open files, processes or memory.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::process::TemporaryStartError;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Hooks have a queue of their own, because their timeout would pass while they wait behind many jobs.
pub(super) static JOB_STARTS: StartQueue = StartQueue(Mutex::const_new(()));
pub(super) static HOOK_STARTS: StartQueue = StartQueue(Mutex::const_new(()));

/// The commands that wait to start. Only the first of them tries, because concurrent tries could each take half of what
/// a start needs, and then all fail.
#[derive(Debug)]
pub(super) struct StartQueue(Mutex<()>);

impl StartQueue {
    /// Calls `run` until it no longer fails with a [`TemporaryStartError`], and returns its result. `run` must cancel
    /// the token that it gets once the command has started. If `give_up` completes first, returns the latest error.
    pub(super) async fn retry<T: Send, F: Future<Output = anyhow::Result<T>> + Send>(
        &self,
        mut error: anyhow::Error,
        give_up: impl Future<Output = ()> + Send,
        run: impl Fn(CancellationToken) -> F + Send,
    ) -> anyhow::Result<T> {
        let mut give_up = pin!(give_up);
        let turn = tokio::select! { biased;
            () = &mut give_up => return Err(error),
            turn = self.0.lock() => turn,
        };

        loop {
            let started = CancellationToken::new();
            let mut running = Box::pin(run(started.clone()));
            error = match started.run_until_cancelled(&mut running).await {
                Some(Err(error)) if error.is::<TemporaryStartError>() => error,
                Some(result) => return result,
                None => {
                    drop(turn);
                    return running.await;
                }
            };

            let has_given_up = tokio::time::timeout(RETRY_INTERVAL, &mut give_up).await.is_ok();
            if has_given_up {
                return Err(error);
            }
        }
    }
}

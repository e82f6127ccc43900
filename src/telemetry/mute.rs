//! Keeps the SDK's trace events on the keeper's thread away from the user's subscriber. A subscriber is user code, and one
//! that blocks would stall renewals (R10).

use std::cell::OnceCell;

use tracing::Dispatch;
use tracing::dispatcher::DefaultGuard;
use tracing::subscriber::NoSubscriber;

thread_local! {
    static MUTED: OnceCell<DefaultGuard> = const { OnceCell::new() };
}

/// Switches tracing off for one thread.
#[derive(Clone)]
pub(crate) struct Mute(Dispatch);

impl Mute {
    /// The dispatcher exists from the start. While only one dispatcher exists, `tracing` asks the first thread that reaches
    /// a call site whether any subscriber wants its events. This thread would say no for the subscriber of another thread.
    pub(crate) fn new() -> Self {
        Self(Dispatch::new(NoSubscriber::default()))
    }

    /// Mutes the calling thread for good, if the program has installed a global subscriber.
    ///
    /// The thread is not muted earlier, because setting any subscriber, even for one thread, makes `tracing` stop
    /// forwarding the events of all libraries to the crate `log`.
    pub(crate) fn apply_if_subscribed(&self) {
        let has_subscriber = tracing::dispatcher::get_default(|dispatcher| !dispatcher.is::<NoSubscriber>());
        if has_subscriber {
            MUTED.with(|muted| _ = muted.get_or_init(|| tracing::dispatcher::set_default(&self.0)));
        }
    }
}

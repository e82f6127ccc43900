//! Runs a command while a lease is held, and stops it before another process can have the lease.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::bail;
use dynamo_elector::{EndReason, LeadershipView, Lock};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use rustix::process::Pid;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use super::files::FileOptions;
use super::options::StopOptions;
use super::process::{CommandLine, GuardedLease, ProcessTree, TreeEvent, boot_time, is_in_foreground};
use super::signals::{StopSignals, is_ignored};
use crate::connect::KILL_MARGIN;

/// How long the guard may take to kill everything. Then this program does it.
const GUARD_TIME: Duration = Duration::from_millis(25);
/// How often the guard gets a new deadline. The shortest lease is renewed each half second.
const FORWARD: Duration = Duration::from_millis(100);

/// What the command depends on.
pub(crate) trait Lease: Sync {
    fn fencing_token(&self) -> Option<u64>;
    /// `false` if it is lost. It stays valid while the command stops on request.
    fn is_valid(&self) -> bool;
    /// How long until another process may have it.
    fn hard_limit_in(&self) -> Duration;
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

/// A lease for work that must also stop when something else happens.
pub(crate) struct Until<'a, L> {
    lease: &'a L,
    end: Shared<BoxFuture<'static, ()>>,
}

impl<'a, L: Lease> Until<'a, L> {
    pub(crate) fn new(lease: &'a L, end: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { lease, end: end.boxed().shared() }
    }
}

impl<L: Lease> Lease for Until<'_, L> {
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

/// The command and how it is stopped.
#[derive(Debug, Clone)]
pub(crate) struct Supervisor {
    command: CommandLine,
    /// The name of the election or lock.
    name: String,
    owner: String,
    /// Asks the command to stop.
    stop_signal: i32,
    /// How long it may take to stop, if the lease is not at stake.
    stop_timeout: Duration,
    /// How long the lease is kept after the last process is dead.
    settle: Duration,
    pub(crate) running: watch::Sender<Option<RunningCommand>>,
    stop: StopSignals,
}

/// The command, as other programs see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningCommand {
    pub(crate) pid: i32,
    /// It was asked to stop.
    pub(crate) is_stopping: bool,
}

/// Signals that the command gets from this program. Those of a terminal reach it anyway.
struct Forwarded(Vec<(i32, Signal)>);

impl Forwarded {
    fn new() -> std::io::Result<Self> {
        let kinds = [SignalKind::hangup(), SignalKind::user_defined1(), SignalKind::user_defined2()];
        let kinds = kinds.into_iter().filter(|kind| !is_ignored(kind.as_raw_value()));
        kinds.map(|kind| Ok((kind.as_raw_value(), signal(kind)?))).collect::<std::io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> i32 {
        let signals = self.0.iter_mut().map(|(number, signal)| {
            let number = *number;
            signal.recv().map(move |_| number).boxed()
        });
        futures::future::select_all(signals).await.0
    }
}

impl Supervisor {
    pub(crate) fn new(
        words: Vec<OsString>,
        options: &StopOptions,
        name: &str,
        owner: &str,
        stop: &StopSignals,
    ) -> Self {
        Self {
            command: CommandLine {
                words,
                allow_new_privileges: options.allow_new_privileges,
                is_hook: false,
                files: FileOptions::default(),
                lease: None,
            },
            name: name.to_owned(),
            owner: owner.to_owned(),
            stop_signal: options.stop_signal,
            stop_timeout: options.stop_timeout,
            settle: options.settle,
            running: watch::Sender::new(None),
            stop: stop.clone(),
        }
    }

    /// Files that the command finds. They are removed with its last process, even if this program is gone.
    pub(crate) fn with_files(mut self, files: &FileOptions) -> Self {
        self.command.files = files.clone();
        self
    }

    /// If this program dies, its guards release the lease.
    pub(crate) fn with_lease(mut self, lease: Option<GuardedLease>) -> Self {
        self.command.lease = lease;
        self
    }

    /// A line for the shell that runs beside the command. It has no time to stop.
    pub(crate) fn hook(&self, line: &str) -> Self {
        let words = ["/bin/sh", "-c", line].map(OsString::from).into();
        Self {
            command: CommandLine { words, is_hook: true, ..self.command.clone() },
            stop_timeout: Duration::ZERO,
            running: watch::Sender::new(None),
            ..self.clone()
        }
    }

    /// Runs the command once, and returns its exit code when no process of it is left.
    ///
    /// Dropping the future kills all of them.
    pub(crate) async fn run(&self, lease: &impl Lease) -> anyhow::Result<u8> {
        let mut forwarded = Forwarded::new()?;
        let mut environment: Vec<(_, OsString)> =
            vec![("ELECTION_NAME", (&self.name).into()), ("ELECTION_OWNER", (&self.owner).into())];
        environment.extend(lease.fencing_token().map(|token| ("ELECTION_FENCING_TOKEN", token.to_string().into())));
        environment.extend(self.command.files.token_file.iter().map(|file| ("ELECTION_TOKEN_FILE", file.into())));
        let mut tree = ProcessTree::start(&self.command, &environment, || first_deadline(lease)).await?;
        let mut forward = tokio::time::interval(FORWARD);
        let (mut ended, mut ask_at, mut kill_at) = (lease.ended(), None, None::<Instant>);
        let (mut code, mut is_requested, mut is_killed, mut guard_until) = (None, false, false, None);
        let (running, mut is_started) = (Shown(&self.running), false);
        loop {
            tokio::select! { biased;
                () = &mut ended, if kill_at.is_none() => {
                    is_requested = lease.is_valid();
                    running.0.send_modify(|command| command.iter_mut().for_each(|command| command.is_stopping = true));
                    let (now, time) = (Instant::now(), self.time_to_stop(lease));
                    ask_at = Some(if self.has_interrupt() { now + time / 2 } else { now });
                    kill_at = Some(now + time);
                }
                () = either(self.stop.insisted(), at(kill_at)), if !is_killed => {
                    is_killed = true;
                    guard_until = Some(Instant::now() + GUARD_TIME);
                    tree.kill().await;
                }
                () = at(ask_at), if !is_killed => {
                    ask_at = None;
                    tree.signal(self.stop_signal).await;
                    // It may be stopped.
                    tree.signal(rustix::process::Signal::CONT.as_raw()).await;
                }
                // Somebody may have stopped the guard.
                () = at(guard_until) => {
                    guard_until = None;
                    tree.kill_guard();
                }
                event = tree.next() => match event? {
                    TreeEvent::Started { pid } => {
                        is_started = true;
                        running.0.send_replace(Some(RunningCommand { pid, is_stopping: kill_at.is_some() }));
                    }
                    TreeEvent::Exited { code: its } => {
                        code = Some(its);
                        running.0.send_replace(None);
                    }
                    // The guard prints why.
                    TreeEvent::AllDead if code.is_none() && !is_started => bail!("the command could not be started"),
                    TreeEvent::AllDead => return Ok(code.unwrap_or(crate::exit::SIGNAL + 9)),
                },
                _ = forward.tick() => {
                    // The lease was lost while the command stops. Another process may act already.
                    if is_requested && !lease.is_valid() {
                        kill_at = Some(Instant::now());
                    }
                    tree.kill_at(deadline(lease)).await;
                }
                signal = forwarded.next(), if !self.command.is_hook => tree.signal(signal).await,
            }
        }
    }

    /// Call it when no process is left, and before the lease is released.
    pub(crate) async fn settle(&self, lease: &impl Lease) {
        if lease.is_valid() {
            either(tokio::time::sleep(self.settle), self.stop.insisted()).await;
        }
    }

    /// Whether Ctrl-C has asked the command to stop. After a second signal, many programs give up their work at once.
    fn has_interrupt(&self) -> bool {
        let command = self.running.borrow().and_then(|command| Pid::from_raw(command.pid));
        self.stop.signal() == Some(2) && command.is_some() && is_in_foreground(command)
    }

    /// How long the command may take to stop.
    fn time_to_stop(&self, lease: &impl Lease) -> Duration {
        match lease.end_reason() {
            // Another process may act already.
            Some(
                EndReason::TakenOver
                | EndReason::ReleasedByAnother
                | EndReason::RecordGone
                | EndReason::TokenRegressed
                | EndReason::ClockWentBack,
            ) => Duration::ZERO,
            // The guard kills at the deadline that it knows.
            Some(reason) if reason.is_forced() => lease.hard_limit_in().saturating_sub(KILL_MARGIN),
            // The lease is renewed until all processes are dead.
            _ => self.stop_timeout,
        }
    }
}

/// When everything must be dead, as a time of the clock that counts suspends.
fn deadline(lease: &impl Lease) -> Duration {
    // Read first: if this program stands still meanwhile, the deadline must not move with it.
    let now = boot_time();
    now.saturating_add(lease.hard_limit_in().saturating_sub(KILL_MARGIN))
}

/// The same for a command that has not started yet: it must not if the lease was lost meanwhile.
fn first_deadline(lease: &impl Lease) -> Duration {
    if lease.is_valid() { deadline(lease) } else { Duration::ZERO }
}

pub(crate) async fn either(one: impl Future<Output = ()>, other: impl Future<Output = ()>) {
    tokio::select! {
        () = one => {}
        () = other => {}
    }
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Shows the command while it runs.
struct Shown<'a>(&'a watch::Sender<Option<RunningCommand>>);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends at this time of [`boot_time`].
    struct Slow(Duration);

    impl Lease for Slow {
        fn fencing_token(&self) -> Option<u64> {
            None
        }

        fn is_valid(&self) -> bool {
            true
        }

        /// The program is stopped right after it has read its clock.
        fn hard_limit_in(&self) -> Duration {
            let left = self.0.saturating_sub(boot_time());
            std::thread::sleep(Duration::from_millis(100));
            left
        }

        fn ended(&self) -> BoxFuture<'static, ()> {
            futures::future::pending().boxed()
        }

        fn end_reason(&self) -> Option<EndReason> {
            None
        }
    }

    #[test]
    fn pause_does_not_move_deadline() {
        let end = boot_time() + Duration::from_secs(10);
        assert!(deadline(&Slow(end)) <= end - KILL_MARGIN);
    }
}

//! The command line of `dynamo-elector`.
//!
//! A module uses only those below it.
//!
//! | question | answered by |
//! | --- | --- |
//! | Which verbs are there, with which options? | [`commands`] |
//! | What do other programs, a browser and a terminal get? | [`http`], [`top`] |
//! | What is held for other programs? | [`broker`] |
//! | What is known about an election? | [`view`] |
//! | What does a crontab say? | [`crontab`] |
//! | When does a command run, and what stops it? | [`supervisor`] |
//! | How long does a request wait for a lock? | [`acquire`] |
//! | Where is the table? | [`connect`] |
//! | What do people write? | [`input`] |
//! | What do people and scripts read? | [`output`], [`metrics`], [`exit`] |

// It panics if the reader is gone: see `output::report`.
#![warn(clippy::print_stderr)]

mod acquire;
mod broker;
mod commands;
mod connect;
mod crontab;
mod exit;
#[cfg(test)]
#[path = "../../src/fuzz.rs"]
mod fuzz;
mod http;
mod input;
mod metrics;
mod output;
mod supervisor;
mod top;
mod view;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use commands::{
    Command, Options, cron, doctor, history, jobs, list, lock, manual, operate, run, serve, shards, status, table, ui,
    usage, watch,
};
use output::{LogFormat, LogOptions, LogWriter, Output, TextLogFormatter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// musl's allocator maps and unmaps pages for most allocations, which is a large part of a short process's time.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

/// How long threads may take to end with this program.
const LAST_THREADS: Duration = Duration::from_secs(2);
/// After this time a thread without work ends.
const IDLE_THREAD: Duration = Duration::from_secs(30);
/// How long a verb that handles a signal itself may take to end.
const OWN_HANDLER: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    supervisor::run_helper_process().unwrap_or_else(run_verb)
}

/// Its stack frame has hundreds of kilobytes. As a part of `main`, each guard process would touch all of them.
#[inline(never)]
fn run_verb() -> ExitCode {
    supervisor::hold_signals();
    LogFormat::in_arguments(&std::env::args_os().collect::<Vec<_>>()).choose();
    input::warn_of_carriage_returns();
    let words = input::lenient(Options::command()).try_get_matches();
    let Options { store, log, output, command } = match words.and_then(|words| Options::from_arg_matches(&words)) {
        Ok(options) => options,
        Err(error) => {
            supervisor::release_signals();
            return ExitCode::from(usage::explain(error));
        }
    };
    let output = Output::new(output);
    let done = match command {
        // Who leads since when is of interest in the log of a service.
        Command::Run(options) => on_runtime(log, 1, RemainingTasks::Drop, run::run(&store, options)),
        Command::Lock(options) => {
            on_runtime(log, options.default_verbosity(), RemainingTasks::Drop, lock::run(&store, options))
        }
        Command::Cron(options) if options.dry_run => return answer(output, async { cron::check(output, options) }),
        Command::Cron(options) => on_runtime(log, 1, RemainingTasks::Drop, cron::run(&store, log.log_format, options)),
        Command::Status(options) => return answer(output, status::run(&store, output, &options)),
        Command::History(options) => return answer(output, history::run(&store, output, &options)),
        Command::List(options) => return answer(output, list::run(&store, output, &options)),
        Command::Watch(options) => return answer(output, watch::run(&store, output, options)),
        Command::IsLeader(options) => return answer(output, status::is_leader(&store, output, &options)),
        Command::Ui(options) => return answer(output, ui::run(&store, options)),
        Command::Top(options) => return answer(output, commands::top::run(&store, output, options)),
        Command::Operation(operation) => return answer(output, operate::run(&store, output, operation)),
        Command::Jobs(options) => return answer(output, jobs::run(&store, output, options)),
        Command::Shards(options) => return answer(output, shards::run(&store, output, options)),
        Command::Table(command) => return answer(output, table::run(&store, output, command)),
        Command::Doctor(options) => return answer(output, doctor::run(&store, output, &options)),
        Command::Manual(manual) => return answer(output, async { manual::run(manual, Options::command()) }),
        Command::Serve(options) => on_runtime(log, 1, RemainingTasks::Keep, serve::run(&store, options)),
    };
    let cannot_run = done.as_ref().err().and_then(|error| error.downcast_ref());
    let failed = cannot_run.map_or(exit::FAILED, supervisor::CannotRun::exit_code);
    let code = output.finish(done, failed);
    supervisor::die_if_interrupted(code);
    ExitCode::from(code)
}

/// Runs a command that ends by itself. It has no log, since its errors are its output.
fn answer(output: Output, work: impl Future<Output = anyhow::Result<u8>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(until_signal(work)));
    ExitCode::from(output.finish(done, exit::UNKNOWN))
}

/// Lets signals end a verb that supervises nothing. The kernel does that for any process but the first of a container.
async fn until_signal(work: impl Future<Output = anyhow::Result<u8>>) -> anyhow::Result<u8> {
    if std::process::id() != 1 {
        supervisor::release_signals();
        return work.await;
    }
    supervisor::reap_orphans()?;
    let mut work = std::pin::pin!(futures::FutureExt::fuse(work));
    match supervisor::StopSignals::listen(None)?.unless_received(&mut work).await {
        Ok(done) => done,
        Err(signal) => tokio::time::timeout(OWN_HANDLER, work).await.unwrap_or(Ok(exit::of_signal(signal))),
    }
}

/// What becomes of the tasks that are left when a verb ends.
enum RemainingTasks {
    /// That kills the processes which they supervise.
    Drop,
    /// They hold leases on which other programs may still act. Dropping them would release those.
    Keep,
}

/// `usual`: as many `-v` the command has by default.
fn on_runtime<T>(
    log: LogOptions,
    usual: u8,
    tasks: RemainingTasks,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let written = LogWriter::start()?;
    let lines = tracing_subscriber::fmt().with_writer(written.clone()).with_max_level(log.level(usual));
    // They would go to stderr too, with a panic if its reader is gone.
    let lines = lines.log_internal_errors(false).with_ansi(false);
    match log.log_format {
        LogFormat::Text => lines.event_format(TextLogFormatter).finish().with(log.targets()).init(),
        // Each event has the name of its election.
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true).with_current_span(false).with_span_list(false);
            lines.finish().with(log.targets()).init();
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_keep_alive(IDLE_THREAD).build()?;
    // One thread must stay, to kill what a dead guard has left: the command may have used up all processes by then.
    runtime.spawn(async {
        loop {
            tokio::task::spawn_blocking(|| {});
            tokio::time::sleep(IDLE_THREAD * 2 / 3).await;
        }
    });
    let done = runtime.block_on(async {
        supervisor::reap_orphans()?;
        work.await
    });
    match tasks {
        // A thread may still wait for a process that can't be killed.
        RemainingTasks::Drop => runtime.shutdown_timeout(LAST_THREADS),
        RemainingTasks::Keep => std::mem::forget(runtime),
    }
    written.finish();
    done
}

//! The command line of `dynamo-elector`.
//!
//! Each module uses only the modules that are listed below it in this table.
//!
//! | question | answered by |
//! | --- | --- |
//! | Which subcommands exist, with which options? | [`commands`] |
//! | What do the HTTP API, the web UI and the terminal UI serve? | [`http`], [`top`] |
//! | Which locks and leases does `serve` hold on behalf of its clients? | [`broker`] |
//! | What does an operator's request write, and what is its outcome? | [`requests`] |
//! | What is known about an election? | [`view`] |
//! | How is a crontab parsed? | [`crontab`] |
//! | When does a supervised command run, and what stops it? | [`supervisor`] |
//! | How long does a request wait for a lock? | [`acquire`] |
//! | How does this program connect to the table? | [`connect`] |
//! | How are option values and environment variables parsed? | [`input`] |
//! | How are results, logs, metrics and exit codes reported? | [`output`], [`metrics`], [`exit`] |

// `eprintln!` panics if stderr is a closed pipe. Use the functions in `output` instead.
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
mod requests;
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
use output::{LogFormat, LogOptions, LogWriter, Output, TextLogFormatter, finish_log};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Replaces musl's allocator, which maps and unmaps pages for most allocations. Those system calls would take a large
/// part of a short-lived process's run time.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

/// How long the exit of this program waits for blocking threads to finish.
const THREAD_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// An idle thread of the runtime's blocking pool exits after this time.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How long a query may keep running after a stop signal, in case the query handles the signal itself.
const SIGNAL_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long the exit of this program waits for a reader of the log that takes nothing.
const LOG_PATIENCE: Duration = Duration::from_secs(1);
/// The same wait after an error, whose message is the last line of the log.
const LOG_PATIENCE_AFTER_ERROR: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    supervisor::run_helper_process().unwrap_or_else(run_subcommand)
}

/// Parses the arguments and runs the subcommand.
///
/// This function is never inlined, because its stack frame has hundreds of kilobytes. If the frame were part of `main`,
/// every guard process would touch all of those pages.
#[inline(never)]
fn run_subcommand() -> ExitCode {
    supervisor::hold_signals();
    LogFormat::in_arguments(&std::env::args_os().collect::<Vec<_>>()).choose();
    input::warn_of_carriage_returns();

    let matches = input::lenient(Options::command()).try_get_matches();
    let parsed = matches.and_then(|matches| Options::from_arg_matches(&matches));
    let Options { store, log, output, command } = match parsed {
        Ok(options) => options,
        Err(error) => {
            supervisor::release_signals();
            return ExitCode::from(usage::explain(error));
        }
    };
    let output = Output::new(output);

    let result = match command {
        // Services get verbosity 1 by default, so that their log shows each change of leader.
        Command::Run(options) => run_service(log, 1, RemainingTasks::Drop, run::run(&store, options)),
        Command::Lock(options) => {
            run_service(log, options.default_verbosity(), RemainingTasks::Drop, lock::run(&store, options))
        }
        Command::Cron(options) if options.dry_run => return run_query(output, async { cron::check(output, options) }),
        Command::Cron(options) => run_service(log, 1, RemainingTasks::Drop, cron::run(&store, log.log_format, options)),
        Command::Status(options) => return run_query(output, status::run(&store, output, &options)),
        Command::History(options) => return run_query(output, history::run(&store, output, &options)),
        Command::List(options) => return run_query(output, list::run(&store, output, &options)),
        Command::Watch(options) => return run_query(output, watch::run(&store, output, options)),
        Command::IsLeader(options) => return run_query(output, status::is_leader(&store, output, &options)),
        Command::Ui(options) => return run_query(output, ui::run(&store, options)),
        Command::Top(options) => return run_query(output, commands::top::run(&store, output, options)),
        Command::Operation(operation) => return run_query(output, operate::run(&store, output, operation)),
        Command::Jobs(options) => return run_query(output, jobs::run(&store, output, options)),
        Command::Shards(options) => return run_query(output, shards::run(&store, output, options)),
        Command::Table(command) => return run_query(output, table::run(&store, output, command)),
        Command::Doctor(options) => return run_query(output, doctor::run(&store, output, &options)),
        Command::Manual(manual) => return run_query(output, async { manual::run(manual, Options::command()) }),
        Command::Serve(options) => run_service(log, 1, RemainingTasks::Keep, serve::run(&store, options)),
    };

    let cannot_run = result.as_ref().err().and_then(|error| error.downcast_ref());
    let error_code = cannot_run.map_or(exit::FAILED, supervisor::CannotRun::exit_code);
    let code = finish(output, result, error_code);
    supervisor::die_if_interrupted(code);
    ExitCode::from(code)
}

/// Runs a subcommand that supervises nothing, such as `status`. It has no log, because its errors are its output.
fn run_query(output: Output, work: impl Future<Output = anyhow::Result<u8>>) -> ExitCode {
    output::discard_log();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(until_signal(work)),
        Err(error) => Err(error.into()),
    };
    ExitCode::from(finish(output, result, exit::UNKNOWN))
}

/// Prints a subcommand's error and the rest of the log, and returns the exit code.
fn finish(output: Output, result: anyhow::Result<u8>, error_code: u8) -> u8 {
    let patience = if result.is_err() { LOG_PATIENCE_AFTER_ERROR } else { LOG_PATIENCE };
    let code = output.finish(result, error_code);
    finish_log(patience);
    code
}

/// Runs `work` until it finishes or a stop signal arrives. Only PID 1 needs a signal handler for this, because the
/// kernel ends any other process by default.
async fn until_signal(work: impl Future<Output = anyhow::Result<u8>>) -> anyhow::Result<u8> {
    if std::process::id() != 1 {
        supervisor::release_signals();
        return work.await;
    }

    supervisor::reap_orphans()?;
    let mut work = std::pin::pin!(futures::FutureExt::fuse(work));
    match supervisor::StopSignals::listen(None)?.unless_received(&mut work).await {
        Ok(result) => result,
        Err(signal) => tokio::time::timeout(SIGNAL_GRACE_PERIOD, work).await.unwrap_or(Ok(exit::of_signal(signal))),
    }
}

/// What happens to the tasks that are still running when a subcommand returns.
enum RemainingTasks {
    /// Drop the tasks, which kills the processes that they supervise.
    Drop,
    /// Leak the tasks, because dropping them would release leases on which other programs may still rely.
    Keep,
}

/// Runs a long-lived subcommand with a log. `default_verbosity` is the number of `-v` flags that it has by default.
fn run_service<T>(
    log: LogOptions,
    default_verbosity: u8,
    tasks: RemainingTasks,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let subscriber =
        tracing_subscriber::fmt().with_writer(LogWriter::start()?).with_max_level(log.level(default_verbosity));
    // The subscriber would print its own errors with `eprintln!`, which panics if stderr is a closed pipe.
    let subscriber = subscriber.log_internal_errors(false).with_ansi(false);
    match log.log_format {
        LogFormat::Text => subscriber.event_format(TextLogFormatter).finish().with(log.targets()).init(),
        // Spans are left out, because each event has the name of its election as a field.
        LogFormat::Json => {
            let subscriber = subscriber.json().flatten_event(true).with_current_span(false).with_span_list(false);
            subscriber.finish().with(log.targets()).init();
        }
    }

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().thread_keep_alive(THREAD_KEEP_ALIVE).build()?;
    // Keep one blocking thread alive, to kill the processes of a guard that has died. A new thread may be impossible to
    // start then, because the command may have reached the limit on processes.
    runtime.spawn(async {
        loop {
            tokio::task::spawn_blocking(|| {});
            tokio::time::sleep(THREAD_KEEP_ALIVE * 2 / 3).await;
        }
    });

    let result = runtime.block_on(async {
        supervisor::reap_orphans()?;
        work.await
    });

    match tasks {
        // The wait is limited, because a thread may be waiting for a process that can't be killed.
        RemainingTasks::Drop => runtime.shutdown_timeout(THREAD_SHUTDOWN_TIMEOUT),
        RemainingTasks::Keep => std::mem::forget(runtime),
    }
    result
}

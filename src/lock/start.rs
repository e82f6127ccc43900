//! Starts a client: runs on the keeper before its first acquisition.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::Config;
use futures::FutureExt;

use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lease::{ClientSettings, Context, Random, Ready, TableCheck, TableState, watch_table};
use crate::panics::describe_panic;
use crate::protocol::Retry;
use crate::store::{
    Connect, CredentialsCache, Host, HostInfo, NotEnsured, RequestTimeouts, Schema, Store, TableOptions, Times,
    own_client, sdk_config,
};
use crate::telemetry::Telemetry;
use crate::timing::Timing;

/// The timeouts of requests about the table, on which no lease depends.
pub(crate) fn default_timeouts() -> RequestTimeouts {
    let timing = Timing::economy();
    RequestTimeouts { response: timing.operation_timeout(), ..RequestTimeouts::of(&timing) }
}

#[derive(Debug, Clone)]
pub(super) struct Start {
    pub(super) create_table: Option<TableOptions>,
    pub(super) allow_mrec: bool,
    pub(super) checks_table: bool,
    /// Whether the connections belong to the keeper alone, which may then replace them.
    pub(super) own_connections: bool,
    pub(super) roots: Option<Arc<[u8]>>,
    pub(super) share_identity_cache: bool,
}

/// The credentials cache of a client with this timing. `failed` is called when credentials cannot be loaded.
pub(crate) fn credentials(
    timing: &Timing,
    random: Random,
    failed: impl Fn(&str) + Send + Sync + 'static,
) -> CredentialsCache {
    let times = Times {
        // The rest of the attempt is for signing and sending. So a request that waits in vain can report the reason.
        load_wait: timing.attempt_timeout() * 9 / 10,
        request: timing.operation_timeout(),
        ask_again_after: timing.poll(),
    };
    CredentialsCache::new(times, Arc::new(move || random.jitter()), Arc::new(failed))
}

/// Runs on the keeper, and builds the SDK client there, with its own connections and credentials cache.
pub(super) async fn prepare(
    config: Config,
    schema: Schema,
    settings: ClientSettings,
    start: Start,
    clock: Clock,
    random: Random,
    telemetry: Telemetry,
) -> Result<Ready, Error> {
    let timing = settings.timing;
    // R11: the SDK shares retry tokens between all clients of a process with the same partition name. With a private
    // name the failures of other clients cannot use up the retries of this one.
    let partition = format!("dynamo-elector {}", settings.owner);
    let reported = telemetry.clone();
    let own = credentials(&timing, random.split(), move |why| reported.credentials_failed(why));
    let used = (!start.share_identity_cache).then(|| own.clone());
    let timeouts = RequestTimeouts::of(&timing);
    let host = HostInfo::new(clock);
    let config = sdk_config(&config, timeouts.response, timeouts.resend, &partition, used, Host::clone(&host));
    let (client, reconnect) = connections(config, &start);
    let meter = telemetry.clone();
    let table_state = Arc::new(TableState::new(start.allow_mrec));
    let answered = Arc::clone(&table_state.answered);
    let meter = Arc::new(move |op, units| {
        answered.notify_one();
        meter.request(op, units);
    });
    let store = Store::new(client, reconnect, host, schema, meter, timeouts);
    if let Some(options) = &start.create_table {
        create_table(&store, options, &own, clock, &random.split()).await?;
    }
    let check = if start.checks_table {
        table_state.note(&check_table(&store, &own, &table_state, &telemetry).await?)
    } else {
        TableCheck::Unanswered
    };
    if start.create_table.is_some() {
        // This start takes its time for the table anyway, so it also warns at once of one that expires items.
        table_state.learn_expiry(&store, &telemetry).await;
    }
    let context = Arc::new(Context::new(store, clock, random, settings, telemetry, table_state));
    let table_monitor = watch_table(Arc::clone(&context), check).boxed();
    Ok(Ready { context, table_monitor })
}

/// Checks the table. The outer error ends the start; the inner one leaves the table unchecked.
async fn check_table(
    store: &Store,
    credentials: &CredentialsCache,
    table_state: &TableState,
    telemetry: &Telemetry,
) -> Result<Result<(), Error>, Error> {
    match credentials.after_load(|| store.with_timeout(store.table_report())).await {
        Ok(report) => report.check(table_state.allow_mrec).map(Ok),
        Err(error) => match error.kind() {
            // `InvalidInput` means that no request can ever be sent.
            ErrorKind::TableMissing | ErrorKind::TableIncompatible | ErrorKind::InvalidInput => Err(error),
            // Many processes that start together reach the limit of the account. The first claim makes up for the check.
            ErrorKind::Throttled => {
                telemetry.check_postponed(&error);
                Ok(Err(error))
            }
            _ => {
                // A missing permission or an outage does not prevent the start.
                telemetry.table_unchecked(&error);
                Ok(Err(error))
            }
        },
    }
}

/// How long the start tries to find out whether the table exists, before it continues without creating it.
const CREATE_TABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the table if it is missing. If that remains unknown, the client starts as without this setting. Waits for
/// credentials that are still being loaded.
async fn create_table(
    store: &Store,
    options: &TableOptions,
    credentials: &CredentialsCache,
    clock: Clock,
    random: &Random,
) -> Result<(), Error> {
    let mut retry = Retry::until(clock.now().after(CREATE_TABLE_TIMEOUT));
    loop {
        match store.ensure_table(options).await {
            Err(NotEnsured::Unknown(error)) => match error.kind() {
                ErrorKind::Credentials if credentials.load_ended().await => {}
                ErrorKind::InvalidInput => return Err(error),
                kind if kind.is_transient() => match retry.after_failure(clock.now(), random.jitter()) {
                    Some(next) => clock.sleep_until(next).await,
                    None => return Ok(()),
                },
                _ => return Ok(()),
            },
            done => return Ok(done?),
        }
    }
}

pub(super) fn sdk_panicked(panic: Box<dyn std::any::Any + Send>) -> Error {
    let message = format!("the SDK client could not be made, {}", describe_panic(panic));
    Error::new(ErrorKind::KeeperFailed, message)
}

/// The SDK client, and how to build another one when its connections are no longer reliable.
fn connections(
    config: aws_sdk_dynamodb::config::Builder,
    start: &Start,
) -> (aws_sdk_dynamodb::Client, Option<Connect>) {
    if start.own_connections {
        let roots = start.roots.clone();
        (own_client(&config, roots.clone()), Some(Box::new(move || own_client(&config, roots.clone()))))
    } else {
        (aws_sdk_dynamodb::Client::from_conf(config.build()), None)
    }
}

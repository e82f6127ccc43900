//! Checks whether the table is suitable for locks: at the start, as soon as DynamoDB responds, and then periodically.
//!
//! A table that becomes an eventually consistent global table no longer guarantees mutual exclusion. From then on
//! clients claim nothing new in it. A present holder continues until its term ends: its record still excludes the other
//! clients of its Region. Stopping it would not remove the replica, and would turn a warning into an outage.

use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use super::table_state::TableCheck;
use crate::error::{Error, ErrorKind};

/// The usual time between two checks. `DescribeTable` costs nothing, but replicas are added only once in years.
const CHECK_PERIOD: Duration = Duration::from_secs(600);
/// The time between two checks while the table is incompatible. It is short, so that a repair is noticed soon.
const INCOMPATIBLE_CHECK_PERIOD: Duration = Duration::from_secs(60);
/// The time between two checks while DynamoDB denies them. It is long, because policies change rarely.
const DENIED_CHECK_PERIOD: Duration = Duration::from_secs(3_600);
/// How long after its start a client requests the table's TTL attribute, unless a claim needs it sooner. The delay
/// leaves the connection to the first lock, and a short-lived process never sends the request.
const EXPIRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after the request for the TTL attribute was throttled or got no response. After a denial, that request is
/// repeated with the next periodic check.
const EXPIRY_RETRY: Duration = Duration::from_secs(60);
/// The first pause after a check without a response. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Checks the table periodically for as long as the client lives. `last` is the result of the check at the start.
pub(crate) async fn watch(context: Arc<Context>, mut last: TableCheck) {
    let mut backoff = MIN_BACKOFF;
    if context.table_state.lacks_expiry() {
        tokio::time::sleep(EXPIRY_DELAY).await;
        learn_expiry(&context).await;
    }

    loop {
        let jitter = context.background_random.jitter();
        let scattered = |time: Duration| time.mul_f64(0.75 + jitter / 2.0);
        let may_learn_expiry_soon = context.table_state.expiry_failure().is_some_and(ErrorKind::is_transient);

        match last {
            TableCheck::Compatible if may_learn_expiry_soon => tokio::time::sleep(scattered(EXPIRY_RETRY)).await,
            TableCheck::Compatible => tokio::time::sleep(scattered(CHECK_PERIOD)).await,
            TableCheck::Incompatible => tokio::time::sleep(scattered(INCOMPATIBLE_CHECK_PERIOD)).await,
            TableCheck::Denied => {
                let _ = tokio::time::timeout(scattered(DENIED_CHECK_PERIOD), context.table_state.permitted.notified())
                    .await;
            }
            // The table was compatible before, and an outage does not change that.
            TableCheck::NoResponse if context.table_state.was_checked() => {
                tokio::time::sleep(scattered(CHECK_PERIOD)).await;
            }
            TableCheck::NoResponse => {
                tokio::time::sleep(scattered(backoff)).await;
                backoff = (backoff * 2).min(MAX_BACKOFF);
                // A response to any request ends this wait. So may one from before the pause, which only costs an early
                // check.
                let _ = tokio::time::timeout(backoff, context.table_state.store_responded.notified()).await;
            }
        }

        last = check(&context).await.0;
        if last != TableCheck::NoResponse {
            backoff = MIN_BACKOFF;
        }

        if context.table_state.expiry_failure().is_some() {
            context.table_state.ask_for_expiry(&context.store, &context.telemetry).await;
        }
        learn_expiry(&context).await;
    }
}

pub(crate) async fn learn_expiry(context: &Context) {
    context.table_state.learn_expiry(&context.store, &context.telemetry).await;
}

/// Checks the table once, stores the result, and reports a table that has become incompatible.
async fn check(context: &Context) -> (TableCheck, Result<(), Error>) {
    let state = &context.table_state;
    let outcome = context.store.table_report().await.and_then(|report| report.check(state.allow_mrec));

    let was_incompatible = state.obstacle().is_some();
    let check = state.note(&outcome);
    if check == TableCheck::Incompatible
        && !was_incompatible
        && let Err(error) = &outcome
    {
        context.telemetry.table_incompatible(error);
    }
    (check, outcome)
}

/// R14: checks the table before the first claim, if the check at the start had no result. After an error, the claim
/// must wait.
///
/// Call this after a read has succeeded, because only then does a denial or a failure concern `DescribeTable` alone.
/// Claims then go ahead without the check: at once after a denial, and after about a lease of failures.
pub(super) async fn check_before_claim(context: &Context, is_try: bool) -> Result<(), Error> {
    let state = &context.table_state;
    let wanted_since = *state.wanted_since.get_or_init(|| context.clock.now());

    let checking = async {
        let _only_check = state.checking.lock().await;
        if state.is_pending() {
            match check(context).await {
                (TableCheck::Compatible | TableCheck::Incompatible, _) => state.permitted.notify_one(),
                (TableCheck::Denied, _) => {}
                (TableCheck::NoResponse, outcome) => return outcome,
            }
        }
        Ok(())
    };
    let outcome = if is_try { context.store.with_timeout(checking).await } else { checking.await };

    let is_overdue = context.clock.now().since(wanted_since) >= context.settings.timing.lease();
    match outcome {
        Err(error) if !is_overdue || error.kind() == ErrorKind::Credentials => return Err(error),
        Ok(()) | Err(_) => state.end_pending(),
    }
    Ok(())
}

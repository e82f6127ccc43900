//! Seals the fencing token of a new lease in the fence record, before the lease is handed to its caller.

use std::pin::pin;

use super::context::Context;
use super::driver::LeaseDriver;
use super::fencing::exhausted;
use super::random::no_randomness;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Moment, Phase, Renewal, SealOutcome, SealStep, Sealing, Version};
use crate::store::{Key, Seal};

/// Seals the fencing token while renewals continue. `seen` is the fencing token that the fence record had before the
/// claim was sent. The sealed fencing token may be higher than that of the claim.
///
/// R6: once a newer term exists, no seal of an older one is applied, however late it arrives; `protocol/seal.rs`
/// explains why. A transaction over both records would guarantee no more. It costs four units instead of one, needs
/// another permission, conflicts with heartbeats, and does not exist in global tables with strong consistency.
///
/// Fails when the lease ends, and after one validity in any case.
pub(super) async fn seal(
    context: &Context,
    key: &Key,
    driver: &mut LeaseDriver,
    seen: Option<u64>,
) -> Result<(), Error> {
    let clock = context.clock;
    let timing = context.settings.timing;
    let sealing = Sealing::new(driver.holder().fencing_token(), seen, clock.now(), timing.validity());
    *driver.sealing() = Some(Box::new(sealing));

    // The fencing token that the last seal was to replace, and the version of that seal. A repeated seal keeps its
    // version, so that it is recognised as applied if the response to the first one was lost.
    let mut last_seal: Option<(Option<u64>, Version)> = None;
    let mut last_error = None;

    loop {
        let now = clock.now();
        let Some(step) = driver.sealing().as_ref().map(|sealing| sealing.step(now)) else { return Ok(()) };
        let pause = Sealing::pause(timing.attempt_timeout(), context.random.jitter());

        match step {
            SealStep::Done(fencing_token) => {
                *driver.sealing() = None;
                driver.set_sealed_fencing_token(fencing_token);
                return Ok(());
            }
            SealStep::GiveUp => return Err(last_error.unwrap_or_else(|| too_late(key))),
            SealStep::Exhausted => return Err(exhausted(&key.fence())),
            SealStep::Renew => renew(driver, now.after(pause)).await?,
            SealStep::Seal { fencing_token, seen } => {
                let version = match last_seal.take() {
                    Some((replaced, version)) if replaced == seen => version,
                    _ => context.random.version().ok_or_else(no_randomness)?,
                };
                let urgency = driver.urgency();
                let lease_format = context.lease_format(key);
                let seal =
                    Seal { fencing_token, seen, version: &version, owner: &context.settings.owner, lease_format };

                let outcome = match while_renewing(driver, context.store.seal(urgency, key, &seal)).await? {
                    Ok(outcome) => outcome,
                    // The fence record is part of a transaction, or the store did not respond.
                    Err(error) if error.kind().is_transient() => {
                        last_error = Some(error);
                        SealOutcome::Unknown
                    }
                    Err(error) => return Err(error),
                };

                if driver.sealing().as_ref().is_some_and(|sealing| sealing.pauses_after(outcome)) {
                    while_renewing(driver, clock.sleep_until(clock.now().after(pause))).await?;
                }

                last_seal = Some((seen, version));
                if let Some(sealing) = driver.sealing() {
                    sealing.on_response(outcome);
                }
            }
        }
    }
}

fn too_late(key: &Key) -> Error {
    let message = format!("the fencing token of {key} could not be sealed in time: the claim is given back");
    Error::new(ErrorKind::Unavailable, message)
}

/// Requests a renewal if one is needed, and advances the driver once. Returns at `retry_at` at the latest.
async fn renew(driver: &mut LeaseDriver, retry_at: Moment) -> Result<(), Error> {
    let now = driver.clock().now();
    let is_first_renewal = driver.sealing().as_ref().is_some_and(|sealing| sealing.wants_renewal());
    // A holder that renews on a schedule repeats a failed renewal by itself. Any other holder must be asked again.
    let renews_on_demand = driver.context().settings.renewal == Renewal::OnDemand;
    if (is_first_renewal || renews_on_demand) && driver.can_send_write() {
        driver.holder().renew_now(now);
    }

    let clock = driver.clock();
    tokio::select! { biased;
        advanced = advance(driver) => advanced,
        () = clock.sleep_until(retry_at) => Ok(()),
    }
}

/// Waits for `work` while the lease is renewed. Fails if the lease ends first.
async fn while_renewing<T>(driver: &mut LeaseDriver, work: impl Future<Output = T>) -> Result<T, Error> {
    let mut work = pin!(work);
    loop {
        check_held(driver)?;
        tokio::select! { biased;
            done = &mut work => return Ok(done),
            () = driver.advance() => {}
        }
    }
}

async fn advance(driver: &mut LeaseDriver) -> Result<(), Error> {
    check_held(driver)?;
    driver.advance().await;
    check_held(driver)
}

fn check_held(driver: &mut LeaseDriver) -> Result<(), Error> {
    let now = driver.clock().now();
    driver.holder().expire(now);
    if driver.phase() == Phase::Holding {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Unavailable, "the lease ended before its fencing token was sealed"))
}

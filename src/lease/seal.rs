//! Seals the fencing token of a new lease in the fence record, before the lease is handed to its caller.

use std::pin::pin;

use super::context::Context;
use super::driver::LeaseDriver;
use super::fencing::exhausted;
use super::random::no_randomness;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Moment, Phase, Renewal, SealOutcome, SealStep, Sealing, Version};
use crate::store::{Key, Seal};

/// Seals the token while renewals continue. `seen` is the token that the fence record had before the claim was sent.
/// The sealed token may be higher than that of the claim.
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
    let (clock, timing) = (context.clock, context.settings.timing);
    let mut sealing =
        Some(Box::new(Sealing::new(driver.holder().fencing_token(), seen, clock.now(), timing.validity())));
    std::mem::swap(driver.sealing(), &mut sealing);
    // A repeated seal keeps its version, so that one that was applied without an answer is recognised.
    let mut written: Option<(Option<u64>, Version)> = None;
    let mut last_error = None;
    loop {
        let now = clock.now();
        let Some(step) = driver.sealing().as_ref().map(|sealing| sealing.step(now)) else { return Ok(()) };
        let pause = Sealing::pause(timing.attempt_timeout(), context.random.jitter());
        match step {
            SealStep::Done(token) => {
                *driver.sealing() = None;
                driver.set_sealed_fencing_token(token);
                return Ok(());
            }
            SealStep::GiveUp => return Err(last_error.unwrap_or_else(|| too_late(key))),
            SealStep::Exhausted => return Err(exhausted(&key.fence())),
            SealStep::Renew => renew(driver, now.after(pause)).await?,
            SealStep::Seal { fencing_token: token, seen } => {
                let version = match written.take() {
                    Some((replaced, version)) if replaced == seen => version,
                    _ => context.random.version().ok_or_else(no_randomness)?,
                };
                let (urgency, lease_format) = (driver.urgency(), context.lease_format(key));
                let seal = Seal {
                    fencing_token: token,
                    seen,
                    version: &version,
                    owner: &context.settings.owner,
                    lease_format,
                };
                let sealed = match renewing(driver, context.store.seal(urgency, key, &seal)).await? {
                    // The record is part of a transaction, or the store did not answer.
                    Err(error) if error.kind().is_transient() => {
                        last_error = Some(error);
                        SealOutcome::Unknown
                    }
                    answered => answered?,
                };
                if driver.sealing().as_ref().is_some_and(|sealing| sealing.pauses_after(sealed)) {
                    renewing(driver, clock.sleep_until(clock.now().after(pause))).await?;
                }
                written = Some((seen, version));
                if let Some(sealing) = driver.sealing() {
                    sealing.on_response(sealed);
                }
            }
        }
    }
}

fn too_late(key: &Key) -> Error {
    let message = format!("the fencing token of {key} could not be sealed in time: the claim is given back");
    Error::new(ErrorKind::Unavailable, message)
}

/// Renews the lease, or waits until `retry_at` for a renewal that is in flight or was not answered.
async fn renew(driver: &mut LeaseDriver, retry_at: Moment) -> Result<(), Error> {
    let now = driver.clock().now();
    let first = driver.sealing().as_ref().is_some_and(|sealing| sealing.wants_renewal());
    let on_demand = driver.context().settings.renewal == Renewal::OnDemand;
    // The holder repeats a failed renewal itself if it renews on a schedule.
    if (first || on_demand) && driver.can_send_write() {
        driver.holder().renew_now(now);
    }
    let clock = driver.clock();
    tokio::select! { biased;
        advanced = advance(driver) => advanced,
        () = clock.sleep_until(retry_at) => Ok(()),
    }
}

/// Waits for `work` while the lease is renewed.
async fn renewing<T>(driver: &mut LeaseDriver, work: impl Future<Output = T>) -> Result<T, Error> {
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

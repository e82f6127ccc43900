//! Releases the lease of a process that has died.

use std::fs::File;
use std::sync::Arc;

use super::client::LockClient;
use crate::error::Error;
use crate::lease::{Context, CrashFile, ReleaseFile, StoredRelease};
use crate::protocol::{CrashRecovery, CrashRecoveryStep, Moment, ReleaseOutcome, Urgency};
use crate::store::{Key, Written};
use crate::telemetry::Event;

impl LockClient {
    /// Releases the lease of a process that has died, so that others need not wait until it is over. `file` is that of
    /// its [`ElectorBuilder::release_file`](crate::ElectorBuilder::release_file).
    ///
    /// **Call it only when that process, and every process that has acted for it, is dead.** Neither a closed
    /// connection nor silence proves that, because the process may be suspended and resume later. On Linux, a readable
    /// pidfd is proof. If you can't be sure, don't call this method: the lease expires by itself.
    ///
    /// It sends one conditional write, and again the same one if there is no response. It also repeats the write for one
    /// operation timeout while DynamoDB throttles it or reports a conflict. The condition names only versions that the dead
    /// process has written or was about to replace. So the write changes nothing once another process has claimed the
    /// record, however late it comes.
    ///
    /// Returns [`ReleaseOutcome::Released`], or [`ReleaseOutcome::AlreadyGone`] if there was nothing left to release.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) if the file can't be read, or has no content of an
    /// elector: nothing was sent. Otherwise the error of the write. Call it again then, or let the lease run out.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the write, which may have been applied.
    pub async fn release_from_file(&self, file: &File) -> Result<ReleaseOutcome, Error> {
        let Some(release) = ReleaseFile::read(file)? else { return Ok(ReleaseOutcome::AlreadyGone) };
        self.send_release(release).await
    }

    /// R17: takes over the crash file from the previous process. If that process is dead, sends the release that it has
    /// stored in the file, provided that `is_own` accepts the release's key. Only the first call for a file does this.
    ///
    /// Returns the earliest moment at which this process may claim. `name` names the election or group in a warning.
    pub(crate) async fn succeed(&self, file: &CrashFile, name: &str, is_own: impl Fn(&Key) -> bool + Send) -> Moment {
        let is_first_call = file.begin_recovery();
        if !is_first_call {
            return Moment::default();
        }

        let clock = self.context().clock;
        let mut recovery = CrashRecovery::new(clock.now());
        let mut release = None;
        let mut claims_from = Moment::default();
        loop {
            match recovery.step(clock.now()) {
                CrashRecoveryStep::Lock => match file.take_over(self.timing(), clock.now()) {
                    Some(left_behind) => {
                        let (own_release, releases_at) =
                            left_behind.release.filter(|(release, _)| is_own(&release.key)).unzip();
                        recovery.locked(releases_at, self.timing().lease(), clock.now());
                        release = own_release;
                        claims_from = left_behind.claims_from;
                        if let Some(error) = left_behind.write_error {
                            let why = crash_file_write_advice(&error);
                            self.context().telemetry.send(Event::Advice { name: name.into(), why });
                        }
                    }
                    None => recovery.locked_out(clock.now()),
                },
                CrashRecoveryStep::Wait(until) => {
                    let paused = self.pause(until.since(clock.now())).await;
                    if paused.is_err() {
                        // The keeper has ended. The campaign that follows this call reports that error.
                        return claims_from;
                    }
                }
                CrashRecoveryStep::Release => break,
                CrashRecoveryStep::Campaign => return claims_from,
                CrashRecoveryStep::FileIsShared => {
                    let why =
                        "another process has the crash file, so this one releases nothing: give each replica its own";
                    self.context().telemetry.send(Event::Advice { name: name.into(), why });
                    return claims_from;
                }
            }
        }

        if let Some(release) = release {
            let key = release.key.clone();
            // A failed release is no error, because the lease then expires by itself.
            let released = self.send_release(release).await;
            if released.is_ok() {
                // This strongly consistent read puts the released record into the client's cache. The campaign's own
                // reads are eventually consistent, and might still show the record as held.
                _ = self.get(key).await;
            }
        }
        claims_from
    }

    async fn send_release(&self, release: StoredRelease) -> Result<ReleaseOutcome, Error> {
        let release = Arc::new(release);
        let send = |context: Arc<Context>| {
            let release = Arc::clone(&release);
            async move {
                let permit = context.store.permit(Urgency::Normal).await?;
                match context.store.write(permit, &release.key, &release.write, &release.fields).await? {
                    Written::Applied(_) => Ok(ReleaseOutcome::Released),
                    Written::Refused(_) => Ok(ReleaseOutcome::AlreadyGone),
                }
            }
        };

        let mut tries = self.tries(self.timing().operation_timeout());
        tries.send(|| self.keeper.call(send)).await
    }
}

fn crash_file_write_advice(error: &std::io::Error) -> &'static str {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};

    if matches!(error.kind(), StorageFull | QuotaExceeded) {
        "the file system of the crash file is full, so a failover after a crash may take the whole lease: free some space"
    } else {
        "the crash file can't be written, so a failover after a crash may take the whole lease"
    }
}

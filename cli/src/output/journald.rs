//! Prefixes log lines with their priority for systemd's journal, so that `journalctl -p warning` can filter them.

use std::sync::LazyLock;

use tracing::Level;

/// Whether stderr is connected to the journal.
///
/// A process whose stderr was redirected inherits `JOURNAL_STREAM` too. So the device and inode in that variable are
/// compared with those of stderr, as systemd.exec(5) recommends.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(journal_stream) = std::env::var("JOURNAL_STREAM") else { return false };
    let Ok(stderr) = rustix::fs::fstat(std::io::stderr()) else { return false };
    journal_stream == format!("{}:{}", stderr.st_dev, stderr.st_ino)
});

/// The syslog priority prefix for a line of this level, which the journal strips. Empty if stderr is not the journal.
pub(super) fn priority_prefix(level: Level) -> &'static str {
    if !*IS_JOURNAL {
        return "";
    }
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

//! The priorities of lines in systemd's journal, by which `journalctl -p warning` finds trouble.

use std::sync::LazyLock;

use tracing::Level;

/// Whether stderr is the journal. A process whose stderr was redirected inherits the variable too, so systemd.exec(5) asks
/// to compare device and inode.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let (Ok(named), Ok(own)) = (std::env::var("JOURNAL_STREAM"), rustix::fs::fstat(std::io::stderr())) else {
        return false;
    };
    named == format!("{}:{}", own.st_dev, own.st_ino)
});

/// What a line of this level begins with. The journal removes it.
pub(super) fn priority(level: Level) -> &'static str {
    match level {
        _ if !*IS_JOURNAL => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

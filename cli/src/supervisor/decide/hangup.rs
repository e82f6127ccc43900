//! Tells the SIGHUP of a closed terminal from the SIGHUP that asks a command to reload.
//!
//! The signal may come before the terminal closes: an editor signals its shell first, and the shell forwards the signal.
//! No second signal need follow. So the terminal is probed for a while after each SIGHUP.

use std::time::Duration;

/// How long after a SIGHUP the terminal is probed. The time is limited, so that a job that was once reloaded can still
/// outlive its terminal after `disown`.
const PROBE_TIME: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// What a SIGHUP means, as far as is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SighupMeaning {
    Hangup,
    Reload,
    /// Probe the terminal again after this time.
    Undecided(Duration),
}

impl SighupMeaning {
    /// Judges one probe of the terminal, which began `elapsed` after the latest SIGHUP.
    pub(crate) fn after_probe(elapsed: Duration, is_terminal_closed: bool) -> Self {
        if is_terminal_closed {
            Self::Hangup
        } else if elapsed >= PROBE_TIME {
            Self::Reload
        } else {
            Self::Undecided(PROBE_INTERVAL)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_that_closes_within_five_seconds_of_the_signal_is_a_hangup() {
        for closes_at in (0..10_000).step_by(50).map(Duration::from_millis) {
            let mut elapsed = Duration::ZERO;
            let meaning = loop {
                match SighupMeaning::after_probe(elapsed, elapsed >= closes_at) {
                    SighupMeaning::Undecided(pause) => elapsed += pause,
                    meaning => break meaning,
                }
            };

            let is_soon = closes_at <= Duration::from_secs(5);
            assert_eq!(meaning, if is_soon { SighupMeaning::Hangup } else { SighupMeaning::Reload }, "{closes_at:?}");
            assert!(elapsed < closes_at + Duration::from_millis(100), "{closes_at:?}");
        }
    }
}

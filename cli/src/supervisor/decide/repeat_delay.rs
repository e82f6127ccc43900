//! How long an at-least-once run waits before it repeats a command that the guard has killed.

use std::time::Duration;

const FIRST_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_secs(3_600);

/// The delay after a kill that follows `earlier_kills` in the same run. It doubles with each kill, because the command
/// itself may be what starves its guard.
pub(crate) fn delay_after_guard_kill(earlier_kills: u32) -> Duration {
    FIRST_DELAY.saturating_mul(2_u32.saturating_pow(earlier_kills)).min(MAX_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_from_ten_seconds_up_to_an_hour() {
        let seconds = [0, 1, 2, 8, 9, u32::MAX].map(|kills| delay_after_guard_kill(kills).as_secs());
        assert_eq!(seconds, [10, 20, 40, 2_560, 3_600, 3_600]);
    }
}

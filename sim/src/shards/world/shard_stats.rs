//! How much work one shard gets done while trouble lasts. O5 is judged by these figures.

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ShardStats {
    /// Whether the shard's work is running and gets something done.
    is_productive: bool,
    /// When `is_productive` last changed.
    changed_at: u64,
    pub(super) productive_time: u64,
    /// The longest time for which the shard was not productive.
    pub(super) longest_gap: u64,
    pub(super) starts: u64,
    /// The starts under another owner than the previous start.
    pub(super) moves: u64,
}

impl ShardStats {
    /// Notes whether the shard is productive from `now` on. Time before `measured_from` is not counted.
    pub(super) fn set_productive(&mut self, is_productive: bool, now: u64, measured_from: u64) {
        if is_productive == self.is_productive {
            return;
        }

        let elapsed = now.saturating_sub(self.changed_at.max(measured_from));
        if self.is_productive {
            self.productive_time += elapsed;
        } else {
            self.longest_gap = self.longest_gap.max(elapsed);
        }

        self.changed_at = now;
        self.is_productive = is_productive;
    }

    /// Counts the last period, at the end of the seed.
    pub(super) fn finish(&mut self, now: u64, measured_from: u64) {
        self.set_productive(!self.is_productive, now, measured_from);
    }
}

//! The users of a lock take turns, as in `lease/turns.rs` of the crate.

use super::*;

impl World {
    /// A read or a refused claim has shown the record.
    pub(super) fn note_demand(&mut self, index: usize, now: Moment) {
        if !self.scenario.locks {
            return;
        }
        let node = &mut self.nodes[index];
        let Activity::Following(candidate) = &mut node.activity else { return };
        let wanted = node.contention.observed(&node.observation, now, node.timing.poll(), self.rng.f64());
        candidate.yield_until(node.contention.yields_until(Moment::NEVER));
        if let Some(wanted) = wanted.filter(|_| self.scenario.phase_locked) {
            candidate.read_early(&node.observation, wanted, &mut node.early_reads, now);
        }
    }

    /// An acquisition of a lock is over, and its user wants the lock again at once.
    pub(super) fn turn_over(&mut self, index: usize, phase: Phase, was_held: bool, now: Moment) {
        let node = &mut self.nodes[index];
        let Activity::Following(candidate) = &mut node.activity else { return };
        if phase == Phase::Refused {
            node.contention.lost();
            self.note_demand(index, now);
        } else if was_held && phase == Phase::Ended(ReleaseOutcome::Released) {
            let (poll, heartbeat) = (node.timing.poll(), node.timing.heartbeat());
            node.contention.released(&node.observation, now, poll, heartbeat, self.rng.f64());
            candidate.yield_until(node.contention.yields_until(Moment::NEVER));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looping_clients_share_a_lock_evenly_for_few_requests() {
        for (clients, hold) in [(2, 50), (8, 1), (8, 50), (8, 3_000), (80, 50)] {
            let (end, turn) = (Duration::from_secs(36_000), Some(Duration::from_millis(hold)));
            let calm = Scenario::calm(clients, Timing::default());
            let mut world =
                World::new(Scenario { locks: true, turn, quiet: end, end, ..calm }, Rng::with_seed(1), false);
            let total = 100 * clients as u64;
            while world.stats.counts.terms < total {
                assert!(world.step());
                world.check();
                assert_eq!(world.broken, None);
            }
            let fewest = world.nodes.iter().map(|node| node.terms).min().unwrap_or_default();
            let (counts, each) = (&world.stats.counts, world.now / total / 1_000_000);
            let (reads, claims) = (counts.reads / total, counts.claims / total);
            println!(
                "{clients} clients, {hold} ms: {fewest} turns at least, each {each} ms, {reads} reads, {claims} claims"
            );
            assert!(fewest >= 50 && each <= hold + hold / 20 + 60 && claims <= 7);
        }
    }
}

//! The crash recovery and the fitness checks that precede a campaign, in seeded runs on a simulated clock.

use fastrand::Rng;

use super::*;

/// Runs the crash recovery of a process that starts at time 0, with timers that fire early or late. The crash file
/// stays locked until `unlocked_at`. If the file has a release, that release may be sent `settle` ms after this process
/// has locked the file.
///
/// Returns the final step, the time of that step, and the earliest time at which the release was allowed.
fn recover(rng: &mut Rng, unlocked_at: u64, settle: Option<u64>) -> (CrashRecoveryStep, Moment, Option<Moment>) {
    let mut now = at(0);
    let mut recovery = CrashRecovery::new(now);
    let mut releases_at = None;

    for _ in 0..1_000 {
        match recovery.step(now) {
            CrashRecoveryStep::Lock if now < at(unlocked_at) => recovery.locked_out(now),
            CrashRecoveryStep::Lock => {
                releases_at = settle.map(|settle| now.after(ms(settle)));
                recovery.locked(releases_at, ms(L), now);
            }
            CrashRecoveryStep::Wait(until) => now = timer_fires_at(rng, now, until),
            last => return (last, now, releases_at),
        }
    }
    panic!("the crash recovery does not end");
}

/// One timer in four fires after half of its time. The others fire less than 10 ms late.
fn timer_fires_at(rng: &mut Rng, now: Moment, due: Moment) -> Moment {
    let is_early = rng.u8(..4) == 0;
    if is_early {
        return now.after(due.since(now) / 2);
    }

    let delay = rng.u64(..10);
    due.after(ms(delay))
}

#[test]
fn successor_releases_as_soon_as_it_may_or_campaigns_at_once() {
    for seed in 0..5_000 {
        let mut rng = Rng::with_seed(seed);
        let (unlocked_at, settle) = (rng.u64(..500), rng.bool().then(|| rng.u64(..2 * L)));
        let (last, now, releases_at) = recover(&mut rng, unlocked_at, settle);
        let is_worth_it = settle.is_some_and(|settle| settle < L);
        match last {
            CrashRecoveryStep::Release => {
                let allowed = releases_at.unwrap();
                assert!(is_worth_it && allowed <= now && now <= allowed.after(ms(10)), "seed {seed}");
            }
            CrashRecoveryStep::Campaign => assert!(!is_worth_it && now <= at(unlocked_at + 15), "seed {seed}"),
            _ => assert!(unlocked_at > 250 && now <= at(265), "seed {seed}: {last:?} at {now:?}"),
        }
    }
}

#[test]
fn repaired_candidate_is_fit_within_a_lease_and_checks_rarely() {
    for seed in 0..5_000 {
        let mut rng = Rng::with_seed(seed);
        let (silent_until, repaired_at) = (rng.u64(..60_000), rng.u64(..600_000));
        let checks = FitnessChecks::new(ms(A), ms(L), at(0));
        assert_eq!(checks.first_until, at(A));
        let (mut due, mut now, mut count) = (Some(at(0)), at(0), 0);
        while let Some(sent) = due {
            now = sent.after(ms(rng.u64(..A)));
            let result = match sent {
                _ if sent < at(silent_until) => Fitness::Unknown,
                _ if sent < at(repaired_at) => Fitness::Unfit,
                _ => Fitness::Fit,
            };
            count += 1;
            due = checks.next(result, now);
        }
        let sound_from = silent_until.max(repaired_at);
        assert!(at(sound_from) <= now && now <= at(sound_from + L + 2 * A), "seed {seed}: {now:?}");
        assert!(count <= sound_from / L + 2, "seed {seed}: {count} checks");
    }
}

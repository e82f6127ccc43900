use std::time::Duration;

use super::scenario::Fault;
use super::stats::Counts;
use super::*;
use crate::cost::Workload;
use crate::timing::Timing;

/// Each seed simulates an election of ten minutes. This many seeds take some seconds of real time.
const SEEDS: u64 = 12_000;

/// Runs the seeds and returns their statistics. Panics if a seed breaks an invariant.
fn holds(seeds: Range<u64>, threads: usize, run: impl Fn(u64, bool) -> Outcome + Sync) -> Stats {
    search(seeds, threads, run).unwrap_or_else(|found| panic!("{}", report(&found)))
}

#[test]
fn random_seeds_preserve_invariants_and_cover_all_cases() {
    let stats = holds(0..SEEDS, threads(), swarm);
    println!("{}", stats.text());
    for (what, count) in stats.counts.fields() {
        assert!(count > 0, "the simulator never shows this: {what}");
    }
    assert!(stats.margin.min.is_some_and(|least| least > 0), "{:?}", stats.margin);
    assert!(stats.cancelled_margin.min.is_some_and(|least| least > 0), "{:?}", stats.cancelled_margin);
    assert!(stats.handoff.min.is_some_and(|least| least > 0), "{:?}", stats.handoff);
}

#[test]
fn same_seed_reproduces_identical_log() {
    for seed in 0..20 {
        let logs = [(); 2].map(|()| swarm(seed, true).2.join("\n"));
        assert!(logs[0].len() > 10_000, "seed {seed} is empty");
        assert!(logs[0] == logs[1], "seed {seed} differs between two runs");
    }
}

#[test]
fn healthy_leader_is_never_deposed() {
    for (_, timing) in profiles() {
        let stats = holds(0..20, 1, fixed(&Scenario::calm(3, timing)));
        assert_eq!(stats.counts.terms, 20, "one each, to the end: {timing:?}");
        assert_eq!(stats.counts.lost_by_deadline + stats.counts.lost_otherwise, 0);
    }
}

#[test]
fn steady_loss_of_messages_ends_no_term() {
    let (hours, hour) = (200, Duration::from_secs(3_600));
    let calm = Scenario::calm(3, Timing::default());
    let lossy = Scenario { lose_request: 0.05, lose_response: 0.05, quiet: hour, end: hour, ..calm };
    let counts = holds(0..hours, threads(), fixed(&lossy)).counts;
    assert!(counts.requests_lost > 100 * hours && counts.responses_lost > 100 * hours, "{counts:?}");
    assert_eq!((counts.terms, counts.lost_by_deadline + counts.lost_otherwise), (hours, 0));
}

/// I1 holds with clocks at the drift that a profile tolerates, and fails with 5 % more. So that tolerance is exact, and
/// the simulator is able to find a violation of I1.
#[test]
fn exclusion_fails_beyond_tolerated_clock_drift() {
    let broken = search(0..2_000, threads(), beyond_tolerance(1.05, Judged::Everything));
    let (seed, broken) = broken.expect_err("clocks 5 % beyond the tolerance change nothing");
    println!("seed {seed}: {}", broken.what);
    let two = broken.what.starts_with("I1: taken over from node") || broken.what.ends_with("valid holders");
    assert!(two, "{}", broken.what);
    holds(0..300, threads(), beyond_tolerance(1.0, Judged::Everything));
}

/// Even if clocks drift so far that I1 fails, fencing tokens rise (I2), and the fence never refuses the latest leader
/// (I4).
#[test]
fn fencing_holds_when_exclusion_fails() {
    let runs = beyond_tolerance(1.5, Judged::AllButExclusion);
    let stats = holds(0..2_000, threads(), &runs);
    assert!(stats.counts.fenced_off > 0);
    #[cfg(feature = "mutants")]
    {
        let broken = search(0..2_000, threads(), broken(crate::mutant::Mutant::TokenNotRaised, &runs));
        let (_, broken) = broken.expect_err("a token that is not raised changes nothing");
        assert!(broken.what.starts_with("I2") || broken.what.starts_with("I4"), "{}", broken.what);
    }
}

/// The outage hits all candidates, the leader too.
#[test]
fn outage_load_of_two_hundred_followers_is_bounded() {
    let rates = outage_load(Duration::from_secs(600), Timing::default(), 201, 1);
    println!("{rates:?}");
    // In the busiest second all followers read just after the same heartbeat, and some read twice. The average rate is
    // less than half of that.
    assert!(rates.calm <= 201 * 3 / 2, "{rates:?}");
    // Each follower tries to claim the expired lease, with all attempts of the SDK. After that it reads once per poll
    // interval, with a single attempt.
    assert!(rates.onset.max(rates.outage) <= 201 * 8, "{rates:?}");
    assert!(rates.settled <= 201 * 3 / 2, "one read each in half a poll at least: {rates:?}");
    assert!(rates.recovery <= 201 * 5, "each searches for the heartbeats of the next leader: {rates:?}");
}

/// The loads of elections that share an outage add up, as `benches/results.md` assumes.
#[test]
fn outage_load_of_a_fleet_is_bounded() {
    let (elections, outage) = (20, Duration::from_secs(600));
    for (_, timing) in profiles() {
        let rates = outage_load(outage, timing, 3, elections);
        println!("{timing:?}: {rates:?}");
        let polls = 1.0 / timing.poll().as_secs_f64();
        let each = |rate: u32| f64::from(rate) / 20.0 / 3.0;
        assert!(each(rates.start) <= 2.0 * polls, "at the start, a claim or a read each half a poll: {rates:?}");
        assert!(each(rates.onset.max(rates.outage)) <= 6.0 * polls, "all attempts of the SDK: {rates:?}");
        assert!(each(rates.settled) <= 2.0 * polls, "a read each half a poll: {rates:?}");
        assert!(each(rates.recovery) <= 3.0 * polls, "a search for the next leader's heartbeats: {rates:?}");
    }
}

/// The cost model predicts the requests of a calm hour to within 2 % for writes and 4 % for reads.
#[test]
fn hourly_requests_match_cost_model() {
    for (_, timing) in profiles() {
        for candidates in [1, 2, 3, 5, 9] {
            let hour = Duration::from_secs(3_600);
            let calm = Scenario { end: hour, ..Scenario::calm(candidates, timing) };
            let stats = holds(0..4, 1, fixed(&calm));
            let writes = stats.counts.claims + stats.counts.renewals + stats.counts.releases;
            let candidates = u32::try_from(candidates).unwrap_or_default();
            let model = Workload::new(timing, candidates).elections(4).over(hour);
            #[allow(clippy::cast_precision_loss, reason = "some thousands")]
            let off = |counted: u64, promised: f64| (promised - counted as f64) / (counted as f64).max(1.0) * 100.0;
            let off = [off(writes, model.write_requests), off(stats.counts.reads, model.read_requests)];
            println!("{candidates} candidates, lease {:?}: {:+.1} % and {:+.1} % off", timing.lease(), off[0], off[1]);
            assert!(off[0].abs() <= 2.0, "{writes} writes, {model:?}");
            assert!(candidates == 1 || off[1].abs() <= 4.0, "{} reads, {model:?}", stats.counts.reads);
        }
    }
}

/// Followers that time their reads by the heartbeats never read more than polling would, up to the promised limit of
/// drift. With usual clocks they need little more than one read for each heartbeat, and see nearly all within 100 ms.
#[test]
fn followers_see_heartbeats_promptly_with_few_reads() {
    for (_, timing) in profiles() {
        for drift in [0, 100, 1_000, 10_000] {
            let mut calm = Scenario { end: Duration::from_secs(3_600), ..Scenario::calm(3, timing) };
            (calm.settings[0].drift, calm.settings[1].drift) = (drift, -drift);
            let stats = holds(0..10, 1, fixed(&calm));
            let (reads, heartbeats) = (stats.counts.reads, stats.counts.renewals);
            let late = stats.lag.count_from(Duration::from_millis(100)) * 1_000 / heartbeats;
            println!(
                "{timing:?}, clocks off by {drift} ppm: {reads} reads of two followers, {heartbeats} heartbeats, {late} of 2,000 seen after 100 ms"
            );
            // A follower reads at least every five seconds, so a longer heartbeat interval takes two reads.
            let least = if timing.heartbeat() > Duration::from_secs(5) { 2 } else { 1 };
            if drift <= 100 {
                assert!(reads * 100 <= heartbeats * 2 * (least * 100 + 25), "{timing:?}: {reads}");
                assert!(late <= 30, "{timing:?}: {late}");
            }
            let polls = 2 * 10 * (Duration::from_secs(3_600).as_nanos() / timing.poll().as_nanos());
            assert!(u128::from(reads) <= polls, "{timing:?}: never more than by polling");
        }
    }
}

/// Nominees lead next, and a nomination that nobody accepts changes nothing.
#[test]
fn nominees_lead_next_without_faults() {
    let (quiet, end) = (Duration::from_secs(3_400), Duration::from_secs(3_600));
    let every = vec![(Fault::Nominate, Duration::from_secs(30))];
    let calm = Scenario { every, keeps_nominating: true, quiet, end, ..Scenario::calm(3, Timing::default()) };
    let counts = holds(0..20, threads(), fixed(&calm)).counts;
    let Counts { nominated, accepted, successors, successors_overtaken, terms, .. } = counts;
    println!("{nominated} nominations, {accepted} accepted, {successors} led next, {successors_overtaken} did not");
    assert!(accepted > 300, "{accepted} accepted");
    assert!(nominated > 10 * accepted, "{nominated} nominations, {accepted} accepted");
    assert_eq!((successors, successors_overtaken), (accepted, 0));
    assert_eq!(terms, successors + 20, "every other term is the first one of its run");
}

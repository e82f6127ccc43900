//! The inequalities that the durations of a [`Timing`] must satisfy: all profiles satisfy them, and settings that break
//! them are refused.

use std::time::Duration;

use crate::timing::{Timing, TimingError};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn profiles_satisfy_inequalities_and_documented_drift() {
    for (name, timing, tolerated) in [
        ("economy", Timing::economy(), 9.9),
        ("default", Timing::default(), 9.6),
        ("fast", Timing::fast(), 8.1),
        ("aggressive", Timing::aggressive(), 6.2),
    ] {
        let seconds = |duration: Duration| duration.as_secs_f64();
        let (l, h, v) = (seconds(timing.lease()), seconds(timing.heartbeat()), seconds(timing.validity()));
        let (a, g) = (seconds(timing.operation_timeout()), seconds(timing.guard()));
        assert!(h > 0.0 && h < l, "{name}");
        assert!(v >= h + 2.0 * a, "{name}: one lost heartbeat ends a leadership");
        assert!(timing.attempt_timeout() * 2 <= timing.operation_timeout(), "{name}");
        let ratio = (1.0 - timing.max_drift()) / (1.0 + timing.max_drift());
        assert!(v + g <= l * ratio, "{name}");
        assert!((seconds(timing.hard_limit()) - (l * ratio - g)).abs() < 1e-6, "{name}");
        assert!((g - (0.02 * l).max(0.25)).abs() < 1e-9, "{name}");
        assert!(timing.poll() <= timing.lease(), "{name}");
        // The largest clock drift `rho`, in percent, at which `V + g <= L (1 - rho) / (1 + rho)` still holds.
        let drift = 100.0 * (l - (v + g)) / (l + (v + g));
        assert!((drift - tolerated).abs() < 0.05, "{name}: {drift:.2} %");
        assert_eq!(timing.to_builder().build(), Ok(timing), "{name}");
    }
}

#[test]
fn invalid_timing_error_shows_both_values() {
    let with = |change: fn(crate::timing::TimingBuilder) -> crate::timing::TimingBuilder| {
        change(Timing::default().to_builder()).build().expect_err("refused").to_string()
    };
    let table: [(&str, String, &[&str]); 11] = [
        ("no lease", with(|t| t.lease(Duration::ZERO)), &["lease is 0ns", "1s"]),
        ("a lease of years", with(|t| t.lease(ms(400 * 86_400_000))), &["34560000s", "31622400s"]),
        ("a lease the record can't carry", with(|t| t.lease(Duration::from_nanos(10_000_000_001))), &["10.000000001s"]),
        ("no heartbeat", with(|t| t.heartbeat(Duration::ZERO)), &["heartbeat is 0ns", "1ms"]),
        ("heartbeat as long as the lease", with(|t| t.heartbeat(ms(10_000))), &["10s", "not shorter than the lease"]),
        ("heartbeat too long for a second try", with(|t| t.heartbeat(ms(4_001))), &["8s", "8.001s"]),
        ("attempts too long", with(|t| t.attempt_timeout(ms(1_001))), &["1.001s", "2s"]),
        ("validity too short", with(|t| t.validity(ms(6_499))), &["6.499s", "6.5s"]),
        ("validity of a whole lease", with(|t| t.validity(ms(10_000))), &["10.25s", "9.80198"]),
        ("polls slower than the lease", with(|t| t.poll(ms(10_001))), &["10.001s", "10s"]),
        ("clocks as bad as can be", with(|t| t.max_drift(0.5)), &["0.5", "below 0.5"]),
    ];
    for (name, message, words) in table {
        for word in words {
            assert!(message.contains(word), "{name}: {message:?} does not contain {word:?}");
        }
    }
    assert!(matches!(Timing::default().to_builder().max_drift(f64::NAN).build(), Err(TimingError::Drift { .. })));
}

#[test]
fn timing_defaults_derive_from_lease() {
    let timing = Timing::builder().lease(ms(20_000)).build().expect("valid");
    let durations =
        [timing.heartbeat(), timing.validity(), timing.operation_timeout(), timing.attempt_timeout(), timing.poll()];
    assert_eq!(durations, [ms(5_000), ms(16_000), ms(4_000), ms(2_000), ms(1_000)]);
    let peers = Timing::builder().lease(ms(20_000)).heartbeat(ms(5_000)).build().expect("the peers' 20 s and 5 s");
    assert_eq!(peers.validity(), ms(16_000));
    for lease in [1_000, 1_001, 2_000, 60_000, 31_622_400_000] {
        let built = Timing::builder().lease(ms(lease)).build();
        assert!(built.is_ok() || lease < 2_000, "{lease} ms: {built:?}");
    }
}

/// Each limit is itself a valid value. `invalid_timing_error_shows_both_values` tests values beyond the limits.
#[test]
fn timing_boundary_values_are_accepted() {
    let timing = Timing::default().to_builder();
    let shortest = Timing::builder().lease(ms(1_000)).heartbeat(ms(100)).validity(ms(500)).operation_timeout(ms(100));
    for (name, built) in [
        ("the shortest lease", shortest.build()),
        ("the shortest durations", timing.heartbeat(ms(1)).attempt_timeout(ms(1)).poll(ms(1)).build()),
        ("a heartbeat that leaves room for a second try", timing.heartbeat(ms(4_000)).build()),
        ("the shortest validity", timing.validity(ms(6_500)).build()),
        ("the longest validity", timing.max_drift(0.0).validity(ms(9_750)).build()),
        ("polls as slow as the lease", timing.poll(ms(10_000)).build()),
    ] {
        assert!(built.is_ok(), "{name}: {built:?}");
    }
}

#[test]
fn attempt_timeout_and_poll_defaults_are_derived() {
    let timing = Timing::builder().operation_timeout(ms(1_500)).build().expect("valid");
    assert_eq!((timing.operation_timeout(), timing.attempt_timeout()), (ms(1_500), ms(750)));
    let poll = |lease| Timing::builder().lease(ms(lease)).build().expect("valid").poll();
    assert_eq!([poll(2_000), poll(5_000), poll(60_000)], [ms(200), ms(500), ms(1_000)], "a tenth, a second at most");
    assert_eq!(Timing::default().max_safe_time(), ms(8_000 - 2_500 - 2_000));
}

#[test]
fn with_lease_scales_validity_and_keeps_other_settings() {
    let timing = Timing::default().to_builder().validity(ms(7_000)).build().expect("valid");
    let longer = timing.to_builder().lease(ms(60_000)).validity(ms(42_000)).build();
    assert_eq!(timing.with_lease(ms(60_000)), longer, "seven tenths of it");
    assert_eq!(timing.with_lease(ms(10_000)), Ok(timing));
    assert!(matches!(timing.with_lease(ms(9_000)), Err(TimingError::ValidityTooShort { .. })), "6.3 s are not 6.5");
    assert!(matches!(timing.with_lease(Duration::MAX), Err(TimingError::Lease { .. })));

    // The validity must be scaled exactly. This one is the shortest that its heartbeat allows, and a floating-point
    // number of seconds could not hold it to the nanosecond, so any rounding would show.
    let (heartbeat, operation) =
        (Duration::from_nanos(17_000_000_000_000_001), Duration::from_nanos(3_600_000_000_001));
    let year = Timing::builder().lease(ms(31_622_400_000)).heartbeat(heartbeat).operation_timeout(operation);
    let year = year.validity(heartbeat + operation * 2).build().expect("valid");
    assert_eq!(year.with_lease(year.lease()), Ok(year));
}

/// `max_latency` is the highest sustained response time at which a leader keeps its lease: `min(V - H, (V + H) / 2)`.
#[test]
fn tolerated_latency_follows_from_validity_and_heartbeat() {
    let late_heartbeats = Timing::default().to_builder().heartbeat(ms(4_000)).build().expect("valid");
    assert_eq!([Timing::default(), late_heartbeats].map(|timing| timing.max_latency()), [ms(5_250), ms(4_000)]);
}

#[test]
fn validity_needs_lease_of_same_ratio() {
    let timing = Timing::default();
    for (validity, lease) in [(0, 0), (1, 2), (8_000, 10_000), (8_001, 10_002), (60_000, 75_000)] {
        assert_eq!(timing.lease_for(ms(validity)), ms(lease), "{validity}");
    }
    assert!(timing.lease_for(Duration::MAX) > timing.lease_for(ms(86_400_000)), "bounded, and no overflow");
}

#[test]
fn periods_and_timeouts_are_shortened_to_fit_lease() {
    let timing = Timing::default();
    assert_eq!(timing.at_most(timing.lease()), timing);
    let short = timing.at_most(ms(800));
    let periods = [short.heartbeat(), short.operation_timeout(), short.attempt_timeout(), short.poll()];
    assert_eq!(periods, [200, 160, 80, 800].map(ms));
    assert_eq!((short.lease(), short.validity()), (timing.lease(), timing.validity()), "set by the caller");
}

#[test]
fn configuration_file_names_a_profile_and_changes_its_values() {
    let every_value = r#"{"lease_ms": 20000, "heartbeat_ms": 4000, "validity_ms": 15000, "operation_timeout_ms": 3000,
        "attempt_timeout_ms": 700, "poll_ms": 600, "max_drift": 0.02}"#;
    let custom = Timing::builder().lease(ms(20_000)).heartbeat(ms(4_000)).validity(ms(15_000));
    let custom = custom.operation_timeout(ms(3_000)).attempt_timeout(ms(700)).poll(ms(600)).max_drift(0.02);

    for (text, expected) in [
        ("{}", Timing::builder()),
        (r#"{"profile": "economy"}"#, Timing::economy().to_builder()),
        (r#"{"profile": "default"}"#, Timing::default().to_builder()),
        (r#"{"profile": "fast"}"#, Timing::fast().to_builder()),
        (r#"{"profile": "aggressive"}"#, Timing::aggressive().to_builder()),
        (r#"{"profile": "fast", "lease_ms": 6000}"#, Timing::fast().to_builder().lease(ms(6_000))),
        (r#"{"lease_ms": 6000}"#, Timing::builder().lease(ms(6_000))),
        (every_value, custom),
    ] {
        let timing: Timing = serde_json::from_str(text).expect(text);
        assert_eq!(Ok(timing), expected.build(), "{text}");
    }
}

#[test]
fn configuration_file_with_unsafe_or_misspelled_settings_is_refused() {
    for (text, expected) in [
        (r#"{"validity_ms": 10000}"#, "shorten the validity or lengthen the lease"),
        (r#"{"lease": 6000}"#, "unknown field `lease`"),
        (r#"{"profile": "slow"}"#, "unknown variant `slow`"),
    ] {
        let message = serde_json::from_str::<Timing>(text).expect_err(text).to_string();
        assert!(message.contains(expected), "{text}: {message}");
    }
}

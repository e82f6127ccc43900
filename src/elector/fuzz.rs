//! Fuzz target: settings. Each line of the input is one setting, `name value`.
//!
//! Durations are whole numbers of `s`, `ms` or `ns`, or `max`. `k*300` stands for 300 times `k`.

use std::time::Duration;

use futures::FutureExt;

use super::Elector;
use crate::error::{Error, ErrorKind};
use crate::fuzz::fuzz;
use crate::lease::FencingTokens;
use crate::lock::LockClient;
use crate::store::{DataChange, RESERVED_ATTRIBUTES};
use crate::timing::{Timing, TimingError};

#[test]
fn settings() {
    const TOKENS: [&str; 44] = [
        "",
        "\n",
        " ",
        "0",
        "1",
        "9",
        "000",
        "s",
        "ms",
        "ns",
        "max",
        "10s",
        "8s",
        "2500ms",
        "2s",
        "999ms",
        "9801980198ns",
        "18446744073709551615s",
        "31622400s",
        "NaN",
        "inf",
        "-0",
        "0.5",
        "1e-300",
        "0.01",
        "lease ",
        "heartbeat ",
        "validity ",
        "operation ",
        "attempt ",
        "poll ",
        "drift ",
        "table ",
        "key ",
        "sort ",
        "sortvalue ",
        "owner ",
        "advertise ",
        "delay ",
        "watchdog ",
        "\t",
        "\u{7f}",
        "#fence",
        "*2042",
    ];
    fuzz("tests/data/corpus/settings", &TOKENS, |text| {
        timing(text);
        // Checking a client or an elector is much slower than checking a timing, so only inputs with their settings do
        // it.
        let sets = |names: &[&str]| names.iter().any(|name| value(text, name).is_some());
        if sets(&["table", "partition", "sort", "sortvalue", "owner", "fencing", "deletes"]) {
            client(text);
        }
        if sets(&["key", "keysort", "advertise", "delay", "term", "watchdog", "data", "attribute"]) {
            elector(text);
        }
    });
}

/// The value of the last line with this name.
fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().filter_map(|line| line.split_once(' ')).rfind(|(found, _)| *found == name).map(|(_, value)| value)
}

/// The text of the setting `name`, with a repetition such as `k*300` expanded. `None` if the input lacks that setting.
fn words(text: &str, name: &str) -> Option<String> {
    value(text, name).map(|value| match value.rsplit_once('*').map(|(part, count)| (part, count.parse())) {
        Some((part, Ok(count))) => part.repeat(usize::min(count, 5_000)),
        _ => value.to_owned(),
    })
}

fn count(text: &str, name: &str) -> usize {
    value(text, name).and_then(|value| value.parse().ok()).unwrap_or(0).min(500_000)
}

fn duration(text: &str, name: &str) -> Option<Duration> {
    let value = value(text, name)?;
    if value == "max" {
        return Some(Duration::MAX);
    }
    let (number, unit) = value.split_at(value.find(|c: char| !c.is_ascii_digit())?);
    let number: u64 = number.parse().ok()?;
    match unit {
        "s" => Some(Duration::from_secs(number)),
        "ms" => Some(Duration::from_millis(number)),
        "ns" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

fn refused(error: &Error) {
    let message = error.to_string();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{message}");
    assert!(message.len() > 20 && !message.chars().any(char::is_control), "{message:?} would garble a log");
}

fn is_plain(text: &str, most: usize) -> bool {
    !text.is_empty() && text.len() <= most && !text.chars().any(char::is_control)
}

/// Checks that a lock client refuses exactly the settings that its documentation excludes. The build is polled only
/// until it needs a network.
fn client(text: &str) {
    let table = words(text, "table").unwrap_or("locks".into());
    let (partition, sort) = (words(text, "partition"), words(text, "sort"));
    let (sort_value, owner) = (words(text, "sortvalue"), words(text, "owner"));
    let fencing = match value(text, "fencing") {
        Some("off") => Some(FencingTokens::Disabled),
        Some("record") => Some(FencingTokens::LockRecord),
        Some("fence") => Some(FencingTokens::FenceRecord),
        _ => None,
    };
    let deletes = value(text, "deletes").is_some();
    let sdk = aws_sdk_dynamodb::Config::builder()
        .behavior_version(aws_sdk_dynamodb::config::BehaviorVersion::latest())
        .region(aws_sdk_dynamodb::config::Region::from_static("local"))
        .build();
    let builder = || {
        let mut builder = LockClient::builder(&aws_sdk_dynamodb::Client::from_conf(sdk.clone()), &*table).simulated(1);
        if let Some(name) = &partition {
            builder = builder.partition_key_name(name);
        }
        if let Some(name) = &sort {
            builder = builder.sort_key_name(name);
        }
        if let Some(value) = &sort_value {
            builder = builder.sort_key_value(value);
        }
        if let Some(owner) = &owner {
            builder = builder.owner(owner);
        }
        if let Some(fencing) = fencing {
            builder = builder.fencing_tokens(fencing);
        }
        if deletes { builder.delete_on_release(true) } else { builder }
    };
    let key = partition.as_deref().unwrap_or("key");
    let in_name = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let is_arn = table.starts_with("arn:") && table.len() <= 1_024;
    let named = (3..=255).contains(&table.len()) && table.chars().all(in_name)
        || is_arn && table.chars().all(|c| in_name(c) || c == ':' || c == '/');
    let is_name = |name: &str| (1..=255).contains(&name.len()) && !RESERVED_ATTRIBUTES.contains(&name);
    let keyed = is_name(key) && sort.as_deref().is_none_or(|sort| is_name(sort) && sort != key);
    let filled = sort_value.as_deref().is_none_or(|value| sort.is_some() && is_plain(value, 1_024));
    let schema = named && keyed && filled;
    let refusal = builder().table().err();
    assert_eq!(refusal.is_none(), schema, "{refusal:?}");
    refusal.iter().for_each(refused);
    let owned = owner.as_deref().is_none_or(|owner| is_plain(owner, 1_024));
    let can_fence = !deletes || matches!(fencing, None | Some(FencingTokens::Disabled));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _inside = runtime.enter();
    // With valid settings, the builder goes on to read its table, and stays pending because it gets no response here.
    match builder().build().now_or_never() {
        Some(result) => {
            assert!(!(schema && owned && can_fence), "{result:?}");
            refused(&result.unwrap_err());
        }
        None => assert!(schema && owned && can_fence, "not refused"),
    }
}

/// Checks that an elector refuses exactly the keys, data and durations that its documentation excludes.
fn elector(text: &str) {
    thread_local! {
        static CLIENT: (tokio::runtime::Runtime, LockClient) = {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let engine = crate::Embedded::in_memory().unwrap();
            let locks = runtime.block_on(LockClient::embedded(&engine, "locks").simulated(1).build()).unwrap();
            (runtime, locks)
        };
    }
    let key = words(text, "key").unwrap_or("job".into());
    let (key_sort, advertised) = (words(text, "keysort"), count(text, "advertise"));
    let (delay, max_term, watchdog) = (duration(text, "delay"), duration(text, "term"), duration(text, "watchdog"));
    CLIENT.with(|(runtime, locks)| {
        let _inside = runtime.enter();
        let mut builder = match &key_sort {
            Some(sort) => Elector::builder(locks, (&*key, &**sort)),
            None => Elector::builder(locks, &*key),
        };
        builder = builder.advertise(vec![b'x'; advertised]).campaign_delay(delay.unwrap_or_default());
        if let Some(max_term) = max_term {
            builder = builder.max_term(max_term);
        }
        if let Some(timeout) = watchdog {
            builder = builder.watchdog_timeout(timeout);
        }
        // DynamoDB allows keys of 2,048 bytes, of which the suffix `#fence` of a fence record takes 6.
        let keyed = is_plain(&key, 2_042) && !key.ends_with("#fence") && key_sort.is_none();
        let bounded = advertised <= 4_096
            && delay.is_none_or(|delay| delay <= Duration::from_secs(3_600))
            && max_term.is_none_or(|max_term| max_term >= Duration::from_secs(10))
            && watchdog.is_none_or(|timeout| timeout >= Duration::from_secs(2));
        let refusal = builder.build().err();
        assert_eq!(refusal.is_none(), keyed && bounded, "{refusal:?}");
        refusal.iter().for_each(refused);
        // Data of a lock must fit into an item of DynamoDB. Attributes must not have a name that is already used.
        let (size, name) = (count(text, "data"), words(text, "attribute").unwrap_or("team".into()));
        let attribute = (name.clone(), aws_sdk_dynamodb::types::AttributeValue::Bool(true));
        let content = locks.context().store.check_content(&DataChange::Set(vec![0; size]), &[attribute], &[]);
        let is_name = (1..=255).contains(&name.len()) && name != "key" && !RESERVED_ATTRIBUTES.contains(&&*name);
        assert_eq!(content.is_ok(), size < 400 * 1_024 && is_name, "{content:?}");
        content.err().iter().for_each(refused);
    });
}

const NANOS: u128 = 1_000_000_000;

/// The settings of a builder, with the defaults that follow from them.
struct Asked {
    lease: u128,
    heartbeat: u128,
    validity: Bounds,
    operation: u128,
    attempt: u128,
    poll: u128,
    drift: f64,
}

/// The lower and the upper bound of a duration that was rounded as a floating-point number.
#[derive(Debug, Clone, Copy)]
struct Bounds(u128, u128);

impl Bounds {
    fn has(self, duration: Duration) -> bool {
        (self.0..=self.1).contains(&duration.as_nanos())
    }

    fn plus(self, nanos: u128) -> Self {
        Self(self.0 + nanos, self.1 + nanos)
    }
}

/// The bounds of `nanos` if it is the result of one `f64` multiplication. The relative error is at most 2^-50, which is
/// 28 ns in a year.
fn rounded(nanos: u128) -> Bounds {
    let error = (nanos >> 50) + 1;
    Bounds(nanos.saturating_sub(error), nanos + error)
}

/// The guard time, `g = max(250 ms, 2 % of L)`.
fn guard(lease: u128) -> Bounds {
    let Bounds(low, high) = rounded(lease / 50);
    Bounds(low.max(NANOS / 4), high.max(NANOS / 4))
}

/// The time within which a leader must stop, `L (1 - rho) / (1 + rho)`. The drift `rho` is calculated in units of
/// 2^-60, which is exact for every realistic drift.
fn safe(lease: u128, drift: f64) -> Bounds {
    const ONE: u128 = 1 << 60;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "at least 0, below 2^59")]
    let rho = (drift * ONE as f64) as u128;
    rounded(lease * (ONE - rho) / (ONE + rho))
}

impl Asked {
    fn of(text: &str) -> Self {
        let nanos = |name: &str| duration(text, name).map(|duration| duration.as_nanos());
        let lease = nanos("lease").unwrap_or(10 * NANOS);
        let heartbeat = nanos("heartbeat").unwrap_or(lease / 4);
        let operation = nanos("operation").unwrap_or((lease / 5).min(heartbeat.clamp(NANOS / 2, 5 * NANOS)));
        Self {
            lease,
            heartbeat,
            validity: nanos("validity")
                .map_or(rounded(lease / 5 * 4 + lease % 5 * 4 / 5), |nanos| Bounds(nanos, nanos)),
            operation,
            attempt: nanos("attempt").unwrap_or(operation / 2),
            poll: nanos("poll").unwrap_or((lease / 10).clamp(NANOS / 10, NANOS)),
            drift: value(text, "drift").and_then(|drift| drift.parse().ok()).unwrap_or(0.01),
        }
    }

    fn build(&self, text: &str) -> Result<Timing, TimingError> {
        let mut builder = Timing::builder();
        for (name, set) in [
            ("lease", crate::timing::TimingBuilder::lease as fn(_, _) -> _),
            ("heartbeat", crate::timing::TimingBuilder::heartbeat),
            ("validity", crate::timing::TimingBuilder::validity),
            ("operation", crate::timing::TimingBuilder::operation_timeout),
            ("attempt", crate::timing::TimingBuilder::attempt_timeout),
            ("poll", crate::timing::TimingBuilder::poll),
        ] {
            if let Some(duration) = duration(text, name) {
                builder = set(builder, duration);
            }
        }
        builder.max_drift(self.drift).build()
    }

    /// Whether all inequalities hold; `None` if that depends on how a number is rounded.
    fn is_sound(&self) -> Option<bool> {
        let millisecond = NANOS / 1_000;
        let shortest = [self.heartbeat, self.attempt, self.poll].into_iter().min()?;
        let exact = (NANOS..=366 * 86_400 * NANOS).contains(&self.lease)
            && self.lease.is_multiple_of(millisecond)
            && self.drift >= 0.0
            && self.drift < 0.5
            && shortest >= millisecond
            && self.heartbeat < self.lease
            && self.attempt * 2 <= self.operation
            && self.poll <= self.lease;
        if !exact {
            return Some(false);
        }
        let (needed, guard) = (self.heartbeat + 2 * self.operation, guard(self.lease));
        let allowed = safe(self.lease, self.drift);
        let may = self.validity.1 >= needed.max(millisecond) && self.validity.0 + guard.0 <= allowed.1;
        let must = self.validity.0 >= needed.max(millisecond) && self.validity.1 + guard.1 <= allowed.0;
        if may == must { Some(may) } else { None }
    }
}

/// Checks that the builder accepts only timings that satisfy every inequality of the protocol, and that its error names
/// a violated inequality with the right numbers.
fn timing(text: &str) {
    let asked = Asked::of(text);
    let built = asked.build(text);
    let sound = asked.is_sound();
    assert!(sound.is_none_or(|sound| sound == built.is_ok()), "sound: {sound:?}, {built:?}");
    match built {
        Ok(timing) => holds(&asked, timing),
        Err(error) => broken(&asked, &error),
    }
}

fn holds(asked: &Asked, timing: Timing) {
    let nanos =
        [timing.lease(), timing.heartbeat(), timing.operation_timeout(), timing.attempt_timeout(), timing.poll()];
    let expected = [asked.lease, asked.heartbeat, asked.operation, asked.attempt, asked.poll];
    assert_eq!(nanos.map(|duration| duration.as_nanos()), expected, "as requested");
    assert!(asked.validity.has(timing.validity()) && timing.max_drift() == asked.drift, "{timing:?}");
    let guarded = guard(asked.lease);
    assert!(guarded.has(timing.guard()), "{timing:?}");
    let (hard, safe) = (timing.hard_limit(), safe(asked.lease, asked.drift));
    assert!(Bounds(safe.0.saturating_sub(guarded.1), safe.1 - guarded.0).has(hard), "{hard:?} of {timing:?}");
    // Work may drain for at least as long as the lease is valid. Each of the three roundings may cost a nanosecond.
    assert!(timing.validity() <= hard + Duration::from_nanos(3), "{hard:?} of {timing:?}");
    let rest = timing.validity().as_nanos() - asked.heartbeat - asked.operation;
    assert_eq!(timing.max_safe_time().as_nanos(), rest, "V - H - A");
    assert_eq!(timing.to_builder().build(), Ok(timing), "valid settings stay valid");
    assert_eq!(timing.with_lease(timing.lease()), Ok(timing), "the same lease changes nothing");
}

/// Checks that `error` contains both sides of an inequality, and that these values violate the inequality.
fn broken(asked: &Asked, error: &TimingError) {
    let message = error.to_string();
    assert!(message.len() > 20 && message.len() < 400 && !message.contains('\n'), "{message}");
    let millisecond = Duration::from_millis(1);
    let is = |duration: Duration, nanos: u128| duration.as_nanos() == nanos;
    let named = match *error {
        TimingError::Lease { lease, min, max } => {
            is(lease, asked.lease) && (lease < min || lease > max || !lease.subsec_nanos().is_multiple_of(1_000_000))
        }
        TimingError::Zero { name, value } => {
            let of_this_name = match name {
                "heartbeat" => is(value, asked.heartbeat),
                "validity" => asked.validity.has(value),
                "attempt timeout" => is(value, asked.attempt),
                "poll" => is(value, asked.poll),
                _ => false,
            };
            of_this_name && value < millisecond
        }
        TimingError::Drift { max_drift } => {
            max_drift.to_bits() == asked.drift.to_bits() && !(0.0..0.5).contains(&max_drift)
        }
        TimingError::HeartbeatTooLong { heartbeat, lease } => {
            is(heartbeat, asked.heartbeat) && is(lease, asked.lease) && heartbeat >= lease
        }
        TimingError::AttemptTooLong { attempt_timeout, operation_timeout } => {
            is(attempt_timeout, asked.attempt)
                && is(operation_timeout, asked.operation)
                && 2 * asked.attempt > asked.operation
        }
        TimingError::ValidityTooShort { validity, needed } => {
            let sum = asked.heartbeat + 2 * asked.operation;
            asked.validity.has(validity) && is(needed, sum.min(Duration::MAX.as_nanos())) && validity < needed
        }
        TimingError::ValidityTooLong { ends, allowed, lease, max_drift } => {
            let (guard, most) = (guard(asked.lease), Duration::MAX.as_nanos());
            let sum = Bounds(asked.validity.plus(guard.0).0.min(most), asked.validity.plus(guard.1).1.min(most));
            let sides = sum.has(ends) && safe(asked.lease, asked.drift).has(allowed);
            sides && is(lease, asked.lease) && max_drift == asked.drift && ends > allowed
        }
        TimingError::PollTooLong { poll, lease } => is(poll, asked.poll) && is(lease, asked.lease) && poll > lease,
    };
    assert!(named, "{error:?}: {message}");
}

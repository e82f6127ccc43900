//! Fuzz targets for the texts of durations and for records. [`item`] describes how a record is written as text.

mod errors;

use std::time::Duration;

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;

use super::admin::{record_repair, retired_attributes};
use super::format::attribute::{self, Item};
use super::format::expression::Expression;
use super::format::fields::{RecordFields, TokenChange};
use super::format::key::Key;
use super::format::lease_format::{LeaseFormat, parse};
use super::format::record::{self, LockRecord, StoredItem};
use super::format::schema::Schema;
use super::format::stamp::stamp;
use crate::fuzz::fuzz;
use crate::protocol::{Plan, Version, Write, WriteKind, Writer};
use crate::timing::{MAX_LEASE, MIN_LEASE};

#[test]
fn durations() {
    const FRAGMENTS: [&str; 20] = [
        "",
        "0",
        "1",
        "9",
        "10",
        ".",
        "+",
        "-",
        " ",
        "h",
        "m",
        "s",
        "ms",
        "us",
        "ns",
        "\u{b5}s",
        "\u{3bc}s",
        "d",
        "9223372036854775807",
        "00000000",
    ];
    fuzz("tests/data/corpus/durations", &FRAGMENTS, duration);
}

#[test]
fn records() {
    const FRAGMENTS: [&str; 24] = [
        "",
        "\n",
        " ",
        "0",
        "1",
        "-",
        ".",
        ":",
        "e",
        "s",
        " S ",
        " N ",
        " B ",
        " BOOL ",
        " NULL ",
        "1:",
        "2:",
        "isReleased S 1\n",
        "data B 00ff\n",
        "fencingToken N 7\n",
        "heartbeatMillis N 2500\n",
        "stampedVersion S 1:v1\n",
        "recordVersionNumber S v1\n",
        "team S blue\n",
    ];
    fuzz("tests/data/corpus/records", &FRAGMENTS, record);
}

/// Checks that a text which is accepted as a duration gets the right value, and that this value can be written and read
/// again in both formats.
fn duration(text: &str) {
    let Some((duration, format)) = parse(text) else { return };

    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    assert_eq!(format == LeaseFormat::Milliseconds, digits, "{text:?}");
    let expected = if digits { text.parse::<f64>().unwrap() / 1_000.0 } else { seconds(text) };
    let error = (duration.as_secs_f64() - expected).abs();
    assert!(error <= 1e-7 + expected * 1e-12, "{text:?} is {duration:?}");

    assert_eq!(parse(&format.format(duration)), Some((duration, format)), "{text:?}");
    if duration.as_nanos() <= u128::from(i64::MAX.unsigned_abs()) {
        assert_eq!(
            parse(&LeaseFormat::GoDuration.format(duration)),
            Some((duration, LeaseFormat::GoDuration)),
            "{text:?}"
        );
    }

    let millis = Duration::from_millis(u64::try_from(duration.as_millis()).unwrap());
    let java = LeaseFormat::Milliseconds.format(duration);
    assert_eq!(parse(&java), Some((millis, LeaseFormat::Milliseconds)), "{text:?}");
}

/// The seconds in a text that Go accepts, calculated independently of the parser.
fn seconds(text: &str) -> f64 {
    let number = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim_start_matches('+');
    let mut sum = 0.0;

    while !rest.is_empty() {
        let (value, after) = rest.split_at(rest.find(|c| !number(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(number).unwrap_or(after.len()));
        let scale = match unit {
            "h" => 3_600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "ns" => 1e-9,
            "" => 0.0,
            _ => 1e-6,
        };
        sum += value.parse::<f64>().unwrap() * scale;
        rest = after;
    }
    sum
}

/// Parses an item from lines of the form `name kind value`. The kinds are S, N, B (in hexadecimal), BOOL and NULL.
/// Other lines are ignored.
fn item(text: &str) -> Item {
    text.lines().filter_map(attribute_of).collect()
}

fn attribute_of(line: &str) -> Option<(String, AttributeValue)> {
    let (name, rest) = line.split_once(' ')?;
    let (kind, value) = rest.split_once(' ').unwrap_or((rest, ""));
    let value = match kind {
        "S" => AttributeValue::S(value.to_owned()),
        "N" => AttributeValue::N(value.to_owned()),
        "B" => {
            let digits = value.as_bytes().chunks(2).map(|pair| str::from_utf8(pair).ok());
            let bytes = digits.map(|pair| u8::from_str_radix(pair?, 16).ok()).collect::<Option<Vec<u8>>>()?;
            AttributeValue::B(Blob::new(bytes))
        }
        "BOOL" => AttributeValue::Bool(value == "true"),
        "NULL" => AttributeValue::Null(true),
        _ => return None,
    };
    Some((name.to_owned(), value))
}

fn stored(item: &Item) -> StoredItem {
    let schema = Schema::new("locks".into(), "key".into(), None, None).unwrap();
    StoredItem::from_item(Some(item), &Key::new("job"), &schema)
}

/// Decodes an item that must be a valid lock record. Otherwise panics with the message `why`.
fn decoded(item: &Item, why: &str) -> LockRecord {
    match stored(item) {
        StoredItem::Record(record) => *record,
        other => panic!("{why}: {other:?} of {item:?}"),
    }
}

fn record(text: &str) {
    let item = item(text);
    match stored(&item) {
        StoredItem::Absent => panic!("{item:?} is not absent"),
        StoredItem::Malformed(_) => check_repair(&item),
        StoredItem::Record(record) => {
            check_decoded(&item, &record);
            check_term(&item, &record);
            check_operator_writes(&item, &record);
        }
    }
}

/// Checks that the decoded record has the values of the item, within the limits of the protocol.
fn check_decoded(item: &Item, record: &LockRecord) {
    assert!(!record.version().is_empty() && !record.owner().is_empty(), "{record:?}");
    assert_eq!(item[attribute::VERSION], AttributeValue::S(record.version().into()));
    assert_eq!(item[attribute::OWNER], AttributeValue::S(record.owner().into()));
    assert!((MIN_LEASE..=MAX_LEASE).contains(&record.lease()), "{record:?}");
    assert!(record.lease() >= record::lease(item).unwrap().0, "a lease is never lowered: {record:?}");
    assert_eq!(record.is_released(), item.contains_key(attribute::RELEASED));
    assert_eq!(record.data(), item.get(attribute::DATA).map(|data| data.as_b().unwrap().as_ref()));

    let ours = item.get(attribute::STAMP) == Some(&AttributeValue::S(stamp(&record.observed().version)));
    assert_eq!(record.writer() == Writer::Ours, ours, "{record:?}");
    assert!(ours || record.fencing_token().is_none() && record.heartbeat().is_none(), "not trusted: {record:?}");
    assert!(record.observed().fencing_token.is_none_or(|stored| stored <= 1 << 62), "{record:?}");

    let own = |name: &String| name == "key" || attribute::ALL.contains(&name.as_str());
    let additional = item.iter().filter(|(name, _)| !own(name) && !name.is_empty() && name.len() <= 255);
    assert_eq!(record.attributes().iter().collect::<Vec<_>>().len(), additional.clone().count());
    assert!(additional.into_iter().all(|(name, value)| record.attributes().get(name) == Some(value)));
}

/// Applies an update to an item, as DynamoDB does.
fn apply(item: &Item, expression: &Expression) -> Item {
    let mut item = item.clone();
    let update = expression.update.strip_prefix("SET ").unwrap();
    let (set, remove) = update.split_once(" REMOVE ").unwrap_or((update, ""));
    for assignment in set.split(", ") {
        let (name, value) = assignment.split_once(" = ").unwrap();
        item.insert(expression.attribute_names[name].clone(), expression.values[value].clone());
    }
    for name in remove.split(", ").filter(|name| !name.is_empty()) {
        item.remove(&expression.attribute_names[name]);
    }
    item
}

/// Applies a claim, a renewal and a release to the item. Checks after each write that the record has the written
/// values, and has kept all other values.
fn check_term(item: &Item, record: &LockRecord) {
    let interval = Some(Duration::from_millis(2_500));
    let found = record.observed().fencing_token;
    // An unreadable fencing token is never kept, because it would make a record with our stamp malformed.
    let kept = if found.is_some() { TokenChange::Keep } else { TokenChange::Forget };

    for (heartbeat, change) in
        [(interval, TokenChange::Set), (None, TokenChange::Set), (interval, kept), (None, TokenChange::Forget)]
    {
        let fencing_token = found.unwrap_or(0) + 1;
        let fields =
            RecordFields { lease_format: record.lease_format(), token_change: change, ..RecordFields::plain() };
        let mut item = item.clone();
        for (kind, version) in [
            (WriteKind::Claim { fencing_token }, "claim"),
            (WriteKind::Renew, "renewal"),
            (WriteKind::Release, "release"),
        ] {
            let version = Version::new(version);
            let accepted_versions = [record.observed().version, version.clone()].into_iter().collect();
            let lease = Duration::from_millis(u64::try_from(record.lease().as_millis()).unwrap());
            let plan =
                Plan { heartbeat, ending: heartbeat.filter(|_| kind == WriteKind::Renew), poll_interval: heartbeat };
            let unless_asked = kind == WriteKind::Renew;
            let write = Write {
                kind,
                version: version.clone(),
                accepted_versions,
                or_absent: false,
                withdrawn_fencing_token: None,
                unless_asked,
                pauses: 0,
                lease,
                plan,
            };
            item = apply(&item, &Expression::of(&write, &fields, "key"));

            let now = decoded(&item, "a written record is readable");
            check_decoded(&item, &now);
            assert_eq!((now.writer(), &now.observed().version, now.owner()), (Writer::Ours, &version, "me"));
            assert_eq!((now.lease(), now.lease_format()), (lease, record.lease_format()));
            let expected = match change {
                TokenChange::Set => Some(fencing_token),
                TokenChange::Keep => found,
                TokenChange::Forget => None,
            };
            assert_eq!((now.fencing_token(), now.heartbeat()), (expected, heartbeat));
            let announced = heartbeat.filter(|_| !matches!(kind, WriteKind::Claim { .. }));
            assert_eq!(now.ending(), announced, "an announced release ends with the next claim");
            assert_eq!(now.is_released(), version.as_str() == "release");
            assert_eq!((now.data(), now.attributes()), (record.data(), record.attributes()));
        }
    }
}

/// Checks that a forced release changes only whether the lock is held, and that neither a forced release nor a
/// retirement makes the attributes of a third-party record trusted.
fn check_operator_writes(item: &Item, record: &LockRecord) {
    if record.writer() == Writer::Newer {
        // The client never sends these writes for a record of a newer format.
        return;
    }

    let (release, retire) = (Version::new("release"), Version::new("retire"));
    let new_version = (record.writer() == Writer::ThirdParty).then_some(&release);
    let item = apply(item, &Expression::force_release(&record.observed().version, new_version));
    let released = decoded(&item, "a released record is readable");
    check_decoded(&item, &released);
    assert!(released.is_released(), "{released:?}");
    assert_eq!(released.writer(), record.writer());
    assert_eq!((released.lease(), released.owner(), released.data()), (record.lease(), record.owner(), record.data()));
    assert_eq!(
        (released.attributes(), released.observed().fencing_token),
        (record.attributes(), record.observed().fencing_token)
    );

    let item = apply(
        &item,
        &Expression::retire(&released.observed().version, released.writer(), &retire, &retired_attributes(&released)),
    );
    let retired = decoded(&item, "a retired record is readable");
    check_decoded(&item, &retired);
    assert!(retired.is_released(), "{retired:?}");
    assert!(retired.attributes().is_empty(), "{:?}", retired.attributes());
    assert_eq!(retired.data(), None);
    assert_eq!(
        retired.observed().fencing_token,
        record.observed().fencing_token,
        "the lower bound of the next token stays"
    );
    assert_eq!(retired.writer(), record.writer(), "the token is trusted only if it was before");
}

/// Checks that a repair turns a malformed item into a valid lock record.
fn check_repair(item: &Item) {
    for floor in [0, 7] {
        let repair = record_repair(item, "10s".into(), floor);
        let repaired = apply(item, &Expression::repair(&repair, &Version::new("repaired"), "key"));
        let now = decoded(&repaired, "a repaired record is readable");
        check_decoded(&repaired, &now);
        assert!(now.is_released(), "{now:?}");
        assert_eq!(now.writer(), Writer::Ours);
        assert!(now.fencing_token().unwrap_or(0) >= floor);
    }
}

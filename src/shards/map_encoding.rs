//! Encodes a group's map as JSON, and defines the limits that keep it small. `docs/internals/wire.md` has the format.

use std::fmt::Write;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::plan::{
    CrashHistory, DesiredState, FailureHistory, GroupMap, MemberEntry, MemberState, SLOTS, ShardEntry, ShardSet, Slot,
    SlotTerm,
};
use crate::lock::json_format;
use crate::protocol::MAX_FENCING_TOKEN;
use crate::store::{Content, Key, TextKind};

/// The most shards in a group.
pub const MAX_SHARDS: usize = 10_000;
/// The most members in a group.
pub const MAX_MEMBERS: usize = SLOTS as usize;
/// The maximum size of an encoded map, not counting its history of failures, crashes and pauses. It limits named shards to
/// about 2,200 names of 20 bytes.
pub const MAX_MAP_BYTES: usize = 65_536;
pub(super) const MAX_WEIGHT: u32 = 1_000;

/// The size of the longest member entry: `[127,TOKEN,JOINED,1000,10000,"leaving"],` with two numbers of 19 digits.
const MAX_ENTRY_BYTES: usize = 67;
/// The fixed overhead of the JSON: field names, brackets and the revision.
const MAX_FRAME_BYTES: usize = 100;
/// An owner's slot is encoded as two letters, in base 26. The largest value, `zz`, means that the shard has no owner.
const NO_OWNER: u16 = 26 * 26 - 1;

/// A member's slot, fencing token, joining revision, weight, shard limit and state.
type MemberJson = (Slot, u64, u64, u32, Option<u32>, String);

#[derive(Serialize, Deserialize)]
struct MapJson {
    format: u64,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<Vec<Arc<str>>>,
    members: Vec<MemberJson>,
    owners: String,
    /// A stored map may lack `crashes` and `history`.
    #[serde(skip_serializing_if = "Option::is_none")]
    crashes: Option<(u32, u64, u64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    /// A stored map may lack this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    saves: bool,
    /// The revisions of the last pause and of the last resume. A stored map may lack them.
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<(u64, u64)>,
}

impl Content for GroupMap {
    const KIND: TextKind = TextKind::Shards;
    const FORMAT: u64 = 1;
    const ADVICE: &str = "Stop the members, then repair the group";

    fn format_of(text: &str) -> Result<u64, String> {
        json_format(text)
    }

    fn decode(text: &str) -> Result<Self, String> {
        decode(text)
    }

    fn encode(&self, _: &Key) -> Result<String, String> {
        Ok(encode(self))
    }

    fn set_size(&mut self, bytes: usize) {
        self.bytes = bytes;
    }
}

/// The worst-case size of a map with these names: the group is full, and no two consecutive shards have the same owner.
pub(super) fn largest_size(names: &[Arc<str>]) -> usize {
    // Each name adds two quotes, a comma and two letters for its owner. Of the characters that names may contain, JSON
    // escapes only quotes and backslashes.
    let size = |name: &Arc<str>| name.len() + name.matches(['"', '\\']).count() + 5;
    MAX_FRAME_BYTES + MAX_MEMBERS * MAX_ENTRY_BYTES + names.iter().map(size).sum::<usize>()
}

fn encode(map: &GroupMap) -> String {
    let entry = |&MemberEntry { term, joined, weight, max, state }: &MemberEntry| {
        (term.slot, term.token, joined, weight, max, state.as_str().to_owned())
    };

    let has_history = map.shards.iter().any(|shard| shard.history != FailureHistory::default());
    let history = if has_history { Some(encode_runs(map.shards.iter().map(history_letters))) } else { None };
    let text = MapJson {
        format: GroupMap::FORMAT,
        revision: map.revision,
        count: map.set.count(),
        names: if let ShardSet::Named(names) = &map.set { Some(names.clone()) } else { None },
        members: map.members.iter().map(entry).collect(),
        owners: encode_runs(map.shards.iter().map(owner_letters)),
        crashes: map.crashes.map(|it| (it.generations, it.previous, it.current, it.latest)),
        history,
        saves: map.saves,
        paused: if map.last_pause > 0 { Some((map.last_pause, map.last_resume)) } else { None },
    };
    serde_json::to_string(&text).expect("it has only numbers, texts and lists")
}

fn letter(digit: u8, is_capital: bool) -> u8 {
    digit + if is_capital { b'A' } else { b'a' }
}

fn digit(letter: u8) -> Option<u8> {
    if letter.is_ascii_alphabetic() { Some(letter.to_ascii_lowercase() - b'a') } else { None }
}

fn owner_letters(shard: &ShardEntry) -> [u8; 2] {
    let [first, second] = shard.owner.map_or([25, 25], |slot| [slot / 26, slot % 26]);
    [letter(first, shard.desired == DesiredState::Paused), letter(second, shard.desired == DesiredState::Removed)]
}

fn history_letters(&ShardEntry { history, .. }: &ShardEntry) -> [u8; 2] {
    [letter(history.moves, history.fails), letter(history.strikes, history.is_on_trial)]
}

/// Run-length encodes one pair of letters per shard. For example, `aa aa aa ab` becomes `aa3ab`.
fn encode_runs(letters: impl Iterator<Item = [u8; 2]>) -> String {
    let mut text = String::new();
    for equal in letters.collect::<Vec<_>>().chunk_by(PartialEq::eq) {
        text.extend(equal[0].map(char::from));
        if equal.len() > 1 {
            let _ = write!(text, "{}", equal.len());
        }
    }
    text
}

/// Parses a map, and validates everything that the state machines in `plan` rely on.
fn decode(content: &str) -> Result<GroupMap, String> {
    let MapJson { revision, count, names, members, owners, crashes, history, saves, paused, .. } =
        serde_json::from_str(content).map_err(|error| error.to_string())?;
    let (shard_count, set) = match (count, names) {
        (Some(count), None) => (count, ShardSet::Numbered(count)),
        (None, Some(names)) if names.is_sorted_by(|one, next| one < next) => (names.len(), ShardSet::Named(names)),
        _ => return Err("it has neither just a count, nor just names in ascending order".into()),
    };

    let members: Option<Vec<MemberEntry>> = members.into_iter().map(decode_entry).collect();
    let members = match members {
        Some(members) if members.is_sorted_by(|one, next| one.term.slot < next.term.slot) => members,
        _ => return Err("a member is invalid, or out of order".into()),
    };
    let mut shards = match decode_runs(&owners, decode_owner) {
        Some(shards) if shards.len() == shard_count => shards,
        _ => return Err("its owners do not match its shards".into()),
    };

    // A malformed failure history is ignored, because the group can work without it.
    let histories = history.and_then(|text| decode_runs(&text, decode_history)).unwrap_or_default();
    if histories.len() == shard_count {
        for (shard, history) in shards.iter_mut().zip(histories) {
            shard.history = history;
        }
    }
    let crashes =
        crashes.map(|(generations, previous, current, latest)| CrashHistory { generations, previous, current, latest });
    let (last_pause, last_resume) = paused.unwrap_or_default();

    let map =
        GroupMap { revision, set, shards, members, crashes, saves, last_pause, last_resume, bytes: content.len() };
    let mut owners = map.shards.chunk_by(PartialEq::eq).filter_map(|equal| equal[0].owner);
    if owners.any(|slot| map.member_index(slot).is_none()) {
        return Err("an owner is not a member".into());
    }
    if !(1..=MAX_FENCING_TOKEN).contains(&revision) {
        return Err("its revision is out of range".into());
    }
    Ok(map)
}

fn decode_entry((slot, token, joined, weight, max, state): MemberJson) -> Option<MemberEntry> {
    let states = [MemberState::New, MemberState::Active, MemberState::Drained, MemberState::Leaving];
    let state = states.into_iter().find(|known| known.as_str() == state)?;
    let is_valid = slot < SLOTS && token <= MAX_FENCING_TOKEN && (1..=MAX_WEIGHT).contains(&weight);
    if !is_valid {
        return None;
    }
    Some(MemberEntry { term: SlotTerm { slot, token }, joined, weight, max, state })
}

fn decode_owner(first: u8, second: u8) -> Option<ShardEntry> {
    let owner = match u16::from(digit(first)?) * 26 + u16::from(digit(second)?) {
        NO_OWNER => None,
        slot => Some(Slot::try_from(slot).ok()?),
    };
    let desired = match (first.is_ascii_uppercase(), second.is_ascii_uppercase()) {
        (false, false) => DesiredState::Run,
        (true, false) => DesiredState::Paused,
        (false, true) => DesiredState::Removed,
        (true, true) => return None,
    };
    Some(ShardEntry { owner, desired, history: FailureHistory::default() })
}

fn decode_history(first: u8, second: u8) -> Option<FailureHistory> {
    Some(FailureHistory {
        fails: first.is_ascii_uppercase(),
        moves: digit(first)?.min(FailureHistory::MAX_MOVES),
        strikes: digit(second)?,
        is_on_trial: second.is_ascii_uppercase(),
    })
}

/// The inverse of [`encode_runs`]. `decode` must reject bytes that are not ASCII, or slicing the text could panic.
fn decode_runs<T: Clone>(mut text: &str, decode: fn(u8, u8) -> Option<T>) -> Option<Vec<T>> {
    let mut values = Vec::new();
    while let [first, second, ..] = *text.as_bytes() {
        let value = decode(first, second)?;
        let rest = text[2..].trim_start_matches(|c: char| c.is_ascii_digit());
        let digits = &text[2..text.len() - rest.len()];
        let length: usize = if digits.is_empty() { 1 } else { digits.parse().ok()? };

        let total = length.checked_add(values.len())?;
        if total > MAX_SHARDS {
            return None;
        }
        values.resize(total, value);
        text = rest;
    }
    if text.is_empty() { Some(values) } else { None }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn worst_case_map(set: ShardSet) -> GroupMap {
        let entry = |slot| MemberEntry {
            term: SlotTerm { slot, token: MAX_FENCING_TOKEN },
            joined: MAX_FENCING_TOKEN,
            weight: MAX_WEIGHT,
            max: Some(10_000),
            state: MemberState::Leaving,
        };
        let mut map = GroupMap {
            revision: MAX_FENCING_TOKEN,
            saves: true,
            members: (0..SLOTS).map(entry).collect(),
            ..GroupMap::new(set)
        };
        for (shard, slot) in map.shards.iter_mut().zip((0..SLOTS).cycle()) {
            shard.owner = Some(slot);
        }
        map
    }

    #[test]
    fn worst_case_maps_stay_within_size_limits() {
        assert!(encode(&worst_case_map(ShardSet::Numbered(MAX_SHARDS))).len() <= 28 * 1_024);

        let names: Vec<Arc<str>> = (1_000..3_000).map(|number| format!("\"tënant\\{number}").into()).collect();
        let size = encode(&worst_case_map(ShardSet::Named(names.clone()))).len();
        assert!((size..size + 200).contains(&largest_size(&names)), "{size}, {}", largest_size(&names));
    }

    fn history() -> impl Strategy<Value = FailureHistory> {
        (any::<bool>(), 0..=FailureHistory::MAX_MOVES, 0..=FailureHistory::POISON, any::<bool>())
            .prop_map(|(fails, moves, strikes, is_on_trial)| FailureHistory { fails, moves, strikes, is_on_trial })
    }

    /// Generates a run of equal shards, so that the run-length encoding is exercised.
    fn equal_shards() -> impl Strategy<Value = Vec<ShardEntry>> {
        let states = [DesiredState::Run, DesiredState::Paused, DesiredState::Removed];
        (prop::option::of(0..SLOTS), 0..3_usize, history(), 1..12_usize).prop_map(
            move |(owner, state, history, length)| vec![ShardEntry { owner, desired: states[state], history }; length],
        )
    }

    proptest! {
        #[test]
        fn map_survives_a_round_trip(runs in prop::collection::vec(equal_shards(), 0..30)) {
            let shards = runs.concat();
            let set = ShardSet::Numbered(shards.len());
            let crashes = Some(CrashHistory { generations: 1, previous: 2, current: 3, latest: 4 });
            let map = GroupMap { shards, crashes, last_pause: 5, last_resume: 6, ..worst_case_map(set) };

            let decoded = decode(&encode(&map)).unwrap();
            prop_assert_eq!(GroupMap { bytes: 0, ..decoded }, map);
        }

        #[test]
        fn arbitrary_owners_are_refused_or_bounded(text in "([abzAZé-]{1,2}[0-9]{0,21}){0,4}") {
            prop_assert!(decode_runs(&text, decode_owner).is_none_or(|shards| shards.len() <= MAX_SHARDS));
        }
    }
}

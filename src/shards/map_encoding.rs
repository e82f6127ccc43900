//! The text of a map, and the limits that keep it small. `docs/internals/wire.md` describes it.

use std::fmt::Write;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::plan::{
    CrashHistory, DesiredState, FailureHistory, GroupMap, MemberEntry, MemberState, SLOTS, ShardEntry, ShardSet, Slot,
    SlotTerm,
};
use crate::lock::json_format;
use crate::protocol::MAX_TOKEN;
use crate::store::{Content, Key, TextKind};

/// The most shards in a group.
pub const MAX_SHARDS: usize = 10_000;
/// The most members in a group.
pub const MAX_MEMBERS: usize = SLOTS as usize;
/// The size that a map never exceeds, apart from its notes of failures and crashes. It limits named shards to about 2,200 names of 20 bytes.
pub const MAX_MAP_BYTES: usize = 65_536;
pub(super) const MAX_WEIGHT: u32 = 1_000;

/// `[127,TOKEN,JOINED,1000,10000,"leaving"],` with two numbers of 19 digits.
const MAX_ENTRY_BYTES: usize = 67;
/// Field names, brackets and the revision.
const MAX_FRAME_BYTES: usize = 100;
/// The two letters of an owner are a number to the base 26. This one is `zz`.
const NO_OWNER: u16 = 26 * 26 - 1;

/// Slot, token, joining revision, weight, maximum and state.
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
    /// 894a76c ignores these two, and drops them when it writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    crashes: Option<(u32, u64, u64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    /// c69a586 does the same with this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    saves: bool,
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

/// The size of a map with these names and all members, if no two neighbours have the same owner.
pub(super) fn largest_size(names: &[Arc<str>]) -> usize {
    // Quotes, a comma and two letters. Names have no other characters that JSON escapes.
    let size = |name: &Arc<str>| name.len() + name.matches(['"', '\\']).count() + 5;
    MAX_FRAME_BYTES + MAX_MEMBERS * MAX_ENTRY_BYTES + names.iter().map(size).sum::<usize>()
}

fn encode(map: &GroupMap) -> String {
    let entry = |&MemberEntry { term, joined, weight, max, state }: &MemberEntry| {
        (term.slot, term.token, joined, weight, max, state.as_str().to_owned())
    };
    let has_history = map.shards.iter().any(|cell| cell.history != FailureHistory::default());
    let text = MapJson {
        format: GroupMap::FORMAT,
        revision: map.revision,
        count: map.set.count(),
        names: if let ShardSet::Named(names) = &map.set { Some(names.clone()) } else { None },
        members: map.members.iter().map(entry).collect(),
        owners: encode_runs(map.shards.iter().map(owner_letters)),
        crashes: map.crashes.map(|it| (it.generations, it.previous, it.current, it.latest)),
        history: has_history.then(|| encode_runs(map.shards.iter().map(history_letters))),
        saves: map.saves,
    };
    serde_json::to_string(&text).expect("it has only numbers, texts and lists")
}

fn letter(digit: u8, is_capital: bool) -> u8 {
    digit + if is_capital { b'A' } else { b'a' }
}

fn digit(letter: u8) -> Option<u8> {
    letter.is_ascii_alphabetic().then(|| letter.to_ascii_lowercase() - b'a')
}

fn owner_letters(cell: &ShardEntry) -> [u8; 2] {
    let [first, second] = cell.owner.map_or([25, 25], |slot| [slot / 26, slot % 26]);
    [letter(first, cell.desired == DesiredState::Paused), letter(second, cell.desired == DesiredState::Removed)]
}

fn history_letters(&ShardEntry { history, .. }: &ShardEntry) -> [u8; 2] {
    [letter(history.moves, history.fails), letter(history.strikes, history.is_on_trial)]
}

/// Two letters for each shard, or for as many as the number after them says.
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

/// Checks everything that the plan relies on.
fn decode(content: &str) -> Result<GroupMap, String> {
    let MapJson { revision, count, names, members, owners, crashes, history, saves, .. } =
        serde_json::from_str(content).map_err(|error| error.to_string())?;
    let (shards, set) = match (count, names) {
        (Some(count), None) => (count, ShardSet::Numbered(count)),
        (None, Some(names)) if names.is_sorted_by(|one, next| one < next) => (names.len(), ShardSet::Named(names)),
        _ => return Err("it has neither just a count, nor just names in ascending order".into()),
    };
    let entries = members.into_iter().map(decode_entry).collect::<Option<Vec<MemberEntry>>>();
    let entries = entries.filter(|entries| entries.is_sorted_by(|one, next| one.term.slot < next.term.slot));
    let entries = entries.ok_or("a member is invalid, or out of order")?;
    let cells = decode_runs(&owners, decode_owner).filter(|cells| cells.len() == shards);
    let mut cells = cells.ok_or("its owners do not match its shards")?;
    // The group can do without a history that does not fit.
    let history = history.and_then(|text| decode_runs(&text, decode_history)).filter(|all| all.len() == shards);
    cells.iter_mut().zip(history.unwrap_or_default()).for_each(|(cell, history)| cell.history = history);
    let crashes =
        crashes.map(|(generations, previous, current, latest)| CrashHistory { generations, previous, current, latest });
    let map = GroupMap { revision, set, shards: cells, members: entries, crashes, saves, bytes: content.len() };
    if map
        .shards
        .chunk_by(PartialEq::eq)
        .filter_map(|equal| equal[0].owner)
        .any(|slot| map.member_index(slot).is_none())
    {
        return Err("an owner is not a member".into());
    }
    if !(1..=MAX_TOKEN).contains(&revision) {
        return Err("its revision is out of range".into());
    }
    Ok(map)
}

fn decode_entry((slot, token, joined, weight, max, state): MemberJson) -> Option<MemberEntry> {
    let states = [MemberState::New, MemberState::Active, MemberState::Drained, MemberState::Leaving];
    let state = states.into_iter().find(|known| known.as_str() == state)?;
    let is_valid = slot < SLOTS && token <= MAX_TOKEN && (1..=MAX_WEIGHT).contains(&weight);
    is_valid.then_some(MemberEntry { term: SlotTerm { slot, token }, joined, weight, max, state })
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
    let moves = digit(first)?.min(FailureHistory::MAX_MOVES);
    let (fails, is_on_trial) = (first.is_ascii_uppercase(), second.is_ascii_uppercase());
    Some(FailureHistory { fails, moves, strikes: digit(second)?, is_on_trial })
}

/// `decode` accepts only letters of ASCII.
fn decode_runs<T: Clone>(mut text: &str, decode: fn(u8, u8) -> Option<T>) -> Option<Vec<T>> {
    let mut values = Vec::new();
    while let [first, second, ..] = *text.as_bytes() {
        let value = decode(first, second)?;
        let rest = text[2..].trim_start_matches(|c: char| c.is_ascii_digit());
        let digits = &text[2..text.len() - rest.len()];
        let length: usize = if digits.is_empty() { 1 } else { digits.parse().ok()? };
        values.resize(length.checked_add(values.len()).filter(|total| *total <= MAX_SHARDS)?, value);
        text = rest;
    }
    text.is_empty().then_some(values)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn crowded(set: ShardSet) -> GroupMap {
        let entry = |slot| MemberEntry {
            term: SlotTerm { slot, token: MAX_TOKEN },
            joined: MAX_TOKEN,
            weight: MAX_WEIGHT,
            max: Some(10_000),
            state: MemberState::Leaving,
        };
        let mut map = GroupMap {
            revision: MAX_TOKEN,
            saves: true,
            members: (0..SLOTS).map(entry).collect(),
            ..GroupMap::new(set)
        };
        map.shards.iter_mut().zip((0..SLOTS).cycle()).for_each(|(cell, slot)| cell.owner = Some(slot));
        map
    }

    #[test]
    fn most_scattered_maps_stay_within_their_sizes() {
        assert!(encode(&crowded(ShardSet::Numbered(MAX_SHARDS))).len() <= 28 * 1_024);
        let names: Vec<Arc<str>> = (1_000..3_000).map(|number| format!("\"tënant\\{number}").into()).collect();
        let size = encode(&crowded(ShardSet::Named(names.clone()))).len();
        assert!((size..size + 200).contains(&largest_size(&names)), "{size}, {}", largest_size(&names));
    }

    fn history() -> impl Strategy<Value = FailureHistory> {
        (any::<bool>(), 0..=FailureHistory::MAX_MOVES, 0..=FailureHistory::POISON, any::<bool>())
            .prop_map(|(fails, moves, strikes, is_on_trial)| FailureHistory { fails, moves, strikes, is_on_trial })
    }

    proptest! {
        #[test]
        fn map_is_read_as_it_was_written(cells in prop::collection::vec((prop::option::of(0..SLOTS), 0..3_usize, history(), 1..12_usize), 0..30)) {
            let marks = [DesiredState::Run, DesiredState::Paused, DesiredState::Removed];
            let cells: Vec<ShardEntry> = cells.into_iter().flat_map(|(owner, desired, history, n)| vec![ShardEntry { owner, desired: marks[desired], history }; n]).collect();
            let map = GroupMap { shards: cells.clone(), crashes: Some(CrashHistory { generations: 1, previous: 2, current: 3, latest: 4 }), ..crowded(ShardSet::Numbered(cells.len())) };
            prop_assert_eq!(GroupMap { bytes: 0, ..decode(&encode(&map)).unwrap() }, map);
        }

        #[test]
        fn arbitrary_owners_are_refused_or_bounded(text in "([abzAZé-]{1,2}[0-9]{0,21}){0,4}") {
            prop_assert!(decode_runs(&text, decode_owner).is_none_or(|cells| cells.len() <= MAX_SHARDS));
        }
    }
}

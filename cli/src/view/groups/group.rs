//! A shard group at one moment, with its problems, as the verbs, the pages and `top` show it.

use dynamo_elector::shards::{GroupStatus, MemberStatus, ShardFailure, ShardState, ShardStatus, shard_of};
use serde::Serialize;

use crate::output::shell_quote;
use crate::view::problem::Problem;

/// How many shards a message lists by name.
const MAX_NAMED_SHARDS: usize = 8;

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) revision: u64,
    /// The number of shards in a group of numbered shards. `None` in a group of named shards.
    pub(crate) count: Option<u32>,
    pub(crate) map_bytes: usize,

    pub(crate) problems: Vec<Problem>,
    pub(crate) members: Vec<Member>,
    pub(crate) shards: Vec<Shard>,
    /// Whether all members may be dead, although their leases have not been seen to expire.
    #[serde(skip)]
    are_members_in_doubt: bool,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Member {
    pub(crate) slot: u32,
    name: Option<String>,
    pub(crate) owner: Option<String>,
    /// The member's state in the map, or `lost` if the member's lease has ended.
    pub(crate) state: &'static str,
    pub(crate) weight: u32,
    max_shards: Option<u32>,
    pub(crate) shards: usize,
    pub(crate) failing: usize,
    /// `None` if the member advertises nothing, or data that is not UTF-8.
    pub(crate) advertised: Option<String>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Shard {
    pub(crate) name: String,
    /// The slot of the member that owns the shard.
    pub(crate) slot: Option<u32>,
    /// The shard's state in the map, or `failing`. The shards of a lost member are `unowned`.
    pub(crate) state: &'static str,
    /// The age of the shard's checkpoint. `None` unless the checkpoint was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) saved_ms_ago: Option<u64>,
}

/// The shard that a key belongs to, and the member that owns that shard.
#[derive(Debug, Serialize)]
pub(crate) struct KeyOwner<'a> {
    pub(crate) shard: &'a str,
    pub(crate) state: &'static str,
    pub(crate) member: Option<&'a Member>,
}

impl Group {
    pub(crate) fn new(name: &str, status: &GroupStatus) -> Self {
        let mut group = Self {
            name: name.to_owned(),
            revision: status.map.revision(),
            count: status.map.count(),
            map_bytes: status.map.bytes(),
            problems: Vec::new(),
            members: status.members.iter().map(Member::new).collect(),
            shards: status.map.shards().map(|shard| Shard::new(shard, &status.members)).collect(),
            are_members_in_doubt: false,
        };
        group.members.sort_by_key(|member| member.slot);

        // A group whose shards are all paused is not expected to do any work, so it has no problems.
        let is_all_paused = !group.shards.is_empty() && group.in_state("paused").count() == group.shards.len();
        if !is_all_paused {
            group.problems = group.find_problems(status);
        }
        group
    }

    fn find_problems(&self, status: &GroupStatus) -> Vec<Problem> {
        let mut problems = Vec::from_iter(crash_loop_problem(&self.name, status));
        let alive: Vec<_> = status.members.iter().filter(|member| !is_lost(member)).collect();

        if let Some(names) = self.names("unowned") {
            let advice = if alive.is_empty() {
                format!(
                    "Start a member. If the group is no longer used, pause all its shards: `{}`.",
                    self.pause_command()
                )
            } else {
                "If this lasts, start or undrain a member, or raise the members' limits.".to_owned()
            };
            problems.push(Problem::with_advice(format!("Without an owner: {names}"), advice));
        }

        for member in alive.iter().filter(|member| member.failing_count > 0) {
            let names = list_shards(member.failing.iter().map(String::as_str), member.failing_count);
            let what = format!("Failing on {}: {names}", Member::new(member).title());
            problems.push(Problem::with_advice(what, failure_advice(member.failure.as_ref())));
        }
        for member in alive.iter().filter(|member| member.is_limited) {
            let what =
                format!("Work kept failing on {}, which takes fewer shards for now", Member::new(member).title());
            problems.push(Problem::with_advice(what, failure_advice(member.failure.as_ref())));
        }
        problems
    }

    /// Notes that no heartbeat of any member was seen.
    pub(super) fn doubt_members(&mut self) {
        self.are_members_in_doubt = true;
        let what = "No heartbeat of a member was seen, so all may be dead";
        self.problems.push(Problem::with_advice(what, "Check that a member runs, and read its log."));
    }

    pub(crate) fn shard(&self, name: &str) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// Whether the group's problems concern `shard`. They concern the shards that are failing or have no owner. If there
    /// are none, the problems are those of the members, and concern all shards that should run.
    pub(crate) fn do_problems_concern(&self, shard: &Shard) -> bool {
        let is_troubled = |shard: &Shard| ["failing", "unowned"].contains(&shard.state);
        is_troubled(shard) || (shard.state != "paused" && !self.shards.iter().any(is_troubled))
    }

    /// The arguments of the command that pauses all shards, in shell syntax.
    fn pause_command(&self) -> String {
        let shards = match self.count {
            Some(count) => format!("$(seq 0 {})", count.saturating_sub(1)),
            None if self.shards.len() > MAX_NAMED_SHARDS => "SHARD...".to_owned(),
            None => self.shards.iter().map(|shard| shell_quote(&shard.name)).collect::<Vec<_>>().join(" "),
        };
        format!("shards {} pause {shards}", shell_quote(&self.name))
    }

    pub(crate) fn member(&self, slot: Option<u32>) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.slot) == slot)
    }

    pub(crate) fn has_owners(&self) -> bool {
        self.shards.iter().any(|shard| shard.slot.is_some())
    }

    /// Finds the shard of `key`, and its owner. In a group of named shards, the key is the shard's name. `None` if
    /// there is no such shard.
    pub(crate) fn owner_of(&self, key: &str) -> Option<KeyOwner<'_>> {
        let name = self.count.map_or_else(|| key.to_owned(), |count| shard_of(key, count).to_string());
        let shard = self.shard(&name)?;
        Some(KeyOwner { shard: &shard.name, state: shard.state, member: self.member(shard.slot) })
    }

    /// Summarises the group, such as `16 shards on 3 members, 1 shard paused`.
    pub(crate) fn summary(&self) -> String {
        let shards = counted(self.shards.len(), "shard");
        let lost = self.members.iter().filter(|member| member.state == "lost").count();
        let live = self.members.len() - lost;
        let mut parts = vec![if self.are_members_in_doubt {
            format!("{shards}, no member is known to be alive")
        } else if lost > 0 {
            format!("{shards} on {}, {lost} lost", counted(live, "live member"))
        } else {
            format!("{shards} on {}", counted(live, "member"))
        }];
        for state in ["unowned", "moving", "paused", "removing"] {
            let count = self.in_state(state).count();
            if count > 0 {
                parts.push(format!("{} {state}", counted(count, "shard")));
            }
        }
        parts.join(", ")
    }

    /// Lists the first few shards in this state by name. `None` if no shard is in this state.
    pub(crate) fn names(&self, state: &str) -> Option<String> {
        let count = self.in_state(state).count();
        if count > 0 { Some(list_shards(self.in_state(state), count)) } else { None }
    }

    fn in_state(&self, state: &str) -> impl Iterator<Item = &str> {
        self.shards.iter().filter(move |shard| shard.state == state).map(|shard| shard.name.as_str())
    }
}

impl Member {
    fn new(member: &MemberStatus) -> Self {
        Self {
            slot: member.slot,
            name: member.name.clone(),
            owner: member.owner.clone(),
            state: if is_lost(member) { "lost" } else { member.state.as_str() },
            weight: member.weight,
            max_shards: member.max_shards,
            shards: member.shards,
            failing: member.failing_count,
            advertised: String::from_utf8(member.advertised.clone()).ok().filter(|text| !text.is_empty()),
        }
    }

    pub(crate) fn title(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("slot {}", self.slot))
    }

    pub(crate) fn share(&self) -> String {
        self.max_shards.map_or_else(|| self.shards.to_string(), |most| format!("{} of at most {most}", self.shards))
    }
}

impl Shard {
    fn new(shard: ShardStatus, members: &[MemberStatus]) -> Self {
        let owner = members.iter().find(|member| Some(member.slot) == shard.owner && !is_lost(member));
        let state = match (shard.state, owner) {
            (ShardState::Owned | ShardState::Moving, None) => "unowned",
            (ShardState::Owned, Some(owner)) if shard.kills_owners || owner.failing.contains(&shard.name) => "failing",
            (state, _) => state.as_str(),
        };
        Self { name: shard.name, slot: owner.map(|owner| owner.slot), state, saved_ms_ago: None }
    }
}

/// Has a time of day instead of an age, so that the text changes only with the group.
fn failure_advice(failure: Option<&ShardFailure>) -> String {
    let Some(ShardFailure { shard, at, member, reason, .. }) = failure else { return "Read its log.".to_owned() };
    let time = jiff::Timestamp::try_from(*at).unwrap_or_default().strftime("%F %H:%M:%S UTC");
    format!("Shard {shard} last failed at {time} on {member}: {reason}")
}

fn crash_loop_problem(group: &str, status: &GroupStatus) -> Option<Problem> {
    let poison_shards: Vec<_> = status.map.shards().filter(|shard| shard.kills_owners).collect();
    if let Some(first) = poison_shards.first() {
        let names = list_shards(poison_shards.iter().map(|shard| shard.name.as_str()), poison_shards.len());
        let what = format!("Members keep crashing when they run {names}");
        let pause = format!("shards {} pause {}", shell_quote(group), shell_quote(&first.name));
        return Some(Problem::with_advice(what, format!("Read their logs. If the shard is the cause, run `{pause}`.")));
    }

    if status.map.has_crash_loop() {
        let what = "Members keep crashing, so new members get their shards after a delay";
        return Some(Problem::with_advice(what, "Find the process that keeps restarting."));
    }
    None
}

/// Whether the member's lease has ended. The map keeps listing such a member until another member evicts it, and no
/// other member may be left to do that.
fn is_lost(member: &MemberStatus) -> bool {
    member.owner.is_none() || member.is_expired
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Lists the first few of `count` shards, such as `shard 2` or `shards 4, 7 and 20 more`.
fn list_shards<'a>(names: impl Iterator<Item = &'a str>, count: usize) -> String {
    let names: Vec<_> = names.take(MAX_NAMED_SHARDS).collect();
    match names.len() {
        0 => counted(count, "shard"),
        1 if count == 1 => format!("shard {}", names[0]),
        named if named < count => format!("shards {} and {} more", names.join(", "), count - named),
        _ => format!("shards {}", names.join(", ")),
    }
}

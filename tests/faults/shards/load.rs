//! Deploys and restarts of large groups, on a table whose partitions have DynamoDB's limits.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use dynamo_elector::shards::{Shard, ShardsBuilder, shard_of};
use dynamo_elector::testing::{Call, Fault, ScriptedGroup, ScriptedMember};
use dynamo_elector::{EndReason, WorkResult};
use futures::future::join_all;
use tokio::time::Instant;

use super::{chosen_cases, is_thorough};
use crate::checks::{assert_in_range, case, is_update};
use crate::fleet::Fleet;
use crate::support::{body, key_of, simulated, sleep, slow};

const READ_UNITS_PER_SECOND: f64 = 3_000.0;
const WRITE_UNITS_PER_SECOND: f64 = 1_000.0;
const BYTES_PER_READ_UNIT: usize = 4_096;
const BYTES_PER_WRITE_UNIT: usize = 1_024;

/// The key of the group's shard map.
const MAP_KEY: &str = "g#shards";

/// The capacity units that a partition has left. Unused capacity accumulates for at most one second.
#[derive(Clone)]
struct Partition {
    read_units: f64,
    write_units: f64,
    refilled_at: Instant,
}

impl Partition {
    fn new() -> Self {
        Self { read_units: READ_UNITS_PER_SECOND, write_units: WRITE_UNITS_PER_SECOND, refilled_at: Instant::now() }
    }

    fn refill(&mut self) {
        let seconds = self.refilled_at.elapsed().as_secs_f64();
        self.refilled_at = Instant::now();
        self.read_units = READ_UNITS_PER_SECOND.min(self.read_units + READ_UNITS_PER_SECOND * seconds);
        self.write_units = WRITE_UNITS_PER_SECOND.min(self.write_units + WRITE_UNITS_PER_SECOND * seconds);
    }
}

/// The capacity of a table. A write whose condition fails costs as much as a write that is applied.
struct Table {
    partitions: Vec<Partition>,
    /// The size of the shard map in its latest write.
    map_bytes: usize,
    created_at: Instant,
    requests_by_second: BTreeMap<u64, usize>,
    throttled_lease_writes: usize,
}

impl Table {
    fn new(partitions: usize) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            partitions: vec![Partition::new(); partitions],
            map_bytes: 0,
            created_at: Instant::now(),
            requests_by_second: BTreeMap::new(),
            throttled_lease_writes: 0,
        }))
    }

    /// Charges a request to its partition, or throttles the request if the partition has no units left.
    fn admit(&mut self, call: &Call) -> Fault {
        *self.requests_by_second.entry(self.created_at.elapsed().as_secs()).or_default() += 1;

        let key = key_of(call);
        if is_update(call) && key == MAP_KEY {
            self.map_bytes = string_bytes(call);
        }
        // Every item except the shard map is small enough for one capacity unit.
        let item_bytes = if key == MAP_KEY { self.map_bytes.max(1) } else { 1 };

        let index = shard_of(&key, self.partitions.len().try_into().unwrap()) as usize;
        let partition = &mut self.partitions[index];
        partition.refill();
        let units_left = if is_update(call) { &mut partition.write_units } else { &mut partition.read_units };
        if *units_left <= 0.0 {
            if is_update(call) && key.contains("#member#") {
                self.throttled_lease_writes += 1;
            }
            return Fault::Throttle;
        }

        *units_left -= capacity_units(call, item_bytes);
        slow(5, 5)
    }
}

/// The total size of the strings among the values of a write.
fn string_bytes(call: &Call) -> usize {
    let body = body(call);
    let values = body["ExpressionAttributeValues"].as_object().unwrap().values();
    values.filter_map(|value| value["S"].as_str()).map(str::len).sum()
}

fn capacity_units(call: &Call, item_bytes: usize) -> f64 {
    if is_update(call) {
        return item_bytes.div_ceil(BYTES_PER_WRITE_UNIT) as f64;
    }

    let units = item_bytes.div_ceil(BYTES_PER_READ_UNIT) as f64;
    if call.body.contains(r#""ConsistentRead":true"#) { units } else { units / 2.0 }
}

/// Starts `count` members concurrently. Their requests use the capacity of `table`.
async fn start_members(
    count: usize,
    group: &ScriptedGroup,
    table: &Arc<Mutex<Table>>,
    settings: &(impl Fn(ShardsBuilder) -> ShardsBuilder + Sync),
) -> Vec<ScriptedMember> {
    let start_member = async |_| {
        let member = group.join(settings).await.unwrap();
        let table = Arc::clone(table);
        member.faults().set(move |call| table.lock().unwrap().admit(call));
        member
    };
    join_all((0..count).map(start_member)).await
}

/// What has happened to the checkpoints of all shards.
#[derive(Debug, Default)]
struct Saves {
    /// What the last owner of each shard has saved, or has tried to save.
    last_by_shard: HashMap<String, String>,
    /// How often an owner loaded a checkpoint that differed from the previous owner's last save.
    lost: usize,
    failed_loads: usize,
    /// How often work was stopped for another reason than a handoff or a shutdown.
    forced_stops: usize,
}

/// The work of a shard, which loads the checkpoint at its start and saves once while it drains.
async fn load_and_save(shard: Shard, saves: Arc<Mutex<Saves>>) -> WorkResult {
    let mut checkpoint = match shard.checkpoint().await {
        Ok(checkpoint) => checkpoint,
        Err(error) => {
            saves.lock().unwrap().failed_loads += 1;
            return Err(error.into());
        }
    };
    let last_save = saves.lock().unwrap().last_by_shard.get(shard.name()).cloned();
    if checkpoint.value() != last_save.as_ref().map(String::as_bytes) {
        saves.lock().unwrap().lost += 1;
    }

    shard.cancelled().await;
    if !matches!(shard.end_reason(), Some(EndReason::HandedOff | EndReason::ShutDown)) {
        saves.lock().unwrap().forced_stops += 1;
    }

    let value = shard.fencing_token().to_string();
    saves.lock().unwrap().last_by_shard.insert(shard.name().to_owned(), value.clone());
    Ok(checkpoint.save(value).await?)
}

/// A rolling deploy that replaces all members. Old members leave five seconds after their replacements have started.
#[derive(Debug, Clone, Copy)]
struct Deploy {
    partitions: usize,
    members: usize,
    /// How many members are replaced at a time.
    batch_size: usize,
}

impl Deploy {
    /// Checks that each shard's next owner loads the checkpoint that the previous owner saved last. Returns how many
    /// writes to the members' leases were throttled.
    async fn assert_no_save_is_lost(self, settings: impl Fn(ShardsBuilder) -> ShardsBuilder + Sync) -> usize {
        let table = Table::new(self.partitions);
        let saves = Arc::new(Mutex::new(Saves::default()));
        let shared_saves = Arc::clone(&saves);
        let group =
            ScriptedGroup::new("g", move |shard| load_and_save(shard, Arc::clone(&shared_saves))).await.unwrap();
        let mut old_members = start_members(self.members, &group, &table, &settings).await;
        group.settle().await.unwrap();
        sleep(10_000).await;
        table.lock().unwrap().throttled_lease_writes = 0;

        let start = Instant::now();
        while !old_members.is_empty() {
            start_members(self.batch_size, &group, &table, &settings).await;
            sleep(5_000).await;
            join_all(old_members.drain(..self.batch_size).map(async |member| member.leave().await.unwrap())).await;
        }
        group.settle().await.unwrap();
        let took = start.elapsed();
        sleep(10_000).await;

        let map = group.admin().map().await.unwrap();
        let shard_count = map.shards().count();
        let throttled = table.lock().unwrap().throttled_lease_writes;
        println!("{shard_count} shards in {} bytes: {took:.1?}, {throttled} throttled writes of leases", map.bytes());

        let saves = saves.lock().unwrap();
        assert_eq!(saves.lost, 0);
        assert_eq!(saves.failed_loads, 0);
        assert_eq!(saves.forced_stops, 0);
        assert_eq!(saves.last_by_shard.len(), shard_count);
        throttled
    }
}

#[test]
fn deploy_on_full_partitions_loses_no_last_save() {
    const SHARDS_PER_PARTITION: usize = 2_500;

    for partitions in chosen_cases([1, 4]) {
        let deploy = Deploy { partitions, members: 4, batch_size: 1 };
        let _case = case!(deploy);
        let shard_count = u32::try_from(partitions * SHARDS_PER_PARTITION).unwrap();

        simulated(1, |_| deploy.assert_no_save_is_lost(|member| member.count(shard_count)));
    }
}

#[test]
fn writes_of_a_large_map_leave_room_for_leases() {
    // Long names make the map large, without the load of many checkpoints.
    let names = || (0..240).map(|number| format!("{number:0208}"));
    let members = if is_thorough() { 60 } else { 30 };
    let deploy = Deploy { partitions: 4, members, batch_size: members };

    let throttled = simulated(1, |_| deploy.assert_no_save_is_lost(|member| member.initial_names(names())));

    assert_in_range("the throttled writes of leases", throttled, ..=members);
}

/// Kills all members, and starts as many new members. Returns the requests per member in the busiest second.
async fn peak_per_member_in_restart(members: usize) -> f64 {
    let fleet = Fleet::new().await;
    let table = Table::new(64);
    let settings = |member: ShardsBuilder| member.count(256);
    let old_members = start_members(members, &fleet, &table, &settings).await;
    fleet.settle().await.unwrap();

    join_all(old_members.into_iter().map(ScriptedMember::crash)).await;
    table.lock().unwrap().requests_by_second.clear();
    fleet.measure();
    start_members(members, &fleet, &table, &settings).await;
    assert_eq!(fleet.shares().await.len(), members);

    let peak = *table.lock().unwrap().requests_by_second.values().max().unwrap();
    let journal = fleet.journal();
    println!(
        "{members} members: {peak} requests in the busiest second, {} starts, a gap of {:?}",
        journal.starts, journal.longest_gap
    );
    peak as f64 / members as f64
}

/// The first second after the restart is the busiest, because a new member reads the lease records of all dead shard
/// owners until three other new members share those reads (G8). Each join is a conditional write of the shard map, so
/// only a few dozen members can join in that second, however many have started. In larger fleets, the peak request rate
/// is therefore proportional to the number of members.
#[test]
fn requests_of_a_restarting_fleet_grow_with_its_size() {
    // This fleet size is the baseline. In a smaller fleet all members join within the first second, so the requests per
    // member would still rise with the size.
    const BASE_MEMBERS: usize = 25;
    // The limit needs a margin, because random backoffs decide how many members join in the first second. If the
    // requests grew quadratically, the peak per member would be 2.8 times the baseline with 70 members.
    const TOLERANCE: f64 = 1.25;
    let limit = simulated(1, |_| peak_per_member_in_restart(BASE_MEMBERS)) * TOLERANCE;

    for members in chosen_cases([70, 100]) {
        let peak = simulated(1, |_| peak_per_member_in_restart(members));

        assert_in_range(&format!("the peak of requests for each of {members} members"), peak, ..=limit);
    }
}

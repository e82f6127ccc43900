//! A group of shards with two members and an operator.

use std::collections::BTreeSet;

use dynamo_elector::Embedded;
use dynamo_elector::shards::{Shard, ShardAdmin, Shards};
use fastrand::Rng;

use crate::checker::{Checker, Property};
use crate::fixture::table;
use crate::gauges::GaugeRecorder;
use crate::process::Process;
use crate::story::{Period, System};
use crate::support::{seconds, sleep};

const GROUP: &str = "orders";
const SHARDS: u32 = 4;

struct Member {
    process: Process,
    shards: Shards,
    is_shut_down: bool,
}

pub(crate) struct Group {
    engine: Embedded,
    recorder: GaugeRecorder,
    members: Vec<Member>,
    admin: ShardAdmin,
    paused_shards: BTreeSet<String>,
}

impl Member {
    fn shut_down(&mut self) {
        self.is_shut_down = true;
        let shards = self.shards.clone();
        tokio::spawn(async move { shards.shutdown().await });
    }

    fn gauge(&self, name: &str) -> f64 {
        self.process.gauges.value(&format!("leader_election_{name}"))
    }
}

impl Group {
    pub(crate) async fn new(recorder: GaugeRecorder) -> Self {
        let engine = table().await;
        let operator = Process::start(&engine, &recorder, "operator", |settings| settings).await;
        let admin = ShardAdmin::new(&operator.locks, GROUP).unwrap();

        let mut group = Self { engine, recorder, members: Vec::new(), admin, paused_shards: BTreeSet::new() };
        group.add_member().await;
        group.add_member().await;
        group
    }

    /// Starts a member, and returns its name.
    async fn add_member(&mut self) -> String {
        let process = Process::start(&self.engine, &self.recorder, "member", |settings| settings).await;
        let name = process.name.clone();
        let builder = Shards::builder(&process.locks, GROUP).count(SHARDS).member_name(&name);
        let shards = builder.rebalance_delay(seconds(5)).build().unwrap();

        let running = shards.clone();
        let work = async |shard: Shard| {
            shard.cancelled().await;
            sleep(300).await;
            Ok(())
        };
        tokio::spawn(async move { running.run(work).await });

        self.members.push(Member { process, shards, is_shut_down: false });
        name
    }

    async fn replace_member(&mut self, rng: &mut Rng) -> String {
        let running: Vec<_> = self.members.iter_mut().filter(|member| !member.is_shut_down).collect();
        let old = rng.choice(running).unwrap();
        old.shut_down();
        let old_name = old.process.name.clone();

        let new_name = self.add_member().await;
        format!("{old_name} is shut down, and {new_name} starts")
    }

    async fn pause_shards(&mut self, rng: &mut Rng) -> String {
        let shards: Vec<String> = (0..rng.u32(1..=SHARDS)).map(|shard| shard.to_string()).collect();
        self.admin.pause(&shards).await.unwrap();

        let description = format!("the operator pauses the shards {shards:?}");
        self.paused_shards.extend(shards);
        description
    }

    async fn resume_shards(&mut self) -> String {
        self.admin.resume(std::mem::take(&mut self.paused_shards)).await.unwrap();
        "the operator resumes all shards".to_owned()
    }

    fn check_member(&self, checker: &mut Checker, member: &Member, period: Period) {
        let Process { name, network, .. } = &member.process;
        let status = member.shards.status();
        let paused_ratio = self.paused_shards.len() as f64 / f64::from(SHARDS);
        let is_calm = period == Period::Calm && !member.is_shut_down;

        checker
            .of(name, Property::UnconfirmedPauseIsNotReported)
            .when(status.slot.is_none() || network.fails_side_reads())
            .expect("operator_paused_ratio", member.gauge("operator_paused_ratio"), 0.0);
        checker
            .of(name, Property::ReadablePauseIsReported)
            .when(status.slot.is_some() && network.serves_side_reads())
            .expect("operator_paused_ratio", member.gauge("operator_paused_ratio"), paused_ratio);
        checker
            .of(name, Property::FailingReadsAreReported)
            .when(!member.is_shut_down && network.fails_side_reads())
            .expect("the presence of an error", status.last_error.is_some(), true);
        checker
            .of(name, Property::GaugesMatchStatus)
            .when(status.slot.is_none())
            .expect("shard_members", member.gauge("shard_members"), 0.0)
            .expect("shards_owned", member.gauge("shards_owned"), 0.0);
        checker
            .of(name, Property::ErrorsClearInCalm)
            .when(is_calm)
            .expect("the error", status.last_error.map(|error| error.to_string()), None)
            .expect("membership", status.slot.is_some(), true);
        checker
            .of(name, Property::ReportsMatchTableInCalm)
            .when(is_calm)
            .expect("shards", member.gauge("shards"), f64::from(SHARDS))
            .expect("shards_owned", member.gauge("shards_owned"), status.running.len() as f64)
            .expect("shards_unowned", member.gauge("shards_unowned"), 0.0)
            .expect("shards_failing", member.gauge("shards_failing"), 0.0)
            .expect("shard_members", member.gauge("shard_members"), 2.0)
            .expect("operator_paused_ratio", member.gauge("operator_paused_ratio"), paused_ratio);
    }
}

impl System for Group {
    fn processes(&mut self) -> Vec<&mut Process> {
        self.members.iter_mut().filter(|member| !member.is_shut_down).map(|member| &mut member.process).collect()
    }

    async fn act(&mut self, rng: &mut Rng) -> String {
        match rng.u32(0..5) {
            0 => self.replace_member(rng).await,
            1..=2 if !self.paused_shards.is_empty() => self.resume_shards().await,
            _ => self.pause_shards(rng).await,
        }
    }

    async fn check(&mut self, checker: &mut Checker, period: Period) {
        for member in &self.members {
            self.check_member(checker, member, period);
        }

        let owned: f64 = self.members.iter().map(|member| member.gauge("shards_owned")).sum();
        let wanted = f64::from(SHARDS) - self.paused_shards.len() as f64;
        checker.of("the group", Property::ReportsMatchTableInCalm).when(period == Period::Calm).expect(
            "the sum of shards_owned",
            owned,
            wanted,
        );
    }

    fn shut_down(&mut self) {
        for member in &mut self.members {
            member.shut_down();
        }
    }
}

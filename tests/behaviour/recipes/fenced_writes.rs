//! The fenced writes of `docs/guide.md` and `docs/scheduling.md`, each at the end of a step that takes seconds.

use std::collections::HashMap;
use std::time::{Duration, UNIX_EPOCH};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::{AttributeValue, Put, TransactWriteItem};
use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::testing::ScriptedElection;
use dynamo_elector::{Elector, Leadership, LockClient, ServiceHandle, TableOptions, WorkResult};

use super::assert_copied_from;
use crate::fixture::fence_record;
use crate::support::{Lines, since, sleep};

#[rustfmt::skip]
async fn mark_done(client: &Client, leadership: &Leadership, day: &str) -> WorkResult {
    let update = client.update_item().table_name("schedule").key("key", AttributeValue::S(day.to_owned()))
        .update_expression("SET done = :yes").expression_attribute_values(":yes", AttributeValue::Bool(true));
    match leadership.fence().condition().send(update).await?.unless_deposed()? {
        Some(_) => println!("done"),
        None => println!("a condition of your own did not hold"),
    }
    Ok(())
}

async fn book(run: Run, client: Client) -> WorkResult {
    let id = AttributeValue::S(run.id().to_owned());
    let once = Put::builder().table_name("booked").item("id", id).condition_expression("attribute_not_exists(id)");
    let request = client.transact_write_items().transact_items(TransactWriteItem::builder().put(once.build()?).build());
    run.leadership().fence().transact(request /* and the effect */).await?.unless_deposed()?;
    Ok(()) // booked now or by an earlier attempt, if the effect has no condition of its own
}

#[test]
fn copies_are_those_of_the_recipes() {
    let source = include_str!("fenced_writes.rs");

    assert_copied_from(include_str!("../../../docs/guide.md"), source, "async fn mark_done");
    assert_copied_from(include_str!("../../../docs/scheduling.md"), source, "async fn book");
}

/// A step is longer than the announcement of a handoff, and shorter than the drain timeout.
const STEP_MILLIS: u64 = 4_000;

#[derive(Debug, Clone, Copy)]
enum Recipe {
    MarkDone,
    Book,
}

const RECIPES: [Recipe; 2] = [Recipe::MarkDone, Recipe::Book];

impl Recipe {
    fn table(self) -> &'static str {
        match self {
            Self::MarkDone => "schedule",
            Self::Book => "booked",
        }
    }

    fn partition_key(self) -> &'static str {
        match self {
            Self::MarkDone => "key",
            Self::Book => "id",
        }
    }
}

/// A leader that has just begun the step before its write.
struct Leader {
    recipe: Recipe,
    election: ScriptedElection,
    service: ServiceHandle,
}

impl Leader {
    async fn start(recipe: Recipe) -> Self {
        let election = ScriptedElection::with_settings("billing", fence_record).await.unwrap();
        let table = LockClient::builder(&election.engine().client(), recipe.table());
        let table = table.partition_key_name(recipe.partition_key()).table().unwrap();
        table.ensure(&TableOptions::default()).await.unwrap();

        let service = start_work(recipe, &election);
        election.elect().await.unwrap();
        sleep(100).await;
        Self { recipe, election, service }
    }

    /// The items that the recipe has written.
    async fn items(&self) -> Vec<HashMap<String, AttributeValue>> {
        let scan = self.election.engine().client().scan().table_name(self.recipe.table());
        scan.send().await.unwrap().items.unwrap_or_default()
    }
}

/// Starts work that writes once per term. The write shares the leader's network, and so its faults.
fn start_work(recipe: Recipe, election: &ScriptedElection) -> ServiceHandle {
    let elector = election.elector().build().unwrap();
    let client = election.engine().client_with_faults(election.faults());

    let service = match recipe {
        Recipe::MarkDone => elector.run_in_background(move |leadership| {
            let client = client.clone();
            async move {
                sleep(STEP_MILLIS).await;
                mark_done(&client, &leadership, "monday").await?;
                leadership.cancelled().await;
                Ok(())
            }
        }),
        Recipe::Book => {
            let job = Job::once("billing", UNIX_EPOCH + Duration::from_millis(50)).at_least_once();
            let work = move |run| {
                let client = client.clone();
                async move {
                    sleep(STEP_MILLIS).await;
                    book(run, client).await
                }
            };
            Schedule::builder(&elector).job(job, work).build().unwrap().start()
        }
    };
    service.unwrap()
}

#[tokio::test(start_paused = true)]
async fn deploy_lets_the_write_finish() {
    for recipe in RECIPES {
        let leader = Leader::start(recipe).await;

        leader.service.elector().shutdown().await;

        assert_eq!(leader.items().await.len(), 1, "{recipe:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_write_is_logged() {
    for recipe in RECIPES {
        let (log, _recording) = Lines::record();
        let leader = Leader::start(recipe).await;

        let client = leader.election.engine().client();
        client.delete_table().table_name(recipe.table()).send().await.unwrap();
        sleep(STEP_MILLIS).await;

        assert!(log.text().contains("ResourceNotFound"), "{recipe:?} logged: {}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_an_outage_has_prevented_is_made_in_the_next_term() {
    for recipe in RECIPES {
        let leader = Leader::start(recipe).await;

        leader.election.hang();
        sleep(30_000).await;
        assert_eq!(leader.items().await.len(), 0, "{recipe:?} in the outage");

        leader.election.elect().await.unwrap();
        sleep(2 * STEP_MILLIS).await;
        assert_eq!(leader.items().await.len(), 1, "{recipe:?} after the outage");
    }
}

#[tokio::test(start_paused = true)]
async fn write_of_a_deposed_leader_is_refused() {
    for recipe in RECIPES {
        let leader = Leader::start(recipe).await;
        // The leader learns of the takeover at its next heartbeat, which comes after the write.
        sleep(STEP_MILLIS - 500).await;

        let successor = fence_record(LockClient::embedded(leader.election.engine(), "locks")).simulated(3);
        let successor = successor.build().await.unwrap();
        successor.force_release("billing").await.unwrap();
        let elector = Elector::builder(&successor, "billing").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        let client = leader.election.engine().client();
        if let Recipe::MarkDone = recipe {
            // `condition()` protects only the items that the successor has written.
            mark_done(&client, &leadership, "monday").await.unwrap();
        }
        let items_before = leader.items().await;
        let calls_before = leader.election.faults().calls().len();
        sleep(1_000).await;

        let calls = since(leader.election.faults(), calls_before);
        assert!(calls.iter().any(|call| call.body.contains(recipe.table())), "{recipe:?} sent no write: {calls:?}");
        assert_eq!(leader.items().await, items_before, "{recipe:?}");
    }
}

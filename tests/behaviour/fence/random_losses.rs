//! Fenced writes of each kind, while requests and responses are lost at random. No write takes effect twice, a write that
//! is reported as applied has taken effect, and one that is reported as refused has not.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::{AttributeValue, TransactWriteItem, Update};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Error, Fence, Fenced};
use fastrand::Rng;

use super::retried_writes::with_attempt_timeout;
use super::transaction_conflict;
use super::user_table::{TABLE, UserTable};
use crate::checks::{assert_in_range, case};
use crate::fixture::{candidate, fence_record};
use crate::setup::new_elector;
use crate::support::{Item, number, simulated, sleep, slow, text};

const WRITES_PER_SEED: u64 = 40;

/// Each write changes a new item, which has the number `n` at 0 and an empty list `l`. It adds 1 to the sum of that
/// number and the list's length.
#[derive(Debug, Clone, Copy)]
enum Write {
    Put,
    Update(&'static str),
    Transaction,
}

const WRITES: [Write; 7] = [
    Write::Put,
    Write::Update("SET n = :one"),
    Write::Update("ADD n :one"),
    Write::Update("SET n = n + :one"),
    Write::Update("SET l[9] = :one"),
    Write::Update("SET m = :one ADD n :one"),
    Write::Transaction,
];

/// Conditions that hold always, only before the write, and never.
const CONDITIONS: [&str; 3] = ["n >= :zero", "n = :zero AND size(l) = :zero", "n < :zero"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Answer {
    Applied,
    Refused,
    Error,
}

fn answer<T>(outcome: Result<Fenced<T>, Error>) -> Answer {
    match outcome {
        Ok(Fenced::Applied(_)) => Answer::Applied,
        Ok(Fenced::Refused) => Answer::Refused,
        Ok(_) => panic!("the writer is reported as deposed, although no later term has begun"),
        Err(_) => Answer::Error,
    }
}

fn item(id: &str, n: u64) -> Item {
    Item::from([("id".into(), text(id)), ("n".into(), number(n)), ("l".into(), AttributeValue::L(Vec::new()))])
}

/// How often a write has taken effect on `item`.
fn effects(item: &Item) -> usize {
    let n: usize = item["n"].as_n().unwrap().parse().unwrap();
    n + item["l"].as_l().unwrap().len()
}

async fn send(client: &Client, fence: &Fence, id: &str, write: Write, condition: &str) -> Answer {
    let values = Item::from([(":zero".into(), number(0)), (":one".into(), number(1))]);

    match write {
        Write::Put => {
            let put = client.put_item().table_name(TABLE).set_item(Some(item(id, 1)));
            let put = put.condition_expression(condition).expression_attribute_values(":zero", number(0));
            answer(fence.condition().send(put).await)
        }
        Write::Update(expression) => {
            let update = client.update_item().table_name(TABLE).key("id", text(id)).update_expression(expression);
            let update = update.condition_expression(condition).set_expression_attribute_values(Some(values));
            answer(fence.condition().send(update).await)
        }
        Write::Transaction => {
            let update = Update::builder().table_name(TABLE).key("id", text(id)).update_expression("ADD n :one");
            let update = update.condition_expression(condition).set_expression_attribute_values(Some(values));
            let part = TransactWriteItem::builder().update(update.build().unwrap()).build();
            answer(fence.transact(client.transact_write_items().transact_items(part)).await)
        }
    }
}

/// Faults at a rate that `rng` chooses. The delays are longer than the client's timeout of 1 s.
fn random_faults(mut rng: Rng) -> Faults {
    let fault_rate = 0.1 + 0.6 * rng.f64();
    Faults::script(move |_| {
        if rng.f64() >= fault_rate {
            return Fault::Deliver;
        }
        match rng.u8(..8) {
            0 => Fault::LoseRequest,
            1 => Fault::LoseResponse,
            2 => slow(rng.u64(1_100..4_000), 0),
            3 => slow(0, rng.u64(1_100..4_000)),
            4 => Fault::ServerError,
            5 => Fault::ConnectError,
            6 => Fault::Throttle,
            _ => transaction_conflict(),
        }
    })
}

async fn check_writes(seed: u64) -> Vec<Answer> {
    let mut rng = Rng::with_seed(seed);
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    let fence = new_elector(&locks, "job").campaign().await.unwrap().fence();
    let faults = random_faults(rng.fork());

    let mut answers = Vec::new();
    for index in 0..WRITES_PER_SEED {
        let id = format!("item {index}");
        let write = rng.choice(WRITES).unwrap();
        let condition = rng.choice(CONDITIONS).unwrap();
        table.put_request(&id).set_item(Some(item(&id, 0))).send().await.unwrap();
        let client = with_attempt_timeout(&table.engine.client_with_faults(&faults), 1);

        let answer = send(&client, &fence, &id, write, condition).await;
        // A delayed request may still be on its way.
        sleep(4_000).await;

        let _case = case!(seed, index, write, condition, answer);
        let allowed_effects = match answer {
            Answer::Applied => 1..=1,
            Answer::Refused => 0..=0,
            Answer::Error => 0..=1,
        };
        assert_in_range("effects of the write", effects(&table.read(&id).await.unwrap()), allowed_effects);
        answers.push(answer);
    }
    answers
}

/// Set `FENCE_SEEDS=200` to run more writes.
#[test]
fn no_write_is_applied_twice_and_a_refused_one_never() {
    let seeds = std::env::var("FENCE_SEEDS").map_or(8, |seeds| seeds.parse().unwrap());

    let answers: Vec<_> = (1..=seeds).flat_map(|seed| simulated(seed, check_writes)).collect();

    for answer in [Answer::Applied, Answer::Refused, Answer::Error] {
        let count = answers.iter().filter(|given| **given == answer).count();
        println!("{answer:?}: {count}");
        assert!(count * 10 >= answers.len(), "fewer than 10 % of the writes end with {answer:?}: {count}");
    }
}

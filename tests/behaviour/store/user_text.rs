//! Text that users put into a record changes nothing, even if it is a word that the library looks for: an error code, the
//! name of an attribute, or a marker in a key or a version.
//!
//! The words are the string literals of the library's source, so a new word is tried as soon as the code has it.
//! `TEXT_SEEDS=200` tries more combinations.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use aws_credential_types::Credentials;
use aws_credential_types::credential_fn::provide_credentials_fn;
use aws_sdk_dynamodb::Client;
use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, Embedded, Error, ErrorKind, LockClient};

use crate::fixture::table;
use crate::support::{seconds, simulated, sleep, text, within};

/// Each place where a record holds a user's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Owner,
    LockKey,
    LockData,
    AttributeName,
    AttributeValue,
    Election,
    CandidateName,
    Advertised,
    Operator,
    Reason,
    JobName,
    JobError,
    Group,
    ShardName,
    MemberName,
    Checkpoint,
}

const PLACES: [Place; 16] = [
    Place::Owner,
    Place::LockKey,
    Place::LockData,
    Place::AttributeName,
    Place::AttributeValue,
    Place::Election,
    Place::CandidateName,
    Place::Advertised,
    Place::Operator,
    Place::Reason,
    Place::JobName,
    Place::JobError,
    Place::Group,
    Place::ShardName,
    Place::MemberName,
    Place::Checkpoint,
];

/// The text in each place. A place without an entry has a neutral word.
#[derive(Debug, Clone, Default)]
struct Texts(BTreeMap<Place, String>);

impl Texts {
    fn at(&self, place: Place) -> String {
        self.0.get(&place).cloned().unwrap_or_else(|| format!("neutral{}", place as u8))
    }
}

/// What a test has observed of a lock, schedule or shard group. A line says whether a user's text came back unchanged,
/// and omits the text, so that runs with different texts can be compared.
type Journal = Vec<String>;

/// The short string literals outside of comments and unit tests, in a file or folder of the source.
fn literals_in(path: &Path) -> BTreeSet<String> {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().flat_map(|entry| literals_in(&entry.unwrap().path())).collect();
    }

    let source = std::fs::read_to_string(path).unwrap();
    let product = source.split("#[cfg(test)]").next().unwrap();
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let literals = code.flat_map(|line| line.split('"').skip(1).step_by(2));
    literals.filter(|word| (1..=40).contains(&word.len()) && !word.contains(['{', '\\'])).map(str::to_owned).collect()
}

/// The words that the library looks for, in three classes that are drawn equally often.
fn word_classes() -> [Vec<String>; 3] {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let words_of = |paths: &[&str]| paths.iter().flat_map(|path| literals_in(&source.join(path))).collect::<Vec<_>>();

    let in_responses = words_of(&["store/transport/response_check.rs"]);
    let error_codes = words_of(&["store/transport/sdk_errors.rs", "store/transport/refused_writes.rs"]);
    let names_and_markers = words_of(&[
        "store/format",
        "store/side_records",
        "schedule/plan",
        "shards/map_encoding.rs",
        "shards/group_store.rs",
    ]);

    assert!(in_responses.iter().any(|word| word == "UnrecognizedClientException"), "{in_responses:?}");
    assert!(error_codes.iter().any(|word| word == "ThrottlingException"), "{error_codes:?}");
    assert!(names_and_markers.iter().any(|word| word == "isReleased"), "{names_and_markers:?}");
    [in_responses, error_codes, names_and_markers]
}

fn random_texts(seed: u64, classes: &[Vec<String>]) -> Texts {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut texts = Texts::default();
    for place in PLACES {
        let class = rng.choice(classes).unwrap();
        let word = rng.choice(class).unwrap();
        let text = if rng.u32(0..3) == 0 { format!("x{word}") } else { word.clone() };
        texts.0.insert(place, text);
    }
    texts
}

/// Two clients of one table, whose credentials never expire.
struct Clients {
    first: LockClient,
    second: LockClient,
    credential_loads: Arc<AtomicU32>,
}

impl Clients {
    async fn new(texts: &Texts) -> Result<Self, Error> {
        let engine = table().await;
        let credential_loads = Arc::new(AtomicU32::new(0));
        let builder = |seed| {
            let client = with_counted_credentials(&engine, &credential_loads);
            LockClient::builder(&client, "locks").share_http_client(true).simulated(seed)
        };

        let first = builder(1).owner(texts.at(Place::Owner)).build().await?;
        let second = builder(2).owner("second").build().await?;
        // A client ignores refusals of credentials that it has only just loaded. Without this wait, a user's text that
        // the client mistakes for such a refusal would go unnoticed.
        sleep(3_000).await;
        Ok(Self { first, second, credential_loads })
    }
}

fn with_counted_credentials(engine: &Embedded, loads: &Arc<AtomicU32>) -> Client {
    let loads = Arc::clone(loads);
    let provider = provide_credentials_fn(move || {
        loads.fetch_add(1, Ordering::Relaxed);
        async { Ok(Credentials::new("id", "secret", None, None, "fixed")) }
    });
    Client::from_conf(engine.client().config().to_builder().credentials_provider(provider).build())
}

/// The second client takes a lock by a forced release. DynamoDB then refuses the first client's heartbeat, with an
/// error response that contains the user's texts.
async fn use_lock(clients: &Clients, texts: &Texts) -> Result<Journal, Error> {
    let key = texts.at(Place::LockKey);
    let name = texts.at(Place::AttributeName);
    let value = text(&texts.at(Place::AttributeValue));
    let data = texts.at(Place::LockData).into_bytes();

    let first_lock = clients.first.acquire(&key).data(data.clone()).attribute(&name, value.clone()).await?;
    let is_held = clients.second.try_acquire(&key).await?.is_none();
    let record = clients.second.get(&key).await?.unwrap();

    clients.second.force_release(&key).await?;
    let second_lock = within(20_000, clients.second.acquire(&key)).await?;
    sleep(3_000).await;

    Ok(vec![
        format!("held: {is_held}"),
        format!("owner kept: {}", record.owner() == texts.at(Place::Owner)),
        format!("taken for a side record: {}", record.is_of_schedule() || record.is_of_shards()),
        format!("data kept: {}", second_lock.data() == Some(data)),
        format!("attribute kept: {}", second_lock.attributes().get(&name) == Some(&value)),
        format!("end of the first lock: {:?}", first_lock.end_reason()),
        format!("release: {:?}", second_lock.release().await?),
    ])
}

/// An operator hands off, pauses and resumes an election of two replicas with a failing job. The operator's writes make
/// DynamoDB refuse the leader's next heartbeat, with an error response that contains the user's texts.
async fn use_schedule(clients: &Clients, texts: &Texts) -> Result<Journal, Error> {
    let election = texts.at(Place::Election);
    let job_name = texts.at(Place::JobName);
    let start = |locks: &LockClient, candidate_name: String| {
        let builder = Elector::builder(locks, &election).advertise(texts.at(Place::Advertised));
        let elector = builder.candidate_name(candidate_name).build()?;
        let job_error = texts.at(Place::JobError);
        let work = move |_| std::future::ready(Err(job_error.clone().into()));
        let schedule = Schedule::builder(&elector).job(Job::on_trigger(&job_name).at_most_once(), work).build()?;
        schedule.start()?;
        Ok::<_, Error>((elector, schedule.admin()))
    };

    let (first, admin) = start(&clients.first, texts.at(Place::CandidateName))?;
    sleep(1_000).await;
    let (second, _) = start(&clients.second, "second".to_owned())?;
    let operator = clients.second.operator(texts.at(Place::Operator)).reason(texts.at(Place::Reason));

    admin.trigger(&job_name).await?;
    admin.pause(&job_name, &texts.at(Place::Operator), &texts.at(Place::Reason)).await?;
    operator.hand_off(&election).await?;
    sleep(1_000).await;
    let leader = first.status().latest().leader.clone();

    operator.hand_off(&election).await?;
    operator.pause(&election).await?;
    sleep(8_000).await;
    let pause = first.status().latest().election_pause.clone();

    second.pause().await;
    operator.resume(&election).await?;
    sleep(12_000).await;

    let job = admin.jobs().await?.remove(0);
    let status = first.status().latest();
    let advertised = leader.and_then(|leader| leader.advertised_text().map(str::to_owned));
    Ok(vec![
        format!("address kept: {}", advertised == Some(texts.at(Place::Advertised))),
        format!("reason kept: {}", pause.and_then(|pause| pause.reason.clone()) == Some(texts.at(Place::Reason))),
        format!("job name kept: {}", job.name == job_name),
        format!("error kept: {}", job.last_failure == Some(texts.at(Place::JobError))),
        format!("runs: {}, failures: {}, paused: {}", job.runs, job.failures, job.paused.is_some()),
        format!("fencing token: {:?}, last end: {:?}", status.fencing_token(), status.last_end),
        format!("problems: {:?}, {:?}", first.health().problems, second.health().problems),
        format!("past terms: {}", first.past_terms().await?.len()),
    ])
}

/// A shard saves a checkpoint, and moves to a second member when the first one leaves.
async fn use_shards(clients: &Clients, texts: &Texts) -> Result<Journal, Error> {
    let shard_name = texts.at(Place::ShardName);
    let checkpoint = texts.at(Place::Checkpoint).into_bytes();
    let loaded = Arc::new(Mutex::new(Vec::new()));
    let start = |locks: &LockClient, member_name: String| {
        let builder = Shards::builder(locks, texts.at(Place::Group)).initial_names([&shard_name]);
        let shards = builder.member_name(member_name).rebalance_delay(seconds(1)).build()?;
        let work = {
            let checkpoint = checkpoint.clone();
            let loaded = Arc::clone(&loaded);
            move |shard| save_checkpoint(shard, checkpoint.clone(), Arc::clone(&loaded))
        };
        let running = shards.clone();
        tokio::spawn(async move { running.run(work).await });
        Ok::<_, Error>(shards)
    };

    let first = start(&clients.first, texts.at(Place::MemberName))?;
    sleep(4_000).await;
    let second = start(&clients.second, "second".to_owned())?;
    sleep(2_000).await;
    let member_name = second.admin().status().await?.members.remove(0).name;

    first.shutdown().await;
    sleep(4_000).await;

    let status = second.status();
    Ok(vec![
        format!("member name kept: {}", member_name == Some(texts.at(Place::MemberName))),
        format!("checkpoint kept: {}", *loaded.lock().unwrap() == [None, Some(checkpoint)]),
        format!("shard moved: {}, error: {:?}", status.running == [shard_name], status.last_error),
    ])
}

async fn save_checkpoint(
    shard: Shard,
    value: Vec<u8>,
    loaded: Arc<Mutex<Vec<Option<Vec<u8>>>>>,
) -> dynamo_elector::WorkResult {
    let mut checkpoint = shard.checkpoint().await?;
    loaded.lock().unwrap().push(checkpoint.value().map(<[u8]>::to_vec));
    checkpoint.save(value).await?;
    shard.cancelled().await;
    Ok(())
}

#[derive(Debug, Clone, Copy)]
enum Scenario {
    Lock,
    Schedule,
    Shards,
}

fn run(scenario: Scenario, texts: &Texts) -> Result<Journal, Error> {
    simulated(1, async |_| {
        let clients = Clients::new(texts).await?;
        let mut journal = match scenario {
            Scenario::Lock => use_lock(&clients, texts).await?,
            Scenario::Schedule => use_schedule(&clients, texts).await?,
            Scenario::Shards => use_shards(&clients, texts).await?,
        };
        journal.push(format!("loads of credentials: {}", clients.credential_loads.load(Ordering::Relaxed)));
        Ok(journal)
    })
}

/// Runs `scenario`. Whenever the library rejects one of `texts`, replaces that text with a neutral word and retries.
fn run_with_accepted_texts(scenario: Scenario, texts: &mut Texts) -> Journal {
    loop {
        let error = match run(scenario, texts) {
            Ok(journal) => return journal,
            Err(error) => error,
        };
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{scenario:?}: {error}, with {texts:#?}");

        // The longest text in the error message counts as the rejected text, because one text may contain another.
        let message = error.to_string();
        let named = texts.0.iter().filter(|(_, text)| message.contains(text.as_str()));
        let Some((&refused, _)) = named.max_by_key(|(_, text)| text.len()) else {
            panic!("{scenario:?}: the refusal names no text: {error}, with {texts:#?}");
        };
        texts.0.remove(&refused);
    }
}

fn assert_texts_change_nothing(scenario: Scenario) {
    let seeds = std::env::var("TEXT_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let classes = word_classes();

    let neutral_journal = run(scenario, &Texts::default()).unwrap();
    let losses: Vec<_> = neutral_journal.iter().filter(|line| line.contains("kept: false")).collect();
    assert!(losses.is_empty(), "neutral words are lost: {losses:?}");

    for seed in 0..seeds {
        let mut texts = random_texts(seed, &classes);
        let journal = run_with_accepted_texts(scenario, &mut texts);
        assert_eq!(journal, neutral_journal, "seed {seed}, with {texts:#?}");
    }
}

#[test]
fn texts_change_nothing_about_a_lock() {
    assert_texts_change_nothing(Scenario::Lock);
}

#[test]
fn texts_change_nothing_about_a_schedule() {
    assert_texts_change_nothing(Scenario::Schedule);
}

#[test]
fn texts_change_nothing_about_a_group_of_shards() {
    assert_texts_change_nothing(Scenario::Shards);
}

//! This crate's client as a peer process.

use std::collections::HashMap;
use std::time::Duration;

use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::types::AttributeValue;
use aws_smithy_types::base64;
use dynamo_elector::{ErrorKind, FencingTokens, LeaseFormat, Lock, LockClient, ReleaseOutcome, Timing};
use dynamo_elector_rig::clock::{instant, now};
use dynamo_elector_rig::peer::Settings;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use tokio::runtime::Runtime;

use super::commands::{
    Commands, TICK_INTERVAL, exit_at_end_of_input, parse_attributes, parse_data, parse_millis, print_error, serve,
};

/// The environment variables that choose the client's `LeaseFormat` and `FencingTokens`. Each holds a variant's name.
pub(crate) const LEASE_FORMAT_VARIABLE: &str = "PEER_LEASE_FORMAT";
pub(crate) const FENCING_TOKENS_VARIABLE: &str = "PEER_FENCING_TOKENS";

/// A client of this crate with the settings of a peer, for a peer process or for the test itself.
pub(crate) async fn client(
    settings: &Settings,
    lease_format: LeaseFormat,
    fencing_tokens: FencingTokens,
) -> LockClient {
    let poll = settings.poll.expect("the tests set the poll interval");
    let timing = Timing::builder().lease(settings.lease).poll(poll).heartbeat(settings.heartbeat).build().unwrap();

    LockClient::builder(&renewing_client(&settings.endpoint, &ShortLived::default()), &settings.table)
        .owner(&settings.owner)
        .lease_format(lease_format)
        .fencing_tokens(fencing_tokens)
        .timing(timing)
        .build()
        .await
        .unwrap()
}

struct OurPeer {
    runtime: Runtime,
    locks: LockClient,
    held: HashMap<String, Lock>,
    /// The client that sends the fenced writes of a contender.
    dynamodb: aws_sdk_dynamodb::Client,
}

pub(super) fn main() {
    let settings = Settings::from_env();
    let lease_format = match std::env::var(LEASE_FORMAT_VARIABLE).as_deref() {
        Ok("Milliseconds") => LeaseFormat::Milliseconds,
        _ => LeaseFormat::GoDuration,
    };
    let fencing_tokens = match std::env::var(FENCING_TOKENS_VARIABLE).as_deref() {
        Ok("FenceRecord") => FencingTokens::FenceRecord,
        _ => FencingTokens::LockRecord,
    };

    let runtime = Runtime::new().unwrap();
    let locks = runtime.block_on(client(&settings, lease_format, fencing_tokens));
    let dynamodb = renewing_client(&settings.endpoint, &ShortLived::default());
    let mut peer = OurPeer { runtime, locks, held: HashMap::new(), dynamodb };
    serve("dynamo-elector", env!("CARGO_PKG_VERSION"), &mut peer);
}

fn describe(error: dynamo_elector::Error) -> String {
    format!("{:?} {error}", error.kind())
}

impl Commands for OurPeer {
    fn execute(&mut self, command: &str, arguments: &[&str]) -> Result<String, String> {
        match (command, arguments) {
            ("acquire", [key, wait, data, attributes]) => self.acquire(key, parse_millis(wait), data, attributes),
            ("try", [key]) => self.try_acquire(key),
            ("release", [key, "keep"]) => self.release(key),
            ("believes", [key]) => {
                let is_valid = self.held.get(*key).is_some_and(Lock::is_valid);
                Ok(if is_valid { "yes" } else { "no" }.into())
            }
            ("get", [key]) => self.get(key),
            ("contend", [key, hold, pause]) => self.contend(key, parse_millis(hold), parse_millis(pause)),
            _ => Err(format!("not a command: {command} {arguments:?}")),
        }
    }
}

impl OurPeer {
    fn acquire(&mut self, key: &str, wait: Duration, data: &str, attributes: &str) -> Result<String, String> {
        let mut acquire = self.locks.acquire(key).wait_up_to(wait);
        if let Some(data) = parse_data(data) {
            acquire = acquire.data(base64::decode(data).unwrap());
        }
        for (name, value) in parse_attributes(attributes) {
            acquire = acquire.attribute(name, AttributeValue::S(value.to_owned()));
        }

        let lock = match self.runtime.block_on(async { acquire.await }) {
            Ok(lock) => lock,
            Err(error) if error.kind() == ErrorKind::Timeout => return Ok("refused".into()),
            Err(error) => return Err(describe(error)),
        };
        self.held.insert(key.to_owned(), lock);
        Ok("acquired".into())
    }

    fn try_acquire(&mut self, key: &str) -> Result<String, String> {
        let tried = self.runtime.block_on(self.locks.try_acquire(key)).map_err(describe)?;
        let Some(lock) = tried else { return Ok("refused".into()) };
        self.held.insert(key.to_owned(), lock);
        Ok("acquired".into())
    }

    fn release(&mut self, key: &str) -> Result<String, String> {
        let lock = self.held.remove(key).ok_or("not held")?;
        let outcome = self.runtime.block_on(async { lock.release().await }).map_err(describe)?;
        Ok(if outcome == ReleaseOutcome::Released { "released" } else { "lost" }.into())
    }

    fn get(&self, key: &str) -> Result<String, String> {
        let record = self.runtime.block_on(self.locks.get(key)).map_err(describe)?;
        let Some(record) = record else { return Ok("absent".into()) };

        let lease_ms = record.lease().as_millis();
        let released = u8::from(record.is_released());
        let expired = u8::from(record.is_expired());
        let data = record.data().map_or("-".into(), base64::encode);
        Ok(format!("record {} {lease_ms} {released} {expired} {data}", record.owner()))
    }

    fn contend(&self, key: &str, hold: Duration, pause: Duration) -> ! {
        exit_at_end_of_input();
        self.runtime.block_on(async {
            loop {
                match self.locks.acquire(key).await {
                    Ok(lock) => self.hold_and_release(lock, hold).await,
                    Err(error) => print_error(&describe(error)),
                }
                tokio::time::sleep(pause).await;
            }
        })
    }

    /// Holds the lock for up to `hold`, reports the term on stdout, and releases the lock. Also sends one fenced write,
    /// which `PROTOCOL.md` does not require.
    async fn hold_and_release(&self, lock: Lock, hold: Duration) {
        let start = instant();
        let fencing_token = match lock.fencing_token() {
            Ok(fencing_token) => fencing_token,
            Err(error) => {
                print_error(&describe(error));
                return;
            }
        };
        println!("from {} {fencing_token}", now());
        self.send_fenced_write(fencing_token).await;

        while lock.is_valid() && start.elapsed() < hold {
            println!("tick {}", now());
            tokio::time::sleep(TICK_INTERVAL).await;
        }

        println!("to {}", now());
        let _ = lock.release().await;
    }

    /// Appends the fencing token to an item of the table `journal`. The table refuses the write if a holder with a
    /// higher fencing token has written before (R6, I4).
    async fn send_fenced_write(&self, fencing_token: u64) {
        let entry = AttributeValue::N(fencing_token.to_string());
        let append = self
            .dynamodb
            .update_item()
            .table_name("journal")
            .key("key", AttributeValue::S("journal".into()))
            .update_expression("SET fence = :token, entries = list_append(if_not_exists(entries, :none), :entry)")
            .condition_expression("attribute_not_exists(fence) OR fence <= :token")
            .expression_attribute_values(":token", entry.clone())
            .expression_attribute_values(":none", AttributeValue::L(Vec::new()))
            .expression_attribute_values(":entry", AttributeValue::L(vec![entry]));

        match append.send().await {
            Ok(_) => println!("journal {fencing_token}"),
            Err(error) if error.code() == Some("ConditionalCheckFailedException") => println!("fenced {fencing_token}"),
            Err(error) => print_error(&format!("{error:?}")),
        }
    }
}

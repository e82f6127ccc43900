//! Which writes a fence refuses and which ones it applies, on the user's own items.

use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::operation::transact_write_items::TransactWriteItemsError;
use aws_sdk_dynamodb::types::{
    AttributeDefinition, AttributeValue, BillingMode, ConditionCheck, Delete, KeySchemaElement, KeyType, Put,
    ReturnValuesOnConditionCheckFailure, ScalarAttributeType, TransactWriteItem, Update,
};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{
    Elector, Embedded, EndReason, ErrorKind, FenceCondition, Fenced, FencingTokens, Leadership, LockClient,
};

use crate::fixture::{candidate, fence_record};
use crate::support::{Item, Lines, key_of, kind, number, refusal, since, sleep, text, within};

const REFUSED: &str = "ConditionalCheckFailedException";

/// Users write with their own client, in their own table.
async fn schedule(engine: &Embedded) -> Client {
    let client = engine.client();
    let id = AttributeDefinition::builder().attribute_name("id").attribute_type(ScalarAttributeType::S);
    let key = KeySchemaElement::builder().attribute_name("id").key_type(KeyType::Hash).build().unwrap();
    let create = client.create_table().table_name("schedule").billing_mode(BillingMode::PayPerRequest);
    create.attribute_definitions(id.build().unwrap()).key_schema(key).send().await.unwrap();
    client
}

async fn read(client: &Client, id: &str) -> Option<Item> {
    client.get_item().table_name("schedule").key("id", text(id)).consistent_read(true).send().await.unwrap().item
}

/// The error code of a refused write, or `None` if it was applied.
async fn update(client: &Client, fence: &FenceCondition, id: &str, by: &str) -> Option<String> {
    let update = client.update_item().table_name("schedule").key("id", text(id));
    let update = update.update_expression("SET written = :by").expression_attribute_values(":by", text(by));
    code(fence.apply_to(update).unwrap().send().await)
}

async fn put(client: &Client, fence: &FenceCondition, id: &str, by: &str) -> Option<String> {
    let put = client.put_item().table_name("schedule").item("id", text(id)).item("written", text(by));
    code(fence.apply_to(put).unwrap().send().await)
}

fn code<T, E: ProvideErrorMetadata>(sent: Result<T, E>) -> Option<String> {
    sent.err().map(|error| error.code().unwrap_or("no answer").to_owned())
}

/// A put in one transaction with a check of the fence record. Returns the reasons of its cancellation, or none if it
/// was applied.
async fn checked(client: &Client, check: ConditionCheck, id: &str, by: &str) -> Vec<String> {
    let put = Put::builder().table_name("schedule").item("id", text(id)).item("written", text(by)).build().unwrap();
    transaction(client, vec![check.into_item(), TransactWriteItem::builder().put(put).build()]).await
}

async fn transaction(client: &Client, parts: Vec<TransactWriteItem>) -> Vec<String> {
    match client.transact_write_items().set_transact_items(Some(parts)).send().await {
        Ok(_) => Vec::new(),
        Err(error) => match error.as_service_error() {
            Some(TransactWriteItemsError::TransactionCanceledException(cancelled)) => {
                let reasons = cancelled.cancellation_reasons().iter();
                reasons.map(|reason| reason.code().unwrap_or("None").to_owned()).collect()
            }
            _ => panic!("{error:?}"),
        },
    }
}

trait IntoItem {
    fn into_item(self) -> TransactWriteItem;
}

impl IntoItem for ConditionCheck {
    fn into_item(self) -> TransactWriteItem {
        TransactWriteItem::builder().condition_check(self).build()
    }
}

fn elector(locks: &LockClient) -> Elector {
    Elector::builder(locks, "nightly-billing").build().unwrap()
}

/// A leader that is cut off, and the next leader.
async fn deposed_and_newer(engine: &Embedded, fencing: FencingTokens) -> (Leadership, Leadership) {
    let locks = candidate().on(engine).with(|settings| settings.fencing_tokens(fencing)).await;
    let deposed = elector(&locks).campaign().await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    let others = locks.peer(2).with(|settings| settings.fencing_tokens(fencing)).await;
    let newer = within(30_000, elector(&others).campaign()).await.unwrap();
    assert!(newer.is_valid(), "the lease has ended: {:?}", newer.end_reason());
    assert!(!deposed.is_valid());
    assert!(newer.fence().number() > deposed.fence().number());
    (deposed, newer)
}

#[tokio::test(start_paused = true)]
async fn fence_condition_rejects_deposed_leader() {
    for fencing in [FencingTokens::LockRecord, FencingTokens::FenceRecord] {
        let engine = Embedded::in_memory().unwrap();
        let client = schedule(&engine).await;
        let (deposed, newer) = deposed_and_newer(&engine, fencing).await;
        let (old, new) = (deposed.fence().condition(), newer.fence().condition());
        assert_eq!(
            update(&client, &old, "updated", "old").await,
            None,
            "the newer leader has not written this item yet"
        );
        assert_eq!(update(&client, &new, "updated", "new").await, None);
        assert_eq!(update(&client, &old, "updated", "late").await.as_deref(), Some(REFUSED), "{fencing:?}");
        assert_eq!(
            put(&client, &old, "updated", "late").await.as_deref(),
            Some(REFUSED),
            "an update protects against a put, too"
        );
        assert_eq!(put(&client, &old, "put", "old").await, None);
        assert_eq!(put(&client, &new, "put", "new").await, None);
        assert_eq!(put(&client, &old, "put", "late").await.as_deref(), Some(REFUSED), "{fencing:?}");
        assert_eq!(
            update(&client, &old, "put", "late").await.as_deref(),
            Some(REFUSED),
            "a put protects against an update, too"
        );
        for id in ["updated", "put"] {
            let item = [("id", text(id)), ("written", text("new")), ("fencingToken", number(2))];
            assert_eq!(read(&client, id).await, Some(item.map(|(name, is)| (name.to_owned(), is)).into()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_check_rejects_deposed_leader() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(fence_record).await;
    let deposed = elector(&locks).campaign().await.unwrap();
    let fence = deposed.fence();
    assert!(checked(&client, fence.condition_check().unwrap(), "first", "old").await.is_empty());
    locks.faults.set(|_| Fault::LoseRequest);
    deposed.cancelled().await;
    assert!(
        checked(&client, fence.condition_check().unwrap(), "second", "old").await.is_empty(),
        "there is no newer leader yet"
    );
    let others = locks.peer(2).with(fence_record).await;
    let newer = within(30_000, elector(&others).campaign()).await.unwrap();
    let late = checked(&client, fence.condition_check().unwrap(), "third", "late").await;
    assert_eq!(late, ["ConditionalCheckFailed", "None"]);
    assert_eq!(read(&client, "third").await, None, "although the newer leader has not written it");
    let gone = Delete::builder().table_name("schedule").key("id", text("first")).build().unwrap();
    let gone = TransactWriteItem::builder().delete(gone).build();
    let late = transaction(&client, vec![gone.clone(), fence.condition_check().unwrap().into_item()]).await;
    assert_eq!(late, ["None", "ConditionalCheckFailed"]);
    assert!(read(&client, "first").await.is_some());
    let check = newer.view().fence().condition_check().unwrap();
    assert!(transaction(&client, vec![gone, check.clone().into_item()]).await.is_empty());
    assert_eq!(read(&client, "first").await, None);
    assert!(checked(&client, check, "third", "new").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn leader_can_repeat_fenced_writes() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(fence_record).await;
    let leadership = elector(&locks).campaign().await.unwrap();
    let (fence, from) = (leadership.fence(), locks.faults.calls().len());
    for round in 0..12 {
        let by = format!("round {round}");
        assert_eq!(update(&client, &fence.condition(), "updated", &by).await, None);
        assert_eq!(put(&client, &fence.condition(), "put", &by).await, None);
        assert!(checked(&client, fence.condition_check().unwrap(), "checked", &by).await.is_empty());
        assert_eq!(read(&client, "checked").await.unwrap()["written"], text(&by));
        sleep(1_000).await;
    }
    assert!(leadership.is_valid());
    let heartbeats = since(&locks.faults, from);
    assert!((4..=6).contains(&heartbeats.len()), "{} heartbeats", heartbeats.len());
    assert!(
        heartbeats.iter().all(|call| key_of(call) == "nightly-billing"),
        "heartbeats do not write the fence record"
    );
}

/// A fence does not delay the release, and the writes that it guards are refused afterwards.
#[tokio::test(start_paused = true)]
async fn fence_outlives_leadership_without_delaying_release() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(fence_record).await;
    let elector = elector(&locks);
    let leadership = elector.campaign().await.unwrap();
    let fence = leadership.fence();
    assert_eq!(fence.number(), leadership.fencing_token());
    let start = tokio::time::Instant::now();
    leadership.resign().await;
    assert!(start.elapsed().as_millis() < 500, "the release waited {:?}", start.elapsed());
    let next = within(6_000, elector.campaign()).await.unwrap();
    assert_eq!(next.fence().number(), 2);
    assert_eq!(checked(&client, fence.condition_check().unwrap(), "a", "late").await[0], "ConditionalCheckFailed");
    assert!(checked(&client, next.fence().condition_check().unwrap(), "a", "new").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn fence_preserves_user_conditions_and_placeholders() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).await;
    let leadership = elector(&locks).campaign().await.unwrap();
    let fence = leadership.fence().condition();
    // Names that clash with the fence's own, keywords inside of words, all four clauses, and an OR that must stay one
    // operand.
    let write = |hour: &str| {
        client
            .update_item()
            .table_name("schedule")
            .key("id", text("one"))
            .update_expression(
                "remove #electorFence Set prefs.opens = :electorFence, #set = :set add runs :one DELETE tags :tags",
            )
            .condition_expression("prefs.opens <> :electorFence OR attribute_not_exists(id)")
            .expression_attribute_names("#electorFence", "old")
            .expression_attribute_names("#set", "set")
            .expression_attribute_values(":electorFence", text(hour))
            .expression_attribute_values(":set", text("x"))
            .expression_attribute_values(":one", number(1))
            .expression_attribute_values(":tags", AttributeValue::Ss(vec!["a".into()]))
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
    };
    let item = client.put_item().table_name("schedule").item("id", text("one")).item("old", text("x"));
    let prefs = AttributeValue::M([("opens".to_owned(), text("1"))].into());
    let item = item.item("prefs", prefs).item("tags", AttributeValue::Ss(vec!["a".into(), "b".into()]));
    assert_eq!(code(fence.apply_to(item).unwrap().send().await), None);
    assert_eq!(code(fence.apply_to(write("2")).unwrap().send().await), None);
    let written = read(&client, "one").await.unwrap();
    assert_eq!(written["prefs"].as_m().unwrap()["opens"], text("2"));
    assert_eq!((&written["runs"], &written["set"]), (&number(1), &text("x")));
    assert_eq!((&written["fencingToken"], written.get("old")), (&number(1), None));
    assert_eq!(written["tags"], AttributeValue::Ss(vec!["b".into()]));
    assert_eq!(written.len(), 6, "no other attributes: {written:?}");
    let refused = code(fence.apply_to(write("2")).unwrap().send().await);
    assert_eq!(refused.as_deref(), Some(REFUSED), "the user's condition refuses, although the fence allows it");
    assert_eq!(read(&client, "one").await.unwrap(), written);
}

/// An `OR` in the user's condition must not bypass the fence.
#[tokio::test(start_paused = true)]
async fn user_condition_cannot_bypass_fence() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let (deposed, newer) = deposed_and_newer(&engine, FencingTokens::LockRecord).await;
    assert_eq!(put(&client, &newer.fence().condition(), "one", "new").await, None);
    let write = || client.put_item().table_name("schedule").item("id", text("one"));
    let fence = deposed.fence().condition();
    for condition in [
        "attribute_exists(id) OR attribute_not_exists(id)",
        "NOT attribute_exists(x)",
        "(attribute_exists(id) OR attribute_exists(x))",
        "(attribute_exists(id)) OR (attribute_exists(x))",
    ] {
        let write = write().condition_expression(condition);
        assert_eq!(code(fence.apply_to(write).unwrap().send().await).as_deref(), Some(REFUSED), "{condition}");
    }
    for condition in ["attribute_exists(id) OR (attribute_exists(x)", "attribute_exists(id)) OR (attribute_exists(x)"] {
        assert_eq!(kind(fence.apply_to(write().condition_expression(condition))), ErrorKind::InvalidInput);
    }
    // If the user replaces the fence's expressions, the store reports an error, because the fence's placeholders are
    // unused.
    let replaced = fence.apply_to(write()).unwrap().condition_expression("attribute_exists(id)");
    assert_eq!(code(replaced.send().await).as_deref(), Some("ValidationException"));
    let write = || client.update_item().table_name("schedule").key("id", text("one"));
    let replaced = fence.apply_to(write()).unwrap().condition_expression("attribute_exists(id)");
    assert_eq!(code(replaced.send().await).as_deref(), Some("ValidationException"));
    let replaced = newer.fence().condition().apply_to(write()).unwrap().update_expression("REMOVE written");
    assert_eq!(code(replaced.send().await).as_deref(), Some("ValidationException"));
    assert_eq!(read(&client, "one").await.unwrap()["written"], text("new"));
}

#[tokio::test(start_paused = true)]
async fn fence_guards_updates_and_puts_in_transactions() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let (deposed, newer) = deposed_and_newer(&engine, FencingTokens::LockRecord).await;
    let parts = |leadership: &Leadership, by: &str| {
        let fence = leadership.fence().condition().attribute("term");
        let update = Update::builder().table_name("schedule").key("id", text("one"));
        let update = update.update_expression("SET written = :by").expression_attribute_values(":by", text(by));
        let put = Put::builder().table_name("schedule").item("id", text("two")).item("written", text(by));
        let update = fence.apply_to(update).unwrap().build().unwrap();
        let put = fence.apply_to(put).unwrap().build().unwrap();
        vec![TransactWriteItem::builder().update(update).build(), TransactWriteItem::builder().put(put).build()]
    };
    assert!(transaction(&client, parts(&newer, "new")).await.is_empty());
    assert_eq!(transaction(&client, parts(&deposed, "late")).await, ["ConditionalCheckFailed"; 2]);
    assert!(transaction(&client, parts(&newer, "again")).await.is_empty());
    for id in ["one", "two"] {
        let item = read(&client, id).await.unwrap();
        assert_eq!((&item["written"], &item["term"], item.len()), (&text("again"), &number(2), 3));
    }
}

#[tokio::test(start_paused = true)]
async fn non_numeric_fence_attribute_rejects_all_writes() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).await;
    let leadership = elector(&locks).campaign().await.unwrap();
    let non_numeric = client.put_item().table_name("schedule").item("id", text("one")).item("fencingToken", text("1"));
    non_numeric.send().await.unwrap();
    assert_eq!(update(&client, &leadership.fence().condition(), "one", "new").await.as_deref(), Some(REFUSED));
    assert_eq!(update(&client, &leadership.fence().condition().attribute("term"), "one", "new").await, None);
}

#[tokio::test(start_paused = true)]
async fn condition_check_uses_client_key_schema() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(|settings| fence_record(settings).sort_key_name("part")).await;
    let campaign = async |part: &str| {
        let elector = Elector::builder(&locks, ("nightly-billing", part)).build().unwrap();
        within(3_000, elector.campaign()).await.unwrap()
    };
    campaign("one").await.resign().await;
    let (one, two) = (campaign("one").await, campaign("two").await);
    let check = one.fence().condition_check().unwrap();
    let key = [("key", text("nightly-billing#fence")), ("part", text("one"))];
    assert_eq!((check.table_name(), check.key()), ("locks", &key.map(|(name, is)| (name.to_owned(), is)).into()));
    assert_eq!((one.fence().number(), two.fence().number()), (2, 1));
    for leadership in [&one, &two] {
        assert!(checked(&client, leadership.fence().condition_check().unwrap(), "a", "x").await.is_empty());
    }
    let fence = one.fence();
    one.resign().await;
    let _next = campaign("one").await;
    assert_eq!(checked(&client, fence.condition_check().unwrap(), "a", "late").await[0], "ConditionalCheckFailed");
    assert!(
        checked(&client, two.fence().condition_check().unwrap(), "a", "x").await.is_empty(),
        "the other election's term continues"
    );
}

#[tokio::test(start_paused = true)]
async fn condition_check_requires_fence_record() {
    let locks = candidate().await;
    let leadership = elector(&locks).campaign().await.unwrap();
    let check = leadership.fence().condition_check();
    assert!(check.as_ref().unwrap_err().to_string().contains("fencing_tokens(FencingTokens::FenceRecord)"));
    assert_eq!(kind(check), ErrorKind::FencingUnavailable);
    assert_eq!(leadership.view().fence().number(), 1, "the number is available without a fence record");
}

/// A seal conflicts with transactions that check the fence record. No term starts before its number is sealed.
#[tokio::test(start_paused = true)]
async fn election_waits_until_transactions_allow_seal() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(fence_record).await;
    let first = elector(&locks).campaign().await.unwrap();
    let fence = first.fence();
    first.resign().await;
    let locks = locks.peer(2).with(fence_record).await;
    let mut conflicts = 0;
    locks.faults.set(move |call| {
        let seal = call.operation == "UpdateItem" && key_of(call) == "nightly-billing#fence";
        conflicts += u32::from(seal);
        if seal && conflicts <= 10 {
            refusal("TransactionConflictException", "Transaction is ongoing for the item")
        } else {
            Fault::Deliver
        }
    });
    let candidate = elector(&locks);
    let campaign = tokio::spawn(async move { candidate.campaign().await.unwrap() });
    let mut accepted = 0;
    while !campaign.is_finished() {
        // Until the new number is sealed, the previous one is valid, and there is no newer leader.
        let reasons = checked(&client, fence.condition_check().unwrap(), "a", "old").await;
        let sealed = locks.faults.calls().iter().any(|(call, fault)| {
            *fault == Fault::Deliver && call.operation == "UpdateItem" && key_of(call) == "nightly-billing#fence"
        });
        assert_eq!(reasons.is_empty(), !sealed, "{reasons:?}");
        accepted += u32::from(reasons.is_empty());
        sleep(10).await;
    }
    let newer = within(1_000, campaign).await.unwrap();
    assert!(accepted > 10, "{accepted}");
    assert_eq!(newer.fence().number(), 2, "a conflict uses up no number");
    assert_eq!(checked(&client, fence.condition_check().unwrap(), "a", "late").await[0], "ConditionalCheckFailed");
    assert!(checked(&client, newer.fence().condition_check().unwrap(), "a", "new").await.is_empty());
}

/// The fence record of a healthy leader is deleted or restored from a backup. The leader's checks fail until it calls
/// `restore_fence`.
#[tokio::test(start_paused = true)]
async fn leader_restores_its_fence_record() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let locks = candidate().on(&engine).with(fence_record).await;
    elector(&locks).campaign().await.unwrap().resign().await;
    let leads = within(3_000, elector(&locks).campaign()).await.unwrap();
    let check = || leads.fence().condition_check().unwrap();
    let fence = || ("key", text("nightly-billing#fence"));
    assert!(!leads.restore_fence().await.unwrap(), "the fence record is intact");
    for restored in [None, Some(1)] {
        match restored {
            None => crate::support::delete(&engine, "nightly-billing#fence").await,
            Some(old) => crate::support::put(&engine, &[fence(), ("fencingToken", number(old))]).await,
        }
        assert_eq!(checked(&client, check(), "a", "x").await[0], "ConditionalCheckFailed");
        assert!(within(3_000, leads.restore_fence()).await.unwrap(), "{restored:?}");
        assert!(checked(&client, check(), "a", "x").await.is_empty(), "{restored:?}");
        assert!(!leads.restore_fence().await.unwrap());
        assert!(leads.is_valid(), "the lease has ended: {:?}", leads.end_reason());
    }
    crate::support::put(&engine, &[fence(), ("fencingToken", number(3))]).await;
    assert_eq!(kind(leads.restore_fence().await), ErrorKind::NotHeld, "a newer number");
    let plain = candidate().await;
    let leads = elector(&plain).campaign().await.unwrap();
    assert_eq!(kind(leads.restore_fence().await), ErrorKind::FencingUnavailable);
}

/// The deposed leader's clock stood still, so it believes that it leads. It must not restore the deleted fence record
/// with its own number.
#[tokio::test(start_paused = true)]
async fn deposed_leader_cannot_restore_fence_record() {
    let stopped = candidate().with(fence_record).await;
    let deposed = elector(&stopped).campaign().await.unwrap();
    stopped.stand_still(std::time::Duration::from_secs(60));
    let other = stopped.peer(2).with(fence_record).await;
    let newer = within(15_000, elector(&other).campaign()).await.unwrap();
    assert!(deposed.is_valid() && newer.is_valid(), "a stopped clock violates the assumptions");
    crate::support::delete(&stopped.engine, "nightly-billing#fence").await;
    assert!(within(3_000, deposed.restore_fence()).await.is_err());
    assert!(!deposed.is_valid(), "its heartbeat has been refused");
    assert!(within(3_000, newer.restore_fence()).await.unwrap());
    let client = schedule(&stopped.engine).await;
    assert!(checked(&client, newer.fence().condition_check().unwrap(), "a", "x").await.is_empty());
}

/// One call writes, and reports whose condition has refused the write.
#[tokio::test(start_paused = true)]
async fn fenced_write_reports_applied_refused_or_deposed() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let (deposed, newer) = deposed_and_newer(&engine, FencingTokens::FenceRecord).await;
    let put = |id: &str| client.put_item().table_name("schedule").item("id", text(id));
    let update = |id: &str| {
        let update =
            client.update_item().table_name("schedule").key("id", text(id)).update_expression("SET done = :yes");
        update.expression_attribute_values(":yes", AttributeValue::Bool(true))
    };
    let (old, new) = (deposed.fence(), newer.fence());
    assert!(matches!(new.condition().send(put("a")).await.unwrap(), Fenced::Applied(_)));
    assert!(
        matches!(new.condition().send(update("a")).await.unwrap(), Fenced::Applied(_)),
        "a leader can repeat its write"
    );
    assert_eq!(old.condition().send(update("a")).await.unwrap(), Fenced::Deposed);
    assert_eq!(old.condition().send(put("a")).await.unwrap(), Fenced::Deposed);
    let once = put("a").condition_expression("attribute_not_exists(id)");
    assert_eq!(new.condition().send(once).await.unwrap(), Fenced::Refused, "by the user's own condition");

    let part = |id: &str, condition: Option<&str>| {
        let put = Put::builder().table_name("schedule").item("id", text(id));
        let put = put.set_condition_expression(condition.map(str::to_owned)).build().unwrap();
        client.transact_write_items().transact_items(TransactWriteItem::builder().put(put).build())
    };
    assert!(matches!(new.transact(part("b", None)).await.unwrap(), Fenced::Applied(_)));
    assert_eq!(old.transact(part("c", None)).await.unwrap(), Fenced::Deposed);
    assert_eq!(read(&client, "c").await, None, "although the newer leader has not written it");
    let once = part("b", Some("attribute_not_exists(id)"));
    assert_eq!(new.transact(once).await.unwrap(), Fenced::Refused);
    assert_eq!(kind(new.condition().send(put("a").item("fencingToken", number(1))).await), ErrorKind::InvalidInput);
}

/// The fencing tokens of a renamed election begin at 1, so the items of the old one refuse it, although it leads.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn deposed_writer_does_not_go_on_leading() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let put = client.put_item().table_name("schedule").item("id", text("a"));
    put.clone().item("fencingToken", number(1_000)).send().await.unwrap();
    let work = move |leadership: Leadership| {
        let put = put.clone();
        async move {
            leadership.fence().condition().send(put).await?.unless_deposed()?;
            Ok(())
        }
    };
    let locks = candidate().on(&engine).await;
    let (log, _recording) = Lines::record();
    let elector = Elector::builder(&locks, "renamed").on_elected(work).start().unwrap().into_elector();
    sleep(600_000).await;
    assert_eq!(elector.status().latest().last_end, Some(EndReason::WorkFailed));
    assert!(log.text().contains("an election or lock of another name"), "{}", log.text());
}

/// The first attempt is applied, but its response is lost. The newer leader writes the item before the SDK's retry.
#[tokio::test(start_paused = true)]
async fn error_of_a_deposed_writer_says_that_its_write_may_be_stored() {
    let engine = Embedded::in_memory().unwrap();
    let client = schedule(&engine).await;
    let (deposed, newer) = deposed_and_newer(&engine, FencingTokens::LockRecord).await;
    let set = |client: &aws_sdk_dynamodb::Client, attribute: &str| {
        let update = client.update_item().table_name("schedule").key("id", text("a"));
        update.update_expression(format!("SET {attribute} = :one")).expression_attribute_values(":one", number(1))
    };
    let faults = Faults::script(|call| if call.number == 0 { Fault::LoseResponse } else { Fault::Deliver });
    let timeouts = aws_sdk_dynamodb::config::timeout::TimeoutConfig::builder();
    let config = engine.client_with_faults(&faults).config().to_builder();
    let config = config.timeout_config(timeouts.operation_attempt_timeout(Duration::from_secs(1)).build());
    let (lossy, old_fence) = (aws_sdk_dynamodb::Client::from_conf(config.build()), deposed.fence().condition());
    let overwrite = async {
        sleep(500).await;
        newer.fence().condition().send(set(&client, "by_new")).await.unwrap()
    };
    let (late, _) = tokio::join!(old_fence.send(set(&lossy, "by_old")), overwrite);
    let error = late.unwrap().unless_deposed().unwrap_err();
    let stored = client.get_item().table_name("schedule").key("id", text("a")).send().await.unwrap().item.unwrap();
    assert!(stored.contains_key("by_old") && stored.contains_key("by_new"), "{stored:?}");
    assert!(error.to_string().contains("an earlier attempt may have been applied"), "{error}");
}

#[test]
fn only_a_deposition_is_an_error() {
    assert_eq!(Fenced::Applied(7).unless_deposed().unwrap(), Some(7));
    assert_eq!(Fenced::<u8>::Refused.unless_deposed().unwrap(), None);
    assert_eq!(kind(Fenced::<u8>::Deposed.unless_deposed()), ErrorKind::NotHeld);
}

/// Another transaction holds the item. Nothing was applied, and the SDK does not retry by itself.
#[tokio::test(start_paused = true)]
async fn fenced_write_is_retried_after_transaction_conflict() {
    let engine = Embedded::in_memory().unwrap();
    schedule(&engine).await;
    let (_, newer) = deposed_and_newer(&engine, FencingTokens::FenceRecord).await;
    let faults = Faults::none();
    let client = engine.client_with_faults(&faults);
    let mut conflicts = 0;
    faults.set(move |call| {
        conflicts += 1;
        match call.operation.as_str() {
            _ if conflicts % 4 == 0 => Fault::Deliver,
            "TransactWriteItems" => Fault::Respond {
                status: 400,
                body: r#"{"__type": "com.amazonaws.dynamodb.v20120810#TransactionCanceledException", "Message": "cancelled",
                    "CancellationReasons": [{"Code": "None"}, {"Code": "TransactionConflict"}]}"#
                    .to_owned(),
            },
            _ => refusal("TransactionConflictException", "Transaction is ongoing for the item"),
        }
    });
    let put = client.put_item().table_name("schedule").item("id", text("a"));
    assert!(matches!(newer.fence().condition().send(put).await.unwrap(), Fenced::Applied(_)));
    let put = Put::builder().table_name("schedule").item("id", text("b")).build().unwrap();
    let part = TransactWriteItem::builder().put(put).build();
    let sent = newer.fence().transact(client.transact_write_items().transact_items(part)).await.unwrap();
    assert!(matches!(sent, Fenced::Applied(_)));
    assert_eq!(faults.calls().len(), 8, "three conflicts each");
    faults.set(|_| Fault::AccessDenied);
    let put = client.put_item().table_name("schedule").item("id", text("a"));
    assert_eq!(kind(newer.fence().condition().send(put).await), ErrorKind::AccessDenied);
}

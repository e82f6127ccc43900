//! Which writes to the user's own items a fence refuses, and which it allows.

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::types::{AttributeValue, Delete, ReturnValuesOnConditionCheckFailure, TransactWriteItem, Update};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, Fenced, FencingTokens, Leadership};
use serde_json::json;
use tokio::time::Instant;

use super::user_table::Outcome::{Applied, ConditionFailed, InvalidRequest, PartsFailed};
use super::user_table::{TABLE, UserTable, check_part, new_put, outcome, put_part};
use super::{is_seal, on_seals, transaction_conflict};
use crate::checks::{
    Requests, assert_contains, assert_error, assert_in_range, assert_invalid, assert_lacks, assert_matches,
    assert_valid, case,
};
use crate::fixture::{candidate, fence_record};
use crate::setup::{Attribute, FenceRecordLoss, new_elector, put_fence_record};
use crate::support::{Item, Lines, cut, delete, key_of, kind, millis, number, seconds, sleep, text, within};

fn item<const N: usize>(attributes: [Attribute; N]) -> Item {
    attributes.map(|(name, value)| (name.to_owned(), value)).into()
}

/// Returns the leaderships of a leader that a network partition has deposed, and of its successor.
async fn deposed_and_newer(engine: &Embedded, fencing: FencingTokens) -> (Leadership, Leadership) {
    let locks = candidate().on(engine).with(|settings| settings.fencing_tokens(fencing)).await;
    let deposed = new_elector(&locks, "job").campaign().await.unwrap();

    cut(&locks.faults);
    let other = locks.peer(2).with(|settings| settings.fencing_tokens(fencing)).await;
    let newer = within(30_000, new_elector(&other, "job").campaign()).await.unwrap();

    assert_valid(&newer);
    assert_invalid(&deposed);
    assert_in_range("the deposed leader's fencing token", deposed.fence().number(), ..newer.fence().number());
    (deposed, newer)
}

/// A condition rejects the deposed leader only on items that the newer leader has written.
#[tokio::test(start_paused = true)]
async fn fence_condition_rejects_deposed_leader() {
    for fencing in [FencingTokens::LockRecord, FencingTokens::FenceRecord] {
        let _case = case!(fencing);
        let table = UserTable::new().await;
        let (deposed, newer) = deposed_and_newer(&table.engine, fencing).await;
        let old = deposed.fence().condition();
        let new = newer.fence().condition();

        assert_eq!(table.fenced_update(&old, "updated", "old").await, Applied);
        assert_eq!(table.fenced_update(&new, "updated", "new").await, Applied);
        assert_eq!(table.fenced_update(&old, "updated", "late").await, ConditionFailed);
        assert_eq!(table.fenced_put(&old, "updated", "late").await, ConditionFailed);

        assert_eq!(table.fenced_put(&old, "put", "old").await, Applied);
        assert_eq!(table.fenced_put(&new, "put", "new").await, Applied);
        assert_eq!(table.fenced_put(&old, "put", "late").await, ConditionFailed);
        assert_eq!(table.fenced_update(&old, "put", "late").await, ConditionFailed);

        for id in ["updated", "put"] {
            let expected = item([("id", text(id)), ("written", text("new")), ("fencingToken", number(2))]);
            assert_eq!(table.read(id).await, Some(expected));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_check_rejects_deposed_leader() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    let deposed = new_elector(&locks, "job").campaign().await.unwrap();
    let old = deposed.fence();
    assert_eq!(table.checked_put(&old, "first", "old").await, Applied);

    // The transaction's check of the fence record still passes after the term, as long as there is no newer leader.
    cut(&locks.faults);
    deposed.cancelled().await;
    assert_eq!(table.checked_put(&old, "second", "old").await, Applied);

    // After the next election the check fails, even for items that the newer leader has not written.
    let other = locks.peer(2).with(fence_record).await;
    let newer = within(30_000, new_elector(&other, "job").campaign()).await.unwrap();
    assert_eq!(table.checked_put(&old, "third", "late").await, PartsFailed(vec![0]));
    assert_eq!(table.read("third").await, None);

    let deletion = Delete::builder().table_name(TABLE).key("id", text("first")).build().unwrap();
    let deletion = TransactWriteItem::builder().delete(deletion).build();
    assert_eq!(table.transact([deletion.clone(), check_part(&old)]).await, PartsFailed(vec![1]));
    assert_ne!(table.read("first").await, None);

    let new = newer.view().fence();
    assert_eq!(table.transact([deletion, check_part(&new)]).await, Applied);
    assert_eq!(table.read("first").await, None);
    assert_eq!(table.checked_put(&new, "third", "new").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn leader_can_repeat_fenced_writes() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    let leadership = new_elector(&locks, "job").campaign().await.unwrap();
    let fence = leadership.fence();
    let heartbeats = Requests::from_now(&locks.faults);

    for round in 0..12 {
        let written = format!("round {round}");
        assert_eq!(table.fenced_update(&fence.condition(), "updated", &written).await, Applied);
        assert_eq!(table.fenced_put(&fence.condition(), "put", &written).await, Applied);
        assert_eq!(table.checked_put(&fence, "checked", &written).await, Applied);
        assert_eq!(table.read("checked").await.unwrap()["written"], text(&written));
        sleep(1_000).await;
    }

    assert_valid(&leadership);
    assert_in_range("the number of heartbeats", heartbeats.count(), 4..=6);
    heartbeats.assert_none_matching("heartbeats must write only the election's record", |call| key_of(call) != "job");
}

#[tokio::test(start_paused = true)]
async fn fence_outlives_leadership_without_delaying_release() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    let elector = new_elector(&locks, "job");
    let leadership = elector.campaign().await.unwrap();
    let fence = leadership.fence();
    assert_eq!(fence.number(), leadership.fencing_token());

    let start = Instant::now();
    leadership.resign().await;
    assert_in_range("the time until the release", start.elapsed(), ..millis(500));

    let next = within(6_000, elector.campaign()).await.unwrap();
    assert_eq!(next.fence().number(), 2);
    assert_eq!(table.checked_put(&fence, "a", "late").await, PartsFailed(vec![0]));
    assert_eq!(table.checked_put(&next.fence(), "a", "new").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn fence_preserves_user_conditions_and_placeholders() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).await;
    let leadership = new_elector(&locks, "job").campaign().await.unwrap();
    let fence = leadership.fence().condition();
    let put = table
        .put_request("one")
        .item("old", text("x"))
        .item("prefs", AttributeValue::M(item([("opens", text("1"))])))
        .item("tags", AttributeValue::Ss(vec!["a".into(), "b".into()]));
    assert_eq!(outcome(fence.apply_to(put).unwrap().send().await), Applied);

    // This update is hard to rewrite: its placeholders clash with the fence's own or look like keywords, it has all
    // four clauses, and its condition has an OR.
    let expression =
        "remove #electorFence Set prefs.opens = :electorFence, #set = :set add runs :one DELETE tags :tags";
    let update = table
        .update_request("one")
        .update_expression(expression)
        .condition_expression("prefs.opens <> :electorFence OR attribute_not_exists(id)")
        .expression_attribute_names("#electorFence", "old")
        .expression_attribute_names("#set", "set")
        .expression_attribute_values(":electorFence", text("2"))
        .expression_attribute_values(":set", text("x"))
        .expression_attribute_values(":one", number(1))
        .expression_attribute_values(":tags", AttributeValue::Ss(vec!["a".into()]))
        .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld);
    assert_eq!(outcome(fence.apply_to(update.clone()).unwrap().send().await), Applied);

    let expected = item([
        ("id", text("one")),
        ("prefs", AttributeValue::M(item([("opens", text("2"))]))),
        ("runs", number(1)),
        ("set", text("x")),
        ("tags", AttributeValue::Ss(vec!["b".into()])),
        ("fencingToken", number(1)),
    ]);
    assert_eq!(table.read("one").await.unwrap(), expected);

    // The user's condition refuses the same update a second time, although the fence allows it.
    assert_eq!(outcome(fence.apply_to(update).unwrap().send().await), ConditionFailed);
    assert_eq!(table.read("one").await.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn user_condition_cannot_bypass_fence() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::LockRecord).await;
    let old = deposed.fence().condition();
    let new = newer.fence().condition();
    assert_eq!(table.fenced_put(&new, "one", "new").await, Applied);

    for true_condition in [
        "attribute_exists(id) OR attribute_not_exists(id)",
        "NOT attribute_exists(x)",
        "(attribute_exists(id) OR attribute_exists(x))",
        "(attribute_exists(id)) OR (attribute_exists(x))",
    ] {
        let put = table.put_request("one").condition_expression(true_condition);
        assert_eq!(outcome(old.apply_to(put).unwrap().send().await), ConditionFailed, "{true_condition}");
    }

    for unbalanced in ["attribute_exists(id) OR (attribute_exists(x)", "attribute_exists(id)) OR (attribute_exists(x)"]
    {
        let put = table.put_request("one").condition_expression(unbalanced);
        assert_eq!(kind(old.apply_to(put)), ErrorKind::InvalidInput, "{unbalanced}");
    }

    // If the user replaces an expression after `apply_to`, DynamoDB rejects the fence's unused placeholders.
    let replaced = old.apply_to(table.put_request("one")).unwrap().condition_expression("attribute_exists(id)");
    assert_eq!(outcome(replaced.send().await), InvalidRequest);
    let replaced = old.apply_to(table.update_request("one")).unwrap().condition_expression("attribute_exists(id)");
    assert_eq!(outcome(replaced.send().await), InvalidRequest);
    let replaced = new.apply_to(table.update_request("one")).unwrap().update_expression("REMOVE written");
    assert_eq!(outcome(replaced.send().await), InvalidRequest);

    assert_eq!(table.read("one").await.unwrap()["written"], text("new"));
}

#[tokio::test(start_paused = true)]
async fn fence_guards_updates_and_puts_in_transactions() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::LockRecord).await;
    let update_and_put = |leadership: &Leadership, written: &str| {
        let fence = leadership.fence().condition().attribute("term");
        let update = Update::builder().table_name(TABLE).key("id", text("one"));
        let update = update.update_expression("SET written = :by").expression_attribute_values(":by", text(written));
        let update = fence.apply_to(update).unwrap().build().unwrap();
        let put = fence.apply_to(new_put("two").item("written", text(written))).unwrap();
        [TransactWriteItem::builder().update(update).build(), put_part(put)]
    };

    assert_eq!(table.transact(update_and_put(&newer, "new")).await, Applied);
    assert_eq!(table.transact(update_and_put(&deposed, "late")).await, PartsFailed(vec![0, 1]));
    assert_eq!(table.transact(update_and_put(&newer, "again")).await, Applied);

    for id in ["one", "two"] {
        let expected = item([("id", text(id)), ("written", text("again")), ("term", number(2))]);
        assert_eq!(table.read(id).await, Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn non_numeric_fence_attribute_rejects_all_writes() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).await;
    let leadership = new_elector(&locks, "job").campaign().await.unwrap();
    let fence = leadership.fence().condition();

    table.put_request("one").item("fencingToken", text("1")).send().await.unwrap();

    assert_eq!(table.fenced_update(&fence, "one", "new").await, ConditionFailed);
    assert_eq!(table.fenced_update(&fence.attribute("term"), "one", "new").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn condition_check_uses_client_key_schema() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(|settings| fence_record(settings).sort_key_name("part")).await;
    let campaign = async |part: &str| {
        let elector = Elector::builder(&locks, ("job", part)).build().unwrap();
        within(3_000, elector.campaign()).await.unwrap()
    };
    campaign("one").await.resign().await;
    let one = campaign("one").await;
    let two = campaign("two").await;

    let check = one.fence().condition_check().unwrap();
    assert_eq!(check.table_name(), "locks");
    assert_eq!(check.key(), &item([("key", text("job#fence")), ("part", text("one"))]));
    assert_eq!(one.fence().number(), 2);
    assert_eq!(two.fence().number(), 1);
    assert_eq!(table.checked_put(&one.fence(), "a", "x").await, Applied);
    assert_eq!(table.checked_put(&two.fence(), "a", "x").await, Applied);

    // A new term of one election does not affect the election with the other sort key.
    let old = one.fence();
    one.resign().await;
    let _next = campaign("one").await;
    assert_eq!(table.checked_put(&old, "a", "late").await, PartsFailed(vec![0]));
    assert_eq!(table.checked_put(&two.fence(), "a", "x").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn condition_check_requires_fence_record() {
    let locks = candidate().await;
    let leadership = new_elector(&locks, "job").campaign().await.unwrap();

    let check = leadership.fence().condition_check();

    assert_contains(check.as_ref().unwrap_err(), "fencing_tokens(FencingTokens::FenceRecord)");
    assert_eq!(kind(check), ErrorKind::FencingUnavailable);
    assert_eq!(leadership.view().fence().number(), 1, "the fencing token is available without a fence record");
}

/// DynamoDB refuses a new leader's write of the fence record while a transaction is checking that record.
#[tokio::test(start_paused = true)]
async fn election_waits_until_transactions_allow_seal() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    let first = new_elector(&locks, "job").campaign().await.unwrap();
    let old = first.fence();
    first.resign().await;

    let other = locks.peer(2).with(fence_record).await;
    on_seals(&other.faults, |seal| if seal <= 10 { transaction_conflict() } else { Fault::Deliver });
    let elector = new_elector(&other, "job");
    let campaign = tokio::spawn(async move { elector.campaign().await.unwrap() });

    // The old leader's transactions succeed exactly until the new fencing token is written to the fence record.
    let mut applied_writes = 0;
    while !campaign.is_finished() {
        let written = table.checked_put(&old, "a", "old").await;
        let is_sealed = other.faults.calls().iter().any(|(call, fault)| is_seal(call) && *fault == Fault::Deliver);
        if is_sealed {
            assert_eq!(written, PartsFailed(vec![0]));
        } else {
            assert_eq!(written, Applied);
            applied_writes += 1;
        }
        sleep(10).await;
    }

    let newer = within(1_000, campaign).await.unwrap();
    assert_in_range("the number of writes before the seal", applied_writes, 11..);
    assert_eq!(newer.fence().number(), 2, "a conflict must not use up a fencing token");
    assert_eq!(table.checked_put(&old, "a", "late").await, PartsFailed(vec![0]));
    assert_eq!(table.checked_put(&newer.fence(), "a", "new").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn leader_restores_its_fence_record() {
    let table = UserTable::new().await;
    let locks = candidate().on(&table.engine).with(fence_record).await;
    new_elector(&locks, "job").campaign().await.unwrap().resign().await;
    let leadership = within(3_000, new_elector(&locks, "job").campaign()).await.unwrap();
    assert!(!leadership.restore_fence().await.unwrap(), "an intact fence record needs no restoring");

    for loss in [FenceRecordLoss::Deleted, FenceRecordLoss::RolledBackToFirstTerm] {
        let _case = case!(loss);
        loss.inject(&table.engine).await;
        assert_eq!(table.checked_put(&leadership.fence(), "a", "x").await, PartsFailed(vec![0]));

        assert!(within(3_000, leadership.restore_fence()).await.unwrap());
        assert_eq!(table.checked_put(&leadership.fence(), "a", "x").await, Applied);
        assert!(!leadership.restore_fence().await.unwrap(), "the fence record is intact again");
        assert_valid(&leadership);
    }

    // The leader must not overwrite a fencing token that is newer than its own.
    put_fence_record(&table.engine, number(3)).await;
    assert_eq!(kind(leadership.restore_fence().await), ErrorKind::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn restore_fence_requires_fence_record() {
    let locks = candidate().await;
    let leadership = new_elector(&locks, "job").campaign().await.unwrap();

    assert_eq!(kind(leadership.restore_fence().await), ErrorKind::FencingUnavailable);
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_cannot_restore_fence_record() {
    let table = UserTable::new().await;
    let stopped = candidate().on(&table.engine).with(fence_record).await;
    let deposed = new_elector(&stopped, "job").campaign().await.unwrap();

    // The first leader's clock stands still, so both leaders believe that they lead.
    stopped.stand_still(seconds(60));
    let other = stopped.peer(2).with(fence_record).await;
    let newer = within(15_000, new_elector(&other, "job").campaign()).await.unwrap();
    assert_valid(&deposed);
    assert_valid(&newer);

    // `restore_fence` sends a heartbeat, whose refusal ends the deposed leader's term.
    delete(&table.engine, "job#fence").await;
    within(3_000, deposed.restore_fence()).await.unwrap_err();
    assert_invalid(&deposed);

    assert!(within(3_000, newer.restore_fence()).await.unwrap());
    assert_eq!(table.checked_put(&newer.fence(), "a", "x").await, Applied);
}

#[tokio::test(start_paused = true)]
async fn fenced_write_reports_applied_refused_or_deposed() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::FenceRecord).await;
    let old = deposed.fence().condition();
    let new = newer.fence().condition();

    assert_matches!(new.send(table.put_request("a")).await, Ok(Fenced::Applied(_)));
    assert_matches!(new.send(table.set_request("a", "done", "yes")).await, Ok(Fenced::Applied(_)));

    assert_matches!(old.send(table.set_request("a", "done", "yes")).await, Ok(Fenced::Deposed));
    assert_matches!(old.send(table.put_request("a")).await, Ok(Fenced::Deposed));

    let put_if_absent = table.put_request("a").condition_expression("attribute_not_exists(id)");
    assert_matches!(new.send(put_if_absent).await, Ok(Fenced::Refused));

    let put_with_own_token = table.put_request("a").item("fencingToken", number(1));
    assert_eq!(kind(new.send(put_with_own_token).await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn fenced_transaction_reports_applied_refused_or_deposed() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::FenceRecord).await;

    assert_matches!(newer.fence().transact(table.transaction_request(new_put("b"))).await, Ok(Fenced::Applied(_)));

    assert_matches!(deposed.fence().transact(table.transaction_request(new_put("c"))).await, Ok(Fenced::Deposed));
    assert_eq!(table.read("c").await, None);

    let put_if_absent = new_put("b").condition_expression("attribute_not_exists(id)");
    assert_matches!(newer.fence().transact(table.transaction_request(put_if_absent)).await, Ok(Fenced::Refused));
}

/// The fencing tokens of a renamed election begin at 1 again. An item written under the old name has a higher fencing
/// token, here 1,000, so DynamoDB refuses the leader's fenced writes of that item.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn deposed_writer_does_not_go_on_leading() {
    let table = UserTable::new().await;
    let put = table.put_request("a");
    put.clone().item("fencingToken", number(1_000)).send().await.unwrap();
    let work = move |leadership: Leadership| {
        let put = put.clone();
        async move {
            leadership.fence().condition().send(put).await?.unless_deposed()?;
            Ok(())
        }
    };
    let locks = candidate().on(&table.engine).await;
    let (log, _recording) = Lines::record();

    let elector = Elector::builder(&locks, "renamed").on_elected(work).start().unwrap().into_elector();
    sleep(600_000).await;

    assert_eq!(elector.status().latest().last_end, Some(EndReason::WorkFailed));
    assert_contains(log.text(), "an election or lock of another name");
}

#[tokio::test(start_paused = true)]
async fn error_of_a_deposed_writer_says_that_its_write_may_be_stored() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::LockRecord).await;
    let old = deposed.fence().condition();

    // DynamoDB applies the deposed leader's first attempt, but the response is lost. The SDK retries after a second.
    let faults = Faults::script(|call| if call.number == 0 { Fault::LoseResponse } else { Fault::Deliver });
    let timeouts = TimeoutConfig::builder().operation_attempt_timeout(seconds(1)).build();
    let config = table.engine.client_with_faults(&faults).config().to_builder().timeout_config(timeouts);
    let lossy_table = table.with_client(Client::from_conf(config.build()));

    let write_before_retry = async {
        sleep(500).await;
        newer.fence().condition().send(table.set_request("a", "by_new", "x")).await.unwrap()
    };
    let (retried, _) = tokio::join!(old.send(lossy_table.set_request("a", "by_old", "x")), write_before_retry);

    assert_error(retried, ErrorKind::NotHeld, "may have been applied");
    let stored = table.read("a").await.unwrap();
    assert!(stored.contains_key("by_old"), "{stored:?}");
    assert!(stored.contains_key("by_new"), "{stored:?}");
}

#[tokio::test(start_paused = true)]
async fn error_of_a_refused_first_attempt_does_not_say_that_it_may_be_stored() {
    let table = UserTable::new().await;
    let (deposed, newer) = deposed_and_newer(&table.engine, FencingTokens::LockRecord).await;
    assert_eq!(table.fenced_put(&newer.fence().condition(), "a", "new").await, Applied);

    let outcome = deposed.fence().condition().send(table.put_request("a")).await.unwrap();

    assert_lacks(outcome.unless_deposed().unwrap_err(), "may have been applied");
}

#[test]
fn unless_deposed_fails_only_for_deposed_writer() {
    assert_eq!(Fenced::Applied(7).unless_deposed().unwrap(), Some(7));
    assert_eq!(Fenced::<u8>::Refused.unless_deposed().unwrap(), None);
    assert_eq!(kind(Fenced::<u8>::Deposed.unless_deposed()), ErrorKind::NotHeld);
}

/// The SDK does not retry a write that conflicts with a transaction, although DynamoDB has applied none of the write.
#[tokio::test(start_paused = true)]
async fn fenced_write_is_retried_after_transaction_conflict() {
    let table = UserTable::new().await;
    let (_, newer) = deposed_and_newer(&table.engine, FencingTokens::FenceRecord).await;
    let fence = newer.fence();
    let cancellation = json!({
        "__type": "com.amazonaws.dynamodb.v20120810#TransactionCanceledException",
        "Message": "cancelled",
        "CancellationReasons": [{ "Code": "None" }, { "Code": "TransactionConflict" }],
    });
    let faults = Faults::script(move |call| match call.operation.as_str() {
        _ if call.number % 4 == 3 => Fault::Deliver,
        "TransactWriteItems" => Fault::Respond { status: 400, body: cancellation.to_string() },
        _ => transaction_conflict(),
    });
    let table = table.with_client(table.engine.client_with_faults(&faults));

    assert_matches!(fence.condition().send(table.put_request("a")).await, Ok(Fenced::Applied(_)));
    assert_matches!(fence.transact(table.transaction_request(new_put("b"))).await, Ok(Fenced::Applied(_)));
    assert_eq!(faults.calls().len(), 8, "each write succeeds after three conflicts");

    faults.set(|_| Fault::AccessDenied);
    assert_eq!(kind(fence.condition().send(table.put_request("a")).await), ErrorKind::AccessDenied);
}

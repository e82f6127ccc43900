//! An error of `Shards::run` also shows in the log, because `join!` with a server hides it from the program.

use dynamo_elector::ErrorKind;
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, Faults};

use super::{client, idle};
use crate::checks::{assert_contains, assert_lacks, case};
use crate::fixture::plain;
use crate::fleet::{Fleet, until};
use crate::support::{Lines, key_of, kind, within};

#[tokio::test(start_paused = true)]
async fn member_that_cannot_join_logs_why_and_keeps_the_error() {
    #[derive(Debug, Clone, Copy)]
    enum Cause {
        OtherCount,
        DeniedMap,
        DeniedGroup,
    }

    for cause in [Cause::OtherCount, Cause::DeniedMap, Cause::DeniedGroup] {
        let _case = case!(cause);
        let (count, denied_prefix, expected_kind) = match cause {
            Cause::OtherCount => (9, None, ErrorKind::InvalidInput),
            Cause::DeniedMap => (8, Some("g#shards"), ErrorKind::AccessDenied),
            Cause::DeniedGroup => (8, Some("g#"), ErrorKind::AccessDenied),
        };
        let (lines, _guard) = Lines::record();
        let fleet = Fleet::new().await;
        fleet.members::<1>(8).await;
        let faults = Faults::none();
        let locks = plain(fleet.engine(), &faults).simulated(1_000).build().await.unwrap();
        faults.set(move |call| {
            let is_denied = denied_prefix.is_some_and(|prefix| key_of(call).starts_with(prefix));
            if is_denied { Fault::AccessDenied } else { Fault::Deliver }
        });
        let shards = Shards::builder(&locks, "g").count(count).build().unwrap();

        let error = within(5_000, shards.run(idle)).await.unwrap_err();

        assert_eq!(error.kind(), expected_kind);
        assert_eq!(shards.status().last_error.map(|error| error.to_string()), Some(error.to_string()));
        let log = lines.text();
        let line = log.lines().find(|line| line.contains("runs no shards")).expect(&log);
        assert_contains(line, "ERROR");
        assert_contains(line, &error.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn second_run_is_logged_and_leaves_the_member_healthy() {
    let (lines, _guard) = Lines::record();
    let fleet = Fleet::new().await;
    let locks = client(&fleet).await;
    let shards = Shards::builder(&locks, "g").count(1).build().unwrap();

    let run_again = async {
        until(|| !shards.status().running.is_empty()).await;
        assert_eq!(kind(shards.run(idle).await), ErrorKind::Busy);
        assert_eq!(shards.status().last_error.map(|error| error.kind()), None);
        shards.shutdown().await;
    };
    let (result, ()) = within(30_000, async { tokio::join!(shards.run(idle), run_again) }).await;

    result.unwrap();
    assert_contains(lines.text(), "this member already runs");
    assert_lacks(lines.text(), "ERROR");
}

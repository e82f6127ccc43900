//! The main figures of each scenario, with one column for each client.

use std::iter::once;

use crate::results::Client;
use crate::scenario::{cut, many::Round};

/// A client's figure, if its scenario has run.
type Figure = fn(&Client) -> Option<String>;

const ROWS: &[(&str, Figure)] = &[
    ("follower: read / write units an hour", |client| {
        let cost = client.cost.as_ref()?;
        let hours = cost.follower_seconds / 3_600.0;
        Some(format!("{:.0} / {:.0}", cost.follower.read_units / hours, cost.follower.write_units / hours))
    }),
    ("crash: end of lease to takeover, mean ms", |client| {
        Some(format!("{:.0}", client.failover.as_ref()?.delay.mean * 1_000.0))
    }),
    ("handoff: call to release, p50 ms", |client| Some(format!("{:.0}", client.handoff.as_ref()?.notice_ms.p50))),
    ("handoff: release to next holder, p50 ms", |client| Some(format!("{:.0}", client.handoff.as_ref()?.gap_ms.p50))),
    ("5 % loss: needless losses per lock and hour", |client| {
        Some(format!("{:.1}", client.loss.as_ref()?.lost_per_lock_hour))
    }),
    ("5 % loss: locks that expired unnoticed", |client| {
        client.loss.as_ref().map(|loss| format!("{} of {}", loss.expired_unnoticed, loss.locks))
    }),
    ("cut off: taken over before the holder knew", |client| client.cut.as_ref().map(overlaps)),
    ("the same on a busy host", |client| client.cut_busy.as_ref().map(overlaps)),
    ("cut off: deadline to cancellation, longest ms", |client| {
        Some(format!("{:.1}", client.cut.as_ref()?.promise.as_ref()?.token_delay_ms.max))
    }),
    ("after a pause: trusted a lost lock", |client| {
        client.pause.as_ref().map(|pause| format!("{} of {}", pause.claimed_at_first_check, pause.repetitions))
    }),
    ("1,000 locks: lost", |client| thousand(client).map(|round| (round.lost + round.expired_unnoticed).to_string())),
    ("1,000 locks: % of one CPU", |client| Some(format!("{:.0}", thousand(client)?.cpu_percent))),
    ("1,000 locks: MiB", |client| Some(format!("{:.0}", thousand(client)?.resident_mib))),
    ("most locks on schedule", |client| {
        let steps = &client.ladder.as_ref()?.steps;
        match steps.iter().rfind(|step| step.round.keeps_up()) {
            Some(step) => Some(step.round.locks.to_string()),
            None => Some(format!("under {}", steps.first()?.round.locks)),
        }
    }),
    ("limited by", |client| Some(client.ladder.as_ref()?.steps.last()?.limit?.as_str().to_owned())),
];

fn overlaps(cut: &cut::Measurement) -> String {
    format!("{} of {}", cut.overlaps, cut.locks)
}

fn thousand(client: &Client) -> Option<&Round> {
    client.many.as_ref()?.rounds.iter().find(|round| round.locks == 1_000)
}

pub(super) fn of(clients: &[Client]) -> String {
    let head: Vec<&str> = once("").chain(clients.iter().map(|client| client.name.as_str())).collect();
    let measured = ROWS.iter().filter(|(_, figure)| clients.iter().any(|client| figure(client).is_some()));
    let rows = measured.map(|(name, figure)| {
        once((*name).to_owned()).chain(clients.iter().map(|client| figure(client).unwrap_or_default())).collect()
    });
    grid(&head, &rows.collect::<Vec<_>>())
}

/// A Markdown table. Each row has as many cells as the head.
pub(crate) fn grid(head: &[&str], rows: &[Vec<String>]) -> String {
    let line = |cells: &[&str]| format!("| {} |\n", cells.join(" | "));
    let mut text = line(head) + &line(&vec!["---"; head.len()]);
    for cells in rows {
        text += &line(&cells.iter().map(String::as_str).collect::<Vec<_>>());
    }
    text
}

//! The main figures of each scenario, with one column for each client.

use std::iter::once;

use crate::results::Client;
use crate::scenario::{contention::Once, cut, many::Round};

/// A client's figure, if its scenario has run.
type Figure = fn(&Client) -> Option<String>;

type Rows = &'static [(&'static str, Figure)];

const TABLES: [(&str, Rows); 6] = [
    ("contention", CONTENTION),
    ("loops: fewest, mean, most turns; lock in use; price of a turn", LOOPS),
    ("overload, at a round trip of 50 ms: turns served in 7 s; price of a turn", OVERLOAD),
    ("waiting", WAITING),
    ("faults", FAULTS),
    ("many locks", MANY),
];

const CONTENTION: Rows = &[
    ("eight processes: seconds until all are done", |client| Some(format!("{:.2}", eight(client)?.seconds.mean))),
    ("… % of that time with the lock in use", |client| Some(format!("{:.0}", eight(client)?.in_use_percent))),
    ("… that share without network delay", |client| {
        Some(format!("{:.0}", client.contention.as_ref()?.eight_processes_nearby.in_use_percent))
    }),
    ("… price of all requests, µ$", |client| Some(format!("{:.1}", eight(client)?.microdollars.mean))),
    ("eight tasks of one client: seconds until all are done", |client| {
        Some(format!("{:.2}", one(client)?.seconds.mean))
    }),
    ("… % of that time with the lock in use", |client| Some(format!("{:.0}", one(client)?.in_use_percent))),
    ("… that share without network delay", |client| {
        Some(format!("{:.0}", client.contention.as_ref()?.one_client_nearby.in_use_percent))
    }),
    ("… price of all requests, µ$", |client| Some(format!("{:.1}", one(client)?.microdollars.mean))),
    ("one waiter, from its 10th to its 70th second: read / write units an hour", |client| {
        let cost = client.cost.as_ref()?;
        let hours = cost.follower_seconds / 3_600.0;
        Some(format!("{:.0} / {:.0}", cost.follower.read_units / hours, cost.follower.write_units / hours))
    }),
];

const LOOPS: Rows = &[
    ("8 workers, 1 client", |client| in_a_loop(client, 8, 1)),
    ("8 workers, 8 clients", |client| in_a_loop(client, 8, 8)),
    ("80 workers, 8 clients", |client| in_a_loop(client, 80, 8)),
    ("80 workers, 80 clients", |client| in_a_loop(client, 80, 80)),
];

const OVERLOAD: Rows = &[
    ("1 client, half the capacity", |client| under_load(client, 1, 0.5)),
    ("… twice the capacity", |client| under_load(client, 1, 2.0)),
    ("… ten times the capacity", |client| under_load(client, 1, 10.0)),
    ("3 clients, half the capacity", |client| under_load(client, 3, 0.5)),
    ("… twice the capacity", |client| under_load(client, 3, 2.0)),
    ("… ten times the capacity", |client| under_load(client, 3, 10.0)),
];

const WAITING: Rows = &[
    ("release to next holder after a hold of up to 2 s, mean ms", |client| {
        Some(format!("{:.0}", client.holds.as_ref()?.short_gap_ms.mean))
    }),
    ("… after a hold of 2 to 30 s", |client| Some(format!("{:.0}", client.holds.as_ref()?.medium_gap_ms.mean))),
    ("… after a hold of 90 to 100 s", |client| Some(format!("{:.0}", client.holds.as_ref()?.long_gap_ms.mean))),
    ("a waiter after a minute: requests for each heartbeat of the holder", |client| {
        Some(format!("{:.2}", client.holds.as_ref()?.requests_per_heartbeat))
    }),
    ("… price of an hour, µ$", |client| Some(format!("{:.0}", client.holds.as_ref()?.microdollars_per_hour))),
    ("crash: end of lease to takeover, mean ms", |client| {
        Some(format!("{:.0}", client.failover.as_ref()?.delay.mean * 1_000.0))
    }),
    ("handoff after 10 s: call to release, p50 ms", |client| {
        Some(format!("{:.0}", client.handoff.as_ref()?.notice_ms.p50))
    }),
    ("… release to next holder, p50 ms", |client| Some(format!("{:.0}", client.handoff.as_ref()?.gap_ms.p50))),
];

const FAULTS: Rows = &[
    ("responses 1.5 s late: writes for each heartbeat", |client| {
        let slow = client.slow.as_ref()?;
        Some(if slow.lost == 0 { format!("{:.1}", slow.writes_per_heartbeat) } else { "lock lost".into() })
    }),
    ("open connections stop responding: locks lost", |client| {
        client.dead.as_ref().map(|dead| format!("{} of {}", dead.lost, dead.locks))
    }),
    ("5 % of messages lost: needless losses per lock and hour", |client| {
        Some(format!("{:.1}", client.loss.as_ref()?.lost_per_lock_hour))
    }),
    ("… locks that expired unnoticed", |client| {
        client.loss.as_ref().map(|loss| format!("{} of {}", loss.expired_unnoticed, loss.locks))
    }),
    ("holder cut off: taken over before the holder knew", |client| client.cut.as_ref().map(overlaps)),
    ("… on a busy host", |client| client.cut_busy.as_ref().map(overlaps)),
    ("holder cut off: from its deadline to its cancellation, longest ms", |client| {
        Some(format!("{:.1}", client.cut.as_ref()?.promise.as_ref()?.token_delay_ms.max))
    }),
    ("holder suspended for two leases: still trusted its lock", |client| {
        client.pause.as_ref().map(|pause| format!("{} of {}", pause.claimed_at_first_check, pause.repetitions))
    }),
];

const MANY: Rows = &[
    ("1,000 locks: lost", |client| held(client, 1_000).map(|round| (round.lost + round.expired_unnoticed).to_string())),
    ("… acquired in, s", |client| Some(format!("{:.1}", held(client, 1_000)?.acquired_in_seconds))),
    ("… % of one CPU", |client| Some(format!("{:.1}", held(client, 1_000)?.cpu_percent))),
    ("… KiB a lock / MiB in all", |client| held(client, 1_000).map(memory)),
    ("10,000 locks: lost", |client| {
        held(client, 10_000).map(|round| (round.lost + round.expired_unnoticed).to_string())
    }),
    ("… acquired in, s", |client| Some(format!("{:.1}", held(client, 10_000)?.acquired_in_seconds))),
    ("… % of one CPU", |client| Some(format!("{:.1}", held(client, 10_000)?.cpu_percent))),
    ("… KiB a lock / MiB in all", |client| held(client, 10_000).map(memory)),
    ("most locks on schedule", |client| {
        let steps = &client.ladder.as_ref()?.steps;
        match steps.iter().rfind(|step| step.round.keeps_up()) {
            Some(step) => Some(step.round.locks.to_string()),
            None => Some(format!("under {}", steps.first()?.round.locks)),
        }
    }),
    ("limited by", |client| {
        let ladder = client.ladder.as_ref()?;
        ladder.stopped.clone().or_else(|| Some(ladder.steps.last()?.limit?.as_str().to_owned()))
    }),
];

fn overlaps(cut: &cut::Measurement) -> String {
    format!("{} of {}", cut.overlaps, cut.locks)
}

fn eight(client: &Client) -> Option<&Once> {
    Some(&client.contention.as_ref()?.eight_processes)
}

fn one(client: &Client) -> Option<&Once> {
    Some(&client.contention.as_ref()?.one_client)
}

fn in_a_loop(client: &Client, workers: usize, clients: usize) -> Option<String> {
    let mut all = client.loops.iter().chain(&client.crowds).flatten();
    let found = all.find(|it| (it.workers, it.clients) == (workers, clients))?;
    let (turns, in_use, price) = (found.turns, found.in_use_percent, found.microdollars_per_turn);
    Some(format!("{}, {:.0}, {}; {in_use:.0} %; {price:.1} µ$", turns.min, turns.mean, turns.max))
}

fn under_load(client: &Client, clients: usize, times_capacity: f64) -> Option<String> {
    let found =
        client.overload.as_ref()?.iter().find(|it| (it.clients, it.times_capacity) == (clients, times_capacity))?;
    let price = found.microdollars_per_turn.map(|price| format!("; {price:.1} µ$")).unwrap_or_default();
    Some(format!("{}{price}", found.served))
}

fn held(client: &Client, locks: usize) -> Option<&Round> {
    client.many.as_ref()?.rounds.iter().find(|round| round.locks == locks)
}

fn memory(round: &Round) -> String {
    format!("{:.1} / {:.0}", round.resident_kib_per_lock, round.resident_mib)
}

pub(super) fn all(clients: &[Client]) -> String {
    TABLES.iter().filter_map(|(title, rows)| Some(format!("\n{}", table(title, rows, clients)?))).collect()
}

/// Leaves out rows and columns without a figure.
fn table(title: &str, rows: Rows, clients: &[Client]) -> Option<String> {
    let clients: Vec<_> =
        clients.iter().filter(|client| rows.iter().any(|(_, figure)| figure(client).is_some())).collect();
    let head: Vec<&str> = once(title).chain(clients.iter().map(|client| client.name.as_str())).collect();
    let measured = rows.iter().filter(|(_, figure)| clients.iter().any(|client| figure(client).is_some()));
    let rows = measured.map(|(name, figure)| {
        once((*name).to_owned()).chain(clients.iter().map(|client| figure(client).unwrap_or_default())).collect()
    });
    (!clients.is_empty()).then(|| grid(&head, &rows.collect::<Vec<_>>()))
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

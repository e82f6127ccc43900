//! The main figures of each scenario, with one column for each client.

use crate::results::Client;
use crate::scenario::batches::{self, Wait};
use crate::scenario::contention::{Once, Workers};
use crate::scenario::cut;
use crate::scenario::many::Round;
use crate::statistics::{SECONDS_PER_HOUR, Summary};

/// Formats one figure of a client. Returns `None` if the client has not run the figure's scenario.
type Figure = fn(&Client) -> Option<String>;

/// The label and the figure of each row.
type Rows = &'static [(&'static str, Figure)];

/// The title and the rows of each table.
const TABLES: [(&str, Rows); 7] = [
    ("contention", CONTENTION),
    ("loops: fewest, mean, most turns; lock in use; price of a turn", LOOPS),
    ("overload, at a round trip of 50 ms: turns served in 7 s; price of a turn", OVERLOAD),
    ("waiting", WAITING),
    ("one waiter beside a loop: median and longest wait, s; waiters that got the lock", BATCHES),
    ("faults", FAULTS),
    ("many locks", MANY),
];

const CONTENTION: Rows = &[
    ("eight processes: seconds until all are done", |client| {
        Some(format!("{:.2}", eight_processes(client)?.seconds.mean))
    }),
    ("… % of that time with the lock in use", |client| {
        Some(format!("{:.0}", eight_processes(client)?.in_use_percent))
    }),
    ("… that share without network delay", |client| {
        Some(format!("{:.0}", client.contention.as_ref()?.eight_processes_nearby.in_use_percent))
    }),
    ("… price of all requests, µ$", |client| Some(format!("{:.1}", eight_processes(client)?.microdollars.mean))),
    ("eight tasks of one client: seconds until all are done", |client| {
        Some(format!("{:.2}", one_client(client)?.seconds.mean))
    }),
    ("… % of that time with the lock in use", |client| Some(format!("{:.0}", one_client(client)?.in_use_percent))),
    ("… that share without network delay", |client| {
        Some(format!("{:.0}", client.contention.as_ref()?.one_client_nearby.in_use_percent))
    }),
    ("… price of all requests, µ$", |client| Some(format!("{:.1}", one_client(client)?.microdollars.mean))),
    ("one waiter, from its 10th to its 70th second: read / write units an hour", |client| {
        let cost = client.cost.as_ref()?;
        let hours = cost.follower_seconds / SECONDS_PER_HOUR;
        Some(format!("{:.0} / {:.0}", cost.follower.read_units / hours, cost.follower.write_units / hours))
    }),
];

const LOOPS: Rows = &[
    ("8 workers, 1 client", |client| in_a_loop(client, Workers { clients: 1, per_client: 8 })),
    ("8 workers, 8 clients", |client| in_a_loop(client, Workers { clients: 8, per_client: 1 })),
    ("80 workers, 8 clients", |client| in_a_loop(client, Workers { clients: 8, per_client: 10 })),
    ("80 workers, 80 clients", |client| in_a_loop(client, Workers { clients: 80, per_client: 1 })),
];

const OVERLOAD: Rows = &[
    ("1 client, half the capacity", |client| under_load(client, Offered { clients: 1, times_capacity: 0.5 })),
    ("… twice the capacity", |client| under_load(client, Offered { clients: 1, times_capacity: 2.0 })),
    ("… ten times the capacity", |client| under_load(client, Offered { clients: 1, times_capacity: 10.0 })),
    ("3 clients, half the capacity", |client| under_load(client, Offered { clients: 3, times_capacity: 0.5 })),
    ("… twice the capacity", |client| under_load(client, Offered { clients: 3, times_capacity: 2.0 })),
    ("… ten times the capacity", |client| under_load(client, Offered { clients: 3, times_capacity: 10.0 })),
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

const BATCHES: Rows = &[
    ("batches of 0.5 to 1.5 s", |client| client.batches.as_ref().map(|batches| beside_a_loop(batches, &batches.short))),
    ("… of 10 to 15 s", |client| client.batches.as_ref().map(|batches| beside_a_loop(batches, &batches.medium))),
    ("… of 50 to 60 s", |client| client.batches.as_ref().map(|batches| beside_a_loop(batches, &batches.long))),
    ("workers that failed, which may shorten a wait", |client| {
        Some(client.batches.as_ref()?.failed_workers.to_string())
    }),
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
    ("1,000 locks: lost", |client| round_with(client, 1_000).map(lost_locks)),
    ("… acquired in, s", |client| Some(format!("{:.1}", round_with(client, 1_000)?.acquired_in_seconds))),
    ("… % of one CPU", |client| Some(format!("{:.1}", round_with(client, 1_000)?.cpu_percent))),
    ("… KiB a lock / MiB in all", |client| round_with(client, 1_000).map(memory)),
    ("10,000 locks: lost", |client| round_with(client, 10_000).map(lost_locks)),
    ("… acquired in, s", |client| Some(format!("{:.1}", round_with(client, 10_000)?.acquired_in_seconds))),
    ("… % of one CPU", |client| Some(format!("{:.1}", round_with(client, 10_000)?.cpu_percent))),
    ("… KiB a lock / MiB in all", |client| round_with(client, 10_000).map(memory)),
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

fn eight_processes(client: &Client) -> Option<&Once> {
    Some(&client.contention.as_ref()?.eight_processes)
}

fn one_client(client: &Client) -> Option<&Once> {
    Some(&client.contention.as_ref()?.one_client)
}

fn in_a_loop(client: &Client, workers: Workers) -> Option<String> {
    let mut loops = client.loops.iter().chain(&client.crowds).flatten();
    let found = loops.find(|found| found.workers == workers.total() && found.clients == workers.clients)?;

    let turns = found.turns;
    let in_use = found.in_use_percent;
    let price = found.microdollars_per_turn;
    Some(format!("{}, {:.0}, {}; {in_use:.0} %; {price:.1} µ$", turns.min, turns.mean, turns.max))
}

fn beside_a_loop(batches: &batches::Measurement, waits: &[Wait]) -> String {
    let seconds: Vec<f64> = waits.iter().map(|wait| wait.seconds.unwrap_or(f64::INFINITY)).collect();
    let Summary { p50, max, count, .. } = Summary::of(&seconds);
    let served = waits.iter().filter(|wait| wait.seconds.is_some()).count();

    let text = |seconds: f64| {
        if seconds.is_finite() { format!("{seconds:.1}") } else { format!("over {:.0}", batches.max_wait_seconds) }
    };
    format!("{}, {}; {served} of {count}", text(p50), text(max))
}

/// Selects one measurement of the scenario `overload`, by the number of clients and the rate of callers.
struct Offered {
    clients: usize,
    times_capacity: f64,
}

fn under_load(client: &Client, offered: Offered) -> Option<String> {
    let mut loads = client.overload.as_ref()?.iter();
    let load = loads.find(|load| load.clients == offered.clients && load.times_capacity == offered.times_capacity)?;

    let price = load.microdollars_per_turn.map(|price| format!("; {price:.1} µ$")).unwrap_or_default();
    Some(format!("{}{price}", load.served))
}

fn round_with(client: &Client, locks: usize) -> Option<&Round> {
    client.many.as_ref()?.rounds.iter().find(|round| round.locks == locks)
}

fn lost_locks(round: &Round) -> String {
    round.lost_or_expired().to_string()
}

fn memory(round: &Round) -> String {
    format!("{:.1} / {:.0}", round.resident_kib_per_lock, round.resident_mib)
}

/// Renders each of `TABLES` that has a measured value, with a blank line before each table.
pub(super) fn all(clients: &[Client]) -> String {
    let tables = TABLES.iter().filter_map(|(title, rows)| table(title, rows, clients));
    tables.map(|table| format!("\n{table}")).collect()
}

/// Renders a table, without the rows and columns that have no measured value. `None` if the table would be empty.
fn table(title: &str, rows: Rows, clients: &[Client]) -> Option<String> {
    let has_figure = |client: &&Client| rows.iter().any(|(_, figure)| figure(client).is_some());
    let clients: Vec<&Client> = clients.iter().filter(has_figure).collect();
    if clients.is_empty() {
        return None;
    }

    let mut head = vec![title];
    head.extend(clients.iter().map(|client| client.name.as_str()));

    let mut body = Vec::new();
    for (label, figure) in rows {
        let figures: Vec<Option<String>> = clients.iter().map(|client| figure(client)).collect();
        if figures.iter().any(Option::is_some) {
            let mut cells = vec![(*label).to_owned()];
            cells.extend(figures.into_iter().map(Option::unwrap_or_default));
            body.push(cells);
        }
    }
    Some(grid(&head, &body))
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

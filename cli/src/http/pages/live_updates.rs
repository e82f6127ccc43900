//! The stream that keeps a page up to date: `changed` when the page has to be read again, `leases` with those that were
//! renewed, and `alive` when there is nothing else to say.
//!
//! If a proxy buffers the stream, the page says "Not live" and polls the server every 2 s. If polling fails too, the
//! page turns grey to show that its data is stale.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive};
use futures::stream;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use super::super::request::{QueryParams, unavailable};
use super::super::sse;
use super::page_state::{ErrorPage, PageStateExtractor};
use crate::output::millis;
use crate::view::ElectionSnapshot;

/// How often leases are sent, and how often a page is read again while something is wrong.
const PERIOD: Duration = Duration::from_secs(1);
/// Changes that follow each other as fast as in a handoff are one.
const SETTLE: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);
/// The script takes a stream for broken if it is silent for much longer.
const MAX_SILENCE: Duration = Duration::from_secs(2);

pub(super) async fn events(State(pages): PageStateExtractor, query: QueryParams) -> Result<Response, ErrorPage> {
    let permit = pages.streams.clone().try_acquire_owned().map_err(|_| unavailable("too many pages follow changes"))?;
    let mut changes = pages.view.changes();
    // The page may be older than this stream.
    changes.mark_changed();
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let only = query.get("name").map(str::to_owned);
    let start = (pages, changes, ticks, HashMap::new(), false, permit);
    let events = stream::unfold(start, move |(pages, mut changes, mut ticks, mut sent, mut had_trouble, permit)| {
        let only = only.clone();
        async move {
            let event = loop {
                tokio::select! { biased;
                    () = pages.closing.cancelled() => return None,
                    changed = changes.changed() => {
                        changed.ok()?;
                        tokio::time::sleep(SETTLE).await;
                        break changed_event(*changes.borrow_and_update());
                    }
                    _ = ticks.tick() => {
                        if let Some(name) = &only {
                            pages.view.refresh_soon(name);
                        } else {
                            pages.view.groups.refresh_due();
                            pages.view.schedules.refresh_due();
                        }
                        let elections = match &only {
                            Some(name) => pages.view.election(name).into_iter().collect(),
                            None => pages.view.elections(),
                        };
                        // Heartbeats that do not come are no change of the status. The time without a leader changes
                        // all the time.
                        let is_vacant = |election: &ElectionSnapshot| only.is_some() && election.lease.is_none();
                        let has_trouble =
                            elections.iter().any(|election| election.state.is_trouble() || is_vacant(election));
                        if std::mem::replace(&mut had_trouble, has_trouble) || has_trouble {
                            break changed_event(*changes.borrow());
                        }
                        let renewed = renewed(elections, &mut sent);
                        if !renewed.is_empty() {
                            break Event::default().event("leases").data(json!(renewed).to_string());
                        }
                    }
                }
            };
            Some((Ok::<_, Infallible>(event), (pages, changes, ticks, sent, had_trouble, permit)))
        }
    });
    // Scripts see no comments.
    Ok(sse::respond(events, KeepAlive::new().interval(MAX_SILENCE).event(Event::default().event("alive").data("1"))))
}

/// Browsers ignore an event without data, so it has a number.
fn changed_event(number: u64) -> Event {
    Event::default().event("changed").retry(RETRY).data(number.to_string())
}

/// For each lease that was renewed since the last call: the name, what is left, and how long it is in all.
fn renewed(elections: Vec<ElectionSnapshot>, sent: &mut HashMap<String, u64>) -> Vec<(String, u64, u64)> {
    let is_new = |election: &ElectionSnapshot| {
        sent.insert(election.name.clone(), election.heartbeat_count) != Some(election.heartbeat_count)
    };
    let new = elections.into_iter().filter(is_new);
    new.filter_map(|election| Some((election.lease?, election.name)))
        .map(|(lease, name)| (name, millis(lease.left), millis(lease.full)))
        .collect()
}

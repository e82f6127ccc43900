//! The stream of server-sent events that keeps an open page up to date.
//!
//! The event `changed` makes the page's script fetch the page again, `leases` lists the leases that were renewed, and
//! `alive` shows that an idle stream still works.
//!
//! The script also fetches the page every few seconds, because some changes cause no event, such as a saved checkpoint.
//! Each page says for how long its data counts as current, and the script says "Live" no longer than that.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive};
use futures::stream;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::layout::term_id;
use super::page_state::{ErrorPage, PageState};
use crate::http::request::{QueryParams, unavailable};
use crate::http::sse;
use crate::output::millis;
use crate::view::{ElectionSnapshot, Freshness, Subject};

/// How often the stream sends renewed leases, and how often it makes the page reload while an election has a problem.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The stream waits this long after a change, so that a burst of changes, as in a handoff, causes only one event.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// How long the browser is told to wait before it reconnects to a broken stream.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// How often an idle stream sends `alive`. This must be well below `SILENCE_MS` in `live.js`, after which the script
/// considers the stream broken.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the stream of one open page.
struct PageUpdateStream {
    pages: Arc<PageState>,
    subject: Subject,
    changes: watch::Receiver<u64>,
    ticks: Interval,
    /// For each election, its count of heartbeats when the stream last checked for renewals.
    heartbeat_counts: HashMap<String, u64>,
    /// Whether the previous tick made the page reload because of a problem or a missing leader.
    had_problem: bool,
    _permit: OwnedSemaphorePermit,
}

pub(super) async fn events(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Response, ErrorPage> {
    let Ok(permit) = Arc::clone(&pages.stream_permits).try_acquire_owned() else {
        return Err(unavailable("too many pages follow changes").into());
    };

    let subject = match (query.get("name"), query.get("group")) {
        (Some(name), _) => Subject::Election(name.to_owned()),
        (None, Some(name)) => Subject::Group(name.to_owned()),
        (None, None) => Subject::All,
    };

    // Begin with the event `changed`, because a change may have happened since the page was rendered.
    let mut changes = pages.view.changes();
    changes.mark_changed();
    let mut ticks = interval(TICK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let updates = PageUpdateStream {
        pages,
        subject,
        changes,
        ticks,
        heartbeat_counts: HashMap::new(),
        had_problem: false,
        _permit: permit,
    };
    let events = stream::unfold(updates, |mut updates| async move {
        let event = updates.next_event().await?;
        Some((Ok::<_, Infallible>(event), updates))
    });

    // The keep-alive is an event instead of the usual comment, because browsers hide comments from scripts.
    let alive = Event::default().event("alive").data("1");
    Ok(sse::respond(events, KeepAlive::new().interval(KEEP_ALIVE_INTERVAL).event(alive)))
}

impl PageUpdateStream {
    /// Waits for the next event. Returns `None` when the server shuts down.
    async fn next_event(&mut self) -> Option<Event> {
        loop {
            tokio::select! { biased;
                () = self.pages.closing.cancelled() => return None,
                changed = self.changes.changed() => {
                    changed.ok()?;
                    tokio::time::sleep(DEBOUNCE).await;
                    return Some(changed_event(*self.changes.borrow_and_update()));
                }
                _ = self.ticks.tick() => {
                    if let Some(event) = self.on_tick() {
                        return Some(event);
                    }
                }
            }
        }
    }

    fn on_tick(&mut self) -> Option<Event> {
        // Refresh the page's data in the background, and take the snapshots that are available now.
        let view = &self.pages.view;
        view.look_at(&self.subject);
        let elections = view.elections_in(&self.subject);

        // Missing heartbeats, overdue reads and a growing time without a leader cause no change notification. So the page
        // reloads at each tick while such a problem lasts, and once more after it has ended.
        let shows_gaps = matches!(self.subject, Subject::Election(_));
        let is_vacant = |election: &ElectionSnapshot| shows_gaps && election.lease.is_none();
        let has_problem = view.freshness(&self.subject) == Freshness::Unknown
            || elections.iter().any(|election| election.state.is_trouble() || is_vacant(election));
        let must_reload = has_problem || self.had_problem;
        self.had_problem = has_problem;
        if must_reload {
            return Some(changed_event(*self.changes.borrow()));
        }

        let renewed = self.renewed_leases(elections);
        if renewed.is_empty() {
            return None;
        }
        Some(Event::default().event("leases").data(json!(renewed).to_string()))
    }

    /// For each lease that was renewed since the last call, returns the election's name, its term, the remaining time
    /// of the lease and its full duration. Both times are in milliseconds.
    fn renewed_leases(&mut self, elections: Vec<ElectionSnapshot>) -> Vec<(String, String, u64, u64)> {
        let mut renewed = Vec::new();
        for election in elections {
            let previous_count = self.heartbeat_counts.insert(election.name.clone(), election.heartbeat_count);
            if previous_count != Some(election.heartbeat_count)
                && let Some(lease) = election.lease
            {
                let term = term_id(&election);
                renewed.push((election.name, term, millis(lease.left), millis(lease.full)));
            }
        }
        renewed
    }
}

/// The event `changed`. It has the view's change count as its data only because browsers ignore events without data.
fn changed_event(change_count: u64) -> Event {
    Event::default().event("changed").retry(RECONNECT_DELAY).data(change_count.to_string())
}

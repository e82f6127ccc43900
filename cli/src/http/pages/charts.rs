//! SVG charts of terms and heartbeats. The page also gives the facts of each chart as text.

use std::time::Duration;

use maud::{Html, html};

use super::layout::{percent, time_of_day};
use crate::view::{Renewal, Term};

/// The style sheet has this many colours for owners.
pub(super) const COLOURS: usize = 8;

/// Returns a colour for each of `terms`, which are ordered latest first. All terms of an owner have the same colour.
pub(super) fn term_colours(terms: &[Term]) -> Vec<usize> {
    let mut owner_colours: Vec<(&str, usize)> = Vec::new();
    let mut colours = Vec::new();
    // Begin with the oldest term, so that a new term does not change the colours of earlier owners.
    for term in terms.iter().rev() {
        if let Some((_, colour)) = owner_colours.iter().find(|(owner, _)| *owner == term.owner) {
            colours.push(*colour);
            continue;
        }

        // A new owner gets the first unused colour, starting from the hash of the owner's name.
        let hash = term.owner.bytes().fold(0, |hash: usize, byte| (hash * 31 + usize::from(byte)) % 8_191);
        let is_unused = |colour: &usize| owner_colours.iter().all(|(_, used)| used != colour);
        let unused = (hash..hash + COLOURS).map(|colour| colour % COLOURS).find(is_unused);
        let colour = unused.unwrap_or(hash % COLOURS);
        owner_colours.push((&term.owner, colour));
        colours.push(colour);
    }

    colours.reverse();
    colours
}

/// Draws `terms` as bars on a time axis, in their owners' colours, with a marker at each forced end. Between the bars,
/// the axis is red where the election had no leader, and grey where the state is unknown.
pub(super) fn timeline(terms: &[Term], colours: &[usize]) -> Html {
    let Some(oldest) = terms.last().filter(|term| !term.began_ago.is_zero()) else { return html! {} };
    let total = oldest.began_ago;
    // The horizontal position of the moment `ago`: 0 is the start of the oldest term, and 1 is now.
    let position = |ago: Duration| 1.0 - ago.as_secs_f64() / total.as_secs_f64();
    let forced_ends = terms.iter().filter_map(|term| {
        let end = term.end().filter(|end| end.is_forced())?;
        Some((position(term.ended_ago?), format!("{}: {}", term.title(), end.text(false))))
    });

    html! {
        figure.timeline {
            svg role="img" aria-label="Timeline of the terms in the table below" height="40" {
                rect.unknown y="16" width="100%" height="4" {}
                @for (ended, gap) in terms.iter().filter_map(|term| term.ended_ago.zip(term.gap)) {
                    rect.vacant x=(percent(position(ended))) y="16" width=(percent(1.0 - position(gap))) height="4" {}
                }
                @for (term, colour) in terms.iter().zip(colours) {
                    @let start = position(term.began_ago);
                    @let end = position(known_until(term));
                    @let width = percent((end - start).max(0.002));
                    rect.(owner_class(*colour)) x=(percent(start)) y="6" width=(width) height="24" {
                        title { (term.title()) ", " (term.length()) }
                    }
                }
                @for (place, text) in forced_ends {
                    svg.forced x=(percent(place)) overflow="visible" {
                        path d="M0 31l5 8h-10z" { title { (text) } }
                    }
                }
            }
            figcaption { (time_of_day(total)) (time_of_day(Duration::ZERO)) }
        }
    }
}

/// The age of the latest moment at which `term` is known to have been running.
fn known_until(term: &Term) -> Duration {
    match term.ended_ago {
        None if term.is_alive => Duration::ZERO,
        Some(ended) if term.is_end_known => ended,
        _ => term.seen_alive_ago.unwrap_or(term.began_ago),
    }
}

/// Draws the share of the lease that was left at each heartbeat. At the bottom of the chart, the lease is lost, and
/// a red line marks each loss.
pub(super) fn lease_margins(renewals: &[Renewal]) -> Html {
    let (Some(first), Some(last)) = (renewals.first(), renewals.last()) else { return html! {} };

    let total_seconds = last.at.saturating_duration_since(first.at).as_secs_f64().max(0.001);
    let x = |renewal: &Renewal| {
        let seconds = renewal.at.saturating_duration_since(first.at).as_secs_f64();
        format!("{:.1}", seconds / total_seconds * 1_000.0)
    };
    let points: Vec<_> =
        renewals.iter().map(|renewal| format!("{},{:.1}", x(renewal), 100.0 - renewal.margin * 100.0)).collect();
    let line = points.join(" ");

    html! {
        figure.margins {
            span { "100 %" }
            span { "0 %" }
            svg role="img" aria-label="What was left of the lease at each heartbeat" viewBox="0 0 1000 100"
                preserveAspectRatio="none" {
                polygon points={ "0,100 " (line) " 1000,100" } {}
                polyline points=(line) {}
                @for loss in renewals.iter().filter(|renewal| renewal.is_lost) {
                    line x1=(x(loss)) x2=(x(loss)) y1="0" y2="100" {}
                }
            }
            figcaption { (time_of_day(first.at.elapsed())) (time_of_day(last.at.elapsed())) }
        }
    }
}

pub(super) fn owner_class(colour: usize) -> String {
    format!("owner{colour}")
}

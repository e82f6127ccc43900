//! Charts as SVG. The text beside each of them says the same.

use std::time::Duration;

use maud::{Markup, html};

use super::layout::{clock, percent};
use crate::view::{Renewal, Term};

/// The style sheet has this many colours for owners.
pub(super) const COLOURS: usize = 8;

/// A colour for each term. The same owner has the same one, also when terms are added.
pub(super) fn colours(terms: &[Term]) -> Vec<usize> {
    let mut owners: Vec<(&str, usize)> = Vec::new();
    // The oldest one chooses first.
    let mut colours: Vec<_> = terms
        .iter()
        .rev()
        .map(|term| {
            if let Some((_, colour)) = owners.iter().find(|(owner, _)| *owner == term.owner) {
                return *colour;
            }
            let first = term.owner.bytes().fold(0, |hash: usize, byte| (hash * 31 + usize::from(byte)) % 8_191);
            let free = (first..first + COLOURS).map(|colour| colour % COLOURS);
            let is_free = |colour: &usize| owners.iter().all(|(_, used)| used != colour);
            let colour = free.clone().find(is_free).unwrap_or(first % COLOURS);
            owners.push((&term.owner, colour));
            colour
        })
        .collect();
    colours.reverse();
    colours
}

/// Terms on a line: a colour for each owner, a thin line that is red without a leader and grey where that is unknown,
/// and a mark at each forced end.
pub(super) fn timeline(terms: &[Term], colours: &[usize]) -> Markup {
    let Some(whole) = terms.last().map(|term| term.began_ago).filter(|time| !time.is_zero()) else { return html! {} };
    let at = |ago: Duration| 1.0 - ago.as_secs_f64() / whole.as_secs_f64();
    let forced = terms.iter().filter_map(|term| {
        let end = term.end().filter(|end| end.is_forced())?;
        Some((at(term.ended_ago?), format!("{}: {}", term.title(), end.text(false))))
    });
    html! {
        figure.timeline {
            svg role="img" aria-label="Timeline of the terms in the table below" height="40" {
                rect.unknown y="16" width="100%" height="4" {}
                @for (ended, gap) in terms.iter().filter_map(|term| term.ended_ago.zip(term.gap)) {
                    rect.vacant x=(percent(at(ended))) y="16" width=(percent(1.0 - at(gap))) height="4" {}
                }
                @for (term, colour) in terms.iter().zip(colours) {
                    @let (start, end) = (at(term.began_ago), at(known_until(term)));
                    @let width = percent((end - start).max(0.002));
                    rect.(owner_class(*colour)) x=(percent(start)) y="6" width=(width) height="24" {
                        title { (term.title()) ", " (term.length()) }
                    }
                }
                @for (place, text) in forced {
                    svg.forced x=(percent(place)) overflow="visible" {
                        path d="M0 31l5 8h-10z" { title { (text) } }
                    }
                }
            }
            figcaption { (clock(whole)) (clock(Duration::ZERO)) }
        }
    }
}

/// How long ago a term is last known to have lasted.
fn known_until(term: &Term) -> Duration {
    match term.ended_ago {
        None if term.is_alive => Duration::ZERO,
        Some(ended) if term.is_end_known => ended,
        _ => term.seen_alive_ago.unwrap_or(term.began_ago),
    }
}

/// What was left of the lease at each heartbeat. The bottom is the loss of the lease.
pub(super) fn margins(renewals: &[Renewal]) -> Markup {
    let (Some(first), Some(last)) = (renewals.first(), renewals.last()) else { return html! {} };
    let whole = last.at.saturating_duration_since(first.at).as_secs_f64().max(0.001);
    let points: Vec<_> = renewals
        .iter()
        .map(|renewal| {
            let x = renewal.at.saturating_duration_since(first.at).as_secs_f64() / whole * 1_000.0;
            format!("{x:.1},{:.1}", 100.0 - renewal.margin * 100.0)
        })
        .collect();
    let line = points.join(" ");
    html! {
        figure.margins {
                span { "100 %" }
                span { "0 %" }
                svg role="img" aria-label="What was left of the lease at each heartbeat" viewBox="0 0 1000 100"
                    preserveAspectRatio="none" {
                    polygon points={ "0,100 " (line) " 1000,100" } {}
                    polyline points=(line) {}
                }
            figcaption { (clock(first.at.elapsed())) (clock(last.at.elapsed())) }
        }
    }
}

pub(super) fn owner_class(colour: usize) -> String {
    format!("owner{colour}")
}

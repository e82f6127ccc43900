//! Charts of how resource usage grows with the number of locks and of followers.

use std::path::Path;

use super::panels::{self, Line, Panel};
use crate::results::Results;
use crate::scenario::growth::{Measurement, Point};

/// Selects the points of one chart from a client's measurement.
type Points = fn(&Measurement) -> &[Point];

pub(super) fn draw(results: &Results, folder: &Path) -> anyhow::Result<()> {
    let held = usage_panels(results, |measurement| &measurement.held);
    panels::draw(&folder.join("growth-held.svg"), "locks or elections held by one process", &held)?;

    let followers = usage_panels(results, |measurement| &measurement.followers);
    panels::draw(&folder.join("growth-followers.svg"), "followers of one election", &followers)
}

fn usage_panels(results: &Results, points: Points) -> [Panel<'_>; 3] {
    [
        panel(results, "requests a second", points, |point| point.requests_per_second),
        panel(results, "% of one CPU", points, |point| point.cpu_percent),
        panel(results, "memory, MiB", points, |point| point.resident_mib),
    ]
}

/// A panel with one line for each client that has run the scenario.
fn panel<'a>(results: &'a Results, title: &'static str, points: Points, value: fn(&Point) -> f64) -> Panel<'a> {
    let mut lines = Vec::new();
    for client in &results.clients {
        let Some(measurement) = &client.growth else { continue };
        let points = points(measurement).iter().map(|point| (point.count as f64, value(point))).collect();
        lines.push(Line { name: &client.name, points });
    }
    Panel { title, lines }
}

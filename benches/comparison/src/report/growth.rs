//! The charts of growing numbers of locks and followers.

use std::path::Path;

use super::panels::{Panel, draw as draw_panels};
use crate::results::{Client, Results};
use crate::scenario::growth::{Measurement, Point};

type Points = fn(&Measurement) -> &[Point];

pub(super) fn draw(results: &Results, folder: &Path) -> anyhow::Result<()> {
    let of = |points: Points| {
        [
            panel(results, "requests a second", points, |point| point.requests_per_second),
            panel(results, "% of one CPU", points, |point| point.cpu_percent),
            panel(results, "memory, MiB", points, |point| point.resident_mib),
        ]
    };
    draw_panels(
        &folder.join("growth-held.svg"),
        "locks or elections held by one process",
        &of(|measured| &measured.held),
    )?;
    draw_panels(&folder.join("growth-followers.svg"), "followers of one election", &of(|measured| &measured.followers))
}

fn panel<'a>(results: &'a Results, title: &'static str, points: Points, value: fn(&Point) -> f64) -> Panel<'a> {
    let line = |client: &'a Client| {
        let measured = client.growth.as_ref()?;
        Some((client.name.as_str(), points(measured).iter().map(|point| (point.count as f64, value(point))).collect()))
    };
    Panel { title, lines: results.clients.iter().filter_map(line).collect() }
}

//! The report of one run: tables in `results.md`, and the results and charts in `results/`.

mod chart;
mod growth;
mod panels;
pub(crate) mod table;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;

use crate::results::{Client, Results, Setup};
use chart::Curve;

/// The report replaces the text between these two marker lines in `results.md`, and keeps the rest of the page.
const BEGIN: &str = "<!-- comparison: begin -->\n";
const END: &str = "<!-- comparison: end -->\n";
/// The path of the stored results, relative to the report's folder.
pub(crate) const RESULTS: &str = "results/results.json";

pub(crate) fn write(results: &Results, out: &Path) -> anyhow::Result<()> {
    let folder = out.join("results");
    std::fs::create_dir_all(&folder)?;
    std::fs::write(out.join(RESULTS), serde_json::to_string_pretty(results)? + "\n")?;

    let path = out.join("results.md");
    let page = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        page => page.with_context(|| path.display().to_string())?,
    };
    std::fs::write(path, with_summary(&page, results))?;

    let delays = curves(results, |client| Some(&client.failover.as_ref()?.delays));
    let title = "Failover: from the end of the lease to the takeover";
    chart::draw(&folder.join("failover.svg"), title, "seconds", &delays)?;

    let gaps = curves(results, |client| Some(&client.handoff.as_ref()?.gaps_ms));
    let title = "Handoff: from the release until the next holder is informed";
    chart::draw(&folder.join("handoff.svg"), title, "milliseconds", &gaps)?;

    growth::draw(results, &folder)
}

/// One curve for each client that has values.
fn curves(results: &Results, values: fn(&Client) -> Option<&Vec<f64>>) -> Vec<Curve> {
    let curve = |client: &Client| Some(Curve::of(&client.name, values(client)?));
    results.clients.iter().filter_map(curve).collect()
}

/// The page with a new summary between `BEGIN` and `END`. A page without those lines gets the summary at its end.
fn with_summary(page: &str, results: &Results) -> String {
    let (before, rest) = page.split_once(BEGIN).unwrap_or((page, ""));
    let after = rest.split_once(END).map_or(rest, |(_, after)| after);
    format!("{before}{BEGIN}\n{}\n{END}{after}", summary(results))
}

fn summary(results: &Results) -> String {
    let Setup { host, profile, quick, scale, round_trip_ms } = &results.setup;
    let revisions = join_distinct(results.scenarios.iter().map(|run| &run.revision));
    let peers = join_distinct(results.scenarios.iter().flat_map(|run| &run.peers));

    let mut text = format!(
        "Measured at {revisions} with the Cargo profile `{profile}`, on {host}, with a round trip of {round_trip_ms} ms.\n"
    );
    if !peers.is_empty() {
        text += &format!("The other clients are {peers}.\n");
    }
    if *quick || *scale < 1.0 {
        text += "**The run was shortened. Its figures are not for publication.**\n";
    }

    text += &table::all(&results.clients);
    for failure in results.scenarios.iter().flat_map(|run| &run.failures) {
        text += &format!("\nA scenario failed: {failure}\n");
    }
    text
}

/// The distinct names in sorted order, joined with "and".
fn join_distinct<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let distinct: BTreeSet<&str> = names.map(String::as_str).collect();
    Vec::from_iter(distinct).join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_shows_the_stored_results() {
        let results = serde_json::from_str(include_str!("../../results/results.json")).unwrap();
        let page = include_str!("../../results.md");

        assert_eq!(with_summary(page, &results), page);
    }

    #[test]
    fn report_replaces_only_its_own_part() {
        let results = Results::default();
        let own_part = with_summary("", &results);

        let page_with_markers = format!("a\n{BEGIN}old\n{END}b\n");
        assert_eq!(with_summary(&page_with_markers, &results), format!("a\n{own_part}b\n"));

        let page_without_markers = "a\n";
        assert_eq!(with_summary(page_without_markers, &results), format!("a\n{own_part}"));
    }
}

//! The tables of `docs/capacity.md`.

use std::time::Duration;

use crate::cost::Workload;
use crate::simulator::{grouped, profiles};
use crate::timing::Timing;

/// The prices that `docs/capacity.md` assumes, in dollars for a million request units.
const WRITE_PRICE: f64 = 0.625;
const READ_PRICE: f64 = 0.125;

/// An election with one deployment a day, and one crash a month.
fn typical(timing: Timing, candidates: u32) -> Workload {
    Workload::new(timing, candidates).handoffs(30).crashes(1)
}

fn rounded(number: f64) -> String {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "not negative, and far below 2^64")]
    grouped(number.round_ties_even() as u64)
}

/// A row with the monthly cost of one election of three candidates.
fn monthly_cost_row((name, timing): (&str, Timing)) -> String {
    let month = typical(timing, 3).per_month();
    let writes = rounded(month.write_units);
    let reads = rounded(month.read_units);
    let price = month.price(WRITE_PRICE, READ_PRICE);
    let extra_candidate_price = typical(timing, 4).per_month().price(WRITE_PRICE, READ_PRICE) - price;
    format!("| `{name}()` | {writes} | {reads} | ${price:.2} | ${extra_candidate_price:.2} |")
}

/// A row with the load per second of 1,000 elections of three candidates.
fn fleet_load_row((name, timing): (&str, Timing)) -> String {
    let second = typical(timing, 3).elections(1_000).over(Duration::from_secs(1));
    format!("| `{name}()` | {} | {} |", rounded(second.write_units), rounded(second.read_units))
}

pub(crate) fn text() -> String {
    format!(
        "| Profile | Write units | Read units | Per month | Per extra candidate |\n| --- | ---: | ---: | ---: | ---: |\n{}\n\n\
         | Profile | Write units per second | Read units per second |\n| --- | ---: | ---: |\n{}\n",
        profiles().map(monthly_cost_row).join("\n"),
        profiles().map(fleet_load_row).join("\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_document_has_these_tables() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/capacity.md");
        let document = std::fs::read_to_string(path).unwrap();
        for table in text().split("\n\n") {
            assert!(document.contains(table.trim()), "docs/capacity.md does not have this table:\n{table}");
        }
    }
}

//! What each view claims, read from its output as a person or a script would.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::truth::{Claim, LEASE};

/// Such as `3.2 s` or `20 ms`.
fn millis(text: &str) -> Option<u64> {
    let (number, unit) = text.trim().split_once(' ')?;
    let seconds = number.parse::<f64>().ok()? * [("ms", 0.001), ("s", 1.0)].iter().find(|it| it.0 == unit)?.1;
    Duration::from_secs_f64(seconds).as_millis().try_into().ok()
}

fn between<'a>(text: &'a str, from: &str, until: &str) -> Option<&'a str> {
    Some(text.split_once(from)?.1.split_once(until)?.0)
}

/// The answer of a query with `--json`. An error claims nothing.
pub(super) fn of_answer(view: &str, answer: &str) -> Vec<Claim> {
    let Ok(answer) = serde_json::from_str::<Value>(answer) else { return vec![Claim::Unknown] };
    match view {
        "status" => of_record(&answer),
        "list" => of_record(&answer["records"][0]),
        "history" => answer["terms"].as_array().unwrap().iter().flat_map(of_term).collect(),
        _ => answer["checks"].as_array().unwrap().iter().filter(|it| it["check"] == "record").map(of_check).collect(),
    }
}

fn of_record(record: &Value) -> Vec<Claim> {
    let token = record["fencing_token"].as_u64().unwrap();
    match record["state"].as_str().unwrap() {
        "held" => vec![Claim::Leads(token)],
        "expired" => vec![Claim::Nobody(0), Claim::Ended(token), Claim::Silent(token)],
        "released" => vec![Claim::Nobody(0), Claim::Ended(token)],
        _ => vec![Claim::Unknown],
    }
}

fn of_term(term: &Value) -> Vec<Claim> {
    let token = term["fencing_token"].as_u64().unwrap();
    if term["is_leader"] == true {
        return vec![Claim::Leads(token)];
    }
    // After a silence, the time counts from the last heartbeat.
    let (is_silent, gap) = (term["is_released"] == false, term["no_leader_ms"].as_u64());
    let gap = gap.map(|time| Claim::Gap(token, time.saturating_sub(if is_silent { LEASE } else { 0 })));
    [Some(Claim::Ended(token)), is_silent.then_some(Claim::Silent(token)), gap].into_iter().flatten().collect()
}

fn of_check(check: &Value) -> Claim {
    let what = check["what"].as_str().unwrap_or_default();
    match what.rsplit_once("fencing token ").and_then(|(_, token)| token.parse().ok()) {
        Some(token) if check["result"] == "ok" => Claim::Leads(token),
        _ if what.contains("no process") => Claim::Nobody(0),
        _ => Claim::Unknown,
    }
}

/// What a line of `watch --json` claims at its time, and what it goes on claiming. `None` if it changes nothing.
pub(super) fn of_event(line: &str) -> Option<(Vec<Claim>, Vec<Claim>)> {
    let event: Value = serde_json::from_str(line).unwrap();
    let (claim, standing) = match (event["event"].as_str()?, event["leader"]["fencing_token"].as_u64()) {
        ("leader_changed" | "leader_unchanged", Some(token)) => (Claim::Leads(token), Claim::Leads(token)),
        // A line waits for the reason of the last end.
        ("leader_changed" | "leader_unchanged", None) => (Claim::Nobody(1_000), Claim::Nobody(2 * LEASE)),
        ("leader_unknown" | "store_failed", _) => (Claim::Unknown, Claim::Unknown),
        _ => return None,
    };
    let ended = event["previous"]["fencing_token"].as_u64();
    let silent = ended.filter(|_| event["previous"]["is_released"] == false);
    let claims = [Some(claim), ended.map(Claim::Ended), silent.map(Claim::Silent)];
    Some((claims.into_iter().flatten().collect(), vec![standing]))
}

fn text_of(html: &str) -> String {
    format!("<{html}").split('<').filter_map(|part| Some(part.split_once('>')?.1)).collect()
}

/// The overview, or the page of the election.
pub(super) fn of_page(page: &str) -> Vec<Claim> {
    let Some(leader) = between(page, "data-leader=\"", "\"") else { return Vec::new() };
    let token = between(page, "<dt>Fencing token</dt><dd>", "<")
        .or_else(|| between(page, "data-title=\"Fencing token\">", "<"));
    let read = page.split_once("checked <time").and_then(|(_, time)| between(time, "data-ago=\"", "\"")?.parse().ok());
    let age = read.unwrap_or(0);
    let mut claims = vec![match token.and_then(|token| token.parse().ok()) {
        Some(token) if leader.starts_with("web-") => Claim::Leads(token),
        _ if page.contains(">no leader<") || page.contains(">none (") => Claim::Nobody(age),
        _ => Claim::Unknown,
    }];
    let (terms, mut tokens) =
        (between(page, "<table class=\"terms\"", "</table>").unwrap_or_default(), BTreeSet::new());
    for row in terms.split("<tr").skip(2) {
        let cells: Vec<_> = row.split("<td").skip(1).map(text_of).collect();
        let (token, end) = (cells[0].parse().unwrap(), cells[3].as_str());
        claims.extend((!tokens.insert(token)).then_some(Claim::Twice(token)));
        claims.push(match end {
            "current" => Claim::Leads(token),
            "unknown" => Claim::Unknown,
            _ => Claim::Ended(token),
        });
        claims.extend((end.starts_with("died") || end.starts_with("crashed")).then_some(Claim::Silent(token)));
        // An upper bound may include one lease of work, and no more.
        let bounded = cells[4].strip_prefix("at most ").and_then(millis).map(|time| time.saturating_sub(LEASE));
        let gap = bounded.or_else(|| millis(cells[4].trim_start_matches("at least ")));
        claims.extend(gap.map(|time| Claim::Gap(token, time)));
    }
    claims
}

/// As much of a terminal as `top` needs.
#[derive(Default)]
pub(super) struct Screen {
    cells: Vec<Vec<char>>,
    /// The bytes of a picture that is not complete.
    rest: Vec<u8>,
}

impl Screen {
    /// Returns whether a picture was completed. Each one ends by hiding the cursor.
    pub(super) fn draw(&mut self, bytes: &[u8]) -> bool {
        const END: &[u8] = b"\x1b[?25l";
        self.rest.extend(bytes);
        let Some(end) = self.rest.windows(END.len()).rposition(|window| window == END) else { return false };
        let pictures = String::from_utf8(self.rest.drain(..end + END.len()).collect()).unwrap();
        self.cells.resize(24, vec![' '; 80]);
        let (mut line, mut column) = (0, 0);
        for part in pictures.split("\x1b[").skip(1) {
            let (command, text) = part.split_at(part.find(|c: char| c.is_ascii_alphabetic()).unwrap() + 1);
            if let Some((y, x)) = command.strip_suffix('H').and_then(|place| place.split_once(';')) {
                (line, column) = (y.parse::<usize>().unwrap() - 1, x.parse::<usize>().unwrap() - 1);
            }
            for letter in text.chars() {
                self.cells[line][column] = letter;
                column += 1;
            }
        }
        true
    }

    pub(super) fn claims(&self) -> Vec<Claim> {
        let lines: Vec<String> = self.cells.iter().map(String::from_iter).collect();
        let row = &lines[3];
        let age = between(row, "checked ", " ago").and_then(millis).unwrap_or(0);
        let mut claims = vec![match row.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "e", leader, token, ..] if leader.starts_with("web-") => Claim::Leads(token.parse().unwrap()),
            [_, "e", "no" | "none", ..] => Claim::Nobody(age),
            _ => Claim::Unknown,
        }];
        for line in lines.iter().filter(|line| line.starts_with(" web-")) {
            let token =
                line.split_once("token ").and_then(|(_, rest)| rest.split([':', ';', ' ']).next()?.parse().ok());
            claims.extend(token.map(|token| match line {
                _ if line.contains(" has led for") => Claim::Leads(token),
                _ if line.contains("since then") => Claim::Unknown,
                _ => Claim::Ended(token),
            }));
            claims.extend(token.filter(|_| line.contains("died") || line.contains("crashed")).map(Claim::Silent));
        }
        claims
    }
}

//! Parses the output of commands such as `status` and `top`, and of the web pages, into claims about who leads and how
//! terms have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::truth::{Claim, LEASE};

/// What a command or web page reports if it has just read the table and found no leader.
const NOBODY_LEADS: Claim = Claim::Nobody { read_age: 0 };

/// Parses a duration such as `3.2 s` or `20 ms`.
fn parse_millis(text: &str) -> Option<u64> {
    let (number, unit) = text.trim().split_once(' ')?;
    let seconds_per_unit = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        _ => return None,
    };
    let seconds = number.parse::<f64>().ok()? * seconds_per_unit;
    Duration::from_secs_f64(seconds).as_millis().try_into().ok()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(start)?;
    let (inner, _) = rest.split_once(end)?;
    Some(inner)
}

/// What the `--json` output of the subcommand `view` says about the election. A failed command gives `Claim::Unknown`.
pub(super) fn of_answer(view: &str, answer: &str) -> Vec<Claim> {
    let Ok(answer) = serde_json::from_str::<Value>(answer) else { return vec![Claim::Unknown] };
    match view {
        "status" => of_record(&answer),
        "list" => of_record(&answer["records"][0]),
        "history" => answer["terms"].as_array().unwrap().iter().flat_map(of_term).collect(),
        "doctor" => {
            let checks = answer["checks"].as_array().unwrap();
            checks.iter().filter(|check| check["check"] == "record").map(of_check).collect()
        }
        _ => panic!("{view} is no query"),
    }
}

fn of_record(record: &Value) -> Vec<Claim> {
    let token = record["fencing_token"].as_u64().unwrap();
    match record["state"].as_str().unwrap() {
        "held" => vec![Claim::Leads(token)],
        "expired" => vec![NOBODY_LEADS, Claim::Ended(token), Claim::EndedWithoutRelease(token)],
        "released" => vec![NOBODY_LEADS, Claim::Ended(token)],
        _ => vec![Claim::Unknown],
    }
}

fn of_term(term: &Value) -> Vec<Claim> {
    let token = term["fencing_token"].as_u64().unwrap();
    if term["is_leader"] == true {
        return vec![Claim::Leads(token)];
    }

    let mut claims = vec![Claim::Ended(token)];
    let mut gap = term["no_leader_ms"].as_u64();
    if term["is_released"] == false {
        claims.push(Claim::EndedWithoutRelease(token));
        // Without a release, the time without a leader is measured from the last heartbeat. The leader may have worked
        // for up to one lease duration after that heartbeat.
        gap = gap.map(|length| length.saturating_sub(LEASE));
    }
    if let Some(length) = gap {
        claims.push(Claim::Gap { after: token, length });
    }
    claims
}

fn of_check(check: &Value) -> Claim {
    let finding = check["what"].as_str().unwrap_or_default();
    let token = finding.rsplit_once("fencing token ").and_then(|(_, token)| token.parse().ok());
    match token {
        Some(token) if check["result"] == "ok" => Claim::Leads(token),
        _ if finding.contains("no process") => NOBODY_LEADS,
        _ => Claim::Unknown,
    }
}

/// What a line of `watch --json` claims.
pub(super) struct Event {
    /// What the line says about the election at the moment when the line is printed.
    pub(super) claims: Vec<Claim>,
    /// What the line implies about the leader until `watch` prints the next line.
    pub(super) lasting_claim: Claim,
}

/// Returns `None` for a line that says nothing about the leader.
pub(super) fn of_event(line: &str) -> Option<Event> {
    let line: Value = serde_json::from_str(line).unwrap();
    let lasting = |claim: Claim| Event { claims: vec![claim], lasting_claim: claim };
    let mut event = match line["event"].as_str()? {
        "leader_changed" | "leader_unchanged" => match line["leader"]["fencing_token"].as_u64() {
            Some(token) => lasting(Claim::Leads(token)),
            // `watch` delays a line that reports no leader while it waits to learn why the last term has ended.
            None => Event {
                claims: vec![Claim::Nobody { read_age: 1_000 }],
                lasting_claim: Claim::Nobody { read_age: 2 * LEASE },
            },
        },
        "leader_unknown" | "store_failed" => lasting(Claim::Unknown),
        _ => return None,
    };

    if let Some(previous) = line["previous"]["fencing_token"].as_u64() {
        event.claims.push(Claim::Ended(previous));
        if line["previous"]["is_released"] == false {
            event.claims.push(Claim::EndedWithoutRelease(previous));
        }
    }
    Some(event)
}

/// The text of an HTML fragment that begins inside a tag.
fn without_tags(fragment: &str) -> String {
    fragment.split('<').filter_map(|part| part.split_once('>')).map(|(_tag, text)| text).collect()
}

/// What a web page says about the election. `page` is the HTML of the table's overview or of the election's own page.
pub(super) fn of_page(page: &str) -> Vec<Claim> {
    let Some(leader) = between(page, "data-leader=\"", "\"") else { return Vec::new() };
    let token = between(page, "<dt>Fencing token</dt><dd class=\"token\">", "<")
        .or_else(|| between(page, "data-title=\"Fencing token\">", "<"));
    let read_age = page.split_once("checked <time").and_then(|(_, time)| between(time, "data-ago=\"", "\""));
    let read_age = read_age.and_then(|age| age.parse().ok()).unwrap_or(0);

    let about_leader = match token.and_then(|token| token.parse().ok()) {
        Some(token) if leader.starts_with("web-") => Claim::Leads(token),
        _ if page.contains(">no leader<") || page.contains(">none (") => Claim::Nobody { read_age },
        _ => Claim::Unknown,
    };
    let mut claims = vec![about_leader];
    if let Some(table) = between(page, "<table class=\"terms\"", "</table>") {
        claims.extend(of_table_of_terms(table));
    }
    claims
}

fn of_table_of_terms(table: &str) -> Vec<Claim> {
    let mut claims = Vec::new();
    let mut listed = BTreeSet::new();
    // The first two parts are the text before the first row, and the row of headings.
    for row in table.split("<tr").skip(2) {
        let cells: Vec<String> = row.split("<td").skip(1).map(without_tags).collect();
        let [token, _, _, end, gap, ..] = &cells[..] else { panic!("a row has too few cells: {row}") };
        let token = token.parse().unwrap();
        if !listed.insert(token) {
            claims.push(Claim::ListedTwice(token));
        }

        claims.push(match end.as_str() {
            "current" => Claim::Leads(token),
            "unknown" => Claim::Unknown,
            _ => Claim::Ended(token),
        });
        if end.starts_with("died") || end.starts_with("crashed") {
            claims.push(Claim::EndedWithoutRelease(token));
        }

        let gap = match gap.strip_prefix("at most ") {
            // A gap that is shown as "at most" may include up to one lease duration in which the leader still worked.
            Some(bound) => parse_millis(bound).map(|length| length.saturating_sub(LEASE)),
            None => parse_millis(gap.trim_start_matches("at least ")),
        };
        if let Some(length) = gap {
            claims.push(Claim::Gap { after: token, length });
        }
    }
    claims
}

/// A terminal emulator that understands just enough for the output of `top`.
#[derive(Default)]
pub(super) struct Screen {
    cells: Vec<Vec<char>>,
    /// The bytes of a frame that is not complete yet.
    pending: Vec<u8>,
}

impl Screen {
    const ROWS: usize = 24;
    const COLUMNS: usize = 80;
    /// The row in which `top` lists the only election.
    const ELECTION_ROW: usize = 3;
    /// `top` ends each frame by hiding the cursor.
    const END_OF_FRAME: &[u8] = b"\x1b[?25l";

    /// Draws all frames that this output completes, and returns whether there was any.
    pub(super) fn draw(&mut self, output: &[u8]) -> bool {
        self.pending.extend(output);
        let mut windows = self.pending.windows(Self::END_OF_FRAME.len());
        let Some(last_end) = windows.rposition(|window| window == Self::END_OF_FRAME) else { return false };
        let frames = String::from_utf8(self.pending.drain(..last_end + Self::END_OF_FRAME.len()).collect()).unwrap();

        self.cells.resize(Self::ROWS, vec![' '; Self::COLUMNS]);
        let mut row = 0;
        let mut column = 0;
        for part in frames.split("\x1b[").skip(1) {
            // An escape sequence ends with its first letter. `{row};{column}H` moves the cursor, and both numbers start
            // at 1.
            let (sequence, text) = part.split_at(part.find(|c: char| c.is_ascii_alphabetic()).unwrap() + 1);
            if let Some((y, x)) = sequence.strip_suffix('H').and_then(|position| position.split_once(';')) {
                row = y.parse::<usize>().unwrap() - 1;
                column = x.parse::<usize>().unwrap() - 1;
            }
            for character in text.chars() {
                self.cells[row][column] = character;
                column += 1;
            }
        }
        true
    }

    pub(super) fn claims(&self) -> Vec<Claim> {
        let rows: Vec<String> = self.cells.iter().map(String::from_iter).collect();
        let mut claims = vec![of_election_row(&rows[Self::ELECTION_ROW])];
        claims.extend(rows.iter().filter(|row| row.starts_with(" web-")).flat_map(|row| of_term_row(row)));
        claims
    }
}

/// The claim of the row in which `top` lists the election.
fn of_election_row(row: &str) -> Claim {
    let read_age = between(row, "checked ", " ago").and_then(parse_millis).unwrap_or(0);
    let words: Vec<&str> = row.split_whitespace().collect();
    match words[..] {
        [_, "e", leader, token, ..] if leader.starts_with("web-") => Claim::Leads(token.parse().unwrap()),
        [_, "e", "no" | "none", ..] => Claim::Nobody { read_age },
        _ => Claim::Unknown,
    }
}

/// The claims of a row in which `top` describes one term.
fn of_term_row(row: &str) -> Vec<Claim> {
    let token = row.split_once("token ").and_then(|(_, rest)| rest.split([':', ';', ' ']).next()?.parse().ok());
    let Some(token) = token else { return Vec::new() };

    let mut claims = Vec::new();
    if row.contains(" has led for") {
        claims.push(Claim::Leads(token));
    } else if row.contains("since then") {
        claims.push(Claim::Unknown);
    } else {
        claims.push(Claim::Ended(token));
    }
    if row.contains("died") || row.contains("crashed") {
        claims.push(Claim::EndedWithoutRelease(token));
    }
    claims
}

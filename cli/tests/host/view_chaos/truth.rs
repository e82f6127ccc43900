//! Checks what `status`, `top` and the other views of an election report against the journal, in which each leader logs
//! its work. All times are in milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use dynamo_elector_rig::cli::Effect;
use serde_json::Value;

pub(super) const LEASE: u64 = 3_000;
/// The tolerance for comparing times. Work starts some time after the lease is acquired, and stops some time after the
/// stop signal. A busy machine delays both.
const SLACK: u64 = 1_000;

/// A fencing token, which identifies a term.
type Token = u64;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Claim {
    Leads(Token),
    /// Nobody leads, according to a read of the table that is up to `read_age` milliseconds old.
    Nobody {
        read_age: u64,
    },
    Unknown,
    Ended(Token),
    EndedWithoutRelease(Token),
    /// Nobody has led for `length` milliseconds after the term with the fencing token `after`.
    Gap {
        after: Token,
        length: u64,
    },
    /// A web page's table of terms lists this term more than once, which is never right.
    ListedTwice(Token),
}

impl Claim {
    /// The name of the variant.
    fn kind(self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }
}

/// What a view, such as `status` or `top`, has reported. `claim` must have been true at some time between `from` and
/// `until`.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) view: &'static str,
    pub(super) from: u64,
    pub(super) until: u64,
    pub(super) claim: Claim,
}

pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// When the leader of a term first and last logged work.
#[derive(Debug)]
struct Work {
    first: u64,
    last: u64,
}

struct Truth {
    /// When the leader of each term has worked. A term whose leader logged no work has no entry.
    terms: BTreeMap<Token, Work>,
    /// The terms whose leaders have written a release.
    released: BTreeSet<Token>,
}

impl Truth {
    fn new(effects: &[Effect], history: &Value) -> Self {
        let mut terms = BTreeMap::new();
        for effect in effects {
            let at = effect.at / 1_000_000;
            terms.entry(effect.token).or_insert(Work { first: at, last: at }).last = at;
        }

        let with_reason = history["terms"].as_array().unwrap().iter().filter(|term| term["end_reason"].is_string());
        let released = with_reason.filter_map(|term| term["fencing_token"].as_u64()).collect();
        Self { terms, released }
    }

    /// The earliest time at which a leader with a fencing token above `token` logged work.
    fn next_start(&self, token: Token) -> Option<u64> {
        self.terms.range(token + 1..).next().map(|(_, work)| work.first)
    }

    fn allows(&self, statement: &Statement) -> bool {
        let Statement { from, until, claim, .. } = *statement;
        match claim {
            Claim::Leads(token) => {
                // If a term's leader logged no work, the term is taken to end when the next term starts.
                let end = self.terms.get(&token).map(|work| work.last).or_else(|| self.next_start(token));
                end.is_none_or(|end| from < end + 2 * LEASE)
            }
            Claim::Nobody { read_age } => {
                let works_throughout = |work: &Work| work.first + read_age + SLACK < from && work.last > until;
                !self.terms.values().any(works_throughout)
            }
            Claim::Unknown => true,
            Claim::Ended(token) => self.terms.get(&token).is_none_or(|work| work.last < until + SLACK),
            Claim::EndedWithoutRelease(token) => !self.released.contains(&token),
            Claim::Gap { after, length } => {
                let Some(work) = self.terms.get(&after) else { return true };
                // A report made before or just after the next term's start may not know of that term, so the reported
                // time without a leader may extend to `until`.
                let end_of_gap = match self.next_start(after) {
                    Some(next_start) if from >= next_start + SLACK => next_start.min(until),
                    _ => until,
                };
                length <= end_of_gap.saturating_sub(work.last) + SLACK
            }
            Claim::ListedTwice(_) => false,
        }
    }
}

/// Checks each statement against the work that the leaders logged (`effects`), and against the election's final
/// `history`.
#[track_caller]
pub(super) fn assert_all_true(statements: &[Statement], effects: &[Effect], history: &Value) {
    let truth = Truth::new(effects, history);

    let mut false_statements = Vec::new();
    let mut counts_by_view = BTreeMap::<&str, BTreeMap<String, usize>>::new();
    for statement in statements {
        let counts = counts_by_view.entry(statement.view).or_default();
        *counts.entry(statement.claim.kind()).or_default() += 1;
        if !truth.allows(statement) {
            *counts.entry(format!("FALSE {}", statement.claim.kind())).or_default() += 1;
            false_statements.push(statement);
        }
    }

    println!("{} terms, {} statements, {} false", truth.terms.len(), statements.len(), false_statements.len());
    for (view, counts) in &counts_by_view {
        println!("{view}: {counts:?}");
    }

    false_statements.truncate(20);
    assert!(false_statements.is_empty(), "the first false statements: {false_statements:?}\nterms: {:?}", truth.terms);
    assert!(truth.terms.len() > 1, "nobody has taken over");
}

/// The sorted names of the commands and web pages that have said at least once who leads, or that nobody leads.
pub(super) fn views_that_name_a_leader_or_none(statements: &[Statement]) -> Vec<&'static str> {
    let is_definite = |statement: &&Statement| matches!(statement.claim, Claim::Leads(_) | Claim::Nobody { .. });
    let views: BTreeSet<&str> = statements.iter().filter(is_definite).map(|statement| statement.view).collect();
    Vec::from_iter(views)
}

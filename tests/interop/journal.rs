//! The journal of a contest: which contender considered itself the holder, for how long, and with which token.

use std::collections::BTreeMap;

/// An uninterrupted interval in which a contender considered itself the holder, in nanoseconds of the machine's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Belief {
    pub(crate) contender: usize,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) token: Option<u64>,
}

/// Two beliefs at the same time. `first` began earlier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Overlap {
    pub(crate) first: Belief,
    pub(crate) second: Belief,
}

impl Overlap {
    pub(crate) fn nanos(&self) -> u64 {
        self.first.to.min(self.second.to).saturating_sub(self.second.from)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    open: BTreeMap<usize, Belief>,
    pub(crate) beliefs: Vec<Belief>,
    /// Tokens that the fenced record has accepted and refused.
    pub(crate) accepted: Vec<u64>,
    pub(crate) refused: Vec<u64>,
    pub(crate) errors: Vec<String>,
}

impl Journal {
    /// Adds one line of this contender's output.
    pub(crate) fn line(&mut self, contender: usize, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("{line:?} of {contender}"));
        match words[..] {
            ["from", at, token] => {
                self.close(contender);
                let token = (token != "-").then(|| number(token));
                self.open.insert(contender, Belief { contender, from: number(at), to: number(at), token });
            }
            ["tick" | "to", at] => {
                if let Some(belief) = self.open.get_mut(&contender) {
                    belief.to = number(at);
                }
                if words[0] == "to" {
                    self.close(contender);
                }
            }
            ["journal", token] => self.accepted.push(number(token)),
            ["fenced", token] => self.refused.push(number(token)),
            _ => self.errors.push(format!("{contender}: {line}")),
        }
    }

    /// Ends the output of a contender. Its belief lasts until its last line.
    pub(crate) fn close(&mut self, contender: usize) {
        self.beliefs.extend(self.open.remove(&contender));
    }

    /// All pairs of overlapping beliefs.
    pub(crate) fn overlaps(&self) -> Vec<Overlap> {
        let mut sorted = self.beliefs.clone();
        sorted.sort_by_key(|belief| belief.from);
        let mut found = Vec::new();
        for (index, first) in sorted.iter().enumerate() {
            let later = sorted[index + 1..].iter().take_while(|second| second.from < first.to);
            found.extend(later.map(|second| Overlap { first: first.clone(), second: second.clone() }));
        }
        found
    }

    /// The tokens of this crate's terms, in the order of their beginning.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        let mut sorted: Vec<&Belief> = self.beliefs.iter().filter(|belief| belief.token.is_some()).collect();
        sorted.sort_by_key(|belief| belief.from);
        sorted.iter().filter_map(|belief| belief.token).collect()
    }
}

#[test]
fn journal_detects_overlaps_and_tokens() {
    let mut journal = Journal::default();
    for (contender, line) in [
        (0, "from 10 1"),
        (0, "tick 20"),
        (1, "from 15 -"),
        (1, "to 40"),
        (0, "to 21"),
        (2, "from 40 2"),
        (2, "tick 50"),
        (2, "error unexpected"),
    ] {
        journal.line(contender, line);
    }
    journal.close(2);
    let overlaps = journal.overlaps();
    assert_eq!(overlaps.len(), 1, "adjacent beliefs do not overlap: {overlaps:?}");
    assert_eq!((overlaps[0].first.contender, overlaps[0].second.contender, overlaps[0].nanos()), (0, 1, 6));
    assert_eq!((journal.tokens(), journal.errors.len(), journal.beliefs.len()), (vec![1, 2], 1, 3));
}

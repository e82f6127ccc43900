//! Records which of the processes that compete for a lock considered itself the holder, for how long, and with which
//! fencing token.

use std::collections::BTreeMap;

use dynamo_elector_rig::exclusion::Hold;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The current term of each contender that still believes that it holds the lock. The key is the contender's index.
    open: BTreeMap<usize, Hold<usize>>,
    /// When each contender considered itself the holder, in nanoseconds of the host's clock.
    pub(crate) beliefs: Vec<Hold<usize>>,
    /// The fencing tokens of the fenced writes that the table accepted.
    pub(crate) accepted: Vec<u64>,
    /// The fencing tokens of the fenced writes that the table refused.
    pub(crate) refused: Vec<u64>,
    pub(crate) errors: Vec<String>,
}

impl Journal {
    /// Adds one line of this contender's output.
    pub(crate) fn add_line(&mut self, contender: usize, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("{contender} printed {line:?}"));

        match words[..] {
            ["from", at, token] => {
                self.end_belief(contender);
                let token = if token == "-" { None } else { Some(number(token)) };
                self.open.insert(contender, Hold { holder: contender, token, from: number(at), until: number(at) });
            }
            ["tick", at] => self.extend_belief(contender, number(at)),
            ["to", at] => {
                self.extend_belief(contender, number(at));
                self.end_belief(contender);
            }
            ["journal", token] => self.accepted.push(number(token)),
            ["fenced", token] => self.refused.push(number(token)),
            _ => self.errors.push(format!("{contender}: {line}")),
        }
    }

    fn extend_belief(&mut self, contender: usize, until: u64) {
        if let Some(belief) = self.open.get_mut(&contender) {
            belief.until = until;
        }
    }

    /// Ends the contender's current term, if any, at the last time that the contender has reported.
    pub(crate) fn end_belief(&mut self, contender: usize) {
        if let Some(belief) = self.open.remove(&contender) {
            self.beliefs.push(belief);
        }
    }
}

#[test]
fn lines_become_beliefs() {
    let mut journal = Journal::default();

    journal.add_line(0, "from 10 1");
    journal.add_line(0, "tick 20");
    journal.add_line(1, "from 15 -");
    journal.add_line(1, "to 40");
    journal.add_line(0, "to 21");
    journal.add_line(2, "from 40 2");
    journal.add_line(2, "tick 50");
    journal.add_line(2, "error unexpected");
    journal.end_belief(2);

    let expected = [
        Hold { holder: 1, token: None, from: 15, until: 40 },
        Hold { holder: 0, token: Some(1), from: 10, until: 21 },
        Hold { holder: 2, token: Some(2), from: 40, until: 50 },
    ];
    assert_eq!(journal.beliefs, expected);
    assert_eq!(journal.errors, ["2: error unexpected"]);
}

//! The journal of a contest: which contender considered itself the holder, for how long, and with which token.

use std::collections::BTreeMap;

use dynamo_elector_rig::exclusion::Hold;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    open: BTreeMap<usize, Hold<usize>>,
    /// When each contender considered itself the holder, in nanoseconds of the clock of the host.
    pub(crate) beliefs: Vec<Hold<usize>>,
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
                self.open.insert(contender, Hold { holder: contender, token, from: number(at), until: number(at) });
            }
            ["tick" | "to", at] => {
                if let Some(belief) = self.open.get_mut(&contender) {
                    belief.until = number(at);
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
}

#[test]
fn lines_become_beliefs() {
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
    let belief = |holder, token, from, until| Hold { holder, token, from, until };
    assert_eq!(journal.beliefs, [belief(1, None, 15, 40), belief(0, Some(1), 10, 21), belief(2, Some(2), 40, 50)]);
    assert_eq!(journal.errors, ["2: error unexpected"]);
}

//! Workers that write what they do to one journal, so that a test can see who was active when.

use super::place::Place;
use super::process::{Running, wait_until};
use crate::exclusion::{Hold, assert_exclusive, terms};

/// Writes a line each 20 ms: the time, the fencing token and who writes. A process that has left its session and ignores
/// `SIGTERM` does the same.
pub const WORKER: &str = r#"
    trap "" TERM
    act='while true; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN $WHO" >> journal; sleep 0.02; done'
    WHO=daemon setsid sh -c "$act" &
    WHO=main sh -c "$act"
"#;

/// One effect of a worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Effect {
    /// In nanoseconds since 1970.
    pub at: u64,
    pub token: u64,
    pub who: String,
}

impl Place {
    /// All effects so far, in the order of time.
    pub fn effects(&self) -> Vec<Effect> {
        self.effects_in("journal")
    }

    pub fn effects_in(&self, journal: &str) -> Vec<Effect> {
        let effect = |line: &String| {
            let mut words = line.split(' ');
            let mut number = || words.next()?.parse().ok();
            Some(Effect { at: number()?, token: number()?, who: words.next()?.to_owned() })
        };
        let mut effects: Vec<Effect> = self.lines(journal).iter().filter_map(effect).collect();
        effects.sort();
        effects
    }

    /// Waits until both processes of the worker are active in this term.
    #[track_caller]
    pub fn wait_for_term(&self, token: u64) {
        wait_until("the worker of the next term", || {
            let effects = self.effects();
            ["main", "daemon"]
                .iter()
                .all(|who| effects.iter().any(|effect| effect.token == token && effect.who == *who))
        });
    }

    /// The second term works, and nothing of the first one does.
    #[track_caller]
    pub fn assert_takeover(&self) {
        self.wait_for_term(2);
        let effects = self.effects().len();
        wait_until("more work", || self.effects().len() > effects + 6);
        self.assert_no_overlap();
    }

    /// Two replicas, the first of which leads.
    pub fn replicas(&self) -> [Running; 2] {
        let first = self.supervise(&[], WORKER);
        self.wait_for_term(1);
        [first, self.follow(&[], WORKER)]
    }

    /// No two terms were active at one time.
    #[track_caller]
    pub fn assert_no_overlap(&self) {
        self.assert_no_overlap_in("journal");
    }

    #[track_caller]
    pub fn assert_no_overlap_in(&self, journal: &str) {
        assert_exclusive(&terms(
            self.effects_in(journal).iter().map(|effect| Hold::at(journal, effect.token, effect.at)),
        ));
    }
}

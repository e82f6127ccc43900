//! Workers that write what they do to one journal, so that a test can see who was active when.

use super::place::Place;
use super::process::{Running, wait_until};
use crate::exclusion::{Hold, assert_exclusive, terms};

/// A shell script that appends a line to the file `journal` every 20 ms: the time, the fencing token and the writer's
/// name. The script has two writers, `main` and `daemon`. Both ignore `SIGTERM`, and `daemon` has a session of its own.
pub const WORKER: &str = r#"
    trap "" TERM
    act='while true; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN $WHO" >> journal; sleep 0.02; done'
    WHO=daemon setsid sh -c "$act" &
    WHO=main sh -c "$act"
"#;

/// One line that a worker has written to a journal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Effect {
    /// The time of the write, in nanoseconds since 1970.
    pub at: u64,
    pub token: u64,
    pub who: String,
}

impl Effect {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let at = words.next()?.parse().ok()?;
        let token = words.next()?.parse().ok()?;
        let who = words.next()?.to_owned();
        Some(Self { at, token, who })
    }
}

impl Place {
    /// All effects in the file `journal` so far, in the order of time.
    pub fn effects(&self) -> Vec<Effect> {
        self.effects_in("journal")
    }

    pub fn effects_in(&self, journal: &str) -> Vec<Effect> {
        let mut effects: Vec<Effect> = self.lines(journal).iter().filter_map(|line| Effect::parse(line)).collect();
        effects.sort();
        effects
    }

    /// Waits until both writers of [`WORKER`] have written a line with this fencing token.
    #[track_caller]
    pub fn wait_for_term(&self, token: u64) {
        wait_until(&format!("the worker of term {token}"), || {
            let effects = self.effects();
            let has_written = |who: &str| effects.iter().any(|effect| effect.token == token && effect.who == who);
            has_written("main") && has_written("daemon")
        });
    }

    /// Checks that the worker of the second term runs, and that no process of the first term still writes.
    #[track_caller]
    pub fn assert_takeover(&self) {
        self.wait_for_term(2);

        // While the journal grows, a surviving process of the first term has time to write a line too.
        let at_takeover = self.effects().len();
        wait_until("more work", || self.effects().len() > at_takeover + 6);

        self.assert_no_overlap();
    }

    /// Starts two replicas that run [`WORKER`], and returns the leader and then the follower.
    pub fn replicas(&self) -> [Running; 2] {
        let leader = self.supervise(&[], WORKER);
        self.wait_for_term(1);
        let follower = self.follow(&[], WORKER);
        [leader, follower]
    }

    /// Checks that the file `journal` shows no two terms that were active at the same time.
    #[track_caller]
    pub fn assert_no_overlap(&self) {
        self.assert_no_overlap_in("journal");
    }

    #[track_caller]
    pub fn assert_no_overlap_in(&self, journal: &str) {
        let effects = self.effects_in(journal);
        let sightings = effects.iter().map(|effect| Hold::at(journal, effect.token, effect.at));
        assert_exclusive(&terms(sightings));
    }
}

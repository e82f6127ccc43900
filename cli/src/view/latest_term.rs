//! Decides whether the term of a job's run is over. The job's record can't tell, because it shows the runs of a dead
//! leader as running until another leader that has the job updates that record.

use std::cmp::Ordering;

use super::liveness::Liveness;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TermState {
    /// Nothing shows that the term is over.
    #[default]
    Live,
    /// No process leads, but the term is not known to be released or replaced. Its leader may be frozen, and resume.
    Expired,
    /// The term was released or replaced.
    Ended,
}

/// What a read of the election's record has shown. The default is for a record that was not read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LatestTerm {
    pub(crate) fencing_token: Option<u64>,
    pub(crate) state: TermState,
}

impl LatestTerm {
    pub(crate) fn new(fencing_token: Option<u64>, liveness: Liveness) -> Self {
        let state = match liveness {
            Liveness::Alive | Liveness::Unknown => TermState::Live,
            Liveness::Silent => TermState::Expired,
            Liveness::Free => TermState::Ended,
        };
        Self { fencing_token, state }
    }

    /// The state of the term with this fencing token.
    pub(crate) fn state_of(self, fencing_token: Option<u64>) -> TermState {
        let Some((asked, latest)) = fencing_token.zip(self.fencing_token) else {
            return if self.state == TermState::Live { TermState::Live } else { TermState::Expired };
        };

        match asked.cmp(&latest) {
            Ordering::Less => TermState::Ended,
            Ordering::Equal => self.state,
            // The term has begun since the election's record was read.
            Ordering::Greater => TermState::Live,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TermState::{Ended, Expired, Live};
    use super::*;

    #[test]
    fn term_is_over_if_it_is_replaced_or_its_leader_is_gone() {
        // The states of an earlier term, of the latest, of a later one, and of any term if the record has no token.
        for (liveness, expected) in [
            (Liveness::Alive, [Ended, Live, Live, Live]),
            (Liveness::Unknown, [Ended, Live, Live, Live]),
            (Liveness::Silent, [Ended, Expired, Live, Expired]),
            (Liveness::Free, [Ended, Ended, Live, Expired]),
        ] {
            let [earlier, same, later] =
                [4, 5, 6].map(|token| LatestTerm::new(Some(5), liveness).state_of(Some(token)));
            let without_token = LatestTerm::new(None, liveness).state_of(Some(5));

            assert_eq!([earlier, same, later, without_token], expected, "{liveness:?}");
        }
    }
}

//! Decides which reads a page or a screen needs, and whether all that it shows is current.

use std::sync::Arc;
use std::time::Duration;

use super::View;
use super::snapshot::ElectionSnapshot;

/// Data counts as current until it is this old. That leaves time to show the next read of a record whose holder has
/// the slowest `--timing`.
const MAX_CURRENT_AGE: Duration = Duration::from_secs(14);

/// The part of the view that a page or a screen shows.
#[derive(Debug, Clone)]
pub(crate) enum Subject {
    /// All elections, locks and shard groups, and the summaries of all schedules.
    All,
    /// One election or lock, with its terms and its jobs.
    Election(String),
    Group(String),
}

/// The age of the oldest read that a subject's state comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Freshness {
    Age(Duration),
    /// A read has failed or is overdue, or the first read has not ended.
    Unknown,
}

impl Freshness {
    pub(crate) fn age(self) -> Option<Duration> {
        match self {
            Self::Age(age) => Some(age),
            Self::Unknown => None,
        }
    }

    /// For how much longer the state may be called current.
    pub(crate) fn current_for(self) -> Duration {
        self.age().map_or(Duration::ZERO, |age| MAX_CURRENT_AGE.saturating_sub(age))
    }
}

impl From<Option<Duration>> for Freshness {
    fn from(age: Option<Duration>) -> Self {
        age.map_or(Self::Unknown, Self::Age)
    }
}

impl View {
    /// Starts the background reads that are due while somebody looks at `subject`. Call this at least once per second.
    pub(crate) fn look_at(self: &Arc<Self>, subject: &Subject) {
        self.discovery.look();
        match subject {
            Subject::All => {
                self.groups.refresh_due();
                self.schedules.refresh_due();
            }
            Subject::Election(name) => self.refresh_soon(name),
            Subject::Group(name) => self.groups.refresh_soon(name),
        }
    }

    pub(crate) fn elections_in(&self, subject: &Subject) -> Vec<ElectionSnapshot> {
        match subject {
            Subject::All => self.elections(),
            Subject::Election(name) => self.election(name).into_iter().collect(),
            Subject::Group(_) => Vec::new(),
        }
    }

    pub(crate) fn freshness(&self, subject: &Subject) -> Freshness {
        let elections = self.elections_in(subject);
        let mut ages: Vec<_> = elections.iter().map(|election| self.age_of_election(election)).collect();
        match subject {
            Subject::All if self.error().is_some() => return Freshness::Unknown,
            Subject::All => {
                ages.extend(self.schedules.ages(|_| true));
                ages.extend(self.groups.ages(|_| true));
            }
            Subject::Election(name) => ages.extend(self.schedules.ages(|other| other == name)),
            Subject::Group(name) => ages.extend(self.groups.ages(|other| other == name)),
        }

        // Only a scan shows that there is nothing. A process that does not scan knows its own elections.
        let of_empty_view = || Freshness::Age(self.discovery.scan_age().unwrap_or_default());
        ages.into_iter().map(Freshness::from).max().unwrap_or_else(of_empty_view)
    }

    fn age_of_election(&self, election: &ElectionSnapshot) -> Option<Duration> {
        if election.is_unreadable() {
            return None;
        }
        // Only the scans read a damaged record.
        election.read_age.or_else(|| self.discovery.scan_age())
    }
}

//! The role of a process in an election, and the reasons for which an elector stops.

/// The role of this process in an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// This process takes no part in the election: before the first campaign, or between two campaigns.
    Idle,
    /// This process campaigns, and has not read the record yet.
    Unknown,
    /// This process campaigns, or watches as an observer. Another process leads, or none does.
    Follower,
    /// This process leads. Call [`Status::is_leader`](super::Status::is_leader) to be sure, since that also reads the
    /// clock.
    Leader,
    /// The elector or observer has stopped for good. No other role follows.
    Stopped(StopReason),
}

/// Why an elector or an observer has stopped for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum StopReason {
    /// The elector or observer was shut down, or its lock client was.
    ShutDown,
    /// The work returned `Ok`, and [`stop_after_success`](crate::ElectorBuilder::stop_after_success) is set.
    WorkEnded,
    /// The work failed, and [`stop_after_failure`](crate::ElectorBuilder::stop_after_failure) is set.
    WorkFailed,
    /// The keeper thread failed. Build a new lock client.
    KeeperFailed,
}

impl Role {
    /// Why the elector or observer has stopped. `None` unless it has.
    pub fn stop_reason(self) -> Option<StopReason> {
        if let Self::Stopped(reason) = self { Some(reason) } else { None }
    }

    /// The text used in serialized data.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Unknown => "unknown",
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Stopped(_) => "stopped",
        }
    }
}

impl StopReason {
    /// The text used in serialized data.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ShutDown => "shut_down",
            Self::WorkEnded => "work_ended",
            Self::WorkFailed => "work_failed",
            Self::KeeperFailed => "keeper_failed",
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::fmt::Display for StopReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

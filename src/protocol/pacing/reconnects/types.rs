//! What the rules for connections learn from requests, and what they decide.

/// Fewer failures in a row may be chance, because DynamoDB now and then gives an error on any connection.
const LASTING_FAILURES: u32 = 3;

/// Where one HTTP request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Pool,
    /// On a new connection, outside of the pool.
    Trial,
}

/// What a request has shown about its connection. A request that got no connection shows nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionHealth {
    /// The connection has delivered a result.
    Works,
    /// The connection has delivered an error that another connection would deliver too, such as throttling.
    DeliversRefusal,
    /// The connection has broken, or has delivered a server's error.
    Fails,
}

/// Which connections the driver must close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GiveUp {
    Nothing,
    /// The connection that has just failed.
    FailedConnection,
    /// All connections of the pool. The trial's connection begins the next pool.
    Pool,
}

/// How many requests on the pool have failed since its last response, on whichever connections.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureStreak(u32);

impl FailureStreak {
    pub(super) fn extend(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    pub(super) fn is_lasting(self) -> bool {
        self.0 >= LASTING_FAILURES
    }
}

//! How long a lease lasts, how often it is renewed, and the inequalities that keep both safe.
//!
//! [`TimingBuilder::build`] checks all inequalities, so every [`Timing`] that a user can have is valid.

// The simulator's package includes this file by path. With these attributes both packages find the modules.
#[path = "timing/builder.rs"]
mod builder;
#[path = "timing/error.rs"]
mod error;

use std::time::Duration;

use crate::protocol::{HolderTiming, Renewal};
#[allow(unused_imports, reason = "the simulator's package uses it in tests alone")]
pub use builder::TimingBuilder;
pub use error::TimingError;

/// The shortest lease. A shorter one in a record is read as this long, which can only delay a takeover.
pub(crate) const MIN_LEASE: Duration = Duration::from_secs(1);
/// The longest lease. A record with a longer one is malformed: to read it as shorter would depose a live holder.
pub(crate) const MAX_LEASE: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// The shortest guard: the time after a deadline in which user code notices it.
const MIN_GUARD: Duration = Duration::from_millis(250);
/// The guard as a share of the lease, where that is longer than [`MIN_GUARD`].
const GUARD_SHARE: f64 = 0.02;
/// 1 %: a hundred times the drift of an undisciplined quartz, and more than the 0.05 % by which NTP slews.
const DEFAULT_DRIFT: f64 = 0.01;

/// The durations of a lease, which are checked against each other.
///
/// | profile | lease `L` | heartbeat `H` | validity `V` | operation `A` | attempt `p` | poll `P` | clocks off by |
/// | --- | --- | --- | --- | --- | --- | --- | --- |
/// | [`economy`](Self::economy) | 30 s | 10 s | 24 s | 5 s | 2.5 s | 1 s | ± 9.9 % |
/// | [`default`](Self::default) | 10 s | 2.5 s | 8 s | 2 s | 1 s | 1 s | ± 9.6 % |
/// | [`fast`](Self::fast) | 5 s | 1 s | 4 s | 1 s | 0.5 s | 0.5 s | ± 8.1 % |
/// | [`aggressive`](Self::aggressive) | 3 s | 0.75 s | 2.4 s | 0.8 s | 0.4 s | 0.5 s | ± 6.2 % |
///
/// chrony may slew a clock by 8.33 %. `economy` and `default` tolerate that, `fast` and `aggressive` do not.
///
/// # What a leader survives
///
/// The leader sends a heartbeat every `H`, with at most two in flight. One without a response for `A` is a miss, and
/// the lease is at risk. Its response still counts until `V` after its send. So these faults do not end a term:
///
/// | fault | bound | `economy` | `default` | `fast` | `aggressive` |
/// | --- | --- | --- | --- | --- | --- |
/// | every response is slow | [`max_latency`](Self::max_latency) | 14 s | 5.25 s | 2.5 s | 1.575 s |
/// | the store does not respond | `V - H - p/8 - d` | 13.7 s | 5.4 s | 2.9 s | 1.6 s |
///
/// `d` is the round trip, which the figures of the second row leave out. A leader also survives a connection with TLS
/// that dies silently, while `H + p + 3 d < V`. That was tested up to `d` = 0.3 s.
///
/// # Time without a leader
///
/// Followers, and clients that wait for a lock, know when the next heartbeat is due. They read the record about 25 ms
/// after it (`lag`). If the record announces no heartbeats, they poll it every `P`.
///
/// - After a crash, the mean is `L - H/2 + lag + 1.5 d`. With polling and `N` candidates it is `L - H/2 + P/N + 1.5 d`.
/// - After a crash, the worst case is `L + max(P, min(H, 5 s)) + 2 d`: about 12.5 s by default. It happens if the leader
///   dies right after a heartbeat off its schedule, which followers read up to a heartbeat later.
/// - After an announced release it is about two round trips, and up to a tenth of what the drain took.
/// - Any other release is seen at the next read: within `H` and at most 5 s, or within `P` with polling.
///
/// # Configuration files
///
/// With the feature `serde`, a `Timing` can be deserialized. `profile` is `economy`, `default`, `fast` or `aggressive`.
/// `lease_ms`, `heartbeat_ms`, `validity_ms`, `operation_timeout_ms`, `attempt_timeout_ms`, `poll_ms` and `max_drift`
/// replace values of the profile. Without a profile, the defaults of [`TimingBuilder`] apply.
///
/// # Examples
///
/// ```
/// use dynamo_elector::Timing;
/// use std::time::Duration;
///
/// let timing = Timing::builder().lease(Duration::from_secs(20)).heartbeat(Duration::from_secs(5)).build()?;
/// assert_eq!(timing.validity(), Duration::from_secs(16));
/// # Ok::<(), dynamo_elector::TimingError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Timing {
    lease: Duration,
    heartbeat: Duration,
    validity: Duration,
    operation_timeout: Duration,
    attempt_timeout: Duration,
    poll: Duration,
    max_drift: f64,
}

impl Default for Timing {
    /// 10 s lease, renewed every 2.5 s, failover in about 9 s.
    fn default() -> Self {
        Self::profile(10_000, 2_500, 8_000, 2_000, 1_000)
    }
}

impl Timing {
    /// 30 s lease, renewed every 10 s, failover in about 25 s. Writes a quarter as often as the default.
    #[must_use]
    pub fn economy() -> Self {
        Self::profile(30_000, 10_000, 24_000, 5_000, 1_000)
    }

    /// 5 s lease, renewed every second, failover in about 4.5 s.
    #[must_use]
    pub fn fast() -> Self {
        Self::profile(5_000, 1_000, 4_000, 1_000, 500)
    }

    /// 3 s lease, renewed every 0.75 s, failover in about 2.7 s. Survives outages of about 1.6 s at most.
    #[must_use]
    pub fn aggressive() -> Self {
        Self::profile(3_000, 750, 2_400, 800, 500)
    }

    /// Not checked at run time, since profiles are constants: a test checks their inequalities.
    fn profile(lease: u64, heartbeat: u64, validity: u64, operation: u64, poll: u64) -> Self {
        Self {
            lease: Duration::from_millis(lease),
            heartbeat: Duration::from_millis(heartbeat),
            validity: Duration::from_millis(validity),
            operation_timeout: Duration::from_millis(operation),
            attempt_timeout: Duration::from_millis(operation / 2),
            poll: Duration::from_millis(poll),
            max_drift: DEFAULT_DRIFT,
        }
    }

    /// `L`: how long other clients wait for a record that does not change before they take it over.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// `H`: from the send of one heartbeat to the send of the next.
    pub fn heartbeat(&self) -> Duration {
        self.heartbeat
    }

    /// `V`: how long the holder trusts a write that was acknowledged, counted from before its send.
    pub fn validity(&self) -> Duration {
        self.validity
    }

    /// `A`: a heartbeat without a response for this time counts as missed. The lease is then at risk, and the status
    /// shows it. The request continues, since its response still counts if it comes before the deadline.
    ///
    /// This is no timeout for your calls: one that needs the table waits up to [`validity`](Self::validity) for a
    /// response. Only [`try_acquire`](crate::LockClient::try_acquire) ends after `A` for each of its requests.
    pub fn operation_timeout(&self) -> Duration {
        self.operation_timeout
    }

    /// `p`: a request without a response for this time is sent again, on a new connection. The first response counts.
    ///
    /// Further attempts follow every `p`. If a lease depends on the response, they follow every `p/8` to `p/2` until
    /// the lease is over. No attempt is given up while its response can be of use. But a client has at most 256
    /// unanswered attempts: a request beyond that fails.
    ///
    /// While all responses are equally late, further attempts wait until that delay has passed. Only a heartbeat gets
    /// one before, or two if an attempt was lost in the last minute.
    ///
    /// With [`share_http_client`](crate::LockClientBuilder::share_http_client), or with an HTTP client from
    /// [`sdk_factory`](crate::LockClientBuilder::sdk_factory), you control the connections. A further attempt may then
    /// use an old one.
    pub fn attempt_timeout(&self) -> Duration {
        self.attempt_timeout
    }

    /// The latency that a leader tolerates for every response, all the time: `min(V - H, (V + H) / 2)`.
    ///
    /// Each heartbeat is sent when it is due, whether or not the one before has a response, with at most two in flight.
    /// [Other faults that a leader survives](Self#what-a-leader-survives) have their own bounds.
    pub fn max_latency(&self) -> Duration {
        let (validity, heartbeat) = (self.validity, self.heartbeat);
        validity.saturating_sub(heartbeat).min(validity.saturating_add(heartbeat) / 2)
    }

    /// `P`: how often the record is read while no heartbeats are known, and the longest pause between retries.
    pub fn poll(&self) -> Duration {
        self.poll
    }

    /// `rho`: the largest error of any clock's rate. Mutual exclusion depends on this assumption.
    pub fn max_drift(&self) -> f64 {
        self.max_drift
    }

    /// `g`: the time that user code has to notice a deadline, `max(250 ms, 2 % of L)`.
    pub fn guard(&self) -> Duration {
        guard(self.lease)
    }

    /// How long work may still drain after a forced end: `L (1 - rho) / (1 + rho) - g`.
    ///
    /// It is counted from the send of the last acknowledged write. One guard later, another client may act.
    pub fn hard_limit(&self) -> Duration {
        safe_lease(self.lease, self.max_drift).saturating_sub(self.guard())
    }

    /// The longest [`safe_time`](crate::Acquire::safe_time) of a session monitor: `V - H - A`.
    ///
    /// That much validity is left when a heartbeat is sent on schedule and its response arrives just before it counts
    /// as missed. With slower responses, a monitor may fire although renewals succeed.
    pub fn max_safe_time(&self) -> Duration {
        self.validity.saturating_sub(self.heartbeat).saturating_sub(self.operation_timeout)
    }

    /// The durations that the protocol needs.
    pub(crate) fn holder_timing(self, renewal: Renewal) -> HolderTiming {
        HolderTiming {
            lease: self.lease(),
            validity: self.validity(),
            heartbeat: self.heartbeat(),
            renewal,
            hard_limit: self.hard_limit(),
            late: self.operation_timeout(),
        }
    }

    /// The lease that this validity needs, at the ratio of this timing.
    pub(crate) fn lease_for(self, validity: Duration) -> Duration {
        let nanos = validity.min(MAX_LEASE).as_nanos() * self.lease.as_nanos();
        // The record has whole milliseconds.
        Duration::from_millis(u64::try_from(nanos.div_ceil(self.validity.as_nanos() * 1_000_000)).unwrap_or(u64::MAX))
    }

    /// Shortens the periods and timeouts so that they fit into this lease.
    pub(crate) fn at_most(self, lease: Duration) -> Self {
        let operation_timeout = self.operation_timeout.min(lease / 5);
        Self {
            heartbeat: self.heartbeat.min(lease / 4),
            attempt_timeout: self.attempt_timeout.min(operation_timeout / 2),
            poll: self.poll.min(lease),
            operation_timeout,
            ..self
        }
    }
}

fn guard(lease: Duration) -> Duration {
    MIN_GUARD.max(lease.mul_f64(GUARD_SHARE))
}

/// How far this clock can advance before a lease has passed on any other clock: `L (1 - rho) / (1 + rho)`.
fn safe_lease(lease: Duration, drift: f64) -> Duration {
    lease.mul_f64((1.0 - drift) / (1.0 + drift))
}

//! A client of `serve --for-clients`, for the tests of its locks and terms.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Server, Serving, wait_until};

use crate::support::{assert_status, end_of_promise};

/// Starts a sidecar whose clients may use the locks and elections named `customer/*` and `billing`.
pub(crate) fn sidecar(place: &Place, owner: &str) -> Serving {
    place.serve(owner, &["--for-clients", "customer/*", "--for-clients", "billing", "--drain", "1s"])
}

/// What a client learns from a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    Renewed,
    /// The lease is renewed, but the client should finish its work.
    AskedToStop,
    /// The lease has ended, or the sidecar is gone.
    Lost,
}

/// A lock or a term that a sidecar has granted.
#[derive(Debug)]
pub(crate) struct Lease {
    server: Server,
    path: String,
    pub(crate) fencing_token: u64,
    /// The latest time until which a response has allowed the client to act.
    pub(crate) promised_until: Instant,
}

impl Lease {
    /// Sends a `POST` request that the sidecar must grant.
    #[track_caller]
    pub(crate) fn take(server: &Server, path: &str) -> Self {
        let sent_at = Instant::now();
        let response = server.post(path);
        assert_status(&response, 201);

        let grant = response.json();
        let lease_path = format!("/v1/leases/{}", grant["id"].as_str().unwrap());
        assert_eq!(response.header("location"), Some(lease_path.as_str()));
        Self {
            server: server.clone(),
            path: lease_path,
            fencing_token: grant["fencing_token"].as_u64().unwrap(),
            promised_until: end_of_promise(sent_at, &response),
        }
    }

    #[track_caller]
    pub(crate) fn renew(&mut self) -> Renewal {
        let sent_at = Instant::now();
        let response = match self.server.send(&format!("POST {}/renew", self.path), "") {
            Ok(response) if response.status != 410 => response,
            _ => return Renewal::Lost,
        };

        self.promised_until = self.promised_until.max(end_of_promise(sent_at, &response));
        if response.json()["stop"].as_bool().unwrap() { Renewal::AskedToStop } else { Renewal::Renewed }
    }

    /// `query` is empty or begins with `?`.
    #[track_caller]
    pub(crate) fn release(&self, query: &str) {
        let response = self.server.send(&format!("DELETE {}{query}", self.path), "").unwrap();
        assert_status(&response, 204);
    }

    /// Renews the lease until it is lost, and ignores each request to stop. Meanwhile a client of the sidecar `rival`
    /// waits for the same name at `path`. Checks that the rival gets its lease only after `promised_until`, and with a
    /// larger fencing token. Returns whether this client was asked to stop.
    pub(crate) fn renew_until_taken_over(mut self, rival: &Server, path: &str) -> bool {
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let next = Self::take(rival, path);
                (next, Instant::now())
            });

            let mut was_asked_to_stop = false;
            loop {
                match self.renew() {
                    Renewal::Renewed => {}
                    Renewal::AskedToStop => was_asked_to_stop = true,
                    Renewal::Lost => break,
                }
                std::thread::sleep(Duration::from_millis(50));
            }

            let (next, granted_at) = waiter.join().unwrap();
            assert!(granted_at > self.promised_until, "the rival's lease began at {granted_at:?}, during {self:?}");
            assert!(next.fencing_token > self.fencing_token, "the fencing token has not grown: {self:?}, {next:?}");
            next.release("");
            was_asked_to_stop
        })
    }
}

/// The value of a metric. `series` is the name of the metric, with all of its labels.
#[track_caller]
pub(crate) fn metric(server: &Server, series: &str) -> f64 {
    let metrics = server.get("/metrics").body;
    metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).expect(&metrics)
}

/// Waits until exactly `count` clients wait for a lease at this sidecar.
#[track_caller]
pub(crate) fn wait_for_waiters(server: &Server, count: u32) {
    wait_until(&format!("{count} waiting clients"), || metric(server, "sidecar_client_waiters") == f64::from(count));
}

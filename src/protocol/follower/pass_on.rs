//! What a client knows of a record whose lease it passes on to its own next caller.
//!
//! This file uses both the follower's side and the holder's side. It is apart from `follower.rs`, because `holder.rs`
//! uses that module, and the two would otherwise import each other.

use super::{Latest, Observation};
use crate::protocol::holder::OwnLease;
use crate::protocol::types::{FirstSeen, Moment, ObservedRecord, Plan, ReceivedAt, Writer};

impl Observation {
    /// R7: lets this client claim the version of `own` at once, because the work under that lease has ended and its
    /// holder will not renew it. The record still shows the lease as held, so other clients keep waiting.
    ///
    /// `fencing_token` is the fencing token in the record, if this lease wrote one.
    pub(in crate::protocol) fn pass_on(&mut self, own: &OwnLease, fencing_token: Option<u64>, now: Moment) {
        let known_since = self.known_since(own.version()).unwrap_or(now);
        let first_seen = FirstSeen::at_response(ReceivedAt(known_since));

        let observed = ObservedRecord {
            version: own.version().clone(),
            lease: own.lease(),
            released: false,
            writer: Writer::Ours,
            fencing_token,
            // The holder plans no further write.
            plan: Plan::default(),
            // An operator may have paused the record since the last write, but the claim's condition checks that.
            instructions: None,
        };
        self.replace(Latest::Record { observed, first_seen, is_passed_on: true });
    }
}

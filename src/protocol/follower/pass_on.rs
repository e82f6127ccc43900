//! What a client knows of a record whose lease it passes on to its own next caller.
//!
//! This file uses both the follower's side and the holder's side. It is apart from `follower.rs`, because `holder.rs`
//! uses that module, and the two would otherwise import each other.

use super::{Latest, Observation};
use crate::protocol::holder::OwnLease;
use crate::protocol::types::{FirstSeen, Moment, ObservedRecord, Plan, ReceivedAt, Writer};

impl Observation {
    /// R7: the work under this lease has ended, and its holder will not renew it. The record still shows it as held, and
    /// other clients must go by that. But this client knows better, and may claim that very version at once.
    ///
    /// `token`: the fencing token in the record, if it is one of this lease.
    pub(in crate::protocol) fn pass_on(&mut self, own: &OwnLease, fencing_token: Option<u64>, now: Moment) {
        let first_seen = FirstSeen::at_response(ReceivedAt(self.known_since(own.version()).unwrap_or(now)));
        let (version, lease) = (own.version().clone(), own.lease());
        // No further write is planned. An instruction may have come since the last one, and would refuse the claim.
        let (plan, instructions) = (Plan::default(), None);
        let observed =
            ObservedRecord { version, lease, released: false, writer: Writer::Ours, fencing_token, plan, instructions };
        self.replace(Latest::Record { observed, first_seen, is_passed_on: true });
    }
}

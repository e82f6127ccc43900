//! The alerts agree with [`EndReason::is_forced`]. Only a package that includes the protocol can list all reasons.

use std::collections::BTreeSet;

use crate::protocol::EndReason;

const ALERTS: &str = include_str!("../../../observability/alerts.yml");

#[test]
fn alert_on_lost_locks_names_exactly_the_forced_ends() {
    let (_, alert) = ALERTS.split_once("alert: LocksLost").unwrap();
    let (_, selector) = alert.split_once("reason=~\"").unwrap();
    let (pattern, _) = selector.split_once('"').unwrap();
    let named: BTreeSet<&str> = pattern.split('|').collect();

    let forced = EndReason::ALL.iter().filter(|reason| reason.is_forced());
    let forced: BTreeSet<&str> = forced.map(|reason| reason.as_str()).collect();

    assert_eq!(named, forced);
}

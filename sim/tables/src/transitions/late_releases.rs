//! R7: releases that the holder does not send at the end of its work, but later or through another process.

use super::script::In::{Abandon, Applied, Refused, Resign, Send, Unknown, WorkEnded};
use super::script::{Scripted, after, holding, with};
use super::*;

#[test]
fn only_an_abandoned_lease_is_released_late() {
    let released = Phase::Ended(ReleaseOutcome::Released);
    for (what, inputs, expected) in [
        ("abandoned", vec![Abandon], Phase::Releasing),
        ("the work runs", vec![], Phase::Holding),
        ("the work drains", vec![Resign], Phase::Draining),
        ("released already", vec![WorkEnded(20), Send(20, "r"), Applied(30)], released),
    ] {
        let mut holder = after(&with(holding(), &inputs));
        holder.release_late(at(100));
        assert_eq!(holder.phase(), expected, "{what}");
    }
}

/// The stored release must free the record whichever write was applied last, and must never end a later term.
#[test]
fn crash_release_accepts_the_versions_that_the_acquisition_may_have_left() {
    for (what, script, expected) in [
        ("the claim is in flight", vec![Send(0, "a")], Some(vec!["old", "a", "r"])),
        ("held", holding(), Some(vec!["a", "r"])),
        ("a heartbeat has failed", with(holding(), &[Send(H, "b"), Unknown(H + 10)]), Some(vec!["a", "b", "r"])),
        ("a heartbeat was applied", with(holding(), &[Send(H, "b"), Applied(H + 10)]), Some(vec!["b", "r"])),
        ("the claim was refused", vec![Send(0, "a"), Refused(10, record("x"))], None),
        ("released", with(holding(), &[WorkEnded(20), Send(20, "b"), Applied(30)]), None),
    ] {
        let release = after(&script).crash_release(version("r"));

        let condition = release.map(|write| (write.kind, write.or_absent, write.accepted_versions));
        let expected = expected.map(|names| (WriteKind::Release, false, names.into_iter().map(version).collect()));
        assert_eq!(condition, expected, "{what}");
    }
}

/// R6: the release of a claim leaves the stored fencing token unchanged, unless that release creates the record.
#[test]
fn release_proves_the_fencing_token_only_if_a_write_has_stored_it() {
    let overtaking_release = vec![Send(0, "a"), WorkEnded(5), Send(5, "r"), Refused(10, ReadResult::Absent)];
    for (what, replaced, script, expected) in [
        ("a claim", Some("old"), vec![], true),
        ("the release of a lease", Some("old"), vec![Send(0, "a"), Applied(5), WorkEnded(10)], true),
        ("the release of a failed claim", Some("old"), vec![Send(0, "a"), Unknown(5), WorkEnded(10)], false),
        ("a release that creates the record", None, overtaking_release, true),
    ] {
        let mut holder = Scripted::claim(replaced, 5, timing(), 0);
        for input in &script {
            holder.feed(input);
        }

        let write = holder.begin(SentAt(at(10)), version("w"));

        assert_eq!(holder.proves_fencing_token(&write), expected, "{what}");
    }
}

//! The true state of an election in the table, and the checks that compare a status with that state.

use dynamo_elector::{Role, Status};

use crate::checker::{Checker, Property};
use crate::process::Process;
use crate::story::Period;

pub(crate) const ELECTION: &str = "billing";
pub(crate) const JOB: &str = "invoices";

/// The state of the election in the table.
#[derive(Default)]
pub(crate) struct Truth {
    pub(crate) is_election_paused: bool,
    pub(crate) is_job_paused: bool,
    /// How often the operator has paused or resumed the election.
    pub(crate) instructions: u32,
    /// The holder in the record, unless the record is released or the holder has stopped leading. The test updates this
    /// field once per second, but only when the processes have had the time to recover from the last fault.
    pub(crate) leader: Option<Leader>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    /// What the leader advertises, which is the name of its process.
    pub(crate) address: String,
    pub(crate) fencing_token: u64,
}

/// The checks of a status that apply to candidates and observers alike.
pub(crate) fn check_follower(checker: &mut Checker, process: &Process, status: &Status, truth: &Truth, period: Period) {
    let name = &process.name;
    let leader = status.leader.as_ref().map(|leader| Leader {
        address: leader.advertised_text().unwrap().to_owned(),
        fencing_token: leader.fencing_token.unwrap(),
    });

    checker
        .of(name, Property::FailingReadsAreReported)
        .when(status.role != Role::Leader && process.network.fails_election_reads())
        .expect("the presence of an error", status.last_error.is_some(), true);
    checker.of(name, Property::ErrorsClearInCalm).when(period == Period::Calm).expect(
        "the error",
        &status.last_error,
        &None,
    );
    checker
        .of(name, Property::ReportsMatchTableInCalm)
        .when(period == Period::Calm)
        .expect("the leader", &leader, &truth.leader)
        .expect("the presence of a pause", status.election_pause.is_some(), truth.is_election_paused);
}

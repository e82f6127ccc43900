//! What the table has for an election, and the checks of a status against that.

use dynamo_elector::{Role, Status};

use crate::checker::{Checker, Property};
use crate::process::Process;
use crate::story::Period;

pub(crate) const ELECTION: &str = "billing";
pub(crate) const JOB: &str = "invoices";

/// What the table has.
#[derive(Default)]
pub(crate) struct Truth {
    pub(crate) is_election_paused: bool,
    pub(crate) is_job_paused: bool,
    /// How often the operator has paused or resumed the election.
    pub(crate) instructions: u32,
    /// The address and the fencing token in the record, unless it is released or its holder has stopped leading. They
    /// are read once a second in calm stretches.
    pub(crate) leader: Option<(String, u64)>,
}

/// The checks of a status that apply to candidates and observers alike.
pub(crate) fn check_follower(checker: &mut Checker, process: &Process, status: &Status, truth: &Truth, period: Period) {
    let name = &process.name;
    let leader = status.leader.as_ref();
    let leader = leader.map(|leader| (leader.advertised_text().unwrap().to_owned(), leader.fencing_token.unwrap()));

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

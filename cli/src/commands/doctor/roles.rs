//! Which permissions `doctor` tries, and which roles the answers show. It decides without I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::commands::table::policy::IamAction::{GetItem, UpdateItem};
use crate::commands::table::policy::{IamGrant, IamRole};
use crate::view::scan::SELF_TEST_SUFFIX;

/// The roles of processes that do work, which `doctor` recognises by itself.
const WORKERS: [IamRole; 4] = [IamRole::Candidate, IamRole::Scheduler, IamRole::ShardMember, IamRole::LockUser];
/// No policy names this key, so a role that may read it may read all.
const UNRELATED: &str = "#unrelated";

/// What DynamoDB has answered to a request that needs one grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProbeResult {
    Granted,
    Denied,
    /// That says nothing about the permission, and is a finding of its own.
    Throttled,
    /// With the reason.
    Unknown(String),
}

#[derive(Debug, Default)]
pub(super) struct ProbeResults(pub(super) BTreeMap<IamGrant, ProbeResult>);

impl ProbeResults {
    pub(super) fn are_certain(&self) -> bool {
        self.0.values().all(|answer| matches!(answer, ProbeResult::Granted | ProbeResult::Denied))
    }

    pub(super) fn has_throttled(&self) -> bool {
        self.0.values().any(|answer| *answer == ProbeResult::Throttled)
    }

    pub(super) fn allow(&self, grant: &IamGrant) -> bool {
        self.0.get(grant) == Some(&ProbeResult::Granted)
    }

    pub(super) fn may_read(&self, suffix: &str) -> bool {
        self.allow(&IamGrant::new(GetItem, suffix))
    }

    fn may_write(&self, suffix: &str) -> bool {
        self.allow(&IamGrant::new(UpdateItem, suffix))
    }
}

#[derive(Debug)]
pub(super) struct ProbePlan<'a> {
    /// Those of `--role`. Without any, the answers show the roles.
    pub(super) named: &'a [IamRole],
    pub(super) self_test: bool,
    pub(super) fence_record: bool,
    /// The name is that of a group of shards.
    pub(super) is_group: bool,
}

impl ProbePlan<'_> {
    /// The named roles, and `candidate` beside those that only add to it.
    fn required(&self) -> Vec<IamRole> {
        let adds = self.named.iter().any(|role| matches!(role, IamRole::Scheduler | IamRole::FencedWriter));
        let candidate = (adds && !self.named.contains(&IamRole::Candidate)).then_some(IamRole::Candidate);
        candidate.into_iter().chain(self.named.iter().copied()).collect()
    }

    /// The suffixes of the keys on which a self-test could run, each with what it needs there.
    pub(super) fn scratches(&self) -> Vec<(String, BTreeSet<IamGrant>)> {
        let roles = if self.named.is_empty() { WORKERS.to_vec() } else { self.required() };
        let suffixes = roles.into_iter().filter_map(|role| match role {
            IamRole::Candidate | IamRole::LockUser | IamRole::Admin => Some(SELF_TEST_SUFFIX.to_owned()),
            // It looks like a slot to the policy, and not to the members.
            IamRole::ShardMember => Some(format!("#member{SELF_TEST_SUFFIX}")),
            _ => None,
        });
        let needs = |suffix: String| {
            let keys = [Some(suffix.clone()), self.fence_record.then(|| format!("{suffix}#fence"))];
            let grants =
                keys.iter().flatten().flat_map(|key| [GetItem, UpdateItem].map(|action| IamGrant::new(action, key)));
            (suffix, grants.collect())
        };
        let mut suffixes: Vec<String> = suffixes.collect::<BTreeSet<_>>().into_iter().collect();
        suffixes.reverse();
        suffixes.into_iter().map(needs).collect()
    }

    /// A role that was named needs its whole policy. Any other needs what the command line uses with these options.
    pub(super) fn needs(&self, role: IamRole) -> Vec<IamGrant> {
        let is_used = |grant: &IamGrant| {
            matches!(grant.action, GetItem | UpdateItem)
                && (self.fence_record || !grant.suffix.ends_with("#fence"))
                && (self.self_test || !grant.suffix.contains(SELF_TEST_SUFFIX))
        };
        role.grants().into_iter().filter(|grant| !self.named.is_empty() || is_used(grant)).collect()
    }

    pub(super) fn grants_to_try(&self) -> BTreeSet<IamGrant> {
        if self.named.is_empty() {
            WORKERS.into_iter().flat_map(|role| self.needs(role)).chain([IamGrant::new(GetItem, UNRELATED)]).collect()
        } else {
            self.required().into_iter().flat_map(|role| self.needs(role)).collect()
        }
    }

    /// The roles whose needs are reported.
    pub(super) fn roles(&self, answers: &ProbeResults) -> Vec<IamRole> {
        if !self.named.is_empty() {
            return self.required();
        }
        // Operators run `doctor` too, and share some keys with the workers. So only a key that workers alone may write
        // shows a role. A self-test is run with the credentials of a worker, so there any part of a policy shows it.
        let reads_all = answers.may_read(UNRELATED);
        let has_part = |key: &&str| answers.may_write(key) || (answers.may_read(key) && !reads_all);
        let shows = |keys: &[&str]| if self.self_test { keys.iter().any(has_part) } else { answers.may_write(keys[0]) };
        let is_scheduler = shows(&["#job#0", "#schedule"]);
        let is_member = shows(&["#member#0", "#shards", "#shard#0"]);
        let is_lock_user = shows(&["/0", "/00"]);
        let has_other_work = is_member || is_lock_user || (self.is_group && !self.self_test);
        let is_candidate = is_scheduler || !has_other_work || answers.may_write("#terms");
        let shown = [is_candidate, is_scheduler, is_member, is_lock_user];
        WORKERS.into_iter().zip(shown).filter_map(|(role, is_shown)| is_shown.then_some(role)).collect()
    }

    /// What a process with these roles can't run, unless the user has named its roles.
    pub(super) fn limits(&self, roles: &[IamRole]) -> Option<String> {
        let verbs = [(IamRole::Scheduler, "`cron`"), (IamRole::ShardMember, "`run --shards`")];
        let missing = verbs.into_iter().filter(|(role, _)| self.named.is_empty() && !roles.contains(role));
        let missing: Vec<_> = missing.map(|(role, verb)| format!("{}, which {verb} needs", role.name())).collect();
        (!missing.is_empty()).then(|| format!("not granted: {}. --role requires a policy", missing.join(", and ")))
    }
}

#[cfg(test)]
mod tests {
    use IamRole::{Candidate, LockUser, ScheduleOperator, Scheduler, ShardMember, ShardOperator};

    use super::*;

    fn roles(granted: &[IamGrant], self_test: bool, is_group: bool) -> Vec<IamRole> {
        let question = ProbePlan { named: &[], self_test, fence_record: false, is_group };
        let answer = |grant: IamGrant| {
            (grant.clone(), if granted.contains(&grant) { ProbeResult::Granted } else { ProbeResult::Denied })
        };
        question.roles(&ProbeResults(question.grants_to_try().into_iter().map(answer).collect()))
    }

    fn grants(roles: &[IamRole]) -> Vec<IamGrant> {
        roles.iter().flat_map(|role| role.grants()).collect()
    }

    #[test]
    fn self_test_recognises_a_role_that_lacks_any_one_grant() {
        for held in [&[Candidate][..], &[Candidate, Scheduler], &[ShardMember], &[LockUser]] {
            let all = grants(held);
            assert_eq!(roles(&all, true, false), held);
            for missing in &all {
                let rest: Vec<_> = all.iter().filter(|grant| *grant != missing).cloned().collect();
                assert_eq!(roles(&rest, true, false), held, "without {missing:?}");
            }
        }
    }

    #[test]
    fn operators_are_not_taken_for_workers() {
        assert_eq!(roles(&grants(&[Candidate, ScheduleOperator]), false, false), [Candidate]);
        assert_eq!(roles(&grants(&[ShardOperator]), false, true), []);
    }
}

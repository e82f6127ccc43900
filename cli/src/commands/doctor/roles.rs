//! Decides which permissions `doctor` probes, and infers the IAM roles from the results. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::commands::lock::once_archive;
use crate::commands::table::policy::IamAction::{GetItem, UpdateItem};
use crate::commands::table::policy::{IamGrant, IamRole};
use crate::view::scan::SELF_TEST_SUFFIX;

/// The roles of processes that do work, as opposed to operators. `doctor` recognises these roles without `--role`.
const WORKER_ROLES: [IamRole; 4] = [IamRole::Candidate, IamRole::Scheduler, IamRole::ShardMember, IamRole::LockUser];
/// A key suffix that no policy names. Credentials that may read this key are assumed to be allowed to read all keys.
const UNRELATED_SUFFIX: &str = "#unrelated";

/// DynamoDB's response to a request that probes one grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProbeResult {
    Granted,
    Denied,
    /// A throttled probe says nothing about the permission. The prober reports the throttling as a separate problem.
    Throttled,
    /// The probe failed with this unexpected error code.
    Unknown(String),
}

#[derive(Debug, Default)]
pub(super) struct ProbeResults(pub(super) BTreeMap<IamGrant, ProbeResult>);

impl ProbeResults {
    pub(super) fn are_conclusive(&self) -> bool {
        self.0.values().all(|result| matches!(result, ProbeResult::Granted | ProbeResult::Denied))
    }

    pub(super) fn has_throttled(&self) -> bool {
        self.0.values().any(|result| *result == ProbeResult::Throttled)
    }

    pub(super) fn is_granted(&self, grant: &IamGrant) -> bool {
        self.0.get(grant) == Some(&ProbeResult::Granted)
    }

    pub(super) fn is_denied(&self, grant: &IamGrant) -> bool {
        self.0.get(grant) == Some(&ProbeResult::Denied)
    }

    pub(super) fn may_read(&self, suffix: &str) -> bool {
        self.is_granted(&IamGrant::new(GetItem, suffix))
    }

    fn may_write(&self, suffix: &str) -> bool {
        self.is_granted(&IamGrant::new(UpdateItem, suffix))
    }
}

/// The options that determine which permissions `doctor` probes.
#[derive(Debug)]
pub(super) struct ProbePlan<'a> {
    /// The roles given with `--role`. If there are none, the roles are inferred from the probe results.
    pub(super) named_roles: &'a [IamRole],
    pub(super) self_test: bool,
    pub(super) fence_record: bool,
    /// Whether the checked name belongs to a shard group.
    pub(super) is_group: bool,
}

impl ProbePlan<'_> {
    /// The named roles, preceded by `candidate` if one of them works only together with `candidate`.
    fn required_roles(&self) -> Vec<IamRole> {
        let mut roles = self.named_roles.to_vec();
        let needs_candidate = roles.iter().any(|role| matches!(role, IamRole::Scheduler | IamRole::FencedWriter));
        if needs_candidate && !roles.contains(&IamRole::Candidate) {
            roles.insert(0, IamRole::Candidate);
        }
        roles
    }

    /// The key suffixes on which the self-test could run, in order of preference, each with the grants that it needs.
    pub(super) fn scratch_keys(&self) -> Vec<(String, BTreeSet<IamGrant>)> {
        let roles = if self.named_roles.is_empty() { WORKER_ROLES.to_vec() } else { self.required_roles() };

        let mut suffixes = Vec::new();
        if roles.iter().any(|role| matches!(role, IamRole::Candidate | IamRole::LockUser | IamRole::Admin)) {
            suffixes.push(SELF_TEST_SUFFIX.to_owned());
        }
        if roles.contains(&IamRole::ShardMember) {
            // This key matches the policy's pattern for member slots, but no member uses it as a slot.
            suffixes.push(format!("#member{SELF_TEST_SUFFIX}"));
        }

        let mut keys = Vec::new();
        for suffix in suffixes {
            let mut grants = BTreeSet::new();
            for action in [GetItem, UpdateItem] {
                grants.insert(IamGrant::new(action, &suffix));
                if self.fence_record {
                    grants.insert(IamGrant::new(action, &format!("{suffix}#fence")));
                }
            }
            keys.push((suffix, grants));
        }
        keys
    }

    /// The grants that `role` must have. A role given with `--role` needs its whole policy. An inferred role needs only
    /// the grants that the command line would use with the current options.
    pub(super) fn needed_grants(&self, role: IamRole) -> Vec<IamGrant> {
        let mut grants = role.grants();
        if self.named_roles.is_empty() {
            grants.retain(|grant| {
                matches!(grant.action, GetItem | UpdateItem)
                    && (self.fence_record || !grant.suffix.ends_with("#fence"))
                    && (self.self_test || !grant.suffix.contains(SELF_TEST_SUFFIX))
                    && grant.suffix != once_archive::SUFFIX
            });
        }
        grants
    }

    pub(super) fn grants_to_probe(&self) -> BTreeSet<IamGrant> {
        if !self.named_roles.is_empty() {
            return self.required_roles().into_iter().flat_map(|role| self.needed_grants(role)).collect();
        }

        let mut grants: BTreeSet<_> = WORKER_ROLES.into_iter().flat_map(|role| self.needed_grants(role)).collect();
        grants.insert(IamGrant::new(GetItem, UNRELATED_SUFFIX));
        grants
    }

    /// The roles that the user has named, or else the roles that the probe results indicate.
    pub(super) fn roles_to_report(&self, results: &ProbeResults) -> Vec<IamRole> {
        if !self.named_roles.is_empty() {
            return self.required_roles();
        }

        // Operators also run `doctor`, and their policies share some keys with the workers' policies. So a role is
        // normally inferred only from write access to the first of its keys, which operators can't write. The self-test
        // runs with a worker's credentials, so there access to any of the role's keys is enough.
        let may_read_all = results.may_read(UNRELATED_SUFFIX);
        let has_specific_access = |key: &&str| results.may_write(key) || (results.may_read(key) && !may_read_all);
        let has_role = |keys: &[&str]| {
            if self.self_test { keys.iter().any(has_specific_access) } else { results.may_write(keys[0]) }
        };
        let is_scheduler = has_role(&["#job#0", "#schedule"]);
        let is_member = has_role(&["#member#0", "#shards", "#shard#0"]);
        let is_lock_user = has_role(&["/0", "/00"]);

        // `candidate` is the default if nothing indicates another kind of work.
        let has_other_work = is_member || is_lock_user || (self.is_group && !self.self_test);
        let is_candidate = is_scheduler || !has_other_work || results.may_write("#terms");

        let mut roles = Vec::new();
        for (role, is_inferred) in WORKER_ROLES.into_iter().zip([is_candidate, is_scheduler, is_member, is_lock_user]) {
            if is_inferred {
                roles.push(role);
            }
        }
        roles
    }

    /// A note on the commands that the inferred `roles` can't run. Returns `None` if the user has named the roles.
    pub(super) fn missing_roles_note(&self, roles: &[IamRole]) -> Option<String> {
        if !self.named_roles.is_empty() {
            return None;
        }

        let mut missing = Vec::new();
        for (role, command) in [(IamRole::Scheduler, "`cron`"), (IamRole::ShardMember, "`run --shards`")] {
            if !roles.contains(&role) {
                missing.push(format!("{}, which {command} needs", role.name()));
            }
        }
        if missing.is_empty() {
            return None;
        }
        Some(format!("not granted: {}. --role requires a policy", missing.join(", and ")))
    }
}

#[cfg(test)]
mod tests {
    use IamRole::{Candidate, LockUser, ScheduleOperator, Scheduler, ShardMember, ShardOperator};

    use super::*;

    /// The roles that `doctor` infers for credentials that have exactly the `granted` permissions.
    fn roles(granted: &[IamGrant], self_test: bool, is_group: bool) -> Vec<IamRole> {
        let plan = ProbePlan { named_roles: &[], self_test, fence_record: false, is_group };
        let mut results = ProbeResults::default();
        for grant in plan.grants_to_probe() {
            let result = if granted.contains(&grant) { ProbeResult::Granted } else { ProbeResult::Denied };
            results.0.insert(grant, result);
        }
        plan.roles_to_report(&results)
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
    fn operator_policies_are_not_inferred_as_worker_roles() {
        assert_eq!(roles(&grants(&[Candidate, ScheduleOperator]), false, false), [Candidate]);
        assert_eq!(roles(&grants(&[ShardOperator]), false, true), []);
    }
}

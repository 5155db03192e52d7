//! Compares declared resources with a snapshot of a cluster. The comparison is a pure function.

mod comparison;
mod crons;
mod queues;
mod security;
mod shared_acls;
mod subjects;
mod topics;
mod undeclared;

use wire::api_error::ApiError;

use self::comparison::Comparison;
use crate::cluster_state::{ClusterState, DesiredState};
use crate::plan::{Plan, UndeclaredPolicy};
use crate::problem_list::ProblemList;

/// Returns the changes that make the cluster match, or every reason why that is impossible.
pub(crate) fn compare(
    desired: &DesiredState,
    state: &ClusterState,
    policy: UndeclaredPolicy,
) -> Result<Plan, ApiError> {
    let subscriptions = desired.resources.subscriptions().chain(state.resources.subscriptions()).collect();
    let mut comparison = Comparison {
        declared: &desired.resources,
        declared_configs: &desired.topic_configs,
        state,
        plan: Plan { registered: state.registered.clone(), subscriptions, ..Plan::default() },
        problems: ProblemList::default(),
    };
    subjects::compare(&mut comparison);
    topics::compare(&mut comparison);
    queues::compare(&mut comparison);
    crons::compare(&mut comparison);
    security::compare(&mut comparison);
    undeclared::compare(&mut comparison, policy)?;
    security::check_caller_access(&mut comparison);
    let Comparison { mut plan, problems, .. } = comparison;
    // An interrupted run must not leave an allow ACL without the deny ACLs that restrict it.
    plan.added_acls.sort_by_key(|acl| !acl.deny);
    plan.removed_acls.sort_by_key(|acl| acl.deny);
    problems.into_result(&desired.resources).map(|()| plan)
}

#[cfg(test)]
mod tests;

//! Compares users, ACLs and quotas.

use std::collections::BTreeSet;

use super::comparison::Comparison;
use super::shared_acls;
use crate::file_fields::{self, FieldMap};
use crate::model::{AclEntry, ResourceKind};
use crate::plan::{Operation, Phase, ResourceChange};

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    for (name, user) in &declared.users {
        let (id, current) = (ResourceKind::User.id(name), state.resources.users.get(name));
        let mut change =
            ResourceChange::from_fields(&id, current.map(file_fields::user), file_fields::user(user));
        let mut request = user.put_request(name);
        request.exists = current.is_some();
        if request.exists && !state.changed_secrets.contains(&id) {
            // Even the same password would end the user's sessions.
            request.password.clear();
        } else if user.password.is_some() {
            change.add_secret("password");
        } else {
            comparison.warn(&id, "it has no password, and can log in only with a token or a certificate");
        }
        if !change.is_empty() {
            let ends_session = *name == state.caller.name && request.exists && !request.password.is_empty();
            let phase = if ends_session { Phase::Caller } else { Phase::Users };
            comparison.schedule(phase, &id, Operation::PutUser(request));
        }
        comparison.record(change, None);
    }
    for acl in &declared.acls {
        let (id, current) =
            (ResourceKind::Acl.id(acl), state.resources.acls.contains(acl).then(FieldMap::new));
        if current.is_none() {
            comparison.plan.added_acls.push(acl.clone());
        }
        if !shared_acls::join(comparison, &id) {
            comparison.record(ResourceChange::from_fields(&id, current, FieldMap::new()), Some(acl));
        }
    }
    for (name, quota) in &declared.quotas {
        let (id, current) = (ResourceKind::Quota.id(name), state.resources.quotas.get(name));
        let change =
            ResourceChange::from_fields(&id, current.map(file_fields::quota), file_fields::quota(quota));
        if !change.is_empty() {
            comparison.schedule(Phase::Quotas, &id, Operation::SetQuota(quota.clone()));
        }
        comparison.record(change, None);
    }
}

/// Rejects a plan after which the caller could not manage ACLs, and so could neither finish nor revert it.
/// Also lists the caller's new deny ACLs for the dry run, because only a broker knows the caller's address.
pub(super) fn check_caller_access(comparison: &mut Comparison<'_>) {
    let (caller, current, plan) = (&comparison.state.caller, &comparison.state.resources, &comparison.plan);
    let mut new_roles = caller.roles.clone();
    if let Some((old, new)) = current.users.get(&caller.name).zip(comparison.declared.users.get(&caller.name))
    {
        new_roles.retain(|role| !old.roles.contains(role));
        new_roles.extend(new.roles.iter().cloned());
    }
    let removed: BTreeSet<&AclEntry> = plan.removed_acls.iter().collect();
    let new_acls = current.acls.iter().filter(|acl| !removed.contains(acl)).chain(&plan.added_acls);
    if caller.name.is_empty() {
        return;
    }
    let applies_now = |acl: &AclEntry| names_caller(acl, &caller.name, &caller.roles);
    let through_new_role = (current.acls.iter().chain(&plan.added_acls))
        .filter(|acl| !applies_now(acl) && names_caller(acl, &caller.name, &new_roles))
        .map(|acl| (acl, AclEntry { principal: caller.name.clone(), ..acl.clone() }));
    let added = plan.added_acls.iter().filter(|acl| applies_now(acl)).map(|acl| (acl, acl.clone()));
    let denials = added.chain(through_new_role).filter(|(acl, _)| acl.deny);
    let denials = denials.map(|(acl, effect)| (ResourceKind::Acl.id(acl), effect)).collect();
    if may_alter_cluster(&caller.name, &caller.roles, current.acls.iter())
        && !may_alter_cluster(&caller.name, &new_roles, new_acls)
    {
        let message = "the changes would remove your own permission to alter the cluster";
        comparison.reject(
            &ResourceKind::User.id(&caller.name),
            message,
            "apply them as another administrator",
        );
    }
    comparison.plan.caller_denials = denials;
}

fn names_caller(acl: &AclEntry, user: &str, roles: &[String]) -> bool {
    match acl.principal.strip_prefix("role:") {
        Some(role) => roles.iter().any(|own| own == role),
        None => acl.principal == user || acl.principal == "*",
    }
}

/// Deny ACLs for particular hosts are left to the dry run.
fn may_alter_cluster<'a>(user: &str, roles: &[String], acls: impl Iterator<Item = &'a AclEntry>) -> bool {
    let (denying, allowing): (Vec<&AclEntry>, Vec<_>) = acls
        .filter(|acl| acl.resource == "cluster" && matches!(acl.permission.as_str(), "all" | "alter"))
        .filter(|acl| names_caller(acl, user, roles))
        .partition(|acl| acl.deny);
    !allowing.is_empty() && denying.iter().all(|acl| !acl.host.is_empty())
}

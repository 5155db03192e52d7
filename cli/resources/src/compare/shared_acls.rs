//! Lets several owners declare the same ACL, which is pruned only by the last of them.
//!
//! A resource has one claim. Each further owner, a co-owner, claims the name `ID@OWNER` instead. Such a claim never
//! permits a deletion. An owner that gives up the ACL transfers its claim to a co-owner.

use serde_json::{Value, json};
use wire::pb;

use super::comparison::{Comparison, resource_ref};
use crate::cluster_state::CO_OWNER_SEPARATOR;
use crate::model::{AclEntry, ResourceId, ResourceKind};
use crate::plan::{ChangeAction, ResourceChange};

/// Becomes a co-owner of a declared ACL. Returns false if the ACL has no other owner.
pub(super) fn join(comparison: &mut Comparison<'_>, id: &ResourceId) -> bool {
    let (declared, state) = (comparison.declared, comparison.state);
    let Some((owner, acl_id)) = declared.owner.as_ref().zip(state.acl_ids.get(id)) else { return false };
    let is_shared = state.owners.get(id).is_some_and(|other| other != owner);
    if is_shared && !state.acl_co_owners.get(acl_id).is_some_and(|owners| owners.contains(owner)) {
        comparison.plan.claims.push(co_owner_claim(acl_id, owner));
        record(comparison, id, "co_owner", (Value::Null, json!(owner)));
    }
    is_shared
}

/// Ends the co-ownership of the ACLs that are not declared anymore, or that do not exist.
pub(super) fn leave(comparison: &mut Comparison<'_>, owner: &str, is_declared: impl Fn(&ResourceId) -> bool) {
    let state = comparison.state;
    let mut shared = state.acl_co_owners.clone();
    shared.retain(|_, owners| owners.contains(owner));
    for (id, acl_id) in &state.acl_ids {
        if is_declared(id) {
            shared.remove(acl_id);
        } else if shared.contains_key(acl_id) && state.owners.get(id).is_none_or(|other| other != owner) {
            record(comparison, id, "co_owner", (json!(owner), Value::Null));
        }
    }
    comparison.plan.releases.extend(shared.keys().map(|acl_id| co_owner_claim(acl_id, owner)));
}

/// Transfers an undeclared ACL to a co-owner. Returns false if the resource has none.
pub(super) fn transfer(
    comparison: &mut Comparison<'_>,
    owner: &str,
    id: &ResourceId,
    acl: Option<&AclEntry>,
) -> bool {
    let state = comparison.state;
    let co_owners = state.acl_ids.get(id).and_then(|acl_id| state.acl_co_owners.get(acl_id));
    let Some(next) = co_owners.into_iter().flatten().find(|other| *other != owner) else { return false };
    comparison.plan.releases.push(resource_ref(id, acl));
    comparison.plan.transfers.entry(next.clone()).or_default().push(resource_ref(id, acl));
    record(comparison, id, "owner", (json!(owner), json!(next)));
    true
}

fn co_owner_claim(acl_id: &str, owner: &str) -> pb::ResourceRef {
    resource_ref(&ResourceKind::Acl.id(format!("{acl_id}{CO_OWNER_SEPARATOR}{owner}")), None)
}

fn record(comparison: &mut Comparison<'_>, id: &ResourceId, field: &str, values: (Value, Value)) {
    let (id, fields) = (id.clone(), [(field.to_owned(), values)].into());
    comparison.plan.changes.push(ResourceChange { id, action: ChangeAction::Update, fields, loss: None });
}

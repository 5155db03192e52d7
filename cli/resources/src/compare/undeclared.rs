//! Deletes or releases the resources that the owner applied earlier, but does not declare anymore.

use std::collections::{BTreeMap, BTreeSet};

use diagnostics::format::pluralize;
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::pb;

use super::comparison::{Comparison, resource_ref};
use super::shared_acls;
use crate::model::ResourceKind::{Acl, Cron, Queue, Quota, Subject, Topic, User};
use crate::model::{AclEntry, ResourceId, ResourceSet, SubjectSpec};
use crate::plan::{ChangeAction, Operation, Phase, ResourceChange, UndeclaredPolicy};

/// Resource IDs, with the entry of each ACL.
type ResourceIndex<'a> = BTreeMap<ResourceId, Option<&'a AclEntry>>;

const IN_USE_HINT: &str =
    "resolve that first, declare it again, or use --release to keep it without an owner";

pub(super) fn compare(comparison: &mut Comparison<'_>, policy: UndeclaredPolicy) -> Result<(), ApiError> {
    let (declared, state) = (comparison.declared, comparison.state);
    let invalid =
        |message: &str, hint: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message).hint(hint));
    let Some(owner) = &declared.owner else {
        return match policy {
            UndeclaredPolicy::Keep => Ok(()),
            _ => invalid("--prune and --release need an owner", "add `owner: NAME` to the file"),
        };
    };
    let (listed, mut undeclared) = (index(declared), index(&state.resources));
    undeclared.retain(|id, _| state.owners.get(id) == Some(owner) && !listed.contains_key(id));
    for id in state.reservations.iter().filter(|id| undeclared.remove(*id).is_some()) {
        comparison.warn(id, "it is kept without an owner, because the run that declared it was interrupted");
    }
    warn_about_redelivery(comparison, &undeclared);
    let has_only_owner = listed.is_empty() && !declared.has_lists;
    if policy == UndeclaredPolicy::Release || policy == UndeclaredPolicy::Delete && !has_only_owner {
        shared_acls::leave(comparison, owner, |id| listed.contains_key(id));
        undeclared.retain(|id, acl| !shared_acls::transfer(comparison, owner, id, *acl));
    }
    match policy {
        _ if undeclared.is_empty() => {}
        UndeclaredPolicy::Keep => {
            let count = pluralize(undeclared.len() as u64, "undeclared resource");
            comparison.plan.warnings.push(format!("owner {owner:?} has {count}, which --prune would delete"));
        }
        UndeclaredPolicy::Delete if has_only_owner => {
            let hint = "to delete all resources of the owner, declare an empty list such as `topics: []`";
            return invalid(
                "the input has only an owner, so --prune would delete all of its resources",
                hint,
            );
        }
        UndeclaredPolicy::Delete => {
            keep_denials_of_deleted_users(comparison, &mut undeclared);
            check_unused(comparison, &undeclared);
            delete_subjects(comparison, &undeclared);
            undeclared.into_iter().rev().for_each(|(id, acl)| delete(comparison, id, acl));
        }
        UndeclaredPolicy::Release => {
            undeclared.into_iter().for_each(|(id, acl)| release(comparison, id, acl))
        }
    }
    Ok(())
}

fn release(comparison: &mut Comparison<'_>, id: ResourceId, acl: Option<&AclEntry>) {
    comparison.plan.releases.push(resource_ref(&id, acl));
    let fields = [("owner".to_owned(), (json!(comparison.declared.owner), Value::Null))].into();
    comparison.plan.changes.push(ResourceChange { id, action: ChangeAction::Update, fields, loss: None });
}

/// A certificate or an access token can still present the name of a deleted user, so its deny ACLs only lose their
/// owner.
fn keep_denials_of_deleted_users(comparison: &mut Comparison<'_>, deleted: &mut ResourceIndex<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    for acl in state.resources.acls.union(&declared.acls) {
        if acl.deny && deleted.contains_key(&User.id(&acl.principal)) {
            comparison.plan.kept_denials.push(acl.clone());
            if let Some((id, acl)) = deleted.remove_entry(&Acl.id(acl)) {
                release(comparison, id, acl);
            }
        }
    }
}

pub(super) fn index(set: &ResourceSet) -> ResourceIndex<'_> {
    let named = (set.subjects.keys().map(|name| Subject.id(name)))
        .chain(set.topics.keys().map(|name| Topic.id(name)))
        .chain(set.queues.keys().map(|name| Queue.id(name)))
        .chain(set.crons.keys().map(|name| Cron.id(name)))
        .chain(set.users.keys().map(|name| User.id(name)))
        .chain(set.quotas.keys().map(|name| Quota.id(name)));
    named.map(|id| (id, None)).chain(set.acls.iter().map(|acl| (Acl.id(acl), Some(acl)))).collect_map()
}

/// Warns if a new queue reads the topics of an undeclared one from the start, as it does after a renaming.
fn warn_about_redelivery(comparison: &mut Comparison<'_>, undeclared: &ResourceIndex<'_>) {
    let (declared, current) = (comparison.declared, &comparison.state.resources.queues);
    let replaced: Vec<_> =
        current.iter().filter(|(name, _)| undeclared.contains_key(&Queue.id(name))).collect();
    for (name, new) in &declared.queues {
        if current.contains_key(name) || new.settings.start() == "latest" {
            continue;
        }
        let overlapping = replaced.iter().find(|(_, old)| {
            old.settings.topics.iter().any(|topic| new.reads(topic))
                || new.settings.topics.iter().any(|topic| old.reads(topic))
        });
        if let Some((old, _)) = overlapping {
            let message = format!(
                "it starts at the earliest offset, so the retained records that {} has processed are delivered \
                 again; to skip all existing records, declare `start: latest`",
                comparison.plan.describe(&Queue.id(old))
            );
            comparison.warn(&Queue.id(name), &message);
        }
    }
}

/// Rejects the deletion of resources that a remaining resource or a client depends on.
fn check_unused(comparison: &mut Comparison<'_>, deleted: &ResourceIndex<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    let mut uses: BTreeMap<ResourceId, String> = BTreeMap::new();
    uses.extend(state.topics_in_use.iter().map(|(name, reason)| (Topic.id(name), reason.clone())));
    for (name, queue) in comparison.resulting_queues() {
        if !deleted.contains_key(&Queue.id(name)) {
            let topics = queue.settings.topics.iter().map(String::as_str).chain(queue.output_topics());
            uses.extend(topics.map(|topic| {
                (Topic.id(topic), format!("{} uses it", comparison.plan.describe(&Queue.id(name))))
            }));
        }
    }
    let other_crons = state.resources.crons.iter().filter(|(name, _)| !declared.crons.contains_key(*name));
    for (name, cron) in other_crons.chain(&declared.crons) {
        if !deleted.contains_key(&Cron.id(name)) {
            uses.insert(Topic.id(&cron.topic), format!("cron {name} uses it"));
        }
    }
    let other_topics = state.resources.topics.iter().filter(|(name, _)| !declared.topics.contains_key(*name));
    for (name, topic) in other_topics.chain(&declared.topics) {
        if topic.protected == Some(true) {
            uses.insert(Topic.id(name), "it is protected".to_owned());
        }
        for part in ["key", "value"] {
            if topic.config.contains_key(&format!("{part}_schema_validation"))
                && !deleted.contains_key(&Topic.id(name))
            {
                uses.insert(
                    Subject.id(format!("{name}-{part}")),
                    format!("topic {name} validates records with it"),
                );
            }
        }
    }
    for acl in state.resources.acls.union(&declared.acls) {
        if acl.is_built_in() {
            uses.insert(Acl.id(acl), "it is built in".to_owned());
        } else if !acl.deny && !deleted.contains_key(&Acl.id(acl)) {
            uses.insert(User.id(&acl.principal), format!("that would also delete the ACL {acl}"));
        }
    }
    uses.insert(User.id(&state.caller.name), "you are logged in as this user".to_owned());
    for (id, reason) in uses.iter().filter(|(id, _)| deleted.contains_key(*id)) {
        comparison.reject(id, format!("it cannot be deleted, because {reason}"), IN_USE_HINT);
    }
}

/// Deletes each subject before the subjects that it references.
fn delete_subjects(comparison: &mut Comparison<'_>, deleted: &ResourceIndex<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    let mut remaining: Vec<(&String, &SubjectSpec)> =
        state.resources.subjects.iter().chain(&declared.subjects).collect();
    let is_deleted = |name: &String| deleted.contains_key(&Subject.id(name));
    loop {
        let (count, mut referenced) = (remaining.len(), BTreeSet::<&String>::new());
        for &(name, subject) in &remaining {
            let references = subject.versions.iter().flat_map(|spec| &spec.schema.references);
            referenced.extend(references.map(|used| &used.subject).filter(|used| *used != name));
        }
        for (name, _) in remaining.extract_if(.., |(name, _)| is_deleted(name) && !referenced.contains(*name))
        {
            comparison.schedule(Phase::DeleteSubjects, &Subject.id(name), Operation::DeleteSubject);
        }
        if remaining.len() == count {
            break;
        }
    }
    for (name, _) in remaining.into_iter().filter(|(name, _)| is_deleted(name)) {
        let message = "it cannot be deleted, because another subject references it";
        comparison.reject(&Subject.id(name), message, IN_USE_HINT);
    }
}

/// Crons, allow ACLs and quotas need no confirmation, because applying the previous files undoes their deletion.
fn delete(comparison: &mut Comparison<'_>, id: ResourceId, acl: Option<&AclEntry>) {
    comparison.plan.pruned.insert(id.kind.id(comparison.state.acl_ids.get(&id).unwrap_or(&id.name)));
    let loss = match id.kind {
        Subject => Some("soft-deletes all versions"),
        Topic => {
            comparison.schedule(Phase::DeleteTopics, &id, Operation::DeleteTopic);
            Some("deletes all records")
        }
        Queue => {
            comparison.schedule(Phase::DeleteQueues, &id, Operation::DeleteQueue);
            Some("drops the backlog")
        }
        Cron => {
            comparison.schedule(Phase::DeleteCrons, &id, Operation::DeleteCron);
            None
        }
        User => {
            comparison.schedule(Phase::DeleteSecurity, &id, Operation::DeleteUser);
            Some("deletes the user's password and API tokens")
        }
        Acl => {
            comparison.plan.removed_acls.extend(acl.cloned());
            acl.is_some_and(|acl| acl.deny).then_some("can permit the operations that the ACL denies")
        }
        Quota => {
            let (kind, name) = id.name.split_once('/').unwrap_or_default();
            let request = pb::DeleteQuotaRequest { kind: kind.to_owned(), name: name.to_owned() };
            comparison.schedule(Phase::DeleteSecurity, &id, Operation::DeleteQuota(request));
            None
        }
    };
    let change = ResourceChange { id, action: ChangeAction::Delete, fields: BTreeMap::new(), loss };
    comparison.plan.changes.push(change);
}

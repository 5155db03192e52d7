//! Rejects a plan whose deny ACLs would keep the caller from finishing, repeating or reverting it.

use wire::api_error::ApiError;
use wire::pb;
use wire::pb::resource_check::Check;

use crate::execute::PlanExecutor;
use crate::model::ResourceId;
use crate::model::ResourceKind::{self, Queue, Subject, Topic};
use crate::requests::BATCH_SIZE;
use crate::resolve::validate;

/// A broker checks each permission as if the deny ACLs earlier in the same request existed.
pub(crate) async fn check(executor: &PlanExecutor<'_>) -> Result<(), ApiError> {
    for denials in executor.plan.caller_denials.chunks(BATCH_SIZE / 2) {
        let (on_cluster, _) =
            denials.iter().find(|(_, acl)| acl.resource == "cluster").unwrap_or(&denials[0]);
        for permissions in needed_permissions(executor, on_cluster).chunks(BATCH_SIZE / 2) {
            let acls = denials.iter().map(|(id, acl)| (id.clone(), Check::Acl(acl.to_rule())));
            let checks = acls.chain(permissions.iter().cloned()).collect();
            validate(executor.client, executor.declared, checks).await?;
        }
    }
    Ok(())
}

/// The permissions that this run needs after it has added its ACLs, and those that the next comparison needs.
/// A problem with the permissions on the cluster is reported for `acl`.
fn needed_permissions(executor: &PlanExecutor<'_>, acl: &ResourceId) -> Vec<(ResourceId, Check)> {
    let PlanExecutor { declared, plan, .. } = *executor;
    let mut needed = vec![(acl.clone(), "alter", "cluster"), (acl.clone(), "describe", "cluster")];
    needed.extend(declared.topics.keys().map(|name| (Topic.id(name), "describe", "topic")));
    for name in declared.subjects.keys() {
        needed.extend(["describe", "read"].map(|permission| (Subject.id(name), permission, "subject")));
    }
    for (name, queue) in &declared.queues {
        needed.push((Queue.id(name), "describe", "group"));
        if queue.webhook_url().is_some() {
            needed.push((Queue.id(name), "describe", "subscription"));
        }
        if queue.secret.is_some() || !queue.header_values().is_empty() {
            needed.push((Queue.id(name), "alter", "subscription"));
        }
    }
    let released = (plan.releases.iter())
        .filter_map(|resource| Some(ResourceKind::from_name(&resource.kind)?.id(&resource.name)));
    for id in released.chain(plan.pruned.iter().cloned()) {
        let resource = match id.kind {
            Topic | Subject => id.kind.name(),
            Queue => "group",
            _ => continue,
        };
        needed.extend(["describe", "delete"].map(|permission| (id.clone(), permission, resource)));
    }
    let to_check = |(id, right, resource): (ResourceId, &str, &str)| {
        let (right, resource, name) = (right.to_owned(), resource.to_owned(), id.name.clone());
        (id, Check::Permission(pb::CheckRightRequest { user: String::new(), right, resource, name }))
    };
    needed.into_iter().map(to_check).collect()
}

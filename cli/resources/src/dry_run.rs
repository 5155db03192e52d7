//! Checks with the brokers that a plan can be executed, without changing anything.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, ClientError};
use futures::FutureExt as _;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::resource_check::Check;

use crate::execute::{PlanExecutor, put_cron, put_queue, replication_job};
use crate::lockout_check;
use crate::model::{QueueSpec, ResourceId, ResourceKind};
use crate::plan::{Operation, Phase, Plan};
use crate::problem_list::ProblemList;
use crate::requests::{is_transient, send_all};
use crate::resolve::validate;

/// The result of an operation's dry run.
#[derive(Default)]
struct DryRunOutcome {
    warnings: Vec<String>,
    added_replicas: u32,
}

/// Returns the brokers' warnings, or fails with every problem.
pub(crate) async fn check(executor: &PlanExecutor<'_>) -> Result<Vec<String>, ApiError> {
    let PlanExecutor { client, declared, plan } = *executor;
    plan.expected_rejections.clone().into_result(declared)?;
    validate(client, declared, permission_checks(plan)).await?;
    lockout_check::check(executor).await?;
    executor.claim(executor.owner(), &plan.claims, true).await?;
    executor.release(&plan.releases, true).await?;
    let mut requests = Vec::new();
    for (id, operation) in independent_operations(plan) {
        let request = async move {
            match send(client, id.name.clone(), operation).await.map_err(ClientError::into_api) {
                Err(error) if is_transient(&error) => Err(error),
                result => Ok((id, result)),
            }
        };
        requests.push(request.boxed());
    }
    let (mut problems, mut replicas, mut capacity_check) = (ProblemList::default(), 0_u32, None);
    let mut warnings: BTreeMap<String, Vec<ResourceId>> = BTreeMap::new();
    for (id, result) in send_all(requests).await? {
        let outcome = result.map_err(|error| problems.add(&id, error)).unwrap_or_default();
        outcome
            .warnings
            .into_iter()
            .for_each(|warning| warnings.entry(warning).or_default().push(id.clone()));
        if outcome.added_replicas > 0 {
            replicas = replicas.saturating_add(outcome.added_replicas);
            capacity_check = Some((id, Check::AddedReplicas(replicas)));
        }
    }
    problems.into_result(declared)?;
    validate(client, declared, Vec::from_iter(capacity_check)).await?;
    let describe = |(warning, ids): (String, Vec<ResourceId>)| match ids.len() - 1 {
        0 => format!("{}: {warning}", plan.describe(&ids[0])),
        more => format!("{} and {more} more: {warning}", plan.describe(&ids[0])),
    };
    Ok(warnings.into_iter().map(describe).collect())
}

/// The permissions that the dry runs do not cover.
fn permission_checks(plan: &Plan) -> Vec<(ResourceId, Check)> {
    let mut needed = BTreeMap::new();
    let mut need = |id: &ResourceId, right: &str, resource: &str, name: &str| {
        needed.entry([right, resource, name].map(str::to_owned)).or_insert_with(|| id.clone());
    };
    for change in &plan.changes {
        if matches!(change.id.kind, ResourceKind::User | ResourceKind::Acl | ResourceKind::Quota) {
            need(&change.id, "alter", "cluster", "*");
        }
    }
    for (id, operation) in plan.operations.values().flatten() {
        match operation {
            Operation::ConfigureSubject(_) => need(id, "alter", "subject", &id.name),
            Operation::RegisterSchema { .. } => {
                need(id, "read", "subject", &id.name);
                need(id, "write", "subject", &id.name);
            }
            // Without this permission, a later run would not find the resource.
            Operation::CreateTopic(_) => need(id, "describe", "topic", &id.name),
            Operation::PutQueue { queue, .. } => {
                need(id, "describe", "group", &id.name);
                queue.output_topics().for_each(|topic| need(id, "write", "topic", topic));
                if queue.settings.push.is_some() {
                    need(id, "alter", "subscription", &id.name);
                }
            }
            Operation::PutCron { settings, .. } => {
                need(id, "read", "topic", &settings.topic);
                need(id, "write", "topic", &settings.topic);
            }
            Operation::SetReplicationFactor(_) => need(id, "alter", "cluster", "*"),
            Operation::DeleteSubject => need(id, "delete", "subject", &id.name),
            Operation::DeleteTopic => need(id, "delete", "topic", &id.name),
            Operation::DeleteQueue => need(id, "delete", "group", &id.name),
            _ => {}
        }
    }
    let to_check = |([right, resource, name], id): ([String; 3], ResourceId)| {
        (id, Check::Permission(pb::CheckRightRequest { user: String::new(), right, resource, name }))
    };
    needed.into_iter().map(to_check).collect()
}

/// Removes the parts of operations that are valid only after an earlier operation. The comparison checks those.
fn independent_operations(plan: &Plan) -> Vec<(ResourceId, Operation)> {
    let [changed_topics, growing_topics]: [BTreeSet<&str>; 2] =
        [Phase::Topics, Phase::AddReplicas].map(|phase| {
            plan.operations.get(&phase).into_iter().flatten().map(|(id, _)| id.name.as_str()).collect()
        });
    let topics_with_new_rules: BTreeSet<&str> = (plan.operations.values().flatten())
        .filter(|(_, operation)| changes_accepted_records(operation))
        .map(|(id, _)| id.name.as_str())
        .collect();
    let mut operations = Vec::new();
    for (id, mut operation) in plan.operations.values().flatten().cloned() {
        let adds_replicas = growing_topics.contains(id.name.as_str());
        match &mut operation {
            Operation::UpdateTopic(request) if adds_replicas => _ = request.set.remove("min_insync_replicas"),
            Operation::SetReplicationFactor(_) if !adds_replicas => continue,
            Operation::PutCron { settings, .. }
                if topics_with_new_rules.contains(settings.topic.as_str())
                    || plan.operations.contains_key(&Phase::Subjects) =>
            {
                continue;
            }
            Operation::PutQueue { queue, .. } => remove_outputs(queue, &changed_topics),
            _ => {}
        }
        operations.push((id, operation));
    }
    operations
}

/// True if a topic may accept a record after the operation that it rejects before.
fn changes_accepted_records(operation: &Operation) -> bool {
    const SUFFIXES: [&str; 4] = ["cleanup_policy", "max_batch_bytes", "_schema_validation", "_strategy"];
    match operation {
        Operation::CreateTopic(_) => true,
        Operation::UpdateTopic(request) => {
            request.set.keys().chain(&request.reset).any(|key| SUFFIXES.iter().any(|end| key.ends_with(*end)))
        }
        _ => false,
    }
}

/// A TTL replaces a removed destination, so that the broker does not warn about endless retries.
fn remove_outputs(queue: &mut QueueSpec, topics: &BTreeSet<&str>) {
    if queue.dead_letter_topic().is_some_and(|topic| topics.contains(topic)) {
        (queue.settings.dead_letters, queue.settings.max_attempts) = (Some(String::new()), Some(0));
        queue.settings.ttl_ms = Some(1);
    }
    if queue.log_topic().is_some_and(|topic| topics.contains(topic)) {
        queue.options.log_topic = Some(String::new());
    }
    if queue.target_topic().is_some_and(|topic| topics.contains(topic)) {
        (queue.settings.push, queue.settings.ttl_ms) = (None, Some(1));
    }
}

async fn send(client: &Client, name: String, operation: Operation) -> Result<DryRunOutcome, ClientError> {
    let admin = client.admin();
    let size = |topic: Option<pb::TopicInfo>| {
        topic.map_or((0, 0), |topic| {
            (u32::try_from(topic.partitions.len()).unwrap_or(0), topic.replication_factor)
        })
    };
    let (warnings, added_replicas) = match operation {
        Operation::CreateTopic(request) => {
            let response = admin.create_topic(pb::CreateTopicRequest { dry_run: true, ..request }).await?;
            let (partitions, factor) = size(response.topic);
            (response.warnings, partitions * factor)
        }
        Operation::UpdateTopic(request) => {
            let total = request.partitions;
            let response = admin.update_topic(pb::UpdateTopicRequest { dry_run: true, ..request }).await?;
            let (partitions, factor) = size(response.topic);
            (response.warnings, total.saturating_sub(partitions) * factor)
        }
        Operation::SetReplicationFactor(factor) => {
            let response = admin.start_job(replication_job(name, factor, true)).await?;
            (response.warnings, u32::try_from(response.moves.len()).unwrap_or(0))
        }
        Operation::PutQueue { queue, exists } => {
            (put_queue(client, name, &queue, exists, true).await?.warnings, 0)
        }
        Operation::PutCron { settings, exists } => {
            put_cron(client, name, settings, exists, true).await.map(|_| (Vec::new(), 0))?
        }
        Operation::DeleteCron => client
            .crons()
            .delete_cron(pb::DeleteCronRequest { name, dry_run: true })
            .await
            .map(|_| (Vec::new(), 0))?,
        Operation::DeleteQueue => {
            let members = match client.queues().list_queue_members(pb::ListQueueMembersRequest { name }).await
            {
                // A subscription cannot have share consumers.
                Err(error) if error.code() == ErrorCode::GroupModeDiffers => Vec::new(),
                response => response?.members,
            };
            if !members.is_empty() {
                let message = "it cannot be deleted, because it has share consumers";
                return Err(ClientError::Failed(ApiError::new(ErrorCode::GroupNotEmpty, message)));
            }
            (Vec::new(), 0)
        }
        _ => (Vec::new(), 0),
    };
    Ok(DryRunOutcome { warnings, added_replicas })
}

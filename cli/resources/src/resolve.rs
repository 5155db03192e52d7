//! Has a broker validate the declared resources, so that its rules, aliases and defaults are defined only once.

use client::{Client, ClientError};
use futures::FutureExt as _;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::resource_check::Check;

use crate::cluster_state::DesiredState;
use crate::model::{QueueSpec, ResourceId, ResourceKind, ResourceSet, TopicSpec};
use crate::problem_list::ProblemList;
use crate::requests::{BATCH_SIZE, is_transient, send_all};

/// Validates each resource by itself, and converts its settings to their canonical form.
pub(crate) async fn resolve(client: &Client, declared: &ResourceSet) -> Result<DesiredState, ApiError> {
    let mut desired = DesiredState { resources: declared.clone(), ..DesiredState::default() };
    for (id, result) in validate(client, declared, declaration_checks(declared)).await? {
        if let Some((resolved, topic)) = result.topic.zip(desired.resources.topics.get_mut(&id.name)) {
            let TopicSpec { config, labels, .. } = TopicSpec::from(&resolved);
            (topic.config, topic.labels) = (config, labels);
            desired.topic_configs.insert(id.name.clone(), resolved.config);
        }
        if let Some((resolved, queue)) = result.queue.zip(desired.resources.queues.get_mut(&id.name)) {
            queue.settings = pb::QueueSettings {
                mode: resolved.mode.clone().filter(|_| queue.settings.mode.is_some()),
                dead_letters: Some(queue.settings.dead_letters().to_owned()),
                ..QueueSpec::from(resolved).settings
            };
        }
    }
    resolve_crons(client, &mut desired.resources).await?;
    Ok(desired)
}

async fn resolve_crons(client: &Client, resources: &mut ResourceSet) -> Result<(), ApiError> {
    let mut requests = Vec::new();
    for (name, settings) in resources.crons.clone() {
        let request = pb::ValidateCronRequest { name: name.clone(), settings: Some(settings) };
        requests.push(
            async move {
                match client.crons().validate_cron(request).await.map_err(ClientError::into_api) {
                    Err(error) if error.code == ErrorCode::UnsupportedVersion => Err(ApiError::new(
                        ErrorCode::NotSupported,
                        "the broker is too old to support cron schedules",
                    )
                    .hint("upgrade the brokers")),
                    Err(error) if is_transient(&error) => Err(error),
                    result => Ok((name, result)),
                }
            }
            .boxed(),
        );
    }
    let mut problems = ProblemList::default();
    for (name, result) in send_all(requests).await? {
        match result {
            Ok(settings) => _ = resources.crons.insert(name, settings),
            Err(error) => problems.add(&ResourceKind::Cron.id(name), error),
        }
    }
    problems.into_result(resources)
}

fn declaration_checks(declared: &ResourceSet) -> Vec<(ResourceId, Check)> {
    let mut checks = Vec::new();
    for (name, topic) in &declared.topics {
        checks.push((ResourceKind::Topic.id(name), Check::Topic(topic.create_request(name))));
    }
    for (name, queue) in &declared.queues {
        let settings = queue.settings.clone();
        let request = pb::CreateQueueRequest { name: name.clone(), settings: Some(settings), dry_run: true };
        checks.push((ResourceKind::Queue.id(name), Check::Queue(request)));
    }
    for (name, subject) in &declared.subjects {
        let subject =
            pb::Subject { name: name.clone(), config: Some(subject.config()), ..Default::default() };
        checks.push((ResourceKind::Subject.id(name), Check::Subject(subject)));
    }
    for (name, user) in &declared.users {
        checks.push((ResourceKind::User.id(name), Check::User(user.put_request(name))));
    }
    checks.extend(declared.acls.iter().map(|acl| (ResourceKind::Acl.id(acl), Check::Acl(acl.to_rule()))));
    for (name, quota) in &declared.quotas {
        checks.push((ResourceKind::Quota.id(name), Check::Quota(quota.clone())));
    }
    checks
}

/// Runs checks on a broker, and fails with all problems that they find.
pub(crate) async fn validate(
    client: &Client,
    declared: &ResourceSet,
    checks: Vec<(ResourceId, Check)>,
) -> Result<Vec<(ResourceId, pb::ResourceCheckResult)>, ApiError> {
    let (mut results, mut problems) = (Vec::new(), ProblemList::default());
    for batch in checks.chunks(BATCH_SIZE) {
        let checks =
            batch.iter().map(|(_, check)| pb::ResourceCheck { check: Some(check.clone()) }).collect();
        let response =
            client.provisioning().validate_resources(pb::ValidateResourcesRequest { checks }).await;
        for ((id, _), mut result) in batch.iter().zip(response.map_err(explain_old_broker)?.results) {
            match result.error.take() {
                Some(error) => problems.add(id, error.into()),
                None => results.push((id.clone(), result)),
            }
        }
    }
    problems.into_result(declared).map(|()| results)
}

fn explain_old_broker(error: ClientError) -> ApiError {
    if error.code() != ErrorCode::UnsupportedVersion {
        return error.into_api();
    }
    ApiError::new(ErrorCode::NotSupported, "the broker is too old to support resource files")
        .hint("upgrade the brokers")
}

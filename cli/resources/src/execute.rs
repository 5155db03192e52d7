//! Sends the requests of a plan.

use std::collections::BTreeMap;

use client::{Client, ClientError};
use futures::{FutureExt as _, TryFutureExt as _};
use wire::api_error::ApiError;
use wire::pb;
use wire::pb::start_job_request::Order;

use crate::cluster_state::SchemaPosition;
use crate::model::{AclEntry, QueueSpec, ResourceId, ResourceSet};
use crate::plan::{Operation, Phase, Plan};
use crate::problem_list::locate;
use crate::requests::{BATCH_SIZE, send_all};

/// How long a new topic may take to elect its leaders. Waiting also limits the number of concurrent elections.
const LEADER_WAIT_MS: u32 = 5_000;

/// One attempt to execute a plan.
pub(crate) struct PlanExecutor<'a> {
    pub client: &'a Client,
    pub declared: &'a ResourceSet,
    pub plan: &'a Plan,
}

impl PlanExecutor<'_> {
    /// Stops at the first error. A new comparison then finds the remaining changes.
    pub(crate) async fn run(&self) -> Result<(), ApiError> {
        // The first claim reserves the resources against other owners. Only the second, which finds that they
        // exist, lets a later run prune them.
        self.claim(false).await?;
        self.run_phases(Phase::Subjects, Phase::Queues).await?;
        self.change_acls(&self.plan.added_acls, false).await?;
        self.run_phases(Phase::Users, Phase::Quotas).await?;
        self.claim(false).await?;
        self.release(&self.plan.releases, false).await?;
        self.release_reservations().await?;
        self.run_phases(Phase::DeleteQueues, Phase::DeleteSecurity).await?;
        self.change_acls(&self.plan.removed_acls, true).await?;
        self.run_phases(Phase::Caller, Phase::Caller).await
    }

    pub(crate) async fn claim(&self, dry_run: bool) -> Result<(), ApiError> {
        for request in self.claim_requests(&self.plan.claims, dry_run) {
            self.client.provisioning().claim_resources(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    pub(crate) async fn release(&self, resources: &[pb::ResourceRef], dry_run: bool) -> Result<(), ApiError> {
        for request in self.claim_requests(resources, dry_run) {
            self.client.provisioning().release_resources(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    fn claim_requests(&self, resources: &[pb::ResourceRef], dry_run: bool) -> Vec<pb::ChangeClaimsRequest> {
        let owner = self.declared.owner.clone().unwrap_or_default();
        let batches = resources.chunks(BATCH_SIZE).map(<[_]>::to_vec);
        batches
            .map(|resources| pb::ChangeClaimsRequest { owner: owner.clone(), resources, dry_run })
            .collect()
    }

    /// Releases the reservations that an interrupted run made for resources that are not declared anymore.
    async fn release_reservations(&self) -> Result<(), ApiError> {
        let Some(owner) = &self.declared.owner else { return Ok(()) };
        let mut reserved = Vec::new();
        for claim in self.client.provisioning().all_claims().await.map_err(ClientError::into_api)? {
            if claim.owner == *owner && !claim.applied {
                reserved.push(pb::ResourceRef { kind: claim.kind, name: claim.name, acl: None });
            }
        }
        self.release(&reserved, false).await
    }

    async fn change_acls(&self, acls: &[AclEntry], remove: bool) -> Result<(), ApiError> {
        for batch in acls.chunks(BATCH_SIZE) {
            let request =
                pb::ChangeRulesRequest { rules: batch.iter().map(AclEntry::to_rule).collect(), remove };
            self.client.security().change_rules(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    async fn run_phases(&self, first: Phase, last: Phase) -> Result<(), ApiError> {
        let mut registered = self.plan.registered.clone();
        for (phase, operations) in self.plan.operations.range(first..=last) {
            // References order the operations on subjects. The operations of other phases are independent.
            let is_ordered = matches!(phase, Phase::Subjects | Phase::DeleteSubjects);
            for batch in operations.chunks(if is_ordered { 1 } else { BATCH_SIZE }) {
                let mut requests = Vec::new();
                for (id, operation) in batch {
                    let request = self.send(id, operation.clone(), &registered);
                    requests.push(
                        request.map_err(move |error| locate(self.declared, id, error.into_api())).boxed(),
                    );
                }
                let versions = send_all(requests).await?;
                registered.extend(versions.into_iter().flatten());
            }
        }
        Ok(())
    }

    /// Returns the version number if the operation registers a schema.
    async fn send(
        &self,
        id: &ResourceId,
        operation: Operation,
        registered: &BTreeMap<SchemaPosition, u32>,
    ) -> Result<Option<(SchemaPosition, u32)>, ClientError> {
        let (client, name) = (self.client, id.name.clone());
        let (admin, schemas, security) = (client.admin(), client.schemas(), client.security());
        let result = match operation {
            Operation::RegisterSchema { index, schema } => {
                let schema = self.declared.with_registered_references(&schema, registered);
                let request = pb::RegisterSchemaRequest { subject: name.clone(), schema };
                return Ok(Some(((name, index), schemas.register_schema(request).await?.version)));
            }
            Operation::ConfigureSubject(config) => {
                let request = pb::AlterSchemaConfigRequest {
                    subject: name,
                    config: Some(config),
                    reset_compatibility: true,
                    ..Default::default()
                };
                schemas.alter_schema_config(request).await.map(drop)
            }
            Operation::CreateTopic(request) => {
                let request = pb::CreateTopicRequest { wait_ms: LEADER_WAIT_MS, ..request };
                admin.create_topic(request).await.map(drop)
            }
            Operation::UpdateTopic(request) => admin.update_topic(request).await.map(drop),
            Operation::SetReplicationFactor(factor) => {
                admin.start_job(replication_job(name, factor, false)).await.map(drop)
            }
            Operation::PutQueue { queue, exists } => {
                put_queue(client, name, &queue, exists, false).await.map(drop)
            }
            Operation::PutUser(request) => security.put_user(request).await.map(drop),
            Operation::SetQuota(quota) => {
                security.set_quota(pb::SetQuotaRequest { quota: Some(quota) }).await.map(drop)
            }
            Operation::DeleteQueue => {
                client.queues().delete_queue(pb::DeleteQueueRequest { name, dry_run: false }).await.map(drop)
            }
            Operation::DeleteTopic => admin.delete_topic(name).await,
            Operation::DeleteSubject => {
                let request = pb::DeleteSubjectRequest { subject: name, ..Default::default() };
                schemas.delete_subject(request).await.map(drop)
            }
            Operation::DeleteUser => security.delete_user(pb::DeleteUserRequest { name }).await.map(drop),
            Operation::DeleteQuota(request) => security.delete_quota(request).await.map(drop),
        };
        result.map(|()| None)
    }
}

pub(crate) fn replication_job(topic: String, replication_factor: u32, dry_run: bool) -> pb::StartJobRequest {
    pb::StartJobRequest {
        order: Some(Order::Replicas(pb::SetReplicas { topic, replication_factor })),
        dry_run,
    }
}

pub(crate) async fn put_queue(
    client: &Client,
    name: String,
    queue: &QueueSpec,
    exists: bool,
    dry_run: bool,
) -> Result<pb::QueueDescription, ClientError> {
    let mut settings = queue.settings.clone();
    if exists {
        settings.start = None;
    }
    if let Some(push) = &mut settings.push {
        push.headers = queue.header_values();
        push.only_these_headers = push.headers.len() == queue.headers.len();
    }
    let settings = Some(settings);
    if queue.webhook_url().is_some() {
        let secret = queue.secret.clone().unwrap_or_default().0;
        client
            .provisioning()
            .put_webhook(pb::PutWebhookRequest { name, settings, secret, exists, dry_run })
            .await
    } else if exists {
        client.queues().update_queue(pb::UpdateQueueRequest { name, settings, dry_run }).await
    } else {
        client.queues().create_queue(pb::CreateQueueRequest { name, settings, dry_run }).await
    }
}

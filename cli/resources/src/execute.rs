//! Sends the requests of a plan.

use std::collections::BTreeMap;

use client::{Client, ClientError};
use futures::{FutureExt as _, TryFutureExt as _};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use crate::cluster_state::{SchemaPosition, co_owned_acl};
use crate::model::{AclEntry, QueueSpec, ResourceId, ResourceKind, ResourceSet};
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
        let (owner, plan) = (self.owner(), self.plan);
        let (security, others): (Vec<_>, Vec<_>) = (plan.claims.iter().cloned())
            .partition(|claim| ResourceKind::from_name(&claim.kind) >= Some(ResourceKind::User));
        self.claim(owner, &plan.claims, false).await?;
        self.run_phases(Phase::Subjects, Phase::Crons).await?;
        // A claim needs the permission to delete, which the new ACLs may deny.
        self.claim(owner, &others, false).await?;
        self.change_acls(&plan.added_acls, false).await?;
        let inherited_denials = self.put_users_and_quotas().await?;
        self.claim(owner, &security, false).await?;
        self.release(&plan.releases, false).await?;
        for (co_owner, acls) in &plan.transfers {
            self.claim(co_owner, acls, false).await?;
        }
        self.release_reservations().await?;
        self.check_still_owned(&[ResourceKind::Cron, ResourceKind::Queue, ResourceKind::Topic]).await?;
        self.run_phases(Phase::DeleteCrons, Phase::DeleteTopics).await?;
        self.check_still_owned(&[ResourceKind::Subject]).await?;
        self.run_phases(Phase::DeleteSubjects, Phase::DeleteSubjects).await?;
        self.check_still_owned(&[ResourceKind::User, ResourceKind::Quota, ResourceKind::Acl]).await?;
        self.run_phases(Phase::DeleteSecurity, Phase::DeleteSecurity).await?;
        self.change_acls(&plan.kept_denials, false).await?;
        self.change_acls(&[plan.removed_acls.as_slice(), &inherited_denials].concat(), true).await?;
        self.run_phases(Phase::Caller, Phase::Caller).await
    }

    pub(crate) fn owner(&self) -> &str {
        self.declared.owner.as_deref().unwrap_or_default()
    }

    pub(crate) async fn claim(
        &self,
        owner: &str,
        resources: &[pb::ResourceRef],
        dry_run: bool,
    ) -> Result<(), ApiError> {
        for request in claim_requests(owner, resources, dry_run) {
            self.client.provisioning().claim_resources(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    pub(crate) async fn release(&self, resources: &[pb::ResourceRef], dry_run: bool) -> Result<(), ApiError> {
        for request in claim_requests(self.owner(), resources, dry_run) {
            self.client.provisioning().release_resources(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    /// Fails if a resource to prune has been recreated, or has gained an owner, since the comparison. Except for
    /// quotas and ACLs, the broker checks this again with each deletion.
    async fn check_still_owned(&self, kinds: &[ResourceKind]) -> Result<(), ApiError> {
        let mut unconfirmed = self.plan.pruned.clone();
        unconfirmed.retain(|id| kinds.contains(&id.kind));
        if unconfirmed.is_empty() {
            return Ok(());
        }
        let mut shared = None;
        for claim in self.client.provisioning().all_claims().await.map_err(ClientError::into_api)? {
            let Some(kind) = ResourceKind::from_name(&claim.kind) else { continue };
            if claim.owner != self.owner() {
                shared = shared.or(co_owned_acl(&claim).and_then(|id| self.plan.pruned.get(&kind.id(id))));
            } else if claim.applied {
                unconfirmed.remove(&kind.id(&claim.name));
            }
        }
        unconfirmed.first().or(shared).map_or(Ok(()), |id| {
            Err(ApiError::new(ErrorCode::ResourceOwned, format!("the owner of {id} has changed")))
        })
    }

    /// Releases the reservations that an interrupted run made for resources that are not declared anymore.
    async fn release_reservations(&self) -> Result<(), ApiError> {
        let Some(owner) = &self.declared.owner else { return Ok(()) };
        let mut reserved = Vec::new();
        for claim in self.client.provisioning().all_claims().await.map_err(ClientError::into_api)? {
            if claim.owner == *owner && !claim.applied && co_owned_acl(&claim).is_none() {
                reserved.push(pb::ResourceRef { kind: claim.kind, name: claim.name, acl: None });
            }
        }
        self.release(&reserved, false).await
    }

    /// Returns the pruned deny ACLs that users have inherited in this step.
    async fn put_users_and_quotas(&self) -> Result<Vec<AclEntry>, ApiError> {
        let earlier = self.copies_of_pruned_denials().await?;
        self.run_phases(Phase::Users, Phase::Quotas).await?;
        let mut inherited = self.copies_of_pruned_denials().await?;
        inherited.retain(|acl| !earlier.contains(acl));
        Ok(inherited)
    }

    /// Returns the declared users' copies of the deny ACLs that the plan removes from roles. The broker adds such a copy
    /// if a user loses the role first.
    async fn copies_of_pruned_denials(&self) -> Result<Vec<AclEntry>, ApiError> {
        let pruned =
            self.plan.removed_acls.iter().filter(|acl| acl.deny && acl.principal.starts_with("role:"));
        let mut copies = Vec::new();
        if pruned.clone().next().is_none() {
            return Ok(copies);
        }
        let listed = self.client.security().list_rules(pb::ListRulesRequest {}).await;
        for mut rule in listed.map_err(ClientError::into_api)?.rules {
            rule.id.clear();
            if rule.deny && self.declared.users.contains_key(&rule.who) {
                let mut candidates =
                    pruned.clone().map(|acl| AclEntry { principal: rule.who.clone(), ..acl.clone() });
                copies.extend(candidates.find(|copy| copy.to_rule() == rule));
            }
        }
        Ok(copies)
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
            Operation::PutCron { settings, exists } => {
                put_cron(client, name, settings, exists, false).await.map(drop)
            }
            Operation::DeleteCron => client.provisioning().delete_owned_cron(self.owner(), name).await,
            Operation::PutUser(request) => security.put_user(request).await.map(drop),
            Operation::SetQuota(quota) => {
                security.set_quota(pb::SetQuotaRequest { quota: Some(quota) }).await.map(drop)
            }
            Operation::DeleteQueue => client.provisioning().delete_owned_queue(self.owner(), name).await,
            Operation::DeleteTopic => client.provisioning().delete_owned_topic(self.owner(), name).await,
            Operation::DeleteSubject => client.provisioning().delete_owned_subject(self.owner(), name).await,
            Operation::DeleteUser => client.provisioning().delete_owned_user(self.owner(), name).await,
            Operation::DeleteQuota(request) => security.delete_quota(request).await.map(drop),
        };
        result.map(|()| None)
    }
}

fn claim_requests(owner: &str, resources: &[pb::ResourceRef], dry_run: bool) -> Vec<pb::ChangeClaimsRequest> {
    let batches = resources.chunks(BATCH_SIZE).map(<[_]>::to_vec);
    batches.map(|resources| pb::ChangeClaimsRequest { owner: owner.to_owned(), resources, dry_run }).collect()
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
    let mut request = pb::PutQueueRequest::default();
    (request.name, request.settings, request.exists, request.dry_run) =
        (name, Some(settings), exists, dry_run);
    request.options = (queue.options != pb::QueueOptions::default()).then(|| queue.options.clone());
    request.secret = queue.secret.clone().unwrap_or_default().0;
    request.allows_unresolved_host = queue.webhook_url().is_some();
    let details = Box::pin(client.queues().put_queue(request)).await?;
    Ok(details.description.unwrap_or_default())
}

pub(crate) async fn put_cron(
    client: &Client,
    name: String,
    settings: pb::CronSettings,
    exists: bool,
    dry_run: bool,
) -> Result<pb::Cron, ClientError> {
    let settings = Some(settings);
    if exists {
        client
            .crons()
            .update_cron(pb::UpdateCronRequest { name, settings, fields: Vec::new(), dry_run })
            .await
    } else {
        client.crons().create_cron(pb::CreateCronRequest { name, settings, paused: false, dry_run }).await
    }
}

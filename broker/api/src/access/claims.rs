//! Claims, releases and lists the ownership of resources.

use engine::metadata::claim::{Claim, ClaimBatch, ClaimKind, ClaimedResource};
use engine::metadata::command::Command;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::state::claims::check_claims;
use engine::security::{AclOperation, CLUSTER_RESOURCE, ResourceKind, WILDCARD};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::{Operation, RequestContext, invalid};

const OWNER_BYTES_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 1_024;
const RESOURCES_PER_REQUEST_MAX: usize = 10_000;
/// An audit entry names this many resources, and counts the others.
const AUDITED_RESOURCES_MAX: usize = 1_000;
const CLAIMS_PER_PAGE: usize = 2_000;

/// One page of claims.
#[derive(Debug)]
pub struct ClaimPage {
    /// The claims, ordered by resource.
    pub claims: Vec<Claim>,
    /// The start of the next page, if there is one.
    pub next: Option<ClaimedResource>,
}

impl AccessLayer {
    /// Records the owner of all resources in a batch, or of none.
    ///
    /// # Errors
    /// `ResourceOwned` if a resource has another owner; `InvalidRequest`.
    pub fn claim_resources(
        &self,
        context: &RequestContext,
        batch: ClaimBatch,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::ClaimResources, &[]);
        let admitted = admitted.and_then(|audit| self.authorize_claims(context, audit, &batch, dry_run));
        self.run_admitted(admitted, async move {
            let unsupported = "resource owners are not available until the cluster upgrade is finalized";
            self.require_feature_level(feature_level::RESOURCE_OWNERS, unsupported, deadline).await?;
            if batch.resources.iter().any(|resource| resource.kind == ClaimKind::Cron) {
                self.require_cron_support(deadline).await?;
            }
            if dry_run {
                return check_claims(&self.deps().metadata.image(), &batch).map_err(ApiError::from);
            }
            self.propose_metadata(Command::ClaimResources(batch), deadline).await.map(drop)
        })
    }

    /// Removes an owner's claims. Resources that it does not own are skipped.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn release_resources(
        &self,
        context: &RequestContext,
        batch: ClaimBatch,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::ReleaseResources, &[]);
        let admitted = admitted.and_then(|audit| self.authorize_claims(context, audit, &batch, dry_run));
        self.run_admitted(admitted, async move {
            if dry_run || self.deps().metadata.image().feature_level < feature_level::RESOURCE_OWNERS {
                return Ok(());
            }
            if batch.resources.iter().any(|resource| resource.kind == ClaimKind::Cron) {
                self.require_cron_support(deadline).await?;
            }
            self.propose_metadata(Command::ReleaseResources(batch), deadline).await.map(drop)
        })
    }

    /// Lists the current claims on the resources that the caller may describe, starting at `first`.
    ///
    /// # Errors
    /// `NoQuorum`, because pruning by a stale claim could delete the wrong resource.
    pub fn list_claims(
        &self,
        context: &RequestContext,
        first: Option<ClaimedResource>,
    ) -> BoxFuture<'_, Result<ClaimPage, ApiError>> {
        let admitted = self.admit(context, Operation::ListClaims, &[]);
        let context = context.clone();
        self.run_admitted(admitted, async move {
            let image = self.deps().metadata.image();
            let all = first.map_or_else(|| image.claims.values(), |first| image.claims.values_from(&first));
            let mut visible = all.filter(|claim| {
                deletion_permission(&image, &claim.resource)
                    .is_none_or(|((_, kind), name)| self.may_describe(&context, kind, name))
            });
            let claims = visible.by_ref().take(CLAIMS_PER_PAGE).cloned().collect();
            let next = visible.next().map(|claim| claim.resource.clone());
            Ok(ClaimPage { claims, next })
        })
    }

    /// Fails below the feature level of cron schedules and their claims.
    pub(crate) async fn require_cron_support(&self, deadline: Instant) -> Result<(), ApiError> {
        let unsupported = "cron schedules are not available until the cluster upgrade is finalized";
        self.require_feature_level(feature_level::CRONS, unsupported, deadline).await
    }

    /// Fails unless `owner`, if there is one, has applied the resource. A caller that resolves the resource's ID first
    /// and deletes by that ID cannot delete a resource that was recreated.
    pub(crate) fn check_owner(
        &self,
        owner: Option<&str>,
        resource: &ClaimedResource,
    ) -> Result<(), ApiError> {
        let Some(owner) = owner else { return Ok(()) };
        let image = self.deps().metadata.image();
        if image.claims.get(resource).is_some_and(|claim| claim.applied && claim.owner == owner) {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::ResourceOwned, format!("{resource} does not belong to the given owner"))
            .hint("list the owners again, because the resource may have been recreated"))
    }

    /// Requires the permission to delete each resource. Otherwise a caller could claim a resource in the name of an
    /// owner with more permissions, whose next prune would delete it.
    fn authorize_claims(
        &self,
        context: &RequestContext,
        audit: AdmittedRequestAudit,
        batch: &ClaimBatch,
        dry_run: bool,
    ) -> Result<AdmittedRequestAudit, ApiError> {
        validate_batch(batch)?;
        let (image, write_topic) = (self.deps().metadata.image(), (AclOperation::Write, ResourceKind::Topic));
        for resource in &batch.resources {
            let (permission, name) = match deletion_permission(&image, resource) {
                Some(required) => required,
                // A caller who could create the schedule may reserve its name.
                None if self.is_allowed_on_any(&self.security(), context, write_topic) => continue,
                None => (write_topic, WILDCARD),
            };
            self.check_permission(context, permission, &[name]).map_err(|error| {
                error.reason("changing the owner of a resource requires the permission to delete it")
            })?;
        }
        let mut names = vec![format!("owner {}", batch.owner)];
        names.extend(batch.resources.iter().take(AUDITED_RESOURCES_MAX).map(ToString::to_string));
        if batch.resources.len() > AUDITED_RESOURCES_MAX {
            names.push(format!("and {} more", batch.resources.len() - AUDITED_RESOURCES_MAX));
        }
        Ok(audit.unless_dry_run(dry_run).with_resources(self, names))
    }
}

/// `None` for a cron schedule that does not exist, because the permission depends on its topic.
pub(super) fn deletion_permission<'a>(
    image: &'a MetadataImage,
    resource: &'a ClaimedResource,
) -> Option<((AclOperation, ResourceKind), &'a str)> {
    let kind = match resource.kind {
        ClaimKind::Cron => {
            return Some((
                (AclOperation::Write, ResourceKind::Topic),
                &image.crons.get(&resource.name)?.settings.topic,
            ));
        }
        ClaimKind::Topic => ResourceKind::Topic,
        ClaimKind::Queue => ResourceKind::Group,
        ClaimKind::Subject => ResourceKind::Subject,
        ClaimKind::User | ClaimKind::Acl | ClaimKind::Quota => {
            return Some(((AclOperation::Alter, ResourceKind::Cluster), CLUSTER_RESOURCE));
        }
    };
    Some(((AclOperation::Delete, kind), resource.name.as_str()))
}

pub(super) fn check_resource_count(resources: &[ClaimedResource]) -> Result<(), ApiError> {
    if resources.len() > RESOURCES_PER_REQUEST_MAX {
        return Err(invalid("a request can name at most 10,000 resources", "split it into several requests"));
    }
    Ok(())
}

fn validate_batch(ClaimBatch { owner, resources }: &ClaimBatch) -> Result<(), ApiError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-/".contains(character);
    if !(1..=OWNER_BYTES_MAX).contains(&owner.len()) || !owner.chars().all(is_allowed) {
        return Err(invalid("invalid owner name", "use 1 to 100 characters from a-z A-Z 0-9 . _ - /"));
    }
    check_resource_count(resources)?;
    if resources.iter().any(|resource| !(1..=NAME_BYTES_MAX).contains(&resource.name.len())) {
        return Err(invalid("invalid resource name", "use 1 to 1,024 bytes"));
    }
    Ok(())
}

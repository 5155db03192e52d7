//! Applies the commands that claim and release resources.
//!
//! **Invariant:** the command that deletes a resource also removes its claim. A later resource with the same name
//! therefore has no owner, and cannot be pruned.

use std::sync::Arc;

use wire::ids::GroupId;

use super::MetadataState;
use crate::metadata::claim::{Claim, ClaimBatch, ClaimKind, ClaimedResource};
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::image::MetadataImage;
use crate::metadata::limits::CLAIMS_MAX;

/// The resource types that are security entries, with the prefix of their keys.
const SECURITY_PREFIXES: [(ClaimKind, &str); 3] =
    [(ClaimKind::User, "user/"), (ClaimKind::Acl, "rule/"), (ClaimKind::Quota, "quota/")];

/// Checks that an owner can claim all resources of a batch.
///
/// # Errors
/// If a resource has another owner, or the cluster would have too many claims.
pub fn check_claims(image: &MetadataImage, batch: &ClaimBatch) -> Result<(), MetadataCommandError> {
    let mut total = image.claims.len();
    for resource in &batch.resources {
        match image.claims.get(resource) {
            Some(claim) if claim.owner != batch.owner => {
                let (resource, owner) = (resource.to_string(), claim.owner.clone());
                return Err(MetadataCommandError::ResourceOwned { resource, owner });
            }
            Some(_) => {}
            None => total += 1,
        }
    }
    let given = u32::try_from(total).unwrap_or(u32::MAX);
    if given > CLAIMS_MAX {
        let what = "the number of resources with an owner".to_owned();
        return Err(MetadataCommandError::OutOfBounds { what, given, max: CLAIMS_MAX });
    }
    Ok(())
}

impl MetadataState {
    pub(super) fn claim_resources(
        &mut self,
        batch: &ClaimBatch,
    ) -> Result<CommandReply, MetadataCommandError> {
        check_claims(&self.image, batch)?;
        for resource in &batch.resources {
            let applied = self.resource_exists(resource);
            let claim = Claim { resource: resource.clone(), owner: batch.owner.clone(), applied };
            Arc::make_mut(&mut self.image.claims).insert(resource.clone(), claim);
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn release_resources(&mut self, batch: &ClaimBatch) -> CommandReply {
        for resource in &batch.resources {
            if self.image.claims.get(resource).is_some_and(|claim| claim.owner == batch.owner) {
                Arc::make_mut(&mut self.image.claims).remove(resource);
            }
        }
        CommandReply::Done
    }

    pub(super) fn remove_claim_if_deleted(&mut self, resource: &ClaimedResource) {
        if self.image.claims.contains_key(resource) && !self.resource_exists(resource) {
            Arc::make_mut(&mut self.image.claims).remove(resource);
        }
    }

    /// Removes the claim on the deleted security entry `key`.
    pub(super) fn remove_security_claim(&mut self, key: &str) {
        for (kind, prefix) in SECURITY_PREFIXES {
            if let Some(name) = key.strip_prefix(prefix) {
                self.remove_claim_if_deleted(&kind.named(name));
            }
        }
    }

    fn resource_exists(&self, ClaimedResource { kind, name }: &ClaimedResource) -> bool {
        match kind {
            ClaimKind::Topic => self.image.names.contains_key(name),
            ClaimKind::Queue => self.image.queues.contains_key(&GroupId(name.clone())),
            ClaimKind::Cron => self.image.crons.contains_key(name),
            ClaimKind::Subject => self.image.schemas.subject(name).is_some_and(|subject| subject.is_live()),
            ClaimKind::User | ClaimKind::Acl | ClaimKind::Quota => {
                SECURITY_PREFIXES.iter().any(|(known, prefix)| {
                    known == kind && self.image.security_entries.contains_key(&format!("{prefix}{name}"))
                })
            }
        }
    }
}

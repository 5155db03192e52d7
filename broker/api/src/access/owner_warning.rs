//! Warns that the next `apply` of a resource's owner can undo a change that was made by hand.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::claim::{ClaimKind, ClaimedResource};
use wire::api_error::ApiError;

use crate::access::AccessLayer;
use crate::access::auth::remaining_access::format_list;
use crate::access::claims::{check_resource_count, deletion_permission};
use crate::{Operation, RequestContext};

/// Each further owner of an ACL claims the name `ID@OWNER`.
const CO_OWNER_SEPARATOR: char = '@';

impl AccessLayer {
    /// Like [`Self::owner_warning`], but omits the resources that the caller may not describe, except its own user.
    ///
    /// # Errors
    /// `InvalidRequest` for too many resources.
    pub fn check_owners(
        &self,
        context: &RequestContext,
        mut resources: Vec<ClaimedResource>,
    ) -> Result<Option<String>, ApiError> {
        self.admit(context, Operation::CheckOwners, &[])?;
        check_resource_count(&resources)?;
        let (image, caller) = (self.deps().metadata.image(), ClaimKind::User.named(context.principal.name()));
        resources.retain(|resource| {
            *resource == caller
                || deletion_permission(&image, resource)
                    .is_some_and(|((_, kind), name)| self.may_describe(context, kind, name))
        });
        Ok(self.owner_warning(&resources))
    }

    /// Names the owners of `resources`, if they have any. Call it before a deletion, which removes the claims, and
    /// show the result only to a caller whose change has succeeded.
    pub fn owner_warning(&self, resources: &[ClaimedResource]) -> Option<String> {
        let image = self.deps().metadata.image();
        // Each owner's first resource, and the number of its others.
        let mut owners: BTreeMap<&str, (String, usize)> = BTreeMap::new();
        for resource in BTreeSet::from_iter(resources) {
            let prefix = format!("{}{CO_OWNER_SEPARATOR}", resource.name);
            let shared = image.claims.values_from(&ClaimKind::Acl.named(&prefix)).take_while(|claim| {
                resource.kind == ClaimKind::Acl
                    && claim.resource.kind == ClaimKind::Acl
                    && claim.resource.name.starts_with(&prefix)
            });
            let claims = image.claims.get(resource).into_iter().chain(shared);
            for owner in BTreeSet::from_iter(claims.map(|claim| claim.owner.as_str())) {
                owners.entry(owner).and_modify(|(_, more)| *more += 1).or_insert((resource.to_string(), 0));
            }
        }
        let owners = owners.into_iter().map(|(owner, (first, more))| match more {
            0 => format!("{owner} ({first})"),
            _ => format!("{owner} ({first} and {more} more)"),
        });
        let heading = "the next apply of these owners can undo this change, so change their resource files and secrets too";
        format_list(heading, owners.collect())
    }

    /// Returns a user and its allow ACLs, which are deleted with it.
    pub fn user_with_grants(&self, user: &str) -> Vec<ClaimedResource> {
        let security = self.security();
        let grants = security.acls.iter().filter(|(_, acl)| acl.allow && acl.principal == user);
        grants.map(|(id, _)| ClaimKind::Acl.named(id)).chain([ClaimKind::User.named(user)]).collect()
    }
}

//! Reports what still grants access after a revocation.

use std::collections::BTreeSet;

use engine::security::{
    AclRule, AuthorizationRequest, CLUSTER_RESOURCE, ResourceKind, SecurityState, WILDCARD, acl_id,
    subject_principals,
};
use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::access::AccessLayer;
use crate::access::auth::inherited_denials::{overlaps, stored_roles};
use crate::{Operation, RequestContext};

/// Maximum number of tokens or ACLs that one warning names.
const MAX_NAMED: usize = 10;
/// Maximum number of removed ACLs that are compared with all others.
const MAX_EXAMINED_ACLS: usize = 100;

impl AccessLayer {
    /// Returns warnings about the credentials and ACLs that a changed or deleted user's name still has. Without
    /// permission, users learn only about their own API keys.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_remaining_access(
        &self,
        context: &RequestContext,
        user: &str,
    ) -> Result<Vec<String>, ApiError> {
        let names: &[&str] = if context.principal.name() == user { &[] } else { &[CLUSTER_RESOURCE] };
        self.admit(context, Operation::ListRemainingAccess, names)?;
        let (security, now_ms) = (self.security(), self.now_ms());
        let stored = security.users.get(user);
        let keys = security.api_keys.iter().filter(|(_, key)| {
            key.user == user
                && !key.is_bootstrap
                && key.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
        });
        let mut warnings: Vec<String> = Vec::new();
        let ids = keys.map(|(id, _)| id.clone()).collect();
        warnings.extend(format_list(&format!("these API tokens of {user:?} stay valid"), ids));
        if !self.may_describe(context, ResourceKind::Cluster, CLUSTER_RESOURCE) {
            return Ok(warnings);
        }
        if self.deps().tls.as_ref().is_some_and(|tls| tls.authenticates_users()) {
            // Only an ACL for a subject suggests that a stored user has a certificate.
            let grants = self.effective_grants(&security, user);
            let grants =
                grants.filter(|acl| stored.is_none() || self.may_be_subject_of(user, &acl.principal));
            let heading = format!(
                "a client certificate for {user:?} can still log in, and these ACLs may allow it access"
            );
            warnings.extend(format_list(&heading, grants.map(format_acl).collect()));
        }
        if stored.is_none() {
            warnings.extend(self.set_by_warnings(context, user));
        }
        if self.accepts_issuer_tokens(&security, user) {
            warnings.push(format!(
                "the identity provider can issue tokens for {user:?}, which get the access of their roles and of \
                 ACLs for all users"
            ));
        }
        let denials = security.acls.values().filter(|acl| !acl.allow && acl.principal == user);
        let heading = format!("these deny ACLs apply to every user named {user:?}");
        warnings.extend(format_list(&heading, denials.map(|acl| format_acl(acl)).collect()));
        Ok(warnings)
    }

    /// Returns a warning if other ACLs allow the principals of the `removed` ACLs some of the same access.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_remaining_grants(
        &self,
        context: &RequestContext,
        removed: &[AclRule],
    ) -> Result<Option<String>, ApiError> {
        self.admit(context, Operation::ListRemainingGrants, &[CLUSTER_RESOURCE])?;
        let (security, mut remaining) = (self.security(), BTreeSet::new());
        for acl in removed.iter().take(MAX_EXAMINED_ACLS).filter(|acl| acl.allow) {
            let owner = self.deps().tls.as_ref().and_then(|tls| tls.user_for_subject(&acl.principal));
            let grants = self.effective_grants(&security, owner.as_ref().unwrap_or(&acl.principal));
            remaining.extend(grants.filter(|grant| overlaps(acl, grant)).map(format_acl));
        }
        Ok(format_list("these ACLs still allow some of the same access", remaining))
    }

    /// Logs the warnings about `user`, for a revocation that has no response to carry them.
    pub(crate) fn log_remaining_access(&self, user: &str, deadline: Instant) {
        let context = RequestContext::internal("revocation", deadline);
        for warning in self.list_remaining_access(&context, user).unwrap_or_default() {
            tracing::warn!(user, %warning, "a user's credentials were removed");
        }
    }

    /// The allow ACLs that can apply to `user`, except those that a deny ACL overrides completely.
    fn effective_grants<'a>(
        &'a self,
        security: &'a SecurityState,
        user: &'a str,
    ) -> impl Iterator<Item = &'a AclRule> {
        security.acls.values().map(|acl| &**acl).filter(move |acl| {
            acl.allow
                && self.may_act_as(security, user, &acl.principal)
                && !is_overridden(security, user, acl)
        })
    }
}

fn is_overridden(security: &SecurityState, user: &str, grant: &AclRule) -> bool {
    // Only a prefix or wildcard ACL matches a name with this suffix.
    let suffix = if grant.prefix || grant.name == WILDCARD { "\u{10ffff}" } else { "" };
    let decision = security.acl_index.authorize(&AuthorizationRequest {
        principal: user,
        roles: &[stored_roles(security, user), &subject_principals(&grant.principal)].concat(),
        host: None,
        permission: grant.permission,
        kind: grant.kind,
        name: &format!("{}{suffix}", grant.name),
    });
    decision.rule.is_some_and(|acl| !acl.allow)
}

/// Avoids the ellipsis character, because the text can become an HTTP header.
fn format_acl(acl: &AclRule) -> String {
    format!("{} ({acl})", acl_id(acl)).replace('…', "...")
}

pub(crate) fn format_list(heading: &str, items: BTreeSet<String>) -> Option<String> {
    let more = (items.len() > MAX_NAMED).then(|| format!("and {} more", items.len() - MAX_NAMED));
    let named = Vec::from_iter(items.into_iter().take(MAX_NAMED).chain(more));
    (!named.is_empty()).then(|| format!("{heading}: {}", named.join(", ")))
}

//! Keeps a revocation from widening access. A name that loses a role also escapes the role's deny ACLs, so it
//! inherits those that override an allow ACL which it can still use.

use std::collections::BTreeSet;

use engine::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use engine::metadata::secret_text::SecretText;
use engine::security::{
    AclOperation, AclRule, ROLE_PREFIX, ResourceKind, SecurityEntry, SecurityState, WILDCARD, acl_id,
    acl_path,
};

use crate::access::AccessLayer;

impl AccessLayer {
    /// Returns the writes that add the deny ACLs which users inherit through `changes`. Only the pairs of a deny ACL
    /// and an allow ACL that `is_relevant` accepts count.
    pub(crate) fn inherited_denials(
        &self,
        changes: &[SecurityEntryWrite],
        is_relevant: &dyn Fn([&AclRule; 2]) -> bool,
    ) -> Vec<SecurityEntryWrite> {
        let users = Vec::from_iter(changes.iter().filter_map(|change| change.key.strip_prefix("user/")));
        if users.is_empty() {
            return Vec::new();
        }
        let (before, after) = (self.security(), self.security_after(changes));
        let mut inherited = BTreeSet::new();
        for user in users {
            let revoked = revoked_roles(&before, &after, user);
            if !revoked.iter().any(|role| after.acl_index.has_deny(role)) {
                continue;
            }
            let has_token_roles = self.accepts_issuer_tokens(&after, user);
            let is_usable = |principal: &str| {
                self.may_act_as(&after, user, principal)
                    || has_token_roles && principal.starts_with(ROLE_PREFIX)
            };
            let grants =
                Vec::from_iter(after.acls.values().filter(|acl| acl.allow && is_usable(&acl.principal)));
            for denial in after.acls.values().filter(|acl| !acl.allow && revoked.contains(&&acl.principal)) {
                if grants.iter().any(|grant| may_override(denial, grant) && is_relevant([denial, grant])) {
                    inherited.insert(AclRule { principal: user.to_owned(), ..AclRule::clone(denial) });
                }
            }
        }
        let write = |acl: AclRule| SecurityEntryWrite {
            key: acl_path(&acl),
            text: serde_json::to_string(&SecurityEntry::Rule(acl)).ok().map(SecretText),
            expected: SecurityEntryPrecondition::Any,
        };
        inherited.into_iter().filter(|acl| !after.acls.contains_key(&acl_id(acl))).map(write).collect()
    }

    /// True if the ACLs of `principal` can apply to `user`, without counting the roles in an access token.
    pub(super) fn may_act_as(&self, security: &SecurityState, user: &str, principal: &str) -> bool {
        [user, WILDCARD].contains(&principal)
            || stored_roles(security, user).iter().any(|role| role == principal)
            || self.may_be_subject_of(user, principal)
    }

    /// True if `principal` is a certificate subject that is not known to belong to another user.
    pub(super) fn may_be_subject_of(&self, user: &str, principal: &str) -> bool {
        let owner = || self.deps().tls.as_ref().and_then(|tls| tls.user_for_subject(principal));
        principal.contains('=')
            && !principal.starts_with(ROLE_PREFIX)
            && owner().is_none_or(|owner| owner == user)
    }

    /// True if a user of the identity provider can log in with this name.
    pub(super) fn accepts_issuer_tokens(&self, security: &SecurityState, user: &str) -> bool {
        !self.deps().config.oidc.issuer.is_empty()
            && self.check_token_user_name(security, user).or(self.check_sso_user_name(security, user)).is_ok()
    }
}

pub(super) fn stored_roles<'a>(security: &'a SecurityState, user: &str) -> &'a [String] {
    security.roles.get(user).map_or(&[], |roles| roles.as_slice())
}

/// The roles that a change takes from `user`, if it is a revocation. A change that adds a role, or that removes only
/// roles without allow ACLs, is meant to grant access.
fn revoked_roles<'a>(before: &'a SecurityState, after: &SecurityState, user: &str) -> Vec<&'a String> {
    let (old, new) = (stored_roles(before, user), stored_roles(after, user));
    let lost = Vec::from_iter(old.iter().filter(|role| !new.contains(role)));
    let loses_grant = || before.acls.values().any(|acl| acl.allow && lost.contains(&&acl.principal));
    let only_loses_roles = !lost.is_empty() && new.iter().all(|role| old.contains(role));
    if only_loses_roles && (!after.users.contains_key(user) || loses_grant()) { lost } else { Vec::new() }
}

/// False only if `denial` can reject no request that `grant` allows.
fn may_override(denial: &AclRule, grant: &AclRule) -> bool {
    match (denial.kind, grant.kind) {
        (ResourceKind::Subject, ResourceKind::Topic | ResourceKind::Cluster) => true,
        (ResourceKind::Topic, ResourceKind::Cluster) => grant.permission == AclOperation::Create,
        _ => overlaps(denial, grant),
    }
}

/// True if `grant` allows an operation that `acl` names, on a resource that both match. Hosts are ignored.
pub(super) fn overlaps(acl: &AclRule, grant: &AclRule) -> bool {
    let covers = |a: &AclRule, b: &AclRule| {
        a.name == WILDCARD || a.name == b.name || a.prefix && b.name.starts_with(&a.name)
    };
    let shares_permission = match (acl.permission, grant.permission) {
        (AclOperation::All | AclOperation::Describe, _)
        | (_, AclOperation::All)
        | (AclOperation::Alter, AclOperation::AlterConfigs) => true,
        (AclOperation::Read, AclOperation::Write) => acl.kind == ResourceKind::Subject,
        (named, granted) => named == granted,
    };
    acl.kind == grant.kind && shares_permission && (covers(acl, grant) || covers(grant, acl))
}

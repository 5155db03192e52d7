//! The ACLs that define the `admin` role. They are stored like any other ACL, but cannot be removed.

use engine::security::{ADMIN_ROLE, AclOperation, AclRule, ROLE_PREFIX, ResourceKind, WILDCARD};
use wire::topic_name::INTERNAL_PREFIX;

/// The ACLs that grant the `admin` role every permission. Internal topics need their own ACL, because `*`
/// does not match them. Subjects need none, because the permission to alter the cluster covers them.
pub(crate) fn built_in_acls() -> impl Iterator<Item = AclRule> {
    let resources = ResourceKind::ALL
        .into_iter()
        .filter(|kind| *kind != ResourceKind::Subject)
        .map(|kind| (kind, WILDCARD));
    resources.chain([(ResourceKind::Topic, INTERNAL_PREFIX)]).map(|(kind, name)| AclRule {
        principal: format!("{ROLE_PREFIX}{ADMIN_ROLE}"),
        kind,
        name: name.to_owned(),
        prefix: name != WILDCARD,
        permission: AclOperation::All,
        allow: true,
        host: WILDCARD.to_owned(),
    })
}

/// True if `rule` is one of the ACLs that define the `admin` role.
#[must_use]
pub fn is_built_in_acl(rule: &AclRule) -> bool {
    rule.principal.strip_prefix(ROLE_PREFIX) == Some(ADMIN_ROLE)
        && built_in_acls().any(|built_in| built_in == *rule)
}

//! Validation of new ACLs. An ACL that can never match is rejected, because it would give a false sense of
//! protection.

use engine::security::{
    AclOperation, AclRule, ROLE_PREFIX, ResourceKind, WILDCARD, is_valid_role_name, is_valid_user_name,
};
use wire::api_error::ApiError;
use wire::topic_name::{self, INTERNAL_PREFIX};
use wire::topic_pattern::TopicPattern;

use crate::invalid;

/// Maximum length of a resource name, in bytes.
const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;

/// Maximum length of a user or role name, in bytes.
const USER_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;

/// Validates a stored user's name or role: it must be printable and must not contain ACL syntax.
pub(crate) fn validate_principal_name(name: &str) -> Result<(), ApiError> {
    reject_secret(name)?;
    let is_valid = (1..=USER_BYTES_MAX).contains(&name.len())
        && !name.chars().any(char::is_control)
        && name.trim() == name
        && name != WILDCARD
        && !name.contains(':')
        && !name.contains('/');
    if is_valid {
        return Ok(());
    }
    Err(invalid(
        "invalid user or role name",
        "use 1 to 249 bytes of printable text without ':' or '/', such as alice or shop.billing",
    ))
}

/// Fails if a name contains a token, which everyone who may list users or ACLs could then read.
fn reject_secret(name: &str) -> Result<(), ApiError> {
    if wire::redaction::redact(name) == name {
        return Ok(());
    }
    Err(invalid(
        "a name cannot contain a token or secret",
        "use the name of the token's user; to revoke a token, delete it",
    ))
}

/// Validates the principal of an ACL, which can be any user or role that a token or certificate names.
fn validate_acl_principal(principal: &str) -> Result<(), ApiError> {
    let (role, lowercase) = (principal.strip_prefix(ROLE_PREFIX), principal.to_ascii_lowercase());
    let name = role.unwrap_or(principal);
    let hint = match role {
        _ if name.trim() != name => "remove the spaces around the name",
        Some(role) if is_valid_role_name(role) => return Ok(()),
        Some(_) => {
            "use role: and 1 to 1,024 bytes of printable text, such as role:ops, or * alone for all users"
        }
        None if ["user:", "role:", "group:"].iter().any(|prefix| lowercase.starts_with(prefix)) => {
            "omit Kafka's principal type: use alice for User:alice, and role:ops for a role or group"
        }
        None if principal == WILDCARD || is_valid_user_name(principal) => return Ok(()),
        None => "use 1 to 249 bytes of printable text, such as alice or shop.billing",
    };
    Err(invalid("invalid user or role name", hint))
}

/// Validates a new ACL.
pub(crate) fn validate_acl(rule: &AclRule) -> Result<(), ApiError> {
    reject_secret(&rule.principal)?;
    reject_secret(&rule.name)?;
    validate_acl_principal(&rule.principal)?;
    validate_resource_name(rule.kind, &rule.name, rule.prefix)?;
    validate_permission(rule)?;
    rule.validate_host().map_err(|error| invalid(&error.to_string(), "use a value such as 10.1.0.0/16"))
}

/// Rejects uses of Kafka-specific permissions that would have a different meaning in this broker.
fn validate_permission(rule: &AclRule) -> Result<(), ApiError> {
    let (is_supported, message, hint) = match rule.permission {
        AclOperation::DescribeConfigs | AclOperation::AlterConfigs => (
            matches!(rule.kind, ResourceKind::Topic | ResourceKind::Group | ResourceKind::Cluster),
            "the describe-configs and alter-configs permissions can only be allowed, not denied, and only \
             on a topic, a group or the cluster",
            "use the describe or alter permission, which applies to the whole resource",
        ),
        AclOperation::IdempotentWrite => (
            rule.kind == ResourceKind::Cluster,
            "the idempotent-write permission can only be allowed on the cluster resource; the write \
             permission includes idempotent-write, so idempotent-write cannot be denied",
            "omit this ACL, or use the write permission",
        ),
        AclOperation::ClusterAction if rule.kind != ResourceKind::Cluster => {
            (false, "the cluster-action permission applies only to the cluster", "omit this ACL")
        }
        _ => return Ok(()),
    };
    if rule.allow && is_supported { Ok(()) } else { Err(invalid(message, hint)) }
}

/// Fails if no resource of this kind can have this name or, if `is_prefix` is set, a name with this prefix.
pub(crate) fn validate_resource_name(
    kind: ResourceKind,
    name: &str,
    is_prefix: bool,
) -> Result<(), ApiError> {
    if name == WILDCARD || kind == ResourceKind::Cluster {
        return Ok(());
    }
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(invalid(
            "invalid resource name: must be 1 to 249 bytes long",
            "use * to match all resources",
        ));
    }
    let is_topic = kind == ResourceKind::Topic;
    // A group name may legally look like a pattern, but this is rare, and a prefix ACL can still match such a
    // group.
    if TopicPattern::is_pattern(name) && (is_topic || !is_prefix && TopicPattern::parse(name).is_ok()) {
        return Err(pattern_not_supported(kind, name));
    }
    if !is_topic {
        return Ok(());
    }
    // Prepend a character before validating, because internal topics and prefixes such as "." are valid in
    // ACLs but not as topic names.
    let needs_padding = is_prefix || name.starts_with(INTERNAL_PREFIX);
    let candidate =
        if needs_padding { format!("x{}", name.trim_start_matches('_')) } else { name.to_owned() };
    topic_name::validate(candidate.get(..NAME_BYTES_MAX).unwrap_or(&candidate))
}

fn pattern_not_supported(kind: ResourceKind, name: &str) -> ApiError {
    let prefix: String = name.chars().take_while(|character| !"*>".contains(*character)).collect();
    let truncated: String = name.chars().take(60).collect();
    let hint = if prefix.is_empty() {
        format!("specify one {} or a name prefix, or use * alone to match all", kind.name())
    } else {
        format!("did you mean the prefix {prefix:?}?")
    };
    invalid(&format!("ACLs do not support patterns such as {truncated:?}"), &hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validation_error(principal: &str, kind: ResourceKind, name: &str, prefix: bool) -> Option<String> {
        let (principal, name, host) = (principal.into(), name.into(), WILDCARD.into());
        let rule =
            AclRule { principal, kind, name, prefix, permission: AclOperation::Read, allow: false, host };
        validate_acl(&rule).err().map(|error| format!("{error}: {}", error.hint))
    }

    #[test]
    fn acl_that_can_never_match_is_rejected() {
        use ResourceKind::{Cluster, Group, Subscription, Topic, TransactionalId};
        for (kind, name, prefix) in [
            (Topic, "shop.salaries", false),
            (Topic, "shop.", true),
            (Topic, ".", true),
            (Topic, "__audit", false),
            (Topic, "__", true),
            (Topic, "*", false),
            (Topic, &*"x".repeat(249), true),
            (Group, "größe 1", false),
            (Group, "odd*", false),
            (Group, "shop.*", true),
            (TransactionalId, "a/b:7", false),
            (Cluster, "*", false),
        ] {
            assert_eq!(validation_error("reader", kind, name, prefix), None, "{kind:?} {name} {prefix}");
        }
        for (kind, name, prefix) in [
            (Topic, "shop.>", false),
            (Topic, "shop.*", false),
            (Topic, "shop.*", true),
            (Topic, "shop*", false),
            (Topic, "shop salaries", false),
            (Topic, "..", false),
            (Topic, "größe", true),
            (Topic, "", true),
            (Group, "shop.>", false),
            (Subscription, "shop.*", false),
        ] {
            assert!(validation_error("reader", kind, name, prefix).is_some(), "{kind:?} {name} {prefix}");
        }
        let message = validation_error("reader", Topic, "shop.>", false).unwrap();
        assert!(message.contains("did you mean the prefix \"shop.\"?"), "{message}");
        assert!(validation_error("role:*", Topic, "t", false).is_some(), "* is not a valid role name");
        assert_eq!(validation_error("*", Topic, "t", false), None);
    }

    #[test]
    fn kafka_specific_permissions_are_accepted_only_where_supported() {
        let is_accepted = |permission, kind, allow| {
            let (principal, name, host) = ("reader".into(), WILDCARD.into(), WILDCARD.into());
            validate_acl(&AclRule { principal, kind, name, prefix: false, permission, allow, host }).is_ok()
        };
        for permission in AclOperation::KAFKA_SPECIFIC {
            let accepted = ResourceKind::ALL.into_iter().filter(|kind| is_accepted(permission, *kind, true));
            let supported: &[ResourceKind] = match permission {
                AclOperation::IdempotentWrite | AclOperation::ClusterAction => &[ResourceKind::Cluster],
                _ => &[ResourceKind::Cluster, ResourceKind::Topic, ResourceKind::Group],
            };
            assert_eq!(accepted.collect::<Vec<_>>(), supported, "{permission:?}");
            assert_eq!(
                supported.iter().any(|kind| is_accepted(permission, *kind, false)),
                permission == AclOperation::ClusterAction,
                "{permission:?}"
            );
        }
    }

    #[test]
    fn misspelled_principal_is_rejected() {
        for principal in ["user:alice", "USER:alice", "group:ops", "alice ", "role: ops"] {
            assert!(validate_acl_principal(principal).is_err(), "{principal:?}");
        }
    }
}

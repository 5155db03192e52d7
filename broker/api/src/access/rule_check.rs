//! Validation of new ACLs. An ACL that can never match is rejected, because it would give a false sense of
//! protection.

use engine::security::{ANY, ROLE, ResourceKind, Right, Rule};
use wire::api_error::ApiError;
use wire::topic_name::{self, INTERNAL_PREFIX};
use wire::topic_pattern::TopicPattern;

use crate::invalid;

/// Maximum length of a resource name, in bytes.
const NAME_BYTES_MAX: usize = 249;

/// Maximum length of a user or role name, in bytes.
const USER_BYTES_MAX: usize = 249;

/// Validates a user or role name: it must be printable and must not contain ACL syntax.
pub(crate) fn check_name(name: &str) -> Result<(), ApiError> {
    let is_fine = (1..=USER_BYTES_MAX).contains(&name.len())
        && !name.chars().any(char::is_control)
        && name.trim() == name
        && name != ANY
        && !name.contains(':')
        && !name.contains('/');
    if is_fine {
        return Ok(());
    }
    Err(invalid(
        "invalid user or role name",
        "use 1 to 249 bytes of printable text without ':' or '/', such as alice or shop.billing",
    ))
}

/// Validates a new ACL.
pub(crate) fn check_rule(rule: &Rule) -> Result<(), ApiError> {
    match rule.who.strip_prefix(ROLE) {
        Some(role) => check_name(role)?,
        None if rule.who == ANY => {}
        None => check_name(&rule.who)?,
    }
    check_thing((rule.kind, &rule.name), rule.prefix)?;
    check_right(rule)?;
    rule.check().map_err(|error| invalid(&error.to_string(), "use a value such as 10.1.0.0/16"))
}

/// Rejects uses of Kafka-specific permissions that would have a different meaning in this broker.
fn check_right(rule: &Rule) -> Result<(), ApiError> {
    let (is_supported, why, hint) = match rule.right {
        Right::DescribeConfigs | Right::AlterConfigs => (
            matches!(rule.kind, ResourceKind::Topic | ResourceKind::Group | ResourceKind::Cluster),
            "access to settings can be allowed on a topic, a group or the cluster, and cannot be denied separately",
            "use the describe or alter permission, which applies to the whole resource",
        ),
        Right::IdempotentWrite => (
            rule.kind == ResourceKind::Cluster,
            "idempotent-write can only be allowed on the cluster and cannot be denied, because the \
                 write permission includes it",
            "omit this ACL, or use the write permission",
        ),
        _ => return Ok(()),
    };
    if rule.allow && is_supported { Ok(()) } else { Err(invalid(why, hint)) }
}

/// Fails if no resource of this kind can have this name or, if `is_prefix` is set, a name with this prefix.
pub(crate) fn check_thing((kind, name): (ResourceKind, &str), is_prefix: bool) -> Result<(), ApiError> {
    if name == ANY || kind == ResourceKind::Cluster {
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
        return Err(no_pattern(kind, name));
    }
    if !is_topic {
        return Ok(());
    }
    // Prepend a character before validating, because internal topics and prefixes such as "." are valid in
    // ACLs but not as topic names.
    let begins = is_prefix || name.starts_with(INTERNAL_PREFIX);
    let whole = if begins { format!("x{}", name.trim_start_matches('_')) } else { name.to_owned() };
    topic_name::validate(whole.get(..NAME_BYTES_MAX).unwrap_or(&whole))
}

fn no_pattern(kind: ResourceKind, name: &str) -> ApiError {
    let begin: String = name.chars().take_while(|sign| !"*>".contains(*sign)).collect();
    let shown: String = name.chars().take(60).collect();
    let hint = if begin.is_empty() {
        format!("specify one {} or a name prefix, or use * alone to match all", kind.name())
    } else {
        format!("did you mean the prefix {begin:?}?")
    };
    invalid(&format!("ACLs do not support patterns such as {shown:?}"), &hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(who: &str, kind: ResourceKind, name: &str, prefix: bool) -> Option<String> {
        let (who, name, host) = (who.into(), name.into(), ANY.into());
        let rule = Rule { who, kind, name, prefix, right: Right::Read, allow: false, host };
        check_rule(&rule).err().map(|error| format!("{error}: {}", error.hint))
    }

    #[test]
    fn a_rule_that_can_match_nothing_is_refused() {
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
            assert_eq!(fault("reader", kind, name, prefix), None, "{kind:?} {name} {prefix}");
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
            assert!(fault("reader", kind, name, prefix).is_some(), "{kind:?} {name} {prefix}");
        }
        let told = fault("reader", Topic, "shop.>", false).unwrap();
        assert!(told.contains("did you mean the prefix \"shop.\"?"), "{told}");
        assert!(fault("role:*", Topic, "t", false).is_some(), "* is not a valid role name");
        assert_eq!(fault("*", Topic, "t", false), None);
    }

    #[test]
    fn a_right_that_only_kafka_has_never_becomes_a_larger_one() {
        let is_taken = |right, kind, allow| {
            let (who, name, host) = ("reader".into(), ANY.into(), ANY.into());
            check_rule(&Rule { who, kind, name, prefix: false, right, allow, host }).is_ok()
        };
        for right in Right::OF_KAFKA {
            let taken = ResourceKind::EVERY.into_iter().filter(|kind| is_taken(right, *kind, true));
            let supported: &[ResourceKind] = match right {
                Right::IdempotentWrite => &[ResourceKind::Cluster],
                _ => &[ResourceKind::Cluster, ResourceKind::Topic, ResourceKind::Group],
            };
            assert_eq!(taken.collect::<Vec<_>>(), supported, "{right:?}");
            assert!(
                !supported.iter().any(|kind| is_taken(right, *kind, false)),
                "{right:?} cannot be denied alone"
            );
        }
    }
}

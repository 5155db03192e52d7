//! Conversion between Kafka ACLs and Altair ACLs. An ACL that would have a different meaning in Altair is
//! rejected, so every accepted ACL round-trips unchanged.

use api::{AclOperation, AclRule, ROLE_PREFIX, ResourceKind, WILDCARD, is_valid_user_name};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::error_code_mapping::CodeAndMessage;

messages! {
    struct KafkaAcl {
        resource_type: i8 = ..;
        resource_name: String = ..;
        pattern_type: i8 = 1.. => LITERAL;
        principal: String = ..;
        host: String = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }

    struct KafkaAclFilter {
        resource_type: i8 = ..;
        resource_name: Option<String> = ..;
        pattern_type: i8 = 1.. => LITERAL;
        principal: Option<String> = ..;
        host: Option<String> = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }
}

/// Filter value that matches anything.
const ANY: i8 = 1;
/// Filter pattern type that matches every ACL whose literal, prefixed or wildcard pattern covers the resource
/// name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
/// The highest codes that Kafka defines for resource types, pattern types, operations and permission types,
/// in that order.
const MAX_CODES: [i8; 4] = [7, PREFIXED, 15, ALLOW];

const RESOURCE_TYPES: [(i8, ResourceKind); 4] = [
    (2, ResourceKind::Topic),
    (3, ResourceKind::Group),
    (4, ResourceKind::Cluster),
    (5, ResourceKind::TransactionalId),
];
const OPERATIONS: [(i8, AclOperation); 11] = [
    (2, AclOperation::All),
    (3, AclOperation::Read),
    (4, AclOperation::Write),
    (5, AclOperation::Create),
    (6, AclOperation::Delete),
    (7, AclOperation::Alter),
    (8, AclOperation::Describe),
    (9, AclOperation::ClusterAction),
    (10, AclOperation::DescribeConfigs),
    (11, AclOperation::AlterConfigs),
    (12, AclOperation::IdempotentWrite),
];
/// Kafka's name for the cluster resource.
const CLUSTER_RESOURCE_NAME: &str = "kafka-cluster";
const USER_PREFIX: &str = "User:";
/// Kafka has no roles, but it allows principal types other than `User`, so a role is exposed as its own
/// principal type.
const KAFKA_ROLE_PREFIX: &str = "Role:";

fn invalid_request(message: impl Into<String>, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}

fn from_code<T: Copy>(table: &[(i8, T)], code: i8) -> Option<T> {
    table.iter().find(|(entry, _)| *entry == code).map(|(_, value)| *value)
}

fn to_code<T: PartialEq>(table: &[(i8, T)], value: &T) -> Option<i8> {
    table.iter().find(|(_, entry)| entry == value).map(|(code, _)| *code)
}

impl KafkaAcl {
    /// Converts an Altair ACL to a Kafka ACL. Returns `None` if Kafka has no equivalent of its resource type
    /// or operation, and for the built-in ACLs of the `admin` role, because Kafka's super users have none.
    pub(crate) fn from_rule(rule: &AclRule) -> Option<Self> {
        if api::is_built_in_acl(rule) {
            return None;
        }
        let is_cluster = rule.kind == ResourceKind::Cluster;
        let is_prefix = rule.prefix && rule.name != WILDCARD && !is_cluster;
        Some(Self {
            resource_type: to_code(&RESOURCE_TYPES, &rule.kind)?,
            resource_name: if is_cluster { CLUSTER_RESOURCE_NAME.to_owned() } else { rule.name.clone() },
            pattern_type: if is_prefix { PREFIXED } else { LITERAL },
            principal: match rule.principal.strip_prefix(ROLE_PREFIX) {
                Some(role) => format!("{KAFKA_ROLE_PREFIX}{role}"),
                None => format!("{USER_PREFIX}{}", rule.principal),
            },
            host: rule.host.clone(),
            operation: to_code(&OPERATIONS, &rule.permission)?,
            permission_type: if rule.allow { ALLOW } else { DENY },
        })
    }

    /// Converts this Kafka ACL to the equivalent Altair ACL.
    ///
    /// # Errors
    /// `InvalidRequest` if there is no equivalent.
    pub(crate) fn into_rule(self) -> Result<AclRule, ApiError> {
        let Self { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } =
            self;
        let kind = from_code(&RESOURCE_TYPES, resource_type).ok_or_else(|| {
            let message = format!("ACLs are not supported for resource type {resource_type}");
            invalid_request(message, "use TOPIC (2), GROUP (3), CLUSTER (4) or TRANSACTIONAL_ID (5)")
        })?;
        let right = from_code(&OPERATIONS, operation).ok_or_else(|| {
            let message = format!("ACL operation {operation} is not supported");
            invalid_request(message, "omit this operation")
        })?;
        let allow = match permission_type {
            ALLOW => true,
            DENY => false,
            other => {
                return Err(invalid_request(format!("invalid permission type {other}"), "use ALLOW or DENY"));
            }
        };
        let prefix = match pattern_type {
            LITERAL => false,
            PREFIXED if resource_name != WILDCARD && kind != ResourceKind::Cluster => true,
            PREFIXED => {
                return Err(invalid_request(
                    "pattern type PREFIXED is not valid for * or for the cluster",
                    "use pattern type LITERAL",
                ));
            }
            other => {
                return Err(invalid_request(
                    format!("pattern type {other} is not valid in an ACL"),
                    "use LITERAL or PREFIXED",
                ));
            }
        };
        let name = match kind {
            ResourceKind::Cluster if resource_name == CLUSTER_RESOURCE_NAME => WILDCARD.to_owned(),
            ResourceKind::Cluster => {
                return Err(invalid_request("invalid name for the cluster resource", "use kafka-cluster"));
            }
            _ => resource_name,
        };
        let user =
            principal.strip_prefix(USER_PREFIX).filter(|name| *name == WILDCARD || is_valid_user_name(name));
        let role = || principal.strip_prefix(KAFKA_ROLE_PREFIX).map(|role| format!("{ROLE_PREFIX}{role}"));
        let who = user.map(str::to_owned).or_else(role).ok_or_else(|| {
            invalid_request(
                "the principal must be a user or a role",
                "a principal such as User:anna, User:* or Role:readers",
            )
        })?;
        Ok(AclRule { principal: who, kind, name, prefix, permission: right, allow, host })
    }
}

impl KafkaAclFilter {
    /// Rejects a filter with an unknown code, because it could match too many or too few ACLs.
    ///
    /// # Errors
    /// `InvalidRequest` if a code is out of range.
    pub(crate) fn validate(&self) -> Result<(), ApiError> {
        let codes = [self.resource_type, self.pattern_type, self.operation, self.permission_type];
        if codes.iter().zip(MAX_CODES).all(|(code, max)| (ANY..=max).contains(code)) {
            return Ok(());
        }
        Err(invalid_request(
            "the ACL filter contains an unknown type or operation",
            "use ANY (1) to match every value",
        ))
    }

    pub(crate) fn matches(&self, acl: &KafkaAcl) -> bool {
        let code_matches = |expected: i8, actual: i8| expected == ANY || expected == actual;
        let text_matches = |expected: &Option<String>, actual: &str| {
            expected.as_ref().is_none_or(|expected| expected == actual)
        };
        let name_matches = match (&self.resource_name, self.pattern_type) {
            (Some(name), MATCH) if acl.pattern_type == PREFIXED => name.starts_with(&acl.resource_name),
            (Some(name), MATCH) => [name, WILDCARD].contains(&acl.resource_name.as_str()),
            (name, MATCH) => name.is_none(),
            (name, pattern) => {
                code_matches(pattern, acl.pattern_type) && text_matches(name, &acl.resource_name)
            }
        };
        name_matches
            && code_matches(self.resource_type, acl.resource_type)
            && text_matches(&self.principal, &acl.principal)
            && text_matches(&self.host, &acl.host)
            && code_matches(self.operation, acl.operation)
            && code_matches(self.permission_type, acl.permission_type)
    }
}

/// The error for ACL requests when security is disabled. A Kafka broker without an authorizer returns the
/// same code.
pub(crate) fn security_disabled_error() -> CodeAndMessage {
    const SECURITY_DISABLED: i16 = 54;
    (
        SECURITY_DISABLED,
        Some("ACLs require authentication, which is disabled: set security.enabled".to_owned()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(resource: (i8, &str, i8), principal: &str, operation: i8, permission_type: i8) -> KafkaAcl {
        let (resource_type, name, pattern_type) = resource;
        let (resource_name, principal, host) = (name.to_owned(), principal.to_owned(), "*".to_owned());
        KafkaAcl { resource_type, resource_name, pattern_type, principal, host, operation, permission_type }
    }

    #[test]
    fn acl_round_trips_or_is_rejected() {
        for resource in 0..=8 {
            for (name, pattern) in
                [("shop.", 3), ("shop.", 4), ("*", 3), ("*", 4), (CLUSTER_RESOURCE_NAME, 3), ("", 1)]
            {
                for principal in ["User:anna", "User:*", "Role:readers", "User:role:admin", "anna", ""] {
                    for (operation, permission) in
                        (-1..=16).flat_map(|operation| (0..=4).map(move |permission| (operation, permission)))
                    {
                        let original = acl((resource, name, pattern), principal, operation, permission);
                        if let Ok(rule) = original.clone().into_rule() {
                            assert_eq!(KafkaAcl::from_rule(&rule), Some(original));
                        }
                    }
                }
            }
        }
        let rule = acl((2, "shop.", 4), "User:anna", 3, 3).into_rule().unwrap();
        assert_eq!(rule.to_string(), "allow anna to read topic shop.…");
        let rule = acl((4, CLUSTER_RESOURCE_NAME, 3), "Role:ops", 7, 2).into_rule().unwrap();
        assert_eq!(rule.to_string(), "deny role:ops to alter cluster");
    }

    #[test]
    fn acls_without_an_exact_equivalent_are_rejected() {
        let rejected = [
            (acl((2, "*", 4), "User:anna", 3, 3), "prefixed wildcard"),
            (acl((2, "shop", 1), "User:anna", 3, 3), "pattern type ANY"),
            (acl((2, "shop", 2), "User:anna", 3, 3), "pattern type MATCH"),
            (acl((2, "shop", 3), "User:role:admin", 3, 3), "role disguised as a user"),
            (acl((2, "shop", 3), "User:", 3, 3), "empty user name"),
            (acl((2, "shop", 3), "User:anna", 1, 3), "operation ANY"),
            (acl((2, "shop", 3), "User:anna", 3, 1), "permission type ANY"),
            (acl((4, "*", 3), "User:anna", 7, 3), "wrong cluster resource name"),
            (acl((6, "token", 3), "User:anna", 8, 3), "delegation token resource"),
        ];
        for (acl, case) in rejected {
            assert!(acl.into_rule().is_err(), "{case}");
        }
    }

    #[test]
    fn filter_matches_the_same_acls_as_kafka() {
        let acls = [
            acl((2, "shop.orders", 3), "User:anna", 3, 3),
            acl((2, "shop.", 4), "User:anna", 3, 2),
            acl((2, "*", 3), "User:bert", 8, 3),
            acl((3, "shop.orders", 3), "User:anna", 3, 3),
        ];
        let match_all = KafkaAclFilter {
            resource_type: ANY,
            pattern_type: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let matching = |filter: &KafkaAclFilter| -> Vec<usize> {
            assert_eq!(filter.validate(), Ok(()));
            (0..acls.len()).filter(|index| filter.matches(&acls[*index])).collect()
        };
        let name = Some("shop.orders".to_owned());
        assert_eq!(matching(&match_all), [0, 1, 2, 3]);
        assert_eq!(matching(&KafkaAclFilter { resource_name: name.clone(), ..match_all.clone() }), [0, 3]);
        assert_eq!(
            matching(&KafkaAclFilter {
                resource_name: name,
                pattern_type: MATCH,
                resource_type: 2,
                ..match_all.clone()
            }),
            [0, 1, 2]
        );
        assert_eq!(matching(&KafkaAclFilter { pattern_type: MATCH, ..match_all.clone() }), [0, 1, 2, 3]);
        assert_eq!(matching(&KafkaAclFilter { pattern_type: PREFIXED, ..match_all.clone() }), [1]);
        assert_eq!(
            matching(&KafkaAclFilter { principal: Some("User:bert".to_owned()), ..match_all.clone() }),
            [2]
        );
        assert_eq!(
            matching(&KafkaAclFilter { operation: 3, permission_type: ALLOW, ..match_all.clone() }),
            [0, 3]
        );
        for filter in [KafkaAclFilter::default(), KafkaAclFilter { operation: 99, ..match_all.clone() }] {
            assert!(filter.validate().is_err());
        }
    }
}

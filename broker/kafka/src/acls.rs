//! Conversion between Kafka ACLs and Altair ACLs. An ACL that would have a different meaning in Altair is
//! rejected, so every accepted ACL round-trips unchanged.

use api::{ANY as ALL_NAMES, ROLE, ResourceKind, Right, Rule, is_user};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::error::Told;

messages! {
    struct Acl {
        resource_type: i8 = ..;
        resource_name: String = ..;
        pattern_type: i8 = 1.. => LITERAL;
        principal: String = ..;
        host: String = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }

    struct Filter {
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
const NEWEST: [i8; 4] = [7, PREFIXED, 15, ALLOW];

const KINDS: [(i8, ResourceKind); 4] = [
    (2, ResourceKind::Topic),
    (3, ResourceKind::Group),
    (4, ResourceKind::Cluster),
    (5, ResourceKind::TransactionalId),
];
const RIGHTS: [(i8, Right); 10] = [
    (2, Right::All),
    (3, Right::Read),
    (4, Right::Write),
    (5, Right::Create),
    (6, Right::Delete),
    (7, Right::Alter),
    (8, Right::Describe),
    (10, Right::DescribeConfigs),
    (11, Right::AlterConfigs),
    (12, Right::IdempotentWrite),
];
/// Kafka's name for the cluster resource.
const CLUSTER: &str = "kafka-cluster";
const USER: &str = "User:";
/// Kafka has no roles, but it allows principal types other than `User`, so a role is exposed as its own
/// principal type.
const A_ROLE: &str = "Role:";

fn invalid(message: impl Into<String>, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}

fn meant<T: Copy>(table: &[(i8, T)], number: i8) -> Option<T> {
    table.iter().find(|(known, _)| *known == number).map(|(_, value)| *value)
}

fn number<T: PartialEq>(table: &[(i8, T)], value: &T) -> Option<i8> {
    table.iter().find(|(_, known)| known == value).map(|(number, _)| *number)
}

impl Acl {
    /// Converts an Altair ACL to a Kafka ACL. Returns `None` if Kafka has no equivalent of its resource type
    /// or operation.
    pub(crate) fn of(rule: &Rule) -> Option<Self> {
        let is_cluster = rule.kind == ResourceKind::Cluster;
        let is_prefix = rule.prefix && rule.name != ALL_NAMES && !is_cluster;
        Some(Self {
            resource_type: number(&KINDS, &rule.kind)?,
            resource_name: if is_cluster { CLUSTER.to_owned() } else { rule.name.clone() },
            pattern_type: if is_prefix { PREFIXED } else { LITERAL },
            principal: match rule.who.strip_prefix(ROLE) {
                Some(role) => format!("{A_ROLE}{role}"),
                None => format!("{USER}{}", rule.who),
            },
            host: rule.host.clone(),
            operation: number(&RIGHTS, &rule.right)?,
            permission_type: if rule.allow { ALLOW } else { DENY },
        })
    }

    /// Converts this Kafka ACL to the equivalent Altair ACL.
    ///
    /// # Errors
    /// `InvalidRequest` if there is no equivalent.
    pub(crate) fn rule(self) -> Result<Rule, ApiError> {
        let Self { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } =
            self;
        let kind = meant(&KINDS, resource_type).ok_or_else(|| {
            let message = format!("ACLs are not supported for resource type {resource_type}");
            invalid(message, "use TOPIC (2), GROUP (3), CLUSTER (4) or TRANSACTIONAL_ID (5)")
        })?;
        let right = meant(&RIGHTS, operation).ok_or_else(|| {
            let message = format!("ACL operation {operation} is not supported");
            invalid(
                message,
                "omit this operation; inter-broker operations are authorized by broker certificates",
            )
        })?;
        if (kind, right) == (ResourceKind::Cluster, Right::Create) {
            let message = "the CREATE permission applies to topics, not to the cluster";
            return Err(invalid(message, "use CREATE on topic *, which is equivalent"));
        }
        let allow = match permission_type {
            ALLOW => true,
            DENY => false,
            other => return Err(invalid(format!("invalid permission type {other}"), "use ALLOW or DENY")),
        };
        let prefix = match pattern_type {
            LITERAL => false,
            PREFIXED if resource_name != ALL_NAMES && kind != ResourceKind::Cluster => true,
            PREFIXED => {
                return Err(invalid(
                    "pattern type PREFIXED is not valid for * or for the cluster",
                    "use pattern type LITERAL",
                ));
            }
            other => {
                return Err(invalid(
                    format!("pattern type {other} is not valid in an ACL"),
                    "use LITERAL or PREFIXED",
                ));
            }
        };
        let name = match kind {
            ResourceKind::Cluster if resource_name == CLUSTER => ALL_NAMES.to_owned(),
            ResourceKind::Cluster => {
                return Err(invalid("invalid name for the cluster resource", "use kafka-cluster"));
            }
            _ => resource_name,
        };
        let user = principal.strip_prefix(USER).filter(|name| *name == ALL_NAMES || is_user(name));
        let role = || principal.strip_prefix(A_ROLE).map(|role| format!("{ROLE}{role}"));
        let who = user.map(str::to_owned).or_else(role).ok_or_else(|| {
            invalid(
                "the principal must be a user or a role",
                "a principal such as User:anna, User:* or Role:readers",
            )
        })?;
        Ok(Rule { who, kind, name, prefix, right, allow, host })
    }
}

impl Filter {
    /// Rejects a filter with an unknown code, because it could match too many or too few ACLs.
    ///
    /// # Errors
    /// `InvalidRequest` if a code is out of range.
    pub(crate) fn check(&self) -> Result<(), ApiError> {
        let said = [self.resource_type, self.pattern_type, self.operation, self.permission_type];
        if said.iter().zip(NEWEST).all(|(number, newest)| (ANY..=newest).contains(number)) {
            return Ok(());
        }
        Err(invalid(
            "the ACL filter contains an unknown type or operation",
            "use ANY (1) to match every value",
        ))
    }

    pub(crate) fn finds(&self, acl: &Acl) -> bool {
        let is = |wanted: i8, found: i8| wanted == ANY || wanted == found;
        let is_text =
            |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|wanted| wanted == found);
        let speaks_of_name = match (&self.resource_name, self.pattern_type) {
            (Some(name), MATCH) if acl.pattern_type == PREFIXED => name.starts_with(&acl.resource_name),
            (Some(name), MATCH) => [name, ALL_NAMES].contains(&acl.resource_name.as_str()),
            (name, MATCH) => name.is_none(),
            (name, pattern) => is(pattern, acl.pattern_type) && is_text(name, &acl.resource_name),
        };
        speaks_of_name
            && is(self.resource_type, acl.resource_type)
            && is_text(&self.principal, &acl.principal)
            && is_text(&self.host, &acl.host)
            && is(self.operation, acl.operation)
            && is(self.permission_type, acl.permission_type)
    }
}

/// The error for ACL requests when security is disabled. A Kafka broker without an authorizer returns the
/// same code.
pub(crate) fn disabled() -> Told {
    const SECURITY_DISABLED: i16 = 54;
    (
        SECURITY_DISABLED,
        Some("ACLs require authentication, which is disabled: set security.enabled".to_owned()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(resource: (i8, &str, i8), principal: &str, (operation, permission_type): (i8, i8)) -> Acl {
        let (resource_type, name, pattern_type) = resource;
        let (resource_name, principal, host) = (name.to_owned(), principal.to_owned(), "*".to_owned());
        Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission_type }
    }

    #[test]
    fn an_acl_comes_back_as_it_was_made_or_is_refused() {
        for resource in 0..=8 {
            for (name, pattern) in [("shop.", 3), ("shop.", 4), ("*", 3), ("*", 4), (CLUSTER, 3), ("", 1)] {
                for principal in ["User:anna", "User:*", "Role:readers", "User:role:admin", "anna", ""] {
                    for (operation, permission) in
                        (-1..=16).flat_map(|one| (0..=4).map(move |two| (one, two)))
                    {
                        let made = acl((resource, name, pattern), principal, (operation, permission));
                        if let Ok(rule) = made.clone().rule() {
                            assert_eq!(Acl::of(&rule), Some(made));
                        }
                    }
                }
            }
        }
        let rule = acl((2, "shop.", 4), "User:anna", (3, 3)).rule().unwrap();
        assert_eq!(rule.to_string(), "allow anna to read topic shop.…");
        let rule = acl((4, CLUSTER, 3), "Role:ops", (7, 2)).rule().unwrap();
        assert_eq!(rule.to_string(), "deny role:ops to alter cluster");
    }

    #[test]
    fn nothing_means_more_here_than_its_words_say() {
        let refused = [
            (acl((2, "*", 4), "User:anna", (3, 3)), "prefixed wildcard"),
            (acl((2, "shop", 1), "User:anna", (3, 3)), "pattern type ANY"),
            (acl((2, "shop", 2), "User:anna", (3, 3)), "pattern type MATCH"),
            (acl((2, "shop", 3), "User:role:admin", (3, 3)), "role disguised as a user"),
            (acl((2, "shop", 3), "User:", (3, 3)), "empty user name"),
            (acl((2, "shop", 3), "User:anna", (1, 3)), "operation ANY"),
            (acl((2, "shop", 3), "User:anna", (3, 1)), "permission type ANY"),
            (acl((4, "*", 3), "User:anna", (7, 3)), "wrong cluster resource name"),
            (acl((4, CLUSTER, 3), "User:anna", (9, 3)), "inter-broker operation CLUSTER_ACTION"),
            (acl((4, CLUSTER, 3), "User:anna", (5, 3)), "CREATE on the cluster"),
            (acl((6, "token", 3), "User:anna", (8, 3)), "delegation token resource"),
        ];
        for (acl, what) in refused {
            assert!(acl.rule().is_err(), "{what}");
        }
    }

    #[test]
    fn a_filter_finds_what_kafkas_would() {
        let all = [
            acl((2, "shop.orders", 3), "User:anna", (3, 3)),
            acl((2, "shop.", 4), "User:anna", (3, 2)),
            acl((2, "*", 3), "User:bert", (8, 3)),
            acl((3, "shop.orders", 3), "User:anna", (3, 3)),
        ];
        let every = Filter {
            resource_type: ANY,
            pattern_type: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let found = |filter: &Filter| -> Vec<usize> {
            assert_eq!(filter.check(), Ok(()));
            (0..all.len()).filter(|at| filter.finds(&all[*at])).collect()
        };
        let name = Some("shop.orders".to_owned());
        assert_eq!(found(&every), [0, 1, 2, 3]);
        assert_eq!(found(&Filter { resource_name: name.clone(), ..every.clone() }), [0, 3]);
        assert_eq!(
            found(&Filter { resource_name: name, pattern_type: MATCH, resource_type: 2, ..every.clone() }),
            [0, 1, 2]
        );
        assert_eq!(found(&Filter { pattern_type: MATCH, ..every.clone() }), [0, 1, 2, 3]);
        assert_eq!(found(&Filter { pattern_type: PREFIXED, ..every.clone() }), [1]);
        assert_eq!(found(&Filter { principal: Some("User:bert".to_owned()), ..every.clone() }), [2]);
        assert_eq!(found(&Filter { operation: 3, permission_type: ALLOW, ..every.clone() }), [0, 3]);
        for filter in [Filter::default(), Filter { operation: 99, ..every.clone() }] {
            assert!(filter.check().is_err());
        }
    }
}

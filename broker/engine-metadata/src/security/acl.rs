//! Access control lists (ACLs), modeled on Kafka's, and their evaluation.
//!
//! Access is denied unless an ACL allows it, and a deny ACL overrides all allow ACLs. This module performs no
//! I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wire::topic_name;

use crate::chunked_map::ChunkedMap;

/// The wildcard that matches any principal, resource or host.
pub const WILDCARD: &str = "*";
/// The prefix that distinguishes roles from users in a principal name.
pub const ROLE_PREFIX: &str = "role:";
/// The role that has all permissions.
pub const ADMIN_ROLE: &str = "admin";
/// The role of a credential whose real roles cannot be determined. The deny ACLs of all roles apply to it, and no
/// ACL can name it directly.
pub const UNKNOWN_ROLES: &str = "\0unknown roles";
/// The resource name of the cluster in ACL checks.
pub const CLUSTER_RESOURCE: &str = "cluster";
/// Maximum length of a user name, in bytes.
const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;
/// Maximum length of a role name, in bytes. A directory can name a group by its whole path.
const ROLE_BYTES_MAX: usize = 1_024;

/// True if a name from an external source, such as a certificate or token, is a valid user name and not a
/// role or the wildcard.
#[must_use]
pub fn is_valid_user_name(name: &str) -> bool {
    let is_well_formed = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    is_well_formed && name != WILDCARD && !name.starts_with(ROLE_PREFIX)
}

/// True if an ACL can name this role of an identity provider. `name` has no `role:` prefix.
#[must_use]
pub fn is_valid_role_name(name: &str) -> bool {
    (1..=ROLE_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control) && name != WILDCARD
}

/// Returns the principals whose ACLs apply to a certificate: its subject, and the normalized form of that subject.
#[must_use]
pub fn subject_principals(subject: &str) -> Vec<String> {
    std::iter::once(subject.to_owned()).chain(normalize_subject(subject)).collect()
}

/// Removes the differences between the ways in which tools print a distinguished name: case, spaces and order. Only
/// deny ACLs use this form, because a misspelled one would fail silently. No ACL can name it directly.
fn normalize_subject(name: &str) -> Option<String> {
    let lowercase = name.contains('=').then(|| name.to_lowercase())?;
    let trim = |attribute: &str| Vec::from_iter(attribute.split('=').map(str::trim)).join("=");
    let mut attributes = Vec::from_iter(lowercase.split(',').map(trim));
    attributes.sort_unstable();
    Some(format!("\0{}", attributes.join(",")))
}

/// The principals to which a deny ACL applies besides the one that it names.
fn deny_aliases(rule: &AclRule) -> Vec<String> {
    if rule.allow {
        return Vec::new();
    }
    let unknown_roles = rule.principal.starts_with(ROLE_PREFIX).then(|| UNKNOWN_ROLES.to_owned());
    normalize_subject(&rule.principal).into_iter().chain(unknown_roles).collect()
}

/// The operation that an ACL allows or denies on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclOperation {
    /// All operations.
    All,
    /// Read records or offsets, or join a group.
    Read,
    /// Write records.
    Write,
    /// Create the resource.
    Create,
    /// Delete the resource.
    Delete,
    /// Modify the resource.
    Alter,
    /// See that the resource exists, and view its status.
    Describe,
    /// Kafka's `DESCRIBE_CONFIGS`. Allows describing a topic, and viewing broker settings.
    DescribeConfigs,
    /// Kafka's `ALTER_CONFIGS`. Allows altering a topic, and viewing broker settings.
    AlterConfigs,
    /// Kafka's `IDEMPOTENT_WRITE`. Grants nothing, because `Write` already allows idempotent writes.
    IdempotentWrite,
    /// Kafka's `CLUSTER_ACTION`. Grants nothing, because brokers authenticate each other with certificates.
    ClusterAction,
}

/// The type of resource that a request accesses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceKind {
    /// The brokers and all cluster-wide state.
    Cluster,
    /// Topics by name, their partitions and records.
    Topic,
    /// Consumer groups and queues by name.
    Group,
    /// Webhook subscriptions, by queue name. They are a separate resource because they make the brokers send
    /// outbound requests.
    Subscription,
    /// Transactions, by the producer's transactional ID.
    TransactionalId,
    /// Subjects of the schema registry, by name.
    Subject,
}

impl AclOperation {
    /// The native permissions, including `All`.
    pub const NATIVE: [Self; 7] =
        [Self::All, Self::Read, Self::Write, Self::Create, Self::Delete, Self::Alter, Self::Describe];
    /// The Kafka-specific permissions. They are stored as they are, so that Kafka's tools list their ACLs as
    /// they created them.
    pub const KAFKA_SPECIFIC: [Self; 4] =
        [Self::DescribeConfigs, Self::AlterConfigs, Self::IdempotentWrite, Self::ClusterAction];

    /// The name shown to users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Read => "read",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Alter => "alter",
            Self::Describe => "describe",
            Self::DescribeConfigs => "describe-configs",
            Self::AlterConfigs => "alter-configs",
            Self::IdempotentWrite => "idempotent-write",
            Self::ClusterAction => "cluster-action",
        }
    }

    /// True if this permission on a resource of this kind includes `other`. The settings permissions extend to the whole resource only
    /// for topics: on the cluster that would include users and ACLs.
    fn implies(self, other: Self, kind: ResourceKind) -> bool {
        let is_topic = kind == ResourceKind::Topic;
        match (self, other) {
            (Self::Read | Self::Write | Self::Delete | Self::Alter, Self::Describe)
            | (Self::Alter | Self::AlterConfigs, Self::DescribeConfigs) => true,
            (Self::DescribeConfigs | Self::AlterConfigs, Self::Describe)
            | (Self::AlterConfigs, Self::Alter) => is_topic,
            (Self::Alter, Self::AlterConfigs) => kind == ResourceKind::Group,
            // A serializer looks up the schemas that it writes with.
            (Self::Write, Self::Read) => kind == ResourceKind::Subject,
            _ => false,
        }
    }
}

impl ResourceKind {
    /// All resource kinds.
    pub const ALL: [Self; 6] =
        [Self::Cluster, Self::Topic, Self::Group, Self::Subscription, Self::TransactionalId, Self::Subject];

    /// The name shown to users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Subscription => "subscription",
            Self::TransactionalId => "transactional-id",
            Self::Subject => "subject",
        }
    }
}

/// One ACL entry. The field order defines the order in which ACLs are listed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AclRule {
    /// A user name, `role:NAME`, or `*`.
    #[serde(rename = "who")]
    pub principal: String,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name, a name prefix, or `*`.
    pub name: String,
    /// True if `name` is a prefix.
    #[serde(default)]
    pub prefix: bool,
    /// The operation that is allowed or denied.
    #[serde(rename = "right")]
    pub permission: AclOperation,
    /// True to allow, false to deny.
    pub allow: bool,
    /// The client hosts that the ACL applies to: an IP address, a network such as `10.1.0.0/16`, or `*`.
    pub host: String,
}

impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, kind, name, prefix, permission, allow, host } = self;
        let verb = if *allow { "allow" } else { "deny" };
        write!(f, "{verb} {principal} to {} {}", permission.name(), kind.name())?;
        if *kind != ResourceKind::Cluster {
            write!(f, " {name}{}", if *prefix { "…" } else { "" })?;
        }
        if host == WILDCARD { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// The set of IP addresses that an ACL or a setting applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPattern {
    /// Any address.
    Any,
    /// A network address and its prefix length in bits. IPv4 addresses are mapped into IPv6.
    Network(u128, u32),
}

/// The text is not an IP address, a network or `*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid host: must be an IP address, a network such as 10.1.0.0/16, or *")]
pub struct InvalidHostPattern;

fn to_ipv6_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

impl HostPattern {
    /// Parses an IP address, a network such as `10.1.0.0/16`, or `*`.
    ///
    /// # Errors
    /// [`InvalidHostPattern`] if the text is none of these.
    pub fn parse(text: &str) -> Result<Self, InvalidHostPattern> {
        if text == WILDCARD {
            return Ok(Self::Any);
        }
        let (address, length) =
            text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let address: IpAddr = address.parse().map_err(|_| InvalidHostPattern)?;
        let max_length: u32 = if address.is_ipv4() { 32 } else { 128 };
        let length =
            length.map_or(Ok(max_length), |length| length.parse().map_err(|_| InvalidHostPattern))?;
        let length = (length <= max_length).then_some(128 - max_length + length).ok_or(InvalidHostPattern)?;
        Ok(Self::Network(to_ipv6_bits(address), length))
    }

    /// True if the address matches. An unknown address matches only `Any`.
    #[must_use]
    pub fn matches(self, host: Option<IpAddr>) -> bool {
        match (self, host) {
            (Self::Any, _) => true,
            (Self::Network(..), None) => false,
            (Self::Network(network, length), Some(host)) => {
                let differing_bits = network ^ to_ipv6_bits(host);
                length == 0 || differing_bits.leading_zeros() >= length
            }
        }
    }
}

impl AclRule {
    /// Validates the `host` field.
    ///
    /// # Errors
    /// [`InvalidHostPattern`] if it cannot be parsed.
    pub fn validate_host(&self) -> Result<(), InvalidHostPattern> {
        HostPattern::parse(&self.host).map(drop)
    }
}

/// A request to authorize: the principal, the operation and the resource.
#[derive(Debug, Clone, Copy)]
pub struct AuthorizationRequest<'a> {
    /// The user name, or empty if the client is not authenticated.
    pub principal: &'a str,
    /// The user's roles, prefixed with `role:`.
    pub roles: &'a [String],
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// The requested operation.
    pub permission: AclOperation,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name.
    pub name: &'a str,
}

/// The result of evaluating the ACLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizationDecision {
    /// Whether the operation is allowed.
    pub allowed: bool,
    /// The ACL that determined the result. `None` if no ACL matches, in which case access is denied.
    pub rule: Option<Arc<AclRule>>,
}

/// The ACLs for one name are sorted, so that every broker reports the same one for a decision.
type AclsByName = ChunkedMap<String, Vec<(HostPattern, Arc<AclRule>)>>;

/// The ACLs of one principal (a user, a role or `*`) for one resource kind.
#[derive(Debug, Clone, Default)]
struct PrincipalAcls {
    literal: AclsByName,
    prefixes: AclsByName,
    /// The distinct lengths of the keys in `prefixes`, each with its number of ACLs.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// All ACLs, indexed by principal and resource so that authorization only examines the relevant ones.
#[derive(Debug, Clone, Default)]
pub struct AclIndex {
    by_principal: ChunkedMap<String, Arc<BTreeMap<ResourceKind, PrincipalAcls>>>,
}

impl FromIterator<AclRule> for AclIndex {
    fn from_iter<I: IntoIterator<Item = AclRule>>(rules: I) -> Self {
        let mut index = Self::default();
        rules.into_iter().for_each(|rule| index.add(Arc::new(rule)));
        index
    }
}

impl PrincipalAcls {
    /// The ACLs whose resource pattern matches `name`.
    fn matching<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a (HostPattern, Arc<AclRule>)> {
        let literal = [name, WILDCARD].into_iter().filter_map(|name| self.literal.get(name));
        let candidates = self.prefix_lengths.keys().filter_map(move |length| name.get(..*length));
        literal.chain(candidates.filter_map(|prefix| self.prefixes.get(prefix))).flatten()
    }
}

impl AclIndex {
    /// Adds an ACL.
    pub fn add(&mut self, rule: Arc<AclRule>) {
        for alias in deny_aliases(&rule) {
            self.add_for(&alias, rule.clone());
        }
        self.add_for(&rule.principal.clone(), rule);
    }

    fn add_for(&mut self, principal: &String, rule: Arc<AclRule>) {
        // Fail closed: with an unparsable host, an allow ACL is ignored and a deny ACL applies to every host.
        let hosts = HostPattern::parse(&rule.host);
        let Some(hosts) = hosts.ok().or((!rule.allow).then_some(HostPattern::Any)) else { return };
        let by_kind = Arc::make_mut(self.by_principal.get_or_default(principal));
        let acls = by_kind.entry(rule.kind).or_default();
        let is_prefix = rule.prefix && rule.name != WILDCARD;
        if is_prefix {
            *acls.prefix_lengths.entry(rule.name.len()).or_default() += 1;
        }
        let by_name = if is_prefix { &mut acls.prefixes } else { &mut acls.literal };
        let rules = by_name.get_or_default(&rule.name);
        let position = rules.partition_point(|(_, other)| *other < rule);
        rules.insert(position, (hosts, rule));
    }

    /// Removes an ACL that was passed to [`Self::add`].
    pub(super) fn remove(&mut self, rule: &Arc<AclRule>) {
        for alias in deny_aliases(rule) {
            self.remove_for(&alias, rule);
        }
        self.remove_for(&rule.principal, rule);
    }

    fn remove_for(&mut self, principal: &str, rule: &Arc<AclRule>) {
        let Some(by_kind) = self.by_principal.get_mut(principal).map(Arc::make_mut) else { return };
        let Some(acls) = by_kind.get_mut(&rule.kind) else { return };
        let is_prefix = rule.prefix && rule.name != WILDCARD;
        let by_name = if is_prefix { &mut acls.prefixes } else { &mut acls.literal };
        let Some(rules) = by_name.get_mut(&rule.name) else { return };
        let Some(position) = rules.iter().position(|(_, other)| Arc::ptr_eq(other, rule)) else { return };
        rules.remove(position);
        if rules.is_empty() {
            by_name.remove(&rule.name);
        }
        if is_prefix {
            acls.prefix_lengths.entry(rule.name.len()).and_modify(|count| *count -= 1);
            acls.prefix_lengths.retain(|_, count| *count > 0);
        }
        by_kind.retain(|_, acls| !acls.literal.is_empty() || !acls.prefixes.is_empty());
        if by_kind.is_empty() {
            self.by_principal.remove(principal);
        }
    }

    /// Returns a deny ACL that applies to a resource whose name starts with the name in `request`.
    #[must_use]
    pub fn find_denial_under_prefix(&self, request: &AuthorizationRequest<'_>) -> Option<Arc<AclRule>> {
        let AuthorizationRequest { principal, roles, host, permission, kind, name } = *request;
        let principals = std::iter::once(principal).chain(roles.iter().map(String::as_str)).chain([WILDCARD]);
        let acl_sets = principals.filter_map(|principal| self.by_principal.get(principal)?.get(&kind));
        let mut rules =
            acl_sets.flat_map(|acls| acls.literal.values().chain(acls.prefixes.values())).flatten();
        rules.find_map(|(hosts, rule)| {
            let applies = rule.permission == AclOperation::All || rule.permission == permission;
            (!rule.allow && applies && hosts.matches(host) && rule.name.starts_with(name))
                .then(|| rule.clone())
        })
    }

    /// True if an ACL of one of these principals for this kind of resource applies only to some hosts.
    #[must_use]
    pub fn depends_on_host(&self, principal: &str, roles: &[String], kind: ResourceKind) -> bool {
        let principals = std::iter::once(principal).chain(roles.iter().map(String::as_str)).chain([WILDCARD]);
        let acl_sets = principals.filter_map(|principal| self.by_principal.get(principal)?.get(&kind));
        let mut rules =
            acl_sets.flat_map(|acls| acls.literal.values().chain(acls.prefixes.values())).flatten();
        rules.any(|(hosts, _)| !matches!(hosts, HostPattern::Any))
    }

    /// True if any deny ACL names this principal.
    #[must_use]
    pub fn has_deny(&self, principal: &str) -> bool {
        let acl_sets = self.by_principal.get(principal).into_iter().flat_map(|by_kind| by_kind.values());
        acl_sets
            .flat_map(|acls| acls.literal.values().chain(acls.prefixes.values()))
            .flatten()
            .any(|(_, rule)| !rule.allow)
    }

    /// True if the operation is allowed on at least one possible resource of this kind.
    #[must_use]
    pub fn allows_any(&self, request: &AuthorizationRequest<'_>) -> bool {
        let principals = std::iter::once(request.principal)
            .chain(request.roles.iter().map(String::as_str))
            .chain([WILDCARD]);
        let acl_sets =
            principals.filter_map(|principal| self.by_principal.get(principal)?.get(&request.kind));
        let rules = acl_sets.flat_map(|acls| acls.literal.values().chain(acls.prefixes.values())).flatten();
        rules
            .filter(|(_, rule)| rule.allow)
            .any(|(_, rule)| self.authorize(&AuthorizationRequest { name: &rule.name, ..*request }).allowed)
            || implying_requests(request, Some("")).any(|implying| self.allows_any(&implying))
    }

    /// Evaluates the ACLs for a request. If no ACL matches a subject, the permissions on its topic and on the
    /// cluster decide.
    #[must_use]
    pub fn authorize(&self, request: &AuthorizationRequest<'_>) -> AuthorizationDecision {
        let decision = self.evaluate(request);
        if (request.permission, request.kind) == (AclOperation::Create, ResourceKind::Topic)
            && decision.rule.is_none()
            && !topic_name::is_internal(request.name)
        {
            return self.authorize_creation_on_cluster(request);
        }
        if request.kind != ResourceKind::Subject || decision.rule.is_some() {
            return decision;
        }
        let topic = request.name.strip_suffix("-key").or_else(|| request.name.strip_suffix("-value"));
        let mut implied = implying_requests(request, topic).map(|implying| self.evaluate(&implying));
        implied.find(|implied| implied.allowed).unwrap_or(decision)
    }

    /// `Create` on the cluster allows creating topics, as in Kafka. `All` on the cluster does not.
    fn authorize_creation_on_cluster(&self, request: &AuthorizationRequest<'_>) -> AuthorizationDecision {
        let (kind, name) = (ResourceKind::Cluster, CLUSTER_RESOURCE);
        let is_allowed = self.evaluate(&AuthorizationRequest { kind, name, ..*request }).allowed;
        let principals =
            [request.principal, WILDCARD].into_iter().chain(request.roles.iter().map(String::as_str));
        let rule = principals
            .filter_map(|principal| self.by_principal.get(principal)?.get(&kind))
            .flat_map(|acls| acls.matching(name))
            .find(|(hosts, rule)| {
                is_allowed && rule.permission == AclOperation::Create && hosts.matches(request.host)
            });
        AuthorizationDecision { allowed: rule.is_some(), rule: rule.map(|(_, rule)| rule.clone()) }
    }

    fn evaluate(&self, request: &AuthorizationRequest<'_>) -> AuthorizationDecision {
        let AuthorizationRequest { principal, roles, host, permission, kind, name } = *request;
        let principals = std::iter::once(principal).chain(roles.iter().map(String::as_str)).chain([WILDCARD]);
        let mut allowing_acl = None;
        for (hosts, rule) in principals
            .filter_map(|principal| self.by_principal.get(principal)?.get(&kind))
            .flat_map(|acls| acls.matching(name))
        {
            let applies = rule.permission == AclOperation::All
                || rule.permission == permission
                || rule.allow && rule.permission.implies(permission, kind);
            // A wildcard allow ACL does not cover internal topics.
            let is_excluded = rule.allow && rule.name == WILDCARD && topic_name::is_internal(name);
            if !applies || is_excluded || !hosts.matches(host) {
                continue;
            }
            if !rule.allow {
                return AuthorizationDecision { allowed: false, rule: Some(rule.clone()) };
            }
            allowing_acl.get_or_insert(rule);
        }
        AuthorizationDecision { allowed: allowing_acl.is_some(), rule: allowing_acl.cloned() }
    }
}

/// The requests that imply a request on a subject: reading or writing the subject's `topic`, and altering the
/// cluster. The last one gives administrators access without an ACL that older brokers could not parse.
fn implying_requests<'a>(
    request: &AuthorizationRequest<'a>,
    topic: Option<&'a str>,
) -> impl Iterator<Item = AuthorizationRequest<'a>> {
    let on_topic: &[AclOperation] = match request.permission {
        AclOperation::Read | AclOperation::Describe => &[AclOperation::Read, AclOperation::Write],
        AclOperation::Write => &[AclOperation::Write],
        _ => &[],
    };
    let request = *request;
    let on_topic =
        on_topic.iter().filter_map(move |permission| Some((*permission, ResourceKind::Topic, topic?)));
    on_topic
        .chain([(AclOperation::Alter, ResourceKind::Cluster, CLUSTER_RESOURCE)])
        .filter(move |_| request.kind == ResourceKind::Subject)
        .map(move |(permission, kind, name)| AuthorizationRequest { permission, kind, name, ..request })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rule(principal: &str, allow: bool, permission: AclOperation, name: &str) -> AclRule {
        let (name, prefix) = name.strip_suffix("..").map_or((name, false), |name| (name, true));
        AclRule {
            principal: principal.into(),
            kind: ResourceKind::Topic,
            name: name.into(),
            prefix,
            permission,
            allow,
            host: WILDCARD.into(),
        }
    }

    fn is_allowed(rules: &[AclRule], principal: &str, permission: AclOperation, name: &str) -> bool {
        let rules: AclIndex = rules.iter().cloned().collect();
        let roles = [format!("{ROLE_PREFIX}ops")];
        let request = AuthorizationRequest {
            principal,
            roles: &roles,
            host: None,
            permission,
            kind: ResourceKind::Topic,
            name,
        };
        rules.authorize(&request).allowed
    }

    #[test]
    fn access_is_denied_by_default_and_deny_overrides_allow() {
        assert!(!is_allowed(&[], "alice", AclOperation::Read, "orders"));
        let rules = [
            rule("alice", true, AclOperation::Read, "shop..."),
            rule("alice", false, AclOperation::Read, "shop.secret"),
            rule("role:ops", true, AclOperation::All, "ops"),
            rule("*", true, AclOperation::Describe, "*"),
        ];
        assert!(is_allowed(&rules, "alice", AclOperation::Read, "shop.orders"));
        assert!(
            !is_allowed(&rules, "alice", AclOperation::Read, "shop.secret")
                && !is_allowed(&rules, "alice", AclOperation::Read, "shop")
        );
        assert!(
            !is_allowed(&rules, "bob", AclOperation::Read, "shop.orders")
                && is_allowed(&rules, "bob", AclOperation::Delete, "ops")
        );
        assert!(is_allowed(&rules, "", AclOperation::Describe, "anything"));
        assert!(
            !is_allowed(&rules, "", AclOperation::Describe, "__audit"),
            "internal topics need an explicit ACL"
        );
        let rules: AclIndex = rules.into_iter().collect();
        let allowed_on_any = |principal, permission| {
            let (kind, name) = (ResourceKind::Topic, "");
            rules.allows_any(&AuthorizationRequest {
                principal,
                roles: &[],
                host: None,
                permission,
                kind,
                name,
            })
        };
        assert!(allowed_on_any("alice", AclOperation::Read) && !allowed_on_any("alice", AclOperation::Write));
        let denies = |name| {
            let (principal, permission, kind) = ("alice", AclOperation::Read, ResourceKind::Topic);
            rules
                .find_denial_under_prefix(&AuthorizationRequest {
                    principal,
                    roles: &[],
                    host: None,
                    permission,
                    kind,
                    name,
                })
                .is_some()
        };
        assert!(denies("shop.") && denies("") && !denies("shop.orders"));
    }

    #[test]
    fn write_implies_describe_and_denying_read_does_not_deny_describe() {
        assert!(is_allowed(&[rule("a", true, AclOperation::Write, "t")], "a", AclOperation::Describe, "t"));
        assert!(!is_allowed(&[rule("a", true, AclOperation::Create, "t")], "a", AclOperation::Describe, "t"));
        let rules = [rule("a", true, AclOperation::Describe, "t"), rule("a", false, AclOperation::Read, "t")];
        assert!(
            is_allowed(&rules, "a", AclOperation::Describe, "t")
                && !is_allowed(&rules, "a", AclOperation::Read, "t")
        );
    }

    #[test]
    fn kafka_specific_permissions_imply_only_their_native_equivalents() {
        let allowed = |permission| {
            let rules = [rule("a", true, permission, "t")];
            AclOperation::NATIVE
                .into_iter()
                .filter(|requested| is_allowed(&rules, "a", *requested, "t"))
                .collect::<Vec<_>>()
        };
        assert_eq!(allowed(AclOperation::DescribeConfigs), [AclOperation::Describe]);
        assert_eq!(allowed(AclOperation::AlterConfigs), [AclOperation::Alter, AclOperation::Describe]);
        assert_eq!(allowed(AclOperation::IdempotentWrite), []);
    }

    #[test]
    fn acl_can_be_restricted_to_hosts() {
        let allowed_from = |host: &str, address: Option<&str>| {
            let rule = AclRule { host: host.into(), ..rule("a", true, AclOperation::Read, "t") };
            let request = AuthorizationRequest {
                principal: "a",
                roles: &[],
                host: address.map(|address| address.parse().unwrap()),
                permission: AclOperation::Read,
                kind: ResourceKind::Topic,
                name: "t",
            };
            [rule].into_iter().collect::<AclIndex>().authorize(&request).allowed
        };
        assert!(
            allowed_from("10.1.0.0/16", Some("10.1.2.3")) && !allowed_from("10.1.0.0/16", Some("10.2.0.1"))
        );
        assert!(allowed_from("10.1.2.3", Some("::ffff:10.1.2.3")) && allowed_from("::/0", Some("10.1.2.3")));
        assert!(allowed_from("fd00::/8", Some("fd12::1")) && !allowed_from("fd00::/8", Some("fe80::1")));
        assert!(!allowed_from("10.0.0.0/8", None) && !allowed_from("nonsense", Some("10.1.2.3")));
        for invalid in ["", "10.1.2", "10.0.0.0/33", "::/129", "a/8", "10.0.0.0/"] {
            assert!(
                AclRule { host: invalid.into(), ..rule("a", true, AclOperation::Read, "t") }
                    .validate_host()
                    .is_err(),
                "{invalid:?}"
            );
        }
    }

    /// Reference implementation that evaluates the ACLs with a linear scan.
    fn authorize_by_scan(rules: &[AclRule], request: &AuthorizationRequest<'_>) -> bool {
        let applies = |rule: &&AclRule| {
            let principal_matches = rule.principal == request.principal
                || request.roles.contains(&rule.principal)
                || rule.principal == WILDCARD;
            let name = rule.name == WILDCARD
                || rule.name == request.name
                || rule.prefix && request.name.starts_with(&rule.name);
            let permission_matches = rule.permission == AclOperation::All
                || rule.permission == request.permission
                || rule.allow && rule.permission.implies(request.permission, request.kind);
            principal_matches && name && permission_matches && rule.kind == request.kind
        };
        let matching: Vec<&AclRule> = rules.iter().filter(applies).collect();
        !matching.is_empty() && matching.iter().all(|rule| rule.allow)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]
        #[test]
        fn indexed_authorization_matches_linear_scan(
            rules in prop::collection::vec(
                ("[ab*]|role:[r]", any::<bool>(), 0..7_usize, "[xyé]{0,3}|[*]", any::<bool>()), 0..8),
            who in "[abc]?", name in "[xyé]{0,4}", right in 1..7_usize,
        ) {
            let rules: Vec<AclRule> = rules.into_iter().map(|(who, allow, right, name, prefix)| AclRule {
                prefix, ..rule(&who, allow, AclOperation::NATIVE[right], &name)
            }).collect();
            let roles = ["role:r".to_owned()];
            let question = AuthorizationRequest {
                principal: &who, roles: &roles, host: None, permission: AclOperation::NATIVE[right], kind: ResourceKind::Topic, name: &name,
            };
            let index: AclIndex = rules.iter().cloned().collect();
            prop_assert_eq!(index.authorize(&question).allowed, authorize_by_scan(&rules, &question));
        }
    }

    #[test]
    fn only_a_deny_matches_another_spelling_of_a_subject() {
        let (roles, permission) = (subject_principals("CN=carol,O=shop"), AclOperation::Read);
        let request = AuthorizationRequest {
            principal: "carol",
            roles: &roles,
            host: None,
            permission,
            kind: ResourceKind::Topic,
            name: "t",
        };
        for (spelling, is_same) in [
            ("cn=carol,o=shop", true),
            ("O = shop, CN = carol", true),
            ("CN=carol,O=bank", false),
            ("CN=car ol,O=shop", false),
        ] {
            let mut index = AclIndex::default();
            index.add(rule(spelling, true, permission, "t").into());
            assert!(!index.authorize(&request).allowed, "{spelling}");
            let deny = Arc::new(rule(spelling, false, permission, "t"));
            index.add(rule("*", true, permission, "t").into());
            index.add(deny.clone());
            assert_eq!(index.authorize(&request).allowed, !is_same, "{spelling}");
            index.remove(&deny);
            assert!(index.authorize(&request).allowed, "{spelling}");
        }
    }

    #[test]
    fn only_create_on_the_cluster_allows_creating_topics() {
        let on_cluster =
            |allow, permission| AclRule { kind: ResourceKind::Cluster, ..rule("a", allow, permission, "*") };
        let (create, all) = (on_cluster(true, AclOperation::Create), on_cluster(true, AclOperation::All));
        for (rules, expected) in [
            (vec![all.clone(), create.clone()], true),
            (vec![all], false),
            (vec![create.clone(), on_cluster(false, AclOperation::All)], false),
            (vec![create, rule("a", false, AclOperation::Create, "t")], false),
            (vec![on_cluster(false, AclOperation::Create), rule("a", true, AclOperation::Create, "t")], true),
        ] {
            assert_eq!(is_allowed(&rules, "a", AclOperation::Create, "t"), expected, "{rules:?}");
        }
    }
}

//! Access control lists (ACLs), modeled on Kafka's, and their evaluation.
//!
//! Access is denied unless an ACL allows it, and a deny ACL overrides all allow ACLs. This module performs no
//! I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wire::topic_name;

/// The wildcard that matches any principal, resource or host.
pub const ANY: &str = "*";
/// The prefix that distinguishes roles from users in a principal name.
pub const ROLE: &str = "role:";
/// The role that has all permissions.
pub const ADMIN: &str = "admin";
/// Maximum length of a user name, in bytes.
const NAME_BYTES_MAX: usize = 249;

/// True if a name from an external source, such as a certificate or token, is a valid user name and not a
/// role or the wildcard.
#[must_use]
pub fn is_user(name: &str) -> bool {
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    is_name && name != ANY && !name.starts_with(ROLE)
}

/// The operation that an ACL allows or denies on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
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
}

impl Right {
    /// The native permissions, including `All`.
    pub const EVERY: [Self; 7] =
        [Self::All, Self::Read, Self::Write, Self::Create, Self::Delete, Self::Alter, Self::Describe];
    /// The Kafka-specific permissions. They are stored as they are, so that Kafka's tools list their ACLs as
    /// they created them.
    pub const OF_KAFKA: [Self; 3] = [Self::DescribeConfigs, Self::AlterConfigs, Self::IdempotentWrite];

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
            _ => false,
        }
    }
}

impl ResourceKind {
    /// All resource kinds.
    pub const EVERY: [Self; 5] =
        [Self::Cluster, Self::Topic, Self::Group, Self::Subscription, Self::TransactionalId];

    /// The name shown to users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Subscription => "subscription",
            Self::TransactionalId => "transactional-id",
        }
    }
}

/// One ACL entry. The field order defines the order in which ACLs are listed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// A user name, `role:NAME`, or `*`.
    pub who: String,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name, a name prefix, or `*`.
    pub name: String,
    /// True if `name` is a prefix.
    #[serde(default)]
    pub prefix: bool,
    /// The operation that is allowed or denied.
    pub right: Right,
    /// True to allow, false to deny.
    pub allow: bool,
    /// The client hosts that the ACL applies to: an IP address, a network such as `10.1.0.0/16`, or `*`.
    pub host: String,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { who, kind, name, prefix, right, allow, host } = self;
        let verb = if *allow { "allow" } else { "deny" };
        write!(f, "{verb} {who} to {} {}", right.name(), kind.name())?;
        if *kind != ResourceKind::Cluster {
            write!(f, " {name}{}", if *prefix { "…" } else { "" })?;
        }
        if host == ANY { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// The set of IP addresses that an ACL or a setting applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hosts {
    /// Any address.
    Any,
    /// A network address and its prefix length in bits. IPv4 addresses are mapped into IPv6.
    Network(u128, u32),
}

/// The text is not an IP address, a network or `*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid host: must be an IP address, a network such as 10.1.0.0/16, or *")]
pub struct NoHost;

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

impl Hosts {
    /// Parses an IP address, a network such as `10.1.0.0/16`, or `*`.
    ///
    /// # Errors
    /// [`InvalidHostPattern`] if the text is none of these.
    pub fn parse(text: &str) -> Result<Self, NoHost> {
        if text == ANY {
            return Ok(Self::Any);
        }
        let (address, length) =
            text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let address: IpAddr = address.parse().map_err(|_| NoHost)?;
        let most: u32 = if address.is_ipv4() { 32 } else { 128 };
        let length = length.map_or(Ok(most), |length| length.parse().map_err(|_| NoHost))?;
        let length = (length <= most).then_some(128 - most + length).ok_or(NoHost)?;
        Ok(Self::Network(bits(address), length))
    }

    /// True if the address matches. An unknown address matches only `Any`.
    #[must_use]
    pub fn hold(self, host: Option<IpAddr>) -> bool {
        match (self, host) {
            (Self::Any, _) => true,
            (Self::Network(..), None) => false,
            (Self::Network(network, length), Some(host)) => {
                let differs = network ^ bits(host);
                length == 0 || differs.leading_zeros() >= length
            }
        }
    }
}

impl Rule {
    /// Validates the `host` field.
    ///
    /// # Errors
    /// [`InvalidHostPattern`] if it cannot be parsed.
    pub fn check(&self) -> Result<(), NoHost> {
        Hosts::parse(&self.host).map(drop)
    }
}

/// A request to authorize: the principal, the operation and the resource.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    /// The user name, or empty if the client is not authenticated.
    pub who: &'a str,
    /// The user's roles, prefixed with `role:`.
    pub roles: &'a [String],
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// The requested operation.
    pub right: Right,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name.
    pub name: &'a str,
}

/// The result of evaluating the ACLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Whether the operation is allowed.
    pub allowed: bool,
    /// The ACL that determined the result. `None` if no ACL matches, in which case access is denied.
    pub rule: Option<Arc<Rule>>,
}

type Named = BTreeMap<Cow<'static, str>, Vec<(Hosts, Arc<Rule>)>>;

/// The ACLs of one principal (a user, a role or `*`) for one resource kind.
#[derive(Debug, Clone, Default)]
struct Shelf {
    literal: Named,
    prefixes: Named,
    /// The distinct lengths of the keys in `prefixes`.
    lengths: BTreeSet<usize>,
}

/// All ACLs, indexed by principal and resource so that authorization only examines the relevant ones.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    of: BTreeMap<String, Arc<BTreeMap<ResourceKind, Shelf>>>,
}

impl FromIterator<Rule> for Rules {
    fn from_iter<I: IntoIterator<Item = Rule>>(rules: I) -> Self {
        let mut all = Self::default();
        rules.into_iter().for_each(|rule| all.add(Arc::new(rule)));
        all
    }
}

impl Shelf {
    /// The ACLs whose resource pattern matches `name`.
    fn about<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a (Hosts, Arc<Rule>)> {
        let literal = [name, ANY].into_iter().filter_map(|name| self.literal.get(name));
        let begin = self.lengths.iter().filter_map(move |length| name.get(..*length));
        literal.chain(begin.filter_map(|begin| self.prefixes.get(begin))).flatten()
    }
}

impl Rules {
    /// Rebuilds the index for `principals` from the full set of ACLs.
    pub fn replace<'r>(&mut self, whose: &BTreeSet<String>, all: impl Iterator<Item = &'r Arc<Rule>>) {
        whose.iter().for_each(|who| _ = self.of.remove(who));
        all.filter(|rule| whose.contains(&rule.who)).for_each(|rule| self.add(rule.clone()));
    }

    fn add(&mut self, rule: Arc<Rule>) {
        // Fail closed: with an unparsable host, an allow ACL is ignored and a deny ACL applies to every host.
        let hosts = Hosts::parse(&rule.host);
        let Some(hosts) = hosts.ok().or((!rule.allow).then_some(Hosts::Any)) else { return };
        let of = Arc::make_mut(self.of.entry(rule.who.clone()).or_default());
        let shelf = of.entry(rule.kind).or_default();
        let is_prefix = rule.prefix && rule.name != ANY;
        if is_prefix {
            shelf.lengths.insert(rule.name.len());
        }
        let named = if is_prefix { &mut shelf.prefixes } else { &mut shelf.literal };
        named.entry(Cow::Owned(rule.name.clone())).or_default().push((hosts, rule));
    }

    /// True if a deny ACL applies to any resource whose name starts with the name in `request`.
    #[must_use]
    pub fn denies_below(&self, question: &Question<'_>) -> bool {
        let Question { who, roles, host, right, kind, name } = *question;
        let names = std::iter::once(who).chain(roles.iter().map(String::as_str)).chain([ANY]);
        let shelves = names.filter_map(|who| self.of.get(who)?.get(&kind));
        let mut rules =
            shelves.flat_map(|shelf| shelf.literal.values().chain(shelf.prefixes.values())).flatten();
        rules.any(|(hosts, rule)| {
            let speaks = rule.right == Right::All || rule.right == right;
            !rule.allow && speaks && hosts.hold(host) && rule.name.starts_with(name)
        })
    }

    /// True if the operation is allowed on at least one possible resource of this kind.
    #[must_use]
    pub fn decide_anywhere(&self, question: &Question<'_>) -> bool {
        let names =
            std::iter::once(question.who).chain(question.roles.iter().map(String::as_str)).chain([ANY]);
        let shelves = names.filter_map(|who| self.of.get(who)?.get(&question.kind));
        let rules = shelves.flat_map(|shelf| shelf.literal.values().chain(shelf.prefixes.values())).flatten();
        rules
            .filter(|(_, rule)| rule.allow)
            .any(|(_, rule)| self.decide(&Question { name: &rule.name, ..*question }).allowed)
    }

    /// Evaluates the ACLs for a request.
    #[must_use]
    pub fn decide(&self, question: &Question<'_>) -> Decision {
        let Question { who, roles, host, right, kind, name } = *question;
        let names = std::iter::once(who).chain(roles.iter().map(String::as_str)).chain([ANY]);
        let mut allows = None;
        for (hosts, rule) in
            names.filter_map(|who| self.of.get(who)?.get(&kind)).flat_map(|shelf| shelf.about(name))
        {
            let speaks = rule.right == Right::All
                || rule.right == right
                || rule.allow && rule.right.implies(right, kind);
            // A wildcard allow ACL does not cover internal topics.
            let is_beyond = rule.allow && rule.name == ANY && topic_name::is_own(name);
            if !speaks || is_beyond || !hosts.hold(host) {
                continue;
            }
            if !rule.allow {
                return Decision { allowed: false, rule: Some(rule.clone()) };
            }
            allows.get_or_insert(rule);
        }
        Decision { allowed: allows.is_some(), rule: allows.cloned() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rule(who: &str, allow: bool, right: Right, name: &str) -> Rule {
        let (name, prefix) = name.strip_suffix("..").map_or((name, false), |name| (name, true));
        Rule {
            who: who.into(),
            kind: ResourceKind::Topic,
            name: name.into(),
            prefix,
            right,
            allow,
            host: ANY.into(),
        }
    }

    fn may(rules: &[Rule], who: &str, right: Right, name: &str) -> bool {
        let rules: Rules = rules.iter().cloned().collect();
        let roles = [format!("{ROLE}ops")];
        let question = Question { who, roles: &roles, host: None, right, kind: ResourceKind::Topic, name };
        rules.decide(&question).allowed
    }

    #[test]
    fn nothing_is_allowed_without_a_rule_and_a_denial_wins() {
        assert!(!may(&[], "alice", Right::Read, "orders"));
        let rules = [
            rule("alice", true, Right::Read, "shop..."),
            rule("alice", false, Right::Read, "shop.secret"),
            rule("role:ops", true, Right::All, "ops"),
            rule("*", true, Right::Describe, "*"),
        ];
        assert!(may(&rules, "alice", Right::Read, "shop.orders"));
        assert!(
            !may(&rules, "alice", Right::Read, "shop.secret") && !may(&rules, "alice", Right::Read, "shop")
        );
        assert!(!may(&rules, "bob", Right::Read, "shop.orders") && may(&rules, "bob", Right::Delete, "ops"));
        assert!(may(&rules, "", Right::Describe, "anything"));
        assert!(!may(&rules, "", Right::Describe, "__audit"), "internal topics need an explicit ACL");
        let rules: Rules = rules.into_iter().collect();
        let anywhere = |who, right| {
            let (kind, name) = (ResourceKind::Topic, "");
            rules.decide_anywhere(&Question { who, roles: &[], host: None, right, kind, name })
        };
        assert!(anywhere("alice", Right::Read) && !anywhere("alice", Right::Write));
        let denies = |name| {
            let (who, right, kind) = ("alice", Right::Read, ResourceKind::Topic);
            rules.denies_below(&Question { who, roles: &[], host: None, right, kind, name })
        };
        assert!(denies("shop.") && denies("") && !denies("shop.orders"));
    }

    #[test]
    fn who_may_read_may_see_and_who_may_not_read_may_still_see() {
        assert!(may(&[rule("a", true, Right::Write, "t")], "a", Right::Describe, "t"));
        assert!(!may(&[rule("a", true, Right::Create, "t")], "a", Right::Describe, "t"));
        let rules = [rule("a", true, Right::Describe, "t"), rule("a", false, Right::Read, "t")];
        assert!(may(&rules, "a", Right::Describe, "t") && !may(&rules, "a", Right::Read, "t"));
    }

    #[test]
    fn the_words_of_kafka_allow_what_they_say_and_nothing_else() {
        let allowed = |right| {
            let rules = [rule("a", true, right, "t")];
            Right::EVERY.into_iter().filter(|asked| may(&rules, "a", *asked, "t")).collect::<Vec<_>>()
        };
        assert_eq!(allowed(Right::DescribeConfigs), [Right::Describe]);
        assert_eq!(allowed(Right::AlterConfigs), [Right::Alter, Right::Describe]);
        assert_eq!(allowed(Right::IdempotentWrite), []);
    }

    #[test]
    fn a_rule_may_hold_for_some_addresses_only() {
        let from = |host: &str, address: Option<&str>| {
            let rule = Rule { host: host.into(), ..rule("a", true, Right::Read, "t") };
            let question = Question {
                who: "a",
                roles: &[],
                host: address.map(|address| address.parse().unwrap()),
                right: Right::Read,
                kind: ResourceKind::Topic,
                name: "t",
            };
            [rule].into_iter().collect::<Rules>().decide(&question).allowed
        };
        assert!(from("10.1.0.0/16", Some("10.1.2.3")) && !from("10.1.0.0/16", Some("10.2.0.1")));
        assert!(from("10.1.2.3", Some("::ffff:10.1.2.3")) && from("::/0", Some("10.1.2.3")));
        assert!(from("fd00::/8", Some("fd12::1")) && !from("fd00::/8", Some("fe80::1")));
        assert!(!from("10.0.0.0/8", None) && !from("nonsense", Some("10.1.2.3")));
        for wrong in ["", "10.1.2", "10.0.0.0/33", "::/129", "a/8", "10.0.0.0/"] {
            assert!(
                Rule { host: wrong.into(), ..rule("a", true, Right::Read, "t") }.check().is_err(),
                "{wrong:?}"
            );
        }
    }

    /// Reference implementation that evaluates the ACLs with a linear scan.
    fn plainly(rules: &[Rule], question: &Question<'_>) -> bool {
        let speaks = |rule: &&Rule| {
            let who = rule.who == question.who || question.roles.contains(&rule.who) || rule.who == ANY;
            let name = rule.name == ANY
                || rule.name == question.name
                || rule.prefix && question.name.starts_with(&rule.name);
            let right = rule.right == Right::All
                || rule.right == question.right
                || rule.allow && rule.right.implies(question.right, question.kind);
            who && name && right && rule.kind == question.kind
        };
        let about: Vec<&Rule> = rules.iter().filter(speaks).collect();
        !about.is_empty() && about.iter().all(|rule| rule.allow)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]
        #[test]
        fn the_arranged_rules_decide_as_a_look_at_all_does(
            rules in prop::collection::vec(
                ("[ab*]|role:[r]", any::<bool>(), 0..7_usize, "[xyé]{0,3}|[*]", any::<bool>()), 0..8),
            who in "[abc]?", name in "[xyé]{0,4}", right in 1..7_usize,
        ) {
            let rules: Vec<Rule> = rules.into_iter().map(|(who, allow, right, name, prefix)| Rule {
                prefix, ..rule(&who, allow, Right::EVERY[right], &name)
            }).collect();
            let roles = ["role:r".to_owned()];
            let question = Question {
                who: &who, roles: &roles, host: None, right: Right::EVERY[right], kind: ResourceKind::Topic, name: &name,
            };
            let arranged: Rules = rules.iter().cloned().collect();
            prop_assert_eq!(arranged.decide(&question).allowed, plainly(&rules, &question));
        }
    }
}

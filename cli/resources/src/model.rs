//! The resources that files declare, with their secrets and schema files resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use wire::pb;

/// A set of resources: the contents of resource files, or of a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResourceSet {
    /// The owner that claims the resources.
    pub owner: Option<String>,
    /// Topics by name.
    pub topics: BTreeMap<String, TopicSpec>,
    /// Queues, webhooks and routes by name. They share one namespace.
    pub queues: BTreeMap<String, QueueSpec>,
    /// Cron schedules by name.
    pub crons: BTreeMap<String, pb::CronSettings>,
    /// Subjects of the schema registry by name.
    pub subjects: BTreeMap<String, SubjectSpec>,
    /// Users by name.
    pub users: BTreeMap<String, UserSpec>,
    /// ACLs, with one permission and one resource each.
    pub acls: BTreeSet<AclEntry>,
    /// Quotas by `KIND/NAME`, such as `user/alice`.
    pub quotas: BTreeMap<String, pb::Quota>,
    /// Where each resource is declared, as `FILE:LINE`, for error messages.
    pub sources: BTreeMap<ResourceId, String>,
    /// Whether a file has a list of resources, even an empty one.
    pub has_lists: bool,
    /// Warnings about the files.
    pub warnings: Vec<String>,
}

/// The type of a resource. A resource depends only on resources of its own type or of an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceKind {
    /// A subject of the schema registry.
    Subject,
    /// A topic.
    Topic,
    /// A queue, a webhook or a route.
    Queue,
    /// A cron schedule.
    Cron,
    /// A user.
    User,
    /// An ACL.
    Acl,
    /// A quota.
    Quota,
}

/// Identifies a resource in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceId {
    /// The type of the resource.
    pub kind: ResourceKind,
    /// The key in the [`ResourceSet`], or the text form of an [`AclEntry`].
    pub name: String,
}

/// A topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSpec {
    /// If absent, a new topic gets the cluster's default, and an existing topic keeps its count.
    pub partitions: Option<u32>,
    /// If absent, a new topic gets the cluster's default, and an existing topic keeps its factor.
    pub replication_factor: Option<u32>,
    /// The settings that the topic overrides, in any spelling that the broker accepts.
    pub config: BTreeMap<String, String>,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// Deletion protection. If absent, an existing topic keeps it.
    pub protected: Option<bool>,
    /// Whether `config` may have the values that are otherwise reserved for Kafka clients. It is not stored.
    pub allow_kafka_values: bool,
}

/// A queue, a webhook or a route.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct QueueSpec {
    /// The settings, without headers. `push` is set for a webhook or a route.
    pub settings: pb::QueueSettings,
    /// The rate limit and the log topic. A subscription declares a rate per second in `push` instead. In a plan, an
    /// empty string removes the option.
    pub options: pb::QueueOptions,
    /// A webhook's request headers by lowercase name. `None` keeps the value that the cluster has.
    pub headers: BTreeMap<String, Option<Secret>>,
    /// A webhook's signing secret. If absent, the broker generates one or keeps the current one.
    pub secret: Option<Secret>,
}

/// A subject of the schema registry.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SubjectSpec {
    /// The schemas that the subject must have, oldest first.
    pub versions: Vec<SchemaSpec>,
    /// The compatibility level in uppercase. If absent, the global level applies.
    pub compatibility: Option<String>,
    /// The compatibility policy in uppercase. If absent, the global policy applies.
    pub compatibility_policy: Option<String>,
}

/// One version of a subject.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SchemaSpec {
    /// The number by which references in the same set name this schema. The registry may assign another.
    pub version: Option<u32>,
    /// The type, text and references. A reference to version 0 means the subject's last schema.
    pub schema: pb::Schema,
}

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserSpec {
    /// The roles.
    pub roles: BTreeSet<String>,
    /// If absent, a new user has no password, and an existing user keeps the current one.
    pub password: Option<Secret>,
}

/// An ACL. The fields have the values of [`pb::Rule`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclEntry {
    /// A user name, `role:NAME` or `*`.
    pub principal: String,
    /// The resource type, such as `topic` or `transactional-id`.
    pub resource: String,
    /// The resource name. `*` for all resources and for the cluster.
    pub name: String,
    /// Whether `name` is a prefix. Never true for `*`.
    pub prefix: bool,
    /// A client address or network. Empty for any host.
    pub host: String,
    /// Whether the permission is denied instead of allowed.
    pub deny: bool,
    /// The permission, such as `read`.
    pub permission: String,
}

/// A password, a signing secret or a header value. Its `Debug` output omits the value.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl ResourceSet {
    /// Returns the webhooks and routes.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = ResourceId> {
        let subscriptions = self.queues.iter().filter(|(_, queue)| queue.settings.push.is_some());
        subscriptions.map(|(name, _)| ResourceKind::Queue.id(name))
    }
}

impl ResourceKind {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let kinds = [Self::Subject, Self::Topic, Self::Queue, Self::Cron, Self::User, Self::Acl, Self::Quota];
        kinds.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns the lowercase name of the type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Subject => "subject",
            Self::Topic => "topic",
            Self::Queue => "queue",
            Self::Cron => "cron",
            Self::User => "user",
            Self::Acl => "acl",
            Self::Quota => "quota",
        }
    }

    /// Returns the ID of the resource of this type with the given name.
    pub fn id(self, name: impl fmt::Display) -> ResourceId {
        ResourceId { kind: self, name: name.to_string() }
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name(), self.name)
    }
}

/// Different ACLs have different texts, such as `alice: allow read on topic "orders"`.
impl fmt::Display for AclEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, resource, name, host, permission, .. } = self;
        let effect = if self.deny { "deny" } else { "allow" };
        let prefix = if self.prefix { " prefix" } else { "" };
        let from = if host.is_empty() { "" } else { " from " };
        write!(f, "{principal}: {effect} {permission} on {resource}{prefix} {name:?}{from}{host}")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

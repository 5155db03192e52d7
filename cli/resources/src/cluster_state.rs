//! A snapshot of a cluster, and the conversions between protocol messages and the model.

use std::collections::{BTreeMap, BTreeSet};

use wire::collect_map::CollectMap;
use wire::delivery_rate::DeliveryRate;
use wire::pb;
use wire::topic_name::{DISCARD_DEAD_LETTERS, INTERNAL_PREFIX};
use wire::topic_pattern::TopicPattern;

use crate::model::{AclEntry, QueueSpec, ResourceId, ResourceSet, SubjectSpec, TopicSpec, UserSpec};

/// The broker reports this label as the setting `max_compaction_lag_ms` too.
const MAX_COMPACTION_LAG_LABEL: &str = "kafka/max.compaction.lag.ms";

/// The settings that a topic takes from the broker configuration when it is created, with their built-in defaults.
pub(crate) const INHERITED_SETTINGS: [(&str, &str); 5] = [
    ("retention_ms", "604800000"),
    ("retention_bytes", "none"),
    ("segment_bytes", "1073741824"),
    ("max_batch_bytes", "1048576"),
    ("min_insync_replicas", "1"),
];

/// Separates the ACL's ID from the owner in the name of a co-owner's claim.
pub(crate) const CO_OWNER_SEPARATOR: char = '@';

/// The value of every topic setting, including the defaults.
pub(crate) type EffectiveConfig = BTreeMap<String, String>;

/// A declared schema: its subject, and its index among the subject's declared versions.
pub(crate) type SchemaPosition = (String, usize);

/// Everything that the comparison needs to know about a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterState {
    /// The resources that the caller may describe, without secrets.
    pub resources: ResourceSet,
    pub topic_configs: BTreeMap<String, EffectiveConfig>,
    /// The ID of each topic and the creation time of each queue.
    pub incarnations: BTreeMap<ResourceId, String>,
    /// The owner of each claimed resource.
    pub owners: BTreeMap<ResourceId, String>,
    /// The claims that were made before their resource existed, and were not confirmed afterwards.
    pub reservations: BTreeSet<ResourceId>,
    /// The ID that the brokers have assigned to each ACL.
    pub acl_ids: BTreeMap<ResourceId, String>,
    /// The further owners of ACLs, by ACL ID. See `compare::shared_acls`.
    pub acl_co_owners: BTreeMap<String, BTreeSet<String>>,
    /// The users and webhooks whose password or signing secret differs from the declared one.
    pub changed_secrets: BTreeSet<ResourceId>,
    /// The webhooks whose header values differ from the declared ones.
    pub changed_headers: BTreeSet<String>,
    /// The version numbers of the declared schemas that the registry has.
    pub registered: BTreeMap<SchemaPosition, u32>,
    /// The settings that subjects override, including subjects without versions.
    pub subject_configs: BTreeMap<String, pb::SchemaConfig>,
    pub registry_config: pb::SchemaConfig,
    /// The reason why a topic must not be pruned, such as a mirror or an active consumer group.
    pub topics_in_use: BTreeMap<String, String>,
    /// The paused cron schedules, queues and subscriptions.
    pub paused: BTreeSet<ResourceId>,
    /// The authenticated user. The name is empty without authentication.
    pub caller: pb::User,
}

/// Declared resources in the broker's canonical spelling, with the defaults of queues filled in.
#[derive(Debug, Clone, Default)]
pub(crate) struct DesiredState {
    pub resources: ResourceSet,
    pub topic_configs: BTreeMap<String, EffectiveConfig>,
}

/// Returns the ID of the ACL if the claim is that of a co-owner.
pub(crate) fn co_owned_acl(claim: &pb::Claim) -> Option<&str> {
    claim.name.split_once(CO_OWNER_SEPARATOR).filter(|_| claim.kind == "acl").map(|(id, _)| id)
}

impl From<&pb::TopicInfo> for TopicSpec {
    fn from(topic: &pb::TopicInfo) -> Self {
        let (mut config, mut labels) = (topic.config.clone(), topic.labels.clone());
        config.retain(|key, _| topic.overridden.contains(key));
        labels.remove(MAX_COMPACTION_LAG_LABEL);
        Self {
            partitions: u32::try_from(topic.partitions.len()).ok(),
            replication_factor: Some(topic.replication_factor),
            config,
            labels,
            protected: Some(topic.protected),
            allow_kafka_values: false,
        }
    }
}

impl TopicSpec {
    /// True if a broker accepts these canonical settings only with `allow_kafka_values`.
    pub(crate) fn has_kafka_values(&self) -> bool {
        let number = |key: &str| self.config.get(key)?.parse::<u64>().ok();
        [number("retention_ms"), number("retention_bytes")].contains(&Some(0))
            || number("max_batch_bytes").is_some_and(|bytes| bytes < 1024)
            || number("min_insync_replicas") > Some(self.replication_factor.unwrap_or(1).into())
    }

    /// The entry that a request adds to its settings to have such values accepted.
    pub(crate) fn kafka_values_option(&self) -> Option<(String, String)> {
        (self.allow_kafka_values && self.has_kafka_values())
            .then(|| ("allow_kafka_values".to_owned(), "true".to_owned()))
    }

    pub(crate) fn create_request(&self, name: &str) -> pb::CreateTopicRequest {
        pb::CreateTopicRequest {
            name: name.to_owned(),
            partitions: self.partitions.unwrap_or(0),
            replication_factor: self.replication_factor.unwrap_or(0),
            config: self.config.clone(),
            labels: self.labels.clone(),
            protected: self.protected.unwrap_or(false),
            ..Default::default()
        }
    }
}

impl From<pb::QueueSettings> for QueueSpec {
    fn from(mut settings: pb::QueueSettings) -> Self {
        let mut headers = BTreeMap::new();
        if let Some(push) = &mut settings.push {
            push.only_these_headers = false;
            headers.extend(std::mem::take(&mut push.headers).into_keys().map(|name| (name, None)));
        }
        Self { settings, headers, ..Self::default() }
    }
}

impl QueueSpec {
    pub(crate) fn webhook_url(&self) -> Option<&str> {
        self.settings.push.as_ref()?.url.as_deref().filter(|_| self.target_topic().is_none())
    }

    pub(crate) fn target_topic(&self) -> Option<&str> {
        self.settings.push.as_ref()?.url.as_deref()?.strip_prefix("topic:")
    }

    pub(crate) fn discards(&self) -> bool {
        self.settings.dead_letters() == DISCARD_DEAD_LETTERS
    }

    pub(crate) fn dead_letter_topic(&self) -> Option<&str> {
        Some(self.settings.dead_letters()).filter(|topic| !topic.is_empty() && !self.discards())
    }

    pub(crate) fn log_topic(&self) -> Option<&str> {
        self.options.log_topic.as_deref().filter(|topic| !topic.is_empty())
    }

    /// The rate limit, from either of its two settings.
    pub(crate) fn rate_limit(&self) -> Option<DeliveryRate> {
        let option = DeliveryRate::parse(self.options.rate()).ok().flatten();
        option.or_else(|| DeliveryRate::per_second(self.settings.push.as_ref()?.rate?))
    }

    /// The topics that the broker writes to on behalf of the queue.
    pub(crate) fn output_topics(&self) -> impl Iterator<Item = &str> {
        self.target_topic().into_iter().chain(self.dead_letter_topic()).chain(self.log_topic())
    }

    pub(crate) fn reads(&self, topic: &str) -> bool {
        let matches = |text: &str| TopicPattern::parse(text).is_ok_and(|pattern| pattern.matches(topic));
        self.settings
            .topics
            .iter()
            .any(|text| text == topic || TopicPattern::is_pattern(text) && matches(text))
    }

    /// The headers that have a declared value.
    pub(crate) fn header_values(&self) -> BTreeMap<String, String> {
        self.headers.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?.0))).collect_map()
    }
}

impl From<pb::Rule> for AclEntry {
    fn from(rule: pb::Rule) -> Self {
        let pb::Rule { id: _, who, resource, name, prefix, right, deny, host } = rule;
        Self { principal: who, resource, name, prefix, host, deny, permission: right }
    }
}

impl AclEntry {
    pub(crate) fn to_rule(&self) -> pb::Rule {
        let Self { principal, resource, name, prefix, host, deny, permission } = self.clone();
        pb::Rule { id: String::new(), who: principal, resource, name, prefix, right: permission, deny, host }
    }

    /// True for the ACLs that define the `admin` role, which brokers create and never remove.
    pub(crate) fn is_built_in(&self) -> bool {
        let covers_all = match self.prefix {
            true => self.resource == "topic" && self.name == INTERNAL_PREFIX,
            false => self.resource != "subject" && self.name == "*",
        };
        covers_all
            && self.principal == "role:admin"
            && self.permission == "all"
            && !self.deny
            && self.host.is_empty()
    }
}

impl SubjectSpec {
    pub(crate) fn config(&self) -> pb::SchemaConfig {
        pb::SchemaConfig {
            compatibility: self.compatibility.clone().unwrap_or_default(),
            compatibility_policy: self.compatibility_policy.clone().unwrap_or_default(),
            mode: String::new(),
        }
    }
}

impl UserSpec {
    pub(crate) fn put_request(&self, name: &str) -> pb::PutUserRequest {
        pb::PutUserRequest {
            name: name.to_owned(),
            password: self.password.clone().unwrap_or_default().0,
            roles: self.roles.iter().cloned().collect(),
            exists: false,
        }
    }
}

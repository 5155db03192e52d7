//! Consumer group members and their subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wire::ids::{MemberEpoch, TopicId};
use wire::topic_pattern::TopicPattern;

use super::assignor::Assignor;
use super::classic::ClassicMember;
use super::regex_subscription::TopicRegex;
use super::topic_catalog::TopicCatalog;

/// Returns the stored size of a topic name or a pattern, in bytes.
pub(super) fn name_bytes(name: &str) -> usize {
    const LENGTH_PREFIX_BYTES: usize = 4;
    name.len() + LENGTH_PREFIX_BYTES
}

/// The topics that a member subscribes to, by name and by pattern. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Subscription {
    /// Topic names. A topic that does not exist yet is assigned once it is created.
    pub topics: BTreeSet<String>,
    /// Topic patterns. They also match topics that are created later.
    pub patterns: BTreeSet<TopicPattern>,
}

impl Subscription {
    /// True if the subscription includes a topic with this name.
    pub fn covers(&self, name: &str) -> bool {
        self.topics.contains(name) || self.patterns.iter().any(|pattern| pattern.matches(name))
    }

    /// Number of names and patterns.
    pub fn len(&self) -> usize {
        self.topics.len() + self.patterns.len()
    }

    /// True if it has neither names nor patterns.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the IDs of the existing topics that match the subscription.
    pub(crate) fn resolve(&self, catalog: &dyn TopicCatalog) -> BTreeSet<TopicId> {
        let mut topic_ids: BTreeSet<TopicId> =
            self.topics.iter().filter_map(|name| catalog.by_name(name)).map(|topic| topic.id).collect();
        if !self.patterns.is_empty() {
            catalog.for_each_topic(&mut |name, topic| {
                if self.patterns.iter().any(|pattern| pattern.matches(name)) {
                    topic_ids.insert(topic.id);
                }
            });
        }
        topic_ids
    }
}

/// A member of a group. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The `group.instance.id` of a static member, which keeps its partitions across restarts.
    pub instance: Option<String>,
    /// The client ID that the client reported.
    pub client_id: String,
    /// The client's address.
    pub host: String,
    /// The topics that the member subscribes to. Members of a group share equal subscriptions.
    pub subscription: Arc<Subscription>,
    /// The member's preferred assignor. The group uses the assignor that most members prefer.
    pub assignor: Option<Assignor>,
    /// Session timeout, in milliseconds.
    pub session_timeout_ms: u32,
    /// The group epoch at which the member joined.
    pub join_epoch: MemberEpoch,
    /// The epoch of the last change that affected this member. A client that reports an older epoch needs to
    /// fetch its updated assignment.
    pub epoch: MemberEpoch,
    /// The cluster time at which the member joined, as Unix time in milliseconds.
    pub joined_ms: i64,
    /// True for a static member that has left and is expected to rejoin. Its partitions are not consumed in
    /// the meantime.
    pub is_away: bool,
    /// Set for a classic member of a mixed group. Snapshots store it in a separate section.
    #[serde(skip)]
    pub classic: Option<Arc<ClassicMembership>>,
    /// True for a Kafka client with `group.protocol=consumer`. False once it has given up its partitions in a
    /// paused group, and below feature level 14. Snapshots store it in a separate section.
    #[serde(skip)]
    pub is_kafka_reader: bool,
    /// Set for a Kafka client with `group.protocol=consumer`, whose `subscription` then has only the topics that it
    /// has named. `None` below feature level 17. Snapshots store it in a separate section.
    #[serde(skip)]
    pub regex: Option<Arc<TopicRegex>>,
}

impl Member {
    /// The member's regular expression, unless it is empty.
    pub(crate) fn effective_regex(&self) -> Option<&TopicRegex> {
        self.regex.as_deref().filter(|regex| !regex.expression.is_empty())
    }

    /// Returns a key that is equal for the members of a group with the same topics. They share their `subscription`.
    pub fn subscription_key(&self) -> (*const Subscription, Option<Arc<TopicRegex>>) {
        (Arc::as_ptr(&self.subscription), self.regex.clone())
    }
}

/// The state of a classic member of a mixed group, as of its last `JoinGroup`. Field order is part of the stored
/// format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicMembership {
    /// The member's protocols, and the assignment that `SyncGroup` returns.
    pub details: ClassicMember,
    /// The generation that the member received.
    pub generation: i32,
    /// The member epoch of the assignment.
    pub epoch: MemberEpoch,
    /// True if the member still owned partitions that the assignment omits.
    pub is_revoking: bool,
}

//! Remembers when each group first subscribed to its topics.
//!
//! A partition that appears while a group subscribes to it is consumed from its first record. The partitions of a
//! topic that the group adds later follow the consumer's reset policy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wire::ids::{GroupId, MemberId, RaftGroupId, TopicIdPartition};
use wire::topic_pattern::TopicPattern;

use crate::config::GroupsConfig;
use crate::group::classic::member_topics;
use crate::group::{GroupCommand, GroupWithOffsets, Subscription};
use crate::metadata::feature_level;
use crate::metadata::image::{MetadataImage, SUBSCRIPTION_HISTORY_TAG};
use crate::metadata::state::MetadataState;

/// Further topics and patterns count as subscribed since the group's creation, which skips no records.
const MAX_TOPICS: usize = 1_000;
const MAX_PATTERNS: usize = 16;
/// A regular expression that a Kafka consumer evaluates reaches the group as a list of names, which grows when the
/// consumer discovers a topic. By default, that takes up to half of this time.
const TOPIC_DISCOVERY_MS: i64 = 10 * 60 * 1000;

/// The first Raft group ID that was unallocated when each subscription began. The layout is part of the storage format.
#[derive(Default, Serialize, Deserialize)]
struct SubscriptionHistory {
    /// By the CRC-32C of the name, or of `^` and a regular expression. A collision only makes a subscription older.
    topics: BTreeMap<u32, RaftGroupId>,
    patterns: BTreeMap<TopicPattern, RaftGroupId>,
}

impl SubscriptionHistory {
    fn start(&self, topic: &str) -> Option<RaftGroupId> {
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern.matches(topic));
        patterns
            .map(|(_, start)| start)
            .chain(self.topics.get(&crc32c::crc32c(topic.as_bytes())))
            .min()
            .copied()
    }

    fn len(&self) -> usize {
        self.topics.len() + self.patterns.len()
    }
}

impl MetadataImage {
    /// True if a group without an offset reads the partition from its first record, whatever its reset policy is.
    pub fn is_new_partition(&self, group: &GroupId, target: TopicIdPartition, config: &GroupsConfig) -> bool {
        let predates_subscription = || {
            let topic = self.topic_by_id(target.topic)?;
            Some(
                topic.partition(target.partition)?.group
                    < self.subscription_history(group)?.start(&topic.name)?,
            )
        };
        self.is_newer_than_group(group, target)
            && (config.replay_added_topics || predates_subscription() != Some(true))
    }

    /// Returns the broker's settings as they apply to the members of a group that use Kafka's consumer protocol.
    pub fn kafka_group_defaults(&self, group: &GroupId, config: &GroupsConfig) -> GroupsConfig {
        // Only groups that were created at this feature level or later have a subscription history.
        let has_kafka_rules = self.feature_level >= feature_level::KAFKA_GROUP_RULES
            && self.group_fields.get(group).is_none_or(|fields| fields.contains(SUBSCRIPTION_HISTORY_TAG));
        let mut config = config.clone();
        if has_kafka_rules && config.session_timeout_ms == GroupsConfig::default().session_timeout_ms {
            config.session_timeout_ms = config.kafka_session_timeout_ms;
        }
        config
    }

    fn subscription_history(&self, group: &GroupId) -> Option<SubscriptionHistory> {
        self.group_fields.get(group)?.get(SUBSCRIPTION_HISTORY_TAG)
    }
}

/// The members that a command adds or updates.
pub(super) struct JoiningMembers {
    ids: Vec<MemberId>,
    /// Those that were members before the command.
    running: BTreeSet<MemberId>,
    time_ms: i64,
}

impl JoiningMembers {
    pub(super) fn from_command(command: &GroupCommand, before: Option<&GroupWithOffsets>) -> Option<Self> {
        let (ids, time_ms) = match command {
            _ if let Some(fields) = command.as_join() => (vec![fields.join.member], fields.join.time_ms),
            GroupCommand::JoinMixed { member, details, .. } => (vec![*member], details.joined_ms),
            GroupCommand::StoreClassic { group, time_ms }
            | GroupCommand::StoreClassicAtEpoch { group, time_ms, .. } => {
                (group.members.keys().copied().collect(), *time_ms)
            }
            _ => return None,
        };
        let is_running = |id: &MemberId| before.and_then(|entry| member_subscription(entry, *id)).is_some();
        Some(Self { running: ids.iter().copied().filter(is_running).collect(), ids, time_ms })
    }
}

fn member_subscription(entry: &GroupWithOffsets, id: MemberId) -> Option<Arc<Subscription>> {
    if let Some(member) = entry.group.members.get(&id) {
        return Some(member.subscription.clone());
    }
    let classic = entry.classic.as_ref()?;
    let topics = member_topics(classic.members.get(&id)?.metadata(&classic.protocol))?;
    Some(Arc::new(Subscription { topics: topics.into_iter().collect(), ..Subscription::default() }))
}

impl MetadataState {
    pub(super) fn start_subscription_history(&mut self, id: &GroupId) {
        if self.image.feature_level >= feature_level::KAFKA_GROUP_RULES {
            self.set_group_field(id, SUBSCRIPTION_HISTORY_TAG, &SubscriptionHistory::default());
        }
    }

    pub(super) fn record_subscriptions(&mut self, id: &GroupId, mut members: JoiningMembers) {
        let image = &self.image;
        let Some((mut history, entry)) = image.subscription_history(id).zip(image.consumer_groups.get(id))
        else {
            return;
        };
        let (len_before, now) = (history.len(), RaftGroupId(self.next_group));
        // The first member to name a topic decides, and running members give the earlier start.
        members.ids.sort_by_key(|member| !members.running.contains(member));
        for member in members.ids {
            let subscription = member_subscription(entry, member).unwrap_or_default();
            let mut starts = Vec::from_iter(subscription.topics.iter().map(|name| (name, now)));
            if let Some(joined) = entry.group.members.get(&member)
                && let Some(regex) = joined.effective_regex()
                && history.topics.len() < MAX_TOPICS
            {
                let key = crc32c::crc32c(format!("^{}", regex.expression).as_bytes());
                let start = *history.topics.entry(key).or_insert(now);
                // The matches come first, because they can be older than a name.
                starts.splice(..0, entry.group.members.matching_names(joined).map(|name| (name, start)));
            }
            for (name, start) in starts {
                // An operator or a mirror can set a group's offsets before it has members.
                let was_subscribed = image.topic(name).is_some_and(|topic| {
                    entry.offsets.contains_key(&topic.id)
                        || members.running.contains(&member)
                            && members.time_ms.saturating_sub(topic.created_ms) < TOPIC_DISCOVERY_MS
                });
                if history.topics.len() < MAX_TOPICS {
                    let start = if was_subscribed { RaftGroupId(0) } else { start };
                    history.topics.entry(crc32c::crc32c(name.as_bytes())).or_insert(start);
                }
            }
            for pattern in &subscription.patterns {
                if history.patterns.len() < MAX_PATTERNS {
                    let mut committed = entry.offsets.keys().filter_map(|topic| image.topic_by_id(*topic));
                    let was_subscribed =
                        len_before == 0 && committed.any(|topic| pattern.matches(&topic.name));
                    history.patterns.entry(pattern.clone()).or_insert(if was_subscribed {
                        RaftGroupId(0)
                    } else {
                        now
                    });
                }
            }
        }
        if history.len() > len_before {
            self.set_group_field(id, SUBSCRIPTION_HISTORY_TAG, &history);
        }
    }
}

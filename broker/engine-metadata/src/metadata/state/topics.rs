//! Applies the commands that create, alter, delete, undelete and purge topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::ids::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};
use wire::limits::TOPIC_NAME_LEN_MAX;
use wire::topic_label::LABELS_MAX;

use super::MetadataState;
use super::remote_storage::apply_tiering_settings;
use crate::metadata::claim::ClaimKind;
use crate::metadata::command::{ChangeTopic, CommandReply, CreateTopic};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::image::{Partition, Replica, Topic};
use crate::metadata::mirror::TopicRole;
use crate::metadata::partition_list::PartitionList;
use crate::metadata::placement::eligible_brokers::candidate_brokers;
use crate::metadata::placement::even;
use crate::metadata::placement::even::PlacementCounts;
use crate::metadata::placement::hash_ring;
use crate::metadata::placement::hash_ring::PlacementCandidate;
use crate::metadata::replica_limit::ReplicaCountsByBroker;
use crate::metadata::topic::attributes::TopicAttributes;
use crate::metadata::topic::auto_partitions::AutoPartitionPolicy;
use crate::metadata::topic::cleanup_policy::CleanupPolicy;
use crate::metadata::topic::config::{REPLICATION_FACTOR_MAX, RESTORING, TopicConfig};
use crate::metadata::topic::label_settings;
use crate::metadata::topic::setting_table::{AUTO_PARTITIONS_MAX, KEY_INDEX};

/// Maximum number of partitions in a topic.
pub const PARTITIONS_MAX: u32 = 10_000;
/// Maximum number of tombstones kept for purged topics. The oldest is dropped first. A broker that returns
/// after the tombstone was dropped keeps that topic's data on its disk.
const MAX_PURGED_TOMBSTONES: usize = 100_000;

impl MetadataState {
    /// Creates a topic that is not a mirror's copy. Copies and restored topics have the offsets of their source.
    pub(super) fn create_writable_topic(
        &mut self,
        topic: &CreateTopic,
        mut attributes: TopicAttributes,
        assignment: &[Vec<BrokerId>],
    ) -> Result<CommandReply, MetadataCommandError> {
        if topic.overridden.contains(RESTORING) {
            return self.create_copy_topic(topic, attributes, assignment);
        }
        attributes.initial_offset = self.image.indexed_names.initial_offset(&topic.name, topic.time_ms);
        self.create_topic(topic, attributes, assignment)
    }

    /// Creates a topic that a mirror or a restore fills.
    pub(super) fn create_copy_topic(
        &mut self,
        topic: &CreateTopic,
        mut attributes: TopicAttributes,
        assignment: &[Vec<BrokerId>],
    ) -> Result<CommandReply, MetadataCommandError> {
        attributes.is_translated_copy = self.image.feature_level >= feature_level::TOPIC_RECORD_EPOCHS;
        self.create_topic(topic, attributes, assignment)
    }

    /// Keeps later topics with the same name from reusing the offsets of `topic`, if it has a key index.
    fn reserve_offsets(&mut self, topic: &Topic) {
        if topic.has_key_index() && self.image.feature_level >= feature_level::INITIAL_OFFSETS {
            Arc::make_mut(&mut self.image.indexed_names).insert(&topic.name, topic.attributes.initial_offset);
        }
    }

    pub(super) fn create_topic(
        &mut self,
        topic: &CreateTopic,
        attributes: TopicAttributes,
        assignment: &[Vec<BrokerId>],
    ) -> Result<CommandReply, MetadataCommandError> {
        if let Some(existing) = self.image.topics.get(&topic.id) {
            // This is the proposer's retry, and its first attempt was already applied.
            if existing.name == topic.name && existing.deleted_ms.is_none() {
                return Ok(CommandReply::TopicCreated { id: topic.id, warnings: Vec::new() });
            }
            return Err(MetadataCommandError::TopicExists { name: topic.name.clone() });
        }
        validate_topic_name(&topic.name)?;
        if self.image.names.contains_key(&topic.name) {
            return Err(MetadataCommandError::TopicExists { name: topic.name.clone() });
        }
        if !(1..=PARTITIONS_MAX).contains(&topic.partitions) {
            let reason = format!("must be between 1 and {PARTITIONS_MAX}");
            return Err(MetadataCommandError::InvalidPartitionCount {
                count: topic.partitions,
                rule: reason,
            });
        }
        if !(1..=REPLICATION_FACTOR_MAX).contains(&topic.replication_factor) {
            return Err(MetadataCommandError::InvalidReplicationFactor { factor: topic.replication_factor });
        }
        self.check_baseline_limits(&topic.name, &topic.config, topic.replication_factor, &attributes)?;
        check_cleanup_policy(&topic.overridden)?;
        check_labels(&topic.name, &attributes)?;
        let attributes = apply_tiering_settings(&topic.config, &topic.overridden, attributes)?;
        self.check_remote_location(&attributes)?;
        let candidates = self.placement_candidates(&topic.name, topic.replication_factor)?;
        let mut entry = Topic {
            id: topic.id,
            name: topic.name.clone(),
            replication_factor: topic.replication_factor,
            config: topic.config.clone(),
            overridden: topic.overridden.clone(),
            partitions: PartitionList::default(),
            created_ms: topic.time_ms,
            deleted_ms: None,
            attributes: Arc::new(attributes),
        };
        self.place_partitions(&mut entry, topic.partitions, &candidates, assignment)?;
        self.register_topic_name(topic.name.clone(), topic.id);
        Arc::make_mut(&mut self.image.topics).insert(topic.id, Arc::new(entry));
        Ok(CommandReply::TopicCreated { id: topic.id, warnings: Vec::new() })
    }

    pub(super) fn add_partitions(
        &mut self,
        id: TopicId,
        total: u32,
        assignment: &[Vec<BrokerId>],
    ) -> Result<CommandReply, MetadataCommandError> {
        let topic = self.live_topic(id)?;
        let current_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        if total == current_count {
            return Ok(CommandReply::Done);
        }
        if total < current_count || total > PARTITIONS_MAX {
            let reason = format!(
                "topic {:?} has {current_count} partitions, and the count can only be increased, up to \
                 {PARTITIONS_MAX}",
                topic.name
            );
            return Err(MetadataCommandError::InvalidPartitionCount { count: total, rule: reason });
        }
        self.check_role(id, &[TopicRole::Sealed, TopicRole::Detached])?;
        check_partition_growth(topic, total)?;
        let mut entry = Topic::clone(topic);
        let candidates = self.placement_candidates(&entry.name, entry.replication_factor)?;
        self.place_partitions(&mut entry, total, &candidates, assignment)?;
        Arc::make_mut(&mut self.image.topics).insert(id, Arc::new(entry));
        Ok(CommandReply::Done)
    }

    pub(super) fn delete_topic(
        &mut self,
        id: TopicId,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        self.check_role(id, &[TopicRole::Sealed, TopicRole::Copy])?;
        let allows_backdating = self.image.feature_level >= feature_level::SECOND_RELEASE;
        let topic = self.image.topics.get(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        if topic.attributes.protected && topic.deleted_ms.is_none() {
            return Err(MetadataCommandError::TopicProtected {
                name: topic.name.clone(),
                reduces_retention: false,
            });
        }
        self.reserve_offsets(&topic.clone());
        let topic = self.topic_mut(id)?;
        if allows_backdating && topic.deleted_ms.is_some_and(|deleted| time_ms < deleted) {
            topic.deleted_ms = Some(time_ms);
        }
        if topic.deleted_ms.is_none() {
            topic.deleted_ms = Some(time_ms);
            let name = topic.name.clone();
            let removed_id = Arc::make_mut(&mut self.image.names).remove(&name);
            assert_eq!(removed_id, Some(id), "a live topic must own its name");
            self.remove_claim_if_deleted(&ClaimKind::Topic.named(&name));
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn backdate_deletion(
        &mut self,
        id: TopicId,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        let topic = self.topic_mut(id)?;
        topic.deleted_ms = topic.deleted_ms.map(|deleted_ms| deleted_ms.min(time_ms));
        Ok(CommandReply::Done)
    }

    /// Restores a deleted topic, optionally under a new name.
    pub(super) fn undelete_topic(
        &mut self,
        id: TopicId,
        name: Option<&str>,
    ) -> Result<CommandReply, MetadataCommandError> {
        let topic = self.image.topics.get(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        let name = name.unwrap_or(&topic.name).to_owned();
        if topic.deleted_ms.is_none() {
            // This is the proposer's retry, unless another request restored the topic under a different name.
            let is_retry = topic.name == name;
            let conflict = || MetadataCommandError::TopicState {
                name: topic.name.clone(),
                rule: "the topic was already undeleted".to_owned(),
            };
            return is_retry.then_some(CommandReply::Done).ok_or_else(conflict);
        }
        validate_topic_name(&name)?;
        if self.image.names.contains_key(&name) {
            return Err(MetadataCommandError::TopicExists { name });
        }
        let counts_rename =
            topic.name != name && self.image.feature_level >= feature_level::RENAMED_TOPIC_IDS;
        let topic = self.topic_mut(id)?;
        if counts_rename {
            Arc::make_mut(&mut topic.attributes).renames = topic.attributes.renames.wrapping_add(1);
        }
        topic.deleted_ms = None;
        Arc::make_mut(&mut topic.attributes).may_have_lost_undelete = false;
        topic.name.clone_from(&name);
        self.register_topic_name(name, id);
        Ok(CommandReply::Done)
    }

    pub(super) fn purge_topic(
        &mut self,
        index: u64,
        id: TopicId,
    ) -> Result<CommandReply, MetadataCommandError> {
        if self.image.purged.contains_key(&id) {
            return Ok(CommandReply::Done);
        }
        let topic = self.image.topics.get(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        if topic.deleted_ms.is_none() {
            let reason = "the topic must be deleted before it can be purged".to_owned();
            return Err(MetadataCommandError::TopicState { name: topic.name.clone(), rule: reason });
        }
        let groups = Arc::make_mut(&mut self.image.groups);
        for partition in &topic.partitions {
            let location = groups.remove(&partition.group);
            assert_eq!(location, Some((id, partition.index)), "every partition must have its own Raft group");
            self.image
                .offset_gaps
                .remove(&wire::ids::TopicIdPartition { topic: id, partition: partition.index });
            if let Some(fenced) = self.image.fenced_replicas.get(&partition.group) {
                self.image.reinstated_replicas.remove(&fenced.except);
                self.image.recoveries.remove(&partition.group);
                Arc::make_mut(&mut self.image.fenced_replicas).remove(&partition.group);
            }
        }
        if topic.attributes.tiering_epoch > 0 {
            Arc::make_mut(&mut self.image.remote_storage).purged_topics.insert(id);
        }
        Arc::make_mut(&mut self.image.topics).remove(&id);
        let purged = Arc::make_mut(&mut self.image.purged);
        purged.insert(id, index);
        if purged.len() > MAX_PURGED_TOMBSTONES {
            let oldest = purged.iter().min_by_key(|(id, index)| (**index, **id)).map(|(id, _)| *id);
            oldest.into_iter().for_each(|oldest| _ = purged.remove(&oldest));
        }
        self.image.consumer_groups.topic_purged(id);
        self.forget_log_starts(id);
        self.image.transactions.topic_purged(id);
        self.image.mirrors.topic_purged(id);
        Ok(CommandReply::Done)
    }

    /// Enforces the limits that older brokers enforce, for as long as the cluster can have such brokers.
    fn check_baseline_limits(
        &self,
        name: &str,
        config: &TopicConfig,
        factor: u32,
        attributes: &TopicAttributes,
    ) -> Result<(), MetadataCommandError> {
        if self.image.feature_level >= feature_level::WIDER_TOPIC_SETTINGS {
            return Ok(());
        }
        check_config(config, factor)?;
        check_label_count(name, attributes.labels.len())
    }

    fn register_topic_name(&mut self, name: String, id: TopicId) {
        let previous = Arc::make_mut(&mut self.image.names).insert(name, id);
        assert_eq!(previous, None, "topic names must be unique");
    }

    pub(super) fn alter_topic(&mut self, change: &ChangeTopic) -> Result<CommandReply, MetadataCommandError> {
        let before = self.live_topic(change.id)?.clone();
        let (config, overridden, attributes) = compute_topic_change(&before, change)?;
        self.check_baseline_limits(&before.name, &config, before.replication_factor, &attributes)?;
        self.check_remote_location(&attributes)?;
        if config != before.config || overridden != before.overridden {
            let topic = self.topic_mut(change.id)?;
            (topic.config, topic.overridden) = (config, overridden);
            if !topic.has_key_index() {
                self.reserve_offsets(&before);
            }
        }
        if attributes != *before.attributes {
            self.topic_mut(change.id)?.attributes = Arc::new(attributes);
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn live_topic(&self, id: TopicId) -> Result<&Arc<Topic>, MetadataCommandError> {
        let topic = self.image.topics.get(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        if topic.deleted_ms.is_some() {
            let reason = "the topic is deleted".to_owned();
            return Err(MetadataCommandError::TopicState { name: topic.name.clone(), rule: reason });
        }
        Ok(topic)
    }

    /// Returns the brokers that can host new replicas, with their current load.
    fn placement_candidates(
        &mut self,
        topic: &str,
        factor: u32,
    ) -> Result<Vec<PlacementCandidate>, MetadataCommandError> {
        self.hosted_counts.refresh(&self.image.topics);
        let eligible = candidate_brokers(&self.image, factor);
        let count = u32::try_from(eligible.len()).unwrap_or(u32::MAX);
        if count < factor {
            return Err(MetadataCommandError::not_enough_brokers(topic, factor, &self.image));
        }
        let candidate = |b: &Arc<crate::metadata::image::BrokerEntry>| PlacementCandidate {
            id: b.id,
            rack: b.rack.clone(),
            replicas: self.hosted_counts.get(b.id).replicas,
            leaders: self.hosted_counts.get(b.id).leaders,
        };
        Ok(eligible.into_iter().map(candidate).collect())
    }

    /// Adds partitions to a topic until it has `total`.
    fn place_partitions(
        &mut self,
        topic: &mut Topic,
        total: u32,
        candidates: &[PlacementCandidate],
        manual: &[Vec<BrokerId>],
    ) -> Result<(), MetadataCommandError> {
        let current_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        if !manual.is_empty() {
            self.check_manual_assignment(topic, total - current_count, manual)?;
            self.append_partitions(topic, manual);
            Arc::make_mut(&mut topic.attributes).is_placed_manually = true;
            return Ok(());
        }
        let counts = ReplicaCountsByBroker::from_candidates(&self.image, candidates);
        let eligible: Vec<BrokerId> = candidates.iter().map(|candidate| candidate.id).collect();
        counts.check_total(&eligible, total - current_count, topic.replication_factor)?;
        let mut topic_counts: BTreeMap<BrokerId, PlacementCounts> = BTreeMap::new();
        for partition in &topic.partitions {
            for replica in &partition.replicas {
                topic_counts.entry(replica.broker).or_default().replicas += 1;
            }
            if let Some(preferred) = partition.replica(partition.preferred) {
                topic_counts.entry(preferred.broker).or_default().leaders += 1;
            }
        }
        let factor = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
        let mut assignment = if self.image.feature_level >= feature_level::SECOND_RELEASE {
            even::place_evenly(topic.id, current_count..total, factor, candidates, &topic_counts)
        } else {
            let topic_leaders = topic_counts
                .into_iter()
                .map(|(broker, broker_counts)| (broker, broker_counts.leaders))
                .collect();
            hash_ring::assign_replicas(topic.id, current_count..total, factor, candidates, &topic_leaders)
        };
        counts.enforce_limits(&mut assignment, &eligible)?;
        assert!(
            assignment.iter().all(|brokers| brokers.len() == factor),
            "every partition must be assigned all of its replicas"
        );
        self.append_partitions(topic, &assignment);
        Ok(())
    }

    /// Repeats the proposer's checks, because the topic and the brokers may have changed since.
    fn check_manual_assignment(
        &self,
        topic: &Topic,
        added: u32,
        assignment: &[Vec<BrokerId>],
    ) -> Result<(), MetadataCommandError> {
        let is_valid = |brokers: &Vec<BrokerId>| {
            let known: BTreeSet<_> = brokers.iter().filter(|id| self.image.broker(**id).is_some()).collect();
            [brokers.len(), known.len()] == [topic.replication_factor as usize; 2]
        };
        if assignment.len() != added as usize || !assignment.iter().all(is_valid) {
            let rule = "the replica assignment does not match the current partitions and brokers".to_owned();
            return Err(MetadataCommandError::TopicState { name: topic.name.clone(), rule });
        }
        let mut counts = ReplicaCountsByBroker::new(&self.image);
        assignment
            .iter()
            .flatten()
            .try_for_each(|broker| counts.check(*broker, 1).map(|()| counts.add(*broker)))
    }

    fn append_partitions(&mut self, topic: &mut Topic, assignment: &[Vec<BrokerId>]) {
        for brokers in assignment {
            let index = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            let partition = self.new_partition(PartitionIndex(index), brokers);
            let location = (topic.id, partition.index);
            let previous = Arc::make_mut(&mut self.image.groups).insert(partition.group, location);
            assert_eq!(previous, None, "Raft group ids must be unique");
            topic.partitions.push(Arc::new(partition));
        }
    }

    fn new_partition(&mut self, index: PartitionIndex, brokers: &[BrokerId]) -> Partition {
        let group = self.new_group_id();
        let replicas: Vec<Replica> =
            brokers.iter().map(|broker| Replica { id: self.new_replica_id(), broker: *broker }).collect();
        let preferred = replicas.first().map(|replica| replica.id).unwrap_or_default();
        let is_alive =
            |replica: &&Replica| self.image.broker(replica.broker).is_some_and(|broker| !broker.fenced);
        let initializer = replicas.iter().find(is_alive).map_or(preferred, |replica| replica.id);
        Partition {
            index,
            group,
            adding: None,
            removing: None,
            preferred,
            initializer,
            initial_members: replicas.clone(),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            isr: replicas.iter().map(|replica| replica.id).collect(),
            replicas,
        }
    }
}

/// Validates a topic name.
///
/// # Errors
/// [`MetadataCommandError::InvalidTopicName`], with the rule that the name violates.
pub fn validate_topic_name(name: &str) -> Result<(), MetadataCommandError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let reason = if name.is_empty() {
        "the name is empty".to_owned()
    } else if name.len() > TOPIC_NAME_LEN_MAX {
        format!("the name is longer than {TOPIC_NAME_LEN_MAX} bytes")
    } else if name == "." || name == ".." {
        "the names \".\" and \"..\" are reserved".to_owned()
    } else if let Some(bad) = name.chars().find(|c| !is_allowed(*c)) {
        format!("character {bad:?} is not one of a-z A-Z 0-9 . _ -")
    } else {
        return Ok(());
    };
    Err(MetadataCommandError::InvalidTopicName { name: name.chars().take(60).collect(), rule: reason })
}

/// Rejects a configuration whose `min_insync_replicas` exceeds the replication factor.
pub fn check_config(config: &TopicConfig, factor: u32) -> Result<(), MetadataCommandError> {
    if config.min_insync_replicas <= factor {
        return Ok(());
    }
    Err(MetadataCommandError::InvalidConfig {
        key: "min_insync_replicas".to_owned(),
        value: config.min_insync_replicas.to_string(),
        rule: format!(
            "acks=all could never succeed with {factor} replica{}",
            if factor == 1 { "" } else { "s" }
        ),
    })
}

/// Rejects a key index on a topic that is not compacted, and automatic partition growth on a topic that is.
pub fn check_cleanup_policy(overridden: &BTreeSet<String>) -> Result<(), MetadataCommandError> {
    let policy = CleanupPolicy::from_overrides(overridden);
    if let Some(growth) = AutoPartitionPolicy::from_overrides(overridden).filter(|_| policy.compacts) {
        return Err(MetadataCommandError::InvalidConfig {
            key: AUTO_PARTITIONS_MAX.to_owned(),
            value: growth.max_partitions.to_string(),
            rule:
                "a compacted topic cannot gain partitions automatically, because a key that moves to a new \
                 partition would keep its old value in the previous one"
                    .to_owned(),
        });
    }
    if policy.compacts || !policy.has_key_index {
        return Ok(());
    }
    Err(MetadataCommandError::InvalidConfig {
        key: KEY_INDEX.to_owned(),
        value: "true".to_owned(),
        rule: "a key index requires cleanup_policy compact or compact,delete".to_owned(),
    })
}

/// Rejects adding partitions to a topic with a key index, because lookups would then search the wrong partition.
pub fn check_partition_growth(topic: &Topic, total: u32) -> Result<(), MetadataCommandError> {
    if !topic.has_key_index() || u64::from(total) <= topic.partitions.len() as u64 {
        return Ok(());
    }
    let rule = format!(
        "topic {:?} has a key index, and more partitions would map its keys to other partitions",
        topic.name
    );
    Err(MetadataCommandError::InvalidPartitionCount { count: total, rule })
}

/// Computes the result of a topic change: the new configuration, the keys that the topic overrides, and its
/// attributes.
///
/// # Errors
/// [`MetadataCommandError::InvalidConfig`], [`MetadataCommandError::TopicProtected`].
pub fn compute_topic_change(
    topic: &Topic,
    change: &ChangeTopic,
) -> Result<(TopicConfig, BTreeSet<String>, TopicAttributes), MetadataCommandError> {
    let (mut config, mut overridden) = (topic.config.clone(), topic.overridden.clone());
    for setting in &change.reset {
        config.set(setting);
        setting.remove_override(&mut overridden);
    }
    for setting in &change.set {
        config.set(setting);
        setting.add_override(&mut overridden);
    }
    check_cleanup_policy(&overridden)?;
    let attributes =
        apply_tiering_settings(&config, &overridden, topic.attributes.with_change(&change.attributes))?;
    check_labels(&topic.name, &attributes)?;
    // Records removed by retention cannot be restored, whereas a deleted topic can be for a while. Lowering
    // the retention is therefore only allowed if the same command removes the protection.
    let lowers_retention = config.has_lower_retention_than(&topic.config)
        || topic.is_tiered() && !attributes.is_tiered()
        || CleanupPolicy::from_overrides(&overridden).removes_more_than(&topic.cleanup_policy());
    if topic.attributes.protected && attributes.protected && lowers_retention {
        return Err(MetadataCommandError::TopicProtected {
            name: topic.name.clone(),
            reduces_retention: true,
        });
    }
    Ok((config, overridden, attributes))
}

/// Checks that a topic does not have too many labels. Those that store Kafka's settings do not count.
///
/// # Errors
/// [`MetadataCommandError::InvalidConfig`].
pub fn check_labels(topic: &str, attributes: &TopicAttributes) -> Result<(), MetadataCommandError> {
    check_label_count(
        topic,
        attributes.labels.keys().filter(|key| label_settings::find_by_label(key).is_none()).count(),
    )
}

fn check_label_count(topic: &str, count: usize) -> Result<(), MetadataCommandError> {
    if count <= LABELS_MAX {
        return Ok(());
    }
    Err(MetadataCommandError::InvalidConfig {
        key: "labels".to_owned(),
        value: count.to_string(),
        rule: format!("topic {topic:?} can have at most {LABELS_MAX} labels"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::state::tests::{MetadataFixture, new_topic};

    #[test]
    fn limits_of_older_brokers_apply_until_the_level_is_raised() {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::WIDER_TOPIC_SETTINGS - 1 });
        let mut strict = new_topic(1, "strict", 1, 1);
        strict.config.min_insync_replicas = 2;
        let with_extra_label = |label: &str| {
            let keys = (0..LABELS_MAX).map(|n| n.to_string()).chain([label.to_owned()]);
            let attributes = TopicAttributes::new(keys.map(|key| (key, "1".to_owned())).collect(), false);
            Command::CreateTopicWithAttributes {
                topic: new_topic(2, "labeled", 1, 1),
                tagged_fields: attributes.to_fields().unwrap(),
            }
        };
        cluster.apply_err(Command::CreateTopic(strict.clone()));
        cluster.apply_err(with_extra_label("kafka/segment.ms"));

        cluster.apply_ok(Command::RaiseLevel { level: feature_level::WIDER_TOPIC_SETTINGS });
        cluster.apply_ok(Command::CreateTopic(strict));
        cluster.apply_err(with_extra_label("kafka/unknown"));
        cluster.apply_ok(with_extra_label("kafka/segment.ms"));
        assert_eq!(cluster.state.image().topic("strict").unwrap().replica_config().min_insync_replicas, 1);
    }
}

//! The metadata image: an immutable snapshot of the cluster's brokers, topics, partitions and groups, shared
//! by all readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mutant::Mutant;
use raft_store::BrokerStart;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::api_error::LeaderHint;
use wire::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, PartitionIndex, ProducerId, RaftGroupId, ReplicaId, TopicId,
    TopicIdPartition,
};

use super::claim::{Claim, ClaimedResource};
use super::cron::Cron;
use super::group_config::GroupConfig;
use super::job::{Job, JobSpec};
use super::mirror::{DETACHED_TOPICS_LEVEL, MirrorRegistry, TopicRole};
use super::partition_list::PartitionList;
use super::remote_storage::{RemoteLocation, RemoteStorageState};
use super::secret_text::SecretText;
use super::storage::tagged_fields::{TaggedFields, two_addresses};
use super::topic::attributes::TopicAttributes;
use super::topic::cleanup_policy::CleanupPolicy;
use super::topic::config::{RESTORING, TopicConfig};
use super::topic::indexed_names::IndexedNames;
use super::topic::setting_table::{CLEANUP_POLICY, KEY_INDEX, TIMESTAMP_TYPE, override_value};
use super::topic::tiering::TieringPolicy;
use crate::chunked_map::ChunkedMap;
use crate::group::ReportedLogStart;
use crate::group::skips_to_initial_offset;
use crate::group::{CatalogTopic, ConsumerGroupRegistry, Subscription, TopicCatalog};
use crate::offset_gaps::OffsetGaps;
use crate::queue::QueueDefinition;
use crate::raft::{AdvertisedListeners, FencedReplicas};
use crate::schema::SchemaRegistry;
use crate::transaction::TransactionRegistry;

/// The information with which a broker registers when it joins or restarts. Field order is part of the
/// storage format, so later additions are stored separately in [`TaggedFields`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRegistration {
    /// `node.id`.
    pub id: BrokerId,
    /// The id of the broker's data directory. A different incarnation with the same broker id means that the
    /// old disk is gone.
    pub incarnation: Uuid,
    /// The broker's replica id in the metadata group.
    pub metadata_replica: ReplicaId,
    /// The addresses for clients. Only the gRPC and HTTP addresses are serialized here.
    #[serde(with = "two_addresses")]
    pub listeners: AdvertisedListeners,
    /// Address for other brokers.
    pub peer: String,
    /// The broker's failure domain. Empty if none is configured.
    pub rack: String,
    /// The broker's software version.
    pub version: String,
}

/// The metadata of one registered broker. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEntry {
    /// The broker's latest registration.
    pub registration: BrokerRegistration,
    /// Whether the metadata leader considers the broker dead.
    pub fenced: bool,
    /// Whether the broker is draining: it receives no new replicas and transfers its leaderships to other
    /// brokers.
    pub draining: bool,
    /// Cluster time of the last change to `fenced` or `draining`, as Unix time in milliseconds.
    pub since_ms: i64,
    /// Replicas on this broker with an id below this one were lost with an earlier disk and must never vote
    /// again (I4).
    pub lost_below: ReplicaId,
    /// The registration's tagged fields, unchanged and stored separately. The tags are `LISTENERS_TAG`,
    /// `LEVEL_TAG`, `REPLICA_LIMIT_TAG` and `CLUSTER_LIMITS_TAG`.
    #[serde(skip)]
    pub tagged_fields: TaggedFields,
}

impl std::ops::Deref for BrokerEntry {
    type Target = BrokerRegistration;
    fn deref(&self) -> &BrokerRegistration {
        &self.registration
    }
}

/// Tag of the registration field with all of the broker's [`AdvertisedListeners`].
pub(crate) const LISTENERS_TAG: u32 = 1;
/// Tag of the registration field with the highest feature level that the broker supports, a `u32`.
pub const LEVEL_TAG: u32 = 2;
/// Tag of the registration field with the maximum number of replicas that the broker hosts, a `u32`.
pub(crate) const REPLICA_LIMIT_TAG: u32 = 3;
/// Tag of the registration field with the broker's `ClusterLimits`.
pub(crate) const CLUSTER_LIMITS_TAG: u32 = 4;

/// Tag of the consumer group field with the first [`RaftGroupId`] that was still unallocated when the group
/// was created.
pub(crate) const GROUP_CREATION_TAG: u32 = 1;
/// Tag of the consumer group field that [`MetadataImage::losses`] reads.
pub(crate) const GROUP_LOSSES_TAG: u32 = 2;
/// Tag of the consumer group field that [`MetadataImage::cleared_partitions`] reads.
pub(crate) const CLEARED_PARTITIONS_TAG: u32 = 4;
/// Tag of the consumer group field with the start of each subscription. Groups from before its feature level never get it.
pub(crate) const SUBSCRIPTION_HISTORY_TAG: u32 = 5;
/// Tag of the consumer group field that [`MetadataImage::negative_offsets`] reads.
pub(crate) const NEGATIVE_OFFSETS_TAG: u32 = 6;

/// The last registered start of a broker process on its data directory. Field order is part of the storage
/// format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredBrokerStart {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's incarnation (data directory id).
    pub incarnation: Uuid,
    /// Sequence number of the start.
    pub number: u64,
    /// The random token that identifies the start.
    pub token: u64,
}

impl RegisteredBrokerStart {
    /// Returns the start's number and token, without the broker's identity.
    pub fn start(&self) -> BrokerStart {
        BrokerStart { number: self.number, token: self.token }
    }
}

/// The lifecycle state of a registered broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerState {
    /// In full service.
    Alive,
    /// Considered dead by the metadata leader.
    Fenced,
    /// In service, but about to leave.
    Draining,
}

impl BrokerState {
    /// Returns the user-facing name of the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Fenced => "fenced",
            Self::Draining => "draining",
        }
    }
}

impl BrokerEntry {
    /// Returns the broker's state. `Fenced` takes precedence over `Draining`.
    pub fn state(&self) -> BrokerState {
        match (self.fenced, self.draining) {
            (true, _) => BrokerState::Fenced,
            (false, true) => BrokerState::Draining,
            (false, false) => BrokerState::Alive,
        }
    }

    /// Returns the entry with the given tagged fields, and applies the listeners that they contain.
    pub(crate) fn with_tagged_fields(mut self, tagged_fields: TaggedFields) -> Self {
        if let Some(listeners) = tagged_fields.get(LISTENERS_TAG) {
            self.registration.listeners = listeners;
        }
        self.tagged_fields = tagged_fields;
        self
    }

    /// Builds a hint that redirects clients of `listener` to this broker's listener of the same name. This
    /// broker leads the partition as of `epoch`.
    pub fn leader_hint(&self, listener: &str, epoch: LeaderEpoch) -> LeaderHint {
        let address = self.listeners.address(listener).unwrap_or_default().to_owned();
        LeaderHint { broker: self.id, address, epoch }
    }

    /// Returns true if new replicas may be placed on this broker.
    pub fn is_eligible(&self) -> bool {
        !self.fenced && !self.draining
    }
}

/// One replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// The replica id in the partition's Raft group.
    pub id: ReplicaId,
    /// The broker that hosts the replica.
    pub broker: BrokerId,
}

/// The metadata of one partition. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The partition index within the topic.
    pub index: PartitionIndex,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The voters, in order of placement.
    pub replicas: Vec<Replica>,
    /// The replica that is being added. It is a learner until it has caught up.
    pub adding: Option<Replica>,
    /// The replica that is being removed, or replaced by `adding`. It stays in `replicas` until the move
    /// completes.
    pub removing: Option<ReplicaId>,
    /// The preferred leader.
    pub preferred: ReplicaId,
    /// The replica that initializes the Raft group, if that has not happened yet.
    pub initializer: ReplicaId,
    /// The initial membership of the Raft group, fixed at creation. Every initializer uses exactly this set.
    pub initial_members: Vec<Replica>,
    /// The last reported leader. `None` if no leader has reported yet, or if its broker has since been
    /// fenced.
    pub leader: Option<ReplicaId>,
    /// The epoch of the last reported leader. It never decreases.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync replicas, as last reported by the leader. Never empty.
    pub isr: Vec<ReplicaId>,
}

impl Partition {
    /// Looks up a replica by id, including the one that is being added.
    pub fn replica(&self, id: ReplicaId) -> Option<Replica> {
        self.replicas.iter().chain(&self.adding).find(|replica| replica.id == id).copied()
    }

    /// Returns the replica on `broker`. A replica that is being added takes precedence over the one that it
    /// replaces.
    pub fn replica_on(&self, broker: BrokerId) -> Option<Replica> {
        self.adding.iter().chain(&self.replicas).find(|replica| replica.broker == broker).copied()
    }

    /// Returns the voters and the replica that is being added, if any.
    pub fn all_replicas(&self) -> impl Iterator<Item = Replica> + '_ {
        self.replicas.iter().chain(&self.adding).copied()
    }

    /// Returns each broker that hosts a replica once, even while a broker that lost its disk has both an old
    /// and a new replica.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let is_replaced =
            |old: &&Replica| self.adding.is_some_and(|new| new.broker == old.broker && new.id != old.id);
        let remaining = self.replicas.iter().filter(move |old| !is_replaced(old));
        remaining.chain(&self.adding).map(|replica| replica.broker)
    }

    /// The broker of the reported leader.
    pub fn leader_broker(&self) -> Option<BrokerId> {
        self.leader.and_then(|leader| self.replica(leader)).map(|replica| replica.broker)
    }

    /// Returns true if a replica is being added or removed.
    pub fn is_moving(&self) -> bool {
        self.adding.is_some() || self.removing.is_some()
    }

    /// Returns true if at least one voter is not in the ISR.
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }
}

/// The metadata of one topic. Unchanged partitions are shared with older images. Field order is part of the
/// storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The topic's permanent identity. The name is only an alias.
    pub id: TopicId,
    /// Name, unique among topics that are not deleted.
    pub name: String,
    /// Number of replicas per partition.
    pub replication_factor: u32,
    /// The effective settings.
    pub config: TopicConfig,
    /// Canonical names of the settings that are overridden for this topic. All others have their defaults.
    /// Settings that were introduced after [`TopicConfig`] also store their value here, as `name=value`.
    pub overridden: BTreeSet<String>,
    /// The partitions, indexed by partition number. Stored separately.
    #[serde(skip)]
    pub partitions: PartitionList<Partition>,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
    /// Deletion time, as Unix time in milliseconds. The data is kept until the topic is purged.
    pub deleted_ms: Option<i64>,
    /// The topic's labels and deletion protection. Stored separately.
    #[serde(skip)]
    pub attributes: Arc<TopicAttributes>,
}

impl Topic {
    /// Looks up a partition by index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    /// Returns true if records carry the leader's append time instead of the producer's timestamp.
    pub fn has_append_time(&self) -> bool {
        self.overridden.contains(TIMESTAMP_TYPE)
    }

    /// Returns the first offset that a partition with this log start offset has ever had. The result is `log_start`
    /// for a mirrored or restored copy of a recreated topic.
    pub fn first_offset(&self, log_start: Offset) -> Offset {
        let initial = self.attributes.initial_offset;
        if skips_to_initial_offset(initial, log_start) { log_start } else { initial }
    }

    /// Returns true while the topic is being restored from a backup; see [`RESTORING`].
    pub fn is_restoring(&self) -> bool {
        self.overridden.contains(RESTORING)
    }

    /// Returns the topic's cleanup policy.
    pub fn cleanup_policy(&self) -> CleanupPolicy {
        CleanupPolicy::from_overrides(&self.overridden)
    }

    /// Returns true if the topic is compacted. This is called for every write.
    pub fn is_compacted(&self) -> bool {
        override_value(&self.overridden, CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
    }

    /// Returns the topic's settings for tiered storage.
    pub fn tiering(&self) -> TieringPolicy {
        TieringPolicy::new(&self.config, &self.attributes)
    }

    /// Returns true if tiered storage is enabled for the topic.
    pub fn is_tiered(&self) -> bool {
        self.attributes.is_tiered()
    }

    /// The number of in-sync replicas that a write with `acks=all` requires. As in Kafka, it never exceeds the
    /// replication factor.
    pub fn effective_min_insync_replicas(&self) -> u32 {
        self.config.min_insync_replicas.min(self.replication_factor)
    }

    /// The configuration that the topic's replicas enforce.
    pub fn replica_config(&self) -> TopicConfig {
        TopicConfig { min_insync_replicas: self.effective_min_insync_replicas(), ..self.config.clone() }
    }

    /// Returns true if the topic has a key index. This is called for every write.
    pub fn has_key_index(&self) -> bool {
        override_value(&self.overridden, KEY_INDEX) == Some("true")
    }

    fn collect_changed_groups(&self, old: &Self, changed: &mut BTreeSet<RaftGroupId>) {
        let is_same_state = self.deleted_ms == old.deleted_ms && self.overridden == old.overridden;
        let is_unchanged = is_same_state
            && self.config == old.config
            && self.name == old.name
            && self.tiering() == old.tiering();
        if is_unchanged {
            changed.extend(self.partitions.changed_since(&old.partitions).map(|partition| partition.group));
        } else {
            changed.extend(self.partitions.iter().map(|partition| partition.group));
        }
    }
}

/// The latest unclean recovery of a partition. Field order is part of the storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecovery {
    /// The number of offsets that the survivor skips.
    pub gap: u64,
    /// The last reported epoch before the recovery. The survivor forces its membership in a later one.
    pub previous_epoch: LeaderEpoch,
}

/// A member of the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MetadataGroupMember {
    /// The member's replica id in the metadata group.
    pub replica: ReplicaId,
    /// The member's broker.
    pub broker: BrokerId,
}

/// A replica that this broker should run.
#[derive(Debug, Clone)]
pub struct DesiredLocalReplica {
    /// The topic.
    pub topic: Arc<Topic>,
    /// The partition.
    pub partition: Arc<Partition>,
    /// The replica.
    pub replica: Replica,
    /// The partition's replicas that were fenced by an unclean recovery.
    pub fenced_replicas: FencedReplicas,
}

/// The complete cluster metadata as of one log index. Cheap to share, and immutable once published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataImage {
    /// Raft index of the last entry that the image includes. It increases with each image.
    pub version: u64,
    /// The cluster id. Nil until the cluster is formed.
    pub cluster_id: Uuid,
    /// The cluster name.
    pub cluster_name: String,
    /// The cluster's feature level, which all brokers support. It gates new commands.
    pub feature_level: u32,
    /// All registered brokers.
    pub brokers: BTreeMap<BrokerId, Arc<BrokerEntry>>,
    /// All topics, including deleted ones that have not been purged.
    pub topics: Arc<ChunkedMap<TopicId, Arc<Topic>>>,
    /// Names of topics that are not deleted.
    pub names: Arc<ChunkedMap<String, TopicId>>,
    /// Maps each Raft group to its partition.
    pub groups: Arc<ChunkedMap<RaftGroupId, (TopicId, PartitionIndex)>>,
    /// Purged topics, whose data may be deleted permanently, with the log index of the purge command.
    pub purged: Arc<ChunkedMap<TopicId, u64>>,
    /// Voters of the metadata group.
    pub metadata_voters: Vec<MetadataGroupMember>,
    /// Learners of the metadata group.
    pub metadata_learners: Vec<MetadataGroupMember>,
    /// The next replica id to allocate. Ids at or above it are unknown to this image.
    pub next_replica: ReplicaId,
    /// The next producer id to allocate. As of this image, no id at or above it has been allocated.
    pub next_producer: ProducerId,
    /// Consumer groups with their offsets. (`groups` are Raft groups.)
    pub consumer_groups: ConsumerGroupRegistry,
    /// The tagged fields of consumer groups, including unknown ones. The known tags are `GROUP_CREATION_TAG`
    /// and `GROUP_LOSSES`.
    pub group_fields: Arc<ChunkedMap<GroupId, TaggedFields>>,
    /// The log start offsets of partitions that have too many groups to record the lost records of each.
    pub reported_log_starts: ChunkedMap<TopicIdPartition, ReportedLogStart>,
    /// The settings of each group ID that has any. The group need not exist.
    pub group_configs: Arc<ChunkedMap<GroupId, GroupConfig>>,
    /// The last registered start of each broker. A data directory that does not contain this start is an old
    /// copy.
    pub starts: Arc<BTreeMap<BrokerId, RegisteredBrokerStart>>,
    /// Queues, which are groups that distribute individual records instead of partitions.
    pub queues: Arc<BTreeMap<GroupId, Arc<QueueDefinition>>>,
    /// The total size of the settings of `queues`, for their limit. Not stored.
    pub queue_bytes: usize,
    /// Users, ACLs and API keys, in the text form that [`crate::security`] parses.
    pub security_entries: Arc<ChunkedMap<String, SecretText>>,
    /// The total size of `security_entries`, for their limit. Not stored.
    pub security_bytes: usize,
    /// The replicas that were fenced when their partition was recovered without its quorum.
    pub fenced_replicas: Arc<BTreeMap<RaftGroupId, FencedReplicas>>,
    /// The latest unclean recovery of each partition that has had one.
    pub recoveries: ChunkedMap<RaftGroupId, PartitionRecovery>,
    /// The lost replicas from which a recovery has continued, each with the ID of its data directory.
    pub reinstated_replicas: ChunkedMap<ReplicaId, Uuid>,
    /// See [`MetadataImage::offset_gaps`].
    pub offset_gaps: ChunkedMap<TopicIdPartition, OffsetGaps>,
    /// Operator jobs by number, including recently ended ones.
    pub jobs: Arc<BTreeMap<u64, Arc<Job>>>,
    /// Maps the incarnations (data directories) of removed brokers to their broker ids.
    pub removed_brokers: Arc<BTreeMap<Uuid, BrokerId>>,
    /// Producer transactions.
    pub transactions: TransactionRegistry,
    /// The schema registry.
    pub schemas: SchemaRegistry,
    /// Mirrors, and the roles of the topics that take part in one.
    pub mirrors: MirrorRegistry,
    /// The names of former topics with a key index.
    pub indexed_names: Arc<IndexedNames>,
    /// Cron schedules by name.
    pub crons: Arc<ChunkedMap<String, Cron>>,
    /// The owners of resources.
    pub claims: Arc<ChunkedMap<ClaimedResource, Claim>>,
    /// The cluster-wide state of tiered storage.
    pub remote_storage: Arc<RemoteStorageState>,
}

impl TopicCatalog for MetadataImage {
    fn by_name(&self, name: &str) -> Option<CatalogTopic> {
        self.topic(name).map(|topic| shape(topic))
    }

    fn by_id(&self, id: TopicId) -> Option<CatalogTopic> {
        self.topic_by_id(id).filter(|topic| topic.deleted_ms.is_none()).map(|topic| shape(topic))
    }

    fn for_each_topic(&self, visit: &mut dyn FnMut(&str, CatalogTopic)) {
        let skips_detached = self.feature_level >= DETACHED_TOPICS_LEVEL;
        let topics = self.live_topics().filter(|topic| !(skips_detached && self.is_detached(&topic.name)));
        topics.for_each(|topic| visit(&topic.name, shape(topic)));
    }
}

fn shape(topic: &Topic) -> CatalogTopic {
    CatalogTopic { id: topic.id, partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX) }
}

impl MetadataImage {
    /// Returns the stored settings of a group ID.
    pub fn group_config(&self, group: &GroupId) -> &GroupConfig {
        static DEFAULTS: GroupConfig = GroupConfig::new();
        self.group_configs.get(group).unwrap_or(&DEFAULTS)
    }

    /// Looks up a topic by name. Deleted topics are not found.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(name)?)
    }

    /// Returns the topics that a subscription matches, ordered by name. All topics are scanned only if the
    /// subscription has patterns.
    pub fn covered_topics(&self, topics: &Subscription) -> Vec<&Arc<Topic>> {
        if topics.patterns.is_empty() {
            return topics.topics.iter().filter_map(|name| self.topic(name)).collect();
        }
        self.live_topics().filter(|topic| self.is_subscribed(topics, &topic.name)).collect()
    }

    /// True if a subscription names the topic, or matches it with a pattern and the topic is not detached.
    pub fn is_subscribed(&self, topics: &Subscription, name: &str) -> bool {
        topics.topics.contains(name) || topics.covers(name) && !self.is_detached(name)
    }

    /// True if a mirror has detached the topic. Patterns skip it, because another cluster has already processed
    /// or discarded its records.
    pub fn is_detached(&self, name: &str) -> bool {
        self.names.get(name).is_some_and(|id| self.mirrors.role(*id) == TopicRole::Detached)
    }

    /// Returns the queues that read at least one of `topics`.
    pub fn queues_reading(&self, topics: &[TopicId]) -> Vec<Arc<QueueDefinition>> {
        let topics: Vec<&Arc<Topic>> = topics.iter().filter_map(|id| self.topic_by_id(*id)).collect();
        let reads_any = |queue: &&Arc<QueueDefinition>| {
            topics.iter().any(|topic| queue.settings.topics.covers(&topic.name))
        };
        self.queues.values().filter(reads_any).cloned().collect()
    }

    /// Looks up a topic by id, including deleted topics.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// Looks up a partition by topic id and index.
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.topics.get(&topic)?.partition(index)
    }

    /// Looks up the topic and partition of a Raft group.
    pub fn group(&self, group: RaftGroupId) -> Option<(&Arc<Topic>, &Arc<Partition>)> {
        let (topic, index) = self.groups.get(&group)?;
        let topic = self.topics.get(topic)?;
        Some((topic, topic.partition(*index)?))
    }

    /// Returns true if the partition was created after the consumer group. Returns false if that is unknown.
    pub fn is_newer_than_group(&self, group: &GroupId, target: TopicIdPartition) -> bool {
        if mutant::is_active(Mutant::NewPartitionsFromLatest) {
            return false;
        }
        let creation_point = || self.group_fields.get(group)?.get::<RaftGroupId>(GROUP_CREATION_TAG);
        self.partition(target.topic, target.partition).is_some_and(|partition| {
            creation_point().is_some_and(|creation_point| partition.group >= creation_point)
                && !self.cleared_partitions(group).contains(&partition.group)
        })
    }

    /// The partitions that do not count as newer than a group, because it has committed a negative offset in them.
    pub(crate) fn cleared_partitions(&self, group: &GroupId) -> Vec<RaftGroupId> {
        self.group_fields.get(group).and_then(|fields| fields.get(CLEARED_PARTITIONS_TAG)).unwrap_or_default()
    }

    /// Looks up a broker by id.
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerEntry>> {
        self.brokers.get(&id)
    }

    /// The broker of a partition's reported leader.
    pub fn leader_broker(&self, partition: &Partition) -> Option<&Arc<BrokerEntry>> {
        self.brokers.get(&partition.leader_broker()?)
    }

    /// Returns the topics that are not deleted, ordered by name.
    pub fn live_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|id| self.topics.get(id))
    }

    /// Returns the replicas that `broker` should run. This includes replicas of deleted topics that have not
    /// been purged, which accept no requests but must be kept. It excludes replicas that were lost with an
    /// earlier disk, which must never vote again.
    pub fn local_replicas(&self, broker: BrokerId) -> Vec<DesiredLocalReplica> {
        let mut found = Vec::new();
        for topic in self.topics.values() {
            for partition in &topic.partitions {
                found.extend(self.partition_replicas_on(broker, topic, partition));
            }
        }
        found
    }

    /// Like [`Self::local_replicas`], for a single Raft group.
    pub fn local_replicas_of(&self, group: RaftGroupId, broker: BrokerId) -> Vec<DesiredLocalReplica> {
        let found = self.group(group).into_iter();
        found.flat_map(|(topic, partition)| self.partition_replicas_on(broker, topic, partition)).collect()
    }

    fn partition_replicas_on<'a>(
        &'a self,
        broker: BrokerId,
        topic: &'a Arc<Topic>,
        partition: &'a Arc<Partition>,
    ) -> impl Iterator<Item = DesiredLocalReplica> + 'a {
        let is_local = move |replica: &Replica| replica.broker == broker && !self.is_lost(*replica);
        let fenced_replicas = self.fenced_replicas(partition.group);
        let to_local_replica = move |replica| DesiredLocalReplica {
            topic: topic.clone(),
            partition: partition.clone(),
            replica,
            fenced_replicas,
        };
        partition.all_replicas().filter(is_local).map(to_local_replica)
    }

    /// Returns the replicas of a partition that were fenced by an unclean recovery.
    pub fn fenced_replicas(&self, group: RaftGroupId) -> FencedReplicas {
        self.fenced_replicas.get(&group).copied().unwrap_or_default()
    }

    /// Returns the Raft groups of the partitions that differ from the image `before`, or whose topic was
    /// reconfigured or deleted.
    ///
    /// Unchanged topics are shared by both images and are skipped.
    pub fn groups_changed_since(&self, before: &Self) -> BTreeSet<RaftGroupId> {
        let mut changed = BTreeSet::new();
        if Arc::ptr_eq(&self.topics, &before.topics) {
            return changed;
        }
        for change in self.topics.changes_since(&before.topics, Arc::ptr_eq) {
            if let Some((old, topic)) = change.before.zip(change.after) {
                topic.collect_changed_groups(old, &mut changed);
            } else if let Some(topic) = change.before.or(change.after) {
                changed.extend(topic.partitions.iter().map(|partition| partition.group));
            }
        }
        changed
    }

    /// Returns true if the replica's data was lost with an earlier disk of its broker.
    pub fn is_lost(&self, replica: Replica) -> bool {
        self.brokers.get(&replica.broker).is_some_and(|broker| {
            replica.id < broker.lost_below
                && self.reinstated_replicas.get(&replica.id) != Some(&broker.incarnation)
        })
    }

    /// Returns true if a replica is lost or corrupt. Only such a replica is replaced on its own broker.
    pub fn awaits_rebuild(&self, partition: &Partition, replica: Replica) -> bool {
        self.is_lost(replica)
            || partition.adding.is_some_and(|new| new.broker == replica.broker && new != replica)
    }

    /// Returns true if a broker may delete or quarantine a replica that it finds in its data directory (I11).
    ///
    /// Absence from the image is not sufficient, because a stale image lacks newer replicas. Either the topic
    /// was explicitly purged, or the image is provably newer than the replica and does not list it.
    pub fn may_remove(&self, topic: TopicId, group: RaftGroupId, replica: ReplicaId) -> bool {
        if self.purged.contains_key(&topic) {
            return true;
        }
        match self.groups.get(&group).and_then(|(id, index)| Some((id, self.partition(*id, *index)?))) {
            Some((id, partition)) => {
                *id == topic && replica < self.next_replica && partition.replica(replica).is_none()
            }
            None => self.predates_recovery(replica),
        }
    }

    /// Number of partitions of topics that are not deleted.
    pub fn partition_count(&self) -> usize {
        let live = self.topics.values().filter(|topic| topic.deleted_ms.is_none());
        live.map(|topic| topic.partitions.len()).sum()
    }

    /// Returns the location of remote storage if a topic is tiered, even one that is deleted but not purged.
    pub fn remote_location_in_use(&self) -> Option<&RemoteLocation> {
        self.remote_storage.location.as_ref().filter(|_| self.topics.values().any(|topic| topic.is_tiered()))
    }

    /// Returns the advice for a partition that has no usable replica.
    pub fn lost_partition_remedy(&self, group: RaftGroupId) -> &'static str {
        match self.group(group).is_some_and(|(topic, _)| topic.is_tiered()) {
            true => "copy the uploaded records into a new topic with the command `backup restore-tiered`",
            false => "delete the topic",
        }
    }

    /// Jobs that have not ended.
    pub fn running_jobs(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.jobs.values().filter(|job| job.end.is_none())
    }

    /// Returns true if a job to remove `broker` from the cluster is running.
    pub fn is_leaving(&self, broker: BrokerId) -> bool {
        self.running_jobs().any(|job| job.start.spec == JobSpec::Remove { broker })
    }

    /// True once the cluster's first command was applied.
    pub fn is_formed(&self) -> bool {
        !self.cluster_id.is_nil()
    }
}

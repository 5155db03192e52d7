//! What the cluster is made of, as one immutable value that readers share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use disk::mutant::{self, Mutant};
use raft_store::Start;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::api_error::LeaderHint;
use wire::ids::{
    BrokerId, GroupId, LeaderEpoch, PartitionIndex, ProducerId, RaftGroupId, ReplicaId, TopicId,
    TopicIdPartition,
};

use super::cleanup::{self, CLEANUP_POLICY, Cleanup};
use super::fields::{Fields, two_addresses};
use super::job::{Job, Order};
use super::marks::Marks;
use super::secret_text::SecretText;
use super::topic_config::{RESTORING, TIMESTAMP_TYPE, TopicConfig};
use crate::group::{Groups, Subscription, TopicCatalog, TopicShape};
use crate::queue::Queue;
use crate::raft::{Barred, Listeners};
use crate::transaction::Transactions;

/// What a broker says of itself when it joins or comes back. Field order is part of the stored format. What it gained since stands
/// in [`Fields`] beside it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRegistration {
    /// `node.id`.
    pub id: BrokerId,
    /// The data directory: another one under the same id means that the old disk is gone.
    pub incarnation: Uuid,
    /// Its id in the metadata group.
    pub metadata_replica: ReplicaId,
    /// Where clients reach it. Only the addresses for gRPC and HTTP are written here.
    #[serde(with = "two_addresses")]
    pub listeners: Listeners,
    /// Address for other brokers.
    pub peer: String,
    /// Failure domain; empty = none told.
    pub rack: String,
    /// Version of the software.
    pub version: String,
}

/// One broker as the cluster knows it. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEntry {
    /// What it said of itself last.
    pub registration: BrokerRegistration,
    /// The metadata leader believes it dead.
    pub fenced: bool,
    /// It gets no new replicas and gives its leaderships away.
    pub draining: bool,
    /// When `fenced` or `draining` last changed, by the brokers' time. Unit: ms since 1970.
    pub since_ms: i64,
    /// Replicas on this broker with a lower id went with an earlier disk: they must never vote again (I4).
    pub lost_below: ReplicaId,
    /// What it registered beside that, as it came; stored apart. The numbers are `LISTENERS`, `LEVEL` and `REPLICA_LIMIT`.
    #[serde(skip)]
    pub gained: Fields,
}

impl std::ops::Deref for BrokerEntry {
    type Target = BrokerRegistration;
    fn deref(&self) -> &BrokerRegistration {
        &self.registration
    }
}

/// Field of a registration: all [`Listeners`] of the broker.
pub(crate) const LISTENERS: u32 = 1;
/// Field of a registration: the highest feature level that the broker knows, a `u32`.
pub const LEVEL: u32 = 2;
/// Field of a registration: the maximum number of replicas that the broker hosts, a `u32`.
pub(crate) const REPLICA_LIMIT: u32 = 3;

/// Field of a consumer group: the first Raft group that was not given out when it began, a [`RaftGroupId`].
pub(crate) const GROUP_BEGAN: u32 = 1;

/// The last registered start of a broker on its data directory. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartEntry {
    /// The broker.
    pub broker: BrokerId,
    /// The data directory.
    pub incarnation: Uuid,
    /// Number of the start.
    pub number: u64,
    /// Its random token.
    pub token: u64,
}

impl StartEntry {
    /// The start without whose it is.
    pub fn start(&self) -> Start {
        Start { number: self.number, token: self.token }
    }
}

/// Whether a broker takes part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerState {
    /// In full service.
    Alive,
    /// Believed dead by the metadata leader.
    Fenced,
    /// In service, but about to leave.
    Draining,
}

impl BrokerState {
    /// The word that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Fenced => "fenced",
            Self::Draining => "draining",
        }
    }
}

impl BrokerEntry {
    /// Whether the broker takes part; a dead one is fenced even while it drains.
    pub fn state(&self) -> BrokerState {
        match (self.fenced, self.draining) {
            (true, _) => BrokerState::Fenced,
            (false, true) => BrokerState::Draining,
            (false, false) => BrokerState::Alive,
        }
    }

    /// The broker with the fields that its registration gained after the first format.
    pub(crate) fn with_gained(mut self, gained: Fields) -> Self {
        if let Some(listeners) = gained.get(LISTENERS) {
            self.registration.listeners = listeners;
        }
        self.gained = gained;
        self
    }

    /// Sends clients of a listener to this broker, which leads a partition since an epoch: to its listener of the same name.
    pub fn hint(&self, listener: &str, epoch: LeaderEpoch) -> LeaderHint {
        let address = self.listeners.address(listener).unwrap_or_default().to_owned();
        LeaderHint { broker: self.id, address, epoch }
    }

    /// True if new replicas may go there.
    pub fn is_eligible(&self) -> bool {
        !self.fenced && !self.draining
    }
}

/// One replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// Its id in the partition's Raft group.
    pub id: ReplicaId,
    /// The broker that carries it.
    pub broker: BrokerId,
}

/// One partition. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Number within the topic.
    pub index: PartitionIndex,
    /// Its Raft group.
    pub group: RaftGroupId,
    /// The voters, in order of placement.
    pub replicas: Vec<Replica>,
    /// A replica on its way in: a learner until it has caught up.
    pub adding: Option<Replica>,
    /// The replica that `adding` takes the place of; still in `replicas` until then.
    pub removing: Option<ReplicaId>,
    /// Who should lead when all is well.
    pub preferred: ReplicaId,
    /// Who initialises the group if that has not happened yet.
    pub initializer: ReplicaId,
    /// The membership that the group begins with, fixed at creation: whoever initialises it uses this very set.
    pub initial_members: Vec<Replica>,
    /// Who leads, as last reported; `None` = nobody reported, or its broker was fenced since.
    pub leader: Option<ReplicaId>,
    /// Epoch of the last reported leader; never goes back.
    pub leader_epoch: LeaderEpoch,
    /// Replicas in sync, as the leader last reported; never empty.
    pub isr: Vec<ReplicaId>,
}

impl Partition {
    /// The replica of an id, also one that is on its way in.
    pub fn replica(&self, id: ReplicaId) -> Option<Replica> {
        self.replicas.iter().chain(&self.adding).find(|replica| replica.id == id).copied()
    }

    /// The replica that a broker carries now; the one on its way in wins over the one it replaces.
    pub fn replica_on(&self, broker: BrokerId) -> Option<Replica> {
        self.adding.iter().chain(&self.replicas).find(|replica| replica.broker == broker).copied()
    }

    /// All replicas: the voters and the one on its way in.
    pub fn all_replicas(&self) -> impl Iterator<Item = Replica> + '_ {
        self.replicas.iter().chain(&self.adding).copied()
    }

    /// The brokers with a replica, each once: one that lost its disk gets a new replica in place of the old one.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let is_replaced =
            |old: &&Replica| self.adding.is_some_and(|new| new.broker == old.broker && new.id != old.id);
        let stay = self.replicas.iter().filter(move |old| !is_replaced(old));
        stay.chain(&self.adding).map(|replica| replica.broker)
    }

    /// The broker of the reported leader.
    pub fn leader_broker(&self) -> Option<BrokerId> {
        self.leader.and_then(|leader| self.replica(leader)).map(|replica| replica.broker)
    }

    /// True if a replica is on its way in or out.
    pub fn is_moving(&self) -> bool {
        self.adding.is_some() || self.removing.is_some()
    }

    /// True if fewer replicas are in sync than there should be.
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }
}

/// One topic. Partitions are shared with older images until they change. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Identity; the name is an alias.
    pub id: TopicId,
    /// Name, unique among topics that are not deleted.
    pub name: String,
    /// Replicas of each partition.
    pub replication_factor: u32,
    /// Settings in force.
    pub config: TopicConfig,
    /// Canonical names of settings that were set for this topic; the others are defaults. Those that came after [`TopicConfig`] have
    /// their value here: `name=value`.
    pub overridden: BTreeSet<String>,
    /// Partitions, at the place of their number; stored apart.
    #[serde(skip)]
    pub partitions: Vec<Arc<Partition>>,
    /// When it was created. Unit: ms since 1970.
    pub created_ms: i64,
    /// When it was deleted; its data stays until it is purged.
    pub deleted_ms: Option<i64>,
    /// Its labels, and whether it may be deleted; stored apart.
    #[serde(skip)]
    pub marks: Arc<Marks>,
}

impl Topic {
    /// The partition of a number.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    /// True if records have the time at which the leader took them, and not that of their producers.
    pub fn has_append_time(&self) -> bool {
        self.overridden.contains(TIMESTAMP_TYPE)
    }

    /// True while it is filled out of a backup: see [`RESTORING`].
    pub fn is_restoring(&self) -> bool {
        self.overridden.contains(RESTORING)
    }

    /// What becomes of its old records.
    pub fn cleanup(&self) -> Cleanup {
        Cleanup::of(&self.overridden)
    }

    /// True if only the newest record of each key stays. Asked for each write.
    pub fn is_compacted(&self) -> bool {
        cleanup::value(&self.overridden, CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
    }

    fn changed_since(&self, old: &Self, changed: &mut BTreeSet<RaftGroupId>) {
        let is_same_state = self.deleted_ms == old.deleted_ms && self.overridden == old.overridden;
        let as_before = is_same_state && self.config == old.config;
        for (at, partition) in self.partitions.iter().enumerate() {
            let same = old.partitions.get(at).is_some_and(|old| Arc::ptr_eq(old, partition));
            if !as_before || !same {
                changed.insert(partition.group);
            }
        }
    }
}

/// A member of the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MetadataMember {
    /// Its id in the metadata group.
    pub replica: ReplicaId,
    /// Its broker.
    pub broker: BrokerId,
}

/// A replica that this broker should run.
#[derive(Debug, Clone)]
pub struct LocalReplica {
    /// The topic.
    pub topic: Arc<Topic>,
    /// The partition.
    pub partition: Arc<Partition>,
    /// The replica.
    pub replica: Replica,
    /// Replicas of the partition that were given up.
    pub barred: Barred,
}

/// The whole of what the metadata group has decided up to one index. Cheap to share, never changed once published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataImage {
    /// Raft index of the last entry in it; grows with each image.
    pub version: u64,
    /// The cluster; nil until the first entries were applied.
    pub cluster_id: Uuid,
    /// Its name.
    pub cluster_name: String,
    /// Feature level that all brokers understand; gates new commands.
    pub feature_level: u32,
    /// Every broker that ever registered.
    pub brokers: BTreeMap<BrokerId, Arc<BrokerEntry>>,
    /// Topics, also deleted ones whose data is still kept.
    pub topics: Arc<BTreeMap<TopicId, Arc<Topic>>>,
    /// Names of topics that are not deleted.
    pub names: Arc<BTreeMap<String, TopicId>>,
    /// Which partition a Raft group belongs to.
    pub groups: Arc<BTreeMap<RaftGroupId, (TopicId, PartitionIndex)>>,
    /// Topics whose data may be removed for good, and the index of the command that said so.
    pub purged: Arc<BTreeMap<TopicId, u64>>,
    /// Voters of the metadata group.
    pub metadata_voters: Vec<MetadataMember>,
    /// Learners of the metadata group.
    pub metadata_learners: Vec<MetadataMember>,
    /// The next replica id: one at or above it is unknown to this image.
    pub next_replica: ReplicaId,
    /// The next producer id: one at or above it was given to nobody that this image knows of.
    pub next_producer: ProducerId,
    /// Consumer groups with their offsets. (`groups` are Raft groups.)
    pub consumer_groups: Groups,
    /// What consumer groups gained beside that, as it came. The number is `GROUP_BEGAN`.
    pub group_fields: Arc<BTreeMap<GroupId, Fields>>,
    /// The last registered start of each broker: a data directory that lacks it is an old copy.
    pub starts: Arc<BTreeMap<BrokerId, StartEntry>>,
    /// Groups that share out records and not partitions.
    pub queues: Arc<BTreeMap<GroupId, Arc<Queue>>>,
    /// Users, rules and keys, as texts that [`crate::security`] reads.
    pub secured: Arc<BTreeMap<String, SecretText>>,
    /// Replicas that were given up when their partition went on without its majority.
    pub barred: Arc<BTreeMap<RaftGroupId, Barred>>,
    /// Orders of operators by number, those that ended lately too.
    pub jobs: Arc<BTreeMap<u64, Arc<Job>>>,
    /// Data directories of brokers that were removed, with the brokers.
    pub removed: Arc<BTreeMap<Uuid, BrokerId>>,
    /// Transactions of producers.
    pub transactions: Transactions,
}

impl TopicCatalog for MetadataImage {
    fn by_name(&self, name: &str) -> Option<TopicShape> {
        self.topic(name).map(|topic| shape(topic))
    }

    fn by_id(&self, id: TopicId) -> Option<TopicShape> {
        self.topic_by_id(id).filter(|topic| topic.deleted_ms.is_none()).map(|topic| shape(topic))
    }

    fn each(&self, visit: &mut dyn FnMut(&str, TopicShape)) {
        self.live_topics().for_each(|topic| visit(&topic.name, shape(topic)));
    }
}

fn shape(topic: &Topic) -> TopicShape {
    TopicShape { id: topic.id, partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX) }
}

impl MetadataImage {
    /// The topic of a name, if it is not deleted.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(name)?)
    }

    /// The topics that a subscription includes, by name. Only for patterns all topics are looked at.
    pub fn covered_topics(&self, topics: &Subscription) -> Vec<&Arc<Topic>> {
        if topics.patterns.is_empty() {
            return topics.topics.iter().filter_map(|name| self.topic(name)).collect();
        }
        self.live_topics().filter(|topic| topics.covers(&topic.name)).collect()
    }

    /// The topic of an id, deleted or not.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// One partition.
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.topics.get(&topic)?.partition(index)
    }

    /// The partition of a Raft group.
    pub fn group(&self, group: RaftGroupId) -> Option<(&Arc<Topic>, &Arc<Partition>)> {
        let (topic, index) = self.groups.get(&group)?;
        let topic = self.topics.get(topic)?;
        Some((topic, topic.partition(*index)?))
    }

    /// True for a partition that came after the consumer group began. False if that is not known.
    pub fn is_later(&self, group: &GroupId, at: TopicIdPartition) -> bool {
        if mutant::on(Mutant::LaterFromLatest) {
            return false;
        }
        let began = || self.group_fields.get(group)?.get::<RaftGroupId>(GROUP_BEGAN);
        self.partition(at.topic, at.partition)
            .is_some_and(|partition| began().is_some_and(|began| partition.group >= began))
    }

    /// One broker.
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerEntry>> {
        self.brokers.get(&id)
    }

    /// The broker of a partition's reported leader.
    pub fn leader_broker(&self, partition: &Partition) -> Option<&Arc<BrokerEntry>> {
        self.brokers.get(&partition.leader_broker()?)
    }

    /// Topics that are not deleted, by name.
    pub fn live_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|id| self.topics.get(id))
    }

    /// The replicas that a broker should run, also of deleted topics whose data is kept (they accept nothing, but
    /// must not be forgotten). Replicas that went with an earlier disk are not among them: they must never vote again.
    pub fn local_replicas(&self, broker: BrokerId) -> Vec<LocalReplica> {
        let mut found = Vec::new();
        for topic in self.topics.values() {
            for partition in &topic.partitions {
                found.extend(self.local_to(broker, topic, partition));
            }
        }
        found
    }

    /// The same of one Raft group.
    pub fn local_replicas_of(&self, group: RaftGroupId, broker: BrokerId) -> Vec<LocalReplica> {
        let found = self.group(group).into_iter();
        found.flat_map(|(topic, partition)| self.local_to(broker, topic, partition)).collect()
    }

    fn local_to<'a>(
        &'a self,
        broker: BrokerId,
        topic: &'a Arc<Topic>,
        partition: &'a Arc<Partition>,
    ) -> impl Iterator<Item = LocalReplica> + 'a {
        let here = move |replica: &Replica| replica.broker == broker && !self.is_lost(*replica);
        let barred = self.barred(partition.group);
        let local = move |replica| LocalReplica {
            topic: topic.clone(),
            partition: partition.clone(),
            replica,
            barred,
        };
        partition.all_replicas().filter(here).map(local)
    }

    /// The replicas of a partition that were given up.
    pub fn barred(&self, group: RaftGroupId) -> Barred {
        self.barred.get(&group).copied().unwrap_or_default()
    }

    /// Raft groups of partitions that are not as in an earlier image, or whose topic has other settings or was deleted.
    ///
    /// What did not change is shared by both: if any topic did, this costs a glance at each, and more only where something differs.
    pub fn groups_changed_since(&self, before: &Self) -> BTreeSet<RaftGroupId> {
        let mut changed = BTreeSet::new();
        if Arc::ptr_eq(&self.topics, &before.topics) {
            return changed;
        }
        let mut known = before.topics.iter().peekable();
        for (id, topic) in &*self.topics {
            while let Some((_, gone)) = known.next_if(|(known, _)| *known < id) {
                changed.extend(gone.partitions.iter().map(|partition| partition.group));
            }
            match known.next_if(|(known, _)| *known == id) {
                Some((_, same)) if Arc::ptr_eq(same, topic) => {}
                Some((_, old)) => topic.changed_since(old, &mut changed),
                None => changed.extend(topic.partitions.iter().map(|partition| partition.group)),
            }
        }
        changed.extend(known.flat_map(|(_, gone)| &gone.partitions).map(|partition| partition.group));
        changed
    }

    /// True if the replica's data went with an earlier disk of its broker.
    pub fn is_lost(&self, replica: Replica) -> bool {
        self.brokers.get(&replica.broker).is_some_and(|broker| replica.id < broker.lost_below)
    }

    /// Whether a broker may remove the data of a replica that it finds in its directory (I11).
    ///
    /// Absence alone is no permission, an old image lacks what is newer than it: either the topic was purged by name,
    /// or the partition is known here, was changed after this replica was placed, and no longer lists it.
    pub fn may_remove(&self, topic: TopicId, group: RaftGroupId, replica: ReplicaId) -> bool {
        if self.purged.contains_key(&topic) {
            return true;
        }
        match self.groups.get(&group).and_then(|(id, index)| Some((id, self.partition(*id, *index)?))) {
            Some((id, partition)) => {
                *id == topic && replica < self.next_replica && partition.replica(replica).is_none()
            }
            None => mutant::on(Mutant::OrphanDeleted),
        }
    }

    /// Number of partitions of topics that are not deleted.
    pub fn partition_count(&self) -> usize {
        let live = self.topics.values().filter(|topic| topic.deleted_ms.is_none());
        live.map(|topic| topic.partitions.len()).sum()
    }

    /// Jobs that have not ended.
    pub fn running_jobs(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.jobs.values().filter(|job| job.end.is_none())
    }

    /// True if a broker was ordered to leave the cluster.
    pub fn is_leaving(&self, broker: BrokerId) -> bool {
        self.running_jobs().any(|job| job.start.order == Order::Remove { broker })
    }

    /// True once the cluster's first command was applied.
    pub fn is_formed(&self) -> bool {
        !self.cluster_id.is_nil()
    }
}

//! The snapshot format of the metadata state. The field order of the structs is part of the format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::codec::CodecError;
use raft_store::{LogPosition, Membership, StoredMembership, entry};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{BrokerId, GroupId, ReplicaId, TopicId};

use super::codec::{self, DecodeError};
use super::command::StoredQueue;
use super::fields::Fields;
use super::image::{BrokerEntry, MetadataImage, MetadataMember, Partition, StartEntry, Topic};
use super::job::Job;
use super::marks::Marks;
use super::secret_text::SecretText;
use super::state::{Counters, MetadataState};
use crate::queue::Queue;
use crate::transaction::{Transaction, Transactions};

mod groups;

use groups::GroupParts;

/// The cluster's identity, id counters and Raft membership, as stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredCluster {
    cluster_id: Uuid,
    name: String,
    feature_level: u32,
    counters: Counters,
    /// Term and index of the membership entry, or `None` before the first one.
    membership_at: Option<(u64, u64)>,
    /// The membership, encoded by `raft_store::entry`.
    membership: Vec<u8>,
}

/// The first part of a snapshot: the cluster, brokers, topics and partitions as of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredSnapshot {
    /// Term and index of the last entry that the snapshot includes.
    last: (u64, u64),
    cluster: StoredCluster,
    brokers: Vec<BrokerEntry>,
    /// The topics, each with its partition count.
    topics: Vec<(Topic, u32)>,
    /// The partitions of all topics, ordered by Raft group.
    partitions: Vec<(TopicId, Partition)>,
    purged: BTreeMap<TopicId, u64>,
}

/// The metadata state, together with the Raft membership and the position of the last applied entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Applied {
    pub(crate) state: MetadataState,
    pub(crate) last: Option<LogPosition>,
    pub(crate) membership: StoredMembership,
}

impl Applied {
    /// Sets the Raft membership and copies it into the image.
    pub(crate) fn set_membership(&mut self, membership: StoredMembership) {
        let member = |id: u64| {
            let broker = membership.get_node(&id).map(|node| node.broker).unwrap_or_default();
            MetadataMember { replica: ReplicaId(id), broker: BrokerId(broker) }
        };
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let learners = membership.membership().learner_ids().map(member).collect();
        self.state.set_membership(voters.into_iter().map(member).collect(), learners);
        self.membership = membership;
    }

    /// Encodes this state as a snapshot. Replicas that applied the same entries produce identical bytes.
    ///
    /// # Errors
    /// If the first part of the snapshot, or a single consumer group, exceeds 16 MiB.
    pub(crate) fn encode_snapshot(&self) -> Result<Vec<u8>, CodecError> {
        let image = self.state.image();
        let last = self.last.unwrap_or_default();
        let mut partitions = Vec::with_capacity(image.groups.len());
        for (topic, index) in image.groups.values() {
            partitions.extend(image.partition(*topic, *index).map(|p| (*topic, Partition::clone(p))));
        }
        let snapshot = StoredSnapshot {
            last: (last.term, last.index),
            cluster: self.cluster(),
            brokers: image.brokers.values().map(|broker| BrokerEntry::clone(broker)).collect(),
            topics: image.topics.values().map(|topic| (Topic::clone(topic), count(topic))).collect(),
            partitions,
            purged: BTreeMap::clone(&image.purged),
        };
        let mut bytes = codec::encode(codec::SNAPSHOT, &snapshot)?;
        groups::append(&image.consumer_groups, &mut bytes)?;
        if !image.starts.is_empty() {
            let starts: Vec<StartEntry> = image.starts.values().copied().collect();
            bytes.extend(codec::encode(codec::STARTS, &starts)?);
        }
        let gained = image.brokers.values().filter(|broker| !broker.gained.is_empty());
        let gained: Vec<(Vec<u8>, &Fields)> =
            gained.map(|broker| (broker_key(broker.id), &broker.gained)).collect();
        if !gained.is_empty() {
            bytes.extend(codec::encode(codec::GAINED, &gained)?);
        }
        let marked: Vec<&Arc<Topic>> =
            image.topics.values().filter(|topic| !topic.marks.is_empty()).collect();
        for some in marked.chunks(MARKED_AT_ONCE) {
            let fields = |topic: &&Arc<Topic>| Ok((topic_key(topic.id), topic.marks.fields()?));
            let some: Vec<(Vec<u8>, Fields)> = some.iter().map(fields).collect::<Result<_, CodecError>>()?;
            bytes.extend(codec::encode(codec::GAINED, &some)?);
        }
        let of_groups: Vec<(Vec<u8>, &Fields)> =
            image.group_fields.iter().map(|(id, fields)| (group_key(id), fields)).collect();
        for chunk in of_groups.chunks(GROUP_FIELDS_PER_PART) {
            bytes.extend(codec::encode(codec::GAINED, &chunk)?);
        }
        for queue in image.queues.values() {
            bytes.extend(codec::encode(codec::QUEUE, &stored_queue(queue)?)?);
        }
        let secured: Vec<(&String, &SecretText)> = image.secured.iter().collect();
        for some in secured.chunks(SECURED_AT_ONCE) {
            bytes.extend(codec::encode(codec::SECURED, &some)?);
        }
        if !image.barred.is_empty() {
            bytes.extend(codec::encode(codec::BARRED, &*image.barred)?);
        }
        groups::append_classic(&image.consumer_groups, &mut bytes)?;
        if !image.jobs.is_empty() || !image.removed.is_empty() {
            let jobs: Vec<&Job> = image.jobs.values().map(|job| &**job).collect();
            bytes.extend(codec::encode(codec::JOBS, &(jobs, &*image.removed))?);
        }
        append_transactions(&image.transactions, &mut bytes)?;
        Ok(bytes)
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (first, mut rest) = raft_store::codec::split_first(bytes)?;
        let mut snapshot: StoredSnapshot = codec::decode(codec::SNAPSHOT, first)?;
        let last = LogPosition { term: snapshot.last.0, index: snapshot.last.1 };
        let purged = Arc::new(std::mem::take(&mut snapshot.purged));
        let mut parts =
            Parts { image: MetadataImage { purged, ..MetadataImage::default() }, ..Parts::default() };
        while !rest.is_empty() {
            let (part, behind) = raft_store::codec::split_first(rest)?;
            parts.take(part)?;
            rest = behind;
        }
        parts.assemble(last, snapshot)
    }

    fn cluster(&self) -> StoredCluster {
        let image = self.state.image();
        let mut membership = Vec::new();
        entry::encode_membership(self.membership.membership(), &mut membership);
        StoredCluster {
            cluster_id: image.cluster_id,
            name: image.cluster_name.clone(),
            feature_level: image.feature_level,
            counters: self.state.counters(),
            membership_at: self.membership.log_id().as_ref().map(LogPosition::of).map(|p| (p.term, p.index)),
            membership,
        }
    }
}

/// Number of security entries per snapshot part. A part can hold 250 entries of the maximum size.
const SECURED_AT_ONCE: usize = 200;

/// Number of topics whose attributes share one snapshot part. With labels of the maximum size, a part can
/// hold 1,600.
const MARKED_AT_ONCE: usize = 1_000;

/// Groups whose fields share one part of a snapshot. With the largest tables of losses, a part can hold 80.
const GROUP_FIELDS_PER_PART: usize = 64;

/// Weight at which a snapshot part of transactions is closed. Each partition and offset counts as one, plus
/// one for each transaction and one for every 256 bytes of its id.
const TRANSACTIONS_WEIGHT: usize = 20_000;

fn append_transactions(transactions: &Transactions, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let (mut part, mut weight) = (Vec::new(), 0);
    for (id, one) in transactions.iter() {
        part.push((id, &**one));
        weight += 1 + id.len() / 256 + one.weight();
        if weight >= TRANSACTIONS_WEIGHT {
            bytes.extend(codec::encode(codec::TRANSACTIONS, &std::mem::take(&mut part))?);
            weight = 0;
        }
    }
    if !part.is_empty() {
        bytes.extend(codec::encode(codec::TRANSACTIONS, &part)?);
    }
    Ok(())
}

/// Returns the key under which a broker's tagged fields are stored. Keys consist of a type tag and the
/// big-endian id.
fn broker_key(id: BrokerId) -> Vec<u8> {
    [b"b", id.0.to_be_bytes().as_slice()].concat()
}

fn topic_key(id: TopicId) -> Vec<u8> {
    [b"t", id.0.as_bytes().as_slice()].concat()
}

fn group_key(id: &GroupId) -> Vec<u8> {
    [b"g", id.0.as_bytes()].concat()
}

fn stored_queue(queue: &Queue) -> Result<StoredQueue, CodecError> {
    // Settings are plain values, which serde_json can always write.
    StoredQueue::new(queue).map_err(|_| CodecError::TooLong)
}

fn count(topic: &Topic) -> u32 {
    u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX)
}

/// Accumulates the parts that follow the first part of a snapshot.
#[derive(Default)]
struct Parts {
    image: MetadataImage,
    consumer_groups: GroupParts,
    /// Tagged fields, by the key of the broker, topic or group that they belong to.
    gained: BTreeMap<Vec<u8>, Fields>,
}

impl Parts {
    fn take(&mut self, part: &[u8]) -> Result<(), DecodeError> {
        let image = &mut self.image;
        match codec::kind(part)? {
            codec::STARTS => {
                let starts: Vec<StartEntry> = codec::decode(codec::STARTS, part)?;
                Arc::make_mut(&mut image.starts)
                    .extend(starts.into_iter().map(|start| (start.broker, start)));
            }
            codec::GAINED => {
                self.gained.extend(codec::decode::<Vec<(Vec<u8>, Fields)>>(codec::GAINED, part)?);
            }
            codec::QUEUE => {
                let stored: StoredQueue = codec::decode(codec::QUEUE, part)?;
                let queue =
                    stored.read().map_err(|_| DecodeError::Contradiction("invalid queue settings"))?;
                Arc::make_mut(&mut image.queues).insert(stored.name, Arc::new(queue));
            }
            codec::SECURED => {
                let texts: Vec<(String, SecretText)> = codec::decode(codec::SECURED, part)?;
                Arc::make_mut(&mut image.secured).extend(texts);
            }
            codec::BARRED => image.barred = Arc::new(codec::decode(codec::BARRED, part)?),
            codec::JOBS => {
                let (jobs, removed): (Vec<Job>, _) = codec::decode(codec::JOBS, part)?;
                image.jobs = Arc::new(jobs.into_iter().map(|job| (job.number, Arc::new(job))).collect());
                image.removed = Arc::new(removed);
            }
            codec::CLASSIC => self.consumer_groups.classic_part(part)?,
            codec::TRANSACTIONS => {
                let stored: Vec<(String, Transaction)> = codec::decode(codec::TRANSACTIONS, part)?;
                stored.into_iter().for_each(|(id, one)| image.transactions.put(&id, one));
            }
            _ => self.consumer_groups.part(part)?,
        }
        Ok(())
    }

    fn assemble(mut self, last: LogPosition, snapshot: StoredSnapshot) -> Result<Applied, DecodeError> {
        let StoredSnapshot { cluster, brokers, topics, partitions, .. } = snapshot;
        let image = &mut self.image;
        for broker in brokers {
            let gained = self.gained.remove(&broker_key(broker.id)).unwrap_or_default();
            image.brokers.insert(broker.id, Arc::new(broker.with_gained(gained)));
        }
        let mut by_topic: BTreeMap<TopicId, BTreeMap<u32, Arc<Partition>>> = BTreeMap::new();
        let groups = Arc::make_mut(&mut image.groups);
        for (topic, partition) in partitions {
            let is_new = groups.insert(partition.group, (topic, partition.index)).is_none();
            let of_topic = by_topic.entry(topic).or_default();
            if !is_new || of_topic.insert(partition.index.0, Arc::new(partition)).is_some() {
                return Err(DecodeError::Contradiction("duplicate partition"));
            }
        }
        let names = Arc::make_mut(&mut image.names);
        for (mut topic, count) in topics {
            let partitions = by_topic.remove(&topic.id).unwrap_or_default();
            if !partitions.keys().copied().eq(0..count) {
                return Err(DecodeError::Contradiction("a topic is missing partitions"));
            }
            if topic.deleted_ms.is_none() && names.insert(topic.name.clone(), topic.id).is_some() {
                return Err(DecodeError::Contradiction("duplicate topic name"));
            }
            topic.partitions = partitions.into_values().collect();
            topic.marks = Arc::new(Marks::read(self.gained.remove(&topic_key(topic.id)).unwrap_or_default()));
            Arc::make_mut(&mut image.topics).insert(topic.id, Arc::new(topic));
        }
        if !by_topic.is_empty() {
            return Err(DecodeError::Contradiction("a partition belongs to an unknown topic"));
        }
        image.consumer_groups = self.consumer_groups.assemble()?;
        let fields = |id: &GroupId| Some((id.clone(), self.gained.remove(&group_key(id))?));
        image.group_fields = Arc::new(image.consumer_groups.all().keys().filter_map(fields).collect());
        if !self.gained.is_empty() {
            return Err(DecodeError::Contradiction(
                "tagged fields belong to an unknown broker, topic or group",
            ));
        }
        let membership = read_membership(&cluster)?;
        (image.version, image.feature_level) = (last.index, cluster.feature_level);
        (image.cluster_id, image.cluster_name) = (cluster.cluster_id, cluster.name);
        let state = MetadataState::restored(self.image, cluster.counters);
        let mut applied = Applied { state, last: Some(last), membership: StoredMembership::default() };
        applied.set_membership(membership);
        Ok(applied)
    }
}

fn read_membership(cluster: &StoredCluster) -> Result<StoredMembership, DecodeError> {
    let mut rest = cluster.membership.as_slice();
    let membership: Membership = entry::decode_membership(&mut rest).map_err(DecodeError::Membership)?;
    let at = cluster.membership_at.map(|(term, index)| LogPosition { term, index }.log_id());
    Ok(StoredMembership::new(at, membership))
}

#[cfg(test)]
mod tests;

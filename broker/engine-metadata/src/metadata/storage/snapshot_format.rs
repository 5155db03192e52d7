//! The snapshot format of the metadata state. The field order of the structs is part of the format.
//!
//! A snapshot is a sequence of parts. Lists are divided into parts by size, and a part that exceeds one envelope,
//! such as the topology of a large cluster, is split into fragments.
//!
//! **Invariant:** no state is too large to encode. Every broker builds the same snapshot, and openraft treats a
//! failure as fatal, so an error would stop the whole cluster after every start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::envelope_codec::{CodecError, Envelope};
use raft_store::{LogPosition, Membership, StoredMembership, raft_type_codec};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{BrokerId, GroupId, ReplicaId, TopicId};

use super::codec::{self, MetadataDecodeError};
use super::tagged_fields::TaggedFields;
use super::term_history::TermHistory;
use crate::metadata::claim::Claim;
use crate::metadata::command::SerializedQueue;
use crate::metadata::cron::Cron;
use crate::metadata::image::{
    BrokerEntry, MetadataGroupMember, MetadataImage, Partition, RegisteredBrokerStart, Topic,
};
use crate::metadata::job::Job;
use crate::metadata::secret_text::SecretText;
use crate::metadata::state::{IdCounters, MetadataState};
use crate::metadata::topic::attributes::TopicAttributes;
use crate::queue::QueueDefinition;
use crate::transaction::TransactionMetadata;

mod groups;

use groups::GroupsSnapshotDecoder;

/// The cluster's identity, id counters and Raft membership, as stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotClusterHeader {
    cluster_id: Uuid,
    name: String,
    feature_level: u32,
    counters: IdCounters,
    /// Term and index of the membership entry, or `None` before the first one.
    membership_log_id: Option<(u64, u64)>,
    /// The membership, encoded by `raft_store::entry`.
    membership: Vec<u8>,
}

/// The first part of a snapshot: the cluster, brokers, topics and partitions as of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TopologySnapshotPart {
    /// Term and index of the last entry that the snapshot includes.
    last: (u64, u64),
    cluster: SnapshotClusterHeader,
    brokers: Vec<BrokerEntry>,
    /// The topics, each with its partition count.
    topics: Vec<(Topic, u32)>,
    /// The partitions of all topics, ordered by Raft group.
    partitions: Vec<(TopicId, Partition)>,
    purged: BTreeMap<TopicId, u64>,
}

/// The metadata state, together with the Raft membership and the position of the last applied entry.
#[derive(Debug, Clone, Default)]
pub struct AppliedMetadataState {
    pub state: MetadataState,
    pub(crate) last: Option<LogPosition>,
    pub(crate) membership: StoredMembership,
    pub(crate) terms: TermHistory,
}

impl AppliedMetadataState {
    /// Sets the Raft membership and copies it into the image.
    pub(crate) fn set_membership(&mut self, membership: StoredMembership) {
        let member = |id: u64| {
            let broker = membership.get_node(&id).map(|node| node.broker).unwrap_or_default();
            MetadataGroupMember { replica: ReplicaId(id), broker: BrokerId(broker) }
        };
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let learners = membership.membership().non_write_voter_ids().map(member).collect();
        self.state.set_membership(voters.into_iter().map(member).collect(), learners);
        self.membership = membership;
    }

    /// Encodes this state as a snapshot. Replicas that applied the same entries produce identical bytes.
    ///
    /// # Errors
    /// If serde cannot serialize a value.
    pub fn encode_snapshot(&self) -> Result<Vec<u8>, CodecError> {
        let image = self.state.image();
        let last = self.last.unwrap_or_default();
        let mut partitions = Vec::with_capacity(image.groups.len());
        for (topic, index) in image.groups.values() {
            partitions.extend(image.partition(*topic, *index).map(|p| (*topic, Partition::clone(p))));
        }
        let snapshot = TopologySnapshotPart {
            last: (last.term, last.index),
            cluster: self.stored_cluster(),
            brokers: image.brokers.values().map(|broker| BrokerEntry::clone(broker)).collect(),
            topics: image
                .topics
                .values()
                .map(|topic| (Topic::clone(topic), partition_count(topic)))
                .collect(),
            partitions,
            purged: image.purged.iter().map(|(id, index)| (*id, *index)).collect(),
        };
        let mut bytes = Vec::new();
        codec::append(codec::SNAPSHOT, &snapshot, &mut bytes)?;
        groups::append(&image.consumer_groups, &mut bytes)?;
        codec::append_list(codec::STARTS, image.starts.values(), &mut bytes)?;
        append_tagged_fields(image, &mut bytes)?;
        for queue in image.queues.values() {
            codec::append(codec::QUEUE, &stored_queue(queue)?, &mut bytes)?;
        }
        codec::append_list(codec::SECURITY, image.security_entries.iter(), &mut bytes)?;
        if !image.fenced_replicas.is_empty() {
            codec::append(codec::FENCED_REPLICAS, &*image.fenced_replicas, &mut bytes)?;
        }
        groups::append_classic(&image.consumer_groups, &mut bytes)?;
        groups::append_consumer_protocol(&image.consumer_groups, &mut bytes)?;
        groups::append_regexes(&image.consumer_groups, &mut bytes)?;
        if !image.jobs.is_empty() || !image.removed_brokers.is_empty() {
            let jobs: Vec<&Job> = image.jobs.values().map(|job| &**job).collect();
            codec::append(codec::JOBS, &(jobs, &*image.removed_brokers), &mut bytes)?;
        }
        codec::append_list(codec::TRANSACTIONS, image.transactions.iter(), &mut bytes)?;
        for part in image.schemas.to_parts() {
            codec::append(codec::SCHEMAS, &part, &mut bytes)?;
        }
        for part in image.mirrors.to_parts() {
            codec::append(codec::MIRRORS, &part, &mut bytes)?;
        }
        for entry in &*image.group_configs {
            codec::append(codec::GROUP_CONFIG, &entry, &mut bytes)?;
        }
        codec::append_list(codec::CLAIMS, image.claims.values(), &mut bytes)?;
        if image.remote_storage != Arc::default() {
            codec::append(codec::REMOTE_STORAGE, &*image.remote_storage, &mut bytes)?;
        }
        if image.indexed_names != Arc::default() {
            codec::append(codec::INDEXED_NAMES, &*image.indexed_names, &mut bytes)?;
        }
        codec::append_list(codec::CRONS, image.crons.values(), &mut bytes)?;
        let cron_users = image.crons.values().filter_map(|cron| Some((&cron.name, cron.set_by.as_ref()?)));
        codec::append_list(codec::CRON_USERS, cron_users, &mut bytes)?;
        codec::append_list(codec::LOG_STARTS, &image.reported_log_starts, &mut bytes)?;
        codec::append_list(codec::RECOVERIES, &image.recoveries, &mut bytes)?;
        codec::append_list(codec::REINSTATED_REPLICAS, &image.reinstated_replicas, &mut bytes)?;
        codec::append_list(codec::OFFSET_GAPS, &image.offset_gaps, &mut bytes)?;
        if self.terms != TermHistory::default() {
            codec::append(codec::TERM_HISTORY, &self.terms, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Decodes only the term history of a snapshot. Returns `None` if the snapshot has none or is invalid.
    pub(crate) fn decode_term_history(mut bytes: &[u8]) -> Option<TermHistory> {
        let mut parts = std::iter::from_fn(|| codec::take_part(&mut bytes).ok());
        parts.find(|part| part.kind == codec::TERM_HISTORY)?.decode().ok()
    }

    /// Decodes only the index of the last entry that a snapshot includes.
    pub(crate) fn decode_index(mut bytes: &[u8]) -> Result<u64, MetadataDecodeError> {
        let topology: TopologySnapshotPart =
            codec::take_part(&mut bytes)?.require_kind(codec::SNAPSHOT)?.decode()?;
        Ok(topology.last.1)
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`MetadataDecodeError`].
    pub(crate) fn decode_snapshot(mut bytes: &[u8]) -> Result<Self, MetadataDecodeError> {
        let mut snapshot: TopologySnapshotPart =
            codec::take_part(&mut bytes)?.require_kind(codec::SNAPSHOT)?.decode()?;
        let last = LogPosition { term: snapshot.last.0, index: snapshot.last.1 };
        let purged = Arc::new(std::mem::take(&mut snapshot.purged).into_iter().collect());
        let mut decoder = SnapshotDecoder {
            image: MetadataImage { purged, ..MetadataImage::default() },
            ..SnapshotDecoder::default()
        };
        while !bytes.is_empty() {
            decoder.decode_part(codec::take_part(&mut bytes)?)?;
        }
        decoder.assemble(last, snapshot)
    }

    fn stored_cluster(&self) -> SnapshotClusterHeader {
        let image = self.state.image();
        let mut membership = Vec::new();
        raft_type_codec::encode_membership(self.membership.membership(), &mut membership);
        SnapshotClusterHeader {
            cluster_id: image.cluster_id,
            name: image.cluster_name.clone(),
            feature_level: image.feature_level,
            counters: self.state.counters(),
            membership_log_id: self
                .membership
                .log_id()
                .as_ref()
                .map(LogPosition::from_log_id)
                .map(|p| (p.term, p.index)),
            membership,
        }
    }
}

fn append_tagged_fields(image: &MetadataImage, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let brokers = image.brokers.values().filter(|broker| !broker.tagged_fields.is_empty());
    let brokers = brokers.map(|broker| (broker_key(broker.id), &broker.tagged_fields));
    codec::append_list(codec::TAGGED_FIELDS, brokers, bytes)?;
    let topics = image.topics.values().filter(|topic| !topic.attributes.is_empty());
    let topics = topics.map(|topic| Ok((topic_key(topic.id), topic.attributes.to_fields()?)));
    codec::append_list(codec::TAGGED_FIELDS, topics.collect::<Result<Vec<_>, CodecError>>()?, bytes)?;
    let groups = image.group_fields.iter().map(|(id, fields)| (group_key(id), fields));
    codec::append_list(codec::TAGGED_FIELDS, groups, bytes)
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

fn stored_queue(queue: &QueueDefinition) -> Result<SerializedQueue, CodecError> {
    // Settings are plain values, which serde_json can always write.
    SerializedQueue::new(queue).map_err(|_| CodecError::TooLong)
}

fn partition_count(topic: &Topic) -> u32 {
    u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX)
}

/// Accumulates the parts that follow the first part of a snapshot.
#[derive(Default)]
struct SnapshotDecoder {
    image: MetadataImage,
    consumer_groups: GroupsSnapshotDecoder,
    terms: TermHistory,
    /// Tagged fields, by the key of the broker, topic or group that they belong to.
    tagged_fields: BTreeMap<Vec<u8>, TaggedFields>,
}

impl SnapshotDecoder {
    fn decode_part(&mut self, part: Envelope<'_>) -> Result<(), MetadataDecodeError> {
        let image = &mut self.image;
        match part.kind {
            codec::STARTS => {
                let starts: Vec<RegisteredBrokerStart> = part.decode()?;
                Arc::make_mut(&mut image.starts)
                    .extend(starts.into_iter().map(|start| (start.broker, start)));
            }
            codec::TAGGED_FIELDS => {
                self.tagged_fields.extend(part.decode::<Vec<(Vec<u8>, TaggedFields)>>()?);
            }
            codec::QUEUE => {
                let stored: SerializedQueue = part.decode()?;
                let queue = stored
                    .to_queue()
                    .map_err(|_| MetadataDecodeError::Inconsistent("invalid queue settings"))?;
                Arc::make_mut(&mut image.queues).insert(stored.name, Arc::new(queue));
            }
            codec::SECURITY => {
                let entries: Vec<(String, SecretText)> = part.decode()?;
                Arc::make_mut(&mut image.security_entries).extend(entries);
            }
            codec::FENCED_REPLICAS => image.fenced_replicas = Arc::new(part.decode()?),
            codec::JOBS => {
                let (jobs, removed): (Vec<Job>, _) = part.decode()?;
                image.jobs = Arc::new(jobs.into_iter().map(|job| (job.number, Arc::new(job))).collect());
                image.removed_brokers = Arc::new(removed);
            }
            codec::SCHEMAS => {
                if !image.schemas.add_part(part.decode()?) {
                    return Err(MetadataDecodeError::Inconsistent("a schema is duplicated or missing"));
                }
            }
            codec::MIRRORS => image.mirrors.add_part(part.decode()?),
            codec::GROUP_CONFIG => {
                let (group, config) = part.decode()?;
                Arc::make_mut(&mut image.group_configs).insert(group, config);
            }
            codec::CLAIMS => {
                let claims: Vec<Claim> = part.decode()?;
                Arc::make_mut(&mut image.claims)
                    .extend(claims.into_iter().map(|claim| (claim.resource.clone(), claim)));
            }
            codec::CRONS => {
                let crons: Vec<Cron> = part.decode()?;
                Arc::make_mut(&mut image.crons)
                    .extend(crons.into_iter().map(|cron| (cron.name.clone(), cron)));
            }
            codec::CRON_USERS => {
                for (name, user) in part.decode::<Vec<(String, String)>>()? {
                    let cron = Arc::make_mut(&mut image.crons).get_mut(&name);
                    cron.ok_or(MetadataDecodeError::Inconsistent("unknown cron schedule"))?.set_by =
                        Some(user);
                }
            }
            codec::LOG_STARTS => image.reported_log_starts.extend(part.decode::<Vec<_>>()?),
            codec::RECOVERIES => image.recoveries.extend(part.decode::<Vec<_>>()?),
            codec::REINSTATED_REPLICAS => image.reinstated_replicas.extend(part.decode::<Vec<_>>()?),
            codec::OFFSET_GAPS => image.offset_gaps.extend(part.decode::<Vec<_>>()?),
            codec::REMOTE_STORAGE => image.remote_storage = Arc::new(part.decode()?),
            codec::INDEXED_NAMES => image.indexed_names = Arc::new(part.decode()?),
            codec::TERM_HISTORY => self.terms = part.decode()?,
            codec::MIXED_GROUP => self.consumer_groups.decode_mixed_part(part)?,
            codec::CONSUMER_PROTOCOL_MEMBERS => self.consumer_groups.decode_consumer_protocol_part(part)?,
            codec::REGEX_SUBSCRIPTIONS => self.consumer_groups.decode_regex_part(part)?,
            codec::CLASSIC => self.consumer_groups.decode_classic_part(part)?,
            codec::TRANSACTIONS => {
                let stored: Vec<(String, TransactionMetadata)> = part.decode()?;
                stored.into_iter().for_each(|(id, transaction)| image.transactions.put(&id, transaction));
            }
            _ => self.consumer_groups.decode_part(part)?,
        }
        Ok(())
    }

    fn assemble(
        mut self,
        last: LogPosition,
        snapshot: TopologySnapshotPart,
    ) -> Result<AppliedMetadataState, MetadataDecodeError> {
        let TopologySnapshotPart { cluster, brokers, topics, partitions, .. } = snapshot;
        let image = &mut self.image;
        for broker in brokers {
            let tagged_fields = self.tagged_fields.remove(&broker_key(broker.id)).unwrap_or_default();
            image.brokers.insert(broker.id, Arc::new(broker.with_tagged_fields(tagged_fields)));
        }
        let mut by_topic: BTreeMap<TopicId, BTreeMap<u32, Arc<Partition>>> = BTreeMap::new();
        let groups = Arc::make_mut(&mut image.groups);
        for (topic, partition) in partitions {
            let is_new = groups.insert(partition.group, (topic, partition.index)).is_none();
            let topic_partitions = by_topic.entry(topic).or_default();
            if !is_new || topic_partitions.insert(partition.index.0, Arc::new(partition)).is_some() {
                return Err(MetadataDecodeError::Inconsistent("duplicate partition"));
            }
        }
        let names = Arc::make_mut(&mut image.names);
        for (mut topic, count) in topics {
            let partitions = by_topic.remove(&topic.id).unwrap_or_default();
            if !partitions.keys().copied().eq(0..count) {
                return Err(MetadataDecodeError::Inconsistent("a topic is missing partitions"));
            }
            if topic.deleted_ms.is_none() && names.insert(topic.name.clone(), topic.id).is_some() {
                return Err(MetadataDecodeError::Inconsistent("duplicate topic name"));
            }
            topic.partitions = partitions.into_values().collect();
            topic.attributes = Arc::new(TopicAttributes::from_fields(
                self.tagged_fields.remove(&topic_key(topic.id)).unwrap_or_default(),
            ));
            Arc::make_mut(&mut image.topics).insert(topic.id, Arc::new(topic));
        }
        if !by_topic.is_empty() {
            return Err(MetadataDecodeError::Inconsistent("a partition belongs to an unknown topic"));
        }
        image.consumer_groups = self.consumer_groups.assemble()?;
        let fields = |id: &GroupId| Some((id.clone(), self.tagged_fields.remove(&group_key(id))?));
        image.group_fields = Arc::new(image.consumer_groups.all().keys().filter_map(fields).collect());
        if !self.tagged_fields.is_empty() {
            return Err(MetadataDecodeError::Inconsistent(
                "tagged fields belong to an unknown broker, topic or group",
            ));
        }
        let membership = read_membership(&cluster)?;
        (image.version, image.feature_level) = (last.index, cluster.feature_level);
        (image.cluster_id, image.cluster_name) = (cluster.cluster_id, cluster.name);
        let state = MetadataState::from_image(self.image, cluster.counters);
        let mut applied = AppliedMetadataState {
            state,
            last: Some(last),
            membership: StoredMembership::default(),
            terms: self.terms,
        };
        applied.set_membership(membership);
        Ok(applied)
    }
}

fn read_membership(cluster: &SnapshotClusterHeader) -> Result<StoredMembership, MetadataDecodeError> {
    let mut rest = cluster.membership.as_slice();
    let membership: Membership =
        raft_type_codec::decode_membership(&mut rest).map_err(MetadataDecodeError::Membership)?;
    let log_id = cluster.membership_log_id.map(|(term, index)| LogPosition { term, index }.log_id());
    Ok(StoredMembership::new(log_id, membership))
}

#[cfg(test)]
mod tests;

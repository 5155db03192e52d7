//! The commands of the metadata state machine, and their replies.
//!
//! Variants and fields may only be appended. Their order is the storage format, which golden tests verify.

use std::fmt;

use bytes::Bytes;
use raft_store::envelope_codec::{CodecError, PAYLOAD_MAX, fixed_width_size};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, ProducerId, RaftGroupId, ReplicaId, TopicId, TopicIdPartition,
};

use super::claim::ClaimBatch;
use super::command_error::MetadataCommandError;
use super::cron::CronCommand;
use super::group_config::GroupConfig;
pub use super::image::BrokerRegistration;
use super::job::{JobEndRecord, StartJob};
use super::mirror::{MirrorCommand, MirrorFence};
use super::remote_storage::RemoteStorageCommand;
use super::secret_text::SecretText;
use super::storage::codec;
use super::storage::codec::MetadataDecodeError;
use super::storage::tagged_fields::TaggedFields;
use super::topic::attributes::TopicAttributesChange;
use super::topic::config::TopicSetting;
pub use super::topic::create_topic::CreateTopic;
use crate::group::{GroupCommand, GroupReply, ReportedLogStart};
use crate::offset_gaps::OffsetGaps;
use crate::queue::{QueueDefinition, QueueId};
use crate::schema::{SchemaCommand, SchemaReply};
use crate::transaction::{IdleTransactionalId, TransactionCommand, TransactionReply};

/// An atomic update of a topic's settings and attributes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeTopic {
    /// The topic.
    pub id: TopicId,
    /// Settings to override.
    pub set: Vec<TopicSetting>,
    /// Settings to reset, each with its default value.
    pub reset: Vec<TopicSetting>,
    /// Changes to the labels and to deletion protection.
    pub attributes: TopicAttributesChange,
}

/// Reports that a replica became the leader of its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The leader.
    pub replica: ReplicaId,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

/// A partition leader's report of the in-sync replicas (ISR).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrReport {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The reporting leader.
    pub leader: ReplicaId,
    /// The leader epoch. A report from an older epoch is stale.
    pub epoch: LeaderEpoch,
    /// The in-sync replicas, including the leader.
    pub isr: Vec<ReplicaId>,
}

/// The serialized form of a queue, used in commands and snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SerializedQueue {
    /// The queue name, which is a group id.
    pub name: GroupId,
    /// The queue id. The proposer generates it, so that a retry can recognize the queue that it already
    /// created.
    pub id: QueueId,
    /// Starts at 1 and increases with every update.
    pub version: u64,
    /// Cluster time at creation, as Unix time in milliseconds.
    pub created_ms: i64,
    /// The queue settings, as JSON.
    pub settings: SecretText,
}

impl SerializedQueue {
    /// Converts a queue to its serialized form.
    ///
    /// # Errors
    /// If the settings cannot be serialized, which does not happen in practice because they are plain values.
    pub fn new(queue: &QueueDefinition) -> Result<Self, serde_json::Error> {
        let settings = SecretText(serde_json::to_string(&queue.settings)?);
        let QueueDefinition { id, name, version, created_ms, .. } = queue;
        Ok(Self { name: name.clone(), id: *id, version: *version, created_ms: *created_ms, settings })
    }

    /// Converts the serialized form back to a queue.
    ///
    /// # Errors
    /// If the settings are not valid JSON queue settings.
    pub fn to_queue(&self) -> Result<QueueDefinition, serde_json::Error> {
        let settings = serde_json::from_str(&self.settings.0)?;
        let Self { name, id, version, created_ms, .. } = self;
        Ok(QueueDefinition {
            id: *id,
            name: name.clone(),
            version: *version,
            created_ms: *created_ms,
            settings,
        })
    }
}

/// A replicated change to the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the cluster's identity. This is the first command of every cluster.
    FormCluster {
        /// The cluster id.
        cluster_id: Uuid,
        /// The cluster name.
        name: String,
    },
    /// Registers a broker that joins, or that returns with new addresses or a new disk.
    RegisterBroker {
        /// The broker's registration.
        broker: BrokerRegistration,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Fences a broker that is considered dead. It loses its leaderships and is removed from every ISR in
    /// which it is not the last member.
    FenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The incarnation (data directory) that was detected as dead. A later incarnation is not fenced.
        incarnation: Uuid,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Unfences a broker that is alive again.
    UnfenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The incarnation (data directory) that was detected as alive.
        incarnation: Uuid,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Sets whether a broker is draining. A draining broker receives no new replicas.
    SetDraining {
        /// The broker.
        broker: BrokerId,
        /// True to start draining, false to stop.
        draining: bool,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Creates a topic.
    CreateTopic(CreateTopic),
    /// Deletes a topic; its data stays until it is purged.
    DeleteTopic {
        /// The topic.
        id: TopicId,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Permanently removes the data of a deleted topic.
    PurgeTopic {
        /// The topic.
        id: TopicId,
    },
    /// Changes settings of a topic.
    AlterTopic {
        /// The topic.
        id: TopicId,
        /// Settings to override.
        set: Vec<TopicSetting>,
        /// Settings to reset, each with its default value.
        reset: Vec<TopicSetting>,
    },
    /// Adds partitions to a topic.
    AddPartitions {
        /// The topic.
        id: TopicId,
        /// The new total number of partitions.
        total: u32,
    },
    /// Records the current leaders of partitions.
    ReportLeaders(Vec<LeaderReport>),
    /// Records the in-sync replicas of partitions.
    ReportIsr(Vec<IsrReport>),
    /// Starts replacing a replica with a new one.
    ReplaceReplica {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica to replace.
        old: ReplicaId,
        /// The broker for the new replica. It may be the broker of the old replica.
        to: BrokerId,
    },
    /// Completes a replacement after the partition's Raft group has committed the membership change. Removes
    /// the old replica.
    CompleteReplace {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The new replica.
        new: ReplicaId,
    },
    /// Cancels a replacement and discards the new replica.
    CancelReplace {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The new replica.
        new: ReplicaId,
    },
    /// Designates another replica to initialize a Raft group whose current initializer is down.
    SetInitializer {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Allocates a block of producer ids. Ids are never reused.
    AllocateProducerIds {
        /// Number of ids to allocate.
        count: u32,
    },
    /// Changes a consumer group.
    Group {
        /// The group.
        id: GroupId,
        /// The change.
        command: GroupCommand,
    },
    /// Raises the feature level. A level at or below the current one has no effect. It is only proposed once
    /// every broker supports the level; see [`super::feature_level`].
    RaiseLevel {
        /// The new level.
        level: u32,
    },
    /// Reports the start history in a broker's data directory and registers the latest start. It is rejected
    /// if the history lacks the previously registered start; see [`raft_store::StartHistory`].
    RegisterStart {
        /// The broker.
        broker: BrokerId,
        /// The broker's incarnation (data directory id).
        incarnation: Uuid,
        /// Sequence number of the first start in `tokens`.
        first: u64,
        /// The tokens of consecutive starts, beginning with start number `first`.
        tokens: Vec<u64>,
    },
    /// Like [`Command::RegisterBroker`], with tagged fields.
    RegisterBrokerWithFields {
        /// The broker's registration.
        broker: BrokerRegistration,
        /// The registration's tagged fields; see [`super::image::BrokerEntry::tagged_fields`].
        tagged_fields: TaggedFields,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Creates a queue, or updates it if its current version immediately precedes the given one.
    PutQueue(SerializedQueue),
    /// Deletes a queue.
    DropQueue {
        /// The queue name.
        name: GroupId,
        /// The queue id. A different queue with the same name is not deleted.
        id: QueueId,
    },
    /// Atomically updates security entries, such as users, ACLs and API keys.
    UpdateSecurity(Vec<SecurityEntryWrite>),
    /// Restores a deleted topic under its original name, unless another topic has taken that name.
    UndeleteTopic {
        /// The topic.
        id: TopicId,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Unclean recovery of a partition that permanently lost its quorum: keeps one replica and fences the
    /// others. Requires feature level 10.
    RecoverReplica {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica to keep.
        survivor: ReplicaId,
        /// The replicas that the proposer saw. The command is rejected if they differ from the current ones.
        known: Vec<ReplicaId>,
    },
    /// Starts adding a replica to a partition.
    AddReplica {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The broker for the new replica.
        to: BrokerId,
    },
    /// Starts removing a replica from a partition that has more than one.
    DropReplica {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica to remove.
        replica: ReplicaId,
    },
    /// Completes the removal of a replica after the partition's Raft group has committed the membership
    /// change.
    CompleteDrop {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Sets the preferred leader of a partition.
    SetPreferredLeader {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Starts a long-running operator job.
    StartJob(StartJob),
    /// Ends a job.
    EndJob {
        /// The job number.
        number: u64,
        /// The job's outcome and end time.
        end: JobEndRecord,
    },
    /// Removes a broker that hosts no replicas from the cluster. Its data directory can never rejoin.
    RemoveBroker {
        /// The broker.
        broker: BrokerId,
        /// The broker's incarnation (data directory id).
        incarnation: Uuid,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Skips Raft group, replica and producer ids that lost brokers may have allocated. Requires feature
    /// level 10.
    SkipIds {
        /// Number of ids of each type to skip.
        count: u64,
    },
    /// Like [`Command::CreateTopic`], with topic attributes.
    CreateTopicWithAttributes {
        /// The topic.
        topic: CreateTopic,
        /// The topic attributes as tagged fields; see [`super::topic::attributes`].
        tagged_fields: TaggedFields,
    },
    /// Like [`Command::AlterTopic`], but can also change topic attributes.
    ChangeTopic(ChangeTopic),
    /// Restores a deleted topic under a new name, which must not be in use.
    UndeleteTopicAs {
        /// The topic.
        id: TopicId,
        /// The new name.
        name: String,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Cancels adding a replica that is still a learner. It is rejected if the partition has a newer leader,
    /// which might promote the replica to voter.
    CancelAddReplica {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The replica.
        new: ReplicaId,
        /// The epoch of the leader that requests the cancellation.
        epoch: LeaderEpoch,
    },
    /// Changes the state of a transactional id. Requires feature level 11.
    Transaction {
        /// The transactional id.
        id: String,
        /// The change.
        command: TransactionCommand,
    },
    /// Records that partitions have written the commit or abort markers of the transactions with these
    /// numbers. Requires feature level 11.
    RecordMarkers(Vec<(u64, TopicIdPartition)>),
    /// Changes the schema registry. Requires feature level 12.
    Schema(SchemaCommand),
    /// Changes a mirror or the roles of topics. Requires feature level 12.
    Mirror {
        /// The change.
        command: MirrorCommand,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Replaces the settings of a group ID. Requires feature level 13.
    PutGroupConfig(Box<PutGroupConfig>),
    /// Records the owner of resources, unless one has another owner. Requires feature level 13.
    ClaimResources(ClaimBatch),
    /// Removes an owner's claims. Requires feature level 13.
    ReleaseResources(ClaimBatch),
    /// Changes the cluster-wide state of tiered storage. Requires feature level 13.
    RemoteStorage(RemoteStorageCommand),
    /// A write of a mirror, which is applied only if the fence still admits it. Requires feature level 14.
    Fenced(MirrorFence, Box<Self>),
    /// A command that creates partitions, with the brokers of each one. The first broker is the preferred leader.
    /// Requires feature level 14.
    WithReplicaAssignment(Vec<Vec<BrokerId>>, Box<Self>),
    /// Changes cron schedules. Requires feature level 14.
    Cron(CronCommand),
    /// Evicts idle transactional IDs. Requires feature level 15.
    EvictTransactionalIds(Vec<IdleTransactionalId>),
    /// Like [`GroupCommand::RecordLoss`] for every group, at a constant cost. Requires feature level 15.
    ReportLogStart(TopicIdPartition, ReportedLogStart),
    /// Like [`Command::RecoverReplica`], with a chosen gap. Aborts the partition's open transactions. Requires feature
    /// level 16.
    RecoverPartition(RecoverPartition),
    /// Lists the gaps that replicas have applied. Requires feature level 16.
    ReportOffsetGaps(Vec<(RaftGroupId, ReplicaId, OffsetGaps)>),
    /// Moves the deletion time of a topic back, unless the topic has been undeleted. Requires feature level 16.
    BackdateDeletion {
        /// The topic.
        id: TopicId,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
}

/// The decision to continue a partition from one replica. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverPartition {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replica to keep. If its disk has returned, it no longer counts as lost.
    pub survivor: ReplicaId,
    /// The replicas that the proposer saw. The command is rejected if they differ from the current ones.
    pub known: Vec<ReplicaId>,
    /// The survivor has at least the offsets below this one.
    pub end: Offset,
    /// The number of offsets that the survivor skips.
    pub gap: u64,
}

/// An atomic, conditional update of a group's settings and its queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutGroupConfig {
    /// The group ID.
    pub group: GroupId,
    /// The settings that the proposer saw. The command is rejected if they have changed since.
    pub expected: GroupConfig,
    /// The new settings.
    pub config: GroupConfig,
    /// The queue, as in [`Command::PutQueue`]. With `None`, the command is rejected if the group has a queue.
    pub queue: Option<SerializedQueue>,
}

/// A conditional write of one security entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityEntryWrite {
    /// The entry's key.
    pub key: String,
    /// The new value, or `None` to delete the entry.
    pub text: Option<SecretText>,
    /// The condition that the current entry must meet.
    pub expected: SecurityEntryPrecondition,
}

/// The condition that a security entry must meet for a write to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurityEntryPrecondition {
    /// The write is unconditional.
    Any,
    /// The entry must not exist, or must already have the new value.
    Absent,
    /// The entry must exist.
    Present,
    /// The entry must have exactly this value, or must exist and already have the new value.
    Equals(SecretText),
}

/// The result of a successfully applied command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandReply {
    /// The command was applied and returns no data.
    Done,
    /// The topic was created, and is in the image as of this log entry.
    TopicCreated {
        /// The topic.
        id: TopicId,
        /// Only set by brokers of earlier versions. Warnings are generated by the broker that received the
        /// request.
        warnings: Vec<String>,
    },
    /// The number of accepted and stale leader or ISR reports.
    Reported {
        /// Reports that were applied or changed nothing.
        accepted: u32,
        /// Reports from an older epoch or for an unknown replica.
        stale: u32,
    },
    /// A replacement or addition of a replica has started.
    Replacing {
        /// The id of the new replica.
        new: ReplicaId,
    },
    /// A block of producer ids was allocated.
    ProducerIds {
        /// The first id in the block.
        first: ProducerId,
        /// Number of consecutive ids.
        count: u32,
    },
    /// The result of a consumer group command.
    Group(GroupReply),
    /// A job was started.
    JobStarted {
        /// The job number.
        number: u64,
    },
    /// The result of a transaction command.
    Transaction(TransactionReply),
    /// The result of a schema registry command.
    Schema(SchemaReply),
}

/// The results of all commands in one Raft entry, in order, and the entry's index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct CommandReplies {
    /// Raft index of the entry. An image with at least this version includes its effects.
    pub index: u64,
    /// One result for each command.
    pub results: Vec<Result<CommandReply, MetadataCommandError>>,
}

impl fmt::Display for CommandReplies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.results.iter().filter(|result| result.is_err()).count();
        write!(f, "entry {}: {} commands, {failed} rejected", self.index, self.results.len())
    }
}

/// Maximum size of the commands in a Raft entry. The margin is for the headers of the frame that replicates them.
const COMMAND_BYTES_MAX: usize = PAYLOAD_MAX - 1024;

/// Returns true if brokers of every version can decode an entry with these commands.
pub(crate) fn fits_in_entry(commands: &[Command]) -> bool {
    fixed_width_size(&commands) <= COMMAND_BYTES_MAX
}

/// Encodes commands as the body of a Raft entry.
///
/// # Errors
/// If the entry would be too large for another broker to receive or decode.
pub fn encode_commands(commands: &[Command]) -> Result<Bytes, CodecError> {
    let body = codec::encode(codec::COMMANDS, &commands)?;
    if body.len() > COMMAND_BYTES_MAX || !fits_in_entry(commands) {
        return Err(CodecError::TooLong);
    }
    Ok(body.into())
}

/// Decodes the commands in the body of a Raft entry.
///
/// # Errors
/// [`MetadataDecodeError`] if the body is invalid or contains anything that this build does not support.
pub fn decode_commands(body: &[u8]) -> Result<Vec<Command>, MetadataDecodeError> {
    codec::decode(codec::COMMANDS, body)
}

impl Command {
    /// Adds the records below `log_start` that a consumer group has not committed to its total of lost records.
    pub fn record_loss(id: GroupId, partition: TopicIdPartition, log_start: Offset, time_ms: i64) -> Self {
        Self::Group {
            id,
            command: GroupCommand::RecordLoss { topic_partition: partition, log_start, time_ms },
        }
    }

    /// Returns the command without its [`MirrorFence`].
    pub(crate) fn without_fence(&self) -> &Self {
        if let Self::Fenced(_, command) = self { command } else { self }
    }

    /// Returns true if proposing the command again after an attempt with an unknown outcome leads to the same
    /// state.
    ///
    /// Commands that change settings are not retry-safe, because another client may have changed the setting
    /// between the two attempts.
    pub fn is_retry_safe(&self) -> bool {
        match self.without_fence() {
            Self::AlterTopic { .. } | Self::ChangeTopic(_) | Self::SetDraining { .. } => false,
            Self::Group { command, .. } => command.is_retry_safe(),
            Self::Mirror { command, .. } => command.is_retry_safe(),
            Self::Schema(command) => {
                matches!(command, SchemaCommand::Register(_) | SchemaCommand::ReserveIds(_))
            }
            _ => true,
        }
    }
}

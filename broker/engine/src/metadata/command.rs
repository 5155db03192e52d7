//! What the metadata group is asked to do, and what it answers.
//!
//! Variants and fields are only ever appended: their order is the stored format, kept by golden bytes in the tests.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use raft_store::codec::CodecError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, ProducerId, RaftGroupId, ReplicaId, TopicId, TopicIdPartition,
};

use super::codec::{self, DecodeError};
use super::error::MetaError;
use super::fields::Fields;
pub use super::image::BrokerRegistration;
use super::job::{JobEnd, StartJob};
use super::marks::MarksChange;
use super::secret_text::SecretText;
use super::topic_config::{TopicConfig, TopicSetting};
use crate::group::{GroupCommand, GroupReply};
use crate::queue::{Queue, QueueId};
use crate::transaction::{TransactionCommand, TransactionReply};

/// A new topic, with everything settled but where its replicas go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopic {
    /// Identity, drawn by the proposer: a retry carries the same one and finds its own topic.
    pub id: TopicId,
    /// Name.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of each.
    pub replication_factor: u32,
    /// Settings, defaults of the proposing broker filled in.
    pub config: TopicConfig,
    /// Canonical names of the settings that were given.
    pub overridden: BTreeSet<String>,
    /// The brokers' time. Unit: ms since 1970.
    pub time_ms: i64,
}

/// A change of a topic, all of it or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeTopic {
    /// The topic.
    pub id: TopicId,
    /// Settings to put in place.
    pub set: Vec<TopicSetting>,
    /// Settings that go back to their default, with that default.
    pub reset: Vec<TopicSetting>,
    /// Labels, and whether it is protected.
    pub marks: MarksChange,
}

/// A replica leads its partition since an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The partition's group.
    pub group: RaftGroupId,
    /// The leader.
    pub replica: ReplicaId,
    /// Its epoch.
    pub epoch: LeaderEpoch,
}

/// The replicas in sync as a leader sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrReport {
    /// The partition's group.
    pub group: RaftGroupId,
    /// The leader that saw it.
    pub leader: ReplicaId,
    /// Its epoch; a report of an older one is stale.
    pub epoch: LeaderEpoch,
    /// Replicas in sync, with the leader.
    pub isr: Vec<ReplicaId>,
}

/// A queue as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredQueue {
    /// The group's name.
    pub name: GroupId,
    /// Identity, drawn by the proposer: a retry carries the same one and finds its own queue.
    pub id: QueueId,
    /// Counts its changes, from 1.
    pub version: u64,
    /// The brokers' time when it was created. Unit: ms since 1970.
    pub created_ms: i64,
    /// Its settings, as JSON.
    pub settings: SecretText,
}

impl StoredQueue {
    /// For storage.
    ///
    /// # Errors
    /// Never in practice: settings are plain values.
    pub fn new(queue: &Queue) -> Result<Self, serde_json::Error> {
        let settings = SecretText(serde_json::to_string(&queue.settings)?);
        let Queue { id, name, version, created_ms, .. } = queue;
        Ok(Self { name: name.clone(), id: *id, version: *version, created_ms: *created_ms, settings })
    }

    /// The queue.
    ///
    /// # Errors
    /// If its settings are none.
    pub fn read(&self) -> Result<Queue, serde_json::Error> {
        let settings = serde_json::from_str(&self.settings.0)?;
        let Self { name, id, version, created_ms, .. } = self;
        Ok(Queue { id: *id, name: name.clone(), version: *version, created_ms: *created_ms, settings })
    }
}

/// One change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// First command of a cluster: its identity.
    FormCluster {
        /// The cluster.
        cluster_id: Uuid,
        /// Its name.
        name: String,
    },
    /// A broker joins, or comes back with new addresses or a new disk.
    RegisterBroker {
        /// What it says of itself.
        broker: BrokerRegistration,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A broker is believed dead: it leaves the ISR and leads nothing.
    FenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The disk that was seen dead; a later one is not fenced by this.
        incarnation: Uuid,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A broker is back.
    UnfenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The disk that was seen alive.
        incarnation: Uuid,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A broker shall (not) get new replicas.
    SetDraining {
        /// The broker.
        broker: BrokerId,
        /// True = drain.
        draining: bool,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Creates a topic.
    CreateTopic(CreateTopic),
    /// Deletes a topic; its data stays until it is purged.
    DeleteTopic {
        /// The topic.
        id: TopicId,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Removes the data of a deleted topic for good.
    PurgeTopic {
        /// The topic.
        id: TopicId,
    },
    /// Changes settings of a topic.
    AlterTopic {
        /// The topic.
        id: TopicId,
        /// Settings to put in place.
        set: Vec<TopicSetting>,
        /// Settings that go back to their default, with that default.
        reset: Vec<TopicSetting>,
    },
    /// Grows a topic.
    AddPartitions {
        /// The topic.
        id: TopicId,
        /// How many it shall have.
        total: u32,
    },
    /// Who leads which partitions.
    ReportLeaders(Vec<LeaderReport>),
    /// Who is in sync in which partitions.
    ReportIsr(Vec<IsrReport>),
    /// Begins to replace a replica by a fresh one.
    ReplaceReplica {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica to go.
        old: ReplicaId,
        /// Where the fresh one goes; may be the same broker.
        to: BrokerId,
    },
    /// The membership change is committed in the partition's group: the old replica is gone.
    CompleteReplace {
        /// The partition's group.
        group: RaftGroupId,
        /// The fresh replica.
        new: ReplicaId,
    },
    /// Gives a replacement up; the fresh replica is not used any more.
    CancelReplace {
        /// The partition's group.
        group: RaftGroupId,
        /// The fresh replica.
        new: ReplicaId,
    },
    /// Names another replica to initialise a group whose first choice is down.
    SetInitializer {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Hands out producer ids, never to be given again.
    AllocateProducerIds {
        /// How many.
        count: u32,
    },
    /// Changes a consumer group.
    Group {
        /// The group.
        id: GroupId,
        /// The change.
        command: GroupCommand,
    },
    /// Raises the feature level; one at or below the present level changes nothing. Only ever proposed once every broker
    /// knows that level: see [`super::level`].
    RaiseLevel {
        /// The new level.
        level: u32,
    },
    /// A broker tells the starts that its data directory remembers; the last one is registered. Refused if the directory
    /// lacks the one that was registered before: see [`raft_store::Starts`].
    RegisterStart {
        /// The broker.
        broker: BrokerId,
        /// Its data directory.
        incarnation: Uuid,
        /// Number of the first start.
        first: u64,
        /// Tokens of the starts from that one on.
        tokens: Vec<u64>,
    },
    /// As [`Command::RegisterBroker`], with what a registration gained since.
    Register {
        /// What the broker says of itself.
        broker: BrokerRegistration,
        /// What else it says: see [`super::image::BrokerEntry::gained`].
        gained: Fields,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Creates a queue, or changes the one that has the version before this one's.
    PutQueue(StoredQueue),
    /// Deletes a queue.
    DropQueue {
        /// Its name.
        name: GroupId,
        /// Its identity: another queue of the name stays.
        id: QueueId,
    },
    /// Changes what the cluster keeps for its security, all of it or nothing.
    Secure(Vec<SecuredText>),
    /// Gives a deleted topic its name back, unless another topic has it by now.
    UndeleteTopic {
        /// The topic.
        id: TopicId,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A partition lost its majority for good and goes on with one replica; the others are given up. Since level 10.
    RecoverReplica {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica that stays.
        survivor: ReplicaId,
        /// All replicas as the proposer saw them: whoever decided on another state of affairs is refused.
        known: Vec<ReplicaId>,
    },
    /// Begins to add a replica to a partition.
    PlaceReplica {
        /// The partition's group.
        group: RaftGroupId,
        /// Where it goes.
        to: BrokerId,
    },
    /// Begins to take a replica from a partition that has others.
    DropReplica {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica to go.
        replica: ReplicaId,
    },
    /// The membership change is committed in the partition's group: the replica is gone, and none took its place.
    CompleteDrop {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Names the replica that leads when all is well.
    PreferReplica {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// An operator orders something that takes a while.
    StartJob(StartJob),
    /// A job is over.
    EndJob {
        /// Its number.
        number: u64,
        /// How it ended.
        end: JobEnd,
    },
    /// A broker without replicas leaves the cluster. Its data directory never comes back.
    RemoveBroker {
        /// The broker.
        broker: BrokerId,
        /// Its data directory.
        incarnation: Uuid,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Skips ids of groups, replicas and producers that lost brokers may have handed out. Since level 10.
    LeaveOutIds {
        /// How many of each.
        count: u64,
    },
    /// As [`Command::CreateTopic`], with what topics gained since.
    CreateMarkedTopic {
        /// The topic.
        topic: CreateTopic,
        /// What else there is to it: see [`super::marks`].
        gained: Fields,
    },
    /// As [`Command::AlterTopic`], with what topics gained since.
    ChangeTopic(ChangeTopic),
    /// Brings a deleted topic back under a name that no other topic has.
    UndeleteTopicAs {
        /// The topic.
        id: TopicId,
        /// Its name from now on.
        name: String,
        /// The brokers' time. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A replica that does not vote yet shall not come after all. Refused if the partition has a later leader, who may let it vote.
    CancelArrival {
        /// The partition's group.
        group: RaftGroupId,
        /// The replica.
        new: ReplicaId,
        /// Epoch of the leader who says so.
        epoch: LeaderEpoch,
    },
    /// Changes what is known under a producer's transactional id. Since level 11.
    Transaction {
        /// The transactional id.
        id: String,
        /// The change.
        command: TransactionCommand,
    },
    /// Partitions have written down how transactions of these numbers ended. Since level 11.
    MarkTransactions(Vec<(u64, TopicIdPartition)>),
}

/// A text of the cluster's security, and the name under which it stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecuredText {
    /// The name.
    pub at: String,
    /// The text; `None` removes it.
    pub text: Option<SecretText>,
    /// What has to stand there before.
    pub expected: Expected,
}

/// What has to be there for a change to be made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    /// It does not matter.
    Anything,
    /// Nothing, or the same.
    Nothing,
    /// Something.
    Something,
    /// This text.
    Is(SecretText),
}

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandReply {
    /// It is done, and there is nothing to tell.
    Done,
    /// The topic stands in the image from this entry on.
    TopicCreated {
        /// The topic.
        id: TopicId,
        /// Of brokers of an earlier version; what there is to say, the broker says that was asked.
        warnings: Vec<String>,
    },
    /// Reports taken and reports that were stale.
    Reported {
        /// Taken, or nothing new.
        accepted: u32,
        /// Of an older epoch or an unknown replica.
        stale: u32,
    },
    /// The fresh replica of a replacement.
    Replacing {
        /// Its id.
        new: ReplicaId,
    },
    /// Producer ids.
    ProducerIds {
        /// The first.
        first: ProducerId,
        /// How many, one after the other.
        count: u32,
    },
    /// What a change of a consumer group did.
    Group(GroupReply),
    /// The job of an order.
    JobStarted {
        /// Its number.
        number: u64,
    },
    /// What a change under a transactional id did.
    Transaction(TransactionReply),
}

/// What one Raft entry of commands did: one result for each command, in order, and the index of the entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Replies {
    /// Raft index of the entry; an image of this version shows what it did.
    pub index: u64,
    /// One result for each command.
    pub results: Vec<Result<CommandReply, MetaError>>,
}

impl fmt::Display for Replies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.results.iter().filter(|result| result.is_err()).count();
        write!(f, "entry {}: {} commands, {failed} rejected", self.index, self.results.len())
    }
}

/// The body of an entry.
///
/// # Errors
/// If the commands take more than 16 MiB.
pub fn encode_commands(commands: &[Command]) -> Result<Bytes, CodecError> {
    codec::encode(codec::COMMANDS, &commands).map(Bytes::from)
}

/// Commands of an entry.
///
/// # Errors
/// [`DecodeError`]; what this build does not know is not guessed at.
pub fn decode_commands(body: &[u8]) -> Result<Vec<Command>, DecodeError> {
    codec::decode(codec::COMMANDS, body)
}

impl Command {
    /// Adds the records below `log_start` that a consumer group has not committed to its total of lost records.
    pub(crate) fn record_loss(id: GroupId, at: TopicIdPartition, log_start: Offset, time_ms: i64) -> Self {
        Self::Group { id, command: GroupCommand::RecordLoss { at, log_start, time_ms } }
    }

    /// True if proposing the command a second time, after an attempt of unknown outcome, ends in the same state.
    ///
    /// A setting is not such a command: somebody else may have changed it between the two attempts.
    pub fn is_retry_safe(&self) -> bool {
        match self {
            Self::AlterTopic { .. } | Self::ChangeTopic(_) | Self::SetDraining { .. } => false,
            Self::Group { command, .. } => command.is_retry_safe(),
            _ => true,
        }
    }
}

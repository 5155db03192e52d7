//! The events of a history: calls, their outcomes, and injected faults.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::group_events::{
    AssignCall, CommitCall, CommittedOffsetCall, CommittedOffsetResponse, DrainGroupCall, ReleaseCall,
};
use super::queue_events::{
    AwaitDelayedRecordsCall, DeadLettersResponse, DrainQueueCall, ListDeadLettersCall, OpenQueueCall,
    ReceiveCall, ReceiveResponse, SettleCall,
};

/// The history format version that this code reads and writes. Increment it when the meaning of an event
/// changes, or when older code must not ignore a new event type.
pub const VERSION: u32 = 1;

/// Identifies a call within one history file. IDs start at 1 and follow the order of the `invoke` events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CallId(pub u64);

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// One line of a history. The module documentation shows the format of each event type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistoryEvent {
    /// Time of the event, in nanoseconds since the harness started.
    pub t: u64,
    /// The worker number, or 0 for the harness itself.
    pub w: u32,
    /// The event type and its payload.
    #[serde(flatten)]
    pub kind: HistoryEventPayload,
}

/// The type and payload of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "e", rename_all = "snake_case")]
pub enum HistoryEventPayload {
    /// The first line of a recording.
    Begin {
        /// The format version; see [`VERSION`].
        version: u32,
    },
    /// The assumptions of the checks. Appears at most once.
    Expect(RunAssumptions),
    /// A call started.
    Invoke {
        /// The call ID.
        id: CallId,
        /// The request.
        #[serde(flatten)]
        op: Op,
    },
    /// The call succeeded.
    Ok {
        /// The call ID.
        id: CallId,
        /// The response.
        #[serde(flatten)]
        response: Response,
    },
    /// The call definitely had no effect.
    Fail {
        /// The call ID.
        id: CallId,
        /// Name of the error.
        err: String,
    },
    /// The outcome of the call is unknown, for example after a timeout or a lost connection.
    Info {
        /// The call ID.
        id: CallId,
        /// Name of the error.
        err: String,
    },
    /// A fault was injected into the cluster.
    Fault(FaultDescription),
    /// The recording finished cleanly.
    End {
        /// Number of lines before this one.
        events: u64,
    },
}

/// Assumptions about a run, provided by the harness or user that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunAssumptions {
    /// True if retention may delete records from the start of a log during the run. Defaults to false, in
    /// which case a record missing below the log start offset counts as lost.
    pub retention: bool,
    /// Number of replicas of each partition that must be read at the end of the run. The default, 0, requires
    /// no final read, so some violations may go undetected.
    pub replicas: u32,
    /// True if every offset must hold a record of the workload. Defaults to true.
    pub dense: bool,
    /// True if partitions may be added to topics during the run. Defaults to false.
    pub grows: bool,
}

impl Default for RunAssumptions {
    fn default() -> Self {
        Self { retention: false, replicas: 0, dense: true, grows: false }
    }
}

/// Deserializes the fields of `T` from a JSON line.
pub(super) fn parse_json<'a, T: Deserialize<'a>>(line: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(line).map_err(|error| error.to_string())
}

/// Declares the call types. Each has a name that histories store, a request type and, if the response carries
/// data, a response type.
macro_rules! calls {
    ($($(#[$doc:meta])+ $name:ident($request:ident) $(-> $response:ident)?,)+) => {
        /// A request to the cluster.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(tag = "op", rename_all = "snake_case")]
        pub enum Op {
            $($(#[$doc])+ $name($request),)+
        }

        /// The response to a call. Its variant matches that of the call's [`Op`].
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(tag = "op", rename_all = "snake_case")]
        pub enum Response {
            $($(#[$doc])+ $name $(($response))?,)+
        }

        /// The type of a call, without its payload.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub(super) enum OpName {
            $($name,)+
        }

        impl Op {
            pub(super) const fn name(&self) -> OpName {
                match self {
                    $(Self::$name(_) => OpName::$name,)+
                }
            }
        }

        impl Response {
            pub(super) const fn name(&self) -> OpName {
                match self {
                    $(Self::$name { .. } => OpName::$name,)+
                }
            }
        }

        impl OpName {
            /// Parses the request from a history line.
            pub(super) fn op(self, line: &[u8]) -> Result<Op, String> {
                Ok(match self {
                    $(Self::$name => Op::$name(parse_json(line)?),)+
                })
            }

            /// Parses the response from a history line.
            pub(super) fn parse_response(self, line: &[u8]) -> Result<Response, String> {
                Ok(match self {
                    $(Self::$name => Response::$name $((parse_json::<$response>(line)?))?,)+
                })
            }
        }
    };
}

calls! {
    /// Produces records to one partition at the requested `acks` level.
    Send(SendCall) -> SendResponse,
    /// A consumer polls for records. The result may be empty.
    Poll(PollCall) -> PollResponse,
    /// Sets a consumer's position.
    Seek(SeekCall),
    /// Queries the start or end offset of a partition.
    ListOffsets(ListOffsetsCall) -> ListOffsetsResponse,
    /// Queries one broker for topics, partitions and leaders.
    Metadata(MetadataCall) -> MetadataResponse,
    /// Reads one replica of a partition in full at the end of a run.
    FinalRead(FinalReadCall) -> FinalReadResponse,
    /// A partition is assigned to a group member.
    Assign(AssignCall),
    /// A group member releases a partition.
    Release(ReleaseCall),
    /// A group member commits offsets. The outcome applies to all of them.
    Commit(CommitCall),
    /// Fetches a committed offset.
    Committed(CommittedOffsetCall) -> CommittedOffsetResponse,
    /// A group consumes and commits all remaining records.
    Drain(DrainGroupCall),
    /// Creates a queue.
    OpenQueue(OpenQueueCall),
    /// A worker receives records from a queue. The result may be empty.
    Receive(ReceiveCall) -> ReceiveResponse,
    /// A worker settles records that it received.
    Settle(SettleCall),
    /// Drains a queue until every record is acknowledged or dead-lettered.
    Empty(DrainQueueCall),
    /// Lists the dead letters of a queue.
    Letters(ListDeadLettersCall) -> DeadLettersResponse,
    /// Produces a delayed record. Success means that the record is scheduled.
    Delay(DelayedSendCall),
    /// Waits until all delayed records have been delivered to their topics.
    Arrive(AwaitDelayedRecordsCall),
}

/// The `acks` level of a send, which determines its durability guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckLevel {
    /// No guarantee: the record may be lost.
    None,
    /// The record is on the leader's disk and is lost if that leader fails. The receipt has no offset.
    Leader,
    /// The record is committed and remains at the offset in the receipt.
    All,
}

impl From<client::Acks> for AckLevel {
    fn from(acks: client::Acks) -> Self {
        match acks {
            client::Acks::None => Self::None,
            client::Acks::Leader => Self::Leader,
            client::Acks::All => Self::All,
        }
    }
}

/// A send of one record, or of one batch that is written atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendCall {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// A producer number that is unique within the run. This is not the producer ID assigned by the broker.
    pub producer: u64,
    /// True if the producer is idempotent, so its records must not be duplicated or reordered.
    pub idem: bool,
    /// The requested `acks` level.
    pub acks: AckLevel,
    /// Sequence number of this send within its producer, in submission order. Starts at 0 and may have gaps.
    pub seq: u64,
    /// The record values, in order. Each value is sent only once; retries by the client library are part of
    /// the same call.
    pub vals: Vec<u64>,
}

/// The acknowledgement (receipt) of a send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendResponse {
    /// The offset of each value. Empty if `acks` is `leader` or `none`.
    #[serde(default)]
    pub off: Vec<u64>,
    /// Epoch of the leader that accepted the records, or 0 if unknown.
    #[serde(default)]
    pub epoch: u32,
    /// Raft index of the entry; 0 if unknown.
    #[serde(default)]
    pub index: u64,
    /// True if the broker deduplicated the records because an earlier attempt of the same call had written
    /// them.
    #[serde(default)]
    pub dup: bool,
}

/// A poll by a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollCall {
    /// A consumer number that is unique within the run. A recreated consumer gets a new number.
    pub consumer: u64,
}

/// Result of a poll.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollResponse {
    /// The records, grouped by partition. Partitions without records may be omitted.
    pub parts: Vec<PolledPartition>,
}

/// The records that a poll returned for one partition, in the order returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledPartition {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// Offset and value of each record.
    pub recs: Vec<(u64, u64)>,
    /// The high watermark in the response, if present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hw: Option<u64>,
    /// The log start offset in the response, if present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
}

/// Sets a consumer's position in one partition, either after assignment or to reread records.
///
/// Without a seek, a consumer's first record may have any offset. After a seek, the checker can detect
/// records skipped before the first one returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekCall {
    /// The consumer.
    pub consumer: u64,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// The new position.
    pub to: SeekTo,
}

/// The target of a seek: `"earliest"`, `"latest"` or an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeekTo {
    /// The log start offset.
    Earliest,
    /// An offset that the checker does not know: the current end, or an offset looked up by timestamp.
    Latest,
    /// A specific offset.
    #[serde(untagged)]
    Offset(u64),
}

/// A query for the start or end offset of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsCall {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// Which offset is requested.
    #[serde(rename = "what")]
    pub kind: StartOrEndOffset,
    /// True if the result must reflect every record acknowledged before the call.
    pub linearizable: bool,
}

/// Selects the start or end offset of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartOrEndOffset {
    /// The log start offset: the oldest retained offset.
    Start,
    /// The high watermark: the offset after the newest committed record.
    End,
}

/// The response to a query for the start or end offset of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsResponse {
    /// The offset.
    pub off: u64,
}

/// A query for the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataCall {
    /// ID of the queried broker, or 0 if any broker may respond.
    #[serde(default)]
    pub broker: u32,
}

/// Metadata from one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataResponse {
    /// The workload's topics. Topics that the broker does not know yet are omitted.
    pub topics: Vec<ObservedTopicMetadata>,
}

/// Metadata of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedTopicMetadata {
    /// The topic name.
    pub topic: Arc<str>,
    /// The topic ID, as formatted by the broker.
    pub id: String,
    /// The partitions, indexed by partition number.
    pub parts: Vec<PartitionLeader>,
}

/// Leader of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionLeader {
    /// Broker ID of the leader, or `None` if unknown.
    pub leader: Option<u32>,
    /// The leader epoch, or 0 if unknown.
    pub epoch: u32,
}

/// A read of one replica of a partition, from its log start offset to its high watermark.
///
/// It runs after all faults are healed and the replicas have caught up. A single call reads the entire log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalReadCall {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// The broker that was read.
    pub replica: u32,
}

/// The contents of one replica of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalReadResponse {
    /// Log start of the replica.
    pub start: u64,
    /// High watermark of the replica.
    pub hw: u64,
    /// All records in `[start, hw)`.
    pub recs: Vec<FinalReadRecord>,
}

/// A stored record, serialized as `[offset, value, leader epoch, checksum]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "(u64, u64, u32, u32)")]
pub struct FinalReadRecord {
    /// Offset.
    pub off: u64,
    /// Value.
    pub val: u64,
    /// The leader epoch stored with the record, or 0 if unknown.
    pub epoch: u32,
    /// Checksum of the stored record or of its batch, or 0 if unknown.
    pub sum: u32,
}

impl From<FinalReadRecord> for (u64, u64, u32, u32) {
    fn from(record: FinalReadRecord) -> Self {
        (record.off, record.val, record.epoch, record.sum)
    }
}

/// A fault injected into the cluster or its environment, or the end of such a fault (for example, when `kind`
/// is `heal`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultDescription {
    /// The fault type, such as `kill`.
    pub kind: String,
    /// The target of the fault, such as `broker 2`.
    pub target: String,
    /// Whether the fault took effect.
    pub outcome: FaultOutcome,
    /// Human-readable details. May be empty.
    #[serde(default)]
    pub detail: String,
}

/// Whether a fault took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultOutcome {
    /// The fault definitely took effect.
    Installed,
    /// The fault was not attempted because there was no target.
    Skipped,
    /// The fault was attempted, but the result is unknown.
    Indeterminate,
}

impl FaultOutcome {
    /// The name used in the history.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Installed => "installed",
            Self::Skipped => "skipped",
            Self::Indeterminate => "indeterminate",
        }
    }
}

impl Op {
    /// Returns the send of an immediate or delayed write, or `None` for other calls.
    #[must_use]
    pub const fn as_send(&self) -> Option<&SendCall> {
        match self {
            Self::Send(send) => Some(send),
            Self::Delay(delay) => Some(&delay.send),
            _ => None,
        }
    }
}

/// A send of a delayed record, which appears in its topic later. Its receipt has no offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayedSendCall {
    /// The record. It has no ordering guarantee relative to other records.
    #[serde(flatten)]
    pub send: SendCall,
    /// The delay in milliseconds.
    pub delay_ms: u64,
}

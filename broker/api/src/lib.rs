//! What a request means: decided here and below, once for all doors.
//!
//! [`Api`] is a struct: there is one implementation, and doors are tested against a real broker in process.
//!
//! # How a door is written
//! A door is a crate that makes a [`Door`]: it serves one connection and translates. For each request it
//! 1. fills a [`RequestContext`]: who asks, from where, until when;
//! 2. makes the request's type out of its protocol's bytes. Names and ids stay as the client sent them: whether they can be is
//!    decided here. Records are batches as they are stored, or plain ones with key, value and headers;
//! 3. calls the method, and writes the answer in its protocol. An error of the whole request is the `Err` of the call; where a
//!    request names several topics, partitions or groups, each has a result of its own.
//!    An error that sends the client to a leader names the broker; where this door's clients reach it stands in the
//!    [`ClusterMap`], by the name of the listener.
//!
//! A new kind of request is a method of its floor with a row in the table of [`Operation`]s.
//!
//! # Floors
//! Each stands on those before it, and can do all that they can:
//! [`Access`], [`Routes`], [`Records`], [`ConsumerGroups`], [`Queues`], [`Api`]. What a floor remembers stands in files of its own, below those
//! that answer requests.

mod access;
mod classic;
mod cluster;
mod doors;
mod groups;
mod metrics;
mod queues;
mod records;
mod routes;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

pub use access::connection::Connection;
pub use access::connections::{Admission, Connections, InFlight, RequestGuard};
pub use access::context::{Login, NoTraceParent, Principal, Proof, Reach, RequestContext, TraceParent};
pub use access::keys::{CreateKeyRequest, KeyDescription};
pub use access::login::{Credentials, LoginByPassword, LoginReply, LoginRequest};
pub use access::operations::Operation;
pub use access::spans::{Begun, Deed, Span, SpanFacts, Spans, TRACEPARENT, TRACESTATE, header, trace_of};
pub use access::upgrade::{BrokerVersion, FeatureLevels, UpgradePhase, UpgradeStatus};
pub use access::usage::Debt;
pub use access::users::{CheckRightRequest, PutUserRequest, UserDescription};
pub use access::{Access, ApiParts, METADATA_DEADLINE};
pub use classic::{
    AssignedMember, AssignedMemberRequest, ClassicGroup, ClassicMember, ClassicMemberIdentity, ClassicPhase,
    ClassicProtocol, JoinClassicReply, JoinClassicRequest, Joined, JoinedMember, KafkaCommitRequest,
    KafkaGroup, KafkaGroupDescription, LeaveClassicRequest, LeavingMember, SyncClassicRequest, SyncedMember,
    TopicPartitions,
};
pub use cluster::{
    Api, BrokerInspection, ClusterStatus, ComponentHealth, DescribePartitionsRequest, Event, Explained,
    Foreseen, ForeseenStep, Health, HealthChange, HealthReport, HourOf, JobDescription, JobOrder, JobState,
    KnownSetting, LastHour, PartitionLeader, PartitionRecovery, Process, RaftPosition, RecoverClusterRequest,
    RecoverPartitionRequest, ReplicaDescription, ReplicaRole, Series, StartJobRequest, StartedJob,
    TopicTraffic, Traffic, TrafficSample, TransferLeaderRequest, certificate_trouble, replica_status,
    transfer_within,
};
pub use doors::{BoundDoor, Client, Door, DoorError, OpenDoor, Safety, Serve};
pub use groups::{
    AssignedPartition, BeginProducerRequest, CommitOffsetsRequest, CommittedOffset, ConsumerGroups,
    DeleteGroupRequest, DeleteOffsetsRequest, DescribeGroupsRequest, FetchOffsetsRequest, GroupDescription,
    GroupDescriptions, GroupMember, GroupPartition, GroupPosition, GroupSnapshot, GroupSummary,
    HeartbeatReply, HeartbeatRequest, JoinGroupRequest, JoinedGroup, Lag, LeaveGroupRequest,
    MemberAssignment, MemberIdentity, NamedGroup, PartitionChunk, PartitionCommit, PauseGroupRequest,
    ReadPartitionRequest, RefusedCommit, ResetOffset, ResetOffsetsRequest, ResetScope, ResetTarget,
    TransactionDescription, TransactionSnapshot, WantedTopics,
};
pub use metrics::ApiMetrics;
pub use queues::{
    Attempt, Backoff, DeadLetter, DeadLetterTopic, DeadLetters, EndpointReport, LeasedRecord, LetterQuery,
    ListQueuesRequest, Mode, NamedQueue, Outcome, PartitionProgress, PauseQueueRequest, Paused, PushSettings,
    PushStanding, PushTerms, PushWishes, Pusher, PutQueueRequest, Queue, QueueDescription, QueueId,
    QueuePartition, QueueSettings, QueueStanding, QueueWishes, Queues, ReceiveRequest, RotateSecretRequest,
    ScheduledQuery, ScheduledRecord, ScheduledRecords, Secret, SeekQueueRequest, SetProgressRequest,
    SettleLettersRequest, SettleRequest, Settlement, SigningSecret, SoughtPartition, Start, TraceStep,
    TracedRecord,
};
pub use records::Records;
pub use records::backup::{BeginPartitionRequest, RestoreRecordsRequest};
pub use records::cluster_map::ClusterMap;
pub use records::fetch::{FetchItem, FetchRequest, FetchedItem};
pub use records::filtered::filter_of;
pub use records::history::EpochQuery;
pub use records::item::{PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest};
pub use records::messages::produce_result;
pub use records::offsets::{FoundOffset, ListOffsetsRequest, OffsetItem, OffsetQuery};
pub use records::producer_access::is_producer_denial;
pub use records::topics::{
    CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic, DeletedTopicDescription, NamedTopic,
    PartitionDescription, TopicChanges, TopicDescription, UndeleteTopicRequest, UpdateTopicRequest,
};
pub use routes::Routes;
pub use routes::brokers::{BrokerDescription, BrokerPartitions, MetadataRole};

pub use engine::group::{Assignor, Committed, Member, Phase, Rebalance, TopicShape};
pub use engine::metadata::image::BrokerState;
pub use engine::metadata::secret_text::SecretText;
pub use engine::metadata::{ClusterRecovery, Loss};
pub use engine::partition::{Acks, Fetched, Isolation, OffsetSpec, ProducerDescription, Receipt};
pub use engine::security::{
    ADMIN, ANY, Decision, Hosts, Issuer, IssuerConfig, Meter, Quota, QuotaKind, ROLE, ResourceKind, Right,
    Rule, is_user,
};
pub use engine::transaction::{
    Identity, Outcome as TransactionOutcome, State as TransactionState, TIMEOUT_MAX_MS, TransactionError,
};

pub use why::{Answer, Cause, Kind, Subject, Thing};

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn invalid(message: &str, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}

//! Protocol-independent request handling, shared by all protocol frontends.
//!
//! [`Api`] is a struct, not a trait: it has a single implementation, and frontends are tested against a real
//! in-process broker.
//!
//! # Writing a frontend
//! A frontend is a crate that provides a [`Frontend`]. It serves one connection at a time per task and
//! translates its protocol. For each request it:
//! 1. fills in a [`RequestContext`] with the principal, the client address and the deadline;
//! 2. decodes the protocol's bytes into the request type. Names and IDs are passed on unchanged, because this
//!    crate validates them. Records are either batches in the storage format or plain records with a key, a
//!    value and headers;
//! 3. calls the method and encodes the response. An error that affects the whole request is returned as
//!    `Err`. If a request names several topics, partitions or groups, each has its own result. An error that
//!    redirects the client to a leader names the broker, whose address for this listener is in the
//!    [`ClusterMap`].
//!
//! To add a request type, add a method to the appropriate layer and a row to the [`Operation`] table.
//!
//! # Layers
//! Each layer builds on the previous ones and exposes all of their methods: [`Access`], [`Routing`],
//! [`Records`], [`ConsumerGroups`], [`Queues`], [`Api`]. A layer's state is defined in separate modules,
//! which its request handlers depend on.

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

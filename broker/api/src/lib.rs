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
//!    [`ClusterMetadata`].
//!
//! To add a request type, add a method to the appropriate layer and a row to the [`Operation`] table.
//!
//! # Layers
//! Each layer holds the layers below it in named fields: [`Access`], [`Routing`], [`Records`],
//! [`ConsumerGroups`], [`Queues`], [`ProduceHandler`] and [`Api`]. A call therefore shows which layer owns the
//! method, as in `self.access.authorize(..)` or `api.queues.receive(..)`.

mod access;
mod cluster;
mod frontend;
mod groups;
mod metrics;
mod produce;
mod queues;
mod records;
mod routing;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

pub use access::auth::api_keys::{ApiKeyDescription, CreateApiKeyRequest};
pub use access::auth::authenticate::{Credentials, PasswordLoginRequest, ScramRequest, ScramResponse};
pub use access::auth::users::{CheckPermissionRequest, PutUserRequest, UserDescription};
pub use access::connection_auth::ConnectionAuth;
pub use access::connection_limits::{ConnectionLimiter, ConnectionPermit, InFlightLimiter, RequestGuard};
pub use access::context::{
    AuthMethod, AuthenticatedUser, InvalidTraceParent, Principal, RequestContext, RoutingScope, TraceParent,
};
pub use access::operations::Operation;
pub use access::quota_usage::ThrottleDelay;
pub use access::spans::{
    ActiveSpan, Span, SpanAttributes, SpanOperation, SpanRecorder, TRACEPARENT, TRACESTATE, header_text,
    trace_from_headers,
};
pub use access::{Access, ApiDependencies, DEFAULT_METADATA_TIMEOUT};
pub use cluster::upgrade::{BrokerVersion, FeatureLevels, UpgradePhase, UpgradeStatus};
pub use cluster::{
    Api, ApiState, BrokerInspection, BrokerSetting, ClusterStatus, ComponentHealth,
    DescribePartitionsRequest, Explanation, Health, HealthChange, HealthReport, JobAction, JobDescription,
    JobEstimate, JobState, LastHour, PartitionLeader, PartitionRecovery, ProcessInfo, RaftPosition,
    ReassignmentStep, RecoverClusterRequest, RecoverPartitionRequest, ReplicaDescription, ReplicaRole,
    SeriesScope, StartJobRequest, StartedJob, TimeSeries, TimelineEvent, TopicTraffic, Traffic,
    TrafficSample, TransferLeaderRequest, check_certificate_expiry, leader_transfer_timeout,
    replica_to_proto,
};
pub use frontend::{
    AcceptedClient, BoundFrontend, ConnectionHandler, Frontend, FrontendError, RunningFrontend, TlsInfo,
};
pub use groups::kafka::{
    ClassicGroup, ClassicMember, ClassicMemberIdentity, ClassicPhase, ClassicProtocol,
    ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, JoinClassicReply, JoinClassicRequest, JoinResult,
    JoinedMember, KafkaCommitRequest, KafkaGroupDescription, KafkaGroupListing, LeaveClassicRequest,
    LeavingMember, SyncClassicRequest, SyncedMember, TopicPartitions,
};
pub use groups::{
    AssignedPartition, CommitOffsetsRequest, CommittedOffset, ConsumerGroups, DeleteGroupRequest,
    DeleteOffsetsRequest, DescribeGroupResult, DescribeGroupsRequest, FetchOffsetsRequest, GroupDescription,
    GroupDescriptions, GroupMember, GroupPartition, GroupPosition, GroupSnapshot, GroupSummary,
    HeartbeatReply, HeartbeatRequest, InitTransactionalProducerRequest, JoinGroupRequest, JoinedGroup, Lag,
    LeaveGroupRequest, MemberAssignment, MemberIdentity, PartitionChunk, PartitionCommit, PartitionReset,
    PauseGroupRequest, ReadPartitionRequest, RejectedCommit, RequestedSubscription, ResetOffsetsRequest,
    ResetScope, ResetTarget, TransactionDescription, TransactionSnapshot,
};
pub use metrics::ApiMetrics;
pub use produce::ProduceHandler;
pub use queues::{
    Backoff, DeadLetter, DeadLetterQuery, DeadLetterTopic, DeadLetters, DeleteQueueRequest, EndpointReport,
    LeasedRecord, ListQueuesRequest, PartitionProgress, PartitionSeekResult, PauseInfo, PauseQueueRequest,
    PushConnectionOptions, PushSettings, PushStats, PushUpdate, Pusher, PutQueueRequest, Queue,
    QueueDescription, QueueId, QueueMode, QueuePartition, QueuePartitionStatus, QueueSettings, QueueStart,
    QueueUpdate, Queues, ReceiveRequest, RotateSecretRequest, ScheduledQuery, ScheduledRecord,
    ScheduledRecords, Secret, SeekQueueRequest, SetProgressRequest, SettleDeadLettersRequest, SettleOutcome,
    SettleRequest, Settlement, SigningSecret, TraceStep, TracedRecord, WebhookAttempt,
};
pub use records::Records;
pub use records::backup::{RestoreRecordsRequest, SetStartOffsetRequest};
pub use records::cluster_metadata::ClusterMetadata;
pub use records::fetch::{FetchItem, FetchRequest, FetchedItem};
pub use records::fetch_filter::parse_filter;
pub use records::list_offsets::{FoundOffset, ListOffsetsRequest, OffsetQuery, OffsetQueryResult};
pub use records::log_queries::EpochQuery;
pub use records::produce_types::{PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest};
pub use records::producer_access::is_producer_denial;
pub use records::rpc::receipt_to_proto;
pub use records::topics::{
    CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic, DeletedTopicDescription,
    DescribeTopicResult, PartitionDescription, TopicDescription, TopicWatcher, UndeleteTopicRequest,
    UpdateTopicRequest,
};
pub use routing::Routing;
pub use routing::brokers::{BrokerDescription, BrokerPartitions, MetadataRole};

pub use engine::group::{Assignor, CatalogTopic, GroupPhase, Member, OffsetAndMetadata, Rebalance};
pub use engine::metadata::image::BrokerState;
pub use engine::metadata::secret_text::SecretText;
pub use engine::metadata::{ClusterRecovery, RecoveryLoss};
pub use engine::partition::{Acks, FetchResult, Isolation, OffsetSpec, ProducerDescription, Receipt};
pub use engine::security::{
    ADMIN_ROLE, AclOperation, AclRule, AuthorizationDecision, HostPattern, OidcIssuer, OidcIssuerConfig,
    Quota, QuotaKind, QuotaMetric, ROLE_PREFIX, ResourceKind, WILDCARD, is_valid_user_name,
};
pub use engine::transaction::{
    ProducerIdentity, TIMEOUT_MAX_MS, TransactionError, TxnOutcome as TransactionOutcome,
    TxnState as TransactionState,
};

pub use diagnostics::{Cause, Diagnosis, Subject, SubjectKind, SubjectSummary};

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn invalid(message: &str, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}

//! Protocol-independent request handling, shared by all protocol frontends.
//!
//! [`Api`] is a struct, not a trait: it has a single implementation, and frontends are tested against a real
//! in-process broker.
//!
//! # Writing a frontend
//! A frontend is a crate that provides a [`UnboundFrontend`]. It serves one connection at a time per task and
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
//! Each layer holds the layers below it in named fields: [`AccessLayer`], [`RoutingLayer`], [`SchemaLayer`],
//! [`TopicLayer`], [`RecordsLayer`], [`ConsumerGroupLayer`], [`BackupLayer`], [`TransactionLayer`],
//! [`QueueLayer`], [`MirrorLayer`], [`ProduceHandler`] and [`Api`]. A call therefore shows which layer owns the
//! method, as in `self.access.authorize(..)` or `api.queues.receive(..)`.

mod access;
mod backup;
mod cluster;
mod duration;
mod frontend;
mod groups;
mod metrics;
mod mirrors;
mod produce;
mod queues;
mod records;
mod routing;
mod schemas;
mod topics;
mod transactions;
mod wake_tracked_future;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

pub use access::auth::api_keys::{ApiKeyDescription, CreateApiKeyRequest};
pub use access::auth::authenticate::{
    PasswordLoginRequest, PresentedCredentials, ScramRequest, ScramResponse,
};
pub use access::auth::background_tasks::BOOTSTRAP_TOKEN_NOTICE;
pub use access::auth::built_in_acls::is_built_in_acl;
pub use access::auth::security_admin::{CheckPermissionRequest, PutUserRequest, UserDescription};
pub use access::auth::sso_login::SsoSession;
pub use access::auth::sso_provider::{SsoCallback, SsoLoginParameters, SsoProvider};
pub use access::auth::sso_session::MAX_SSO_COOKIE_BYTES;
pub use access::auth::user_transfer::{ImportUsersRequest, UserExport, UserImportResult};
pub use access::claims::ClaimPage;
pub use access::connection_auth::ConnectionAuth;
pub use access::connection_limits::{ConnectionLimiter, ConnectionPermit};
pub use access::in_flight_limits::{InFlightLimiter, InFlightRequestPermit, wait_for_request_capacity};
pub use access::operation_permissions::Operation;
pub use access::quota_usage::ThrottleDelay;
pub use access::quotas::QuotaUpdate;
pub use access::request_context::{
    AuthMethod, AuthenticatedUser, InvalidTraceParent, PartitionRoutingScope, Principal, RequestContext,
    TraceParent,
};
pub use access::response_memory::{ResponseMemory, ResponseReservation};
pub use access::set_by::ResourceUsers;
pub use access::tracing_spans::{
    ActiveSpan, CompletedSpan, SpanAttributes, SpanOperation, SpanRecorder, TRACEPARENT, TRACESTATE,
    header_text, trace_from_headers,
};
pub use access::{AccessLayer, ApiDependencies, DEFAULT_METADATA_TIMEOUT};
pub use backup::BackupLayer;
pub use backup::group_offsets::BackupGroupOffsets;
pub use backup::hidden_resources::HiddenResources;
pub use backup::reads::{BackupPartitionChunk, BackupTxnAndOffsetSnapshot, ReadPartitionRequest};
pub use backup::restore::{RestoreRecordsRequest, SetStartOffsetRequest};
pub use cluster::metadata_quorum::{MetadataQuorumDescription, QuorumMemberDescription};
pub use cluster::planned_stop::{PlannedStop, StopObstacle};
pub use cluster::resource_validation::{ResolvedSettings, ResourceCheck};
pub use cluster::scrub::{BrokerScrubStatus, ScrubReport};
pub use cluster::upgrade::{BrokerVersion, FeatureLevelChange, UpgradePhase, UpgradeStatus};
pub use cluster::{
    Api, ApiState, BrokerDebugInfo, BrokerSetting, ClusterStatus, ComponentHealth, DescribePartitionsRequest,
    DiagnosisWithFacts, HealthChange, HealthCondition, HealthLevel, HealthReport, HostProcessInfo, JobAction,
    JobDescription, JobEstimate, JobState, LastHourTimeSeries, PartitionLeader, PartitionRecoveryOutcome,
    RaftTermAndIndexes, ReassignmentStep, RecentThroughput, RecoverClusterRequest, RecoverPartitionRequest,
    ReplicaDescription, ReplicaRole, StartJobRequest, StartedJob, TimeSeries, TimeSeriesScope, TimelineEvent,
    TopicTraffic, TrafficSample, TransferLeaderRequest, check_certificate_expiry, leader_to_proto,
    replica_to_proto, transfer_request_from_proto,
};
pub use cluster::{
    BrokerEncryption, DiskEncryption, EncryptionKeyState, KEY_ROTATION_TIMEOUT, broker_encryption_to_proto,
};
pub use frontend::{
    AdmittedClientConnection, BoundFrontend, ConnectionHandler, ConnectionTlsInfo, FrontendStartError,
    RunningFrontend, UnboundFrontend,
};
pub use groups::kafka::regex_subscriptions::compile_kafka_regex;
pub use groups::kafka::{
    ClassicGroup, ClassicMember, ClassicMemberIdFormat, ClassicMemberIdentity, ClassicPhase,
    ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, JoinClassicReply, JoinClassicRequest, JoinResult,
    JoinResultMember, KafkaCommitRequest, KafkaGroupDescription, KafkaGroupListing, LeaveClassicRequest,
    LeavingMember, SupportedProtocol, SyncClassicReply, SyncClassicRequest, TopicPartitions,
};
pub use groups::{
    AssignedPartition, CommitOffsetsRequest, CommittedOffset, ConsumerGroupLayer, ConsumerLag,
    DeleteGroupRequest, DeleteOffsetsRequest, DescribeGroupResult, DescribeGroupsRequest,
    FetchOffsetsRequest, GroupDescription, GroupDescriptions, GroupListQuery, GroupMember,
    GroupPartitionDescription, GroupPartitionLag, GroupSummary, HeartbeatReply, HeartbeatRequest,
    JoinGroupReply, JoinGroupRequest, LeaveGroupRequest, MemberAssignment, MemberIdentity, PartitionCommit,
    PartitionResetResult, PauseGroupRequest, RejectedCommit, RequestedSubscription, ResetOffsetsRequest,
    ResetPartitionSelection, ResetTarget,
};
pub use metrics::{ApiMetrics, FetchSessionMetrics};
pub use mirrors::{
    CopiedChunk, CopyCheckpoint, CreateMirrorRequest, MIRROR_CLIENT_ID, Mirror, MirrorChange, MirrorId,
    MirrorLayer, MirrorProgress, MirrorRegistry, MirrorRunner, MirrorSource, MirrorSpec, MirrorState,
    MirrorStatus, MirrorTopic, MirrorTopicHealth, MirrorTopicState, MirrorTopicStatus, PartitionCopyState,
    PartitionProgress, SEALED_PAUSE_REASON, SaslMechanism, SealToken, SealTopicsRequest, SourceCheck,
    SourceCredentials, SourceDescription, SourceKind, SourceListing, SourceSecurity, SourceTopic,
    SourceTopicSummary, TopicMirrorState, TopicOrigin, TopicRole, UpdateMirrorRequest, is_from_other_cluster,
    parse_source_addresses,
};
pub use produce::ProduceHandler;
pub use produce::independent_types::{
    IndependentOutcome, IndependentProduceRequest, IndependentRecord, ProducerSequence,
};
pub use queues::{
    AcknowledgeType, AcknowledgedRange, AcquiredBatch, AssignedTopic, QueueMember, ShareFetchRequest,
    ShareGroupMember, ShareHeartbeatRequest, ShareResponse, ShareSessionLeases,
};
pub use queues::{
    Backoff, BrokerWebhookStats, DeadLetter, DeadLetterListing, DeadLetterQuery, DeadLetterTopicSummary,
    DeleteQueueRequest, LeasedRecord, ListQueuesRequest, ListScheduledRecordsQuery, PartitionAckProgress,
    PartitionSeekResult, PauseInfo, PauseQueueRequest, PushSettings, PushSettingsUpdate, PutQueueRequest,
    QueueDefinition, QueueDescription, QueueId, QueueLayer, QueueMode, QueuePartitionDescription,
    QueuePartitionStatus, QueueSettings, QueueSettingsUpdate, QueueStartPosition, ReceiveRequest,
    ReceiveResponse, RecordHistoryEvent, RecordWithHistory, RedriveOrDropRequest, RequestedSettlement,
    RotateSecretRequest, ScheduledRecord, ScheduledRecordPage, Secret, SeekQueueRequest,
    SetAckProgressRequest, SettleRequest, Settlement, SigningSecret, UnfinishedRecords, WebhookAttempt,
    WebhookConnectionOptions, WebhookHealthReport, WebhookPusher,
};
pub use queues::{
    CancelJobsRequest, JobActionResponse, JobOutcome, RateLimiter, RecordIdentity, RedriveOrDropResponse,
    RetryJobsRequest,
};
pub use queues::{CronDescription, CronPage, ListQueueJobsRequest, QueueJob, QueueJobPage, TriggeredRecord};
pub use records::RecordsLayer;
pub use records::epoch_end::{EpochEndOffsetQuery, PositionEpoch};
pub use records::fetch_filter::parse_filter;
pub use records::fetch_types::{FetchRequest, PartitionFetchRequest, PartitionFetchResult};
pub use records::gap_skipping_fetch::GapSkippingFetch;
pub use records::invalid_records::InvalidRecordBudget;
pub use records::key_listing::cursor::fuzz_key_cursor;
pub use records::key_types::{
    GetKeyRequest, KeyPage, KeyRecord, ListKeysRequest, PutKeyRequest, PutKeyResult,
};
pub use records::list_offsets::{FoundOffset, ListOffsetsRequest, OffsetQuery, OffsetQueryResult};
pub use records::metadata_request::ClusterMetadata;
pub use records::polled_partition::PolledPartition;
pub use records::produce_types::{
    PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceRequest, UnencodedRecord,
};
pub use records::producer_id_authorization::is_producer_denial;
pub use records::read_replica::ReadReplicaSelection;
pub use records::remote_offsets::RemoteOffsetSpec;
pub use records::rpc::{
    acks_from_proto, found_offset_to_proto, key_condition_from_proto, list_offsets_from_proto,
    receipt_to_proto,
};
pub use routing::RoutingLayer;
pub use routing::describe_brokers::{BrokerDescription, BrokerWithHostedPartitions, MetadataRole};
pub use schemas::validator::renumber_violation;
pub use schemas::webhook_decoding::DecodedRecord;
pub use schemas::{
    ImportedVersion, ListSchemasQuery, MessageNumbering, RegisterSchemaRequest, RegisteredSchema,
    SchemaDefinition, SchemaLayer, SchemaPage, SchemaTextForm, SchemaVersion, ScopeSettings,
    SubjectDescription, VersionQuery, parse_guid,
};
pub use topics::quarantined_segments::{QuarantinedChunk, QuarantinedSegment};
pub use topics::{
    CreateOrUpdateTopicResult, CreateTopicRequest, DeleteTopicRequest, DeletedTopicDescription,
    DescribeTopicResult, PartitionDescription, PurgeTopicRequest, TopicDeletionResult, TopicDescription,
    TopicLayer, TopicWatcher, UndeleteTopicRequest, UpdateTopicRequest,
};
pub use transactions::TransactionLayer;
pub use transactions::describe::{TransactionDescription, TransactionSelection};
pub use transactions::lifecycle::InitTransactionalProducerRequest;
pub use wake_tracked_future::WakeTrackedFuture;

pub use engine::group::{Assignor, CatalogTopic, GroupPhase, Member, OffsetAndMetadata, RebalanceSummary};
pub use engine::metadata::claim::{Claim, ClaimBatch, ClaimKind, ClaimedResource};
pub use engine::metadata::cron::{Cron, CronSettings};
pub use engine::metadata::image::BrokerState;
pub use engine::metadata::secret_text::SecretText;
pub use engine::metadata::{QuorumRecoveryReport, RecoveryLossEstimate};
pub use engine::offset_gaps::OffsetGaps;
pub use engine::partition::{
    Acks, ContentChecksum, FetchResult, Isolation, KeyCondition, OffsetSpec, ProduceReceipt,
    ProducerDescription, is_sequence_conflict,
};
pub use engine::security::{
    ADMIN_ROLE, AclOperation, AclRule, AuthorizationDecision, HostPattern, OidcIssuer, OidcIssuerConfig,
    Quota, QuotaKind, QuotaMetric, ROLE_PREFIX, ResourceKind, WILDCARD, acl_id, is_valid_user_name,
};
pub use engine::transaction::{
    ProducerIdentity, TIMEOUT_MAX_MS, TransactionError, TxnOutcome as TransactionOutcome,
    TxnState as TransactionState,
};

pub use diagnostics::{Cause, Diagnosis, DiagnosisSubject, SubjectKind, SubjectSummary};
pub use schema_formats::{Frame, KEY_SCHEMA_HEADER, Schema as ParsedSchema, SchemaId, VALUE_SCHEMA_HEADER};

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn invalid(message: &str, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}

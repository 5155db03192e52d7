//! One sample request for each API operation. A new operation does not compile until it has a sample here.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{
    Acks, AclOperation, Api, CheckPermissionRequest, ClassicMemberIdentity, CommitOffsetsRequest,
    ConsumerHeartbeatRequest, CreateApiKeyRequest, CreateTopicRequest, DeadLetterQuery, DeleteGroupRequest,
    DeleteOffsetsRequest, DeleteQueueRequest, DeleteTopicRequest, DescribeGroupsRequest,
    DescribePartitionsRequest, EpochEndOffsetQuery, FetchOffsetsRequest, FetchRequest, HeartbeatRequest,
    InitTransactionalProducerRequest, Isolation, JobAction, JoinClassicRequest, JoinGroupRequest,
    KafkaCommitRequest, LeaveClassicRequest, LeaveGroupRequest, ListOffsetsRequest, ListQueuesRequest,
    ListScheduledRecordsQuery, MemberIdentity, OffsetQuery, OffsetSpec, Operation, PartitionAckProgress,
    PartitionFetchRequest, PauseGroupRequest, PauseQueueRequest, ProduceItem, ProducePayload, ProduceRequest,
    ProducerIdentity, PutQueueRequest, PutUserRequest, QueueSettingsUpdate, Quota, QuotaKind, QuotaMetric,
    ReceiveRequest, RecoverClusterRequest, RecoverPartitionRequest, RedriveOrDropRequest, RequestContext,
    RequestedSubscription, ResetOffsetsRequest, ResetTarget, ResourceKind, RestoreRecordsRequest,
    RotateSecretRequest, SecretText, SeekQueueRequest, SetAckProgressRequest, SetStartOffsetRequest,
    SettleRequest, StartJobRequest, SyncClassicRequest, TransactionOutcome, TransferLeaderRequest,
    UndeleteTopicRequest, UnencodedRecord, UpdateTopicRequest,
};
use engine::schema::{DeleteVersions, SettingsChange, VersionSelector};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::ProducerStamp;

/// The topic that the sample requests refer to. Neither this topic nor the group or queue named `GROUP` has
/// to exist.
pub const TOPIC: &str = "orders";
pub const GROUP: &str = "billing";

fn sample_partition() -> TopicPartition {
    TopicPartition { topic: TOPIC.to_owned(), partition: PartitionIndex(0) }
}

fn sample_claims() -> api::ClaimBatch {
    api::ClaimBatch { owner: "shop".into(), resources: vec![api::ClaimKind::User.named("eve")] }
}

pub fn sample_cron() -> api::CronSettings {
    api::CronSettings { topic: TOPIC.into(), schedule: "@yearly".into(), ..Default::default() }
}

fn queue_request() -> PutQueueRequest {
    let settings = QueueSettingsUpdate { topics: vec![TOPIC.to_owned()], ..QueueSettingsUpdate::default() };
    PutQueueRequest { name: GROUP.to_owned(), update: settings, dry_run: true }
}

/// Returns a quota that limits only the request rate, to a value that tests never reach.
pub fn generous_quota(kind: QuotaKind, name: &str) -> Quota {
    let requests = Some(1_000_000);
    Quota { requests, ..Quota::new(kind, name.to_owned()) }
}

/// Sends the sample request for `operation`. If the response has several results, returns the first error.
#[expect(clippy::too_many_lines, clippy::cognitive_complexity, reason = "one match arm per operation")]
pub async fn call_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    match operation {
        Operation::Produce
        | Operation::ProduceAtomically
        | Operation::ProduceIndependently
        | Operation::Fetch
        | Operation::PollPartitions
        | Operation::BeginReading
        | Operation::ListOffsets
        | Operation::FindEpochEnd
        | Operation::FindNewestRecord
        | Operation::DescribeProducers
        | Operation::DeleteRecords
        | Operation::AdoptProducer
        | Operation::NameTopics
        | Operation::InitProducer => call_record_operation(api, context, operation).await,
        Operation::GetKey => {
            let (topic, key) = (TOPIC.to_owned(), "k".into());
            let request = api::GetKeyRequest { topic, key, partition: None, min_offset: None };
            api.records.get_key(context, request).await.map(drop)
        }
        Operation::ListTopicKeys => {
            let request = api::ListKeysRequest { topic: TOPIC.to_owned(), ..Default::default() };
            api.records.list_keys(context, request).await.map(drop)
        }
        Operation::PutKey => {
            let request = api::PutKeyRequest {
                topic: TOPIC.to_owned(),
                record: UnencodedRecord { key: Some("k".into()), ..UnencodedRecord::default() },
                condition: None,
                idempotency_key: None,
                retry_age: Duration::ZERO,
            };
            api.produce.put_key(context, request).await.map(drop)
        }
        Operation::BeginProducer
        | Operation::JoinTransaction
        | Operation::CommitInTransaction
        | Operation::EndTransaction
        | Operation::FindTransactionCoordinator
        | Operation::AbortTransaction
        | Operation::DescribeTransactions => call_transaction_operation(api, context, operation).await,
        Operation::JoinGroup
        | Operation::Heartbeat
        | Operation::LeaveGroup
        | Operation::JoinClassic
        | Operation::SyncClassic
        | Operation::HeartbeatClassic
        | Operation::LeaveClassic
        | Operation::HeartbeatAssigned
        | Operation::CommitAsKafka
        | Operation::FindCoordinator
        | Operation::ListKafkaGroups
        | Operation::DescribeKafkaGroup
        | Operation::CommitOffsets
        | Operation::CommitOffsetsUpToEnd
        | Operation::FetchOffsets
        | Operation::DeleteOffsets
        | Operation::ResetOffsets
        | Operation::ListGroups
        | Operation::DescribeGroups
        | Operation::DeleteGroup
        | Operation::PauseGroup => call_group_operation(api, context, operation).await,
        Operation::CreateQueue
        | Operation::UpdateQueue
        | Operation::PauseQueue
        | Operation::RotateSecret
        | Operation::TestEndpoint
        | Operation::DeleteQueue
        | Operation::ListQueues
        | Operation::ListResourceDetails
        | Operation::DescribeQueue
        | Operation::SeekQueue
        | Operation::Receive
        | Operation::Settle
        | Operation::ListDeadLetters
        | Operation::SettleDeadLetters
        | Operation::ListScheduled
        | Operation::CancelScheduled
        | Operation::TraceRecord
        | Operation::QueueProgress
        | Operation::CreatePausedQueue
        | Operation::SetQueueProgress => call_queue_operation(api, context, operation).await,
        Operation::RetryJobs => {
            let (queue, positions) = (GROUP.to_owned(), vec![format!("{TOPIC}/0@0")]);
            let request = api::RetryJobsRequest { queue, positions, unfinished_only: true };
            api.queues.retry_jobs(context, request).await.map(drop)
        }
        Operation::CancelJobs => {
            let (queue, positions) = (GROUP.to_owned(), vec![format!("{TOPIC}/0@0")]);
            api.queues
                .cancel_jobs(context, api::CancelJobsRequest { queue, positions, waiting_only: false })
                .await
                .map(drop)
        }
        Operation::HeartbeatShareGroup
        | Operation::OpenShareSession
        | Operation::ShareFetch
        | Operation::ShareAcknowledge
        | Operation::ListShareGroups
        | Operation::ListQueueMembers
        | Operation::ListQueueJobs
        | Operation::DescribeShareGroupConfig
        | Operation::AlterShareGroupConfig
        | Operation::AlterShareGroupOffsets
        | Operation::DeleteShareGroupOffsets => call_share_group_operation(api, context, operation).await,
        Operation::RegisterSchema
        | Operation::ImportSchemas
        | Operation::LookupSchema
        | Operation::CheckCompatibility
        | Operation::GetSchema
        | Operation::DecodeRecord
        | Operation::EncodeRecord
        | Operation::ListSchemaUsage
        | Operation::GetSchemaVersion
        | Operation::ListReferencingSchemas
        | Operation::DescribeSubject
        | Operation::ListSubjects
        | Operation::ListSchemas
        | Operation::DeleteSubject
        | Operation::GetSchemaSettings
        | Operation::AlterSchemaSettings => call_schema_operation(api, context, operation).await,
        Operation::PutUser
        | Operation::ChangePassword
        | Operation::SaltPassword
        | Operation::DeleteUser
        | Operation::ListUsers
        | Operation::ChangeRules
        | Operation::ListRules
        | Operation::CheckRight
        | Operation::CreateKey
        | Operation::DeleteKey
        | Operation::ListKeys
        | Operation::SetQuota
        | Operation::ChangeRates
        | Operation::DeleteQuota
        | Operation::ListQuotas
        | Operation::ReadMetrics
        | Operation::ListOwnRights
        | Operation::WhoAmI => call_security_operation(api, context, operation).await,
        Operation::ClaimResources => api.access.claim_resources(context, sample_claims(), true).await,
        Operation::ReleaseResources => api.access.release_resources(context, sample_claims(), true).await,
        Operation::ValidateResources => api.validate_resources(context, Vec::new()).await.map(drop),
        Operation::ListRemainingAccess => api.access.list_remaining_access(context, "nobody").map(drop),
        Operation::ListRemainingGrants => api.access.list_remaining_grants(context, &[]).map(drop),
        Operation::ListClaims => api.access.list_claims(context, None).await.map(drop),
        Operation::CheckOwners => api.access.check_owners(context, Vec::new()).map(drop),
        Operation::CheckPassword => {
            api.access.check_user_password(context, "eve".into(), SecretText("x".into())).await.map(drop)
        }
        Operation::CheckWebhook => {
            let secret = api::Secret(String::new());
            api.queues.check_webhook(context, GROUP.into(), secret, BTreeMap::new()).await.map(drop)
        }
        Operation::GetBrokerMetadata => api.records.broker_metadata(context).map(drop),
        Operation::GetMetadata => {
            let metadata = api.records.metadata(context, &[TOPIC.to_owned()])?;
            metadata.topics.into_iter().try_for_each(|topic| topic.result.map(drop))
        }
        Operation::CreateTopic => {
            let request = CreateTopicRequest { name: TOPIC.into(), dry_run: true, ..Default::default() };
            api.topics.create_topic(context, request).await.map(drop)
        }
        Operation::DeleteTopic => api
            .topics
            .delete_topic(context, DeleteTopicRequest { name: TOPIC.into(), dry_run: true })
            .await
            .map(drop),
        Operation::UpdateTopic => {
            let request = UpdateTopicRequest { name: TOPIC.into(), dry_run: true, ..Default::default() };
            api.topics.update_topic(context, request).await.map(drop)
        }
        Operation::CompactTopic => match api.compact_topic(context, TOPIC.to_owned(), Vec::new()).await {
            Err(error) if error.code == ErrorCode::InvalidConfig => Ok(()),
            other => other.map(drop),
        },
        Operation::UndeleteTopic => {
            let request = UndeleteTopicRequest { name: TOPIC.into(), dry_run: true, ..Default::default() };
            api.topics.undelete_topic(context, request).await.map(drop)
        }
        Operation::PurgeTopic => {
            let request = api::PurgeTopicRequest { name: TOPIC.into(), id: None, dry_run: true };
            api.topics.purge_topic(context, request).await.map(drop)
        }
        Operation::ListDeletedTopics => api.topics.deleted_topics(context).map(drop),
        Operation::DescribeTopics => {
            let topics = api.topics.describe_topics(context, &[TOPIC.to_owned()])?;
            topics.into_iter().try_for_each(|topic| topic.result.map(drop))
        }
        Operation::DescribePartitions => {
            let topic = Some(TOPIC.to_owned());
            let request = DescribePartitionsRequest { topic, partitions: Vec::new(), local_only: true };
            api.describe_partitions(context, request).await.map(drop)
        }
        Operation::TransferLeader => api
            .transfer_leader(context, TransferLeaderRequest { topic_partition: sample_partition(), to: None })
            .await
            .map(drop),
        Operation::ListQuarantinedSegments => api.topics.list_quarantined_segments(context).await.map(drop),
        Operation::ReadQuarantinedSegment => {
            api.topics.read_quarantined_segment(context, String::new(), 0).await.map(drop)
        }
        Operation::DiscardQuarantinedSegment => {
            api.topics.discard_quarantined_segment(context, String::new()).await.map(drop)
        }
        Operation::RecoverCluster => {
            let request = RecoverClusterRequest { dry_run: true, ..Default::default() };
            api.recover_cluster(context, request).await.map(drop)
        }
        Operation::SkipOffsets => api.skip_offsets(context, sample_partition(), Some(0)).await.map(drop),
        Operation::RecoverPartition => {
            let request = RecoverPartitionRequest {
                topic_partition: sample_partition(),
                accepts_loss: true,
                dry_run: true,
                if_needed: true,
                gap: None,
            };
            api.recover_partition(context, request).await.map(drop)
        }
        Operation::BeginPartition => {
            api.backup
                .set_start_offset(
                    context,
                    SetStartOffsetRequest { topic_partition: sample_partition(), start_offset: Offset(0) },
                )
                .await
        }
        Operation::ReadPartition => {
            let request = api::ReadPartitionRequest { topic: TOPIC.to_owned(), ..Default::default() };
            api.backup.read_partition(context, request).await.map(drop)
        }
        Operation::ExportUsers => api.access.export_users(context, String::new()).await.map(drop),
        Operation::ImportUsers => api.access.import_users(context, Default::default()).await.map(drop),
        Operation::FindHiddenResources => {
            api.backup.find_hidden_resources(context, Vec::new(), [].into()).await.map(drop)
        }
        Operation::SnapshotTransactions => {
            api.backup.snapshot_transactions(context, vec![TOPIC.to_owned()]).await.map(drop)
        }
        Operation::RestoreRecords => {
            let request =
                RestoreRecordsRequest { topic_partition: sample_partition(), batches: Default::default() };
            api.backup.restore_records(context, request).await.map(drop)
        }
        Operation::ListBrokers => api.routing.list_brokers(context).map(drop),
        Operation::DescribeBroker => api.routing.describe_broker(context, BrokerId(1)).map(drop),
        Operation::BrokerHealth => api.broker_health(context, BrokerId(1)).await.map(drop),
        Operation::InspectBroker => api.inspect_broker(context, BrokerId(1)).await.map(drop),
        Operation::ListConfigResources => api.queues.list_configured_groups(context).map(drop),
        Operation::DescribeBrokerSettings => {
            api.describe_broker_settings(context, BrokerId(1)).await.map(drop)
        }
        Operation::DescribeQuorum => api.describe_quorum(context).await.map(drop),
        Operation::ClusterStatus => api.cluster_status(context).await.map(drop),
        Operation::Explain => {
            let subject = api::DiagnosisSubject { kind: api::SubjectKind::Topic, name: TOPIC.to_owned() };
            api.explain(context, subject).await.map(drop)
        }
        Operation::ExplainAll => api.explain_all(context, api::SubjectKind::Topic).await.map(drop),
        Operation::LastHour => {
            api.last_hour(context, api::TimeSeriesScope::Topic(TOPIC.to_owned())).await.map(drop)
        }
        Operation::ClusterTraffic => api.traffic(context).await.map(drop),
        Operation::UpgradeStatus => api.access.upgrade_status(context).map(drop),
        Operation::FinalizeUpgrade => api.access.finalize_upgrade(context, true).await.map(drop),
        Operation::CreateMirror
        | Operation::PreviewMirror
        | Operation::ListMirrors
        | Operation::MirrorStatus
        | Operation::UpdateMirror
        | Operation::PauseMirror
        | Operation::ResumeMirror
        | Operation::ResyncMirror
        | Operation::DeleteMirror
        | Operation::SwitchoverMirror
        | Operation::CancelSwitchover
        | Operation::FailoverMirror
        | Operation::DescribeMirrorSource
        | Operation::SealTopics
        | Operation::UnsealTopics
        | Operation::ReleaseTopics => call_mirror_operation(api, context, operation).await,
        Operation::CreateCron => {
            api.queues.create_cron(context, GROUP.into(), sample_cron(), false, true).await.map(drop)
        }
        Operation::UpdateCron => {
            api.queues.update_cron(context, GROUP.into(), sample_cron(), vec![], true).await.map(drop)
        }
        Operation::PauseCron => api.queues.pause_cron(context, GROUP.into(), true).await.map(drop),
        Operation::DeleteCron => api.queues.delete_cron(context, GROUP.into(), true).await.map(drop),
        Operation::TriggerCron => api.queues.trigger_cron(context, GROUP.into()).await.map(drop),
        Operation::DescribeCron => api.queues.describe_cron(context, GROUP.into()).await.map(drop),
        Operation::ListCrons => api.queues.list_crons(context, String::new()).await.map(drop),
        Operation::ValidateCron => {
            api.queues.validate_cron(context, GROUP.into(), sample_cron()).await.map(drop)
        }
        Operation::StartScrub => api.start_scrub(context, Default::default()).await.map(drop),
        Operation::DescribeScrub => api.describe_scrub(context, None, None).await.map(drop),
        Operation::CheckBrokerStop => api
            .check_broker_stop(
                context,
                api::PlannedStop { broker: BrokerId(1), erases: false, allows_downtime: false },
            )
            .await
            .map(drop),
        Operation::ConfirmRemoteOwnership => api.topics.confirm_remote_ownership(context).await,
        Operation::CancelScrub => api.cancel_scrub(context, 1).await.map(drop),
        Operation::EncryptionStatus => api.encryption_status(context).await.map(drop),
        Operation::RotateEncryptionKeys => api.rotate_encryption_keys(context, None).await.map(drop),
        Operation::StartJob => {
            let request = StartJobRequest { action: JobAction::Drain(BrokerId(1)), dry_run: true };
            api.start_job(context, request).await.map(drop)
        }
        Operation::ListJobs => api.list_jobs(context).await.map(drop),
        Operation::CancelJob => api.cancel_job(context, 1, true).await.map(drop),
        Operation::UndrainBroker => api.undrain_broker(context, BrokerId(1), true).await,
    }
}

async fn call_record_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let (topic, partition) = (TOPIC.to_owned(), PartitionIndex(0));
    match operation {
        Operation::Produce | Operation::ProduceAtomically => {
            let payload = ProducePayload::Records(vec![UnencodedRecord::default()]);
            let items = vec![ProduceItem { topic, partition: Some(partition), payload }];
            let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
            let outcomes = match operation {
                Operation::Produce => api.produce.produce(context, request).await?,
                _ => api.produce.produce_atomically(context, request, None).await?,
            };
            outcomes.into_iter().try_for_each(|outcome| outcome.result.map(drop))
        }
        Operation::ProduceIndependently => produce_independently(api, context, topic).await,
        Operation::Fetch | Operation::PollPartitions => call_fetch_operation(api, context, operation).await,
        Operation::BeginReading => api.records.authorize_fetch(context, &topic),
        Operation::ListOffsets => {
            let queries = vec![OffsetQuery { topic, partition, spec: OffsetSpec::Latest }];
            let items = api
                .records
                .list_offsets(context, ListOffsetsRequest { queries, linearizable: false })
                .await?;
            items.into_iter().try_for_each(|item| item.result.map(drop))
        }
        Operation::FindEpochEnd => {
            let query = EpochEndOffsetQuery { topic, partition, epoch: None, current_leader_epoch: None };
            api.records.epoch_end(context, query).await.map(drop)
        }
        Operation::FindNewestRecord => api
            .records
            .newest_record(context, TopicPartition { topic, partition }, Isolation::Committed)
            .await
            .map(drop),
        Operation::DescribeProducers => {
            api.records.describe_producers(context, &TopicPartition { topic, partition }).map(drop)
        }
        Operation::AdoptProducer => {
            let first = ProducerStamp { id: 1.into(), epoch: 0, first_sequence: 1, last_sequence: 1 };
            api.records.adopt_producer(context, TopicPartition { topic, partition }, first).await
        }
        Operation::DeleteRecords => api
            .records
            .delete_records(context, TopicPartition { topic, partition }, Some(Offset(0)))
            .await
            .map(drop),
        Operation::NameTopics => api.records.resolve_topic_names(context, &[]).map(drop),
        _ => api.records.init_producer(context).await.map(drop),
    }
}

async fn call_group_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let (groups, group) = (&api.groups, GROUP.to_owned());
    let member = MemberIdentity { id: groups.new_member_id().to_string(), epoch: 0.into() };
    let commit = || CommitOffsetsRequest { group: GROUP.to_owned(), member: None, offsets: Vec::new() };
    let subscription = RequestedSubscription { topics: vec![TOPIC.to_owned()], ..Default::default() };
    match operation {
        Operation::JoinGroup => {
            let request = JoinGroupRequest { group, subscription, ..Default::default() };
            groups.join_group(context, request).await.map(drop)
        }
        Operation::Heartbeat => {
            let request =
                HeartbeatRequest { group, member, released: Vec::new(), subscription, wait: Duration::ZERO };
            groups.heartbeat(context, request).await.map(drop)
        }
        Operation::LeaveGroup => {
            groups
                .leave_group(context, LeaveGroupRequest { group, member: member.id, keep_assignment: false })
                .await
        }
        Operation::JoinClassic => {
            groups.join_classic(context, JoinClassicRequest { group, ..Default::default() }).await.map(drop)
        }
        Operation::SyncClassic => {
            groups.sync_classic(context, SyncClassicRequest { group, ..Default::default() }).await.map(drop)
        }
        Operation::HeartbeatClassic => {
            groups.heartbeat_classic(context, group, ClassicMemberIdentity::default()).await
        }
        Operation::LeaveClassic => {
            groups.leave_classic(context, LeaveClassicRequest { group, ..Default::default() }).await.map(drop)
        }
        Operation::HeartbeatAssigned => {
            let request = ConsumerHeartbeatRequest {
                group,
                topics: Some(vec![TOPIC.to_owned()]),
                ..Default::default()
            };
            groups.consumer_group_heartbeat(context, request).await.map(drop)
        }
        Operation::CommitAsKafka => groups
            .commit_kafka_offsets(context, KafkaCommitRequest { group, ..Default::default() })
            .await
            .map(drop),
        Operation::FindCoordinator => groups.find_coordinator(context, GROUP).map(drop),
        Operation::ListKafkaGroups => groups.list_kafka_groups(context).map(drop),
        Operation::DescribeKafkaGroup => groups.describe_kafka_group(context, group).await.map(drop),
        Operation::CommitOffsets => groups.commit_offsets(context, commit()).await.map(drop),
        Operation::CommitOffsetsUpToEnd => groups.commit_offsets_up_to_end(context, commit()).await.map(drop),
        Operation::FetchOffsets => {
            let request = FetchOffsetsRequest { group, ..Default::default() };
            groups.fetch_offsets(context, request).await.map(drop)
        }
        Operation::DeleteOffsets => groups
            .delete_offsets(
                context,
                DeleteOffsetsRequest { group, partitions: vec![sample_partition()], allow_partial: false },
            )
            .await
            .map(drop),
        Operation::ResetOffsets => {
            let to = ResetTarget::Earliest;
            let request = ResetOffsetsRequest { group, scope: Vec::new(), target: to, dry_run: true };
            groups.reset_offsets(context, request).await.map(drop)
        }
        Operation::ListGroups => groups.list_groups(context, Default::default()).map(drop),
        Operation::DescribeGroups => {
            let request = DescribeGroupsRequest { groups: vec![group], include_lag: false };
            groups.describe_groups(context, request).await.map(drop)
        }
        Operation::DeleteGroup => {
            groups.delete_group(context, DeleteGroupRequest { group, dry_run: true }).await
        }
        _ => groups.pause_group(context, PauseGroupRequest { group, paused: true }).await,
    }
}

async fn call_share_group_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let (queues, group) = (&api.queues, GROUP.to_owned());
    let broker = RequestContext::internal("test", context.deadline);
    let session = std::sync::Arc::new(queues.open_share_session(&broker, GROUP)?);
    match operation {
        Operation::HeartbeatShareGroup => {
            let leave =
                api::ShareHeartbeatRequest { group, member: "m".into(), epoch: -1, ..Default::default() };
            queues.share_group_heartbeat(context, leave).await.map(drop)
        }
        Operation::OpenShareSession => queues.open_share_session(context, GROUP).map(drop),
        Operation::ShareFetch => queues.share_fetch(context, session, Default::default()).await.map(drop),
        Operation::ShareAcknowledge => queues.share_acknowledge(context, session, Vec::new()).await.map(drop),
        Operation::ListShareGroups => queues.list_share_groups(context).map(drop),
        Operation::ListQueueJobs => queues
            .list_queue_jobs(context, api::ListQueueJobsRequest { queue: group, ..Default::default() })
            .await
            .map(drop),
        Operation::ListQueueMembers => queues.list_queue_members(context, group).await.map(drop),
        Operation::DescribeShareGroupConfig => {
            queues.describe_group_config(context, group, Default::default()).await.map(drop)
        }
        Operation::AlterShareGroupConfig => {
            queues.alter_group_config(context, group, Vec::new(), false, true).await
        }
        Operation::AlterShareGroupOffsets => {
            let altered = queues.alter_share_group_offsets(context, group.clone(), Vec::new()).await;
            // The request creates the queue, which the other samples do not expect.
            drop(
                queues
                    .delete_queue(
                        &broker,
                        DeleteQueueRequest { name: group, dry_run: false, if_unused: false },
                    )
                    .await,
            );
            altered.map(drop)
        }
        _ => queues.delete_share_group_offsets(context, group, Vec::new()).await.map(drop),
    }
}

#[expect(clippy::cognitive_complexity, reason = "one match arm per operation")]
async fn call_queue_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let name = GROUP.to_owned();
    let dead_letter_query = || DeadLetterQuery { topic: TOPIC.to_owned(), ..DeadLetterQuery::default() };
    match operation {
        Operation::CreateQueue => api.queues.create_queue(context, queue_request()).await.map(drop),
        Operation::UpdateQueue => api.queues.update_queue(context, queue_request()).await.map(drop),
        Operation::PauseQueue => {
            api.queues.pause_queue(context, PauseQueueRequest { name, paused: true }).await.map(drop)
        }
        Operation::RotateSecret => {
            let request = RotateSecretRequest { name, overlap: Duration::ZERO };
            api.queues.rotate_secret(context, request).await.map(drop)
        }
        Operation::TestEndpoint => api.queues.test_endpoint(context, name).await.map(drop),
        Operation::DeleteQueue => {
            api.queues
                .delete_queue(context, DeleteQueueRequest { name, dry_run: true, if_unused: false })
                .await
        }
        Operation::ListQueues => {
            api.queues.list_queues(context, ListQueuesRequest::default()).await.map(drop)
        }
        Operation::ListResourceDetails => api.access.list_resource_details(context).map(drop),
        Operation::DescribeQueue => api.queues.describe_queue(context, name).await.map(drop),
        Operation::SeekQueue => {
            let request =
                SeekQueueRequest { name, topic: String::new(), to: ResetTarget::Earliest, dry_run: true };
            api.queues.seek_queue(context, request).await.map(drop)
        }
        Operation::Receive => {
            let request = ReceiveRequest {
                queue: name,
                max_records: 1,
                max_bytes: 0,
                lease: None,
                wait: Duration::ZERO,
                in_order: false,
            };
            api.queues.receive(context, request, None).await.map(drop)
        }
        Operation::Settle => {
            api.queues.settle(context, SettleRequest { queue: name, settlements: Vec::new() }).await.map(drop)
        }
        Operation::ListDeadLetters => api.queues.dead_letters(context, dead_letter_query()).await.map(drop),
        Operation::SettleDeadLetters => {
            let request =
                RedriveOrDropRequest { query: dead_letter_query(), dry_run: true, ..Default::default() };
            api.queues.settle_dead_letters(context, request).await.map(drop)
        }
        Operation::ListScheduled => {
            api.queues.list_scheduled(context, ListScheduledRecordsQuery::default()).await.map(drop)
        }
        Operation::QueueProgress => api.queues.queue_progress(context, name).await.map(drop),
        Operation::CreatePausedQueue => {
            api.queues.create_paused_queue(context, queue_request()).await.map(drop)
        }
        Operation::SetQueueProgress => {
            let progress = PartitionAckProgress {
                topic_partition: sample_partition(),
                floor: 0,
                acked: Vec::new(),
                unfinished: Default::default(),
            };
            api.queues.set_queue_progress(context, SetAckProgressRequest { name, progress, add: false }).await
        }
        Operation::CancelScheduled => api.queues.cancel_scheduled(context, "0@0".to_owned()).await,
        _ => api.queues.trace_record(context, sample_partition(), Offset(0)).await.map(drop),
    }
}

/// The sample subject is named [`TOPIC`]. The registry stays empty, because the sample schema is invalid.
async fn call_schema_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let (schemas, subject, definition) = (&api.schemas, TOPIC.to_owned(), api::SchemaDefinition::default());
    let (id, version) = (api::SchemaId::Id(1), VersionSelector::Latest);
    match operation {
        Operation::RegisterSchema => {
            let request = api::RegisterSchemaRequest { subject, ..Default::default() };
            schemas.register_schema(context, request).await.map(drop)
        }
        Operation::ImportSchemas => schemas.import_schemas(context, Vec::new(), 0).await.map(drop),
        Operation::LookupSchema => schemas.lookup_schema(context, subject, definition, false).await.map(drop),
        Operation::CheckCompatibility => {
            schemas.check_compatibility(context, subject, None, definition).await.map(drop)
        }
        Operation::GetSchema => schemas.get_schema(context, id, api::SchemaTextForm::Stored).await.map(drop),
        Operation::DecodeRecord => schemas.parsed_schema(context, id).await.map(drop),
        Operation::EncodeRecord => schemas.latest_parsed_schema(context, &subject).await.map(drop),
        Operation::ListSchemaUsage => schemas.schema_usage(context, 1, false).await.map(drop),
        Operation::GetSchemaVersion => {
            let query = api::VersionQuery {
                subject,
                version,
                include_deleted: false,
                form: api::SchemaTextForm::Stored,
            };
            schemas.get_schema_version(context, query).await.map(drop)
        }
        Operation::ListReferencingSchemas => {
            schemas.referencing_schemas(context, subject, version).await.map(drop)
        }
        Operation::DescribeSubject => schemas.describe_subject(context, subject, false).await.map(drop),
        Operation::ListSubjects => schemas.list_subjects(context, String::new(), false).await.map(drop),
        Operation::ListSchemas => schemas.list_schemas(context, Default::default()).await.map(drop),
        Operation::DeleteSubject => schemas
            .delete_subject(context, DeleteVersions { subject, version: None, permanent: false })
            .await
            .map(drop),
        Operation::GetSchemaSettings => schemas.schema_settings(context, Some(subject)).await.map(drop),
        _ => {
            let change = SettingsChange { subject: Some(subject), ..SettingsChange::default() };
            schemas.alter_schema_settings(context, change, Default::default()).await.map(drop)
        }
    }
}

async fn call_security_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let name = "nobody".to_owned();
    match operation {
        Operation::PutUser => {
            let request = PutUserRequest { name, exists: true, ..PutUserRequest::default() };
            api.access.put_user(context, request).await.map(drop)
        }
        Operation::ChangePassword => {
            api.access.change_password(context, name, SecretText("x".to_owned())).await
        }
        Operation::SaltPassword => api.access.alter_scram_credentials(context, name, BTreeMap::new()).await,
        Operation::DeleteUser => api.access.delete_user(context, name).await,
        Operation::ListUsers => api.access.list_users(context).map(drop),
        Operation::ChangeRules => api.access.alter_acls(context, Vec::new(), true).await.map(drop),
        Operation::ListRules => api.access.list_acls(context).map(drop),
        Operation::CheckRight => {
            let (acl_operation, kind) = (AclOperation::Read, ResourceKind::Topic);
            let request = CheckPermissionRequest {
                user: name,
                permission: acl_operation,
                kind,
                name: TOPIC.to_owned(),
            };
            api.access.test_permission(context, &request).map(drop)
        }
        Operation::CreateKey => {
            let request = CreateApiKeyRequest { user: name, ..CreateApiKeyRequest::default() };
            api.access.create_api_key(context, request).await.map(drop)
        }
        Operation::DeleteKey => api.access.delete_api_key(context, name).await,
        Operation::ListKeys => api.access.list_api_keys(context).map(drop),
        Operation::ChangeRates => {
            let rates = BTreeMap::from([(QuotaMetric::Produced, Some(5))]);
            api.access.alter_quota_rates(context, (QuotaKind::User, name), rates, true).await
        }
        Operation::SetQuota => {
            api.access.set_quota(context, generous_quota(QuotaKind::User, &name).into()).await.map(drop)
        }
        Operation::DeleteQuota => api.access.delete_quota(context, QuotaKind::User, name).await,
        Operation::ListQuotas => api.access.list_quotas(context).map(drop),
        Operation::ReadMetrics => api.access.authorize_metrics(context),
        Operation::ListOwnRights => {
            api.access.list_own_permissions(context, ResourceKind::Topic, TOPIC).map(drop)
        }
        _ => api.access.who_am_i(context).map(drop),
    }
}

async fn call_mirror_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let (mirrors, name, topics) = (&api.mirrors, "eu".to_owned(), vec![TOPIC.to_owned()]);
    let token = api::SealToken { mirror: api::MirrorId(Default::default()), attempt: 1 };
    match operation {
        Operation::CreateMirror => mirrors.create_mirror(context, Default::default()).await.map(drop),
        Operation::PreviewMirror => mirrors.preview_mirror(context, Default::default()).await.map(drop),
        Operation::ListMirrors => mirrors.list_mirrors(context).await.map(drop),
        Operation::MirrorStatus => mirrors.mirror_status(context, name).await.map(drop),
        Operation::UpdateMirror => mirrors.update_mirror(context, Default::default()).await.map(drop),
        Operation::PauseMirror => mirrors.pause_mirror(context, name).await.map(drop),
        Operation::ResumeMirror => mirrors.resume_mirror(context, name).await.map(drop),
        Operation::ResyncMirror => mirrors.resync_mirror(context, name, topics).await.map(drop),
        Operation::DeleteMirror => mirrors.delete_mirror(context, name, false).await,
        Operation::SwitchoverMirror => mirrors.switchover_mirror(context, name, false).await.map(drop),
        Operation::CancelSwitchover => mirrors.cancel_switchover(context, name).await.map(drop),
        Operation::FailoverMirror => mirrors.failover_mirror(context, name).await.map(drop),
        Operation::DescribeMirrorSource => mirrors.describe_source(context, topics, true).await.map(drop),
        Operation::SealTopics => {
            let request = api::SealTopicsRequest { token, topics: Vec::new(), force: false };
            mirrors.seal_topics(context, request).await.map(drop)
        }
        Operation::UnsealTopics => mirrors.unseal_topics(context, token, Vec::new()).await,
        _ => mirrors.release_topics(context, topics).await,
    }
}

async fn call_transaction_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let id = GROUP.to_owned();
    let bad_producer = ProducerIdentity { id: ProducerId(u64::MAX), epoch: 0 };

    match operation {
        Operation::BeginProducer => {
            let request = InitTransactionalProducerRequest { id, current_producer: None, timeout_ms: 1_000 };
            api.transactions.init_transactional_producer(context, request).await.map(drop)
        }
        Operation::JoinTransaction => api
            .transactions
            .add_partitions_to_transaction(context, (id, bad_producer), Vec::new())
            .await
            .map(drop),
        Operation::CommitInTransaction => {
            let request =
                KafkaCommitRequest { group: GROUP.to_owned(), offsets: Vec::new(), ..Default::default() };
            api.transactions.commit_in_transaction(context, (id, bad_producer), request).await.map(drop)
        }
        Operation::EndTransaction => api
            .transactions
            .end_transaction(context, (id, bad_producer), TransactionOutcome::Abort, false)
            .await
            .map(drop),
        Operation::FindTransactionCoordinator => {
            api.groups.find_transaction_coordinator(context, &id).map(drop)
        }
        Operation::AbortTransaction => api.transactions.abort_transaction(context, id).await,
        _ => api.transactions.describe_transactions(context, api::TransactionSelection::Id(&id)).map(drop),
    }
}

async fn call_fetch_operation(
    api: &Api,
    context: &RequestContext,
    operation: Operation,
) -> Result<(), ApiError> {
    let item = PartitionFetchRequest {
        topic: TOPIC.to_owned(),
        partition: PartitionIndex(0),
        offset: Offset(0),
        max_bytes: 9,
        leader_epoch: None,
    };
    let request = FetchRequest {
        items: vec![item.clone()],
        min_bytes: 0,
        max_bytes: 9,
        wait: Duration::ZERO,
        isolation: Isolation::Committed,
        filter: None,
    };
    if operation == Operation::Fetch {
        return api.records.fetch(context, request).await?.remove(0).result.map(drop);
    }
    let polled = api.records.poll_partitions(
        context,
        request,
        vec![api::PolledPartition::new(item)],
        Default::default(),
    );
    polled.await?.remove(0).take_result().map(drop)
}

/// Fails only if both a record with an idempotency key and one without fail, so that either can show a missing check.
async fn produce_independently(api: &Api, context: &RequestContext, topic: String) -> Result<(), ApiError> {
    let record = |idempotency_key| api::IndependentRecord {
        index: 0,
        first_request: api::ProducerSequence { producer_id: "p".into(), sequence: 0 },
        topic: topic.clone(),
        partition: None,
        record: Ok(api::UnencodedRecord { key: Some("k".into()), ..Default::default() }),
        idempotency_key,
        trace: None,
    };
    let records = vec![record(None), record(Some("k".to_owned()))];
    let request = api::IndependentProduceRequest { is_retry: false, records, unparsed: Vec::new() };
    let (sender, outcomes) = std::sync::mpsc::sync_channel(2);
    let report = Box::new(move |outcome| sender.send(outcome).unwrap());
    api.produce.produce_independently(context, request, report).await?;
    let results = outcomes.try_iter().map(|outcome| match outcome {
        api::IndependentOutcome::Written { .. } => Ok(()),
        api::IndependentOutcome::Failed(_, error)
        | api::IndependentOutcome::FailedInPartition(_, error, _) => Err(error),
    });
    results.reduce(Result::or).unwrap()
}

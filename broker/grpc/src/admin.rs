//! The `altair.v1.Admin` service: administration of topics, partitions, brokers and the cluster.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::ids::{BrokerId, PartitionIndex};
use wire::pb;
use wire::pb::admin_server::Admin;

use super::convert::{
    cluster_status, invalid, jobs, non_empty, partition_recovery, stale_ms, topic_partition, topics,
};
use super::request_context::request_context;
use super::shared_service_impl::calls;
use api::{
    DEFAULT_METADATA_TIMEOUT, DeleteTopicRequest, DescribePartitionsRequest, DiagnosisSubject,
    KEY_ROTATION_TIMEOUT, PurgeTopicRequest, RecoverClusterRequest, RecoverPartitionRequest,
    UndeleteTopicRequest,
};

/// Maximum time that topic creation may wait for partition leaders to be elected.
const MAX_LEADER_WAIT: Duration = Duration::from_secs(60);
/// Timeout for admin queries, compaction requests and unclean recovery, which may contact other brokers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

calls! {
    Admin, |api, context|

    delete_topic(pb::DeleteTopicRequest { name, dry_run }) -> pb::DeleteTopicResponse within DEFAULT_METADATA_TIMEOUT {
        let deleted = api.topics.delete_topic(&context, DeleteTopicRequest { name, dry_run }).await?;
        let (topic_id, removed_after_ms) = (deleted.id.to_string(), deleted.removed_after_ms);
        pb::DeleteTopicResponse { topic_id, removed_after_ms }
    }
    undelete_topic(pb::UndeleteTopicRequest { name, topic_id, dry_run, new_name })
        -> pb::UndeleteTopicResponse within DEFAULT_METADATA_TIMEOUT {
        let id = non_empty(topic_id).map(|id| topics::parse_id(&id)).transpose()?;
        let request = UndeleteTopicRequest { name, id, new_name: non_empty(new_name), dry_run };
        let topic = api.topics.undelete_topic(&context, request).await?;
        pb::UndeleteTopicResponse { topic: Some(topics::topic(topic)) }
    }
    purge_topic(pb::PurgeTopicRequest as request) -> pb::PurgeTopicResponse within DEFAULT_METADATA_TIMEOUT {
        let id = non_empty(request.topic_id).map(|id| topics::parse_id(&id)).transpose()?;
        let request = PurgeTopicRequest { name: request.name, id, dry_run: request.dry_run };
        let mut response = pb::PurgeTopicResponse::default();
        response.topic_ids = api.topics.purge_topic(&context, request).await?.iter().map(ToString::to_string).collect();
        response
    }
    list_deleted_topics(pb::ListDeletedTopicsRequest) -> pb::ListDeletedTopicsResponse within DEFAULT_METADATA_TIMEOUT {
        let topics = api.topics.deleted_topics(&context)?.into_iter().map(topics::deleted_topic).collect();
        pb::ListDeletedTopicsResponse { topics }
    }
    update_topic(pb::UpdateTopicRequest as request) -> pb::UpdateTopicResponse within DEFAULT_METADATA_TIMEOUT {
        let updated = api.topics.update_topic(&context, topics::update_request(request)).await?;
        pb::UpdateTopicResponse { topic: Some(topics::topic(updated.topic)), warnings: updated.warnings }
    }
    compact_topic(pb::CompactTopicRequest { name, partitions }) -> pb::CompactTopicResponse within QUERY_TIMEOUT {
        let partitions = partitions.into_iter().map(PartitionIndex).collect();
        pb::CompactTopicResponse { partitions: api.compact_topic(&context, name, partitions).await? }
    }
    describe_topics(pb::DescribeTopicsRequest { names }) -> pb::DescribeTopicsResponse within QUERY_TIMEOUT {
        let topics = topics::topics_to_proto(api.topics.describe_topics(&context, &names)?);
        pb::DescribeTopicsResponse { topics, stale_ms: stale_ms(api) }
    }
    describe_partitions(pb::DescribePartitionsRequest { topic, partitions, local_only })
        -> pb::DescribePartitionsResponse within QUERY_TIMEOUT {
        let partitions = partitions.into_iter().map(PartitionIndex).collect();
        let request = DescribePartitionsRequest { topic: non_empty(topic), partitions, local_only };
        let replicas = api.describe_partitions(&context, request).await?;
        pb::DescribePartitionsResponse { replicas: replicas.into_iter().map(api::replica_to_proto).collect() }
    }
    recover_partition(pb::RecoverPartitionRequest { topic, partition, accepts_loss, dry_run, if_needed })
        -> pb::RecoverPartitionResponse within QUERY_TIMEOUT {
        let of = topic_partition(topic, partition);
        let request = RecoverPartitionRequest { topic_partition: of, accepts_loss, dry_run, if_needed, gap: None };
        partition_recovery::recovery_response(api.recover_partition(&context, request).await?)
    }
    recover_partition_with_gap(pb::RecoverPartitionWithGapRequest { request, gap, .. })
        -> pb::RecoverPartitionWithGapResponse within QUERY_TIMEOUT {
        let pb::RecoverPartitionRequest { topic, partition, accepts_loss, dry_run, if_needed } = request.unwrap_or_default();
        let of = topic_partition(topic, partition);
        let request = RecoverPartitionRequest { topic_partition: of, accepts_loss, dry_run, if_needed, gap };
        let outcome = api.recover_partition(&context, request).await?;
        let gap = outcome.as_ref().map_or(0, |outcome| outcome.gap);
        let mut recovered = pb::RecoverPartitionWithGapResponse::default();
        recovered.response = Some(partition_recovery::recovery_response(outcome));
        recovered.gap = gap;
        recovered
    }
    skip_offsets(pb::SkipOffsetsRequest { topic, partition, gap, .. }) -> pb::SkipOffsetsResponse within QUERY_TIMEOUT {
        let skipped = api.skip_offsets(&context, topic_partition(topic, partition), gap).await?;
        let mut response = pb::SkipOffsetsResponse::default();
        response.start_offset = skipped.start.0;
        response.next_offset = skipped.end.0;
        response
    }
    recover_cluster(pb::RecoverClusterRequest { gone, accepts_loss, dry_run })
        -> pb::RecoverClusterResponse within QUERY_TIMEOUT {
        let gone = gone.into_iter().map(BrokerId).collect();
        let request = RecoverClusterRequest { gone, accepts_loss, dry_run };
        cluster_status::recovery_response(api.recover_cluster(&context, request).await?)
    }
    list_brokers(pb::ListBrokersRequest) -> pb::ListBrokersResponse within QUERY_TIMEOUT {
        pb::ListBrokersResponse { brokers: cluster_status::brokers_to_proto(api.routing.list_brokers(&context)?), stale_ms: stale_ms(api) }
    }
    describe_broker(pb::DescribeBrokerRequest { id }) -> pb::DescribeBrokerResponse within QUERY_TIMEOUT {
        cluster_status::describe_response(api.routing.describe_broker(&context, BrokerId(id))?)
    }
    inspect_broker(pb::InspectBrokerRequest { id }) -> pb::InspectBrokerResponse within QUERY_TIMEOUT {
        cluster_status::inspect_response(api.inspect_broker(&context, BrokerId(id)).await?)
    }
    cluster_status(pb::ClusterStatusRequest) -> pb::ClusterStatusResponse within QUERY_TIMEOUT {
        cluster_status::cluster_status(api.cluster_status(&context).await?, api.access.is_security_enabled())
    }
    explain(pb::ExplainRequest { kind, name, with_facts }) -> pb::ExplainResponse within QUERY_TIMEOUT {
        let kind = kind.parse().map_err(invalid)?;
        let explanation = api.explain(&context, DiagnosisSubject { kind, name }).await?;
        let answer = serde_json::to_string(&explanation.diagnosis).map_err(|error| invalid(error.to_string()))?;
        pb::ExplainResponse { answer, facts: if with_facts { explanation.facts.to_json() } else { String::new() } }
    }
    upgrade_status(pb::UpgradeStatusRequest) -> pb::UpgradeStatusResponse within QUERY_TIMEOUT {
        cluster_status::upgrade_status_response(api.access.upgrade_status(&context)?)
    }
    finalize_upgrade(pb::FinalizeUpgradeRequest { dry_run })
        -> pb::FinalizeUpgradeResponse within DEFAULT_METADATA_TIMEOUT {
        let levels = api.access.finalize_upgrade(&context, dry_run).await?;
        pb::FinalizeUpgradeResponse { before: levels.before, after: levels.after }
    }
    encryption_status(pb::EncryptionStatusRequest) -> pb::EncryptionStatusResponse within QUERY_TIMEOUT {
        let brokers = api.encryption_status(&context).await?;
        pb::EncryptionStatusResponse { brokers: brokers.into_iter().map(api::broker_encryption_to_proto).collect() }
    }
    rotate_encryption_keys(pb::RotateEncryptionKeysRequest { broker })
        -> pb::RotateEncryptionKeysResponse within KEY_ROTATION_TIMEOUT {
        let brokers = api.rotate_encryption_keys(&context, broker.map(BrokerId)).await?;
        pb::RotateEncryptionKeysResponse { brokers: brokers.into_iter().map(api::broker_encryption_to_proto).collect() }
    }
    start_job(pb::StartJobRequest as request) -> pb::StartJobResponse within DEFAULT_METADATA_TIMEOUT {
        jobs::start_response(api.start_job(&context, jobs::start_request(request)?).await?)
    }
    list_jobs(pb::ListJobsRequest) -> pb::ListJobsResponse within QUERY_TIMEOUT {
        pb::ListJobsResponse { jobs: api.list_jobs(&context).await?.into_iter().map(jobs::job).collect() }
    }
    cancel_job(pb::CancelJobRequest { number, dry_run }) -> pb::CancelJobResponse within DEFAULT_METADATA_TIMEOUT {
        pb::CancelJobResponse { job: Some(jobs::job(api.cancel_job(&context, number, dry_run).await?)) }
    }
    check_broker_stop(pb::CheckBrokerStopRequest { id, erase, allow_downtime })
        -> pb::CheckBrokerStopResponse within DEFAULT_METADATA_TIMEOUT {
        let stop = api::PlannedStop { broker: BrokerId(id), erases: erase, allows_downtime: allow_downtime };
        let obstacles = api.check_broker_stop(&context, stop).await?;
        pb::CheckBrokerStopResponse {
            safe: obstacles.is_empty(),
            permanent: obstacles.iter().any(|obstacle| obstacle.is_permanent),
            reasons: obstacles.into_iter().map(|obstacle| obstacle.message).collect(),
        }
    }

    confirm_remote_ownership(pb::ConfirmRemoteOwnershipRequest {})
        -> pb::ConfirmRemoteOwnershipResponse within DEFAULT_METADATA_TIMEOUT {
        api.topics.confirm_remote_ownership(&context).await?;
        pb::ConfirmRemoteOwnershipResponse {}
    }

    undrain_broker(pb::UndrainBrokerRequest { id, dry_run })
        -> pb::UndrainBrokerResponse within DEFAULT_METADATA_TIMEOUT {
        api.undrain_broker(&context, BrokerId(id), dry_run).await?;
        pb::UndrainBrokerResponse {}
    }
    --
    async fn create_topic(
        &self,
        request: Request<pb::CreateTopicRequest>,
    ) -> Result<Response<pb::CreateTopicResponse>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(MAX_LEADER_WAIT);
        let context = request_context(&request, DEFAULT_METADATA_TIMEOUT + wait);
        let created = self.api.topics.create_topic(&context, topics::create_request(request.into_inner(), wait)).await?;
        Ok(Response::new(topics::created_topic(created)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let (transfer, timeout) = api::transfer_request_from_proto(request.get_ref().clone());
        let context = request_context(&request, timeout);
        Ok(Response::new(api::leader_to_proto(self.api.transfer_leader(&context, transfer).await?)))
    }
}

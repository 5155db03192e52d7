//! The `altair.v1.Admin` service: administration of topics, partitions, brokers and the cluster.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::ids::{BrokerId, PartitionIndex};
use wire::pb;
use wire::pb::admin_server::Admin;

use super::calls::calls;
use super::context::context;
use super::convert::{brokers, given, invalid, jobs, partitions, place, stale_ms, topics};
use api::{
    DeleteTopicRequest, DescribePartitionsRequest, METADATA_DEADLINE, RecoverClusterRequest,
    RecoverPartitionRequest, Subject, TransferLeaderRequest, UndeleteTopicRequest, transfer_within,
};

/// Maximum time that topic creation may wait for partition leaders to be elected.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Timeout for admin queries, including those that contact replicas on other brokers.
const LOOK_WITHIN: Duration = Duration::from_secs(10);

calls! {
    Admin, |api, context|

    delete_topic(pb::DeleteTopicRequest { name, dry_run }) -> pb::DeleteTopicResponse within METADATA_DEADLINE {
        let deleted = api.delete_topic(&context, DeleteTopicRequest { name, dry_run }).await?;
        let (topic_id, removed_after_ms) = (deleted.id.to_string(), deleted.removed_after_ms);
        pb::DeleteTopicResponse { topic_id, removed_after_ms }
    }
    undelete_topic(pb::UndeleteTopicRequest { name, topic_id, dry_run, new_name })
        -> pb::UndeleteTopicResponse within METADATA_DEADLINE {
        let id = given(topic_id).map(|id| topics::id(&id)).transpose()?;
        let request = UndeleteTopicRequest { name, id, new_name: given(new_name), dry_run };
        let topic = api.undelete_topic(&context, request).await?;
        pb::UndeleteTopicResponse { topic: Some(topics::topic(topic)) }
    }
    list_deleted_topics(pb::ListDeletedTopicsRequest) -> pb::ListDeletedTopicsResponse within METADATA_DEADLINE {
        let topics = api.deleted_topics(&context)?.into_iter().map(topics::deleted).collect();
        pb::ListDeletedTopicsResponse { topics }
    }
    update_topic(pb::UpdateTopicRequest as request) -> pb::UpdateTopicResponse within METADATA_DEADLINE {
        let updated = api.update_topic(&context, topics::update(request)).await?;
        pb::UpdateTopicResponse { topic: Some(topics::topic(updated.topic)), warnings: updated.warnings }
    }
    compact_topic(pb::CompactTopicRequest { name, partitions }) -> pb::CompactTopicResponse within LOOK_WITHIN {
        let partitions = partitions.into_iter().map(PartitionIndex).collect();
        pb::CompactTopicResponse { partitions: api.compact_topic(&context, (name, partitions)).await? }
    }
    describe_topics(pb::DescribeTopicsRequest { names }) -> pb::DescribeTopicsResponse within LOOK_WITHIN {
        let topics = topics::named(api.describe_topics(&context, &names)?);
        pb::DescribeTopicsResponse { topics, stale_ms: stale_ms(api) }
    }
    describe_partitions(pb::DescribePartitionsRequest { topic, partitions, local_only })
        -> pb::DescribePartitionsResponse within LOOK_WITHIN {
        let partitions = partitions.into_iter().map(PartitionIndex).collect();
        let request = DescribePartitionsRequest { topic: given(topic), partitions, local_only };
        let replicas = api.describe_partitions(&context, request).await?;
        pb::DescribePartitionsResponse { replicas: replicas.into_iter().map(api::replica_status).collect() }
    }
    recover_partition(pb::RecoverPartitionRequest { topic, partition, accepts_loss, dry_run, if_needed })
        -> pb::RecoverPartitionResponse within LOOK_WITHIN {
        let of = place(topic, partition);
        let request = RecoverPartitionRequest { of, accepts_loss, dry_run, if_needed };
        partitions::recovered(api.recover_partition(&context, request).await?)
    }
    recover_cluster(pb::RecoverClusterRequest { gone, accepts_loss, dry_run })
        -> pb::RecoverClusterResponse within LOOK_WITHIN {
        let gone = gone.into_iter().map(BrokerId).collect();
        let request = RecoverClusterRequest { gone, accepts_loss, dry_run };
        brokers::recovered(api.recover_cluster(&context, request).await?)
    }
    list_brokers(pb::ListBrokersRequest) -> pb::ListBrokersResponse within LOOK_WITHIN {
        pb::ListBrokersResponse { brokers: brokers::all(api.list_brokers(&context)?), stale_ms: stale_ms(api) }
    }
    describe_broker(pb::DescribeBrokerRequest { id }) -> pb::DescribeBrokerResponse within LOOK_WITHIN {
        brokers::with_partitions(api.describe_broker(&context, BrokerId(id))?)
    }
    inspect_broker(pb::InspectBrokerRequest { id }) -> pb::InspectBrokerResponse within LOOK_WITHIN {
        brokers::inspected(api.inspect_broker(&context, BrokerId(id)).await?)
    }
    cluster_status(pb::ClusterStatusRequest) -> pb::ClusterStatusResponse within LOOK_WITHIN {
        brokers::status(api.cluster_status(&context).await?, api.is_secured())
    }
    explain(pb::ExplainRequest { kind, name, with_facts }) -> pb::ExplainResponse within LOOK_WITHIN {
        let kind = kind.parse().map_err(invalid)?;
        let found = api.explain(&context, Subject { kind, name }).await?;
        let answer = serde_json::to_string(&found.answer).map_err(|error| invalid(error.to_string()))?;
        pb::ExplainResponse { answer, facts: if with_facts { found.facts.write() } else { String::new() } }
    }
    upgrade_status(pb::UpgradeStatusRequest) -> pb::UpgradeStatusResponse within LOOK_WITHIN {
        brokers::upgrade(api.upgrade_status(&context)?)
    }
    finalize_upgrade(pb::FinalizeUpgradeRequest { dry_run })
        -> pb::FinalizeUpgradeResponse within METADATA_DEADLINE {
        let levels = api.finalize_upgrade(&context, dry_run).await?;
        pb::FinalizeUpgradeResponse { before: levels.before, after: levels.after }
    }
    start_job(pb::StartJobRequest as request) -> pb::StartJobResponse within METADATA_DEADLINE {
        jobs::started(api.start_job(&context, jobs::start(request)?).await?)
    }
    list_jobs(pb::ListJobsRequest) -> pb::ListJobsResponse within LOOK_WITHIN {
        pb::ListJobsResponse { jobs: api.list_jobs(&context).await?.into_iter().map(jobs::job).collect() }
    }
    cancel_job(pb::CancelJobRequest { number, dry_run }) -> pb::CancelJobResponse within METADATA_DEADLINE {
        pb::CancelJobResponse { job: Some(jobs::job(api.cancel_job(&context, number, dry_run).await?)) }
    }
    undrain_broker(pb::UndrainBrokerRequest { id, dry_run })
        -> pb::UndrainBrokerResponse within METADATA_DEADLINE {
        api.undrain_broker(&context, BrokerId(id), dry_run).await?;
        pb::UndrainBrokerResponse {}
    }
    --
    async fn create_topic(
        &self,
        request: Request<pb::CreateTopicRequest>,
    ) -> Result<Response<pb::CreateTopicResponse>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(WAIT_MAX);
        let context = context(&request, METADATA_DEADLINE + wait);
        let created = self.api.create_topic(&context, topics::create(request.into_inner(), wait)).await?;
        Ok(Response::new(topics::created(created)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let asked = Duration::from_millis(u64::from(request.get_ref().timeout_ms));
        let context = context(&request, transfer_within((!asked.is_zero()).then_some(asked)));
        let pb::TransferLeaderRequest { topic, partition, to_broker, .. } = request.into_inner();
        let request = TransferLeaderRequest { of: place(topic, partition), to: to_broker.map(BrokerId) };
        let leader = self.api.transfer_leader(&context, request).await?;
        Ok(Response::new(pb::TransferLeaderResponse {
            leader: leader.broker.0,
            leader_epoch: leader.epoch.0,
        }))
    }
}

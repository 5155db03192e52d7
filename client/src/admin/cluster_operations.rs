//! Admin operations on topics, partitions and brokers.

use std::time::Duration;

use wire::pb;

use super::broker_descriptions::{BrokerDescription, ReplicaDescription};
use super::rpc_macro::calls;
use super::topic_request_trait::{Request, missing_field_error};
use super::topic_types::{DeletedTopic, TopicChange, TopicDescription};
use crate::any_broker_rpc::call_any_broker;
use crate::error::ClientError;
use crate::time::ms;

/// Extra timeout for unclean recovery, which contacts the lost brokers once more and then waits for the
/// surviving replica to be elected.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

calls! {
    /// Manages topics, partitions and brokers. Any broker can serve these requests.
    ///
    /// A request that modifies state is retried only if the failed attempt definitely had no effect. After a
    /// [`ClientError::Unknown`], check whether the request took effect before you retry it.
    Admin, admin:
    /// Lists the deleted topics that can still be restored.
    list_deleted_topics(ListDeletedTopicsRequest) -> ListDeletedTopicsResponse, Always;
    /// Permanently removes the deleted topics that have a name, or one of them. Older broker versions do not support this RPC.
    purge_topic(PurgeTopicRequest) -> PurgeTopicResponse, IfDefinite;
    /// Compacts a topic immediately, without waiting for the minimum dirty ratio.
    compact_topic(CompactTopicRequest) -> CompactTopicResponse, Idempotent;
    /// Describes the named topics, or all topics if the list is empty.
    describe_topics(DescribeTopicsRequest) -> DescribeTopicsResponse, Always;
    /// Returns the offsets, sizes and Raft state of every replica of the requested partitions.
    describe_partitions(DescribePartitionsRequest) -> DescribePartitionsResponse, Always;
    /// Lists all brokers in the cluster.
    list_brokers(ListBrokersRequest) -> ListBrokersResponse, Always;
    /// Describes one broker, including the partitions that it leads and follows.
    describe_broker(DescribeBrokerRequest) -> DescribeBrokerResponse, Always;
    /// Returns the cluster's health status and the reasons for it.
    cluster_status(ClusterStatusRequest) -> ClusterStatusResponse, Always;
    /// Returns the health, metrics, configuration and recent log lines of one broker, without secrets.
    inspect_broker(InspectBrokerRequest) -> InspectBrokerResponse, Always;
    /// Diagnoses a resource: what is wrong, why, and what to do next. Older broker versions do not support
    /// this RPC.
    explain(ExplainRequest) -> ExplainResponse, Always;
    /// Returns the progress of a rolling upgrade. Brokers of the oldest version do not support this RPC, in
    /// which case other brokers are tried.
    upgrade_status(UpgradeStatusRequest) -> UpgradeStatusResponse, Always;
    /// Enables the features of the newest version, once every broker runs it. This cannot be undone.
    finalize_upgrade(FinalizeUpgradeRequest) -> FinalizeUpgradeResponse, IfDefinite;
    /// Returns the state of encryption at rest on every broker.
    encryption_status(EncryptionStatusRequest) -> EncryptionStatusResponse, Always;
    /// Makes one broker or all brokers reread their root keys and start a new data key. The response reports
    /// the outcome for each broker. A broker waits up to 30 seconds for its key command.
    rotate_encryption_keys(RotateEncryptionKeysRequest) -> RotateEncryptionKeysResponse, IfDefinite,
        |_| Duration::from_secs(40);
    /// Starts a reassignment job: drains or removes a broker, moves a partition, or changes a topic's
    /// replication factor.
    start_job(StartJobRequest) -> StartJobResponse, IfDefinite;
    /// Lists running and recently finished reassignment jobs.
    list_jobs(ListJobsRequest) -> ListJobsResponse, Always;
    /// Cancels a reassignment job.
    cancel_job(CancelJobRequest) -> CancelJobResponse, IfDefinite;
    /// Returns a drained broker to service.
    undrain_broker(UndrainBrokerRequest) -> UndrainBrokerResponse, IfDefinite;
    /// Checks whether a broker can be stopped without failing writes, or erased without losing records.
    check_broker_stop(CheckBrokerStopRequest) -> CheckBrokerStopResponse, Always;
    /// Confirms that no copy of this cluster needs the objects in remote storage.
    confirm_remote_ownership(ConfirmRemoteOwnershipRequest) -> ConfirmRemoteOwnershipResponse, Idempotent;
    /// Transfers the leadership of a partition.
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse, IfDefinite,
        |request| ms(request.timeout_ms.max(5_000));
    /// Performs unclean recovery of a partition that has permanently lost its quorum, using the most
    /// up-to-date surviving replica.
    recover_partition(RecoverPartitionRequest) -> RecoverPartitionResponse, IfDefinite, |_| RECOVERY_TIMEOUT;
    /// Like [`Admin::recover_partition`], but also chooses and reports the number of skipped offsets.
    recover_partition_with_gap(RecoverPartitionWithGapRequest) -> RecoverPartitionWithGapResponse, IfDefinite,
        |_| RECOVERY_TIMEOUT;
    /// Leaves a gap in a running partition, after a failover or a restore. Each call leaves another one.
    skip_offsets(SkipOffsetsRequest) -> SkipOffsetsResponse, IfDefinite, |_| RECOVERY_TIMEOUT;
    /// Recovers the cluster after a majority of the metadata voters has been permanently lost.
    recover_cluster(RecoverClusterRequest) -> RecoverClusterResponse, IfDefinite, |_| RECOVERY_TIMEOUT;
}

impl Admin {
    /// Creates a topic from a [`NewTopic`](super::NewTopic) and returns its description.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the topic was definitely not created (for example, `TopicExists`),
    /// and [`ClientError::Unknown`] if it may have been created.
    pub async fn create_topic<T>(&self, topic: T) -> Result<T::Answer, ClientError>
    where
        T: Request<pb::CreateTopicRequest, pb::CreateTopicResponse>,
    {
        let request = topic.into_message();
        let wait = ms(request.wait_ms);
        T::answer(call_any_broker!(self.core, IfDefinite, admin.create_topic(request), wait)?)
    }

    /// Deletes the named topic and all of its records.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the topic was definitely not deleted (for example, `UnknownTopic`),
    /// and [`ClientError::Unknown`] if it may have been deleted.
    pub async fn delete_topic<T>(&self, topic: T) -> Result<T::Answer, ClientError>
    where
        T: Request<pb::DeleteTopicRequest, pb::DeleteTopicResponse>,
    {
        T::answer(call_any_broker!(self.core, IfDefinite, admin.delete_topic(topic.into_message()))?)
    }

    /// Restores a deleted topic, including its records and the committed offsets of consumer groups. Pass the
    /// topic name, or an [`Undelete`](super::Undelete) to choose among several deleted topics with that name
    /// or to restore it under a new name.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the topic was definitely not restored: `UnknownTopic` if its
    /// records have been purged, or `TopicExists` if another topic has taken the name. Returns
    /// [`ClientError::Unknown`] if it may have been restored.
    pub async fn undelete_topic<T>(&self, topic: T) -> Result<T::Answer, ClientError>
    where
        T: Request<pb::UndeleteTopicRequest, pb::UndeleteTopicResponse>,
    {
        T::answer(call_any_broker!(self.core, IfDefinite, admin.undelete_topic(topic.into_message()))?)
    }

    /// Lists the deleted topics that can still be restored, most recently deleted first.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn deleted_topics(&self) -> Result<Vec<DeletedTopic>, ClientError> {
        let response = self.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await?;
        Ok(response.topics.into_iter().map(Into::into).collect())
    }

    /// Adds partitions to a topic or changes its configuration, and returns the updated description. This
    /// client's metadata includes the new partitions when the call returns.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect (for example,
    /// `InvalidConfig`), and [`ClientError::Unknown`] if it may have taken effect.
    pub async fn alter_topic(&self, change: TopicChange) -> Result<TopicDescription, ClientError> {
        let response = self.update_topic(change.into()).await?;
        response.topic.map(Into::into).ok_or_else(|| missing_field_error("the topic"))
    }

    /// Describes all topics.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn topics(&self) -> Result<Vec<TopicDescription>, ClientError> {
        let response = self.describe_topics(pb::DescribeTopicsRequest::default()).await?;
        Ok(response.topics.into_iter().map(Into::into).collect())
    }

    /// Describes one topic: its partitions, their leaders and its configuration.
    ///
    /// # Errors
    /// Fails with `UnknownTopic` if the topic does not exist, or if no broker responds.
    pub async fn topic(&self, name: &str) -> Result<TopicDescription, ClientError> {
        let request = pb::DescribeTopicsRequest { names: vec![name.to_owned()] };
        let found = self.describe_topics(request).await?.topics.pop();
        let topic = found.ok_or_else(|| missing_field_error("the topic"))?;
        match topic.error {
            Some(error) => Err(ClientError::Failed(error.into())),
            None => Ok(topic.into()),
        }
    }

    /// Describes all replicas of a topic's partitions, including their offsets and sizes.
    ///
    /// # Errors
    /// Fails with `UnknownTopic` if the topic does not exist, or if no broker responds. If an individual
    /// broker does not respond, this is reported in the `error` field of its replicas.
    pub async fn replicas(&self, topic: &str) -> Result<Vec<ReplicaDescription>, ClientError> {
        let request = pb::DescribePartitionsRequest { topic: topic.to_owned(), ..Default::default() };
        let response = self.describe_partitions(request).await?;
        Ok(response.replicas.into_iter().map(Into::into).collect())
    }

    /// Describes all brokers in the cluster.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn brokers(&self) -> Result<Vec<BrokerDescription>, ClientError> {
        let response = self.list_brokers(pb::ListBrokersRequest {}).await?;
        Ok(response.brokers.into_iter().map(Into::into).collect())
    }

    /// Adds partitions to a topic, and sets or resets its configuration values. This client's metadata
    /// includes the new partitions when the call returns.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect, and [`ClientError::Unknown`]
    /// if it may have taken effect.
    pub async fn update_topic(
        &self,
        request: pb::UpdateTopicRequest,
    ) -> Result<pb::UpdateTopicResponse, ClientError> {
        let applies_changes = !request.dry_run;
        let response = call_any_broker!(self.core, IfDefinite, admin.update_topic(request))?;
        if let Some(topic) = response.topic.clone().filter(|_| applies_changes) {
            self.core.metadata.update_topic(topic);
        }
        Ok(response)
    }

    /// Returns one broker's view of the brokers, topics, partitions and leaders. An empty list requests all
    /// topics.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn metadata(&self, topics: Vec<String>) -> Result<pb::GetMetadataResponse, ClientError> {
        call_any_broker!(self.core, Always, broker.get_metadata(pb::GetMetadataRequest { topics }))
    }
}

//! Queries about a partition's log (the record with the highest timestamp, the active producers), and the
//! requests to adopt a producer and to delete old records.

use engine::metadata::command_error::MetadataCommandError;
use engine::metadata::feature_level;
use engine::offset_gaps::OffsetGaps;
use engine::partition::{Isolation, ProducerDescription};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use wire::record::ProducerStamp;

use crate::records::RecordsLayer;
use crate::topics::read_only_checks::reject_if_read_only;
use crate::topics::reject_internal_topic;
use crate::{Operation, RequestContext};

impl RecordsLayer {
    /// Returns the offset and timestamp of the record with the highest timestamp, or `None` if the partition
    /// is empty.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `StorageFault`.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn newest_record(
        &self,
        context: &RequestContext,
        topic_partition: TopicPartition,
        isolation: Isolation,
    ) -> BoxFuture<'_, Result<Option<(Offset, i64)>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::FindNewestRecord, &[&topic_partition.topic]),
            async move {
                let image = self.access.deps().metadata.image();
                let replica = self.routing.replica(
                    &image,
                    self.routing.topic(&image, &topic_partition.topic)?,
                    topic_partition.partition,
                )?;
                replica.max_timestamp_record(isolation, deadline).await
            },
        )
    }

    /// Returns the idempotent producers of a partition, ordered by id. Producers that have been idle for a
    /// long time have expired and are not included.
    ///
    /// # Errors
    /// `NotLeader` if this broker has no replica of the partition. Followers respond too, because `kafka-transactions.sh find-hanging`
    /// asks a broker about all of its replicas.
    pub fn describe_producers(
        &self,
        context: &RequestContext,
        topic_partition: &TopicPartition,
    ) -> Result<Vec<ProducerDescription>, ApiError> {
        self.access.admit(context, Operation::DescribeProducers, &[&topic_partition.topic])?;
        let image = self.access.deps().metadata.image();
        let replica = self.routing.replica(
            &image,
            self.routing.topic(&image, &topic_partition.topic)?,
            topic_partition.partition,
        )?;
        Ok(replica.producers())
    }

    /// Lets a producer continue from a nonzero sequence number in a partition that has no state for it,
    /// because the topic was recreated or the producer expired. The caller must guarantee that no earlier
    /// batch is still in flight.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `NotSupported` before the cluster's upgrade is finished.
    ///
    /// # Cancel safety
    /// A change that was already proposed may still take effect.
    pub fn adopt_producer(
        &self,
        context: &RequestContext,
        topic_partition: TopicPartition,
        first: ProducerStamp,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::AdoptProducer, &[&topic_partition.topic]),
            async move {
                reject_internal_topic(&topic_partition.topic)?;
                self.access
                    .require_feature_level(
                        feature_level::PRODUCER_ADOPTION,
                        "a producer that the partition does not know cannot start at a non-zero sequence \
                         number until the cluster upgrade is finalized",
                        deadline,
                    )
                    .await?;
                let image = self.access.deps().metadata.image();
                self.check_producer_id_issued(&image, first.id, deadline).await?;
                self.authorize_producer(&context, first.id, false)?;
                let replica = self.routing.replica(
                    &image,
                    self.routing.topic(&image, &topic_partition.topic)?,
                    topic_partition.partition,
                )?;
                if replica.is_leader() {
                    replica.adopt_producer(&first, deadline).await
                } else {
                    Err(replica.not_leader_error())
                }
            },
        )
    }

    /// Deletes the records of a partition below the offset `before`, or all records if it is `None`. Returns
    /// the new log start offset.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `OffsetOutOfRange`; `TopicProtected` if the topic is
    /// protected, or its cleanup policy is `compact` without `delete`.
    ///
    /// # Cancel safety
    /// A change that was already proposed may still take effect.
    pub fn delete_records(
        &self,
        context: &RequestContext,
        topic_partition: TopicPartition,
        before: Option<Offset>,
    ) -> BoxFuture<'_, Result<Offset, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::DeleteRecords, &[&topic_partition.topic]),
            async move {
                reject_internal_topic(&topic_partition.topic)?;
                let image = self.access.deps().metadata.image();
                let topic = self.routing.topic(&image, &topic_partition.topic)?;
                reject_if_read_only(&image, topic)?;
                if topic.attributes.protected {
                    return Err(MetadataCommandError::TopicProtected {
                        name: topic_partition.topic,
                        reduces_retention: true,
                    }
                    .into());
                }
                if topic.is_compacted() && !topic.cleanup_policy().deletes {
                    let message = format!(
                        "records of the compacted topic {:?} cannot be deleted by offset",
                        topic_partition.topic
                    );
                    return Err(ApiError::new(ErrorCode::TopicProtected, message).hint(
                        "write tombstones for the keys that you want to delete, or set the topic's \
                         cleanup_policy to compact,delete",
                    ));
                }
                let replica = self.routing.replica(&image, topic, topic_partition.partition)?;
                if !replica.is_leader() {
                    return Err(replica.not_leader_error());
                }
                replica.delete_before(before, deadline).await
            },
        )
    }

    /// Returns the offsets of a partition that do not count as records, without authorization.
    #[must_use]
    pub fn offset_gaps(&self, tp: &TopicPartition) -> OffsetGaps {
        self.access.deps().metadata.image().offset_gaps_by_name(tp).clone()
    }

    /// The log start offset of the local replica, for the response to a write that has succeeded.
    #[must_use]
    pub fn local_log_start(&self, topic: &str, partition: PartitionIndex) -> Option<Offset> {
        let id = self.access.deps().metadata.image().topic(topic)?.id;
        Some(self.access.deps().partitions.get(id, partition)?.log_start())
    }

    /// Resolves topic ids to names. An entry is `None` if the topic does not exist or is not visible to the
    /// caller.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn resolve_topic_names(
        &self,
        context: &RequestContext,
        ids: &[TopicId],
    ) -> Result<Vec<Option<String>>, ApiError> {
        self.access.admit(context, Operation::NameTopics, &[])?;
        let name = |id: &TopicId| {
            let name = self.topics.live_topic_name(*id);
            name.filter(|name| self.access.authorize(context, Operation::NameTopics, name).is_ok())
        };
        Ok(ids.iter().map(name).collect())
    }
}

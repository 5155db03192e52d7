//! Requests that only backup and restore tools need: setting a partition's start offset and writing restored
//! batches.

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::metadata::image::Topic;
use engine::partition::{Acks, PartitionProduceRequest, ProduceReceipt};
use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};
use wire::limits::INFLATED_REQUEST_BYTES_MAX;
use wire::record::split_batches;

use crate::backup::BackupLayer;
use crate::records::idempotency::has_trusted_headers;
use crate::records::record_checks::RecordChecks;
use crate::records::validate_batches::validate_batches;
use crate::routing::replica_lookup;
use crate::topics::restore_checks::check_restore_supported;
use crate::topics::{COMPACTION_UNSUPPORTED, reject_internal_topic};
use crate::{Operation, RequestContext};

/// The exclusive upper bound of record offsets.
const OFFSET_LIMIT: u64 = i64::MAX.cast_unsigned();
const TRUSTED_UNSUPPORTED: &str =
    "restoring redelivered records is not available until the cluster upgrade is finalized";

/// A request to make an empty partition start at an offset above 0.
#[derive(Debug, Clone)]
pub struct SetStartOffsetRequest {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// The offset that the partition's first record will get.
    pub start_offset: Offset,
}

/// A request to append records to a partition of a topic that is being restored.
#[derive(Debug, Clone)]
pub struct RestoreRecordsRequest {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// Concatenated record batches, not yet validated.
    pub batches: Bytes,
}

fn check_restoring(topic: &Topic) -> Result<(), ApiError> {
    reject_internal_topic(&topic.name)?;
    if topic.is_restoring() {
        return Ok(());
    }
    let message = format!("topic {:?} is not being restored", topic.name);
    Err(ApiError::new(ErrorCode::Conflict, message)
        .hint("use a regular produce request to write to this topic"))
}

/// True if a request consists of batches whose redelivery headers queues trust. In any other request, such a batch is
/// rejected, because its producer id was never issued.
fn are_all_trusted(batches: &Bytes) -> bool {
    !batches.is_empty()
        && split_batches(batches.clone()).all(|batch| {
            batch.is_ok_and(|(header, _)| has_trusted_headers(&header) && !header.is_transactional())
        })
}

impl BackupLayer {
    /// Sets the start offset of a partition that has never had a record, in a topic that is being restored.
    /// Must be called on the partition leader.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `NotLeader` or `OutcomeUnknown`; `Conflict` if the partition has
    /// had records or the topic is not being restored.
    ///
    /// # Cancel safety
    /// A change that was already proposed may still take effect.
    pub fn set_start_offset(
        &self,
        context: &RequestContext,
        request: SetStartOffsetRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::BeginPartition, &[&request.topic_partition.topic]),
            async move {
                let SetStartOffsetRequest { topic_partition, start_offset } = request;
                let image = self.access.deps().metadata.image();
                let topic = self.routing.topic(&image, &topic_partition.topic)?;
                check_restoring(topic)?;
                check_restore_supported(&image)?;
                if start_offset.0 >= OFFSET_LIMIT {
                    let message = format!("invalid start offset {start_offset}: it is too large");
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
                let replica = self.routing.replica(&image, topic, topic_partition.partition)?;
                if !replica.is_leader() {
                    return Err(replica.not_leader_error());
                }
                replica.set_initial_offset(start_offset, deadline).await
            },
        )
    }

    /// Appends to a partition of a topic that is being restored. Must be called on the partition leader.
    /// Returns the receipt once a majority of the replicas has the records.
    ///
    /// Batches with trusted redelivery headers also need the permission to alter the topic, as finishing a restore does.
    ///
    /// # Errors
    /// `Conflict` if the topic is not being restored; otherwise the same as
    /// [`ProduceHandler::produce`](crate::ProduceHandler::produce).
    ///
    /// # Cancel safety
    /// Batches that were already submitted are written even if the future is dropped.
    pub fn restore_records(
        &self,
        context: &RequestContext,
        request: RestoreRecordsRequest,
    ) -> BoxFuture<'_, Result<ProduceReceipt, ApiError>> {
        let deadline = context.deadline;
        let topic = request.topic_partition.topic.as_str();
        let admission = self.access.admit(context, Operation::RestoreRecords, &[topic]).and_then(|guard| {
            self.access.charge_quota(context, QuotaMetric::Produced, Some(topic), request.batches.len())?;
            Ok(guard)
        });
        let context = context.clone();
        self.access.run_admitted(admission, async move {
            let RestoreRecordsRequest { topic_partition, batches } = request;
            let is_trusted = are_all_trusted(&batches);
            if is_trusted {
                self.access.authorize(&context, Operation::UpdateTopic, &topic_partition.topic)?;
                self.access
                    .require_feature_level(feature_level::JOB_ACTIONS, TRUSTED_UNSUPPORTED, deadline)
                    .await?;
            } else {
                self.records.authorize_producers(&context, &batches).await?;
            }
            let image = self.access.deps().metadata.image();
            let topic = self.routing.topic(&image, &topic_partition.topic)?;
            check_restoring(topic)?;
            replica_lookup::partition(topic, topic_partition.partition)?;
            let checks = RecordChecks::with_key_check_only(topic);
            let (batches, checksums) =
                validate_batches(batches, &mut { INFLATED_REQUEST_BYTES_MAX }, &checks, None)?;
            if batches.iter().any(|(header, _)| header.has_gaps()) {
                // Older brokers cannot apply batches with offset gaps.
                self.access
                    .require_feature_level(feature_level::COMPACTION, COMPACTION_UNSUPPORTED, deadline)
                    .await?;
            }
            let produce = PartitionProduceRequest {
                batches,
                checksums: Some(checksums),
                acks: Acks::All,
                deadline,
                key_write: None,
            };
            if !is_trusted {
                self.records.check_producer_ids_issued(&image, &produce).await?;
            }
            self.records
                .produce_local(&image, &topic_partition.topic, topic_partition.partition, produce)
                .await
        })
    }
}

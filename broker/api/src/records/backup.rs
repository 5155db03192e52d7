//! Requests that only backup and restore tools need: setting a partition's start offset and writing restored
//! batches.

use bytes::Bytes;
use engine::metadata::image::Topic;
use engine::metadata::level;
use engine::partition::{Acks, ProduceBatches, Receipt};
use engine::security::Meter;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};
use wire::limits::INFLATED_REQUEST_BYTES_MAX;

use crate::records::Records;
use crate::records::admission::admitted;
use crate::records::restoring::check_level;
use crate::records::topics::{NO_COMPACTION, check_is_users};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// The exclusive upper bound of record offsets.
const OFFSET_END: u64 = i64::MAX.cast_unsigned();

/// A request to make an empty partition start at an offset above 0.
#[derive(Debug, Clone)]
pub struct BeginPartitionRequest {
    /// The topic and partition.
    pub of: TopicPartition,
    /// The offset that the partition's first record will get.
    pub at: Offset,
}

/// A request to append records to a partition of a topic that is being restored.
#[derive(Debug, Clone)]
pub struct RestoreRecordsRequest {
    /// The topic and partition.
    pub of: TopicPartition,
    /// Concatenated record batches, not yet validated.
    pub batches: Bytes,
}

fn check_restoring(topic: &Topic) -> Result<(), ApiError> {
    check_is_users(&topic.name)?;
    if topic.is_restoring() {
        return Ok(());
    }
    let message = format!("topic {:?} is not being restored", topic.name);
    Err(ApiError::new(ErrorCode::Conflict, message)
        .hint("use a regular produce request to write to this topic"))
}

impl Records {
    /// Sets the start offset of a partition that has never had a record, in a topic that is being restored.
    /// Must be called on the partition leader.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `NotLeader` or `OutcomeUnknown`; `Conflict` if the partition has
    /// had records or the topic is not being restored.
    ///
    /// # Cancel safety
    /// A change that was already proposed may still take effect.
    pub fn begin_partition(
        &self,
        context: &RequestContext,
        request: BeginPartitionRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::BeginPartition, &[&request.of.topic]), async move {
            let BeginPartitionRequest { of, at } = request;
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &of.topic)?;
            check_restoring(topic)?;
            check_level(&image)?;
            if at.0 >= OFFSET_END {
                let message = format!("invalid start offset {at}: it leaves no offsets for records");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            let replica = self.replica(&image, topic, of.partition)?;
            if !replica.is_leader() {
                return Err(replica.not_leader());
            }
            replica.begin(at, deadline).await
        })
    }

    /// Appends to a partition of a topic that is being restored. Must be called on the partition leader.
    /// Returns the receipt once a majority of the replicas has the records.
    ///
    /// # Errors
    /// `Conflict` if the topic is not being restored; otherwise the same as
    /// [`Queues::produce`](crate::Queues::produce).
    ///
    /// # Cancel safety
    /// Batches that were already submitted are written even if the future is dropped.
    pub fn restore_records(
        &self,
        context: &RequestContext,
        request: RestoreRecordsRequest,
    ) -> BoxFuture<'_, Result<Receipt, ApiError>> {
        let deadline = context.deadline;
        let topic = request.of.topic.as_str();
        let admitted_here = self.admit(context, Operation::RestoreRecords, &[topic]).and_then(|pass| {
            self.draw(context, Meter::Produced, Some(topic), request.batches.len())?;
            Ok(pass)
        });
        let context = context.clone();
        self.serve(admitted_here, async move {
            let RestoreRecordsRequest { of, batches } = request;
            self.authorize_producers(&context, &batches).await?;
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &of.topic)?;
            check_restoring(topic)?;
            route::partition(topic, of.partition)?;
            let batches = admitted(topic, batches, &mut { INFLATED_REQUEST_BYTES_MAX })?;
            if batches.iter().any(|(header, _)| header.has_gaps()) {
                // Older brokers cannot apply batches with offset gaps.
                self.knows_level(level::COMPACTED, NO_COMPACTION, deadline).await?;
            }
            let produce = ProduceBatches { batches, acks: Acks::All, deadline };
            self.known_producers(&image, &produce).await?;
            self.produce_here(&image, &of.topic, of.partition, produce).await
        })
    }
}

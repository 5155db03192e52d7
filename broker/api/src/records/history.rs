//! What a partition knows of its past: where the records of each leader end, which record is the newest, who wrote. And the end of its
//! oldest records, where somebody wants that.

use engine::metadata::error::MetaError;
use engine::metadata::level;
use engine::partition::{Isolation, ProducerDescription};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use wire::record::ProducerStamp;

use crate::records::Records;
use crate::records::fetch::fence;
use crate::records::topics::check_is_users;
use crate::{Operation, RequestContext};

/// A question about the records of a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochQuery {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The newest epoch that the reader knows; a newer one here fences it.
    pub known: Option<LeaderEpoch>,
}

impl Records {
    /// The epoch that was asked for, or the last one before it that wrote something, and the offset behind its last record. A reader
    /// whose offset lies behind that has read records that are no longer there.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `FencedLeaderEpoch`, `UnknownLeaderEpoch`.
    ///
    /// # Cancel safety
    /// Reading changes nothing.
    pub fn epoch_end(
        &self,
        context: &RequestContext,
        query: EpochQuery,
    ) -> BoxFuture<'_, Result<(LeaderEpoch, Offset), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::FindEpochEnd, &[&query.topic]), async move {
            let image = self.parts().metadata.image();
            let replica = self.replica(&image, self.topic(&image, &query.topic)?, query.partition)?;
            if !replica.is_leader() {
                return Err(replica.not_leader());
            }
            let name = || format!("{}/{}", query.topic, query.partition);
            fence(name, query.known, replica.leader_epoch())?;
            replica.epoch_end(query.epoch, deadline).await
        })
    }

    /// The offset and the time of the record with the latest time; `None` if there is no record.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `StorageFault`.
    ///
    /// # Cancel safety
    /// Reading changes nothing.
    pub fn newest_record(
        &self,
        context: &RequestContext,
        of: TopicPartition,
        isolation: Isolation,
    ) -> BoxFuture<'_, Result<Option<(Offset, i64)>, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::FindNewestRecord, &[&of.topic]), async move {
            let image = self.parts().metadata.image();
            let replica = self.replica(&image, self.topic(&image, &of.topic)?, of.partition)?;
            replica.newest_record(isolation, deadline).await
        })
    }

    /// Producers that number their batches, by their ids; those that were silent for long are forgotten.
    ///
    /// # Errors
    /// `NotLeader` if this broker has no replica of the partition. Followers respond too, because `kafka-transactions.sh find-hanging`
    /// asks a broker about all of its replicas.
    pub fn describe_producers(
        &self,
        context: &RequestContext,
        of: &TopicPartition,
    ) -> Result<Vec<ProducerDescription>, ApiError> {
        self.admit(context, Operation::DescribeProducers, &[&of.topic])?;
        let image = self.parts().metadata.image();
        let replica = self.replica(&image, self.topic(&image, &of.topic)?, of.partition)?;
        Ok(replica.producers())
    }

    /// Lets a producer go on in the middle of its numbers where the partition knows nothing of it: because its topic was deleted and made
    /// again, or because it was silent for long. Whoever asks for that says that an earlier batch cannot be on its way.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `NotSupported` before the cluster's upgrade is finished.
    ///
    /// # Cancel safety
    /// What was proposed may still take effect.
    pub fn adopt_producer(
        &self,
        context: &RequestContext,
        of: TopicPartition,
        first: ProducerStamp,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::AdoptProducer, &[&of.topic]), async move {
            check_is_users(&of.topic)?;
            self.knows_level(level::ADOPTED, "the cluster does not support adopting producers yet", deadline)
                .await?;
            let image = self.parts().metadata.image();
            self.known_producer(&image, first.id, deadline).await?;
            self.authorize_producer(&context, first.id, false)?;
            let replica = self.replica(&image, self.topic(&image, &of.topic)?, of.partition)?;
            if replica.is_leader() {
                replica.adopt_producer(&first, deadline).await
            } else {
                Err(replica.not_leader())
            }
        })
    }

    /// Removes the records of a partition below an offset, or all of them if there is none. Returns the first offset that is
    /// stored then.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `OffsetOutOfRange`; `TopicProtected` if the topic is
    /// protected, or its cleanup policy does not include `delete`.
    ///
    /// # Cancel safety
    /// What was proposed may still take effect.
    pub fn delete_records(
        &self,
        context: &RequestContext,
        of: TopicPartition,
        before: Option<Offset>,
    ) -> BoxFuture<'_, Result<Offset, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::DeleteRecords, &[&of.topic]), async move {
            check_is_users(&of.topic)?;
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &of.topic)?;
            if topic.marks.protected {
                return Err(MetaError::TopicProtected { name: of.topic, keeps_less: true }.into());
            }
            if !topic.cleanup().deletes {
                let message =
                    format!("records of the compacted topic {:?} cannot be deleted by offset", of.topic);
                return Err(ApiError::new(ErrorCode::TopicProtected, message)
                    .hint("write tombstones for their keys, or set its cleanup_policy to compact,delete"));
            }
            let replica = self.replica(&image, topic, of.partition)?;
            if !replica.is_leader() {
                return Err(replica.not_leader());
            }
            replica.delete_before(before, deadline).await
        })
    }

    /// The name of each topic of these ids; `None` where there is none that the caller may see.
    ///
    /// # Errors
    /// Those of every request.
    pub fn name_topics(
        &self,
        context: &RequestContext,
        ids: &[TopicId],
    ) -> Result<Vec<Option<String>>, ApiError> {
        self.admit(context, Operation::NameTopics, &[])?;
        let image = self.parts().metadata.image();
        let name = |id: &TopicId| {
            let topic = image
                .topic_by_id(*id)
                .filter(|topic| image.topic(&topic.name).is_some_and(|live| live.id == *id))?;
            self.may(context, Operation::NameTopics, &topic.name).ok()?;
            Some(topic.name.clone())
        };
        Ok(ids.iter().map(name).collect())
    }
}

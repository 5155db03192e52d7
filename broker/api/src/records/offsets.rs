//! First, last and by time: which offset is where.

use engine::metadata::image::MetadataImage;
use engine::partition::OffsetSpec;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::records::Records;
use crate::{Operation, Reach, RequestContext};

/// Which offsets are asked for.
#[derive(Debug, Clone)]
pub struct ListOffsetsRequest {
    /// One question for each partition.
    pub queries: Vec<OffsetQuery>,
    /// Prove first that the answer counts every record that was acknowledged before the call.
    pub linearizable: bool,
}

/// One partition's question.
#[derive(Debug, Clone)]
pub struct OffsetQuery {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// Which offset.
    pub at: OffsetSpec,
}

/// One partition's answer.
#[derive(Debug, Clone)]
pub struct OffsetItem {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The topic that has the name; `None` = there is none.
    pub topic_id: Option<TopicId>,
    /// The offset, or why there is none.
    pub result: Result<FoundOffset, ApiError>,
}

/// An offset that was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset; for a time after the last record the high watermark.
    pub offset: Offset,
    /// Time of the record there, where a time was asked for and there is one.
    pub timestamp_ms: Option<i64>,
    /// Epoch of the leader that this broker follows.
    pub leader_epoch: LeaderEpoch,
}

impl Records {
    /// Answers each question, in their order.
    ///
    /// # Errors
    /// Those of every request; what is wrong with one partition stands in its answer.
    ///
    /// # Cancel safety
    /// Reading changes nothing.
    pub fn list_offsets(
        &self,
        context: &RequestContext,
        request: ListOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<OffsetItem>, ApiError>> {
        let (deadline, reach) = (context.deadline, context.reach);
        self.serve(
            self.admit(
                context,
                Operation::ListOffsets,
                &request.queries.iter().map(|query| query.topic.as_str()).collect::<Vec<_>>(),
            ),
            async move {
                if reach == Reach::Broker {
                    return Ok(self.list_offsets_here(&request, deadline).await);
                }
                self.catch_up_for(
                    request.queries.iter().map(|query| query.topic.as_str()).collect(),
                    deadline,
                )
                .await;
                Ok(self.list_offsets_at_leaders(&request, deadline).await)
            },
        )
    }

    /// As [`Records::list_offsets`], from replicas on this broker.
    pub(crate) async fn list_offsets_here(
        &self,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Vec<OffsetItem> {
        let image = self.parts().metadata.image();
        let answers = request.queries.iter().map(|query| {
            let image = &image;
            async move {
                let result = self.list_offset(image, query, request.linearizable, deadline).await;
                let topic_id = image.topic(&query.topic).map(|topic| topic.id);
                OffsetItem { topic: query.topic.clone(), partition: query.partition, topic_id, result }
            }
        });
        join_all(answers).await
    }

    async fn list_offset(
        &self,
        image: &MetadataImage,
        query: &OffsetQuery,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<FoundOffset, ApiError> {
        let replica = self.readable_replica(image, self.topic(image, &query.topic)?, query.partition)?;
        match (query.at, linearizable) {
            // What this broker knows, without a question to the others.
            (OffsetSpec::Latest, false) => {
                let (offset, leader_epoch) = (replica.high_watermark(), replica.leader_epoch());
                return Ok(FoundOffset { offset, timestamp_ms: None, leader_epoch });
            }
            // Takes a read index itself.
            (OffsetSpec::Latest | OffsetSpec::End, true) | (_, false) => {}
            (OffsetSpec::Earliest | OffsetSpec::Timestamp(_) | OffsetSpec::UncommittedTimestamp(_), true) => {
                replica.read_index(deadline).await?;
            }
        }
        let listed = replica.list_offset(query.at, deadline).await?;
        Ok(FoundOffset {
            offset: listed.offset.unwrap_or_else(|| replica.high_watermark()),
            timestamp_ms: listed.timestamp_ms,
            leader_epoch: listed.leader_epoch,
        })
    }
}

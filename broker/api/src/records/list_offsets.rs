//! Looks up the earliest offset, the latest offset or the offset for a timestamp.

use engine::metadata::image::MetadataImage;
use engine::partition::OffsetSpec;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::records::RecordsLayer;
use crate::{Operation, PartitionRoutingScope, RequestContext};

/// A request to look up offsets.
#[derive(Debug, Clone)]
pub struct ListOffsetsRequest {
    /// One query per partition.
    pub queries: Vec<OffsetQuery>,
    /// If true, the response reflects every record that was acknowledged before the call.
    pub linearizable: bool,
}

/// The offset query for one partition.
#[derive(Debug, Clone)]
pub struct OffsetQuery {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset to look up.
    pub spec: OffsetSpec,
}

/// The result of an [`OffsetQuery`].
#[derive(Debug, Clone)]
pub struct OffsetQueryResult {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The id of the topic that currently has this name, or `None` if there is none.
    pub topic_id: Option<TopicId>,
    /// The offset, or the partition's error.
    pub result: Result<FoundOffset, ApiError>,
}

/// The offset that an [`OffsetQuery`] resolved to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset. For a timestamp after the last record, this is the high watermark.
    pub offset: Offset,
    /// The record's timestamp, if the query was by timestamp and a record was found.
    pub timestamp_ms: Option<i64>,
    /// The leader epoch known to the responding replica.
    pub leader_epoch: LeaderEpoch,
}

impl RecordsLayer {
    /// Looks up offsets. Returns one result per query, in request order.
    ///
    /// # Errors
    /// Only the errors common to all requests. Errors of a single partition are returned in its result.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn list_offsets(
        &self,
        context: &RequestContext,
        request: ListOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<OffsetQueryResult>, ApiError>> {
        let (deadline, reach) = (context.deadline, context.routing_scope);
        self.access.run_admitted(
            self.access.admit(
                context,
                Operation::ListOffsets,
                &request.queries.iter().map(|query| query.topic.as_str()).collect::<Vec<_>>(),
            ),
            async move {
                if reach == PartitionRoutingScope::Broker {
                    return Ok(self.list_offsets_local(&request, deadline).await);
                }
                self.refresh_if_topics_unknown(
                    request.queries.iter().map(|query| query.topic.as_str()).collect(),
                    deadline,
                )
                .await;
                Ok(self.list_offsets_at_leaders(&request, deadline).await)
            },
        )
    }

    /// Like [`RecordsLayer::list_offsets`], but uses only the replicas on this broker.
    pub(crate) async fn list_offsets_local(
        &self,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Vec<OffsetQueryResult> {
        let image = self.access.deps().metadata.image();
        let lookups = request.queries.iter().map(|query| {
            let image = &image;
            async move {
                let result = self.list_offset(image, query, request.linearizable, deadline).await;
                let topic_id = image.topic(&query.topic).map(|topic| topic.id);
                OffsetQueryResult { topic: query.topic.clone(), partition: query.partition, topic_id, result }
            }
        });
        join_all(lookups).await
    }

    async fn list_offset(
        &self,
        image: &MetadataImage,
        query: &OffsetQuery,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<FoundOffset, ApiError> {
        let replica = self.routing.readable_replica(
            image,
            self.routing.topic(image, &query.topic)?,
            query.partition,
        )?;
        match (query.spec, linearizable) {
            // Respond from local state, without contacting other replicas.
            (OffsetSpec::Latest, false) => {
                let (offset, leader_epoch) = (replica.last_stable_offset(), replica.leader_epoch());
                return Ok(FoundOffset { offset, timestamp_ms: None, leader_epoch });
            }
            // No read index is needed here: either the query is not linearizable, or `list_offset` obtains
            // one itself.
            (OffsetSpec::Latest | OffsetSpec::End, true) | (_, false) => {}
            (_, true) => {
                replica.read_index(deadline).await?;
            }
        }
        // A search by timestamp does not see the records that arrive while it waits for the disk or a download.
        let searched_end = replica.last_stable_offset();
        let listed = replica.list_offset(query.spec, deadline).await?;
        Ok(FoundOffset {
            offset: listed.offset.unwrap_or(searched_end),
            timestamp_ms: listed.timestamp_ms,
            leader_epoch: listed.leader_epoch,
        })
    }
}

//! Lets an operator list, read and discard the quarantined segments in remote storage (I17).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::partition::RemoteSegmentId;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::topics::TopicLayer;
use crate::{Operation, RequestContext};

/// Sends a segment's ID to its partition's leader. The response is true if the objects were deleted.
const DISCARD_SEGMENT: PeerMethod<String, bool> = PeerMethod::control(43);
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// A quarantined segment.
#[derive(Debug, Clone)]
pub struct QuarantinedSegment {
    /// The partition and the offsets.
    pub id: RemoteSegmentId,
    /// The topic's name, or `None` if the cluster does not know the topic or the caller may not see it.
    pub topic: Option<String>,
}

/// One chunk of a quarantined segment.
#[derive(Debug, Clone)]
pub struct QuarantinedChunk {
    /// Concatenated record batches, whose checksums have not been verified.
    pub batches: Bytes,
    /// True unless this is the last chunk.
    pub has_more: bool,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<TopicLayer>>) {
    handlers.add(DISCARD_SEGMENT, |api, id| async move { Ok(api.discard_local(parse_id(&id)?).await?) });
}

impl TopicLayer {
    /// Confirms that no copy of this cluster needs the objects in remote storage, so that they may be deleted again.
    ///
    /// # Errors
    /// `Conflict` if the cluster does not use remote storage. Also fails if that is unavailable or read-only.
    pub fn confirm_remote_ownership(&self, context: &RequestContext) -> BoxFuture<'_, Result<(), ApiError>> {
        let admitted = self.access.admit(context, Operation::ConfirmRemoteOwnership, &[CLUSTER_RESOURCE]);
        self.access.run_admitted(admitted, async move {
            let deps = self.access.deps();
            if deps.metadata.image().remote_storage.location.is_none() {
                return Err(ApiError::new(
                    ErrorCode::Conflict,
                    "the cluster has no objects in remote storage",
                ));
            }
            deps.partitions.remote_storage().confirm_ownership().await
        })
    }

    /// Lists the quarantined segments of the cluster.
    ///
    /// # Errors
    /// `RemoteStorageUnavailable`.
    pub fn list_quarantined_segments(
        &self,
        context: &RequestContext,
    ) -> BoxFuture<'_, Result<Vec<QuarantinedSegment>, ApiError>> {
        let admitted = self.access.admit(context, Operation::ListQuarantinedSegments, &[CLUSTER_RESOURCE]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let ids = self.access.deps().partitions.remote_storage().quarantined_segments().await?;
            let is_visible =
                |name: &String| self.access.is_allowed(&context, Operation::DescribeTopics, name);
            let describe = |id| QuarantinedSegment { id, topic: self.segment_topic(id).filter(is_visible) };
            Ok(ids.into_iter().map(describe).collect())
        })
    }

    /// Reads the chunk at `position` of a quarantined segment.
    ///
    /// # Errors
    /// `InvalidRequest` unless the segment is quarantined, or `RemoteStorageUnavailable`.
    pub fn read_quarantined_segment(
        &self,
        context: &RequestContext,
        id: String,
        position: usize,
    ) -> BoxFuture<'_, Result<QuarantinedChunk, ApiError>> {
        let admitted = self.access.admit(context, Operation::ReadQuarantinedSegment, &[CLUSTER_RESOURCE]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let (id, remote) = (parse_id(&id)?, self.access.deps().partitions.remote_storage());
            if let Some(topic) = self.segment_topic(id) {
                self.access.authorize(&context, Operation::Fetch, &topic)?;
            }
            let (batches, has_more) = remote.read_quarantined(id, position).await?;
            Ok(QuarantinedChunk { batches, has_more })
        })
    }

    /// Removes a segment from the quarantine, and deletes it unless this cluster uses it. Returns true if it was
    /// deleted.
    ///
    /// # Errors
    /// `InvalidRequest` unless the segment is quarantined, `RemoteStorageUnavailable`, or a retriable error if its
    /// partition has no leader.
    pub fn discard_quarantined_segment(
        &self,
        context: &RequestContext,
        id: String,
    ) -> BoxFuture<'_, Result<bool, ApiError>> {
        let admitted = self.access.admit(context, Operation::DiscardQuarantinedSegment, &[CLUSTER_RESOURCE]);
        let admitted = admitted.map(|audit| audit.with_resources(&self.access, [id.clone()]));
        let deadline = context.deadline;
        self.access.run_admitted(admitted, async move {
            let message = "segments cannot be discarded until the cluster upgrade is finalized";
            self.access
                .require_feature_level(feature_level::REMOTE_COPY_DETECTION, message, deadline)
                .await?;
            let (segment, image) = (parse_id(&id)?, self.access.deps().metadata.image());
            let partition = image.partition(segment.partition.topic, segment.partition.partition);
            match partition.and_then(|partition| partition.leader_broker()) {
                Some(leader) if leader != self.access.broker_id => {
                    self.routing.call_peer_with_timeout(leader, DISCARD_SEGMENT, &id, DISCARD_TIMEOUT).await
                }
                _ => self.discard_local(segment).await,
            }
        })
    }

    async fn discard_local(&self, id: RemoteSegmentId) -> Result<bool, ApiError> {
        let (partitions, deadline) = (&self.access.deps().partitions, Instant::now() + DISCARD_TIMEOUT);
        let replica = partitions.get(id.partition.topic, id.partition.partition);
        Box::pin(partitions.remote_storage().discard_quarantined(id, replica.as_deref(), deadline)).await
    }

    fn segment_topic(&self, id: RemoteSegmentId) -> Option<String> {
        self.access.deps().metadata.image().topic_by_id(id.partition.topic).map(|topic| topic.name.clone())
    }
}

fn parse_id(text: &str) -> Result<RemoteSegmentId, ApiError> {
    RemoteSegmentId::parse(text).ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidRequest, "invalid segment ID")
            .hint("use an ID from the list of quarantined segments")
    })
}

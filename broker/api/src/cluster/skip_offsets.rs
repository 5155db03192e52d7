//! Leaves a gap in a running partition, so that it does not reuse the offsets that a failover or a restore has lost.

use std::ops::Range;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::offset_gaps::MAX_GAP;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::{Api, Operation, RequestContext};

const SKIP_OFFSETS: PeerMethod<ForwardedSkipRequest, SkippedOffsets> = PeerMethod::bulk(81);
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedSkipRequest {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint64, optional, tag = "3")]
    gap: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SkippedOffsets {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
}

pub(super) fn register(handlers: &mut PeerHandlers<Api>) {
    handlers.add(SKIP_OFFSETS, |api, request| async move { Ok(api.skip_offsets_local(&request).await?) });
}

impl Api {
    /// Skips `gap` offsets of a partition, by default as many as a recovery would, and returns them.
    ///
    /// # Errors
    /// `InvalidRequest` if the gap is empty or too large; `Conflict` if the topic is read-only or being restored, or an
    /// upgrade is not finalized; the errors of a write.
    pub fn skip_offsets(
        &self,
        context: &RequestContext,
        partition: TopicPartition,
        gap: Option<u64>,
    ) -> BoxFuture<'_, Result<Range<Offset>, ApiError>> {
        let admitted = self
            .access
            .admit(context, Operation::SkipOffsets, &[CLUSTER_RESOURCE])
            .map(|audit| audit.with_detail(partition.to_string()));
        self.access.run_admitted(admitted, async move {
            let image = self.access.deps().metadata.image();
            if image.feature_level < feature_level::OFFSET_GAPS {
                let message = "offsets cannot be skipped until the upgrade of the cluster is finalized";
                return Err(ApiError::new(ErrorCode::Conflict, message));
            }
            let leader = self.routing.require_leader(&image, &partition.topic, partition.partition)?;
            let request =
                ForwardedSkipRequest { topic: partition.topic, partition: partition.partition.0, gap };
            let skipped = if leader == self.access.broker_id {
                self.skip_offsets_local(&request).await?
            } else {
                self.routing
                    .call_peer_with_timeout(leader, SKIP_OFFSETS, &request, 2 * LEADER_TIMEOUT)
                    .await?
            };
            Ok(Offset(skipped.start)..Offset(skipped.end))
        })
    }

    async fn skip_offsets_local(&self, request: &ForwardedSkipRequest) -> Result<SkippedOffsets, ApiError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        // The failover or the restore may have ended a moment ago, through another broker.
        self.access.require_current_metadata(deadline).await?;
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &request.topic)?;
        if !image.allows_gaps(topic) {
            let message = format!("a mirror or a restore determines the offsets of topic {}", topic.name);
            return Err(
                ApiError::new(ErrorCode::Conflict, message).hint("fail over, or finish the restore first")
            );
        }
        let replica = self.routing.replica(&image, topic, PartitionIndex(request.partition))?;
        let gap = match request.gap {
            Some(gap @ 1..=MAX_GAP) => gap,
            Some(_) => {
                return Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    format!("a gap must have 1 to {MAX_GAP} offsets"),
                ));
            }
            None => replica.default_gap(deadline).await?,
        };
        let Offset(start) = replica.skip_offsets(gap, deadline).await?;
        Ok(SkippedOffsets { start, end: start + gap })
    }
}

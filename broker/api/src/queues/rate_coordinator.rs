//! The broker that hands out the permits of a queue's rate limit to all of its partition leaders. Each leader has at
//! most one reservation, so busy leaders take turns, and idle ones take nothing. No state is stored.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::queue::{QueueDefinition, QueueId};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::delivery_rate::DeliveryRate;
use wire::ids::BrokerId;

use super::QueueLayer;
use super::rate_limiter::PermitReservation;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, malformed_request};

const RESERVE_TIMEOUT: Duration = Duration::from_secs(1);
const RESERVE_PERMITS: PeerMethod<PermitRequest, PermitReservation> = PeerMethod::control(82);

#[derive(Clone, prost::Message)]
struct PermitRequest {
    #[prost(bytes = "vec", tag = "1")]
    queue_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    wanted: u32,
    /// From the sender's settings, because the coordinator may not have applied a change yet.
    #[prost(uint64, tag = "3")]
    interval_ns: u64,
}

pub(super) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    handlers.add(RESERVE_PERMITS, |api, request| async move {
        let queue = QueueId(uuid::Uuid::from_slice(&request.queue_id).map_err(malformed_request)?);
        Ok(api.reserve_local_permits(queue, Duration::from_nanos(request.interval_ns), request.wanted))
    });
}

/// The leader of the queue's first partition that has one.
pub(super) fn find_coordinator(image: &MetadataImage, queue: &QueueDefinition) -> Option<BrokerId> {
    let mut partitions =
        image.covered_topics(&queue.settings.topics).into_iter().flat_map(|topic| &topic.partitions);
    partitions
        .find_map(|partition| partition.leader_broker())
        .filter(|_| image.feature_level >= feature_level::QUEUE_RATES)
}

impl QueueLayer {
    pub(super) async fn reserve_permits(
        &self,
        coordinator: BrokerId,
        queue: QueueId,
        rate: DeliveryRate,
        wanted: u32,
    ) -> Result<PermitReservation, ApiError> {
        if coordinator == self.access.broker_id {
            return Ok(self.reserve_local_permits(queue, rate.interval(), wanted));
        }
        let interval_ns = u64::try_from(rate.interval().as_nanos()).unwrap_or(u64::MAX);
        let request = PermitRequest { queue_id: queue.0.as_bytes().to_vec(), wanted, interval_ns };
        self.routing.call_peer_with_timeout(coordinator, RESERVE_PERMITS, &request, RESERVE_TIMEOUT).await
    }

    fn reserve_local_permits(&self, queue: QueueId, interval: Duration, wanted: u32) -> PermitReservation {
        disk::locked(&self.registry.rate_limiters).entry(queue).or_default().reserve(
            interval,
            wanted,
            Instant::now(),
        )
    }
}

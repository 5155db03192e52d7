//! Makes a leadership transfer cost a client one round trip.
//!
//! A client that is rejected during the transfer would get no leader, or the old epoch, and then outdated metadata. Several
//! Kafka clients wait for up to five seconds before they ask again. The former leader therefore holds such a response
//! until its metadata names the successor.

use std::sync::{Arc, Weak};
use std::time::Duration;

use disk::locked;
use engine::metadata::image::MetadataImage;
use engine::partition::Replica;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use super::RoutingLayer;
use super::replica_lookup::{leader_hint, redirect_to_leader};
use crate::{Api, PartitionProduceOutcome};

/// Responses are held for at most this long after the start of a transfer, however many requests arrive. They delay the
/// later responses on their connections.
const MAX_HOLD_TIME: Duration = Duration::from_secs(1);
/// A stopping broker keeps its connections open until it has redirected no client for this long.
const REDIRECT_IDLE_TIME: Duration = Duration::from_millis(500);

impl RoutingLayer {
    /// If `error` follows from this broker's transfer of the partition, waits for the successor and names it in the error.
    pub(crate) async fn complete_redirect(&self, topic: &str, index: PartitionIndex, error: &mut ApiError) {
        // The metadata of an impaired broker can be late, so it names the successor without waiting.
        if !matches!(error.code, ErrorCode::NotLeader | ErrorCode::NoLeader | ErrorCode::FencedLeaderEpoch)
            || self.access.is_impaired()
        {
            return;
        }
        let deps = self.access.deps();
        let replica =
            deps.metadata.image().topic(topic).and_then(|topic| deps.partitions.get(topic.id, index));
        let Some(replica) = replica else { return };
        *locked(&self.last_redirect) = Some(Instant::now());
        // Also replaces `FencedLeaderEpoch`, after which franz-go ignores the named leader.
        if let Some(redirect) = Box::pin(self.wait_for_successor(&replica)).await {
            *error = redirect;
        }
    }

    /// Returns the redirect to the broker to which a replica has transferred its leadership, if it has.
    async fn wait_for_successor(&self, replica: &Replica) -> Option<ApiError> {
        let (old_epoch, started_at) = replica.last_transfer()?;
        let find = |image: &MetadataImage| {
            let (topic, partition) = image.group(replica.group())?;
            let hint = leader_hint(image, partition)?;
            (hint.epoch > old_epoch && hint.epoch >= replica.leader_epoch()).then(|| {
                (hint.broker != self.access.broker_id).then(|| redirect_to_leader(image, topic, partition))
            })
        };
        // Raft knows the successor before the metadata does.
        let from_raft = || {
            let names_successor =
                |error: &ApiError| error.leader.as_ref().is_some_and(|hint| hint.epoch > old_epoch);
            (!replica.is_leader()).then(|| replica.not_leader_error()).filter(names_successor)
        };
        self.wait_for_image(started_at + MAX_HOLD_TIME, find).await.unwrap_or_else(from_raft)
    }
}

impl Api {
    /// Names the new leader in each outcome that has failed because of a leadership transfer. Waits for at most a second.
    pub fn complete_redirects(
        &self,
        mut outcomes: Vec<PartitionProduceOutcome>,
    ) -> BoxFuture<'_, Vec<PartitionProduceOutcome>> {
        Box::pin(async move {
            for PartitionProduceOutcome { topic, partition, result, .. } in &mut outcomes {
                if let Err(error) = result {
                    self.routing.complete_redirect(topic, *partition, error).await;
                }
            }
            outcomes
        })
    }

    /// Waits until the metadata names the successors of this broker's recent leadership transfers. Waits for at most a second.
    pub fn wait_for_successors(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            for replica in self.access.deps().partitions.all() {
                self.routing.wait_for_successor(&replica).await;
            }
        })
    }

    /// Counts a Kafka connection as open until the result is dropped.
    #[must_use]
    pub fn track_kafka_connection(&self) -> Weak<()> {
        Arc::downgrade(&self.routing.kafka_connections)
    }

    /// Waits while clients are being redirected, until `deadline`. A client that finds its connection closed instead has
    /// to back off and to refresh its metadata. The broker began to stop at `since`.
    pub fn wait_for_redirected_clients(&self, since: Instant, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has_transferred =
                self.access.deps().partitions.all().iter().any(|replica| {
                    replica.last_transfer().is_some_and(|(_, started_at)| started_at >= since)
                });
            // A client may have sent no request during the transfers, or its response may have been held until now.
            if has_transferred && Arc::weak_count(&self.routing.kafka_connections) > 0 {
                *locked(&self.routing.last_redirect) = Some(Instant::now());
            }
            let next_check =
                || Some(deadline.min((*locked(&self.routing.last_redirect))? + REDIRECT_IDLE_TIME));
            while let Some(time) = next_check().filter(|time| Instant::now() < *time) {
                sleep_until(time).await;
            }
        })
    }
}

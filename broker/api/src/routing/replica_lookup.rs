//! Resolves a topic name and partition index to the local replica, or to an error that redirects the client
//! to the leader.

use std::sync::Arc;

use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::partition::Replica;
use engine::raft::GRPC_LISTENER;
use tokio::time::Instant;
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex};

use crate::routing::RoutingLayer;

/// The error for a topic that does not exist.
pub(crate) fn unknown_topic(name: &str) -> ApiError {
    // The name comes from the client and may be arbitrarily long.
    let truncated: String = name.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect();
    ApiError::new(ErrorCode::UnknownTopic, format!("topic {truncated:?} does not exist"))
}

/// Looks up a topic by name.
pub(crate) fn topic<'a>(image: &'a MetadataImage, name: &str) -> Result<&'a Arc<Topic>, ApiError> {
    image.topic(name).ok_or_else(|| unknown_topic(name))
}

/// Looks up a partition of a topic by index.
pub(crate) fn partition(topic: &Topic, index: PartitionIndex) -> Result<&Arc<Partition>, ApiError> {
    topic.partition(index).ok_or_else(|| {
        let (name, count) = (&topic.name, topic.partitions.len());
        ApiError::new(ErrorCode::UnknownPartition, format!("topic {name:?} has no partition {index}"))
            .reason(format!("the partition count is {count}, and partitions are numbered from 0"))
    })
}

/// The partition leader's address and epoch, according to this broker's metadata image.
pub(crate) fn leader_hint(image: &MetadataImage, partition: &Partition) -> Option<LeaderHint> {
    let broker = image.leader_broker(partition)?;
    Some(broker.leader_hint(GRPC_LISTENER, partition.leader_epoch))
}

/// The error that redirects a client to the partition leader, or `NoLeader` if there is none.
pub(crate) fn redirect_to_leader(image: &MetadataImage, topic: &Topic, partition: &Partition) -> ApiError {
    let name = format!("{}/{}", topic.name, partition.index);
    match leader_hint(image, partition) {
        Some(hint) => {
            ApiError::new(ErrorCode::NotLeader, format!("the leader of {name} is broker {}", hint.broker))
                .leader(hint)
        }
        None => ApiError::new(ErrorCode::NoLeader, format!("{name} currently has no leader"))
            .reason("a leader election is in progress, or too few replicas are available")
            .retry_after_ms(50),
    }
}

impl RoutingLayer {
    /// The partition leader according to the local Raft state, falling back to the metadata image.
    pub(crate) fn leader_of(&self, partition: &Partition) -> Option<BrokerId> {
        let raft_leader = self.access.deps().groups.status(partition.group).and_then(|status| status.leader);
        raft_leader.map(|(_, broker)| broker).or_else(|| partition.leader_broker())
    }

    pub(crate) fn require_leader(
        &self,
        image: &MetadataImage,
        topic: &str,
        index: PartitionIndex,
    ) -> Result<BrokerId, ApiError> {
        let topic = self.topic(image, topic)?;
        let partition = partition(topic, index)?;
        self.leader_of(partition).ok_or_else(|| redirect_to_leader(image, topic, partition))
    }

    /// Waits until `check` returns `Some` for the local metadata image. Returns `None` at the deadline.
    pub(crate) async fn wait_for_image<T>(
        &self,
        deadline: Instant,
        check: impl Fn(&MetadataImage) -> Option<T>,
    ) -> Option<T> {
        let mut images = self.access.deps().metadata.watch_topology();
        loop {
            images.mark_unchanged();
            // The main image is published first, so only it is sure to include the caller's own proposal.
            let found = check(&self.access.deps().metadata.image());
            if found.is_some() {
                return found;
            }
            match tokio::time::timeout_at(deadline, images.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return None,
            }
        }
    }

    /// Looks up a topic by name. If it is missing and the metadata is stale, returns `NotReady` instead of
    /// `UnknownTopic`.
    pub(crate) fn topic<'a>(&self, image: &'a MetadataImage, name: &str) -> Result<&'a Arc<Topic>, ApiError> {
        topic(image, name).map_err(|error| self.access.not_ready_if_stale(error))
    }

    /// The local replica of a partition, for reads. A replica that is still catching up redirects to the
    /// leader, because it could appear empty or return deleted records.
    pub(crate) fn readable_replica(
        &self,
        image: &MetadataImage,
        topic: &Topic,
        index: PartitionIndex,
    ) -> Result<Arc<Replica>, ApiError> {
        let replica = self.replica(image, topic, index)?;
        let is_catching_up = partition(topic, index)?.adding.is_some_and(|adding| adding.id == replica.id());
        // The image may still list the replica as being added after it has become a voter, or even the
        // leader.
        if is_catching_up && !replica.is_leader() { Err(replica.not_leader_error()) } else { Ok(replica) }
    }

    /// The local replica of a partition.
    pub(crate) fn replica(
        &self,
        image: &MetadataImage,
        topic: &Topic,
        index: PartitionIndex,
    ) -> Result<Arc<Replica>, ApiError> {
        let partition = partition(topic, index)?;
        if let Some(replica) = self.access.deps().partitions.get(topic.id, index) {
            return Ok(replica);
        }
        if partition.replica_on(self.access.broker_id).is_some() {
            if let Some(reason) = self.access.deps().partitions.failure(partition.group) {
                if image.leader_broker(partition).is_some_and(|leader| leader.id != self.access.broker_id) {
                    return Err(redirect_to_leader(image, topic, partition));
                }
                let message = format!("the replica of {}/{index} on this broker is unavailable", topic.name);
                return Err(ApiError::new(ErrorCode::NotReady, message).reason(reason).retry_after_ms(1000));
            }
            // Replicas are opened shortly after they appear in the metadata image.
            return Err(ApiError::new(
                ErrorCode::NotReady,
                format!("the replica of {}/{index} on this broker is starting", topic.name),
            )
            .retry_after_ms(20));
        }
        Err(redirect_to_leader(image, topic, partition))
    }
}

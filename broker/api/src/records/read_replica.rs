//! Selects the replica from which a consumer reads, given the consumer's rack (Kafka's KIP-392).

use engine::metadata::image::{MetadataImage, Partition};
use engine::partition::{Isolation, Replica};
use engine::raft::PeerLiveness;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::records::RecordsLayer;
use crate::records::fetch_types::PartitionFetchRequest;
use crate::{Operation, RequestContext};

/// The broker that should serve a consumer's fetch from one partition.
#[derive(Debug, Clone)]
pub enum ReadReplicaSelection {
    /// This broker handles the fetch, and reports any error that the request causes.
    Local,
    /// This broker is the leader, and the given broker has an in-sync replica in the consumer's rack.
    Follower(BrokerId),
    /// This broker's replica may be stale. The error sends the consumer back to the leader.
    Leader(ApiError),
}

impl RecordsLayer {
    /// Selects the replica for a consumer in `rack` that connects to brokers through `listener`.
    #[must_use]
    pub fn select_read_replica(
        &self,
        context: &RequestContext,
        item: &PartitionFetchRequest,
        rack: &str,
        listener: &str,
    ) -> ReadReplicaSelection {
        if rack.is_empty() || self.access.authorize(context, Operation::Fetch, &item.topic).is_err() {
            return ReadReplicaSelection::Local;
        }
        let image = self.access.deps().metadata.image();
        let located = image.topic(&item.topic).and_then(|topic| {
            Some((
                topic.partition(item.partition)?,
                self.access.deps().partitions.get(topic.id, item.partition)?,
            ))
        });
        let Some((partition, replica)) = located else { return ReadReplicaSelection::Local };
        if !replica.is_leader() {
            // A consumer keeps its replica for minutes, so a follower that stops receiving records must
            // reject it.
            let has_leader = self
                .routing
                .leader_of(partition)
                .is_some_and(|leader| leader != self.access.broker_id && self.is_peer_alive(leader));
            return if has_leader
                && !self.access.deps().groups.peers().is_demoted_or_worse(self.access.broker_id)
                && partition.isr.contains(&replica.id())
            {
                ReadReplicaSelection::Local
            } else {
                ReadReplicaSelection::Leader(replica.not_leader_error())
            };
        }
        let is_own_rack = image.brokers.get(&self.access.broker_id).is_some_and(|broker| broker.rack == rack);
        if is_own_rack || !is_valid_position(&replica, item) {
            return ReadReplicaSelection::Local;
        }
        self.in_sync_follower(&image, partition, rack, listener)
            .map_or(ReadReplicaSelection::Local, ReadReplicaSelection::Follower)
    }

    fn in_sync_follower(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        rack: &str,
        listener: &str,
    ) -> Option<BrokerId> {
        let in_sync = partition
            .replicas
            .iter()
            .filter(|replica| partition.isr.contains(&replica.id) && partition.removing != Some(replica.id));
        in_sync
            .filter_map(|replica| image.brokers.get(&replica.broker))
            .filter(|broker| {
                broker.rack == rack
                    && broker.is_eligible()
                    && !self.access.deps().groups.peers().is_impaired(broker.id)
            })
            .find(|broker| broker.listeners.address(listener).is_some())
            .map(|broker| broker.id)
    }

    fn is_peer_alive(&self, broker: BrokerId) -> bool {
        self.access.deps().groups.peers().liveness(broker) != PeerLiveness::Dead
    }
}

/// Returns true if the leader would accept the offset and the leader epoch. Consumers reset their position only
/// if the leader itself rejects it, so redirecting an invalid position would loop forever.
fn is_valid_position(leader: &Replica, item: &PartitionFetchRequest) -> bool {
    (leader.log_start()..=leader.readable_end(Isolation::Uncommitted)).contains(&item.offset)
        && item.leader_epoch.is_none_or(|epoch| epoch == leader.leader_epoch())
}

//! Descriptions of brokers and their replicas.

use wire::pb;

use super::response_conversion::{non_empty, response_types};

response_types! {
    /// A description of a broker in the cluster.
    BrokerDescription from broker: BrokerInfo {
        /// The broker ID.
        id: u32 = broker.id,
        /// The gRPC address that clients connect to, as `host:port`.
        address: String = broker.grpc_address,
        /// The HTTP address, as `host:port`.
        http_address: String = broker.http_address,
        /// The broker's rack (failure domain), if one is configured.
        rack: Option<String> = non_empty(broker.rack),
        /// Whether the broker is alive, fenced or draining.
        state: BrokerState = parse_broker_state(broker.state),
        /// The Altair version that the broker runs.
        version: String = broker.version,
        /// The number of replicas that the broker hosts.
        replicas: u32 = broker.replicas,
        /// The number of partitions that the broker leads.
        leaders: u32 = broker.leaders,
    }
}

/// The membership state of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerState {
    /// The broker is in service.
    Alive,
    /// The other brokers cannot reach the broker, and it leads no partitions.
    Fenced,
    /// The broker's replicas are being moved to other brokers.
    Draining,
    /// A state that this client version does not recognize.
    Unknown,
}

fn parse_broker_state(value: i32) -> BrokerState {
    match pb::BrokerState::try_from(value) {
        Ok(pb::BrokerState::Alive) => BrokerState::Alive,
        Ok(pb::BrokerState::Fenced) => BrokerState::Fenced,
        Ok(pb::BrokerState::Draining) => BrokerState::Draining,
        Ok(pb::BrokerState::Unspecified) | Err(_) => BrokerState::Unknown,
    }
}

response_types! {
    /// A partition replica, as reported by the broker that hosts it.
    ReplicaDescription from replica: ReplicaStatus {
        /// The partition number.
        partition: u32 = replica.partition,
        /// The ID of the broker that hosts the replica.
        broker: u32 = replica.broker_id,
        /// The replica's role in the partition.
        role: ReplicaRole = parse_replica_role(&replica.role),
        /// Offset of the oldest record.
        log_start_offset: u64 = replica.log_start_offset,
        /// The high watermark: the offset after the last record that is visible to consumers.
        high_watermark: u64 = replica.high_watermark,
        /// The replica's size on disk, in bytes.
        size_bytes: u64 = replica.size_bytes,
        /// The first offset that is read from the broker's disk. Earlier records are read from remote storage.
        local_start_offset: u64 = replica.local_start_offset.unwrap_or(replica.log_start_offset),
        /// The offset after the last record in remote storage, or `None` if there are no remote segments.
        remote_end_offset: Option<u64> = replica.remote_end_offset,
        /// The size of the partition's remote segments, in bytes.
        remote_bytes: u64 = replica.remote_bytes,
        /// Why the replica's state is unavailable, for example because its broker did not respond. If set,
        /// all offsets and sizes are 0.
        error: Option<String> = non_empty(replica.error),
    }
}

/// The Raft role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaRole {
    /// The replica accepts writes and serves reads.
    Leader,
    /// The replica replicates from the leader and votes in elections.
    Follower,
    /// The replica is campaigning to become leader.
    Candidate,
    /// The replica replicates from the leader but does not vote yet.
    Learner,
    /// The replica is not running.
    Stopped,
    /// The role could not be determined, or this client version does not recognize it.
    Unknown,
}

fn parse_replica_role(name: &str) -> ReplicaRole {
    match name {
        "leader" => ReplicaRole::Leader,
        "follower" => ReplicaRole::Follower,
        "candidate" => ReplicaRole::Candidate,
        "learner" => ReplicaRole::Learner,
        "stopped" => ReplicaRole::Stopped,
        _ => ReplicaRole::Unknown,
    }
}

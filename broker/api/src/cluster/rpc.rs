//! Inter-broker RPCs for status, health, traffic, load and diagnostics, and their protobuf conversions.

use std::time::Duration;

use bytes::Bytes;
use engine::metadata::controller::broker_load::{ClusterLoad, PartitionLoad};
use engine::partition::PartitionHealth;
use engine::raft::PeerRpcError;
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, ReplicaId, TopicPartition};
use wire::{internal, pb};

use crate::cluster::broker_status::{BrokerSelfReport, BrokerStatusOutcome};
use crate::cluster::explain::FactsPartitionSelection;
use crate::cluster::replica_admin::leader_transfer_timeout;
use crate::cluster::timeseries::{TimeSeries, TimeSeriesScope};
use crate::routing::peer_rpc::{PEER_RPC_TIMEOUT, encode, malformed_response, map_read_error};
use crate::{
    Api, BrokerDebugInfo, BrokerSetting, DescribePartitionsRequest, PartitionLeader, RaftTermAndIndexes,
    RecentThroughput, ReplicaDescription, ReplicaRole, TopicTraffic, TrafficSample, TransferLeaderRequest,
};

const DESCRIBE_PARTITIONS: u8 = 1;
const TRANSFER_LEADER: u8 = 2;
const STATUS: u8 = 4;
const TRAFFIC: u8 = 8;
const HEALTH: u8 = 9;
const LOAD: u8 = 16;
const INSPECT: u8 = 17;
const COMPACT: u8 = 18;
const FACTS: u8 = 19;
pub(super) const PING: u8 = 20;
const TIME_SERIES: u8 = 21;

/// Handles an RPC from another broker. Returns `None` if the RPC kind is unknown.
pub(crate) async fn handle_request(api: &Api, kind: u8, body: Bytes) -> Option<Result<Bytes, String>> {
    Some(match kind {
        DESCRIBE_PARTITIONS => {
            pb::DescribePartitionsRequest::decode(body).map_err(|error| error.to_string()).map(|request| {
                let replicas = api
                    .describe_local(&describe_request_from_proto(request))
                    .into_iter()
                    .map(replica_to_proto)
                    .collect();
                encode(Ok(pb::DescribePartitionsResponse { replicas }))
            })
        }
        TRANSFER_LEADER => handle_transfer_leader(api, body).await,
        STATUS => match internal::WordRequest::decode(body) {
            Ok(request) => Ok(encode(Ok(status_to_proto(api.local_broker_status(request.version).await)))),
            Err(error) => Err(error.to_string()),
        },
        TRAFFIC => Ok(encode(Ok(traffic_to_proto(api.local_traffic())))),
        HEALTH => {
            let document = api.health().await.to_json().to_string();
            Ok(encode(Ok(internal::HealthResponse { document })))
        }
        LOAD => Ok(encode(Ok(load_to_proto(api.local_load(), api.access.broker_id)))),
        COMPACT => match pb::CompactTopicRequest::decode(body) {
            Ok(request) => {
                let partitions: Vec<_> = request.partitions.into_iter().map(PartitionIndex).collect();
                let started = api.compact_local(&request.name, &partitions).await;
                Ok(encode(started.map(|partitions| pb::CompactTopicResponse { partitions })))
            }
            Err(error) => Err(error.to_string()),
        },
        INSPECT => Ok(encode(Ok(inspection_to_proto(api.inspect_local().await)))),
        FACTS => match internal::FactsRequest::decode(body) {
            Ok(request) => {
                let facts = api.local_facts(&facts_query_from_proto(request)).await.to_json();
                Ok(encode(Ok(internal::FactsResponse { facts })))
            }
            Err(error) => Err(error.to_string()),
        },
        PING => Ok(encode(Ok(internal::PingResponse {}))),
        TIME_SERIES => match internal::HourRequest::decode(body) {
            Ok(request) => {
                let scope = TimeSeriesScope::from_kind_and_name(&request.of, request.name);
                let series = scope.map(|scope| api.local_time_series(&scope)).unwrap_or_default();
                Ok(encode(Ok(internal::HourResponse {
                    series: series.into_iter().map(series_to_proto).collect(),
                })))
            }
            Err(error) => Err(error.to_string()),
        },
        _ => return None,
    })
}

async fn handle_transfer_leader(api: &Api, body: Bytes) -> Result<Bytes, String> {
    let request = pb::TransferLeaderRequest::decode(body).map_err(|error| error.to_string())?;
    let (request, timeout) = transfer_request_from_proto(request);
    let result = api.transfer_leader_local(&request, Instant::now() + timeout).await;
    Ok(encode(result.map(leader_to_proto)))
}

impl Api {
    /// Requests the state of another broker's replicas.
    pub(crate) async fn request_replicas(
        &self,
        broker: BrokerId,
        request: &DescribePartitionsRequest,
        deadline: Instant,
    ) -> Result<Vec<ReplicaDescription>, ApiError> {
        let rpc_request = describe_request_to_proto(request);
        let response: pb::DescribePartitionsResponse =
            self.routing.call_peer(broker, DESCRIBE_PARTITIONS, &rpc_request, deadline).await?;
        Ok(response.replicas.into_iter().map(replica_from_proto).collect())
    }

    /// Asks the leader of a partition to transfer its leadership.
    pub(crate) async fn request_leader_transfer(
        &self,
        broker: BrokerId,
        request: &TransferLeaderRequest,
        deadline: Instant,
    ) -> Result<PartitionLeader, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let rpc_request = transfer_request_to_proto(request, timeout);
        self.routing
            .call_peer_with_timeout(broker, TRANSFER_LEADER, &rpc_request, timeout)
            .await
            .map(leader_from_proto)
    }

    /// Asks a broker to start compaction rounds for partitions that it leads.
    pub(crate) async fn request_compaction(
        &self,
        broker: BrokerId,
        name: &str,
        partitions: Vec<PartitionIndex>,
        deadline: Instant,
    ) -> Result<u32, ApiError> {
        let partitions = partitions.into_iter().map(|index| index.0).collect();
        let rpc_request = pb::CompactTopicRequest { name: name.to_owned(), partitions };
        let response: pb::CompactTopicResponse =
            self.routing.call_peer(broker, COMPACT, &rpc_request, deadline).await?;
        Ok(response.partitions)
    }

    /// Requests another broker's status report. `version` is the metadata version that the report must be
    /// based on.
    pub(crate) async fn request_broker_status(
        &self,
        broker: BrokerId,
        version: u64,
        deadline: Instant,
    ) -> BrokerStatusOutcome {
        let rpc_request = internal::WordRequest { version };
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        match self
            .routing
            .try_call_peer::<internal::WordResponse>(broker, STATUS, &rpc_request, timeout)
            .await
        {
            Ok(Ok(status)) => BrokerStatusOutcome::Reported(status_from_proto(status)),
            // Earlier releases reject this RPC, which still shows that the broker is running.
            Ok(Err(_)) | Err(PeerRpcError::Rejected(_)) => BrokerStatusOutcome::Unsupported,
            Err(PeerRpcError::Unreachable(_) | PeerRpcError::Timeout(_)) => BrokerStatusOutcome::Unreachable,
        }
    }

    /// Requests another broker's `/health` response.
    pub(crate) async fn request_health(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<serde_json::Value, ApiError> {
        let response: internal::HealthResponse =
            self.routing.call_peer(broker, HEALTH, &internal::HealthRequest {}, deadline).await?;
        serde_json::from_str(&response.document).map_err(|_| malformed_response())
    }

    /// Requests diagnostic facts about another broker and the partitions that it leads.
    pub(crate) async fn request_facts(
        &self,
        broker: BrokerId,
        selection: &FactsPartitionSelection,
        deadline: Instant,
    ) -> Result<diagnostics::Facts, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let response: internal::FactsResponse =
            self.routing.call_peer_bulk(broker, FACTS, &facts_query_to_proto(selection), timeout).await?;
        diagnostics::Facts::from_json(&response.facts).map_err(|_| malformed_response())
    }

    /// Returns true if another broker responds. An older broker rejects this RPC, which takes the same round
    /// trip and counts as a response.
    pub(crate) async fn ping(&self, broker: BrokerId, timeout: Duration) -> bool {
        let response = self
            .routing
            .try_call_peer::<internal::PingResponse>(broker, PING, &internal::PingRequest {}, timeout)
            .await;
        !matches!(response, Err(PeerRpcError::Unreachable(_) | PeerRpcError::Timeout(_)))
    }

    /// Requests another broker's time series of the last hour.
    pub(crate) async fn request_time_series(
        &self,
        broker: BrokerId,
        scope: &TimeSeriesScope,
        deadline: Instant,
    ) -> Result<Vec<TimeSeries>, ApiError> {
        let (kind, name) = scope.kind_and_name();
        let rpc_request = internal::HourRequest { of: kind.to_owned(), name: name.to_owned() };
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        let response: internal::HourResponse =
            self.routing.call_peer_bulk(broker, TIME_SERIES, &rpc_request, timeout).await?;
        Ok(response.series.into_iter().map(series_from_proto).collect())
    }

    /// Requests another broker's health, metrics, settings and log for the debug bundle.
    pub(crate) async fn request_inspection(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<BrokerDebugInfo, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        // The response grows with the number of topics, so keep it off the connection that carries votes and
        // heartbeats.
        let response =
            self.routing.call_peer_bulk(broker, INSPECT, &internal::InspectionRequest {}, timeout).await;
        response.map(inspection_from_proto)
    }

    /// Requests another broker's recent throughput.
    pub(crate) async fn request_traffic(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<RecentThroughput, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        let result =
            self.routing.call_peer_bulk(broker, TRAFFIC, &internal::TrafficRequest {}, timeout).await;
        result.map(traffic_from_proto).map_err(map_read_error)
    }

    /// Requests another broker's disk and partition load. Returns `None` if the request fails.
    pub(crate) async fn request_load(&self, broker: BrokerId, deadline: Instant) -> Option<ClusterLoad> {
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        let result = self.routing.call_peer_bulk(broker, LOAD, &internal::LoadRequest {}, timeout).await;
        result.ok().map(|response| load_from_proto(response, broker))
    }
}

pub(crate) fn status_to_proto(status: BrokerSelfReport) -> internal::WordResponse {
    let partition = |(group, health): (RaftGroupId, PartitionHealth)| internal::PartitionWord {
        group: group.0,
        standing: health.code(),
    };
    internal::WordResponse {
        not_ready: status.not_ready_reason.unwrap_or_default(),
        refuses: status.write_rejection.unwrap_or_default(),
        troubles: status.problems,
        partitions: status.partitions.into_iter().map(partition).collect(),
    }
}

pub(crate) fn status_from_proto(status: internal::WordResponse) -> BrokerSelfReport {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let partition = |entry: internal::PartitionWord| {
        (RaftGroupId(entry.group), PartitionHealth::from_code(entry.standing))
    };
    BrokerSelfReport {
        not_ready_reason: non_empty(status.not_ready),
        write_rejection: non_empty(status.refuses),
        problems: status.troubles,
        partitions: status.partitions.into_iter().map(partition).collect(),
    }
}

fn facts_query_to_proto(selection: &FactsPartitionSelection) -> internal::FactsRequest {
    let query = |(topic_partition, keys_from): &(TopicPartition, Option<u64>)| internal::FactsQuery {
        topic: topic_partition.topic.clone(),
        partition: topic_partition.partition.0,
        keys_from: *keys_from,
    };
    internal::FactsRequest {
        partitions: selection.partitions.iter().map(query).collect(),
        busiest: selection.include_busiest,
    }
}

fn facts_query_from_proto(request: internal::FactsRequest) -> FactsPartitionSelection {
    let query = |query: internal::FactsQuery| {
        let topic_partition =
            TopicPartition { topic: query.topic, partition: PartitionIndex(query.partition) };
        (topic_partition, query.keys_from)
    };
    FactsPartitionSelection {
        partitions: request.partitions.into_iter().map(query).collect(),
        include_busiest: request.busiest,
    }
}

/// Encodes a step for which no sample was taken.
const NO_SAMPLE: u64 = u64::MAX;

fn series_to_proto(TimeSeries { name, last_step: last, counts }: TimeSeries) -> internal::HourSeries {
    let counts = counts.into_iter().map(|count| count.unwrap_or(NO_SAMPLE)).collect();
    internal::HourSeries { name, last_step: last, counts }
}

fn series_from_proto(internal::HourSeries { name, last_step, counts }: internal::HourSeries) -> TimeSeries {
    let counts = counts.into_iter().map(|count| (count != NO_SAMPLE).then_some(count)).collect();
    TimeSeries { name, last_step, counts }
}

pub(crate) fn load_to_proto(loads: ClusterLoad, me: BrokerId) -> internal::LoadResponse {
    let mut response = internal::LoadResponse {
        disk_bytes: loads.disk_sizes.get(&me).copied().unwrap_or(0),
        room_bytes: loads.free_bytes.get(&me).copied(),
        ..internal::LoadResponse::default()
    };
    for (group, load) in loads.partitions {
        response.groups.push(group.0);
        response.bytes.push(load.bytes);
        response.rates.push(load.rate);
    }
    response
}

pub(crate) fn load_from_proto(response: internal::LoadResponse, broker: BrokerId) -> ClusterLoad {
    let loads =
        response.bytes.into_iter().zip(response.rates).map(|(bytes, rate)| PartitionLoad { bytes, rate });
    let disk = Some(response.disk_bytes).filter(|bytes| *bytes > 0);
    ClusterLoad {
        disk_sizes: disk.into_iter().map(|bytes| (broker, bytes)).collect(),
        free_bytes: response.room_bytes.into_iter().map(|bytes| (broker, bytes)).collect(),
        partitions: response.groups.into_iter().map(RaftGroupId).zip(loads).collect(),
    }
}
pub(crate) fn inspection_to_proto(inspection: BrokerDebugInfo) -> internal::InspectionResponse {
    let setting = |BrokerSetting { key, value, origin }| internal::KnownSetting { key, value, origin };
    internal::InspectionResponse {
        health: inspection.health,
        metrics: inspection.metrics,
        settings: inspection.settings.into_iter().map(setting).collect(),
        log: inspection.log,
    }
}

pub(crate) fn inspection_from_proto(response: internal::InspectionResponse) -> BrokerDebugInfo {
    let setting = |internal::KnownSetting { key, value, origin }| BrokerSetting { key, value, origin };
    BrokerDebugInfo {
        health: response.health,
        metrics: response.metrics,
        settings: response.settings.into_iter().map(setting).collect(),
        log: response.log,
    }
}

pub(crate) fn describe_request_to_proto(
    request: &DescribePartitionsRequest,
) -> pb::DescribePartitionsRequest {
    pb::DescribePartitionsRequest {
        topic: request.topic.clone().unwrap_or_default(),
        partitions: request.partitions.iter().map(|index| index.0).collect(),
        local_only: true,
    }
}

pub(crate) fn describe_request_from_proto(
    message: pb::DescribePartitionsRequest,
) -> DescribePartitionsRequest {
    DescribePartitionsRequest {
        topic: Some(message.topic).filter(|topic| !topic.is_empty()),
        partitions: message.partitions.into_iter().map(PartitionIndex).collect(),
        local_only: true,
    }
}

/// Converts a replica description to its protobuf form.
#[must_use]
pub fn replica_to_proto(replica: ReplicaDescription) -> pb::ReplicaStatus {
    pb::ReplicaStatus {
        topic: replica.topic_partition.topic,
        partition: replica.topic_partition.partition.0,
        broker_id: replica.broker.0,
        replica_id: replica.id.0,
        role: replica.role.name().to_owned(),
        term: replica.raft.term,
        last_log_index: replica.raft.last_log_index,
        committed_index: replica.raft.committed,
        applied_index: replica.raft.applied,
        purged_index: replica.raft.purged,
        log_start_offset: replica.log_start.0,
        high_watermark: replica.high_watermark.0,
        size_bytes: replica.size_bytes,
        segments: replica.segments,
        compacted_offset: replica.compacted_to.0,
        dirty_bytes: replica.dirty_bytes,
        error: replica.error,
        last_log_term: replica.raft.last_term,
        known_committed_index: replica.raft.leader_commit_index,
        voters: replica.voters.into_iter().map(|voter| voter.0).collect(),
        lost: replica.lost,
    }
}

pub(crate) fn replica_from_proto(replica: pb::ReplicaStatus) -> ReplicaDescription {
    ReplicaDescription {
        topic_partition: TopicPartition {
            topic: replica.topic,
            partition: PartitionIndex(replica.partition),
        },
        broker: BrokerId(replica.broker_id),
        id: ReplicaId(replica.replica_id),
        // A role that only a newer broker knows is reported as `Stopped`.
        role: ReplicaRole::from_name(&replica.role).unwrap_or(ReplicaRole::Stopped),
        raft: RaftTermAndIndexes {
            term: replica.term,
            last_log_index: replica.last_log_index,
            committed: replica.committed_index,
            applied: replica.applied_index,
            purged: replica.purged_index,
            last_term: replica.last_log_term,
            leader_commit_index: replica.known_committed_index,
        },
        voters: replica.voters.into_iter().map(ReplicaId).collect(),
        log_start: Offset(replica.log_start_offset),
        high_watermark: Offset(replica.high_watermark),
        size_bytes: replica.size_bytes,
        segments: replica.segments,
        compacted_to: Offset(replica.compacted_offset),
        dirty_bytes: replica.dirty_bytes,
        error: replica.error,
        lost: replica.lost,
        broker_responded: true,
    }
}

pub(crate) fn transfer_request_to_proto(
    request: &TransferLeaderRequest,
    timeout: Duration,
) -> pb::TransferLeaderRequest {
    pb::TransferLeaderRequest {
        topic: request.topic_partition.topic.clone(),
        partition: request.topic_partition.partition.0,
        to_broker: request.to.map(|broker| broker.0),
        // Send at least 1, because 0 selects the default timeout.
        timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1),
    }
}

pub(crate) fn transfer_request_from_proto(
    message: pb::TransferLeaderRequest,
) -> (TransferLeaderRequest, Duration) {
    let requested = (message.timeout_ms > 0).then(|| Duration::from_millis(u64::from(message.timeout_ms)));
    let topic_partition =
        TopicPartition { topic: message.topic, partition: PartitionIndex(message.partition) };
    (
        TransferLeaderRequest { topic_partition, to: message.to_broker.map(BrokerId) },
        leader_transfer_timeout(requested),
    )
}

pub(crate) fn leader_to_proto(leader: PartitionLeader) -> pb::TransferLeaderResponse {
    pb::TransferLeaderResponse { leader: leader.broker.0, leader_epoch: leader.epoch.0 }
}

pub(crate) fn leader_from_proto(response: pb::TransferLeaderResponse) -> PartitionLeader {
    PartitionLeader { broker: BrokerId(response.leader), epoch: LeaderEpoch(response.leader_epoch) }
}

pub(crate) fn traffic_to_proto(traffic: RecentThroughput) -> internal::TrafficResponse {
    let sample = |sample: TrafficSample| internal::TrafficSample {
        time_ms: sample.time_ms,
        records_in: sample.records_in,
        bytes_in: sample.bytes_in,
        records_out: sample.records_out,
        bytes_out: sample.bytes_out,
        connections: sample.connections,
    };
    let topic = |topic: TopicTraffic| internal::TopicTraffic {
        topic: topic.name,
        records_in: topic.records_in,
        bytes_in: topic.bytes_in,
        size_bytes: topic.size_bytes,
    };
    internal::TrafficResponse {
        history: traffic.history.into_iter().map(sample).collect(),
        topics: traffic.topics.into_iter().map(topic).collect(),
    }
}

pub(crate) fn traffic_from_proto(response: internal::TrafficResponse) -> RecentThroughput {
    let sample = |sample: internal::TrafficSample| TrafficSample {
        time_ms: sample.time_ms,
        records_in: sample.records_in,
        bytes_in: sample.bytes_in,
        records_out: sample.records_out,
        bytes_out: sample.bytes_out,
        connections: sample.connections,
    };
    let topic = |topic: internal::TopicTraffic| TopicTraffic {
        name: topic.topic,
        records_in: topic.records_in,
        bytes_in: topic.bytes_in,
        size_bytes: topic.size_bytes,
    };
    RecentThroughput {
        history: response.history.into_iter().map(sample).collect(),
        topics: response.topics.into_iter().map(topic).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_conversions_round_trip() {
        let topic_partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(3) };
        let replica = ReplicaDescription {
            topic_partition: topic_partition.clone(),
            broker: BrokerId(2),
            id: ReplicaId(9),
            role: ReplicaRole::Learner,
            raft: RaftTermAndIndexes {
                term: 1,
                last_log_index: 5,
                committed: 4,
                applied: 3,
                purged: 2,
                last_term: 1,
                leader_commit_index: 6,
            },
            voters: vec![ReplicaId(9), ReplicaId(8)],
            log_start: Offset(6),
            high_watermark: Offset(7),
            size_bytes: 8,
            segments: 9,
            compacted_to: Offset(5),
            dirty_bytes: 4,
            error: "slow".into(),
            lost: true,
            broker_responded: true,
        };
        assert_eq!(replica_from_proto(replica_to_proto(replica.clone())), replica);

        let request = TransferLeaderRequest { topic_partition, to: Some(BrokerId(4)) };
        let (decoded, timeout) =
            transfer_request_from_proto(transfer_request_to_proto(&request, Duration::from_millis(700)));
        assert_eq!(
            (decoded.topic_partition, decoded.to, timeout),
            (request.topic_partition.clone(), request.to, Duration::from_millis(700))
        );
        let selection = FactsPartitionSelection {
            partitions: vec![
                (request.topic_partition.clone(), Some(5)),
                (request.topic_partition.clone(), None),
            ],
            include_busiest: true,
        };
        assert_eq!(facts_query_from_proto(facts_query_to_proto(&selection)), selection);
        let series = TimeSeries { name: "lag".into(), last_step: 3, counts: vec![Some(0), None] };
        assert_eq!(series_from_proto(series_to_proto(series.clone())), series);
        let expired = transfer_request_to_proto(&request, Duration::ZERO);
        assert_eq!(
            transfer_request_from_proto(expired).1,
            Duration::from_millis(1),
            "a zero timeout must not become the default timeout"
        );
    }
}

//! Inter-broker RPCs for status, health, traffic, load and diagnostics, and their protobuf conversions.

use std::time::Duration;

use diagnostics::{Code, ConditionScope, HealthCondition};
use engine::metadata::controller::broker_load::{ClusterLoad, PartitionLoad};
use engine::partition::PartitionHealth;
use engine::raft::PeerRpcError;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, ReplicaId, TopicPartition};
use wire::{internal, pb};

use crate::cluster::broker_status::{BrokerSelfReport, BrokerStatusOutcome};
use crate::cluster::monitoring::explain::FactsPartitionSelection;
use crate::cluster::monitoring::timeseries::{TimeSeries, TimeSeriesScope};
use crate::cluster::replica_admin::leader_transfer_timeout;
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, malformed_response, map_read_error,
};
use crate::{
    Api, BrokerDebugInfo, BrokerSetting, DescribePartitionsRequest, PartitionLeader, RaftTermAndIndexes,
    RecentThroughput, ReplicaDescription, ReplicaRole, TopicTraffic, TrafficSample, TransferLeaderRequest,
};

const DESCRIBE_PARTITIONS: PeerMethod<pb::DescribePartitionsRequest, pb::DescribePartitionsResponse> =
    PeerMethod::control(1);
const TRANSFER_LEADER: PeerMethod<pb::TransferLeaderRequest, pb::TransferLeaderResponse> =
    PeerMethod::control(2);
const STATUS: PeerMethod<internal::WordRequest, StatusResponse> = PeerMethod::control(4);
const STATUS_BESIDE_APPENDS: PeerMethod<internal::WordRequest, StatusResponse> = PeerMethod::bulk(4);
const TRAFFIC: PeerMethod<internal::TrafficRequest, internal::TrafficResponse> = PeerMethod::bulk(8);
const HEALTH: PeerMethod<internal::HealthRequest, internal::HealthResponse> = PeerMethod::control(9);
const LOAD: PeerMethod<internal::LoadRequest, internal::LoadResponse> = PeerMethod::bulk(16);
const INSPECT: PeerMethod<internal::InspectionRequest, internal::InspectionResponse> = PeerMethod::bulk(17);
const COMPACT: PeerMethod<pb::CompactTopicRequest, pb::CompactTopicResponse> = PeerMethod::control(18);
const FACTS: PeerMethod<internal::FactsRequest, internal::FactsResponse> = PeerMethod::bulk(19);
pub(super) const PING: PeerMethod<internal::PingRequest, internal::PingResponse> = PeerMethod::control(20);
const TIME_SERIES: PeerMethod<internal::HourRequest, internal::HourResponse> = PeerMethod::bulk(21);

pub(super) fn register(handlers: &mut PeerHandlers<Api>) {
    super::peer_certificates::register(handlers);
    handlers.add(DESCRIBE_PARTITIONS, |api, request| async move {
        let replicas = api.describe_local(&describe_request_from_proto(request));
        Ok(pb::DescribePartitionsResponse { replicas: replicas.into_iter().map(replica_to_proto).collect() })
    });
    handlers.add(TRANSFER_LEADER, |api, request| async move {
        let (request, timeout) = transfer_request_from_proto(request);
        Ok(leader_to_proto(api.transfer_leader_local(&request, Instant::now() + timeout).await?))
    });
    handlers.add(STATUS, |api, request| async move {
        Ok(status_to_proto(api.local_broker_status(request.version).await))
    });
    handlers.add(TRAFFIC, |api, _| async move { Ok(traffic_to_proto(api.local_traffic())) });
    handlers.add(HEALTH, |api, _| async move {
        Ok(internal::HealthResponse { document: api.health().await.to_json().to_string() })
    });
    handlers.add(LOAD, |api, _| async move { Ok(load_to_proto(api.local_load(), api.access.broker_id)) });
    handlers.add(INSPECT, |api, request| async move {
        Ok(inspection_to_proto(api.inspect_local(request.settings_only).await))
    });
    handlers.add(COMPACT, |api, request| async move {
        let partitions: Vec<_> = request.partitions.into_iter().map(PartitionIndex).collect();
        Ok(pb::CompactTopicResponse { partitions: api.compact_local(&request.name, &partitions).await? })
    });
    handlers.add(FACTS, |api, request| async move {
        Ok(internal::FactsResponse {
            facts: api.local_facts(&facts_query_from_proto(request)).await.to_json(),
        })
    });
    handlers.add(PING, |_, _| async { Ok(internal::PingResponse {}) });
    handlers.add(TIME_SERIES, |api, request| async move {
        let scope = TimeSeriesScope::from_kind_and_name(&request.of, request.name);
        let series = scope.map(|scope| api.local_time_series(&scope)).unwrap_or_default();
        Ok(internal::HourResponse { series: series.into_iter().map(series_to_proto).collect() })
    });
}

impl Api {
    /// Requests the state of another broker's replicas.
    pub(crate) async fn request_replicas(
        &self,
        broker: BrokerId,
        request: &DescribePartitionsRequest,
        deadline: Instant,
    ) -> Result<Vec<ReplicaDescription>, ApiError> {
        let message = describe_request_to_proto(request);
        let response = self.routing.call_peer(broker, DESCRIBE_PARTITIONS, &message, deadline).await?;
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
        let message = transfer_request_to_proto(request, timeout);
        self.routing
            .call_peer_with_timeout(broker, TRANSFER_LEADER, &message, timeout)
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
        let message = pb::CompactTopicRequest { name: name.to_owned(), partitions };
        let response = self.routing.call_peer(broker, COMPACT, &message, deadline).await?;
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
        let message = internal::WordRequest { version };
        let timeout = deadline.saturating_duration_since(Instant::now()).min(PEER_RPC_TIMEOUT);
        // On a slow link, the first request can wait for seconds behind an append, and the broker would seem to be down.
        let second_request = async {
            tokio::time::sleep(timeout / 3).await;
            self.routing.try_call_peer(broker, STATUS_BESIDE_APPENDS, &message, timeout).await
        };
        let response = tokio::select! {
            biased;
            response = self.routing.try_call_peer(broker, STATUS, &message, timeout) => response,
            response @ Ok(_) = second_request => response,
        };
        match response {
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
        let response = self.routing.call_peer(broker, HEALTH, &internal::HealthRequest {}, deadline).await?;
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
        let response = self
            .routing
            .call_peer_with_timeout(broker, FACTS, &facts_query_to_proto(selection), timeout)
            .await?;
        diagnostics::Facts::from_json(&response.facts).map_err(|_| malformed_response())
    }

    /// Returns true if another broker responds. An older broker rejects this RPC, which takes the same round
    /// trip and counts as a response.
    pub(crate) async fn ping(&self, broker: BrokerId, timeout: Duration) -> bool {
        let response = self.routing.try_call_peer(broker, PING, &internal::PingRequest {}, timeout).await;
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
        let message = internal::HourRequest { of: kind.to_owned(), name: name.to_owned() };
        let response = self.routing.call_peer(broker, TIME_SERIES, &message, deadline).await?;
        Ok(response.series.into_iter().map(series_from_proto).collect())
    }

    /// Requests another broker's health, metrics, settings and log for the debug bundle.
    pub(crate) async fn request_inspection(
        &self,
        broker: BrokerId,
        settings_only: bool,
        deadline: Instant,
    ) -> Result<BrokerDebugInfo, ApiError> {
        let response = self
            .routing
            .call_peer(broker, INSPECT, &internal::InspectionRequest { settings_only }, deadline)
            .await;
        response.map(inspection_from_proto)
    }

    /// Requests another broker's recent throughput.
    pub(crate) async fn request_traffic(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<RecentThroughput, ApiError> {
        let result = self.routing.call_peer(broker, TRAFFIC, &internal::TrafficRequest {}, deadline).await;
        result.map(traffic_from_proto).map_err(map_read_error)
    }

    /// Requests another broker's disk and partition load. Returns `None` if the request fails.
    pub(crate) async fn request_load(&self, broker: BrokerId, deadline: Instant) -> Option<ClusterLoad> {
        let result = self.routing.call_peer(broker, LOAD, &internal::LoadRequest {}, deadline).await;
        result.ok().map(|response| load_from_proto(response, broker))
    }
}

/// Extends [`internal::WordResponse`], which older brokers send and expect. That type is public, so it cannot grow.
#[derive(prost::Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    not_ready: String,
    #[prost(string, tag = "2")]
    refuses: String,
    #[prost(string, repeated, tag = "3")]
    troubles: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    partitions: Vec<internal::PartitionWord>,
    /// A JSON array, which supersedes `troubles`.
    #[prost(string, tag = "5")]
    conditions: String,
    #[prost(uint64, repeated, tag = "6")]
    stopped: Vec<u64>,
    #[prost(uint64, repeated, tag = "7")]
    leaderless: Vec<u64>,
}

fn status_to_proto(status: BrokerSelfReport) -> StatusResponse {
    let partition = |(group, health): (RaftGroupId, PartitionHealth)| internal::PartitionWord {
        group: group.0,
        standing: health.code(),
    };
    let blocks_restart = |condition: &&HealthCondition| {
        matches!(condition.scope, ConditionScope::Broker | ConditionScope::Cluster)
    };
    StatusResponse {
        not_ready: status.not_ready_reason.unwrap_or_default(),
        refuses: status.write_rejection.unwrap_or_default(),
        troubles: status
            .conditions
            .iter()
            .filter(blocks_restart)
            .map(|condition| condition.message.clone())
            .collect(),
        conditions: serde_json::to_string(&status.conditions).unwrap_or_default(),
        stopped: status.stopped.iter().map(|group| group.0).collect(),
        leaderless: status.leaderless.iter().map(|group| group.0).collect(),
        partitions: status.partitions.into_iter().map(partition).collect(),
    }
}

fn status_from_proto(status: StatusResponse) -> BrokerSelfReport {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let partition = |entry: internal::PartitionWord| {
        (RaftGroupId(entry.group), PartitionHealth::from_code(entry.standing))
    };
    let conditions: Option<Vec<HealthCondition>> = serde_json::from_str(&status.conditions).ok();
    // Older brokers report only these two kinds.
    let from_text = |text: String| {
        let code = if text.contains("limits.replicas") { Code::ReplicaLimit } else { Code::ReplicaFailed };
        HealthCondition::degraded(code, text)
    };
    BrokerSelfReport {
        not_ready_reason: non_empty(status.not_ready),
        write_rejection: non_empty(status.refuses),
        is_partial: conditions.is_none(),
        conditions: conditions.unwrap_or_else(|| status.troubles.into_iter().map(from_text).collect()),
        stopped: status.stopped.into_iter().map(RaftGroupId).collect(),
        leaderless: status.leaderless.into_iter().map(RaftGroupId).collect(),
        partitions: status.partitions.into_iter().map(partition).collect_map(),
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

fn load_to_proto(loads: ClusterLoad, me: BrokerId) -> internal::LoadResponse {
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

fn load_from_proto(response: internal::LoadResponse, broker: BrokerId) -> ClusterLoad {
    let loads =
        response.bytes.into_iter().zip(response.rates).map(|(bytes, rate)| PartitionLoad { bytes, rate });
    let disk = Some(response.disk_bytes).filter(|bytes| *bytes > 0);
    ClusterLoad {
        disk_sizes: disk.into_iter().map(|bytes| (broker, bytes)).collect_map(),
        free_bytes: response.room_bytes.into_iter().map(|bytes| (broker, bytes)).collect_map(),
        partitions: response.groups.into_iter().map(RaftGroupId).zip(loads).collect_map(),
        ..ClusterLoad::default()
    }
}
fn inspection_to_proto(inspection: BrokerDebugInfo) -> internal::InspectionResponse {
    let setting = |BrokerSetting { key, value, origin }| internal::KnownSetting { key, value, origin };
    internal::InspectionResponse {
        health: inspection.health,
        metrics: inspection.metrics,
        settings: inspection.settings.into_iter().map(setting).collect(),
        log: inspection.log,
    }
}

fn inspection_from_proto(response: internal::InspectionResponse) -> BrokerDebugInfo {
    let setting = |internal::KnownSetting { key, value, origin }| BrokerSetting { key, value, origin };
    BrokerDebugInfo {
        health: response.health,
        metrics: response.metrics,
        settings: response.settings.into_iter().map(setting).collect(),
        log: response.log,
    }
}

fn describe_request_to_proto(request: &DescribePartitionsRequest) -> pb::DescribePartitionsRequest {
    pb::DescribePartitionsRequest {
        topic: request.topic.clone().unwrap_or_default(),
        partitions: request.partitions.iter().map(|index| index.0).collect(),
        local_only: true,
    }
}

fn describe_request_from_proto(message: pb::DescribePartitionsRequest) -> DescribePartitionsRequest {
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
        high_watermark: replica.last_stable_offset.0,
        size_bytes: replica.size_bytes,
        segments: replica.segments,
        compacted_offset: replica.compacted_to.0,
        local_start_offset: Some(replica.local_start.0),
        remote_end_offset: replica.remote_end.map(|offset| offset.0),
        remote_bytes: replica.remote_bytes,
        dirty_bytes: replica.dirty_bytes,
        error: replica.error,
        last_log_term: replica.raft.last_term,
        known_committed_index: replica.raft.leader_commit_index,
        voters: replica.voters.into_iter().map(|voter| voter.0).collect(),
        lost: replica.lost,
    }
}

fn replica_from_proto(replica: pb::ReplicaStatus) -> ReplicaDescription {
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
        last_stable_offset: Offset(replica.high_watermark),
        size_bytes: replica.size_bytes,
        segments: replica.segments,
        compacted_to: Offset(replica.compacted_offset),
        local_start: Offset(replica.local_start_offset.unwrap_or(replica.log_start_offset)),
        remote_end: replica.remote_end_offset.map(Offset),
        remote_bytes: replica.remote_bytes,
        dirty_bytes: replica.dirty_bytes,
        error: replica.error,
        lost: replica.lost,
        broker_responded: true,
    }
}

fn transfer_request_to_proto(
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

/// Converts a leader transfer request, and returns it with its timeout.
#[must_use]
pub fn transfer_request_from_proto(message: pb::TransferLeaderRequest) -> (TransferLeaderRequest, Duration) {
    let requested = (message.timeout_ms > 0).then(|| Duration::from_millis(u64::from(message.timeout_ms)));
    let topic_partition =
        TopicPartition { topic: message.topic, partition: PartitionIndex(message.partition) };
    (
        TransferLeaderRequest { topic_partition, to: message.to_broker.map(BrokerId) },
        leader_transfer_timeout(requested),
    )
}

/// Converts the result of a leader transfer to its protobuf form.
#[must_use]
pub fn leader_to_proto(leader: PartitionLeader) -> pb::TransferLeaderResponse {
    pb::TransferLeaderResponse { leader: leader.broker.0, leader_epoch: leader.epoch.0 }
}

fn leader_from_proto(response: pb::TransferLeaderResponse) -> PartitionLeader {
    PartitionLeader { broker: BrokerId(response.leader), epoch: LeaderEpoch(response.leader_epoch) }
}

fn traffic_to_proto(traffic: RecentThroughput) -> internal::TrafficResponse {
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

fn traffic_from_proto(response: internal::TrafficResponse) -> RecentThroughput {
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
    fn status_is_compatible_with_older_brokers_in_both_directions() {
        use prost::Message as _;
        let conditions = vec![HealthCondition::degraded(Code::ReplicaFailed, "failed")];
        let report =
            BrokerSelfReport { conditions, write_rejection: Some("full".into()), ..Default::default() };
        let decode = |bytes: &[u8]| status_from_proto(StatusResponse::decode(bytes).unwrap());
        let bytes = status_to_proto(report.clone()).encode_to_vec();
        assert_eq!(decode(&bytes), report);
        let older = internal::WordResponse::decode(&*bytes).unwrap().encode_to_vec();
        assert_eq!(decode(&older), BrokerSelfReport { is_partial: true, ..report });
    }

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
            last_stable_offset: Offset(7),
            size_bytes: 8,
            segments: 9,
            compacted_to: Offset(5),
            dirty_bytes: 4,
            local_start: Offset(7),
            remote_end: Some(Offset(8)),
            remote_bytes: 3,
            error: "slow".into(),
            lost: true,
            broker_responded: true,
        };
        assert_eq!(replica_from_proto(replica_to_proto(replica.clone())), replica);
        let from_older_broker =
            replica_from_proto(pb::ReplicaStatus { log_start_offset: 6, ..Default::default() });
        assert_eq!((from_older_broker.local_start, from_older_broker.remote_end), (Offset(6), None));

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

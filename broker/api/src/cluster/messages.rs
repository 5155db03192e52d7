//! Inter-broker RPCs for status, health, traffic, load and diagnostics, and their protobuf conversions.

use std::time::Duration;

use bytes::Bytes;
use engine::metadata::loads::{Loads, PartitionLoad};
use engine::partition::Standing;
use engine::raft::PeerError;
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, ReplicaId, TopicPartition};
use wire::{internal, pb};

use crate::cluster::broker_status::{BrokerStatus, StatusAnswer};
use crate::cluster::explain::Wanted;
use crate::cluster::hour::{HourOf, Series};
use crate::cluster::partitions::transfer_within;
use crate::routes::relay::{ANSWER_WITHIN, damaged, encode, unread};
use crate::{
    Api, BrokerInspection, DescribePartitionsRequest, KnownSetting, PartitionLeader, RaftPosition,
    ReplicaDescription, ReplicaRole, TopicTraffic, Traffic, TrafficSample, TransferLeaderRequest,
};

const DESCRIBE: u8 = 1;
const TRANSFER: u8 = 2;
const WORD: u8 = 4;
const TRAFFIC: u8 = 8;
const HEALTH: u8 = 9;
const LOAD: u8 = 16;
const INSPECT: u8 = 17;
const COMPACT: u8 = 18;
const FACTS: u8 = 19;
const PING: u8 = 20;
const HOUR: u8 = 21;

/// Handles an RPC from another broker. Returns `None` if the RPC kind is unknown.
pub(crate) async fn answer(api: &Api, question: u8, body: Bytes) -> Option<Result<Bytes, String>> {
    Some(match question {
        DESCRIBE => {
            pb::DescribePartitionsRequest::decode(body).map_err(|error| error.to_string()).map(|request| {
                let replicas =
                    api.describe_local(&describe_in(request)).into_iter().map(replica_status).collect();
                encode(Ok(pb::DescribePartitionsResponse { replicas }))
            })
        }
        TRANSFER => transfer_for(api, body).await,
        WORD => match internal::WordRequest::decode(body) {
            Ok(request) => Ok(encode(Ok(status_out(api.own_status(request.version).await)))),
            Err(error) => Err(error.to_string()),
        },
        TRAFFIC => Ok(encode(Ok(traffic_out(api.traffic_here())))),
        HEALTH => {
            let document = api.health().await.to_json().to_string();
            Ok(encode(Ok(internal::HealthResponse { document })))
        }
        LOAD => Ok(encode(Ok(load_out(api.load_here(), api.me)))),
        COMPACT => match pb::CompactTopicRequest::decode(body) {
            Ok(request) => {
                let partitions: Vec<_> = request.partitions.into_iter().map(PartitionIndex).collect();
                let begun = api.compact_here(&request.name, &partitions).await;
                Ok(encode(begun.map(|partitions| pb::CompactTopicResponse { partitions })))
            }
            Err(error) => Err(error.to_string()),
        },
        INSPECT => Ok(encode(Ok(inspection_out(api.inspect_here().await)))),
        FACTS => match internal::FactsRequest::decode(body) {
            Ok(request) => {
                let facts = api.facts_here(&wanted_in(request)).await.write();
                Ok(encode(Ok(internal::FactsResponse { facts })))
            }
            Err(error) => Err(error.to_string()),
        },
        PING => Ok(encode(Ok(internal::PingResponse {}))),
        HOUR => match internal::HourRequest::decode(body) {
            Ok(request) => {
                let of = HourOf::from_parts(&request.of, request.name);
                let series = of.map(|of| api.hour_here(&of)).unwrap_or_default();
                Ok(encode(Ok(internal::HourResponse {
                    series: series.into_iter().map(series_out).collect(),
                })))
            }
            Err(error) => Err(error.to_string()),
        },
        _ => return None,
    })
}

async fn transfer_for(api: &Api, body: Bytes) -> Result<Bytes, String> {
    let request = pb::TransferLeaderRequest::decode(body).map_err(|error| error.to_string())?;
    let (request, within) = transfer_in(request);
    let moved = api.transfer_here(&request, Instant::now() + within).await;
    Ok(encode(moved.map(leader_out)))
}

impl Api {
    /// Requests the state of another broker's replicas.
    pub(crate) async fn ask_replicas(
        &self,
        broker: BrokerId,
        request: &DescribePartitionsRequest,
        deadline: Instant,
    ) -> Result<Vec<ReplicaDescription>, ApiError> {
        let question = describe_out(request);
        let answer: pb::DescribePartitionsResponse = self.ask(broker, DESCRIBE, &question, deadline).await?;
        Ok(answer.replicas.into_iter().map(replica_in).collect())
    }

    /// Asks the leader of a partition to transfer its leadership.
    pub(crate) async fn ask_transfer(
        &self,
        broker: BrokerId,
        request: &TransferLeaderRequest,
        deadline: Instant,
    ) -> Result<PartitionLeader, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now());
        let question = transfer_out(request, within);
        self.ask_within(broker, TRANSFER, &question, within).await.map(leader_in)
    }

    /// Asks a broker to start compaction rounds for partitions that it leads.
    pub(crate) async fn ask_compact(
        &self,
        broker: BrokerId,
        name: &str,
        partitions: Vec<PartitionIndex>,
        deadline: Instant,
    ) -> Result<u32, ApiError> {
        let partitions = partitions.into_iter().map(|index| index.0).collect();
        let question = pb::CompactTopicRequest { name: name.to_owned(), partitions };
        let answer: pb::CompactTopicResponse = self.ask(broker, COMPACT, &question, deadline).await?;
        Ok(answer.partitions)
    }

    /// Requests another broker's status report. `version` is the metadata version that the report must be
    /// based on.
    pub(crate) async fn ask_status(&self, broker: BrokerId, version: u64, deadline: Instant) -> StatusAnswer {
        let question = internal::WordRequest { version };
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        match self.call::<internal::WordResponse>(broker, WORD, &question, within).await {
            Ok(Ok(word)) => StatusAnswer::Told(status_in(word)),
            // Earlier releases reject this RPC, which still shows that the broker is running.
            Ok(Err(_)) | Err(PeerError::Refused(_)) => StatusAnswer::Nothing,
            Err(PeerError::Unreachable(_) | PeerError::Timeout(_)) => StatusAnswer::Silent,
        }
    }

    /// Requests another broker's `/health` response.
    pub(crate) async fn ask_health(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<serde_json::Value, ApiError> {
        let answer: internal::HealthResponse =
            self.ask(broker, HEALTH, &internal::HealthRequest {}, deadline).await?;
        serde_json::from_str(&answer.document).map_err(|_| damaged())
    }

    /// Requests diagnostic facts about another broker and the partitions that it leads.
    pub(crate) async fn ask_facts_of(
        &self,
        broker: BrokerId,
        wanted: &Wanted,
        deadline: Instant,
    ) -> Result<why::Facts, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now());
        let answer: internal::FactsResponse =
            self.ask_beside(broker, FACTS, &wanted_out(wanted), within).await?;
        why::Facts::read(&answer.facts).map_err(|_| damaged())
    }

    /// Returns true if another broker responds. An older broker rejects this RPC, which takes the same round
    /// trip and counts as a response.
    pub(crate) async fn ping(&self, broker: BrokerId, within: Duration) -> bool {
        let answer =
            self.call::<internal::PingResponse>(broker, PING, &internal::PingRequest {}, within).await;
        !matches!(answer, Err(PeerError::Unreachable(_) | PeerError::Timeout(_)))
    }

    /// Requests another broker's time series of the last hour.
    pub(crate) async fn ask_hour(
        &self,
        broker: BrokerId,
        of: &HourOf,
        deadline: Instant,
    ) -> Result<Vec<Series>, ApiError> {
        let (kind, name) = of.parts();
        let question = internal::HourRequest { of: kind.to_owned(), name: name.to_owned() };
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        let answer: internal::HourResponse = self.ask_beside(broker, HOUR, &question, within).await?;
        Ok(answer.series.into_iter().map(series_in).collect())
    }

    /// Requests another broker's health, metrics, settings and log for the debug bundle.
    pub(crate) async fn ask_inspection(
        &self,
        broker: BrokerId,
        deadline: Instant,
    ) -> Result<BrokerInspection, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        // The response grows with the number of topics, so keep it off the connection that carries votes and
        // heartbeats.
        let answer = self.ask_beside(broker, INSPECT, &internal::InspectionRequest {}, within).await;
        answer.map(inspection_in)
    }

    /// Requests another broker's recent throughput.
    pub(crate) async fn ask_traffic(&self, broker: BrokerId, deadline: Instant) -> Result<Traffic, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        let asked = self.ask_beside(broker, TRAFFIC, &internal::TrafficRequest {}, within).await;
        asked.map(traffic_in).map_err(unread)
    }

    /// Requests another broker's disk and partition load. Returns `None` if the request fails.
    pub(crate) async fn ask_load(&self, broker: BrokerId, deadline: Instant) -> Option<Loads> {
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        let asked = self.ask_beside(broker, LOAD, &internal::LoadRequest {}, within).await;
        asked.ok().map(|answer| load_in(answer, broker))
    }
}

pub(crate) fn status_out(word: BrokerStatus) -> internal::WordResponse {
    let partition = |(group, standing): (RaftGroupId, Standing)| internal::PartitionWord {
        group: group.0,
        standing: standing.number(),
    };
    internal::WordResponse {
        not_ready: word.not_ready.unwrap_or_default(),
        refuses: word.refuses.unwrap_or_default(),
        troubles: word.troubles,
        partitions: word.partitions.into_iter().map(partition).collect(),
    }
}

pub(crate) fn status_in(word: internal::WordResponse) -> BrokerStatus {
    let said = |text: String| Some(text).filter(|text| !text.is_empty());
    let partition =
        |told: internal::PartitionWord| (RaftGroupId(told.group), Standing::from_number(told.standing));
    BrokerStatus {
        not_ready: said(word.not_ready),
        refuses: said(word.refuses),
        troubles: word.troubles,
        partitions: word.partitions.into_iter().map(partition).collect(),
    }
}

fn wanted_out(wanted: &Wanted) -> internal::FactsRequest {
    let query = |(of, keys_from): &(TopicPartition, Option<u64>)| internal::FactsQuery {
        topic: of.topic.clone(),
        partition: of.partition.0,
        keys_from: *keys_from,
    };
    internal::FactsRequest {
        partitions: wanted.partitions.iter().map(query).collect(),
        busiest: wanted.busiest,
    }
}

fn wanted_in(request: internal::FactsRequest) -> Wanted {
    let query = |query: internal::FactsQuery| {
        let of = TopicPartition { topic: query.topic, partition: PartitionIndex(query.partition) };
        (of, query.keys_from)
    };
    Wanted { partitions: request.partitions.into_iter().map(query).collect(), busiest: request.busiest }
}

/// Encodes a step for which no sample was taken.
const UNKNOWN: u64 = u64::MAX;

fn series_out(Series { name, last, counts }: Series) -> internal::HourSeries {
    let counts = counts.into_iter().map(|count| count.unwrap_or(UNKNOWN)).collect();
    internal::HourSeries { name, last_step: last, counts }
}

fn series_in(internal::HourSeries { name, last_step, counts }: internal::HourSeries) -> Series {
    let counts = counts.into_iter().map(|count| (count != UNKNOWN).then_some(count)).collect();
    Series { name, last: last_step, counts }
}

pub(crate) fn load_out(loads: Loads, me: BrokerId) -> internal::LoadResponse {
    let mut answer = internal::LoadResponse {
        disk_bytes: loads.disks.get(&me).copied().unwrap_or(0),
        room_bytes: loads.room.get(&me).copied(),
        ..internal::LoadResponse::default()
    };
    for (group, load) in loads.partitions {
        answer.groups.push(group.0);
        answer.bytes.push(load.bytes);
        answer.rates.push(load.rate);
    }
    answer
}

pub(crate) fn load_in(answer: internal::LoadResponse, broker: BrokerId) -> Loads {
    let loads = answer.bytes.into_iter().zip(answer.rates).map(|(bytes, rate)| PartitionLoad { bytes, rate });
    let disk = Some(answer.disk_bytes).filter(|bytes| *bytes > 0);
    Loads {
        disks: disk.into_iter().map(|bytes| (broker, bytes)).collect(),
        room: answer.room_bytes.into_iter().map(|bytes| (broker, bytes)).collect(),
        partitions: answer.groups.into_iter().map(RaftGroupId).zip(loads).collect(),
    }
}
pub(crate) fn inspection_out(found: BrokerInspection) -> internal::InspectionResponse {
    let setting = |KnownSetting { key, value, origin }| internal::KnownSetting { key, value, origin };
    internal::InspectionResponse {
        health: found.health,
        metrics: found.metrics,
        settings: found.settings.into_iter().map(setting).collect(),
        log: found.log,
    }
}

pub(crate) fn inspection_in(told: internal::InspectionResponse) -> BrokerInspection {
    let setting = |internal::KnownSetting { key, value, origin }| KnownSetting { key, value, origin };
    BrokerInspection {
        health: told.health,
        metrics: told.metrics,
        settings: told.settings.into_iter().map(setting).collect(),
        log: told.log,
    }
}

pub(crate) fn describe_out(request: &DescribePartitionsRequest) -> pb::DescribePartitionsRequest {
    pb::DescribePartitionsRequest {
        topic: request.topic.clone().unwrap_or_default(),
        partitions: request.partitions.iter().map(|index| index.0).collect(),
        local_only: true,
    }
}

pub(crate) fn describe_in(question: pb::DescribePartitionsRequest) -> DescribePartitionsRequest {
    DescribePartitionsRequest {
        topic: Some(question.topic).filter(|topic| !topic.is_empty()),
        partitions: question.partitions.into_iter().map(PartitionIndex).collect(),
        local_only: true,
    }
}

/// Converts a replica description to its protobuf form.
#[must_use]
pub fn replica_status(replica: ReplicaDescription) -> pb::ReplicaStatus {
    pb::ReplicaStatus {
        topic: replica.of.topic,
        partition: replica.of.partition.0,
        broker_id: replica.broker.0,
        replica_id: replica.id.0,
        role: replica.role.name().to_owned(),
        term: replica.raft.term,
        last_log_index: replica.raft.last_log,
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
        known_committed_index: replica.raft.told_committed,
        voters: replica.voters.into_iter().map(|voter| voter.0).collect(),
        lost: replica.lost,
    }
}

pub(crate) fn replica_in(replica: pb::ReplicaStatus) -> ReplicaDescription {
    ReplicaDescription {
        of: TopicPartition { topic: replica.topic, partition: PartitionIndex(replica.partition) },
        broker: BrokerId(replica.broker_id),
        id: ReplicaId(replica.replica_id),
        // A role that only a newer broker knows is reported as `Stopped`.
        role: ReplicaRole::from_name(&replica.role).unwrap_or(ReplicaRole::Stopped),
        raft: RaftPosition {
            term: replica.term,
            last_log: replica.last_log_index,
            committed: replica.committed_index,
            applied: replica.applied_index,
            purged: replica.purged_index,
            last_term: replica.last_log_term,
            told_committed: replica.known_committed_index,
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
        answers: true,
    }
}

pub(crate) fn transfer_out(request: &TransferLeaderRequest, within: Duration) -> pb::TransferLeaderRequest {
    pb::TransferLeaderRequest {
        topic: request.of.topic.clone(),
        partition: request.of.partition.0,
        to_broker: request.to.map(|broker| broker.0),
        // Send at least 1, because 0 selects the default timeout.
        timeout_ms: u32::try_from(within.as_millis()).unwrap_or(u32::MAX).max(1),
    }
}

pub(crate) fn transfer_in(question: pb::TransferLeaderRequest) -> (TransferLeaderRequest, Duration) {
    let asked = (question.timeout_ms > 0).then(|| Duration::from_millis(u64::from(question.timeout_ms)));
    let of = TopicPartition { topic: question.topic, partition: PartitionIndex(question.partition) };
    (TransferLeaderRequest { of, to: question.to_broker.map(BrokerId) }, transfer_within(asked))
}

pub(crate) fn leader_out(leader: PartitionLeader) -> pb::TransferLeaderResponse {
    pb::TransferLeaderResponse { leader: leader.broker.0, leader_epoch: leader.epoch.0 }
}

pub(crate) fn leader_in(answer: pb::TransferLeaderResponse) -> PartitionLeader {
    PartitionLeader { broker: BrokerId(answer.leader), epoch: LeaderEpoch(answer.leader_epoch) }
}

pub(crate) fn traffic_out(traffic: Traffic) -> internal::TrafficResponse {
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

pub(crate) fn traffic_in(answer: internal::TrafficResponse) -> Traffic {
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
    Traffic {
        history: answer.history.into_iter().map(sample).collect(),
        topics: answer.topics.into_iter().map(topic).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_brokers_tell_each_other_survives_the_way() {
        let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(3) };
        let replica = ReplicaDescription {
            of: of.clone(),
            broker: BrokerId(2),
            id: ReplicaId(9),
            role: ReplicaRole::Learner,
            raft: RaftPosition {
                term: 1,
                last_log: 5,
                committed: 4,
                applied: 3,
                purged: 2,
                last_term: 1,
                told_committed: 6,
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
            answers: true,
        };
        assert_eq!(replica_in(replica_status(replica.clone())), replica);

        let request = TransferLeaderRequest { of, to: Some(BrokerId(4)) };
        let (read, within) = transfer_in(transfer_out(&request, Duration::from_millis(700)));
        assert_eq!((read.of, read.to, within), (request.of.clone(), request.to, Duration::from_millis(700)));
        let wanted = Wanted {
            partitions: vec![(request.of.clone(), Some(5)), (request.of.clone(), None)],
            busiest: true,
        };
        assert_eq!(wanted_in(wanted_out(&wanted)), wanted);
        let series = Series { name: "lag".into(), last: 3, counts: vec![Some(0), None] };
        assert_eq!(series_in(series_out(series.clone())), series);
        let late = transfer_out(&request, Duration::ZERO);
        assert_eq!(
            transfer_in(late).1,
            Duration::from_millis(1),
            "a zero timeout must not become the default timeout"
        );
    }
}

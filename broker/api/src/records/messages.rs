//! The inter-broker RPCs for produce, fetch and offset requests, and their protobuf conversions.

use std::time::Duration;

use bytes::Bytes;
use engine::partition::{ProduceBatches, ReadBatches};
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftIndex, TopicPartition};
use wire::pb;
use wire::record::split_batches;

use crate::records::Records;
use crate::records::filtered::filter_of;
use crate::records::topics::data_loss::{CountExpiredRequest, CountExpiredResponse};
use crate::routes::relay::{ANSWER_WITHIN, damaged, encode, unread};
use crate::routes::{ROOM, ROOM_UNIT};
use crate::{
    Acks, FetchItem, FetchRequest, Fetched, FetchedItem, FoundOffset, Isolation, ListOffsetsRequest,
    OffsetItem, OffsetQuery, OffsetSpec, Receipt,
};

const PRODUCE: u8 = 5;
const FETCH: u8 = 6;
const OFFSETS: u8 = 7;
const COUNT_EXPIRED: u8 = 22;
/// How long a produce waits for forwarding capacity before it is rejected.
const ROOM_WITHIN: Duration = Duration::from_millis(500);
/// The remote broker's timeout is shorter by this margin, so that its response arrives before the local
/// timeout.
const ON_THE_WAY: Duration = Duration::from_millis(200);

/// Handles an RPC from another broker. Returns `None` if `rpc_kind` does not belong to this layer.
pub(crate) async fn answer(api: &Records, question: u8, body: Bytes) -> Option<Result<Bytes, String>> {
    Some(match question {
        PRODUCE => produce_for(api, body).await,
        FETCH => fetch_for(api, body).await,
        OFFSETS => offsets_for(api, body).await,
        COUNT_EXPIRED => CountExpiredRequest::decode(body)
            .map(|request| encode(api.count_expired_local(&request)))
            .map_err(|error| error.to_string()),
        _ => return None,
    })
}

async fn produce_for(api: &Records, body: Bytes) -> Result<Bytes, String> {
    let request = pb::ProduceRequest::decode(body).map_err(|error| error.to_string())?;
    let (of, produce) = produce_in(request)?;
    let image = api.parts().metadata.image();
    let written = api.produce_here(&image, &of.topic, of.partition, produce).await;
    Ok(encode(written.map(|receipt| produce_result(&receipt))))
}

async fn fetch_for(api: &Records, body: Bytes) -> Result<Bytes, String> {
    let request = fetch_in(pb::FetchRequest::decode(body).map_err(|error| error.to_string())?)?;
    let fetched = api.fetch_led(&request, Instant::now() + request.wait).await;
    Ok(encode(Ok(fetched_out(fetched))))
}

async fn offsets_for(api: &Records, body: Bytes) -> Result<Bytes, String> {
    let request = offsets_in(pb::ListOffsetsRequest::decode(body).map_err(|error| error.to_string())?)?;
    let found = api.list_offsets_here(&request, Instant::now() + ANSWER_WITHIN).await;
    Ok(encode(Ok(found_out(found))))
}

impl Records {
    /// Forwards batches to the broker that leads their partition.
    pub(crate) async fn ask_produce(
        &self,
        broker: BrokerId,
        topic: &str,
        partition: PartitionIndex,
        produce: &ProduceBatches,
    ) -> Result<Receipt, ApiError> {
        let pieces = produce.bytes().div_ceil(ROOM_UNIT).clamp(1, ROOM / ROOM_UNIT);
        let pieces = u32::try_from(pieces).unwrap_or(u32::MAX);
        let room = tokio::time::timeout(ROOM_WITHIN, self.room.acquire_many(pieces)).await;
        let Ok(Ok(_room)) = room else {
            let message = "the broker is forwarding too many records to other brokers";
            return Err(ApiError::new(ErrorCode::Overloaded, message).retry_after_ms(200));
        };
        let within = produce.deadline.saturating_duration_since(Instant::now());
        let request = produce_out(topic, partition, produce, within.saturating_sub(ON_THE_WAY));
        self.ask_beside(broker, PRODUCE, &request, within).await.map(|receipt| receipt_in(&receipt))
    }

    /// Forwards a fetch to the broker that leads the partitions. Returns one result per item, in request
    /// order.
    pub(crate) async fn ask_fetch(
        &self,
        broker: BrokerId,
        request: &FetchRequest,
        until: Instant,
    ) -> Result<Vec<Result<Fetched, ApiError>>, ApiError> {
        let wait = until.saturating_duration_since(Instant::now());
        let question = fetch_out(request, wait);
        let asked = self.ask_beside(broker, FETCH, &question, wait + ANSWER_WITHIN).await;
        let answer: pb::FetchResponse = asked.map_err(unread)?;
        let found: Vec<_> = answer.partitions.into_iter().map(fetched_in).collect();
        if found.len() == request.items.len() { Ok(found) } else { Err(damaged()) }
    }

    /// Counts the records that exceed retention limits, at the broker that leads the partitions.
    pub(crate) async fn request_expired_count(
        &self,
        broker: BrokerId,
        request: &CountExpiredRequest,
        deadline: Instant,
    ) -> Result<CountExpiredResponse, ApiError> {
        self.ask(broker, COUNT_EXPIRED, request, deadline).await
    }

    /// Forwards an offset lookup to the broker that leads the partitions. Returns one result per query, in
    /// request order.
    pub(crate) async fn ask_offsets(
        &self,
        broker: BrokerId,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Result<Vec<Result<FoundOffset, ApiError>>, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now()).min(ANSWER_WITHIN);
        let asked = self.ask_beside(broker, OFFSETS, &offsets_out(request), within).await;
        let answer: pb::ListOffsetsResponse = asked.map_err(unread)?;
        let found: Vec<_> = answer.partitions.into_iter().map(found_in).collect();
        if found.len() == request.queries.len() { Ok(found) } else { Err(damaged()) }
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn bound(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn size(bytes: u32) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

pub(crate) fn produce_out(
    topic: &str,
    partition: PartitionIndex,
    produce: &ProduceBatches,
    within: Duration,
) -> pb::ProduceRequest {
    let batches: Vec<_> = produce.batches.iter().map(|(_, batch)| batch.clone()).collect();
    let one = pb::PartitionProduce {
        topic: topic.to_owned(),
        partition: Some(partition.0),
        batches: ReadBatches::from(batches).joined(),
        records: Vec::new(),
    };
    pb::ProduceRequest {
        correlation_id: 0,
        acks: acks_out(produce.acks).into(),
        timeout_ms: millis(within),
        partitions: vec![one],
    }
}

pub(crate) fn produce_in(question: pb::ProduceRequest) -> Result<(TopicPartition, ProduceBatches), String> {
    let [one] = <[_; 1]>::try_from(question.partitions)
        .map_err(|_| "a forwarded produce must contain exactly one partition")?;
    let acks = acks_in(question.acks).ok_or("unknown acks value")?;
    let batches: Vec<_> =
        split_batches(one.batches).collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let partition = PartitionIndex(one.partition.ok_or("the partition is missing")?);
    if batches.is_empty() {
        return Err("the request contains no records".to_owned());
    }
    let deadline = Instant::now() + Duration::from_millis(u64::from(question.timeout_ms));
    Ok((TopicPartition { topic: one.topic, partition }, ProduceBatches { batches, acks, deadline }))
}

fn acks_out(acks: Acks) -> pb::Acks {
    match acks {
        Acks::None => pb::Acks::None,
        Acks::Leader => pb::Acks::Leader,
        Acks::All => pb::Acks::All,
    }
}

fn acks_in(acks: i32) -> Option<Acks> {
    match pb::Acks::try_from(acks).ok()? {
        pb::Acks::None => Some(Acks::None),
        pb::Acks::Leader => Some(Acks::Leader),
        pb::Acks::All => Some(Acks::All),
        pb::Acks::Unspecified => None,
    }
}

/// Converts a receipt to its protobuf form. The topic and partition fields are left unset.
#[must_use]
pub fn produce_result(receipt: &Receipt) -> pb::ProduceResult {
    pb::ProduceResult {
        level: acks_out(receipt.level).into(),
        base_offset: receipt.base_offset.map(|offset| offset.0),
        record_count: u32::try_from(receipt.record_count).unwrap_or(u32::MAX),
        leader_epoch: receipt.leader_epoch.map_or(0, |epoch| epoch.0),
        raft_index: receipt.raft_index.map_or(0, |index| index.0),
        provisional: receipt.provisional,
        duplicate: receipt.duplicate,
        on_disk_brokers: receipt.on_disk.iter().map(|broker| broker.0).collect(),
        ..Default::default()
    }
}

pub(crate) fn receipt_in(answer: &pb::ProduceResult) -> Receipt {
    let level = acks_in(answer.level).unwrap_or_default();
    // With `Acks::None`, the batch has no known position in the Raft log, so the term and index fields are
    // unset.
    let is_placed = level != Acks::None;
    Receipt {
        level,
        base_offset: answer.base_offset.map(Offset),
        record_count: answer.record_count.into(),
        leader_epoch: is_placed.then_some(LeaderEpoch(answer.leader_epoch)),
        raft_index: is_placed.then_some(RaftIndex(answer.raft_index)),
        provisional: answer.provisional,
        duplicate: answer.duplicate,
        on_disk: answer.on_disk_brokers.iter().copied().map(BrokerId).collect(),
    }
}

pub(crate) fn fetch_out(request: &FetchRequest, wait: Duration) -> pb::FetchRequest {
    let partitions = request.items.iter().map(|item| pb::PartitionFetch {
        topic: item.topic.clone(),
        partition: item.partition.0,
        offset: item.offset.0,
        max_bytes: bound(item.max_bytes),
        leader_epoch: item.leader_epoch.map_or(0, |epoch| epoch.0),
    });
    pb::FetchRequest {
        partitions: partitions.collect(),
        min_bytes: bound(request.min_bytes),
        max_bytes: bound(request.max_bytes),
        max_wait_ms: millis(wait),
        plain: false,
        gaps: true,
        filter: request.filter.as_ref().map(|filter| filter.text().to_owned()).unwrap_or_default(),
    }
}

pub(crate) fn fetch_in(question: pb::FetchRequest) -> Result<FetchRequest, String> {
    let items = question.partitions.into_iter().map(|item| FetchItem {
        topic: item.topic,
        partition: PartitionIndex(item.partition),
        offset: Offset(item.offset),
        max_bytes: size(item.max_bytes),
        leader_epoch: (item.leader_epoch != 0).then_some(LeaderEpoch(item.leader_epoch)),
    });
    Ok(FetchRequest {
        items: items.collect(),
        min_bytes: size(question.min_bytes),
        max_bytes: size(question.max_bytes),
        wait: Duration::from_millis(u64::from(question.max_wait_ms)),
        isolation: Isolation::Committed,
        filter: filter_of(&question.filter).map_err(|error| error.to_string())?,
    })
}

pub(crate) fn fetched_out(fetched: Vec<FetchedItem>) -> pb::FetchResponse {
    let one = |item: FetchedItem| {
        let blank = pb::PartitionFetched { partition: item.partition.0, ..Default::default() };
        match item.result {
            Ok(fetched) => pb::PartitionFetched {
                high_watermark: fetched.high_watermark.0,
                log_start_offset: fetched.log_start.0,
                leader_epoch: fetched.leader_epoch.0,
                batches: fetched.batches.joined(),
                ..blank
            },
            Err(error) => pb::PartitionFetched { error: Some(error.into()), ..blank },
        }
    };
    pb::FetchResponse { partitions: fetched.into_iter().map(one).collect() }
}

pub(crate) fn fetched_in(answer: pb::PartitionFetched) -> Result<Fetched, ApiError> {
    if let Some(error) = answer.error {
        return Err(error.into());
    }
    let batches = split_batches(answer.batches.clone()).map(|cut| cut.map(|(_, batch)| batch));
    Ok(Fetched {
        batches: ReadBatches::cut_from(answer.batches, batches.collect::<Result<_, _>>()?),
        aborted: Vec::new(),
        high_watermark: Offset(answer.high_watermark),
        end: Offset(answer.high_watermark),
        log_start: Offset(answer.log_start_offset),
        leader_epoch: LeaderEpoch(answer.leader_epoch),
    })
}

pub(crate) fn offsets_out(request: &ListOffsetsRequest) -> pb::ListOffsetsRequest {
    use pb::partition_offset_query::At;
    let partitions = request.queries.iter().map(|query| pb::PartitionOffsetQuery {
        topic: query.topic.clone(),
        partition: query.partition.0,
        at: Some(match query.at {
            OffsetSpec::Earliest => At::Earliest(true),
            // `End` is only requested by frontends that query their own broker, so it is never forwarded.
            OffsetSpec::Latest | OffsetSpec::End => At::Latest(true),
            OffsetSpec::Timestamp(ms) | OffsetSpec::UncommittedTimestamp(ms) => At::TimestampMs(ms),
        }),
    });
    pb::ListOffsetsRequest { partitions: partitions.collect(), linearizable: request.linearizable }
}

pub(crate) fn offsets_in(question: pb::ListOffsetsRequest) -> Result<ListOffsetsRequest, String> {
    use pb::partition_offset_query::At;
    let query = |item: pb::PartitionOffsetQuery| {
        let at = match item.at.ok_or("the offset query has no position")? {
            At::Earliest(_) => OffsetSpec::Earliest,
            At::Latest(_) => OffsetSpec::Latest,
            At::TimestampMs(ms) => OffsetSpec::Timestamp(ms),
        };
        Ok(OffsetQuery { topic: item.topic, partition: PartitionIndex(item.partition), at })
    };
    let queries = question.partitions.into_iter().map(query).collect::<Result<_, &str>>()?;
    Ok(ListOffsetsRequest { queries, linearizable: question.linearizable })
}

pub(crate) fn found_out(found: Vec<OffsetItem>) -> pb::ListOffsetsResponse {
    let one = |item: OffsetItem| {
        let blank = pb::PartitionOffset { partition: item.partition.0, ..Default::default() };
        match item.result {
            Ok(found) => pb::PartitionOffset {
                offset: found.offset.0,
                // 0 means that there is no timestamp.
                timestamp_ms: found.timestamp_ms.unwrap_or(0),
                leader_epoch: found.leader_epoch.0,
                ..blank
            },
            Err(error) => pb::PartitionOffset { error: Some(error.into()), ..blank },
        }
    };
    pb::ListOffsetsResponse { partitions: found.into_iter().map(one).collect() }
}

pub(crate) fn found_in(answer: pb::PartitionOffset) -> Result<FoundOffset, ApiError> {
    match answer.error {
        Some(error) => Err(error.into()),
        None => Ok(FoundOffset {
            offset: Offset(answer.offset),
            timestamp_ms: Some(answer.timestamp_ms).filter(|ms| *ms != 0),
            leader_epoch: LeaderEpoch(answer.leader_epoch),
        }),
    }
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;
    use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

    use super::*;

    fn batch(value: &str) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some(value.as_bytes()), &[]);
        builder.build().unwrap()
    }

    #[test]
    fn records_survive_the_way_to_the_leader_and_back() {
        let batches: Vec<_> =
            ["a", "b"].map(batch).into_iter().map(|b| (BatchHeader::parse(&b).unwrap(), b)).collect();
        let produce = ProduceBatches { batches, acks: Acks::Leader, deadline: Instant::now() };
        let question = produce_out("orders", PartitionIndex(3), &produce, Duration::from_secs(1));
        let (of, read) = produce_in(question.clone()).unwrap();
        assert_eq!(
            (of.to_string().as_str(), read.acks, &read.batches),
            ("orders/3", Acks::Leader, &produce.batches)
        );
        let mut empty = question.clone();
        empty.partitions[0].batches = Bytes::new();
        assert!(produce_in(empty).is_err(), "a request without batches is rejected");
        let mut cut = question;
        cut.partitions[0].batches.truncate(70);
        assert!(produce_in(cut).is_err());

        let receipt = Receipt {
            level: Acks::All,
            base_offset: Some(Offset(7)),
            record_count: 2,
            leader_epoch: Some(LeaderEpoch(3)),
            raft_index: Some(RaftIndex(9)),
            provisional: false,
            duplicate: true,
            on_disk: vec![BrokerId(1), BrokerId(3)],
        };
        assert_eq!(receipt_in(&produce_result(&receipt)), receipt);

        let fetched = Fetched {
            batches: vec![batch("a"), batch("bc")].into(),
            aborted: Vec::new(),
            high_watermark: Offset(9),
            end: Offset(9),
            log_start: Offset(2),
            leader_epoch: LeaderEpoch(4),
        };
        let item =
            |result| FetchedItem { topic: "t".into(), partition: PartitionIndex(0), shape: None, result };
        let error = ApiError::new(ErrorCode::OffsetOutOfRange, "gone");
        let answer = fetched_out(vec![item(Ok(fetched.clone())), item(Err(error.clone()))]);
        let read: Vec<_> = answer.partitions.into_iter().map(fetched_in).collect();
        assert_eq!(read, [Ok(fetched), Err(error)]);
    }
}

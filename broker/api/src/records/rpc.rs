//! The inter-broker RPCs for produce, fetch and offset requests, and their protobuf conversions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::partition::{BufferBackedBatches, KeyCondition, KeyWrite, PartitionProduceRequest};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftIndex, TopicPartition};
use wire::pb;
use wire::pb::put_key_request::Condition;
use wire::record::{OwnedRecord, split_batches};

use crate::RequestContext;
use crate::duration::millis_u32;
use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::fetch::FetchMemoryWait;
use crate::records::fetch_filter::parse_filter;
use crate::records::key_types::{PartitionKeyQuery, first_attempt};
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, PeerHandlerError, PeerHandlers, PeerMethod, malformed_request, malformed_response,
    map_read_error,
};
use crate::{
    Acks, FetchRequest, FetchResult, FoundOffset, Isolation, ListOffsetsRequest, OffsetQuery,
    OffsetQueryResult, OffsetSpec, PartitionFetchRequest, PartitionFetchResult, ProduceReceipt,
};

const PRODUCE: PeerMethod<pb::ProduceRequest, pb::ProduceResult> = PeerMethod::bulk(5);
const FETCH: PeerMethod<ForwardedFetch, pb::FetchResponse> = PeerMethod::transfer(6);
const LIST_OFFSETS: PeerMethod<pb::ListOffsetsRequest, pb::ListOffsetsResponse> = PeerMethod::bulk(7);
const GET_KEY: PeerMethod<ForwardedGetKey, pb::GetKeyResponse> = PeerMethod::bulk(30);
const PUT_KEY: PeerMethod<ForwardedPutKey, pb::ProduceResult> = PeerMethod::bulk(31);
/// How long a produce waits for forwarding capacity before it is rejected.
const FORWARD_PERMIT_TIMEOUT: Duration = Duration::from_millis(500);
/// The remote broker's timeout is shorter by this margin, so that its response arrives before the local
/// timeout.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// The request of `FETCH`. Its tags match [`pb::FetchRequest`], which older brokers send and expect.
#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedFetch {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<pb::PartitionFetch>,
    #[prost(uint32, tag = "2")]
    min_bytes: u32,
    #[prost(uint32, tag = "3")]
    max_bytes: u32,
    #[prost(uint32, tag = "4")]
    max_wait_ms: u32,
    #[prost(string, tag = "7")]
    filter: String,
    /// Otherwise the leader returns only committed records, because the response cannot list aborted
    /// transactions.
    #[prost(bool, tag = "100")]
    read_uncommitted: bool,
}

/// The request of `GET_KEY`. See [`PartitionKeyQuery`].
#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedGetKey {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(uint64, optional, tag = "4")]
    min_offset: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    confirmed_end: Option<u64>,
    #[prost(uint32, tag = "6")]
    timeout_ms: u32,
    #[prost(string, tag = "7")]
    topic_id: String,
}

/// The request of `PUT_KEY`.
#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedPutKey {
    /// The validated batch.
    #[prost(message, optional, tag = "1")]
    produce: Option<pb::ProduceRequest>,
    /// Only the key, the condition and the retry age are set.
    #[prost(message, optional, tag = "2")]
    put: Option<pb::PutKeyRequest>,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<RecordsLayer>>) {
    handlers.add(PRODUCE, |api, request| serve_produce(api, request, None));
    handlers.add_read(FETCH, |api, request| async move {
        let memory = api.access.connections.responses.for_peer();
        let request = match fetch_from_proto(request) {
            Ok(request) => request,
            Err(error) => return (Err(malformed_request(error)), memory),
        };
        let until = Instant::now() + request.wait;
        let context = RequestContext::internal("peer", until + PEER_RPC_TIMEOUT);
        let wait = FetchMemoryWait { memory: &memory, context: &context, until: context.memory_deadline() };
        (Ok(fetch_response_to_proto(api.fetch_local_leaders(&request, until, Some(wait)).await)), memory)
    });
    handlers.add(LIST_OFFSETS, |api, request| async move {
        let request = list_offsets_from_proto(request).map_err(malformed_request)?;
        let results = api.list_offsets_local(&request, Instant::now() + PEER_RPC_TIMEOUT).await;
        Ok(pb::ListOffsetsResponse { partitions: results.into_iter().map(found_offset_to_proto).collect() })
    });
    handlers.add(GET_KEY, |api, request| async move {
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.into());
        let query = PartitionKeyQuery {
            topic_id: request.topic_id.parse().map_err(|_| malformed_request("the topic id is invalid"))?,
            topic: request.topic,
            partition: PartitionIndex(request.partition),
            key: request.key,
            min_offset: request.min_offset.map(Offset),
            confirmed_end: request.confirmed_end.map(Offset),
        };
        let record = api.lookup_key_local(&query, deadline).await?;
        Ok(pb::GetKeyResponse { partition: request.partition, record: record.map(Into::into) })
    });
    handlers.add(PUT_KEY, |api, request| async move {
        let key_write = key_write_from_proto(request.put.unwrap_or_default()).map_err(malformed_request)?;
        let produce = request.produce.ok_or_else(|| malformed_request("the record is missing"))?;
        serve_produce(api, produce, Some(key_write)).await
    });
}

async fn serve_produce(
    api: Arc<RecordsLayer>,
    request: pb::ProduceRequest,
    key_write: Option<KeyWrite>,
) -> Result<pb::ProduceResult, PeerHandlerError> {
    let (target, produce) = produce_from_proto(request).map_err(malformed_request)?;
    let produce = PartitionProduceRequest { key_write, ..produce };
    let image = api.access.deps().metadata.image();
    Ok(receipt_to_proto(&api.produce_local(&image, &target.topic, target.partition, produce).await?))
}

impl RecordsLayer {
    /// Forwards batches to the broker that leads their partition.
    pub(crate) async fn forward_produce(
        &self,
        broker: BrokerId,
        topic: &str,
        partition: PartitionIndex,
        produce: &PartitionProduceRequest,
    ) -> Result<ProduceReceipt, ApiError> {
        // Only a lack of permits may cause the timeout, and not the yields of a task that writes to many partitions.
        let acquire =
            tokio::task::coop::unconstrained(self.routing.forwarding_budget.acquire(broker, produce.bytes()));
        let acquired = tokio::time::timeout(FORWARD_PERMIT_TIMEOUT, acquire).await;
        let Ok(Some(_permits)) = acquired else {
            let message = "this broker is already forwarding too many produce requests to partition leaders";
            return Err(ApiError::new(ErrorCode::Overloaded, message).retry_after_ms(200));
        };
        let timeout = produce.deadline.saturating_duration_since(Instant::now());
        let request = produce_to_proto(topic, partition, produce, timeout.saturating_sub(RESPONSE_MARGIN));
        let response = match &produce.key_write {
            None => self.routing.call_peer_with_timeout(broker, PRODUCE, &request, timeout).await,
            Some(key_write) => {
                let request =
                    ForwardedPutKey { produce: Some(request), put: Some(key_write_to_proto(key_write)) };
                self.routing.call_peer_with_timeout(broker, PUT_KEY, &request, timeout).await
            }
        };
        response.map(|receipt| receipt_from_proto(&receipt))
    }

    /// Forwards a key lookup to a broker that has a replica of the partition.
    pub(crate) async fn forward_key_lookup(
        &self,
        broker: BrokerId,
        query: &PartitionKeyQuery,
        deadline: Instant,
    ) -> Result<Option<OwnedRecord>, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request = ForwardedGetKey {
            topic: query.topic.clone(),
            topic_id: query.topic_id.to_string(),
            partition: query.partition.0,
            key: query.key.clone(),
            min_offset: query.min_offset.map(|offset| offset.0),
            confirmed_end: query.confirmed_end.map(|offset| offset.0),
            timeout_ms: millis_u32(timeout),
        };
        let reply =
            self.routing.call_peer_with_timeout(broker, GET_KEY, &request, timeout + RESPONSE_MARGIN).await;
        let response = reply.map_err(map_read_error)?;
        Ok(response.record.map(stored_record_from_proto))
    }

    /// Forwards a fetch to the broker that leads the partitions. Returns one result per item, in request
    /// order.
    pub(crate) async fn forward_fetch(
        &self,
        broker: BrokerId,
        request: &FetchRequest,
        until: Instant,
    ) -> Result<Vec<Result<FetchResult, ApiError>>, ApiError> {
        let wait = until.saturating_duration_since(Instant::now());
        let message = fetch_to_proto(request, wait);
        let reply =
            self.routing.call_peer_with_timeout(broker, FETCH, &message, wait + PEER_RPC_TIMEOUT).await;
        let response = reply.map_err(map_read_error)?;
        let results: Vec<_> = response.partitions.into_iter().map(fetched_from_proto).collect();
        if results.len() == request.items.len() { Ok(results) } else { Err(malformed_response()) }
    }

    /// Forwards an offset lookup to the broker that leads the partitions. Returns one result per query, in
    /// request order.
    pub(crate) async fn forward_list_offsets(
        &self,
        broker: BrokerId,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Result<Vec<Result<FoundOffset, ApiError>>, ApiError> {
        let reply =
            self.routing.call_peer(broker, LIST_OFFSETS, &list_offsets_to_proto(request), deadline).await;
        let response = reply.map_err(map_read_error)?;
        let results: Vec<_> = response.partitions.into_iter().map(found_offset_from_proto).collect();
        if results.len() == request.queries.len() { Ok(results) } else { Err(malformed_response()) }
    }
}

fn saturating_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn saturating_usize(bytes: u32) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn produce_to_proto(
    topic: &str,
    partition: PartitionIndex,
    produce: &PartitionProduceRequest,
    timeout: Duration,
) -> pb::ProduceRequest {
    let batches: Vec<_> = produce.batches.iter().map(|(_, batch)| batch.clone()).collect();
    let item = pb::PartitionProduce {
        topic: topic.to_owned(),
        partition: Some(partition.0),
        batches: BufferBackedBatches::from(batches).to_contiguous(),
        records: Vec::new(),
    };
    pb::ProduceRequest {
        correlation_id: 0,
        acks: acks_to_proto(produce.acks).into(),
        timeout_ms: millis_u32(timeout),
        partitions: vec![item],
    }
}

fn produce_from_proto(
    request: pb::ProduceRequest,
) -> Result<(TopicPartition, PartitionProduceRequest), String> {
    let [item] = <[_; 1]>::try_from(request.partitions)
        .map_err(|_| "a forwarded produce must contain exactly one partition")?;
    let acks = acks_from_proto(request.acks).map_err(|error| error.message)?;
    let batches: Vec<_> =
        split_batches(item.batches).collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let partition = PartitionIndex(item.partition.ok_or("the partition is missing")?);
    if batches.is_empty() {
        return Err("the request contains no records".to_owned());
    }
    let deadline = Instant::now() + Duration::from_millis(u64::from(request.timeout_ms));
    Ok((
        TopicPartition { topic: item.topic, partition },
        PartitionProduceRequest { checksums: None, batches, acks, deadline, key_write: None },
    ))
}

pub(crate) fn stored_record_from_proto(stored: pb::StoredRecord) -> OwnedRecord {
    let mut record = stored.record.unwrap_or_default();
    let headers = record.take_headers();
    let pb::Record { key, value, timestamp_ms, .. } = record;
    OwnedRecord { offset: Offset(stored.offset), timestamp_ms, key, value, headers }
}

fn key_write_to_proto(write: &KeyWrite) -> pb::PutKeyRequest {
    pb::PutKeyRequest {
        record: Some(pb::Record { key: Some(write.key.clone()), ..Default::default() }),
        condition: write.condition.map(|condition| match condition {
            KeyCondition::Offset(offset) => Condition::IfOffset(offset.0),
            KeyCondition::Absent => Condition::IfAbsent(true),
            KeyCondition::Exists => Condition::IfExists(true),
        }),
        retry_age_ms: millis_u32(write.first_attempt.elapsed()),
        ..Default::default()
    }
}

fn key_write_from_proto(put: pb::PutKeyRequest) -> Result<KeyWrite, String> {
    Ok(KeyWrite {
        key: put.record.and_then(|record| record.key).ok_or("the key is missing")?,
        condition: key_condition_from_proto(put.condition).map_err(|error| error.message)?,
        first_attempt: first_attempt(Duration::from_millis(put.retry_age_ms.into())),
    })
}

/// Converts the condition of a `PutKey` request.
///
/// # Errors
/// `InvalidRequest` for a condition that is set to false, which would otherwise write unconditionally.
pub fn key_condition_from_proto(condition: Option<Condition>) -> Result<Option<KeyCondition>, ApiError> {
    Ok(match condition {
        None => None,
        Some(Condition::IfOffset(offset)) => Some(KeyCondition::Offset(Offset(offset))),
        Some(Condition::IfAbsent(true)) => Some(KeyCondition::Absent),
        Some(Condition::IfExists(true)) => Some(KeyCondition::Exists),
        Some(Condition::IfAbsent(false) | Condition::IfExists(false)) => {
            return Err(invalid(
                "if_absent and if_exists must be true if they are set",
                "leave the condition unset",
            ));
        }
    })
}

fn acks_to_proto(acks: Acks) -> pb::Acks {
    match acks {
        Acks::None => pb::Acks::None,
        Acks::Leader => pb::Acks::Leader,
        Acks::All => pb::Acks::All,
    }
}

/// Converts an acknowledgement level. The default is `all`.
///
/// # Errors
/// `InvalidRequest` for an unknown value.
pub fn acks_from_proto(acks: i32) -> Result<Acks, ApiError> {
    match pb::Acks::try_from(acks) {
        Ok(pb::Acks::Unspecified | pb::Acks::All) => Ok(Acks::All),
        Ok(pb::Acks::Leader) => Ok(Acks::Leader),
        Ok(pb::Acks::None) => Ok(Acks::None),
        Err(_) => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("invalid acks value {acks}: must be none, leader or all"),
        )),
    }
}

/// Converts a receipt to its protobuf form. The topic and partition fields are left unset.
#[must_use]
pub fn receipt_to_proto(receipt: &ProduceReceipt) -> pb::ProduceResult {
    pb::ProduceResult {
        level: acks_to_proto(receipt.level).into(),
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

fn receipt_from_proto(response: &pb::ProduceResult) -> ProduceReceipt {
    let level = acks_from_proto(response.level).unwrap_or_default();
    // With `Acks::None`, the batch has no known position in the Raft log, so the term and index fields are
    // unset.
    let has_log_position = level != Acks::None;
    ProduceReceipt {
        level,
        base_offset: response.base_offset.map(Offset),
        record_count: response.record_count.into(),
        leader_epoch: has_log_position.then_some(LeaderEpoch(response.leader_epoch)),
        raft_index: has_log_position.then_some(RaftIndex(response.raft_index)),
        provisional: response.provisional,
        duplicate: response.duplicate,
        on_disk: response.on_disk_brokers.iter().copied().map(BrokerId).collect(),
    }
}

fn fetch_to_proto(request: &FetchRequest, wait: Duration) -> ForwardedFetch {
    let partitions = request.items.iter().map(|item| pb::PartitionFetch {
        topic: item.topic.clone(),
        partition: item.partition.0,
        offset: item.offset.0,
        max_bytes: saturating_u32(item.max_bytes),
        leader_epoch: item.leader_epoch.map_or(0, |epoch| epoch.0),
    });
    ForwardedFetch {
        partitions: partitions.collect(),
        min_bytes: saturating_u32(request.min_bytes),
        max_bytes: saturating_u32(request.max_bytes),
        max_wait_ms: millis_u32(wait),
        read_uncommitted: request.isolation == Isolation::Uncommitted,
        filter: request.filter.as_ref().map(|filter| filter.text().to_owned()).unwrap_or_default(),
    }
}

fn fetch_from_proto(request: ForwardedFetch) -> Result<FetchRequest, String> {
    let items = request.partitions.into_iter().map(|item| PartitionFetchRequest {
        topic: item.topic,
        partition: PartitionIndex(item.partition),
        offset: Offset(item.offset),
        max_bytes: saturating_usize(item.max_bytes),
        leader_epoch: (item.leader_epoch != 0).then_some(LeaderEpoch(item.leader_epoch)),
    });
    Ok(FetchRequest {
        items: items.collect(),
        min_bytes: saturating_usize(request.min_bytes),
        max_bytes: saturating_usize(request.max_bytes),
        wait: Duration::from_millis(u64::from(request.max_wait_ms)),
        isolation: if request.read_uncommitted { Isolation::Uncommitted } else { Isolation::Committed },
        filter: parse_filter(&request.filter).map_err(|error| error.to_string())?,
    })
}

fn fetch_response_to_proto(fetched: Vec<PartitionFetchResult>) -> pb::FetchResponse {
    let to_proto = |item: PartitionFetchResult| {
        let base = pb::PartitionFetched { partition: item.partition.0, ..Default::default() };
        match item.result {
            Ok(fetched) => pb::PartitionFetched {
                high_watermark: fetched.readable_end.0,
                log_start_offset: fetched.log_start.0,
                leader_epoch: fetched.leader_epoch.0,
                batches: fetched.batches.to_contiguous(),
                ..base
            },
            Err(error) => pb::PartitionFetched { error: Some(error.into()), ..base },
        }
    };
    pb::FetchResponse { partitions: fetched.into_iter().map(to_proto).collect() }
}

fn fetched_from_proto(response: pb::PartitionFetched) -> Result<FetchResult, ApiError> {
    if let Some(error) = response.error {
        return Err(error.into());
    }
    let batches = split_batches(response.batches.clone()).map(|split| split.map(|(_, batch)| batch));
    Ok(FetchResult {
        batches: BufferBackedBatches::from_buffer(response.batches, batches.collect::<Result<_, _>>()?),
        aborted: Vec::new(),
        readable_end: Offset(response.high_watermark),
        last_stable_offset: Offset(response.high_watermark),
        high_watermark: Offset(response.high_watermark),
        log_start: Offset(response.log_start_offset),
        leader_epoch: LeaderEpoch(response.leader_epoch),
        tombstone_end: Offset(0),
    })
}

fn list_offsets_to_proto(request: &ListOffsetsRequest) -> pb::ListOffsetsRequest {
    use pb::partition_offset_query::At;
    let partitions = request.queries.iter().map(|query| pb::PartitionOffsetQuery {
        topic: query.topic.clone(),
        partition: query.partition.0,
        at: Some(match query.spec {
            // `LocalStart`, `RemoteEnd` and `End` are only requested by frontends that query their own broker, so
            // they are never forwarded.
            OffsetSpec::Earliest | OffsetSpec::LocalStart | OffsetSpec::RemoteEnd => At::Earliest(true),
            OffsetSpec::Latest | OffsetSpec::End => At::Latest(true),
            OffsetSpec::Timestamp(ms) | OffsetSpec::UncommittedTimestamp(ms) => At::TimestampMs(ms),
        }),
    });
    pb::ListOffsetsRequest { partitions: partitions.collect(), linearizable: request.linearizable }
}

/// Converts a `ListOffsets` request.
///
/// # Errors
/// `InvalidRequest` if a partition has no position.
pub fn list_offsets_from_proto(request: pb::ListOffsetsRequest) -> Result<ListOffsetsRequest, ApiError> {
    use pb::partition_offset_query::At;
    let query = |item: pb::PartitionOffsetQuery| {
        let spec = match item.at {
            Some(At::Earliest(true)) => OffsetSpec::Earliest,
            Some(At::Latest(true)) => OffsetSpec::Latest,
            Some(At::TimestampMs(ms)) => OffsetSpec::Timestamp(ms),
            Some(At::Earliest(false) | At::Latest(false)) | None => {
                let message = "each partition must set one of earliest, latest or timestamp_ms";
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
        };
        Ok(OffsetQuery { topic: item.topic, partition: PartitionIndex(item.partition), spec })
    };
    let queries = request.partitions.into_iter().map(query).collect::<Result<_, ApiError>>()?;
    Ok(ListOffsetsRequest { queries, linearizable: request.linearizable })
}

/// Converts the result of an offset lookup. The topic fields are left unset.
#[must_use]
pub fn found_offset_to_proto(item: OffsetQueryResult) -> pb::PartitionOffset {
    let base = pb::PartitionOffset { partition: item.partition.0, ..Default::default() };
    match item.result {
        Ok(found_offset) => pb::PartitionOffset {
            offset: found_offset.offset.0,
            // 0 means that there is no timestamp.
            timestamp_ms: found_offset.timestamp_ms.unwrap_or(0),
            leader_epoch: found_offset.leader_epoch.0,
            ..base
        },
        Err(error) => pb::PartitionOffset { error: Some(error.into()), ..base },
    }
}

fn found_offset_from_proto(response: pb::PartitionOffset) -> Result<FoundOffset, ApiError> {
    match response.error {
        Some(error) => Err(error.into()),
        None => Ok(FoundOffset {
            offset: Offset(response.offset),
            timestamp_ms: Some(response.timestamp_ms).filter(|ms| *ms != 0),
            leader_epoch: LeaderEpoch(response.leader_epoch),
        }),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use wire::error_code::ErrorCode;
    use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

    use super::*;

    fn batch(value: &str) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some(value.as_bytes()), &[]);
        builder.build().unwrap()
    }

    #[test]
    fn forwarded_fetch_matches_the_request_of_older_brokers() {
        let (partitions, filter) = (vec![pb::PartitionFetch::default()], "f".to_owned());
        let old = pb::FetchRequest {
            partitions,
            min_bytes: 2,
            max_bytes: 3,
            max_wait_ms: 4,
            filter,
            ..Default::default()
        };
        let new = ForwardedFetch::decode(old.encode_to_vec().as_slice()).unwrap();
        assert_eq!((new.min_bytes, new.max_bytes, new.max_wait_ms, new.read_uncommitted), (2, 3, 4, false));
        let bytes = ForwardedFetch { read_uncommitted: true, ..new }.encode_to_vec();
        assert_eq!(bytes, [10, 0, 16, 2, 24, 3, 32, 4, 58, 1, b'f', 160, 6, 1]);
        assert_eq!(pb::FetchRequest::decode(bytes.as_slice()).unwrap(), old);
    }

    #[test]
    fn forwarded_key_requests_match_golden_bytes() {
        let (topic, key) = ("t".to_owned(), Bytes::from_static(b"k"));
        let get = ForwardedGetKey {
            topic,
            partition: 2,
            key,
            min_offset: Some(4),
            confirmed_end: Some(5),
            timeout_ms: 6,
            topic_id: "i".to_owned(),
        };
        assert_eq!(get.encode_to_vec(), [10, 1, b't', 16, 2, 26, 1, b'k', 32, 4, 40, 5, 48, 6, 58, 1, b'i']);
        let put = pb::PutKeyRequest { condition: Some(Condition::IfOffset(0)), ..Default::default() };
        let put = ForwardedPutKey { produce: Some(pb::ProduceRequest::default()), put: Some(put) };
        assert_eq!(put.encode_to_vec(), [10, 0, 18, 2, 24, 0]);
    }

    #[test]
    fn produce_and_fetch_messages_round_trip() {
        let batches: Vec<_> =
            ["a", "b"].map(batch).into_iter().map(|b| (BatchHeader::parse(&b).unwrap(), b)).collect();
        let produce = PartitionProduceRequest {
            checksums: None,
            batches,
            acks: Acks::Leader,
            deadline: Instant::now(),
            key_write: None,
        };
        let message = produce_to_proto("orders", PartitionIndex(3), &produce, Duration::from_secs(1));
        let (topic_partition, decoded) = produce_from_proto(message.clone()).unwrap();
        assert_eq!(
            (topic_partition.to_string().as_str(), decoded.acks, &decoded.batches),
            ("orders/3", Acks::Leader, &produce.batches)
        );
        let mut empty = message.clone();
        empty.partitions[0].batches = Bytes::new();
        assert!(produce_from_proto(empty).is_err(), "a request without batches is rejected");
        let mut truncated = message;
        truncated.partitions[0].batches.truncate(70);
        assert!(produce_from_proto(truncated).is_err());

        let receipt = ProduceReceipt {
            level: Acks::All,
            base_offset: Some(Offset(7)),
            record_count: 2,
            leader_epoch: Some(LeaderEpoch(3)),
            raft_index: Some(RaftIndex(9)),
            provisional: false,
            duplicate: true,
            on_disk: vec![BrokerId(1), BrokerId(3)],
        };
        assert_eq!(receipt_from_proto(&receipt_to_proto(&receipt)), receipt);

        let fetched = FetchResult {
            batches: vec![batch("a"), batch("bc")].into(),
            aborted: Vec::new(),
            readable_end: Offset(9),
            last_stable_offset: Offset(9),
            high_watermark: Offset(9),
            tombstone_end: Offset(0),
            log_start: Offset(2),
            leader_epoch: LeaderEpoch(4),
        };
        let item = |result| PartitionFetchResult {
            topic: "t".into(),
            partition: PartitionIndex(0),
            shape: None,
            result,
        };
        let error = ApiError::new(ErrorCode::OffsetOutOfRange, "gone");
        let response = fetch_response_to_proto(vec![item(Ok(fetched.clone())), item(Err(error.clone()))]);
        let decoded: Vec<_> = response.partitions.into_iter().map(fetched_from_proto).collect();
        assert_eq!(decoded, [Ok(fetched), Err(error)]);
    }
}

//! A minimal Kafka-protocol client for behavior that the SDK does not exercise: deleting records up to an
//! offset, and checking for log truncation after each leader change.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use client::{Client, ClientError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpStream;
use verify::history::{
    HistoryRecorder, Op, PollCall, PollResponse, PolledPartition, Response, SeekCall, SeekTo,
};
use verify::workload::decode_value;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{decode_records, split_batches};

use super::sim_cluster::SimCluster;
use super::workload_plan::TOPIC;

const KAFKA_PORT: u16 = 9092;
/// API key and version of each request.
const FETCH: (i16, i16) = (1, 4);
const DELETE_RECORDS: (i16, i16) = (21, 0);
const OFFSET_FOR_LEADER_EPOCH: (i16, i16) = (23, 2);
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// Maximum size of a fetch response, in bytes.
const FETCH_MAX_BYTES: i32 = 1 << 20;
/// Timeout of one request, in simulated time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after the workload the consumer starts, in simulated time.
const START_DELAY: Duration = Duration::from_secs(1);

/// Sends a request for one partition to a broker. The three byte slices are the encoded fields before the
/// topic list, within the partition entry, and after the topic list. Returns the response from the start of
/// the partition entry.
async fn send_request(
    broker: u32,
    api: (i16, i16),
    topic: &str,
    partition: u32,
    [prefix, partition_fields, suffix]: [&[u8]; 3],
) -> io::Result<Bytes> {
    let name_len = i16::try_from(topic.len()).map_err(io::Error::other)?.to_be_bytes();
    let topics = [&1_i32.to_be_bytes()[..], &name_len, topic.as_bytes(), &1_i32.to_be_bytes()].concat();
    let body = [prefix, &topics, &partition.to_be_bytes(), partition_fields, suffix].concat();
    let response = exchange(&SimCluster::Original.host_name(broker), api, &body).await?;
    // Skip the throttle time, topic count, topic name and partition count.
    let header_len = 4 + topics.len();
    if response.len() < header_len {
        return Err(io::Error::other("response is too short to contain a partition"));
    }
    Ok(response.slice(header_len..))
}

/// Sends a request on a new connection. Returns the response without its correlation ID.
pub(super) async fn exchange(host: &str, api: (i16, i16), body: &[u8]) -> io::Result<Bytes> {
    let round_trip = async { KafkaConnection::open(host).await?.exchange(api, body).await };
    tokio::time::timeout(REQUEST_TIMEOUT, round_trip).await?
}

/// A connection to a broker's Kafka listener. It cannot be used after an error.
pub(super) struct KafkaConnection(TcpStream);

impl KafkaConnection {
    pub(super) async fn open(host: &str) -> io::Result<Self> {
        let connect = TcpStream::connect(format!("{host}:{KAFKA_PORT}"));
        tokio::time::timeout(REQUEST_TIMEOUT, connect).await?.map(Self)
    }

    /// Sends a request. Returns the response without its correlation ID.
    pub(super) async fn exchange(&mut self, (key, version): (i16, i16), body: &[u8]) -> io::Result<Bytes> {
        let mut frame = BytesMut::new();
        frame.put_i16(key);
        frame.put_i16(version);
        // The correlation ID and a null client ID.
        frame.put_i32(0);
        frame.put_i16(-1);
        frame.put_slice(body);
        let round_trip = async {
            let stream = &mut self.0;
            stream.write_u32(u32::try_from(frame.len()).map_err(io::Error::other)?).await?;
            stream.write_all(&frame).await?;
            let length = stream.read_u32().await?;
            let mut response = vec![0; usize::try_from(length).map_err(io::Error::other)?];
            stream.read_exact(&mut response).await?;
            Ok(Bytes::from(response.split_off(response.len().min(4))))
        };
        tokio::time::timeout(REQUEST_TIMEOUT, round_trip).await?
    }
}

/// Deletes the records of a partition below an offset. Returns false if the broker responds with an error.
pub(super) async fn delete_records(
    leader: u32,
    topic: &str,
    partition: u32,
    before_offset: u64,
) -> io::Result<bool> {
    let timeout_ms = 1_000_i32.to_be_bytes();
    let mut response = send_request(
        leader,
        DELETE_RECORDS,
        topic,
        partition,
        [&[], &before_offset.to_be_bytes(), &timeout_ms],
    )
    .await?;
    response.advance(4 + 8);
    Ok(response.get_i16() == 0)
}

/// Queries the current leader for the end offset of a leader epoch. The offset is negative if the leader does
/// not know the epoch. Returns `None` if the leader responds with an error.
async fn fetch_epoch_end_offset(leader: u32, partition: u32, epoch: u32) -> io::Result<Option<i64>> {
    let partition_fields = [(-1_i32).to_be_bytes(), epoch.to_be_bytes()].concat();
    let mut response =
        send_request(leader, OFFSET_FOR_LEADER_EPOCH, TOPIC, partition, [&[], &partition_fields, &[]])
            .await?;
    let error_code = response.get_i16();
    response.advance(4 + 4);
    Ok((error_code == 0).then(|| response.get_i64()))
}

/// Fetches from `offset`. Returns the error code and the record batches.
async fn fetch(leader: u32, partition: u32, offset: u64) -> io::Result<(i16, Bytes)> {
    // The fields are `replica_id` (none), `max_wait_ms` (0), `min_bytes` (0) and `max_bytes`.
    let prefix = [(-1_i32).to_be_bytes(), [0; 4], [0; 4], FETCH_MAX_BYTES.to_be_bytes()].concat();
    let partition_fields = [&offset.to_be_bytes()[..], &FETCH_MAX_BYTES.to_be_bytes()].concat();
    let mut response = send_request(
        leader,
        FETCH,
        TOPIC,
        partition,
        [&[&prefix[..], &[0]].concat(), &partition_fields, &[]],
    )
    .await?;
    response.advance(4);
    let error_code = response.get_i16();
    // Skip the high watermark, the last stable offset, the empty list of aborted transactions and the length
    // of the records.
    response.advance(8 + 8 + 4 + 4);
    Ok((error_code, response))
}

/// Returns the leader and the leader epoch of each partition that has a leader.
pub(super) async fn fetch_leaders(client: &Client) -> Result<BTreeMap<u32, (u32, u32)>, ClientError> {
    let topics = client.admin().metadata(vec![TOPIC.to_owned()]).await?.topics;
    let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
    Ok(partitions.filter_map(|info| Some((info.partition, (info.leader?, info.leader_epoch)))).collect())
}

#[derive(Debug)]
struct FetchPosition {
    next_offset: u64,
    /// Leader epoch of the last record read, or the epoch that was current when the start offset was set.
    epoch: u32,
    /// Leader epoch in which this position was last validated.
    validated_epoch: u32,
}

/// A consumer that behaves like librdkafka's. When it detects truncation or an out-of-range offset, it skips
/// to the log end, so that the history shows the records it missed.
#[derive(Debug)]
pub(super) struct KafkaConsumer {
    client: Client,
    recorder: HistoryRecorder,
    worker: u32,
    positions: BTreeMap<u32, FetchPosition>,
}

impl KafkaConsumer {
    /// Creates a consumer positioned at the start offset of each partition.
    pub(super) async fn new(
        client: Client,
        recorder: HistoryRecorder,
        worker: u32,
        start_offsets: &BTreeMap<u32, u64>,
    ) -> Self {
        // If a partition has no known leader yet, use epoch 0, so that the position is validated with the
        // first leader found.
        let leaders = fetch_leaders(&client).await.unwrap_or_default();
        let initial_position = |(partition, next_offset): (&u32, &u64)| {
            let epoch = leaders.get(partition).map_or(0, |(_, epoch)| *epoch);
            (*partition, FetchPosition { next_offset: *next_offset, epoch, validated_epoch: epoch })
        };
        let consumer = Self {
            client,
            recorder,
            worker,
            positions: start_offsets.iter().map(initial_position).collect(),
        };
        for partition in start_offsets.keys() {
            let seek = SeekCall {
                consumer: consumer.consumer_id(),
                topic: TOPIC.into(),
                part: *partition,
                to: SeekTo::Earliest,
            };
            consumer.recorder.ok(consumer.recorder.invoke(worker, Op::Seek(seek)), Response::Seek);
        }
        consumer
    }

    fn consumer_id(&self) -> u64 {
        u64::from(self.worker) << 32
    }

    /// Consumes until `stop` is cancelled. The start is delayed so that earlier leader changes are still
    /// unknown to the consumer and the new leaders already have records.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        tokio::time::sleep(START_DELAY).await;
        while !stop.is_cancelled() {
            // If the metadata request fails, retry in the next iteration.
            for (partition, (leader, epoch)) in fetch_leaders(&self.client).await.unwrap_or_default() {
                let call =
                    self.recorder.invoke(self.worker, Op::Poll(PollCall { consumer: self.consumer_id() }));
                match self.poll_partition(partition, leader, epoch).await {
                    Ok(records) => {
                        let topic = Arc::from(TOPIC);
                        let polled =
                            PolledPartition { topic, part: partition, recs: records, hw: None, start: None };
                        self.recorder.ok(call, Response::Poll(PollResponse { parts: vec![polled] }));
                    }
                    Err(error) => self.recorder.fail(call, error),
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_partition(
        &mut self,
        partition: u32,
        leader: u32,
        epoch: u32,
    ) -> io::Result<Vec<(u64, u64)>> {
        let Some(position) = self.positions.get_mut(&partition) else { return Ok(Vec::new()) };
        let mut is_truncated = false;
        if position.validated_epoch != epoch {
            let Some(end) = fetch_epoch_end_offset(leader, partition, position.epoch).await? else {
                return Ok(Vec::new());
            };
            is_truncated = u64::try_from(end).map_or(true, |end| end < position.next_offset);
            position.validated_epoch = epoch;
        }
        let (error_code, batches) = if is_truncated {
            (OFFSET_OUT_OF_RANGE, Bytes::new())
        } else {
            fetch(leader, partition, position.next_offset).await?
        };
        if error_code == OFFSET_OUT_OF_RANGE {
            // The end offset of the highest possible epoch is the log end offset.
            let end = fetch_epoch_end_offset(leader, partition, i32::MAX.unsigned_abs()).await?;
            position.next_offset =
                end.and_then(|end| u64::try_from(end).ok()).unwrap_or(position.next_offset);
        }
        let mut consumed = Vec::new();
        for batch in split_batches(batches) {
            let (header, batch) = batch.map_err(io::Error::other)?;
            let records = decode_records(&batch, INFLATED_BYTES_MAX).map_err(io::Error::other)?;
            let unread = records.iter().filter(|record| record.offset.0 >= position.next_offset);
            consumed.extend(unread.map(|record| (record.offset.0, decode_value(record.value.as_deref()))));
            position.next_offset = position.next_offset.max(header.next_offset().0);
            position.epoch = u32::try_from(header.leader_epoch).unwrap_or(position.epoch);
        }
        Ok(consumed)
    }
}

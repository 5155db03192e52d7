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
use verify::history::{Answer, Op, Poll, PollAnswer, PolledPartition, Recorder, Seek, SeekTo};
use verify::workload::value_in;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{decode_records, split_batches};

use super::load::TOPIC;
use super::machine::name_of;

const PORT: u16 = 9092;
/// API key and version of each request.
const FETCH: (i16, i16) = (1, 4);
const DELETE_RECORDS: (i16, i16) = (21, 0);
const EPOCH_END: (i16, i16) = (23, 2);
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// Maximum size of a fetch response, in bytes.
const PAGE_BYTES: i32 = 1 << 20;
/// Timeout of one request, in simulated time.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long after the workload the consumer starts, in simulated time.
const LATE: Duration = Duration::from_secs(1);

/// Sends a request for one partition to a broker. The three byte slices are the encoded fields before the
/// topic list, within the partition entry, and after the topic list. Returns the response from the start of
/// the partition entry.
async fn ask(
    broker: u32,
    (key, version): (i16, i16),
    part: u32,
    [before, within, behind]: [&[u8]; 3],
) -> io::Result<Bytes> {
    let mut frame = BytesMut::new();
    frame.put_i16(key);
    frame.put_i16(version);
    // The correlation ID and a null client ID.
    frame.put_i32(0);
    frame.put_i16(-1);
    frame.put_slice(before);
    let name = i16::try_from(TOPIC.len()).map_err(io::Error::other)?.to_be_bytes();
    frame.put_slice(&[&1_i32.to_be_bytes()[..], &name, TOPIC.as_bytes(), &1_i32.to_be_bytes()].concat());
    frame.put_u32(part);
    frame.put_slice(within);
    frame.put_slice(behind);
    let talk = async {
        let mut stream = TcpStream::connect(format!("{}:{PORT}", name_of(broker))).await?;
        stream.write_u32(u32::try_from(frame.len()).map_err(io::Error::other)?).await?;
        stream.write_all(&frame).await?;
        let length = stream.read_u32().await?;
        let mut answer = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        stream.read_exact(&mut answer).await?;
        // Skip the correlation ID, throttle time, topic count, topic name and partition count.
        let about_all = 4 + 4 + 4 + 2 + TOPIC.len() + 4;
        if answer.len() < about_all {
            return Err(io::Error::other("response is too short to contain a partition"));
        }
        Ok(Bytes::from(answer).slice(about_all..))
    };
    tokio::time::timeout(ANSWER_WITHIN, talk).await?
}

/// Deletes the records of a partition below an offset. Returns false if the broker responds with an error.
pub(super) async fn delete_records(leader: u32, part: u32, before: u64) -> io::Result<bool> {
    let timeout_ms = 1_000_i32.to_be_bytes();
    let mut answer = ask(leader, DELETE_RECORDS, part, [&[], &before.to_be_bytes(), &timeout_ms]).await?;
    answer.advance(4 + 8);
    Ok(answer.get_i16() == 0)
}

/// Queries the current leader for the end offset of a leader epoch. The offset is negative if the leader does
/// not know the epoch. Returns `None` if the leader responds with an error.
async fn epoch_end(leader: u32, part: u32, epoch: u32) -> io::Result<Option<i64>> {
    let within = [(-1_i32).to_be_bytes(), epoch.to_be_bytes()].concat();
    let mut answer = ask(leader, EPOCH_END, part, [&[], &within, &[]]).await?;
    let error = answer.get_i16();
    answer.advance(4 + 4);
    Ok((error == 0).then(|| answer.get_i64()))
}

/// Fetches from `offset`. Returns the error code and the record batches.
async fn fetch(leader: u32, part: u32, offset: u64) -> io::Result<(i16, Bytes)> {
    // The fields are `replica_id` (none), `max_wait_ms` (0), `min_bytes` (0) and `max_bytes`.
    let before = [(-1_i32).to_be_bytes(), [0; 4], [0; 4], PAGE_BYTES.to_be_bytes()].concat();
    let within = [&offset.to_be_bytes()[..], &PAGE_BYTES.to_be_bytes()].concat();
    let mut answer = ask(leader, FETCH, part, [&[&before[..], &[0]].concat(), &within, &[]]).await?;
    answer.advance(4);
    let error = answer.get_i16();
    // Skip the high watermark, the last stable offset, the empty list of aborted transactions and the length
    // of the records.
    answer.advance(8 + 8 + 4 + 4);
    Ok((error, answer))
}

/// Returns the leader and the leader epoch of each partition that has a leader.
pub(super) async fn leaders(client: &Client) -> Result<BTreeMap<u32, (u32, u32)>, ClientError> {
    let topics = client.admin().metadata(vec![TOPIC.to_owned()]).await?.topics;
    let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
    Ok(partitions.filter_map(|found| Some((found.partition, (found.leader?, found.leader_epoch)))).collect())
}

#[derive(Debug)]
struct Position {
    next: u64,
    /// Leader epoch of the last record read, or the epoch that was current when the start offset was set.
    epoch: u32,
    /// Leader epoch in which this position was last validated.
    known_to: u32,
}

/// A consumer that behaves like librdkafka's. When it detects truncation or an out-of-range offset, it skips
/// to the log end, so that the history shows the records it missed.
#[derive(Debug)]
pub(super) struct Reader {
    client: Client,
    recorder: Recorder,
    worker: u32,
    positions: BTreeMap<u32, Position>,
}

impl Reader {
    /// Creates a consumer positioned at the start offset of each partition.
    pub(super) async fn begin(
        client: Client,
        (recorder, worker): (Recorder, u32),
        starts: &BTreeMap<u32, u64>,
    ) -> Self {
        // If a partition has no known leader yet, use epoch 0, so that the position is validated with the
        // first leader found.
        let leaders = leaders(&client).await.unwrap_or_default();
        let begin = |(part, next): (&u32, &u64)| {
            let epoch = leaders.get(part).map_or(0, |(_, epoch)| *epoch);
            (*part, Position { next: *next, epoch, known_to: epoch })
        };
        let reader = Self { client, recorder, worker, positions: starts.iter().map(begin).collect() };
        for part in starts.keys() {
            let seek =
                Seek { consumer: reader.consumer(), topic: TOPIC.into(), part: *part, to: SeekTo::Earliest };
            reader.recorder.ok(reader.recorder.invoke(worker, Op::Seek(seek)), Answer::Seek);
        }
        reader
    }

    fn consumer(&self) -> u64 {
        u64::from(self.worker) << 32
    }

    /// Consumes until `stop` is cancelled. The start is delayed so that earlier leader changes are still
    /// unknown to the consumer and the new leaders already have records.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        tokio::time::sleep(LATE).await;
        while !stop.is_cancelled() {
            // If the metadata request fails, retry in the next iteration.
            for (part, (leader, epoch)) in leaders(&self.client).await.unwrap_or_default() {
                let call = self.recorder.invoke(self.worker, Op::Poll(Poll { consumer: self.consumer() }));
                match self.read(part, leader, epoch).await {
                    Ok(recs) => {
                        let topic = Arc::from(TOPIC);
                        let read = PolledPartition { topic, part, recs, hw: None, start: None };
                        self.recorder.ok(call, Answer::Poll(PollAnswer { parts: vec![read] }));
                    }
                    Err(error) => self.recorder.fail(call, error),
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn read(&mut self, part: u32, leader: u32, epoch: u32) -> io::Result<Vec<(u64, u64)>> {
        let Some(position) = self.positions.get_mut(&part) else { return Ok(Vec::new()) };
        let mut is_lost = false;
        if position.known_to != epoch {
            let Some(end) = epoch_end(leader, part, position.epoch).await? else { return Ok(Vec::new()) };
            is_lost = u64::try_from(end).map_or(true, |end| end < position.next);
            position.known_to = epoch;
        }
        let (error, batches) = if is_lost {
            (OFFSET_OUT_OF_RANGE, Bytes::new())
        } else {
            fetch(leader, part, position.next).await?
        };
        if error == OFFSET_OUT_OF_RANGE {
            // The end offset of the highest possible epoch is the log end offset.
            let end = epoch_end(leader, part, i32::MAX.unsigned_abs()).await?;
            position.next = end.and_then(|end| u64::try_from(end).ok()).unwrap_or(position.next);
        }
        let mut read = Vec::new();
        for batch in split_batches(batches) {
            let (header, batch) = batch.map_err(io::Error::other)?;
            let records = decode_records(&batch, INFLATED_BYTES_MAX).map_err(io::Error::other)?;
            let new = records.iter().filter(|record| record.offset.0 >= position.next);
            read.extend(new.map(|record| (record.offset.0, value_in(record.value.as_deref()))));
            position.next = position.next.max(header.next_offset().0);
            position.epoch = u32::try_from(header.leader_epoch).unwrap_or(position.epoch);
        }
        Ok(read)
    }
}

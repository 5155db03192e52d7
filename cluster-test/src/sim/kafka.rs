//! What Kafka's clients do and the SDK does not: they delete records up to an offset, and ask each new leader whether what they read is
//! still there.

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
/// Keys and versions of requests.
const FETCH: (i16, i16) = (1, 4);
const DELETE_RECORDS: (i16, i16) = (21, 0);
const EPOCH_END: (i16, i16) = (23, 2);
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// Bytes of one answer.
const PAGE_BYTES: i32 = 1 << 20;
/// Time for one request, and between two looks. Unit: simulated.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How much later than the workload the reader begins. Unit: simulated.
const LATE: Duration = Duration::from_secs(1);

/// Asks a broker about one partition. What a request says stands before the partition, in it and behind it. Returns what the answer says of
/// the partition.
async fn ask(
    broker: u32,
    (key, version): (i16, i16),
    part: u32,
    [before, within, behind]: [&[u8]; 3],
) -> io::Result<Bytes> {
    let mut frame = BytesMut::new();
    frame.put_i16(key);
    frame.put_i16(version);
    // Its number, and a client without a name.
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
        // Number, throttling, and the names of topic and partition's list.
        let about_all = 4 + 4 + 4 + 2 + TOPIC.len() + 4;
        if answer.len() < about_all {
            return Err(io::Error::other("response is too short to contain a partition"));
        }
        Ok(Bytes::from(answer).slice(about_all..))
    };
    tokio::time::timeout(ANSWER_WITHIN, talk).await?
}

/// Deletes the records of a partition below an offset; false if the broker does not do it now.
pub(super) async fn delete_records(leader: u32, part: u32, before: u64) -> io::Result<bool> {
    let timeout_ms = 1_000_i32.to_be_bytes();
    let mut answer = ask(leader, DELETE_RECORDS, part, [&[], &before.to_be_bytes(), &timeout_ms]).await?;
    answer.advance(4 + 8);
    Ok(answer.get_i16() == 0)
}

/// Where the records of a leader end, by the word of its successor: below 0 if that does not know; `None` if it does not say now.
async fn epoch_end(leader: u32, part: u32, epoch: u32) -> io::Result<Option<i64>> {
    let within = [(-1_i32).to_be_bytes(), epoch.to_be_bytes()].concat();
    let mut answer = ask(leader, EPOCH_END, part, [&[], &within, &[]]).await?;
    let error = answer.get_i16();
    answer.advance(4 + 4);
    Ok((error == 0).then(|| answer.get_i64()))
}

/// The error, and the batches from an offset on.
async fn fetch(leader: u32, part: u32, offset: u64) -> io::Result<(i16, Bytes)> {
    // No replica, no wait, no least number of bytes.
    let before = [(-1_i32).to_be_bytes(), [0; 4], [0; 4], PAGE_BYTES.to_be_bytes()].concat();
    let within = [&offset.to_be_bytes()[..], &PAGE_BYTES.to_be_bytes()].concat();
    let mut answer = ask(leader, FETCH, part, [&[&before[..], &[0]].concat(), &within, &[]]).await?;
    answer.advance(4);
    let error = answer.get_i16();
    // Watermarks, no aborted transactions, and the length.
    answer.advance(8 + 8 + 4 + 4);
    Ok((error, answer))
}

/// The leader of each partition, and its epoch.
pub(super) async fn leaders(client: &Client) -> Result<BTreeMap<u32, (u32, u32)>, ClientError> {
    let topics = client.admin().metadata(vec![TOPIC.to_owned()]).await?.topics;
    let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
    Ok(partitions.filter_map(|found| Some((found.partition, (found.leader?, found.leader_epoch)))).collect())
}

#[derive(Debug)]
struct Position {
    next: u64,
    /// Epoch of the last record read, or of the leader that said where to begin.
    epoch: u32,
    /// Epoch of the leader that knows this position.
    known_to: u32,
}

/// A consumer like librdkafka's. What it takes for lost it passes over, so that the history shows what it missed.
#[derive(Debug)]
pub(super) struct Reader {
    client: Client,
    recorder: Recorder,
    worker: u32,
    positions: BTreeMap<u32, Position>,
}

impl Reader {
    /// Begins where each partition does.
    pub(super) async fn begin(
        client: Client,
        (recorder, worker): (Recorder, u32),
        starts: &BTreeMap<u32, u64>,
    ) -> Self {
        // Whoever knows no leader yet asks the first one that it finds.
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

    /// Reads until the stop. It begins late: leaders that changed before are new to it, and have the first records by then.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        tokio::time::sleep(LATE).await;
        while !stop.is_cancelled() {
            // Without an answer it asks again.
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
            // The end of the newest leader's records is that of the log.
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

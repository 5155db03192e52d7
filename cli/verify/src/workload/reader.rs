//! The reader: a worker that polls, occasionally seeks, and records the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, ConsumedRecord, Consumer, ConsumerConfig, OffsetReset, Position};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::error_code::ErrorCode;

use super::common_worker_state::{CommonWorkerState, STOPPED, WorkloadPartition};
use super::spec::ReaderSpec;
use super::value_encoding;
use crate::history::{Op, PollCall, PollResponse, PolledPartition, Response, SeekCall, SeekTo};

/// Backoff after a failed poll or assignment, so that a permanent error does not flood the history.
const ERROR_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of records to seek backwards. Bugs are most likely to affect recent records.
const SEEK_BACK_MAX: u64 = 1_000;

/// The range of offsets that a reader has read from one partition.
#[derive(Debug, Clone, Copy)]
struct ConsumedRange {
    /// The lowest offset read. A log may start at any offset.
    first: u64,
    /// One past the highest offset read.
    end: u64,
    /// Timestamp of one of the records read, used as a seek target.
    timestamp_ms: i64,
}

pub(super) struct PollingReaderWorker {
    worker: CommonWorkerState,
    spec: ReaderSpec,
    /// Number of consumers created so far.
    consumers_created: u32,
    read_ranges: BTreeMap<WorkloadPartition, ConsumedRange>,
}

impl PollingReaderWorker {
    pub(super) fn new(worker: CommonWorkerState, spec: ReaderSpec) -> Self {
        Self { worker, spec, consumers_created: 0, read_ranges: BTreeMap::new() }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        // The reader can stop between polls or during one, because dropping a poll loses no records.
        while !stop.is_cancelled() {
            let assigned = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                assigned = self.assign() => assigned,
            };
            match assigned {
                Ok(consumer) => self.read(consumer, &stop).await,
                Err(error) => {
                    tracing::debug!(worker = self.worker.number, %error, "failed to assign partitions");
                    self.worker.update_progress(|worker| worker.errors += 1);
                }
            }
            sleep_or_stop(ERROR_BACKOFF, &stop).await;
        }
    }

    /// Creates a consumer that starts at the beginning of every partition.
    async fn assign(&mut self) -> Result<Consumer, ClientError> {
        let client = Client::start(self.worker.config.clone())?;
        // An automatic offset reset would skip records silently. With `Error`, the reset is an explicit seek
        // that appears in the history.
        let config = ConsumerConfig { offset_reset: OffsetReset::Error, ..ConsumerConfig::default() };
        let mut consumer = client.consumer(config)?;
        let all = self.worker.partitions.iter().map(|partition| (&*partition.topic, partition.part));
        consumer.assign(all).await?;
        self.consumers_created += 1;
        for partition in Arc::clone(&self.worker.partitions).iter() {
            self.record_seek(partition, SeekTo::Earliest);
        }
        Ok(consumer)
    }

    /// Polls until `stop` is cancelled or the consumer must be replaced.
    async fn read(&mut self, mut consumer: Consumer, stop: &CancellationToken) {
        let mut seek_at = self.next_seek_time();
        loop {
            if seek_at.is_some_and(|at| at <= Instant::now()) {
                self.seek_randomly(&mut consumer);
                seek_at = self.next_seek_time();
            }
            let call = self.worker.begin_call(Op::Poll(PollCall { consumer: self.consumer_id() }));
            let polled = tokio::select! {
                biased;
                () = stop.cancelled() => None,
                polled = consumer.poll(self.spec.poll_timeout) => Some(polled),
            };
            match polled {
                None => return self.worker.recorder.fail(call, STOPPED),
                Some(Ok(records)) => {
                    let response = self.track_records(records);
                    self.worker.recorder.ok(call, Response::Poll(response));
                }
                Some(Err(error)) => {
                    self.worker.record_error(call, &error);
                    if matches!(error, ClientError::Closed) {
                        return;
                    }
                    sleep_or_stop(ERROR_BACKOFF, stop).await;
                    self.reset_positions(&mut consumer, &error);
                }
            }
        }
    }

    fn track_records(&mut self, records: Vec<ConsumedRecord>) -> PollResponse {
        let count = records.len() as u64;
        let parts = group_by_partition(&records);
        for record in records {
            let partition =
                self.worker.partitions.iter().find(|partition| {
                    partition.part == record.partition && *partition.topic == *record.topic
                });
            if let Some(partition) = partition {
                let (offset, timestamp_ms) = (record.offset, record.timestamp_ms);
                let initial = ConsumedRange { first: offset, end: offset + 1, timestamp_ms };
                let range = self.read_ranges.entry(partition.clone()).or_insert(initial);
                *range = ConsumedRange {
                    first: range.first.min(offset),
                    end: range.end.max(offset + 1),
                    timestamp_ms,
                };
            }
        }
        self.worker.update_progress(|worker| {
            worker.read += count;
            worker.successes += 1;
        });
        for part in &parts {
            let end = part.recs.last().map_or(0, |(offset, _)| offset + 1);
            self.worker.progress.update_partition(&part.topic, part.part, |partition| {
                partition.read += part.recs.len() as u64;
                partition.end = partition.end.max(end);
            });
        }
        PollResponse { parts }
    }

    /// Recovers from a poll error. The error does not identify the partition, so every position is set again.
    fn reset_positions(&mut self, consumer: &mut Consumer, error: &ClientError) {
        let is_out_of_range = error.code() == ErrorCode::OffsetOutOfRange;
        let positions = consumer.positions();
        for partition in Arc::clone(&self.worker.partitions).iter() {
            let position = positions
                .iter()
                .find(|(assigned, _)| {
                    assigned.topic == *partition.topic && assigned.partition.0 == partition.part
                })
                .and_then(|(_, offset)| *offset);
            match position {
                Some(offset) if !is_out_of_range => self.seek(consumer, partition, Position::Offset(offset)),
                _ => self.seek(consumer, partition, Position::Earliest),
            }
        }
    }

    fn seek_randomly(&mut self, consumer: &mut Consumer) {
        let partitions = Arc::clone(&self.worker.partitions);
        let Some(partition) = self.worker.rng.choose(&partitions) else { return };
        let choices = &mut self.worker.rng;
        let to = match (choices.below(8), self.read_ranges.get(partition)) {
            (0, _) => Position::Earliest,
            (1, _) => Position::Latest,
            (2, Some(range)) => Position::Timestamp(range.timestamp_ms),
            (_, Some(range)) => {
                let back = choices.below((range.end - range.first).min(SEEK_BACK_MAX) + 1);
                Position::Offset(range.end - back)
            }
            (_, None) => Position::Earliest,
        };
        self.seek(consumer, partition, to);
    }

    fn seek(&self, consumer: &mut Consumer, partition: &WorkloadPartition, to: Position) {
        if consumer.seek(&partition.topic, partition.part, to).is_ok() {
            self.record_seek(
                partition,
                match to {
                    Position::Earliest => SeekTo::Earliest,
                    Position::Offset(offset) => SeekTo::Offset(offset),
                    Position::Latest | Position::Timestamp(_) => SeekTo::Latest,
                },
            );
        }
    }

    fn record_seek(&self, partition: &WorkloadPartition, to: SeekTo) {
        let (topic, part) = (Arc::clone(&partition.topic), partition.part);
        let seek = SeekCall { consumer: self.consumer_id(), topic, part, to };
        self.worker.record_completed_call(Op::Seek(seek), Response::Seek);
    }

    fn next_seek_time(&mut self) -> Option<Instant> {
        let interval = self.spec.seek_every;
        (!interval.is_zero()).then(|| Instant::now() + self.worker.rng.jitter(interval))
    }

    fn consumer_id(&self) -> u64 {
        self.worker.session_id(self.consumers_created)
    }
}

/// Converts consumed records to their history form, grouped by partition.
pub(super) fn group_by_partition(records: &[ConsumedRecord]) -> Vec<PolledPartition> {
    let mut parts: Vec<PolledPartition> = Vec::new();
    for record in records {
        let value = value_encoding::decode(record.value.as_deref());
        let is_same_partition =
            |part: &&mut PolledPartition| part.part == record.partition && *part.topic == *record.topic;
        match parts.iter_mut().rev().find(is_same_partition) {
            Some(part) => part.recs.push((record.offset, value)),
            None => parts.push(PolledPartition {
                topic: Arc::clone(&record.topic),
                part: record.partition,
                recs: vec![(record.offset, value)],
                hw: None,
                start: None,
            }),
        }
    }
    parts
}

/// Sleeps for `duration`, or until `stop` is cancelled.
pub(super) async fn sleep_or_stop(duration: Duration, stop: &CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = tokio::time::sleep(duration) => {}
    }
}

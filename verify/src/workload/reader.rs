//! The reader: a worker that polls, occasionally seeks, and records the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, ConsumedRecord, Consumer, ConsumerConfig, OffsetReset, Position};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::error_code::ErrorCode;

use super::spec::ReaderSpec;
use super::value;
use super::worker::{Place, STOPPED, Worker};
use crate::history::{Answer, Op, Poll, PollAnswer, PolledPartition, Seek, SeekTo};

/// Backoff after a failed poll or assignment, so that a permanent error does not flood the history.
const ERROR_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of records to seek backwards. Bugs are most likely to affect recent records.
const SEEK_BACK_MAX: u64 = 1_000;

/// The range of offsets that a reader has read from one partition.
#[derive(Debug, Clone, Copy)]
struct Seen {
    /// The lowest offset read. A log may start at any offset.
    first: u64,
    /// One past the highest offset read.
    end: u64,
    /// Timestamp of one of the records read, used as a seek target.
    timestamp_ms: i64,
}

pub(super) struct Reader {
    worker: Worker,
    spec: ReaderSpec,
    /// Number of consumers created so far.
    consumers: u32,
    seen: BTreeMap<Place, Seen>,
}

impl Reader {
    pub(super) fn new(worker: Worker, spec: ReaderSpec) -> Self {
        Self { worker, spec, consumers: 0, seen: BTreeMap::new() }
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
                    self.worker.count(|worker| worker.errors += 1);
                }
            }
            pause(ERROR_PAUSE, &stop).await;
        }
    }

    /// Creates a consumer that starts at the beginning of every partition.
    async fn assign(&mut self) -> Result<Consumer, ClientError> {
        let client = Client::start(self.worker.config.clone())?;
        // An automatic offset reset would skip records silently. With `Error`, the reset is an explicit seek
        // that appears in the history.
        let config = ConsumerConfig { offset_reset: OffsetReset::Error, ..ConsumerConfig::default() };
        let mut consumer = client.consumer(config)?;
        let all = self.worker.places.iter().map(|place| (&*place.topic, place.part));
        consumer.assign(all).await?;
        self.consumers += 1;
        for place in Arc::clone(&self.worker.places).iter() {
            self.record_seek(place, SeekTo::Earliest);
        }
        Ok(consumer)
    }

    /// Polls until `stop` is cancelled or the consumer must be replaced.
    async fn read(&mut self, mut consumer: Consumer, stop: &CancellationToken) {
        let mut seek_at = self.next_seek();
        loop {
            if seek_at.is_some_and(|at| at <= Instant::now()) {
                self.seek_somewhere(&mut consumer);
                seek_at = self.next_seek();
            }
            let call = self.worker.begin(Op::Poll(Poll { consumer: self.session() }));
            let polled = tokio::select! {
                biased;
                () = stop.cancelled() => None,
                polled = consumer.poll(self.spec.poll) => Some(polled),
            };
            match polled {
                None => return self.worker.recorder.fail(call, STOPPED),
                Some(Ok(records)) => {
                    let answer = self.take(records);
                    self.worker.recorder.ok(call, Answer::Poll(answer));
                }
                Some(Err(error)) => {
                    self.worker.note_error(call, &error);
                    if matches!(error, ClientError::Closed) {
                        return;
                    }
                    pause(ERROR_PAUSE, stop).await;
                    self.go_on(&mut consumer, &error);
                }
            }
        }
    }

    fn take(&mut self, records: Vec<ConsumedRecord>) -> PollAnswer {
        let count = records.len() as u64;
        let parts = polled_parts(&records);
        for record in records {
            let place = self
                .worker
                .places
                .iter()
                .find(|place| place.part == record.partition && *place.topic == *record.topic);
            if let Some(place) = place {
                let (offset, timestamp_ms) = (record.offset, record.timestamp_ms);
                let fresh = Seen { first: offset, end: offset + 1, timestamp_ms };
                let seen = self.seen.entry(place.clone()).or_insert(fresh);
                *seen = Seen { first: seen.first.min(offset), end: seen.end.max(offset + 1), timestamp_ms };
            }
        }
        self.worker.count(|worker| {
            worker.read += count;
            worker.answers += 1;
        });
        for part in &parts {
            let end = part.recs.last().map_or(0, |(offset, _)| offset + 1);
            self.worker.progress.at(&part.topic, part.part, |partition| {
                partition.read += part.recs.len() as u64;
                partition.end = partition.end.max(end);
            });
        }
        PollAnswer { parts }
    }

    /// Recovers from a poll error. The error does not identify the partition, so every position is set again.
    fn go_on(&mut self, consumer: &mut Consumer, error: &ClientError) {
        let gone = error.code() == ErrorCode::OffsetOutOfRange;
        let positions = consumer.positions();
        for place in Arc::clone(&self.worker.places).iter() {
            let known = positions
                .iter()
                .find(|(at, _)| at.topic == *place.topic && at.partition.0 == place.part)
                .and_then(|(_, offset)| *offset);
            match known {
                Some(offset) if !gone => self.seek(consumer, place, Position::Offset(offset)),
                _ => self.seek(consumer, place, Position::Earliest),
            }
        }
    }

    fn seek_somewhere(&mut self, consumer: &mut Consumer) {
        let places = Arc::clone(&self.worker.places);
        let Some(place) = self.worker.choices.one_of(&places) else { return };
        let choices = &mut self.worker.choices;
        let to = match (choices.below(8), self.seen.get(place)) {
            (0, _) => Position::Earliest,
            (1, _) => Position::Latest,
            (2, Some(seen)) => Position::Timestamp(seen.timestamp_ms),
            (_, Some(seen)) => {
                let back = choices.below((seen.end - seen.first).min(SEEK_BACK_MAX) + 1);
                Position::Offset(seen.end - back)
            }
            (_, None) => Position::Earliest,
        };
        self.seek(consumer, place, to);
    }

    fn seek(&self, consumer: &mut Consumer, place: &Place, to: Position) {
        if consumer.seek(&place.topic, place.part, to).is_ok() {
            self.record_seek(
                place,
                match to {
                    Position::Earliest => SeekTo::Earliest,
                    Position::Offset(offset) => SeekTo::Offset(offset),
                    Position::Latest | Position::Timestamp(_) => SeekTo::Latest,
                },
            );
        }
    }

    fn record_seek(&self, place: &Place, to: SeekTo) {
        let (topic, part) = (Arc::clone(&place.topic), place.part);
        let seek = Seek { consumer: self.session(), topic, part, to };
        self.worker.did(Op::Seek(seek), Answer::Seek);
    }

    fn next_seek(&mut self) -> Option<Instant> {
        let every = self.spec.seek_every;
        (!every.is_zero()).then(|| Instant::now() + self.worker.choices.around(every))
    }

    fn session(&self) -> u64 {
        self.worker.session(self.consumers)
    }
}

/// Converts consumed records to their history form, grouped by partition.
pub(super) fn polled_parts(records: &[ConsumedRecord]) -> Vec<PolledPartition> {
    let mut parts: Vec<PolledPartition> = Vec::new();
    for record in records {
        let value = value::decode(record.value.as_deref());
        let known =
            |part: &&mut PolledPartition| part.part == record.partition && *part.topic == *record.topic;
        match parts.iter_mut().rev().find(known) {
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
pub(super) async fn pause(time: Duration, stop: &CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = tokio::time::sleep(time) => {}
    }
}

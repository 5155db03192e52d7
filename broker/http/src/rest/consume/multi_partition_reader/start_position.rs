//! Adds partitions to a reader, and resolves their start and end positions to offsets.

use std::collections::BTreeMap;
use std::ops::Range;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::TopicPartition;
use wire::place::LogPosition;

use super::{MultiPartitionReader, REQUEST_TIMEOUT, ReadEvent, missed_range};
use crate::rest::consume::cursor::ResumeCursor;
use crate::rest::consume::partition_bounds::{PartitionBounds, query_bounds};
use crate::rest::consume::partition_read_state::PartitionReadState;
use crate::rest::consume::pending_timestamp_lookups::offsets_for_times;
use crate::rest::framework::argument_lookup;
use crate::rest::last_n_records::{RecordChunkStream, find_newest};

/// The position at which a reader starts.
#[derive(Debug, Clone)]
pub(crate) enum StartPosition {
    /// The same position in every partition.
    At(LogPosition),
    /// Resume from a cursor. A partition that is not in the cursor, or whose topic has been recreated since,
    /// starts at its first record.
    After(ResumeCursor),
}

impl MultiPartitionReader {
    /// Adds partitions to read, up to `to` or indefinitely. `LogPosition::Before(n)` refers to the newest `n`
    /// records across all of them.
    pub(crate) async fn add(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
        to: Option<LogPosition>,
    ) -> Result<(), ApiError> {
        self.update_topic_ids(tps);
        let positions: Vec<LogPosition> = match start {
            StartPosition::At(position) => [Some(*position), to].into_iter().flatten().collect(),
            StartPosition::After(_) => to.into_iter().collect(),
        };
        let timestamps = self.timestamps(&positions);
        let bounds = query_bounds(&self.api, &self.context, tps, &timestamps).await?;
        let bounds = bounds.into_iter().collect::<Result<Vec<PartitionBounds>, ApiError>>()?;
        let start = &self.resolve_cursor_timestamps(tps, start).await?;
        self.add_with_bounds(tps, &bounds, start, to, &positions).await
    }

    /// Adds an offset range of a partition to read. The end is exclusive.
    pub(crate) fn add_range(&mut self, tp: TopicPartition, offsets: Range<u64>) {
        self.partitions.insert(tp, PartitionReadState::new(offsets.start, Some(offsets.end)));
    }

    /// Reads offset ranges to their ends, and skips records that were removed meanwhile.
    fn into_stream(mut self, ranges: Vec<(TopicPartition, Range<u64>)>) -> RecordChunkStream {
        for (tp, offsets) in ranges {
            self.add_range(tp, offsets);
        }
        Box::pin(futures::stream::try_unfold(self, |mut reader| async move {
            Ok(match reader.next(Instant::now()).await? {
                ReadEvent::Records(records) => Some((records, reader)),
                ReadEvent::MissedRange(_) => Some((Vec::new(), reader)),
                ReadEvent::CaughtUp | ReadEvent::Idle | ReadEvent::Done => None,
            })
        }))
    }

    /// Returns `start` with the timestamps in its cursor resolved to offsets. A cursor has timestamps for
    /// partitions that had no leader when it was issued.
    async fn resolve_cursor_timestamps(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
    ) -> Result<StartPosition, ApiError> {
        let StartPosition::After(cursor) = start else { return Ok(start.clone()) };
        let id_prefix = |tp: &TopicPartition| self.topic_ids.get(&tp.topic).copied();
        let timestamps: BTreeMap<TopicPartition, i64> = tps
            .iter()
            .filter_map(|tp| Some((tp.clone(), cursor.start_timestamp(tp, id_prefix(tp))?)))
            .collect_map();
        let mut cursor = cursor.clone();
        if !timestamps.is_empty() {
            let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
            for item in self.api.records.list_offsets(&context, offsets_for_times(&timestamps)).await? {
                let tp = TopicPartition { topic: item.topic, partition: item.partition };
                cursor.set(tp.clone(), id_prefix(&tp), item.result?.offset.0);
            }
        }
        Ok(StartPosition::After(cursor))
    }

    /// Like [`MultiPartitionReader::add`], but with no end. A partition without a leader does not block the others; it is
    /// read once it has a leader.
    pub(crate) async fn follow(
        &mut self,
        tps: &[TopicPartition],
        start: &StartPosition,
    ) -> Result<(), ApiError> {
        self.update_topic_ids(tps);
        let now_ms = self.api.access.now_ms();
        let positions: Vec<LogPosition> =
            if let StartPosition::At(position) = start { vec![*position] } else { Vec::new() };
        let found = query_bounds(&self.api, &self.context, tps, &self.timestamps(&positions)).await?;
        let (mut with_leader, mut known, mut failed) = (Vec::new(), Vec::new(), None);
        for (tp, found) in tps.iter().zip(found) {
            let id_prefix = self.topic_ids.get(&tp.topic).copied();
            let time = if let StartPosition::After(cursor) = start {
                cursor.start_timestamp(tp, id_prefix)
            } else {
                None
            };
            match (found, time) {
                (_, Some(from_ms)) => self.pending_seeks.insert(tp.clone(), from_ms),
                (Ok(bounds), None) => {
                    with_leader.push(tp.clone());
                    known.push(bounds);
                }
                (Err(error), None) if error.retriable() => {
                    self.follow_leaderless(tp, start, now_ms);
                    failed = Some(error);
                }
                (Err(error), None) => return Err(error),
            }
        }
        if failed.is_some() {
            self.errors.extend(failed.clone());
            // The error is already queued above, so record it as reported.
            _ = self.pending_seeks.dedup_error(failed);
        }
        self.add_with_bounds(&with_leader, &known, start, None, &positions).await
    }

    /// Adds a partition that currently has no leader. `now_ms` is when the client requested it.
    fn follow_leaderless(&mut self, tp: &TopicPartition, start: &StartPosition, now_ms: i64) {
        let from_ms = match start {
            StartPosition::After(cursor) => {
                let next = cursor.next_offset(tp, self.topic_ids.get(&tp.topic).copied());
                return self.add_from_offset(tp.clone(), next);
            }
            StartPosition::At(LogPosition::Earliest) => return self.add_from_offset(tp.clone(), None),
            StartPosition::At(LogPosition::Offset(offset)) => {
                self.partitions.insert(tp.clone(), PartitionReadState::new(*offset, None));
                return;
            }
            StartPosition::At(LogPosition::Time(ms)) => *ms,
            StartPosition::At(LogPosition::Ago(ms)) => argument_lookup::timestamp_ago(&self.api, *ms),
            StartPosition::At(LogPosition::Latest | LogPosition::Before(_)) => now_ms,
        };
        self.pending_seeks.insert(tp.clone(), from_ms);
    }

    /// Adds partitions whose bounds are known.
    async fn add_with_bounds(
        &mut self,
        tps: &[TopicPartition],
        bounds: &[PartitionBounds],
        start: &StartPosition,
        to: Option<LogPosition>,
        positions: &[LogPosition],
    ) -> Result<(), ApiError> {
        let mut newest: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for position in positions {
            if let LogPosition::Before(count) = position {
                let logs: Vec<_> = bounds.iter().map(|bounds| bounds.first..bounds.end).collect();
                let (api, context) = (&self.api, &self.context);
                let read = |ranges| Self::new(api.clone(), context.clone()).into_stream(ranges);
                newest.insert(
                    *count,
                    find_newest(read, |tp| api.records.offset_gaps(tp), tps, &logs, *count).await?,
                );
            }
        }
        for (index, (tp, bounds)) in tps.iter().zip(bounds).enumerate() {
            let mut timestamps = bounds.timestamp_offsets.iter().copied();
            let mut offset = |position: LogPosition| {
                let requested = match position {
                    LogPosition::Earliest => bounds.first,
                    LogPosition::Latest => bounds.end,
                    LogPosition::Offset(offset) => offset,
                    LogPosition::Before(count) => {
                        *newest.get(&count).and_then(|starts| starts.get(index)).unwrap_or(&bounds.end)
                    }
                    LogPosition::Time(_) | LogPosition::Ago(_) => timestamps.next().unwrap_or(bounds.end),
                };
                requested.clamp(bounds.first, bounds.end.max(bounds.first))
            };
            let next = match start {
                StartPosition::At(position) => offset(*position),
                StartPosition::After(cursor) => {
                    let next = cursor.next_offset(tp, self.topic_ids.get(&tp.topic).copied());
                    let next = next.unwrap_or(bounds.first);
                    self.missed.extend(missed_range(tp, next, bounds.first));
                    next.max(bounds.first)
                }
            };
            let end = match to {
                // The cursor is past the end: either a new leader does not know its high watermark yet, or
                // the topic was recreated and is shorter. Reading one more record makes the leader resolve
                // which it is.
                Some(LogPosition::Latest) if next > bounds.end => Some(next.saturating_add(1)),
                to => to.map(&mut offset),
            };
            let state = PartitionReadState::new(next, end);
            self.partitions.insert(tp.clone(), state);
        }
        // The in-flight catch-up fetch does not include the new partitions.
        self.catch_up_fetch = None;
        self.refresh_metadata();
        Ok(())
    }

    /// Adds a partition to read indefinitely, from `next` or else from its first record.
    pub(crate) fn add_from_offset(&mut self, tp: TopicPartition, next: Option<u64>) {
        let state = PartitionReadState {
            is_contiguous: next.is_some(),
            ..PartitionReadState::new(next.unwrap_or(0), None)
        };
        self.partitions.insert(tp, state);
        self.catch_up_fetch = None;
        self.refresh_metadata();
    }

    /// Returns the timestamps of the time-based positions, in order.
    fn timestamps(&self, positions: &[LogPosition]) -> Vec<i64> {
        let time = |position: &LogPosition| match position {
            LogPosition::Time(ms) => Some(*ms),
            LogPosition::Ago(ms) => Some(argument_lookup::timestamp_ago(&self.api, *ms)),
            _ => None,
        };
        positions.iter().filter_map(time).collect()
    }
}

//! Resolves `--from` and `--to` into an offset range for each partition by querying the partition leaders.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use client::{Client, ClientError, ConsumerConfig, Position, TopicPartition};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::limits::OFFSET_GAP_MIN;
use wire::place::{LogPosition, Range};

use super::args::ConsumeArgs;
use super::notices::NoticeReporter;
use crate::exit_codes::{CommandFailure, UNAVAILABLE, exit_code};
use crate::output::join_truncated;
use crate::relative_time_resolution;
use crate::value_syntax::pluralize;

/// Maximum time that one poll waits for records.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Poll timeout during a backward search. It is short because a poll does not return early if it only skips
/// transaction markers.
const SEARCH_POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of partitions listed in a message.
const MAX_LISTED_PARTITIONS: usize = 8;
/// Maximum number of partitions searched concurrently for their last records.
const CONCURRENT_SEARCHES: usize = 16;

/// The offsets of a partition that remain to be read. `end` is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RemainingOffsetRange {
    pub(super) next: u64,
    pub(super) end: u64,
}

impl RemainingOffsetRange {
    pub(super) fn is_exhausted(&self) -> bool {
        self.next >= self.end
    }
}

/// The partitions that are currently unavailable, each with its error.
pub(super) type UnavailablePartitions = BTreeMap<TopicPartition, ApiError>;

/// The offset ranges that `consume` reads, and the partitions whose range could not be resolved.
#[derive(Debug, Default)]
pub(super) struct ResolvedOffsetRanges {
    pub(super) ranges: BTreeMap<u32, RemainingOffsetRange>,
    pub(super) missing: UnavailablePartitions,
}

impl ResolvedOffsetRanges {
    /// Resolves the range from `--from` to `--to`, or to the current end. `lookup` is the client and the
    /// timeout for offset lookups.
    ///
    /// # Errors
    /// Fails if the topic or a partition does not exist, or if a position is invalid.
    pub(super) async fn resolve(
        lookup: (&Client, Duration),
        args: &ConsumeArgs,
    ) -> Result<Self, CommandFailure> {
        let partitions = selected_partitions(lookup.0, args).await?;
        let range = args.from.unwrap_or(Range { from: None, to: None });
        let (from, to) = (
            range.from.unwrap_or(LogPosition::Earliest),
            range.to.or(args.to).unwrap_or(LogPosition::Latest),
        );
        let bounds = SelectedPartitionOffsets::fetch(lookup, &partitions).await?;
        let (begin, end) = (bounds.resolve(from).await?, bounds.resolve(to).await?);
        let mut plan = Self::default();
        for (topic_partition, begin) in begin {
            let offset_range = end.get(&topic_partition).map_or_else(
                || Err(no_leader(&topic_partition)),
                |end| Ok(RemainingOffsetRange { next: begin.clone()?, end: end.clone()? }),
            );
            match offset_range {
                Ok(offset_range) => drop(plan.ranges.insert(topic_partition.partition.0, offset_range)),
                Err(error) => drop(plan.missing.insert(topic_partition, error)),
            }
        }
        Ok(plan)
    }
}

/// Returns the partitions selected with `--partition`, or all partitions if none were selected.
///
/// # Errors
/// Fails if the topic or a selected partition does not exist.
pub(super) async fn selected_partitions(
    client: &Client,
    args: &ConsumeArgs,
) -> Result<Vec<TopicPartition>, CommandFailure> {
    let count = client.partitions(&args.topic).await?;
    let selected: Vec<u32> =
        if args.partition.is_empty() { (0..count).collect() } else { args.partition.clone() };
    if let Some(missing) = selected.iter().find(|partition| **partition >= count) {
        let message = format!(
            "topic {:?} has no partition {missing}: its partition count is {count}, numbered from 0",
            args.topic
        );
        return Err(CommandFailure::new(ErrorCode::UnknownPartition, message));
    }
    let topic_partition =
        |partition| TopicPartition { topic: args.topic.clone(), partition: PartitionIndex(partition) };
    Ok(selected.into_iter().map(topic_partition).collect())
}

/// Returns an error that lists the partitions that could not be read, or `Ok` if there are none.
pub(super) fn check_all_read(missing: &UnavailablePartitions) -> Result<(), CommandFailure> {
    let Some((first, error)) = missing.first_key_value() else { return Ok(()) };
    // An unreachable leader can cause many different errors. Always report one that marks the failure as
    // worth retrying.
    let is_unavailable_code = exit_code(error.code) == UNAVAILABLE;
    let code = if is_unavailable_code { error.code } else { ErrorCode::Unavailable };
    let message = format!(
        "{} could not be read: {}",
        pluralize(missing.len() as u64, "partition"),
        format_unavailable(missing)
    );
    Err(CommandFailure::Api(
        ApiError::new(code, message)
            .reason(format!("{error:#}; all other partitions were read to the end"))
            .hint(format!("to see their replicas: altair-cli topic describe {}", first.topic)),
    ))
}

pub(super) fn format_unavailable(missing: &UnavailablePartitions) -> String {
    let names: Vec<String> = missing.keys().map(ToString::to_string).collect();
    join_truncated(&names, MAX_LISTED_PARTITIONS, ", ")
}

/// The offset of each partition, or the error that prevented its lookup.
pub(super) type OffsetLookupResults = BTreeMap<TopicPartition, Result<u64, ApiError>>;

/// Resolves `position` to an offset in each partition.
///
/// # Errors
/// Fails on a non-retriable error. Retriable errors are returned per partition.
pub(super) async fn resolve_offsets(
    lookup: (&Client, Duration),
    partitions: &[TopicPartition],
    position: Position,
) -> Result<OffsetLookupResults, CommandFailure> {
    let (client, timeout) = lookup;
    let consumer = client.consumer(ConsumerConfig::default())?;
    let found = consumer.find_offsets(partitions, position, timeout).await;
    let classify = |(topic_partition, found): (TopicPartition, Result<u64, ClientError>)| match found {
        Ok(offset) => Ok((topic_partition, Ok(offset))),
        Err(error) if error.retriable() => Ok((topic_partition, Err(error.into_api()))),
        Err(error) => Err(error.into()),
    };
    found.into_iter().map(classify).collect()
}

/// The current start and end offsets of the selected partitions.
struct SelectedPartitionOffsets<'a> {
    lookup: (&'a Client, Duration),
    begin: OffsetLookupResults,
    end: OffsetLookupResults,
}

impl<'a> SelectedPartitionOffsets<'a> {
    async fn fetch(
        lookup: (&'a Client, Duration),
        partitions: &[TopicPartition],
    ) -> Result<Self, CommandFailure> {
        let (begin, end) = tokio::try_join!(
            resolve_offsets(lookup, partitions, Position::Earliest),
            resolve_offsets(lookup, partitions, Position::Latest)
        )?;
        Ok(Self { lookup, begin, end })
    }

    /// Resolves a command-line position to an offset in each partition.
    async fn resolve(&self, position: LogPosition) -> Result<OffsetLookupResults, CommandFailure> {
        let at_time = match position {
            LogPosition::Earliest => return Ok(self.begin.clone()),
            LogPosition::Latest => return Ok(self.end.clone()),
            LogPosition::Offset(offset) => {
                return self.map(|begin, end| clamp_offset(offset, begin, end, self.begin.len()));
            }
            LogPosition::Before(n) => return self.before_end(n).await,
            LogPosition::Time(ms) => ms,
            LogPosition::Ago(ms) => relative_time_resolution::ago(self.lookup.0, ms).await?,
        };
        let partitions: Vec<TopicPartition> = self.begin.keys().cloned().collect();
        resolve_offsets(self.lookup, &partitions, Position::Timestamp(at_time)).await
    }

    /// Finds the offset at which the last `count` records of each partition start.
    async fn before_end(&self, count: u64) -> Result<OffsetLookupResults, CommandFailure> {
        let ends = self.map(|_, end| Ok(end))?;
        let search = |(topic_partition, end): (TopicPartition, Result<u64, ApiError>)| async move {
            let (Some(Ok(begin)), Ok(last)) = (self.begin.get(&topic_partition), &end) else {
                return Ok((topic_partition, end));
            };
            match find_last_records(self.lookup, &topic_partition, *begin..*last, count).await {
                Ok(offset) => Ok((topic_partition, Ok(offset))),
                Err(error) if error.retriable() => Ok((topic_partition, Err(error))),
                Err(error) => Err(CommandFailure::Api(error)),
            }
        };
        stream::iter(ends).map(search).buffer_unordered(CONCURRENT_SEARCHES).try_collect().await
    }

    fn map(
        &self,
        offset: impl Fn(u64, u64) -> Result<u64, CommandFailure>,
    ) -> Result<OffsetLookupResults, CommandFailure> {
        let resolve_one = |(topic_partition, begin): (&TopicPartition, &Result<u64, ApiError>)| {
            let found = match (begin, self.end.get(topic_partition)) {
                (Ok(begin), Some(Ok(end))) => Ok(offset(*begin, *end)?),
                (Err(error), _) | (_, Some(Err(error))) => Err(error.clone()),
                (_, None) => Err(no_leader(topic_partition)),
            };
            Ok((topic_partition.clone(), found))
        };
        self.begin.iter().map(resolve_one).collect()
    }
}

/// Finds the offset at which the last `count` records in the range `unread` start. Transaction markers,
/// aborted batches and compaction leave gaps between offsets, so the partition is read backwards, in windows
/// of doubling size, until enough records are found.
pub(crate) async fn find_last_records(
    (client, timeout): (&Client, Duration),
    topic_partition: &TopicPartition,
    mut unread: std::ops::Range<u64>,
    count: u64,
) -> Result<u64, ApiError> {
    let mut consumer = client.consumer(ConsumerConfig::default()).map_err(ClientError::into_api)?;
    let notices = NoticeReporter::default();
    consumer.on_notice(notices.listener());
    // Returns the offsets of the last `limit` records in `start..end`, or without a limit, those of the first poll.
    let mut read = async |start: u64, end: u64, limit: Option<u64>| {
        consumer
            .assign([(topic_partition.topic.as_str(), topic_partition.partition.0)])
            .await
            .map_err(ClientError::into_api)?;
        consumer
            .seek(&topic_partition.topic, topic_partition.partition.0, Position::Offset(start))
            .map_err(ClientError::into_api)?;
        let (mut found, mut next, mut last_progress) = (VecDeque::new(), start, Instant::now());
        while next < end && (limit.is_some() || found.is_empty()) {
            let records = consumer.poll(SEARCH_POLL_TIMEOUT).await.map_err(ClientError::into_api)?;
            notices.record_progress(&records);
            found.extend(records.iter().map(|record| record.offset).filter(|offset| *offset < end));
            found.drain(
                ..found.len().saturating_sub(
                    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX),
                ),
            );
            match consumer.positions().remove(topic_partition).flatten().filter(|position| *position > next) {
                Some(position) => (next, last_progress) = (position, Instant::now()),
                None if last_progress.elapsed() > timeout => {
                    let message = format!("timed out reading records from {topic_partition}");
                    return Err(notices
                        .remote_error()
                        .unwrap_or_else(|| ApiError::new(ErrorCode::Timeout, message)));
                }
                None => {}
            }
        }
        Ok(found)
    };
    let (mut missing, mut window) = (count, count);
    while missing > 0 {
        if unread.end.saturating_sub(unread.start) <= missing {
            return Ok(unread.start);
        }
        let start = unread.end.saturating_sub(window).max(unread.start);
        let found = read(start, unread.end, Some(missing)).await?;
        missing -= found.len() as u64;
        unread.end = found.front().copied().unwrap_or(start);
        window = window.saturating_mul(2);
        if found.is_empty() && window >= OFFSET_GAP_MIN {
            // A window that has grown to the size of a gap would cover the whole log, so bisect to find the gap's start.
            let mut low = unread.start;
            while low < unread.end {
                let middle = low.midpoint(unread.end);
                match read(middle, unread.end, None).await?.back() {
                    Some(last) => low = last + 1,
                    None => unread.end = middle,
                }
            }
            window = missing;
        }
    }
    Ok(unread.end)
}

fn no_leader(topic_partition: &TopicPartition) -> ApiError {
    ApiError::new(ErrorCode::NoLeader, format!("{topic_partition} currently has no leader"))
}

/// Clamps `offset` to the partition's range when several partitions are read. With a single partition, an
/// out-of-range offset is an error.
fn clamp_offset(offset: u64, begin: u64, end: u64, partition_count: usize) -> Result<u64, CommandFailure> {
    if partition_count > 1 || (begin..=end).contains(&offset) {
        return Ok(offset.clamp(begin, end.max(begin)));
    }
    let message = format!("offset {offset} is out of range: the partition has offsets {begin} to {end}");
    Err(CommandFailure::Api(ApiError::new(ErrorCode::OffsetOutOfRange, message).hint(format!(
        "use --from {begin}..{end}; records after an open transaction become visible when it ends"
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_offset_fails_for_one_partition_and_is_clamped_for_several() {
        assert_eq!(clamp_offset(5, 0, 10, 1).unwrap(), 5);
        assert_eq!(clamp_offset(10, 0, 10, 1).unwrap(), 10);
        assert!(clamp_offset(11, 0, 10, 1).is_err());
        assert!(clamp_offset(1, 2, 10, 1).is_err());
        assert_eq!(clamp_offset(11, 0, 10, 2).unwrap(), 10);
        assert_eq!(clamp_offset(1, 2, 10, 2).unwrap(), 2);
    }

    #[test]
    fn leaderless_partitions_are_listed_and_reported_as_unavailable() {
        let partition = |n| TopicPartition { topic: "t".into(), partition: PartitionIndex(n) };
        assert!(check_all_read(&UnavailablePartitions::new()).is_ok());
        let unavailable = |n| (partition(n), ApiError::new(ErrorCode::OutcomeUnknown, "no response"));
        let Err(CommandFailure::Api(error)) = check_all_read(&(0..10).map(unavailable).collect()) else {
            panic!("expected an API error")
        };
        assert_eq!(exit_code(error.code), UNAVAILABLE);
        assert!(error.message.ends_with("t/6, t/7 and 2 more"), "{error}");
    }
}

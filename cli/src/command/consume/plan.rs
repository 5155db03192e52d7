//! Resolves `--from` and `--to` into an offset range for each partition by querying the partition leaders.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use client::{Client, ClientError, ConsumerConfig, Position, TopicPartition};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::place::{Place, Range};

use crate::args::Consume;
use crate::brokers_time;
use crate::convert::counted;
use crate::exit::{Failure, UNAVAILABLE, exit_code};
use crate::output::first_of;

/// Maximum time that one poll waits for records.
pub(super) const POLL: Duration = Duration::from_millis(500);
/// Poll timeout during a backward search. It is short because a poll does not return early if it only skips
/// transaction markers.
const SEARCH_POLL: Duration = Duration::from_millis(20);
/// Maximum number of partitions listed in a message.
const NAMED_MAX: usize = 8;
/// Maximum number of partitions searched concurrently for their last records.
const CONCURRENT_SEARCHES: usize = 16;

/// The offsets of a partition that remain to be read. `end` is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) next: u64,
    pub(super) end: u64,
}

impl Span {
    pub(super) fn is_read(&self) -> bool {
        self.next >= self.end
    }
}

/// The partitions that are currently unavailable, each with its error.
pub(super) type Missing = BTreeMap<TopicPartition, ApiError>;

/// The offset ranges that `consume` reads, and the partitions whose range could not be resolved.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) spans: BTreeMap<u32, Span>,
    pub(super) missing: Missing,
}

impl Plan {
    /// Resolves the range from `--from` to `--to`, or to the current end. `lookup` is the client and the
    /// timeout for offset lookups.
    ///
    /// # Errors
    /// Fails if the topic or a partition does not exist, or if a position is invalid.
    pub(super) async fn of(asking: (&Client, Duration), args: &Consume) -> Result<Self, Failure> {
        let of = chosen(asking.0, args).await?;
        let range = args.from.unwrap_or(Range { from: None, to: None });
        let (from, to) =
            (range.from.unwrap_or(Place::Earliest), range.to.or(args.to).unwrap_or(Place::Latest));
        let bounds = Bounds::ask(asking, &of).await?;
        let (begin, end) = (bounds.resolve(from).await?, bounds.resolve(to).await?);
        let mut plan = Self::default();
        for (at, begin) in begin {
            let span = end.get(&at).map_or_else(
                || Err(no_leader(&at)),
                |end| Ok(Span { next: begin.clone()?, end: end.clone()? }),
            );
            match span {
                Ok(span) => drop(plan.spans.insert(at.partition.0, span)),
                Err(error) => drop(plan.missing.insert(at, error)),
            }
        }
        Ok(plan)
    }
}

/// Returns the partitions selected with `--partition`, or all partitions if none were selected.
///
/// # Errors
/// Fails if the topic or a selected partition does not exist.
pub(super) async fn chosen(client: &Client, args: &Consume) -> Result<Vec<TopicPartition>, Failure> {
    let count = client.partitions(&args.topic).await?;
    let chosen: Vec<u32> =
        if args.partition.is_empty() { (0..count).collect() } else { args.partition.clone() };
    if let Some(missing) = chosen.iter().find(|partition| **partition >= count) {
        let message = format!(
            "topic {:?} has no partition {missing}: its partition count is {count}, numbered from 0",
            args.topic
        );
        return Err(Failure::new(ErrorCode::UnknownPartition, message));
    }
    let at = |partition| TopicPartition { topic: args.topic.clone(), partition: PartitionIndex(partition) };
    Ok(chosen.into_iter().map(at).collect())
}

/// Returns an error that lists the partitions that could not be read, or `Ok` if there are none.
pub(super) fn unread(missing: &Missing) -> Result<(), Failure> {
    let Some((first, error)) = missing.first_key_value() else { return Ok(()) };
    // An unreachable leader can cause many different errors. Always report one that marks the failure as
    // worth retrying.
    let is_named = exit_code(error.code) == UNAVAILABLE;
    let code = if is_named { error.code } else { ErrorCode::Unavailable };
    let message =
        format!("{} could not be read: {}", counted(missing.len() as u64, "partition"), named(missing));
    Err(Failure::Api(
        ApiError::new(code, message)
            .reason(format!("{error:#}; all other partitions were read to the end"))
            .hint(format!("to see their replicas: altair-cli topic describe {}", first.topic)),
    ))
}

pub(super) fn named(missing: &Missing) -> String {
    let names: Vec<String> = missing.keys().map(ToString::to_string).collect();
    first_of(&names, NAMED_MAX, ", ")
}

/// The offset of each partition, or the error that prevented its lookup.
pub(super) type Offsets = BTreeMap<TopicPartition, Result<u64, ApiError>>;

/// Resolves `position` to an offset in each partition.
///
/// # Errors
/// Fails on a non-retriable error. Retriable errors are returned per partition.
pub(super) async fn offsets(
    asking: (&Client, Duration),
    of: &[TopicPartition],
    position: Position,
) -> Result<Offsets, Failure> {
    let (client, patience) = asking;
    let consumer = client.consumer(ConsumerConfig::default())?;
    let found = consumer.find_offsets(of, position, patience).await;
    let one = |(at, found): (TopicPartition, Result<u64, ClientError>)| match found {
        Ok(offset) => Ok((at, Ok(offset))),
        Err(error) if error.retriable() => Ok((at, Err(error.into_api()))),
        Err(error) => Err(error.into()),
    };
    found.into_iter().map(one).collect()
}

/// The current start and end offsets of the selected partitions.
struct Bounds<'a> {
    asking: (&'a Client, Duration),
    begin: Offsets,
    end: Offsets,
}

impl<'a> Bounds<'a> {
    async fn ask(asking: (&'a Client, Duration), of: &[TopicPartition]) -> Result<Self, Failure> {
        let (begin, end) =
            tokio::try_join!(offsets(asking, of, Position::Earliest), offsets(asking, of, Position::Latest))?;
        Ok(Self { asking, begin, end })
    }

    /// Resolves a command-line position to an offset in each partition.
    async fn resolve(&self, place: Place) -> Result<Offsets, Failure> {
        let at_time = match place {
            Place::Earliest => return Ok(self.begin.clone()),
            Place::Latest => return Ok(self.end.clone()),
            Place::Offset(offset) => {
                return self.map(|begin, end| clamp(offset, begin, end, self.begin.len()));
            }
            Place::Before(n) => return self.before_end(n).await,
            Place::Time(ms) => ms,
            Place::Ago(ms) => brokers_time::ago(self.asking.0, ms).await?,
        };
        let of: Vec<TopicPartition> = self.begin.keys().cloned().collect();
        offsets(self.asking, &of, Position::Timestamp(at_time)).await
    }

    /// Finds the offset at which the last `count` records of each partition start.
    async fn before_end(&self, count: u64) -> Result<Offsets, Failure> {
        let ends = self.map(|_, end| Ok(end))?;
        let search = |(at, end): (TopicPartition, Result<u64, ApiError>)| async move {
            let (Some(Ok(begin)), Ok(last)) = (self.begin.get(&at), &end) else { return Ok((at, end)) };
            match find_last_records(self.asking, &at, *begin..*last, count).await {
                Ok(offset) => Ok((at, Ok(offset))),
                Err(error) if error.retriable() => Ok((at, Err(error))),
                Err(error) => Err(Failure::Api(error)),
            }
        };
        stream::iter(ends).map(search).buffer_unordered(CONCURRENT_SEARCHES).try_collect().await
    }

    fn map(&self, offset: impl Fn(u64, u64) -> Result<u64, Failure>) -> Result<Offsets, Failure> {
        let of = |(at, begin): (&TopicPartition, &Result<u64, ApiError>)| {
            let found = match (begin, self.end.get(at)) {
                (Ok(begin), Some(Ok(end))) => Ok(offset(*begin, *end)?),
                (Err(error), _) | (_, Some(Err(error))) => Err(error.clone()),
                (_, None) => Err(no_leader(at)),
            };
            Ok((at.clone(), found))
        };
        self.begin.iter().map(of).collect()
    }
}

/// Finds the offset at which the last `count` records in the range `unread` start. Transaction markers,
/// aborted batches and compaction leave gaps between offsets, so the partition is read backwards, in windows
/// of doubling size, until enough records are found.
async fn find_last_records(
    (client, timeout): (&Client, Duration),
    at: &TopicPartition,
    mut unread: std::ops::Range<u64>,
    count: u64,
) -> Result<u64, ApiError> {
    let mut consumer = client.consumer(ConsumerConfig::default()).map_err(ClientError::into_api)?;
    let (mut missing, mut window) = (count, count);
    while missing > 0 {
        if unread.end.saturating_sub(unread.start) <= missing {
            return Ok(unread.start);
        }
        let start = unread.end.saturating_sub(window).max(unread.start);
        consumer.assign([(at.topic.as_str(), at.partition.0)]).await.map_err(ClientError::into_api)?;
        consumer.seek(&at.topic, at.partition.0, Position::Offset(start)).map_err(ClientError::into_api)?;
        let (mut found, mut next, mut last_progress) = (VecDeque::new(), start, Instant::now());
        while next < unread.end {
            let records = consumer.poll(SEARCH_POLL).await.map_err(ClientError::into_api)?;
            found.extend(records.iter().map(|record| record.offset).filter(|offset| *offset < unread.end));
            found.drain(..found.len().saturating_sub(usize::try_from(missing).unwrap_or(usize::MAX)));
            match consumer.positions().remove(at).flatten().filter(|position| *position > next) {
                Some(position) => (next, last_progress) = (position, Instant::now()),
                None if last_progress.elapsed() > timeout => {
                    return Err(ApiError::new(
                        ErrorCode::Timeout,
                        format!("timed out reading records from {at}"),
                    ));
                }
                None => {}
            }
        }
        missing -= found.len() as u64;
        unread.end = found.front().copied().unwrap_or(start);
        window = window.saturating_mul(2);
    }
    Ok(unread.end)
}

fn no_leader(at: &TopicPartition) -> ApiError {
    ApiError::new(ErrorCode::NoLeader, format!("{at} currently has no leader"))
}

/// Clamps `offset` to the partition's range when several partitions are read. With a single partition, an
/// out-of-range offset is an error.
fn clamp(offset: u64, begin: u64, end: u64, of: usize) -> Result<u64, Failure> {
    if of > 1 || (begin..=end).contains(&offset) {
        return Ok(offset.clamp(begin, end.max(begin)));
    }
    let message = format!("offset {offset} is out of range: the partition has offsets {begin} to {end}");
    Err(Failure::Api(ApiError::new(ErrorCode::OffsetOutOfRange, message).hint(format!(
        "use --from {begin}..{end}; records after an open transaction become visible when it ends"
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_outside_a_single_partition_is_an_error_and_several_are_read_as_far_as_they_go() {
        assert_eq!(clamp(5, 0, 10, 1).unwrap(), 5);
        assert_eq!(clamp(10, 0, 10, 1).unwrap(), 10);
        assert!(clamp(11, 0, 10, 1).is_err());
        assert!(clamp(1, 2, 10, 1).is_err());
        assert_eq!(clamp(11, 0, 10, 2).unwrap(), 10);
        assert_eq!(clamp(1, 2, 10, 2).unwrap(), 2);
    }

    #[test]
    fn partitions_that_nobody_leads_are_named_and_worth_another_try() {
        let at = |n| TopicPartition { topic: "t".into(), partition: PartitionIndex(n) };
        assert!(unread(&Missing::new()).is_ok());
        let lost = |n| (at(n), ApiError::new(ErrorCode::OutcomeUnknown, "no response"));
        let Err(Failure::Api(error)) = unread(&(0..10).map(lost).collect()) else {
            panic!("expected an API error")
        };
        assert_eq!(exit_code(error.code), UNAVAILABLE);
        assert!(error.message.ends_with("t/6, t/7 and 2 more"), "{error}");
    }
}

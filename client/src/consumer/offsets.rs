//! Looks up partition offsets (earliest, latest or by timestamp). Each leader gets one request for all its
//! partitions, and a failure for one partition does not affect the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use tonic::Request;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::record::{Position, place};
use crate::core::ClientCore;
use crate::error::ClientError;
use crate::metadata::Route;
use crate::retry::{Backoff, unanswered};

/// Maximum number of partitions in one call; a broker accepts 10,000.
pub(super) const PARTITIONS_MAX: usize = 5_000;

/// Timeout of the first attempt. It is short so that an unresponsive leader does not delay discovering its
/// successor.
const ATTEMPT: Duration = Duration::from_secs(2);

/// Upper bound of the attempt timeout, which grows after each failure to accommodate a slow broker.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// An offset lookup for one partition.
pub(super) type Query = (TopicPartition, Position);

/// The per-partition results from one leader.
pub(super) type Answers = Vec<(TopicPartition, Result<pb::PartitionOffset, ApiError>)>;

/// The offset or error for each partition.
pub(super) type Offsets = BTreeMap<TopicPartition, Result<u64, ClientError>>;

/// Looks up offsets of many partitions. Failures are retried until `deadline`.
pub(super) async fn list(
    core: &ClientCore,
    of: &[TopicPartition],
    position: Position,
    linearizable: bool,
    deadline: Instant,
) -> Offsets {
    let (mut found, mut open) = known(core, of, deadline).await;
    let mut backoff = Backoff::default();
    while !open.is_empty() {
        let attempt = ATTEMPT.saturating_mul(backoff.attempts() + 1).min(ATTEMPT_MAX);
        let mut failed = Vec::new();
        for (at, answer) in ask_leaders(core, open, position, linearizable, attempt).await {
            match answer {
                Err(error) if error.retriable() => failed.push((at, error)),
                answer => drop(found.insert(at, answer.map_err(ClientError::Failed))),
            }
        }
        let advised = failed.iter().map(|(_, error)| error.retry_after_ms).min().unwrap_or(0);
        let is_last = failed.is_empty() || backoff.attempts() >= core.config.retry.retries;
        let wait = backoff.next(&core.config.retry, &core.random, advised);
        if is_last || Instant::now() + wait >= deadline {
            found.extend(failed.into_iter().map(|(at, error)| (at, Err(ClientError::Failed(error)))));
            break;
        }
        tokio::time::sleep(wait).await;
        open = failed.into_iter().map(|(at, _)| at).collect();
    }
    found
}

/// Returns an error for each partition whose topic could not be looked up, and the set of remaining
/// partitions.
async fn known(
    core: &ClientCore,
    of: &[TopicPartition],
    deadline: Instant,
) -> (Offsets, BTreeSet<TopicPartition>) {
    let topics: BTreeSet<&str> = of.iter().map(|at| at.topic.as_str()).collect();
    let looked =
        topics.into_iter().map(|topic| async move { (topic, core.metadata.topic(topic, deadline).await) });
    let looked: BTreeMap<&str, Result<u32, ClientError>> = join_all(looked).await.into_iter().collect();
    let (mut failed, mut open) = (Offsets::new(), BTreeSet::new());
    for at in of {
        match &looked[at.topic.as_str()] {
            Err(error) => drop(failed.insert(at.clone(), Err(error.clone()))),
            Ok(_) => drop(open.insert(at.clone())),
        }
    }
    (failed, open)
}

/// Makes one attempt, querying all leaders concurrently.
async fn ask_leaders(
    core: &ClientCore,
    of: BTreeSet<TopicPartition>,
    position: Position,
    linearizable: bool,
    timeout: Duration,
) -> Vec<(TopicPartition, Result<u64, ApiError>)> {
    let view = core.metadata.view();
    let mut answers = Vec::new();
    let mut by_leader: BTreeMap<String, Vec<Query>> = BTreeMap::new();
    for at in of {
        match view.route(&at.topic, at.partition.0) {
            Route::Leader { address, .. } => by_leader.entry(address).or_default().push((at, position)),
            Route::NoLeader | Route::UnknownTopic | Route::UnknownPartition => {
                let error = ApiError::new(ErrorCode::NoLeader, format!("{at} currently has no leader"));
                answers.push((at, Err(error)));
            }
        }
    }
    if !answers.is_empty() {
        core.metadata.request_refresh();
    }
    let calls = by_leader.iter().flat_map(|(address, queries)| {
        let parts = queries.chunks(PARTITIONS_MAX);
        parts.map(|part| ask(core, address.clone(), part.to_vec(), linearizable, timeout))
    });
    let found = join_all(calls).await.into_iter().flatten();
    answers.extend(found.map(|(at, found)| (at, found.map(|found| found.offset))));
    answers
}

/// Queries one leader and returns a result for each partition. Leadership errors update the metadata cache.
pub(super) async fn ask(
    core: &ClientCore,
    address: String,
    queries: Vec<Query>,
    linearizable: bool,
    timeout: Duration,
) -> Answers {
    let mut request = Request::new(pb::ListOffsetsRequest {
        partitions: queries.iter().filter_map(|(at, position)| query(at, *position)).collect(),
        linearizable,
    });
    // With a deadline, the broker still responds for the other partitions if it cannot confirm one
    // partition's end offset in time.
    request.set_timeout(timeout);
    let call = core
        .connections
        .call(&address, timeout, |connection| async move { connection.broker().list_offsets(request).await });
    let (mut answers, failure) = match call.await {
        Ok(answer) => (answer.partitions.into_iter().map(found).collect(), None),
        Err(failure) => {
            core.metadata.request_refresh();
            (BTreeMap::new(), Some(unanswered(failure.error)))
        }
    };
    let answers = queries.into_iter().map(|(at, _)| {
        let found = answers.remove(&at).unwrap_or_else(|| {
            let lacking =
                || ApiError::new(ErrorCode::Internal, format!("the response is missing partition {at}"));
            Err(failure.clone().unwrap_or_else(lacking))
        });
        if failure.is_none()
            && let Err(error) = &found
        {
            core.metadata.not_leader(&at.topic, at.partition.0, error.leader.as_ref());
        }
        (at, found)
    });
    answers.collect()
}

fn found(mut part: pb::PartitionOffset) -> (TopicPartition, Result<pb::PartitionOffset, ApiError>) {
    let at = place(&*part.topic, part.partition);
    let error = part.error.take();
    (at, error.map_or(Ok(part), |detail| Err(detail.into())))
}

/// Builds the protocol query for a position. Returns `None` for an explicit offset, which needs no lookup.
fn query(at: &TopicPartition, position: Position) -> Option<pb::PartitionOffsetQuery> {
    let place = match position {
        Position::Offset(_) => return None,
        Position::Earliest => pb::partition_offset_query::At::Earliest(true),
        Position::Latest => pb::partition_offset_query::At::Latest(true),
        Position::Timestamp(timestamp_ms) => pb::partition_offset_query::At::TimestampMs(timestamp_ms),
    };
    Some(pb::PartitionOffsetQuery { topic: at.topic.clone(), partition: at.partition.0, at: Some(place) })
}

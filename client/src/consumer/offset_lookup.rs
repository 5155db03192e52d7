//! Looks up partition offsets (earliest, latest or by timestamp). Each leader gets one request for all its
//! partitions, and a failure for one partition does not affect the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::Instant;
use tonic::Request;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::consumer_types::{Position, topic_partition};
use crate::error::ClientError;
use crate::metadata::LeaderLookupResult;
use crate::retry::{Backoff, read_only_error};
use crate::shared_client_state::ClientCore;

/// Maximum number of partitions in one call; a broker accepts 10,000.
pub(super) const PARTITIONS_MAX: usize = 5_000;

/// Timeout of the first attempt. It is short so that an unresponsive leader does not delay discovering its
/// successor.
const INITIAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Upper bound of the attempt timeout, which grows after each failure to accommodate a slow broker.
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// An offset lookup for one partition.
pub(super) type OffsetQuery = (TopicPartition, Position);

/// The per-partition results from one leader.
pub(super) type LeaderOffsets = Vec<(TopicPartition, Result<pb::PartitionOffset, ApiError>)>;

/// The offset or error for each partition.
pub(super) type OffsetResults = BTreeMap<TopicPartition, Result<u64, ClientError>>;

/// Looks up offsets of many partitions. Failures are retried until `deadline`.
pub(super) fn list<'a>(
    core: &'a ClientCore,
    partitions: &'a [TopicPartition],
    position: Position,
    linearizable: bool,
    deadline: Instant,
) -> BoxFuture<'a, OffsetResults> {
    Box::pin(async move {
        let (mut results, mut pending) = check_topics_exist(core, partitions, deadline).await;
        let mut backoff = Backoff::default();
        while !pending.is_empty() {
            let attempt_timeout =
                INITIAL_ATTEMPT_TIMEOUT.saturating_mul(backoff.attempts() + 1).min(MAX_ATTEMPT_TIMEOUT);
            let mut failed = Vec::new();
            for (tp, result) in query_leaders(core, pending, position, linearizable, attempt_timeout).await {
                match result {
                    Err(error) if error.retriable() => failed.push((tp, error)),
                    result => drop(results.insert(tp, result.map_err(ClientError::Failed))),
                }
            }
            let retry_after_ms = failed.iter().map(|(_, error)| error.retry_after_ms).min().unwrap_or(0);
            let is_last = failed.is_empty() || backoff.attempts() >= core.config.retry.retries;
            let delay = backoff.next_delay(&core.config.retry, &core.random, retry_after_ms);
            if is_last || Instant::now() + delay >= deadline {
                results.extend(failed.into_iter().map(|(tp, error)| (tp, Err(ClientError::Failed(error)))));
                break;
            }
            tokio::time::sleep(delay).await;
            pending = failed.into_iter().map(|(tp, _)| tp).collect();
        }
        results
    })
}

/// Returns an error for each partition whose topic could not be looked up, and the set of remaining
/// partitions.
async fn check_topics_exist(
    core: &ClientCore,
    partitions: &[TopicPartition],
    deadline: Instant,
) -> (OffsetResults, BTreeSet<TopicPartition>) {
    let topics: BTreeSet<&str> = partitions.iter().map(|tp| tp.topic.as_str()).collect();
    let lookups = topics
        .into_iter()
        .map(|topic| async move { (topic, core.metadata.partition_count(topic, deadline).await) });
    let lookups: BTreeMap<&str, Result<u32, ClientError>> = join_all(lookups).await.into_iter().collect_map();
    let (mut failed, mut pending) = (OffsetResults::new(), BTreeSet::new());
    for tp in partitions {
        match &lookups[tp.topic.as_str()] {
            Err(error) => drop(failed.insert(tp.clone(), Err(error.clone()))),
            Ok(_) => drop(pending.insert(tp.clone())),
        }
    }
    (failed, pending)
}

/// Makes one attempt, querying all leaders concurrently.
async fn query_leaders(
    core: &ClientCore,
    partitions: BTreeSet<TopicPartition>,
    position: Position,
    linearizable: bool,
    timeout: Duration,
) -> Vec<(TopicPartition, Result<u64, ApiError>)> {
    let view = core.metadata.view();
    let mut results = Vec::new();
    let mut by_leader: BTreeMap<String, Vec<OffsetQuery>> = BTreeMap::new();
    for tp in partitions {
        match view.route(&tp.topic, tp.partition.0) {
            LeaderLookupResult::Leader { address, .. } => {
                by_leader.entry(address).or_default().push((tp, position))
            }
            LeaderLookupResult::NoLeader
            | LeaderLookupResult::UnknownTopic
            | LeaderLookupResult::UnknownPartition => {
                let error = ApiError::new(ErrorCode::NoLeader, format!("{tp} currently has no leader"));
                results.push((tp, Err(error)));
            }
        }
    }
    if !results.is_empty() {
        core.metadata.request_refresh();
    }
    let calls = by_leader.iter().flat_map(|(address, queries)| {
        let chunks = queries.chunks(PARTITIONS_MAX);
        chunks.map(|chunk| query_leader(core, address.clone(), chunk.to_vec(), linearizable, timeout))
    });
    let response = join_all(calls).await.into_iter().flatten();
    results.extend(response.map(|(tp, response)| (tp, response.map(|response| response.offset))));
    results
}

/// Queries one leader and returns a result for each partition. Leadership errors update the metadata cache.
pub(super) async fn query_leader(
    core: &ClientCore,
    address: String,
    queries: Vec<OffsetQuery>,
    linearizable: bool,
    timeout: Duration,
) -> LeaderOffsets {
    let mut request = Request::new(pb::ListOffsetsRequest {
        partitions: queries.iter().filter_map(|(tp, position)| to_pb_query(tp, *position)).collect(),
        linearizable,
    });
    // With a deadline, the broker still responds for the other partitions if it cannot confirm one
    // partition's end offset in time.
    request.set_timeout(timeout);
    let call = core
        .connections
        .call(&address, timeout, |connection| async move { connection.broker().list_offsets(request).await });
    let (mut results, failure) = match call.await {
        Ok(response) => (response.partitions.into_iter().map(parse_partition_offset).collect_map(), None),
        Err(failure) => {
            core.metadata.request_refresh();
            (BTreeMap::new(), Some(read_only_error(failure.error)))
        }
    };
    let results = queries.into_iter().map(|(tp, _)| {
        let result = results.remove(&tp).unwrap_or_else(|| {
            let missing_error =
                || ApiError::new(ErrorCode::Internal, format!("the response is missing partition {tp}"));
            Err(failure.clone().unwrap_or_else(missing_error))
        });
        if failure.is_none()
            && let Err(error) = &result
        {
            core.metadata.on_not_leader(&tp.topic, tp.partition.0, error.leader.as_ref());
        }
        (tp, result)
    });
    results.collect()
}

fn parse_partition_offset(
    mut partition: pb::PartitionOffset,
) -> (TopicPartition, Result<pb::PartitionOffset, ApiError>) {
    let tp = topic_partition(&*partition.topic, partition.partition);
    let error = partition.error.take();
    (tp, error.map_or(Ok(partition), |detail| Err(detail.into())))
}

/// Builds the protocol query for a position. Returns `None` for an explicit offset, which needs no lookup.
fn to_pb_query(tp: &TopicPartition, position: Position) -> Option<pb::PartitionOffsetQuery> {
    let target = match position {
        Position::Offset(_) => return None,
        Position::Earliest => pb::partition_offset_query::At::Earliest(true),
        Position::Latest => pb::partition_offset_query::At::Latest(true),
        Position::Timestamp(timestamp_ms) => pb::partition_offset_query::At::TimestampMs(timestamp_ms),
    };
    Some(pb::PartitionOffsetQuery { topic: tp.topic.clone(), partition: tp.partition.0, at: Some(target) })
}

//! Takes a consistent snapshot of offsets, so that a run contains each transaction completely or not at all.
//!
//! 1. Read the last stable offset of each partition. Every transaction with a record below it is decided.
//! 2. Read the decided transactions and the group offsets from one metadata image. This defines the run.
//! 3. Read the log end of each partition. Every decided transaction has its marker below it.
//!
//! Between the offsets of steps 1 and 3, the number in a commit marker shows whether the run has the transaction. Fillers replace the
//! batches of all others, as if they were aborted. The files of that range are provisional: the next run copies it again.
//!
//! Below feature level 12 markers have no number, and each partition ends at the offset of step 1.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::record::{Marker, read_marker, split_batches};

use crate::backup_partition::FETCH_BYTES;
use crate::cluster_clients::ClusterClients;
use crate::excluded_batches::ExcludedBatches;
use crate::group_positions;
use crate::manifest_format::{DecidedTransactionsSnapshot, GroupBackup, QueueBackup};
use crate::partition_client::PartitionClient;

/// Number of partitions whose offsets are requested concurrently.
const CONCURRENT_REQUESTS: usize = 32;

/// The state of the cluster that a run copies.
#[derive(Debug)]
pub(crate) struct ConsistentOffsetSnapshot<'a> {
    pub(crate) transactions: Option<DecidedTransactionsSnapshot>,
    pub(crate) groups: Vec<GroupBackup>,
    pub(crate) queues: Vec<QueueBackup>,
    /// The last stable offset and the log end offset (steps 1 and 3), by topic and partition.
    pub(crate) ends: BTreeMap<(&'a str, u32), (u64, u64)>,
}

pub(crate) async fn take_snapshot<'a>(
    cluster: &ClusterClients,
    topics: &'a [pb::TopicInfo],
) -> Result<ConsistentOffsetSnapshot<'a>, ApiError> {
    let client = &cluster.client;
    let names: BTreeSet<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    // Queue positions are read before the end offsets, so that no position is beyond the copied records.
    let queues = group_positions::fetch_queues(client, &names).await?;
    let stable =
        query_each_partition(cluster, topics, async |mut partition| partition.end_offset().await).await?;
    let request =
        pb::SnapshotTransactionsRequest { topics: names.iter().map(|name| (*name).to_owned()).collect() };
    let response = match client.transactions().snapshot(request).await {
        Ok(response) => response,
        Err(error) if [ErrorCode::NotSupported, ErrorCode::UnsupportedVersion].contains(&error.code()) => {
            let groups = group_positions::fetch_groups(client, &names).await?;
            let ends =
                query_each_partition(cluster, topics, async |mut partition| partition.end_offset().await)
                    .await?;
            let ends = ends.into_iter().map(|(key, end)| (key, (end, end))).collect_map();
            return Ok(ConsistentOffsetSnapshot { transactions: None, groups, queues, ends });
        }
        Err(error) => return Err(error.into_api()),
    };
    let states = query_each_partition(cluster, topics, async |mut partition| partition.state().await).await?;
    let ends = states.into_iter().zip(stable.into_values()).map(|((key, state), stable)| {
        (key, (if state.transactional { stable.min(state.end) } else { state.end }, state.end))
    });
    let open = response.open.into_iter().collect();
    let groups = response.groups.into_iter().map(|group| GroupBackup {
        name: group.group_id,
        paused: group.paused,
        offsets: group.offsets.into_iter().filter_map(group_positions::offset_from_proto).collect(),
    });
    Ok(ConsistentOffsetSnapshot {
        transactions: Some(DecidedTransactionsSnapshot { next_number: response.next_number, open }),
        groups: groups.collect(),
        queues,
        ends: ends.collect_map(),
    })
}

async fn query_each_partition<'a, T>(
    cluster: &ClusterClients,
    topics: &'a [pb::TopicInfo],
    request: impl AsyncFn(PartitionClient) -> Result<T, ApiError>,
) -> Result<BTreeMap<(&'a str, u32), T>, ApiError> {
    let keys = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| (topic.name.as_str(), partition.partition))
    });
    let request = &request;
    let requests = keys.map(|(topic, index)| async move {
        request(PartitionClient::new(cluster, topic, index)).await.map(|response| ((topic, index), response))
    });
    stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
}

/// Finds the batches between `stable` and `end` that were aborted, or whose transactions are not among `decided`.
pub(crate) async fn find_exclusions(
    partition: &mut PartitionClient,
    decided: &DecidedTransactionsSnapshot,
    stable: u64,
    end: u64,
) -> Result<ExcludedBatches, ApiError> {
    let (mut exclusions, mut offset) = (ExcludedBatches::default(), stable);
    while offset < end {
        let from = offset;
        match partition.fetch(offset, FETCH_BYTES).await {
            Ok(fetched) => {
                for batch in split_batches(fetched.batches) {
                    let (header, batch) = batch?;
                    if header.is_control() {
                        // A marker without a stamp was written before feature level 12, and therefore before
                        // the snapshot.
                        let is_included = matches!(read_marker(&batch)?, Marker::Commit(stamp)
                            if stamp.is_none_or(|stamp| decided.contains(stamp.number)));
                        exclusions.add_marker(&header, is_included);
                    } else if header.is_transactional() {
                        exclusions.add_batch(&header);
                    }
                    offset = header.next_offset().0;
                }
            }
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
                offset = partition.start_offset().await?
            }
            Err(error) => return Err(error),
        }
        if offset <= from {
            let message = format!("{} no longer has offset {from}", partition.name());
            return Err(ApiError::new(ErrorCode::Conflict, message).hint("run the command again"));
        }
    }
    Ok(exclusions)
}

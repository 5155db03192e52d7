//! Resets the committed offsets that refer to lost records. After an unclean recovery, or a power failure without fsync,
//! new records reuse the offsets of the lost ones, and a group that had consumed those would skip the new records.
//!
//! The first leader after the loss resets such offsets to the start of its epoch. Producers do not wait for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::{Instant, sleep};
use wire::ids::{GroupId, LeaderEpoch, Offset, TopicIdPartition};

use crate::group::{GroupCommand, OffsetAndMetadata};
use crate::metadata::command::Command;
use crate::metadata::image::MetadataImage;
use crate::metadata::mirror::TopicRole;
use crate::partition::fetch::request_response_types::Isolation;
use crate::partition::manager_context::PartitionManagerContext;
use crate::runtime::TaskSubject;

const TASK: &str = "resetting a committed offset that refers to lost records";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

type GroupCommits = Vec<(GroupId, OffsetAndMetadata)>;

/// Checks the partitions of a broker that starts without fsync.
pub(crate) async fn after_start(shared: Arc<PartitionManagerContext>, started_ms: i64) {
    drop(shared.ready.subscribe().wait_for(|ready| *ready).await);
    while shared.metadata.refresh(Instant::now() + REQUEST_TIMEOUT).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    // On a single broker, the fsync of a commit also covers the consumed records, which precede it in the WAL.
    if shared.metadata.image().brokers.len() == 1 {
        return;
    }
    let commits = commits_by_partition(&shared.metadata.image());
    let check = |(partition, commits)| check_partition(&shared, partition, commits, started_ms);
    futures::stream::iter(commits).for_each_concurrent(None, check).await;
}

/// Checks a partition whose surviving replica has been closed, to be reopened as the only voter.
pub(super) fn after_unclean_recovery(shared: &Arc<PartitionManagerContext>, partition: TopicIdPartition) {
    let image = shared.metadata.image();
    let groups = image.consumer_groups.all().iter();
    let commits: GroupCommits =
        groups.filter_map(|(id, group)| Some((id.clone(), group.committed(partition)?.clone()))).collect();
    let context = shared.clone();
    let check = async move { check_partition(&context, partition, commits, i64::MAX).await };
    shared.tasks.spawn_until_stopped("lost-offset-reset", check);
}

fn commits_by_partition(image: &MetadataImage) -> BTreeMap<TopicIdPartition, GroupCommits> {
    let mut commits = BTreeMap::<_, GroupCommits>::new();
    for (id, group) in image.consumer_groups.all().iter() {
        for (topic, offsets) in &group.offsets {
            for (partition, commit) in offsets.iter() {
                let partition = TopicIdPartition { topic: *topic, partition: *partition };
                commits.entry(partition).or_default().push((id.clone(), commit.clone()));
            }
        }
    }
    commits
}

/// Runs until the local replica leads the partition, or has received the consumed records from another leader. A commit
/// after `reopened_ms` can refer to the new leader's records.
async fn check_partition(
    shared: &PartitionManagerContext,
    partition: TopicIdPartition,
    mut commits: GroupCommits,
    reopened_ms: i64,
) {
    while !commits.is_empty() && is_local_and_writable(shared, partition) {
        if let Some(replica) = shared.replicas.get(partition.topic, partition.partition) {
            let end = replica.readable_end(Isolation::Uncommitted);
            let epoch = replica.leader_epoch();
            let previous_epoch = LeaderEpoch(epoch.0.saturating_sub(1));
            if !replica.is_leader() {
                commits.retain(|(_, commit)| commit.offset > end);
            } else if let Ok((_, epoch_start)) =
                replica.end_offset_for_epoch(previous_epoch, Instant::now() + REQUEST_TIMEOUT).await
                && replica.leader_epoch() == epoch
            {
                let end = replica.readable_end(Isolation::Uncommitted);
                drop(replica);
                commits.retain(|(_, commit)| {
                    commit.offset > if commit.time_ms > reopened_ms { end } else { epoch_start }
                });
                let reset = |(group, commit)| reset_offset(shared, group, partition, commit, epoch_start);
                return futures::stream::iter(commits).for_each_concurrent(None, reset).await;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// A mirror copies the lost records again, so the offsets of its topics stay valid.
fn is_local_and_writable(shared: &PartitionManagerContext, id: TopicIdPartition) -> bool {
    let image = shared.metadata.image();
    let partition = image.partition(id.topic, id.partition);
    image.mirrors.role(id.topic) == TopicRole::Writable
        && partition
            .is_some_and(|partition| partition.replicas.iter().any(|replica| replica.broker == shared.broker))
}

/// Kafka members prevent a reset, and validate their positions themselves. It is retried until they commit or leave.
async fn reset_offset(
    shared: &PartitionManagerContext,
    group: GroupId,
    partition: TopicIdPartition,
    lost: OffsetAndMetadata,
    to: Offset,
) {
    let committed =
        || Some(shared.metadata.image().consumer_groups.get(&group)?.committed(partition)?.offset);
    let mut is_needed = committed().is_some_and(|offset| offset >= lost.offset);
    while is_needed && is_local_and_writable(shared, partition) {
        let time_ms = shared.groups.peers().time().now_ms();
        let command = GroupCommand::Reset { offsets: vec![(partition, to)], time_ms };
        let result =
            shared.metadata.propose(Command::Group { id: group.clone(), command }, REQUEST_TIMEOUT).await;
        let result = result.map_err(|error| format!("group {group}: {error}"));
        shared.tasks.failures().record(TASK, TaskSubject::Topic(partition.topic), &result);
        if result.is_ok() {
            let topic = shared.metadata.image().topic_by_id(partition.topic).map(|topic| topic.name.clone());
            tracing::warn!(%group, topic, partition = partition.partition.0, from = %lost.offset, %to, "reset a committed offset that refers to lost records");
            return;
        }
        sleep(REQUEST_TIMEOUT).await;
        is_needed = committed() == Some(lost.offset);
    }
}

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
    let check = |(partition, commits)| check_partition(&shared, partition, commits, Some(started_ms));
    futures::stream::iter(commits).for_each_concurrent(None, check).await;
}

/// Checks a partition whose surviving replica has been closed, to be reopened as the only voter.
pub(super) fn after_unclean_recovery(shared: &Arc<PartitionManagerContext>, partition: TopicIdPartition) {
    let image = shared.metadata.image();
    let groups = image.consumer_groups.with_offsets_in(partition.topic);
    let commits: GroupCommits =
        groups.filter_map(|(id, group)| Some((id.clone(), group.committed(partition)?.clone()))).collect();
    let context = shared.clone();
    let check = async move { check_partition(&context, partition, commits, None).await };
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
/// after the broker's start can refer to the new leader's records.
async fn check_partition(
    shared: &PartitionManagerContext,
    partition: TopicIdPartition,
    mut commits: GroupCommits,
    started_ms: Option<i64>,
) {
    while !commits.is_empty() && needs_check(shared, partition) {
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
                    let is_recent = started_ms.is_some_and(|started_ms| commit.time_ms > started_ms);
                    commit.offset > if is_recent { end } else { epoch_start }
                });
                let reset = |(group, commit): (GroupId, OffsetAndMetadata)| {
                    reset_offset(shared, group, partition, commit.offset, epoch_start)
                };
                return futures::stream::iter(commits).for_each_concurrent(None, reset).await;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns true if this broker hosts the partition, and no mirror will copy the lost records again.
fn needs_check(shared: &PartitionManagerContext, id: TopicIdPartition) -> bool {
    let image = shared.metadata.image();
    let partition = image.partition(id.topic, id.partition);
    image.mirrors.role(id.topic) != TopicRole::Copy
        && partition
            .is_some_and(|partition| partition.replicas.iter().any(|replica| replica.broker == shared.broker))
}

/// Kafka members prevent a reset, so it is retried until they leave. Once they commit, only an operator can tell whether
/// they have skipped records, and needs the logged offset for that.
async fn reset_offset(
    shared: &PartitionManagerContext,
    group: GroupId,
    id: TopicIdPartition,
    lost: Offset,
    to: Offset,
) {
    let committed = || Some(shared.metadata.image().consumer_groups.get(&group)?.committed(id)?.offset);
    let replica = shared.replicas.get(id.topic, id.partition).filter(|replica| !replica.is_restoring());
    let Some((partition, raft_group)) = replica.map(|replica| (replica.name(), replica.group())) else {
        return;
    };
    if committed().is_none_or(|offset| offset < lost) {
        return;
    }
    tracing::warn!(%group, partition, from = %lost, %to, "{TASK}");
    loop {
        let time_ms = shared.groups.peers().time().now_ms();
        let command = GroupCommand::Reset { offsets: vec![(id, to)], time_ms };
        let result =
            shared.metadata.propose(Command::Group { id: group.clone(), command }, REQUEST_TIMEOUT).await;
        let Err(error) = result else { return };
        // The failure expires by itself. Recording a success would hide the failures of other groups.
        shared.tasks.failures().record(
            TASK,
            raft_group,
            &Err::<(), _>(format!("group {group} must continue at offset {to}: {error}")),
        );
        sleep(REQUEST_TIMEOUT).await;
        match committed().filter(|_| needs_check(shared, id)) {
            Some(offset) if offset == lost => {}
            Some(offset) if offset > to => {
                tracing::error!(%group, partition, %to, "the group committed before it could be reset, and may have skipped records; stop its members and reset it");
                return;
            }
            _ => return,
        }
    }
}

//! Writes commit and abort markers to the partitions that this broker leads, as decided by the metadata
//! group, and reports back when they are written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::ids::{RaftGroupId, TopicIdPartition};
use wire::record::{CommitStamp, commit_marker};

use super::state::TransactionEnd;
use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::metadata::image::MetadataImage;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::FanOutLimiter;
use crate::transaction::{ProducerIdentity, TxnOutcome, TxnState};

/// Interval for retrying failed marker writes and checking for orphaned transactions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one write to a partition or one request to the metadata group.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// An open transaction older than this that is unknown to the metadata group is orphaned: its metadata was
/// lost.
const ORPHAN_TIMEOUT_MS: i64 = 5_000;

/// Writes transaction markers until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut images = shared.metadata.watch();
    let mut busy: BTreeSet<RaftGroupId> = BTreeSet::new();
    let limiter = FanOutLimiter::default();
    let mut writing = FuturesUnordered::new();
    let mut last_checked: Option<Arc<MetadataImage>> = None;
    let mut next_check = Instant::now() + CHECK_INTERVAL;
    loop {
        let image = images.borrow_and_update().clone();
        let is_due = Instant::now() >= next_check;
        let is_same = last_checked
            .as_ref()
            .is_some_and(|before| image.transactions.has_same_ending_set(&before.transactions));
        if is_due || !is_same {
            let mut markers = if image.transactions.ending().next().is_some() {
                pending_markers(&shared, &image)
            } else {
                BTreeMap::new()
            };
            if is_due {
                next_check = Instant::now() + CHECK_INTERVAL;
                abort_orphaned(&shared, &image, &mut markers).await;
            }
            for (group, (replica, markers)) in markers {
                if busy.insert(group) {
                    writing.push(limiter.run(Box::pin(write_markers(&shared, replica, markers))));
                }
            }
            last_checked = Some(image);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(first) = writing.next(), if !writing.is_empty() => {
                // The next check visits every partition of every ending transaction, so finished writes share it.
                let others = std::iter::from_fn(|| writing.next().now_or_never().flatten());
                for (group, result) in std::iter::once(first).chain(others) {
                    busy.remove(&group);
                    shared.tasks.failures().record("writing transaction markers", group, &result);
                    match result {
                        // More markers may have become pending for this group during the write.
                        Ok(()) => last_checked = None,
                        Err(error) => tracing::debug!(raft_group = %group, %error, "failed to write transaction markers, will retry"),
                    }
                }
            }
            changed = images.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next_check) => {}
        }
    }
}

/// A marker to write: the producer, the transaction number, the outcome, and the commit stamp, if any.
type PendingMarker = (ProducerIdentity, u64, TxnOutcome, Option<CommitStamp>);
type MarkersByGroup = BTreeMap<RaftGroupId, (Arc<Replica>, Vec<PendingMarker>)>;

/// Returns the markers that still have to be written to the partitions that this broker leads.
fn pending_markers(shared: &PartitionManagerContext, image: &MetadataImage) -> MarkersByGroup {
    let mut markers = MarkersByGroup::new();
    for (_, txn) in image.transactions.ending() {
        let TxnState::Ending { number, outcome, producer, partitions } = &txn.state else { continue };
        let is_stamped =
            *outcome == TxnOutcome::Commit && image.feature_level >= feature_level::COMMIT_STAMPS;
        let stamp = is_stamped.then_some(CommitStamp { number: *number, decided_ms: txn.changed_ms });
        for partition in partitions {
            if let Some(replica) = shared
                .replicas
                .get(partition.topic, partition.partition)
                .filter(|replica| replica.is_leader())
            {
                let (_, markers) = markers.entry(replica.group()).or_insert_with(|| (replica, Vec::new()));
                markers.push((*producer, *number, *outcome, stamp));
            }
        }
    }
    markers
}

/// Adds abort markers for local open transactions that the metadata group does not know. An unclean recovery
/// of the metadata can lose transactions.
async fn abort_orphaned(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    markers: &mut MarkersByGroup,
) {
    if image.transactions.is_empty() && !image.is_recovered() {
        return;
    }
    let mut orphaned = Vec::new();
    for replica in shared.replicas.all_by_group().into_iter().filter(|replica| replica.is_leader()) {
        let now_ms = replica.core().now_ms();
        for (id, open) in replica.open_transactions() {
            let is_old = now_ms.saturating_sub(open.opened_ms) > ORPHAN_TIMEOUT_MS;
            if is_old && !image.transactions.is_in_progress(open.number) {
                orphaned.push((replica.clone(), ProducerIdentity { id, epoch: open.epoch }, open.number));
            }
        }
    }
    // The local image may be stale and not contain the transaction yet, so refresh it first.
    if orphaned.is_empty() || shared.metadata.refresh(Instant::now() + REQUEST_TIMEOUT).await.is_err() {
        return;
    }
    let image = shared.metadata.image();
    for (replica, producer, number) in orphaned {
        if !image.transactions.is_in_progress(number) {
            tracing::warn!(partition = %replica.name(), producer = producer.id.0, "aborting orphaned transaction that is unknown to the metadata group");
            let (_, markers) = markers.entry(replica.group()).or_insert_with(|| (replica, Vec::new()));
            markers.push((producer, number, TxnOutcome::Abort, None));
        }
    }
}

async fn write_markers(
    shared: &PartitionManagerContext,
    replica: Arc<Replica>,
    markers: Vec<PendingMarker>,
) -> (RaftGroupId, Result<(), ApiError>) {
    let result = async {
        let core = replica.core();
        let partition = TopicIdPartition { topic: core.topic, partition: core.partition };
        let marked: Vec<(u64, TopicIdPartition)> =
            markers.iter().map(|(_, number, ..)| (*number, partition)).collect();
        let to_end = |(producer, number, outcome, stamp): PendingMarker| match stamp {
            Some(stamp) => {
                let marker = commit_marker(producer.id, producer.epoch, stamp, core.now_ms())?.into();
                Ok(TransactionEnd { producer, number, outcome, marker })
            }
            None => TransactionEnd::new(producer, number, outcome, core.now_ms()),
        };
        let markers = markers.into_iter().map(to_end).collect::<Result<_, _>>()?;
        replica.end_transactions(markers, Instant::now() + REQUEST_TIMEOUT).await?;
        shared.metadata.propose(Command::RecordMarkers(marked), REQUEST_TIMEOUT).await.map(drop)
    };
    (replica.group(), result.await)
}

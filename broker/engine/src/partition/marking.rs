//! Writes commit and abort markers to the partitions that this broker leads, as decided by the metadata
//! group, and reports back when they are written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::ids::{RaftGroupId, TopicIdPartition};
use wire::record::{CommitStamp, commit_marker};

use super::replica::Replica;
use super::shared::Shared;
use super::transactions::TransactionEnd;
use crate::metadata::command::Command;
use crate::metadata::image::MetadataImage;
use crate::metadata::level;
use crate::transaction::{Identity, Outcome, State};

/// Interval for retrying failed marker writes and checking for orphaned transactions.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Timeout for one write to a partition or one request to the metadata group.
const WITHIN: Duration = Duration::from_secs(5);
/// An open transaction older than this that is unknown to the metadata group is orphaned: its metadata was
/// lost.
const LOST_AFTER_MS: i64 = 60_000;

/// Writes transaction markers until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let mut images = shared.metadata.watch();
    let mut busy: BTreeSet<RaftGroupId> = BTreeSet::new();
    let mut writing = FuturesUnordered::new();
    let mut looked: Option<Arc<MetadataImage>> = None;
    let mut look_at = Instant::now() + LOOK_EVERY;
    loop {
        let image = images.borrow_and_update().clone();
        let is_due = Instant::now() >= look_at;
        let is_same =
            looked.as_ref().is_some_and(|before| image.transactions.is_ending_as(&before.transactions));
        if is_due || !is_same {
            let mut ends = if image.transactions.ending().next().is_some() {
                to_write(&shared, &image)
            } else {
                BTreeMap::new()
            };
            if is_due {
                look_at = Instant::now() + LOOK_EVERY;
                add_lost(&shared, &image, &mut ends).await;
            }
            for (group, (replica, ends)) in ends {
                if busy.insert(group) {
                    writing.push(write(&shared, replica, ends));
                }
            }
            looked = Some(image);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some((group, written)) = writing.next(), if !writing.is_empty() => {
                busy.remove(&group);
                match written {
                    // More markers may have become pending for this group during the write.
                    Ok(()) => looked = None,
                    Err(error) => tracing::debug!(raft_group = %group, %error, "failed to write transaction markers, will retry"),
                }
            }
            changed = images.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(look_at) => {}
        }
    }
}

/// A marker to write: the producer, the transaction number, the outcome, and the commit stamp, if any.
type PendingMarker = (Identity, u64, Outcome, Option<CommitStamp>);
type Ends = BTreeMap<RaftGroupId, (Arc<Replica>, Vec<PendingMarker>)>;

/// Returns the markers that still have to be written to the partitions that this broker leads.
fn to_write(shared: &Shared, image: &MetadataImage) -> Ends {
    let mut ends = Ends::new();
    for (_, one) in image.transactions.ending() {
        let State::Ending { number, outcome, producer, partitions } = &one.state else { continue };
        let is_stamped = *outcome == Outcome::Commit && image.feature_level >= level::COMMIT_STAMPS;
        let stamp = is_stamped.then_some(CommitStamp { number: *number, decided_ms: one.changed_ms });
        for at in partitions {
            if let Some(replica) =
                shared.table.get(at.topic, at.partition).filter(|replica| replica.is_leader())
            {
                let (_, ends) = ends.entry(replica.group()).or_insert_with(|| (replica, Vec::new()));
                ends.push((*producer, *number, *outcome, stamp));
            }
        }
    }
    ends
}

/// Adds abort markers for local open transactions that the metadata group does not know. An unclean recovery
/// of the metadata can lose transactions.
async fn add_lost(shared: &Shared, image: &MetadataImage, ends: &mut Ends) {
    if image.transactions.is_empty() {
        return;
    }
    let mut lost = Vec::new();
    for replica in shared.table.by_group().into_iter().filter(|replica| replica.is_leader()) {
        let now_ms = replica.core().now_ms();
        for (id, open) in replica.open_transactions() {
            let is_old = now_ms.saturating_sub(open.since_ms) > LOST_AFTER_MS;
            if is_old && !image.transactions.is_under_way(open.number) {
                lost.push((replica.clone(), Identity { id, epoch: open.epoch }, open.number));
            }
        }
    }
    // The local image may be stale and not contain the transaction yet, so refresh it first.
    if lost.is_empty() || shared.metadata.refresh(Instant::now() + WITHIN).await.is_err() {
        return;
    }
    let image = shared.metadata.image();
    for (replica, by, number) in lost {
        if !image.transactions.is_under_way(number) {
            tracing::warn!(partition = %replica.name(), producer = by.id.0, "aborting orphaned transaction that is unknown to the metadata group");
            let (_, ends) = ends.entry(replica.group()).or_insert_with(|| (replica, Vec::new()));
            ends.push((by, number, Outcome::Abort, None));
        }
    }
}

async fn write(
    shared: &Shared,
    replica: Arc<Replica>,
    ends: Vec<PendingMarker>,
) -> (RaftGroupId, Result<(), ApiError>) {
    let written = async {
        let core = replica.core();
        let at = TopicIdPartition { topic: core.topic, partition: core.partition };
        let marked: Vec<(u64, TopicIdPartition)> = ends.iter().map(|(_, number, ..)| (*number, at)).collect();
        let end = |(by, number, outcome, stamp): PendingMarker| match stamp {
            Some(stamp) => {
                let marker = commit_marker(by.id, by.epoch, stamp, core.now_ms())?.into();
                Ok(TransactionEnd { by, number, outcome, marker })
            }
            None => TransactionEnd::new(by, number, outcome, core.now_ms()),
        };
        let ends = ends.into_iter().map(end).collect::<Result<_, _>>()?;
        replica.end_transactions(ends, Instant::now() + WITHIN).await?;
        shared.metadata.propose(Command::MarkTransactions(marked), WITHIN).await.map(drop)
    };
    (replica.group(), written.await)
}

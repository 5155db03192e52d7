//! Deletes the objects that a partition does not list: expired segments, abandoned uploads, and the segments that
//! were discarded when tiering was switched off.
//!
//! **Why this is safe (I11).** The leader deletes an upload only after these steps, in this order:
//!
//! 1. It learns that the upload has begun, from a listing, an earlier list of segments, or its own uploader.
//! 2. The metadata group confirms that unclean recovery has not fenced this replica. Otherwise the upload could
//!    belong to the recovered partition.
//! 3. It commits a fence, which increments the revision of the list. An upload can be committed only at the
//!    revision at which it began, so neither another leader nor a proposal that timed out can add it afterwards.
//! 4. The list does not contain the upload after the fence.
//! 5. The upload ends at or below the log start, or every replica has the fence. A replica without the fence can
//!    still hold a command that adds the upload, and unclean recovery from that replica would commit it.
//!
//! The result holds forever, so a DELETE may arrive late or from a deposed leader. No step relies on the remote
//! end, the topic's settings or a clock. Names that a broker would not write are never deleted.
//!
//! These steps show only that this partition does not need the upload. To protect the records of a copy of the
//! cluster, and those that a recovery has lost (I17), the leader lists the partition before each deletion, has
//! `unknown_segments` classify what it finds, and deletes only if the `deletion_guard` allows it.
//!
//! Listing a long history takes many requests. Otherwise the leader therefore lists the partition only when its
//! term begins, once more after PUTs that timed out have had time to arrive, when the topic is deleted, and daily.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use futures::future::{join_all, try_join_all};
use mutant::Mutant;
use openraft::async_runtime::WatchReceiver as _;
use partition_log::RemoteSegmentList;
use remote_log::SegmentName;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::Offset;

use super::connection::RemoteAccess;
use super::leader_context::{PROPOSE_TIMEOUT, TieredLeaderContext};
use super::unknown_segments::{UnlistedSegment, classify};
use crate::partition::replica::Replica;

/// How long after its start an abandoned PUT is expected to take effect at most, in request timeouts.
const LATE_PUT_TIMEOUTS: u32 = 3;
/// Number of segments that one partition deletes concurrently, and of objects in each.
const CONCURRENT_DELETES: usize = 8;

/// The name under which the health checks report failures.
pub(super) const TASK: &str = "deleting remote objects";

/// Deletes unlisted objects as they appear. Never returns.
pub(super) async fn run(leader: &TieredLeaderContext) {
    let mut cleanup = ObjectCleanup {
        leader,
        previous_list: leader.replica.remote_segments(),
        last_listing: None,
        late_puts_until: Instant::now() + leader.request_timeout() * LATE_PUT_TIMEOUTS,
        fenced: BTreeMap::new(),
        inherited_end: None,
        is_topic_deleted: false,
    };
    let max_backoff = leader.request_timeout().min(leader.remote.env.remote_tuning.cleanup_interval);
    let mut failures = 0_u32;
    loop {
        let result = cleanup.run_pass().boxed().await;
        leader.remote.env.tasks.failures().record_until_success(TASK, leader.replica.group(), &result);
        if let Err(error) = result {
            failures = failures.saturating_add(1);
            leader.log_failure("cleanup", &error);
            leader.back_off(failures, max_backoff).await;
        } else {
            failures = 0;
        }
        leader.limits.tick.notified().await;
    }
}

/// What a leader remembers between cleanup passes.
struct ObjectCleanup<'a> {
    leader: &'a TieredLeaderContext,
    /// The list at the last pass, which reveals expired segments without a listing.
    previous_list: Arc<RemoteSegmentList>,
    /// When the last listing began, or `None` if one is needed.
    last_listing: Option<Instant>,
    late_puts_until: Instant,
    /// The uploads that can never be listed, each with a Raft index at or after its fence.
    fenced: BTreeMap<SegmentName, (u64, UnlistedSegment)>,
    /// The log end offset when the term began, once a quorum has confirmed it.
    inherited_end: Option<Offset>,
    is_topic_deleted: bool,
}

impl ObjectCleanup<'_> {
    async fn run_pass(&mut self) -> Result<(), ApiError> {
        let replica = &self.leader.replica;
        let epoch = replica.leader_epoch();
        if self.inherited_end.is_none() {
            replica.read_index(Instant::now() + PROPOSE_TIMEOUT).await?;
        }
        let inherited_end =
            *self.inherited_end.get_or_insert_with(|| replica.core().log.reader().next_offset());
        let was_deleted = self.is_topic_deleted;
        self.is_topic_deleted = replica.core().deleted.load(Ordering::Relaxed);
        let deletable = self.deletable();
        if !deletable.is_empty() || was_deleted != self.is_topic_deleted {
            self.last_listing = None;
        }
        let found = self.list_if_due().await?;
        self.fence_unlisted(found).await.inspect_err(|_| self.last_listing = None)?;
        self.classify_unknown(inherited_end).await?;
        *disk::locked(&replica.classified_epoch) = Some(epoch);
        self.delete(deletable).await
    }

    async fn list_if_due(&mut self) -> Result<Vec<SegmentName>, ApiError> {
        let (leader, now) = (self.leader, Instant::now());
        let interval = leader.remote.env.remote_tuning.cleanup_interval;
        let is_due = |last: Instant| last + interval <= now || (last..now).contains(&self.late_puts_until);
        if !self.last_listing.is_none_or(is_due) {
            return Ok(Vec::new());
        }
        let _permit = leader.limits.cleanup_requests.acquire().await;
        let access = leader.remote.for_writing().await?;
        let list = leader.replica.remote_segments();
        let found = leader.remote.list_segments(&access, leader.replica.topic_partition()).await?;
        if found.iter().filter(|name| name.is_in(&list)).count() < list.len() {
            leader.verification_requested.notify_one();
        }
        self.last_listing = Some(now);
        Ok(found)
    }

    async fn fence_unlisted(&mut self, found: Vec<SegmentName>) -> Result<(), ApiError> {
        let leader = self.leader;
        let mut recent_uploads = leader.recent_uploads.lock().await;
        let list = leader.replica.remote_segments();
        if recent_uploads.iter().any(|name| !name.is_in(&list)) {
            self.late_puts_until = Instant::now() + leader.request_timeout() * LATE_PUT_TIMEOUTS;
        }
        // Segments leave the list only at its front.
        let previous = self.previous_list.segments().iter().map(SegmentName::from);
        let obsolete = previous.take_while(|name| !name.is_in(&list)).chain(recent_uploads.drain(..));
        let mut candidates = found.into_iter().map(|name| (name, UnlistedSegment::Unknown)).collect_map();
        candidates.extend(obsolete.map(|name| (name, UnlistedSegment::Obsolete)));
        candidates.retain(|name, _| !name.is_in(&list) && !self.fenced.contains_key(name));
        self.previous_list = list;
        if !candidates.is_empty() {
            let list = leader.replica.fence_uploads(Instant::now() + PROPOSE_TIMEOUT).await?;
            let index = leader.replica.core().log.applied_index();
            candidates.retain(|name, _| !name.is_in(&list));
            self.fenced.extend(candidates.into_iter().map(|(name, kind)| (name, (index, kind))));
        }
        Ok(())
    }

    async fn classify_unknown(&mut self, inherited_end: Offset) -> Result<(), ApiError> {
        let unknown: Vec<_> = self
            .fenced
            .iter()
            .filter(|(_, (_, kind))| *kind == UnlistedSegment::Unknown)
            .map(|(name, (fence, _))| (*name, *fence))
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        let access = self.leader.remote.for_writing().await?;
        // The newest segments are the most likely to need the quarantine.
        for (name, fence) in unknown.into_iter().rev() {
            match classify(self.leader, &access, name, inherited_end).boxed().await? {
                Some(kind) => self.fenced.insert(name, (fence, kind)),
                None => self.fenced.remove(&name),
            };
        }
        Ok(())
    }

    async fn delete(&mut self, segments: Vec<(SegmentName, Option<usize>)>) -> Result<(), ApiError> {
        let leader = self.leader;
        if segments.is_empty() {
            return Ok(());
        }
        let permit = leader.limits.cleanup_requests.acquire().await;
        let access = leader.remote.for_writing().await?;
        if !leader.remote.may_delete(&access).await? {
            return Ok(());
        }
        drop(permit);
        let mut outcome = Ok(());
        for group in segments.chunks(CONCURRENT_DELETES) {
            let deletions: Vec<_> = group
                .iter()
                .map(|(name, objects)| delete_segment(leader, &access, *name, *objects))
                .collect();
            let (results, count_before) = (join_all(deletions).await, self.fenced.len());
            for ((name, _), result) in group.iter().zip(results) {
                match result {
                    Ok(true) => _ = self.fenced.remove(name),
                    Ok(false) => {
                        _ = self.fenced.entry(*name).and_modify(|(_, kind)| *kind = UnlistedSegment::Unknown)
                    }
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
            // An outage ends the pass, but one object that cannot be deleted does not.
            if self.fenced.len() == count_before {
                break;
            }
        }
        outcome
    }

    /// Returns the segments to delete. An incomplete one comes with the number of objects that it must still have.
    fn deletable(&self) -> Vec<(SegmentName, Option<usize>)> {
        let TieredLeaderContext { replica, remote, .. } = self.leader;
        if self.is_topic_deleted || remote.is_deletion_suspended() {
            return Vec::new();
        }
        let (log_start, replicated) = (replica.log_start(), index_on_all_replicas(replica));
        let deletable = self.fenced.iter().filter_map(|(name, (fence, kind))| match *kind {
            UnlistedSegment::Unknown => None,
            _ if name.next <= log_start => Some((*name, None)),
            _ if Some(*fence) > replicated || mutant::is_active(Mutant::AbandonedUploadKept) => None,
            UnlistedSegment::Obsolete => Some((*name, None)),
            UnlistedSegment::Incomplete { objects, since } => (since.elapsed()
                >= remote.env.remote_tuning.upload_grace_period)
                .then_some((*name, Some(objects))),
            UnlistedSegment::Duplicate => None,
        });
        deletable.collect()
    }
}

/// Returns the last Raft index that every voter and learner is known to have.
fn index_on_all_replicas(replica: &Replica) -> Option<u64> {
    let metrics = replica.core().group.metrics();
    let current = metrics.borrow_watched();
    current
        .replication
        .iter()
        .flatten()
        .map(|(_, matched)| matched.map(|matched| matched.index))
        .min()
        .flatten()
}

/// Returns false, and deletes nothing, if the segment does not have the expected number of objects.
pub(super) async fn delete_segment(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: SegmentName,
    expected_objects: Option<usize>,
) -> Result<bool, ApiError> {
    let permit = leader.limits.cleanup_requests.acquire().await;
    let objects = leader.remote.list_objects(access, leader.segment_id(name)).await?;
    drop(permit);
    if expected_objects.is_some_and(|expected| expected != objects.len()) {
        return Ok(false);
    }
    // The index is in the first group, so that the next leader finds an interrupted deletion incomplete.
    for group in objects.rchunks(CONCURRENT_DELETES) {
        let deletions: Vec<_> =
            group.iter().map(|object| delete_object(leader, access, object.clone())).collect();
        try_join_all(deletions).await?;
    }
    tracing::info!(partition = %leader.replica.name(), segment = %name, "deleted a remote segment");
    Ok(true)
}

async fn delete_object(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: String,
) -> Result<(), ApiError> {
    let _permit = leader.limits.cleanup_requests.acquire().await;
    leader.remote.request(access.store.remove(name)).await
}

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
//! Listing a long history takes many requests. The leader lists the partition only when its term begins, once
//! more after PUTs that timed out have had time to arrive, and then daily.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use futures::future::{join_all, try_join_all};
use mutant::Mutant;
use openraft::async_runtime::WatchReceiver as _;
use partition_log::RemoteSegmentList;
use remote_log::{SegmentName, is_segment_object};
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::connection::RemoteAccess;
use super::leader_context::{PROPOSE_TIMEOUT, TieredLeaderContext};
use crate::partition::replica::Replica;

/// How long after its start an abandoned PUT is expected to take effect at most, in request timeouts.
const LATE_PUT_TIMEOUTS: u32 = 3;
/// Number of segments that one partition deletes concurrently, and of objects in each.
const CONCURRENT_DELETES: usize = 8;

/// Deletes unlisted objects as they appear. Never returns.
pub(super) async fn run(leader: &TieredLeaderContext) {
    let mut cleanup = ObjectCleanup {
        leader,
        previous_list: leader.replica.remote_segments(),
        last_listing: None,
        late_puts_until: Instant::now() + leader.request_timeout() * LATE_PUT_TIMEOUTS,
        fenced: BTreeMap::new(),
    };
    let max_backoff = (leader.request_timeout() * 10).min(leader.remote.env.remote_tuning.cleanup_interval);
    let mut failures = 0_u32;
    loop {
        if let Err(error) = cleanup.run_pass().boxed().await {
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
    fenced: BTreeMap<SegmentName, u64>,
}

impl ObjectCleanup<'_> {
    async fn run_pass(&mut self) -> Result<(), ApiError> {
        if self.leader.replica.core().deleted.load(Ordering::Relaxed) {
            return Ok(());
        }
        let found = self.list_if_due().await?;
        self.fence_unlisted(found).await.inspect_err(|_| self.last_listing = None)?;
        self.delete_fenced().await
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
        let dirs = leader.request(access.store.list_dirs(leader.partition_dir(&access))).await?;
        self.last_listing = Some(now);
        Ok(dirs.iter().filter_map(|dir| SegmentName::parse(dir)).collect())
    }

    async fn fence_unlisted(&mut self, mut candidates: Vec<SegmentName>) -> Result<(), ApiError> {
        let leader = self.leader;
        let mut recent_uploads = leader.recent_uploads.lock().await;
        let list = leader.replica.remote_segments();
        if recent_uploads.iter().any(|name| !is_listed(&list, name)) {
            self.late_puts_until = Instant::now() + leader.request_timeout() * LATE_PUT_TIMEOUTS;
        }
        candidates.append(&mut recent_uploads);
        // Segments leave the list only at its front.
        candidates.extend(
            self.previous_list
                .segments()
                .iter()
                .map(SegmentName::from)
                .take_while(|name| !is_listed(&list, name)),
        );
        candidates.retain(|name| !is_listed(&list, name) && !self.fenced.contains_key(name));
        self.previous_list = list;
        if !candidates.is_empty() {
            let list = leader.replica.fence_uploads(Instant::now() + PROPOSE_TIMEOUT).await?;
            let index = leader.replica.core().log.applied_index();
            self.fenced.extend(
                candidates.into_iter().filter(|name| !is_listed(&list, name)).map(|name| (name, index)),
            );
        }
        Ok(())
    }

    async fn delete_fenced(&mut self) -> Result<(), ApiError> {
        let (leader, names) = (self.leader, self.deletable());
        if names.is_empty() {
            return Ok(());
        }
        let permit = leader.limits.cleanup_requests.acquire().await;
        let access = leader.remote.for_writing().await?;
        drop(permit);
        let mut outcome = Ok(());
        for group in names.chunks(CONCURRENT_DELETES) {
            let deletions: Vec<_> = group.iter().map(|name| delete_segment(leader, &access, *name)).collect();
            let (results, count_before) = (join_all(deletions).await, self.fenced.len());
            for (name, result) in group.iter().zip(results) {
                if result.is_ok() {
                    self.fenced.remove(name);
                }
                outcome = outcome.and(result);
            }
            // An outage ends the pass, but one object that cannot be deleted does not.
            if self.fenced.len() == count_before {
                break;
            }
        }
        outcome
    }

    fn deletable(&self) -> Vec<SegmentName> {
        let (log_start, replicated) =
            (self.leader.replica.log_start(), index_on_all_replicas(&self.leader.replica));
        let deletable = self.fenced.iter().filter(|(name, fence)| {
            name.next <= log_start
                || (Some(**fence) <= replicated && !mutant::is_active(Mutant::AbandonedUploadKept))
        });
        deletable.map(|(name, _)| *name).collect()
    }
}

fn is_listed(list: &RemoteSegmentList, name: &SegmentName) -> bool {
    list.find(name.base).is_some_and(|segment| SegmentName::from(segment) == *name)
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

pub(super) async fn delete_segment(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: SegmentName,
) -> Result<(), ApiError> {
    let dir = name.dir(&leader.partition_dir(access));
    let permit = leader.limits.cleanup_requests.acquire().await;
    let mut files = leader.request(access.store.list_files(dir.clone())).await?;
    drop(permit);
    files.retain(|file| is_segment_object(&file.name));
    for group in files.chunks(CONCURRENT_DELETES) {
        let deletions: Vec<_> =
            group.iter().map(|file| delete_object(leader, access, format!("{dir}/{}", file.name))).collect();
        try_join_all(deletions).await?;
    }
    tracing::debug!(partition = %leader.replica.name(), segment = %name, "deleted a remote segment");
    Ok(())
}

async fn delete_object(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: String,
) -> Result<(), ApiError> {
    let _permit = leader.limits.cleanup_requests.acquire().await;
    leader.request(access.store.remove(name)).await
}

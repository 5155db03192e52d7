//! The leader's access to the replicated list of remote segments: what to upload next, and the commands that add
//! and fence uploads. [`TieringChange`] defines their effect.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use partition_log::{RemoteSegment, RemoteSegmentList, RetentionLimits, TieringChange, UploadRange};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::Offset;

use crate::partition::apply::command::Command;
use crate::partition::replica::Replica;

impl Replica {
    /// First offset that this replica can read without remote storage.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.core().log.reader().local_start()
    }

    /// Returns the remote segments, without copying them.
    #[must_use]
    pub fn remote_segments(&self) -> Arc<RemoteSegmentList> {
        self.core().log.reader().remote_segments()
    }

    /// Estimates the bytes in closed or aged segments that are not uploaded yet. Zero while uploads are off.
    #[must_use]
    pub fn upload_lag_bytes(&self) -> u64 {
        let Some(local) = self.local_retention() else { return 0 };
        let now_ms = self.core().now_ms();
        self.core().log.lock().log.upload_lag_bytes(local, now_ms)
    }

    /// Returns the offsets that this replica should upload now, if it is the leader.
    pub(crate) fn next_upload(&self) -> Option<UploadRange> {
        let core = self.core();
        let local = self.is_leader().then(|| self.local_retention())??;
        // The append times of a remote segment decide when it expires, and cannot be corrected later. Uploads
        // therefore wait until the brokers agree on the time, unless a disk is about to fill up.
        let time = core.groups.peers().time();
        let now_ms = time.for_storage().or_else(|| self.is_any_disk_low().then(|| time.for_append()))?;
        self.correct_append_times();
        let inner = core.log.lock();
        // A partition forgets the aborted transactions that compaction has removed, so their records must not
        // survive in remote storage.
        if inner.partial.is_some() || inner.compaction.completed != inner.compaction.target {
            return None;
        }
        inner.log.next_upload(local, now_ms)
    }

    /// Commits an upload that began at `revision`. Returns true if the segment is in the list afterwards.
    ///
    /// # Errors
    /// `NotLeader` is definite. After `OutcomeUnknown` the segment may still be added.
    pub(crate) async fn add_remote_segment(
        &self,
        revision: u64,
        segment: RemoteSegment,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        self.propose_tiering_change(TieringChange::AddRemoteSegment { revision, segment }, deadline).await?;
        Ok(self.remote_segments().find(segment.base) == Some(&segment))
    }

    /// Returns a list that has every upload that began before this call and can still be read or committed.
    ///
    /// # Errors
    /// Fails unless both the partition and the metadata group confirm that this replica is the leader. After
    /// unclean recovery, the fenced replicas can still form a majority among themselves.
    pub(crate) async fn fence_uploads(&self, deadline: Instant) -> Result<Arc<RemoteSegmentList>, ApiError> {
        let metadata = &self.core().metadata;
        metadata.refresh(deadline).await?;
        if metadata.image().fenced_replicas(self.group()).contains(self.id()) {
            return Err(self.not_leader_error());
        }
        self.propose_tiering_change(TieringChange::FenceUploads, deadline).await?;
        Ok(self.remote_segments())
    }

    pub(crate) async fn propose_tiering_change(
        &self,
        change: TieringChange,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let body = Command::Tiering { time_ms: self.core().now_ms(), change }.encode();
        self.propose_entry(&body, deadline).await.map(drop)
    }

    /// Returns true if any of the partition's records are in remote storage.
    pub(crate) fn has_remote_records(&self) -> bool {
        let inner = self.core().log.lock();
        !inner.log.remote_segments().is_empty() || inner.log.local_start() > inner.log.log_start()
    }

    /// Returns the local retention, or `None` if the partition neither uploads nor deletes locally. It is zero
    /// while the broker of any replica is low on disk space.
    pub(crate) fn local_retention(&self) -> Option<RetentionLimits> {
        let core = self.core();
        let configured = core.log.lock().log.config().local_retention?;
        if core.deleted.load(Ordering::Relaxed) {
            return None;
        }
        let minimal = RetentionLimits { age_ms: Some(0), size_bytes: Some(0) };
        Some(if self.is_any_disk_low() { minimal } else { configured })
    }

    /// Returns true if the broker of any replica is low on disk space.
    pub(crate) fn is_any_disk_low(&self) -> bool {
        let core = self.core();
        let (image, low_disk) = (core.metadata.image(), core.metadata.low_disk_brokers());
        let partition = image.partition(core.topic, core.partition);
        partition.is_some_and(|partition| {
            partition.all_replicas().any(|replica| low_disk.contains(&replica.broker))
        })
    }
}

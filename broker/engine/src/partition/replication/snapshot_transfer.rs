//! Snapshot transfer: builds a lagging or new replica from the leader's segments.
//!
//! The leader offers a manifest with the same content as a state file. The replica
//! [pulls](super::segment_download) what it lacks, in ranges over the bulk connection, and verifies the length and
//! CRC-32C of each segment. Only a complete set is installed. Remote segments are only listed in the manifest, and are
//! not copied.
//!
//! A segment that fails its check on the leader too cannot be copied. The leader rejects requests for it, so
//! that retries transfer nothing while no replica with an intact copy leads.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use futures::FutureExt;
use futures::future::BoxFuture;
use partition_log::{LogError, SegmentPin};
use raft_store::LogPosition;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{BrokerId, Offset, ReplicaId};

use super::manifest_transfer::ManifestTransfer;
use super::segment_download::{CopyResources, SnapshotDownload};
use super::segment_range_request::{NO_SEGMENT, SegmentRangeRequest};
use super::snapshot_install;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::segment_quarantine::quarantine_before_snapshot;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::raft::{
    MAX_RANGE_BYTES, OfferedSnapshot, SnapshotExchange, SnapshotMeta, SnapshotRangeFetcher, TypeErasedValue,
};
use crate::runtime::DiskWork;

/// How long the leader rejects requests for a corrupt segment. Then it allows one more attempt, because the
/// read error may have been transient or the segment may have been rewritten.
const CORRUPT_SEGMENT_BACKOFF: Duration = Duration::from_secs(60 * 60);

/// Sends and receives snapshots for one replica.
#[derive(Debug)]
pub(crate) struct ReplicaSnapshotTransfer {
    log: Arc<ReplicaLog>,
    disk_wait: DiskResourceWaiter,
    resources: Arc<CopyResources>,
    manifests: Arc<ManifestTransfer>,
    /// Cancelled when the replica stops.
    stop: CancellationToken,
    /// The child of `stop` that ends the current download.
    download: Mutex<CancellationToken>,
    /// The local segments on which the snapshot that is being received relies.
    reused_segments: Arc<Mutex<Vec<SegmentPin>>>,
    /// Local segments that failed their check, by base offset, with the end of their backoff.
    corrupt: Arc<Mutex<BTreeMap<Offset, Instant>>>,
}

impl ReplicaSnapshotTransfer {
    pub(crate) fn new(
        log: Arc<ReplicaLog>,
        disk_wait: DiskResourceWaiter,
        resources: Arc<CopyResources>,
        manifests: Arc<ManifestTransfer>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            log,
            disk_wait,
            resources,
            manifests,
            stop,
            download: Mutex::default(),
            reused_segments: Arc::default(),
            corrupt: Arc::default(),
        }
    }

    /// Returns true while this replica is still being added to the partition.
    fn is_new_replica(&self) -> bool {
        let image = self.log.env.metadata.image();
        let adding = image.group(self.log.group()).and_then(|(_, partition)| partition.adding);
        adding.is_some_and(|adding| adding.id == self.log.env.identity.replica)
    }
}

impl SnapshotExchange for ReplicaSnapshotTransfer {
    fn offer(&self, data: TypeErasedValue) -> BoxFuture<'_, OfferedSnapshot> {
        self.manifests.clone().offer(self.log.clone(), data.downcast()).boxed()
    }

    fn check_space(&self, bytes: usize) -> Result<(), String> {
        self.disk_wait.check_append(bytes)
    }

    fn mark_diverged(&self, reason: &str) {
        let reason = format!(
            "the other replicas have lost entries in a power failure, because storage.fsync is false: {reason}"
        );
        if self.log.divergence.set(reason).is_ok() {
            self.log.env.corruption_found.notify_one();
        }
    }

    fn can_delay_apply(&self) -> bool {
        !self.log.high_watermark.has_waiters() && !self.log.last_stable_offset.has_waiters()
    }

    fn find_divergence(&self, snapshot: &TypeErasedValue, _committed: LogPosition) -> Option<String> {
        let (manifest, local): (&Arc<ReplicaStateManifest>, _) = (snapshot.downcast_ref(), self.log.lock());
        // openraft ignores a snapshot that the replica has already passed.
        snapshot_install::find_divergence(&local.log, manifest)
            .filter(|_| manifest.last_applied > local.applied)
    }

    fn receive(
        &self,
        from: BrokerId,
        meta: SnapshotMeta,
        offer: Bytes,
        fetcher: SnapshotRangeFetcher,
    ) -> BoxFuture<'static, io::Result<TypeErasedValue>> {
        let download = SnapshotDownload {
            log: self.log.clone(),
            disk_wait: self.disk_wait.clone(),
            resources: self.resources.clone(),
            fetcher,
            is_new_replica: self.is_new_replica(),
            abandoned: self.stop.child_token(),
        };
        *locked(&self.download) = download.abandoned.clone();
        self.log.is_receiving_snapshot.store(true, Ordering::SeqCst);
        let (log, manifests) = (self.log.clone(), self.manifests.clone());
        let reused_segments = self.reused_segments.clone();
        async move {
            log.ensure_no_fatal_error()?;
            let manifest = Arc::new(manifests.receive(offer, &download.fetcher).await?);
            // Waits for an earlier installation that may be waiting for disk space: its files must not be
            // overwritten.
            drop(log.files.lock().await);
            if manifest.last_applied != meta.last_log_id {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "manifest and snapshot metadata have different last log ids",
                ));
            }
            // openraft ignores a snapshot that the replica has already passed.
            if manifest.last_applied > log.lock().applied {
                let pins = snapshot_install::pin_reused_segments(&log, &manifest);
                *locked(&reused_segments) = pins;
                let (task_log, offered) = (log.clone(), manifest.clone());
                download.run(from, &manifest).await?;
                download
                    .resources
                    .disk_scheduler
                    .run(DiskWork::CatchUp, move || quarantine_before_snapshot(&task_log, &offered))
                    .await
                    .map_err(io::Error::other)?;
            }
            Ok(TypeErasedValue::new(manifest))
        }
        .boxed()
    }

    fn end_receive(&self) {
        locked(&self.reused_segments).clear();
        self.log.is_receiving_snapshot.store(false, Ordering::SeqCst);
    }

    fn abandon_receive(&self) {
        locked(&self.download).cancel();
    }

    fn read_range(&self, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        if let Some(range) = self.manifests.read_range(&request) {
            return std::future::ready(range).boxed();
        }
        let (log, scheduler, corrupt) =
            (self.log.clone(), self.resources.disk_scheduler.clone(), self.corrupt.clone());
        async move {
            let range = SegmentRangeRequest::decode(&request)?;
            if range.base == NO_SEGMENT {
                log.learner_disk_full.record(ReplicaId(range.position));
                return Ok(Bytes::new());
            }
            if log.damage.get(range.base).is_some()
                || locked(&corrupt).get(&range.base).is_some_and(|until| Instant::now() < *until)
            {
                let message = format!("segment {} is corrupt on the leader and cannot be copied", range.base);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            log.snapshot_pins.release_below(range.base);
            let length = usize::try_from(range.length).unwrap_or(MAX_RANGE_BYTES).min(MAX_RANGE_BYTES);
            let reader = log.reader();
            let task_reader = reader.clone();
            let work = if range.is_follow_up { DiskWork::CatchUp } else { DiskWork::ReplicaCopy };
            let read = move || match length {
                0 => task_reader.verify_segment(range.base).map(|()| Bytes::new()),
                _ => task_reader.read_segment_range(range.base, range.generation, range.position, length),
            };
            let result = match length {
                // The other copies would have to wait until the share has covered a whole segment.
                0 => scheduler.run(work, read).await,
                _ => scheduler.run_within_share(work, read).await,
            };
            match result {
                Ok(bytes) => Ok(bytes),
                Err(error) => {
                    if !log.is_replaced(&reader).await {
                        log.record_read_error(&error);
                        let is_corrupt = matches!(error, LogError::Corrupt { .. });
                        if is_corrupt && !log.can_repair() {
                            locked(&corrupt).insert(range.base, Instant::now() + CORRUPT_SEGMENT_BACKOFF);
                        } else if is_corrupt && log.damage.get(range.base).is_none() {
                            // The receiver's next attempt can arrive before the scheduled check has run.
                            log.damage.assume(range.base, error.to_string());
                        }
                    }
                    Err(io::Error::other(error))
                }
            }
        }
        .boxed()
    }
}

//! The receiving side of a snapshot transfer: pulls the segments that a replica lacks.
//!
//! The missing end of the replica's active segment is written into that segment's file. Other segments go to
//! `incoming/`. A failed attempt keeps what it has written, and the next one continues there.
//!
//! Only the first copy of a catch-up is background work, and subject to the rate limit. A follow-up copy has the records
//! that were written meanwhile, which a replica that is in sync also receives at once. A catch-up therefore ends even if
//! the first copy is slower than the writes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use disk::DiskError;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use partition_log::{IncomingSegmentWriter, LogError, SegmentExtension, SegmentInfo, prune_incoming};
use tokio::sync::MutexGuard;
use tokio_util::sync::CancellationToken;
use wire::ids::BrokerId;

use super::catch_up_scheduler::{CatchUpScheduler, ScheduledCopy};
use super::segment_range_request::SegmentRangeRequest;
use crate::metadata::feature_level;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::storage::disk_guard::SnapshotSpaceReservation;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::raft::{MAX_RANGE_BYTES, SnapshotRangeFetcher};
use crate::runtime::{DiskScheduler, DiskWork, InternalBrokerEvent, format_error_chain};

/// The ranges that one copy has in flight. They match the window of Raft replication, so that a copy is not slower
/// than the writes on a link with a long round trip.
const MAX_RANGES_IN_FLIGHT: usize = 4;
/// A step of a validation takes as much of the share as a range, so it holds up the other copies no longer.
const VALIDATION_STEP_BYTES: u64 = MAX_RANGE_BYTES as u64;

/// What the copies of all replicas of a broker share.
#[derive(Debug)]
pub(crate) struct CopyResources {
    pub(crate) disk_scheduler: DiskScheduler,
    pub(crate) catch_up: Arc<CatchUpScheduler>,
    pub(crate) max_bytes_per_second: Option<u64>,
}

/// One attempt to pull the segments of a snapshot.
pub(super) struct SnapshotDownload {
    pub(super) log: Arc<ReplicaLog>,
    pub(super) disk_wait: DiskResourceWaiter,
    pub(super) resources: Arc<CopyResources>,
    pub(super) fetcher: SnapshotRangeFetcher,
    pub(super) is_new_replica: bool,
    /// Cancelled when the replica stops, or when a newer offer arrives.
    pub(super) abandoned: CancellationToken,
}

/// The segments that a replica lacks.
struct DownloadPlan {
    /// The active segment, if the snapshot has a longer version of it.
    extension: Option<(SegmentInfo, Arc<SegmentExtension>)>,
    whole_segments: Vec<SegmentInfo>,
    bytes: u64,
}

/// The file into which a segment is downloaded.
#[derive(Clone)]
enum SegmentDestination {
    Active(Arc<SegmentExtension>),
    Incoming(Arc<IncomingSegmentWriter>),
}

impl SnapshotDownload {
    /// Returns once the replica has every segment of the manifest on its disk.
    pub(super) async fn run(&self, source: BrokerId, manifest: &ReplicaStateManifest) -> io::Result<()> {
        let plan = self.plan(manifest).await?;
        let copy = self.resources.catch_up.schedule(
            (self.log.group(), self.log.env.identity.replica),
            source,
            plan.bytes,
        );
        let result = self.pull_segments(manifest, &plan, &copy).await;
        match &result {
            Ok(()) => copy.record_completion(),
            Err(_) if self.abandoned.is_cancelled() => {}
            Err(error) => copy.record_failure(format_error_chain(error)),
        }
        result
    }

    async fn plan(&self, manifest: &ReplicaStateManifest) -> io::Result<DownloadPlan> {
        let (log, segments) = (self.log.clone(), manifest.state.segments.clone());
        let planned = self.resources.disk_scheduler.run(DiskWork::ReplicaCopy, move || {
            let (reader, mut extension, mut whole_segments) = (log.reader(), None, Vec::new());
            for segment in segments.into_iter().filter(|segment| !reader.has_segment(segment)) {
                match log.lock().log.extend_segment(&segment) {
                    Some(local) if log.damage.get(segment.base).is_none() => {
                        extension = Some((segment, Arc::new(local)));
                    }
                    _ => whole_segments.push(segment),
                }
            }
            // An earlier offer may have had different bytes at the offsets of the other segments.
            let pulled_bytes = prune_incoming(log.env.disk.as_ref(), &log.env.identity.dir, &whole_segments)?;
            let bytes = whole_segments.iter().map(|segment| segment.len).sum::<u64>() - pulled_bytes
                + extension.as_ref().map_or(0, |(segment, local)| segment.len - local.downloaded_bytes());
            Ok::<_, LogError>(DownloadPlan { extension, whole_segments, bytes })
        });
        planned.await.map_err(io::Error::other)
    }

    async fn pull_segments(
        &self,
        manifest: &ReplicaStateManifest,
        plan: &DownloadPlan,
        copy: &ScheduledCopy,
    ) -> io::Result<()> {
        let mut reservation = self.reserve_space(manifest, plan.bytes).await?;
        tracing::info!(
            raft_group = %self.log.group(),
            from = %self.fetcher.from,
            bytes = plan.bytes,
            "pulling snapshot segments"
        );
        // The leader unpins the segments before the one that is requested, so they are pulled in order.
        let mut segments: Vec<_> = plan.whole_segments.iter().map(|segment| (*segment, None)).collect();
        segments.extend(plan.extension.clone().map(|(segment, local)| (segment, Some(local))));
        segments.sort_by_key(|(segment, _)| segment.base);
        for (segment, local) in segments {
            let (destination, position) = match local {
                Some(local) => (SegmentDestination::Active(local.clone()), local.downloaded_bytes()),
                None => self.open_incoming(segment).await?,
            };
            let result = self.pull_segment(segment, destination, position, copy, &mut reservation).await;
            if result.as_ref().is_err_and(is_failed_check) {
                // The leader may not know that its copy is corrupt, and would keep offering it.
                drop(self.fetcher.pull(SegmentRangeRequest::verification(segment.base).encode()).await);
            }
            result?;
            if position < segment.len {
                copy.record_segment();
            }
            self.log.env.probe.emit(|replica| InternalBrokerEvent::SegmentDownloaded { replica });
        }
        // Compaction may have replaced the segment while the later ones were pulled.
        plan.extension
            .as_ref()
            .map_or(Ok(()), |(_, local)| local.check_active(&self.log.lock().log).map_err(io::Error::other))
    }

    /// On failure, drops the records that the leader has already deleted. They may be what fills the disk, and no entry
    /// will delete them locally, because entries before the snapshot are no longer sent.
    async fn reserve_space(
        &self,
        manifest: &ReplicaStateManifest,
        bytes: u64,
    ) -> io::Result<SnapshotSpaceReservation> {
        let reservation = self.disk_wait.reserve_for_copy(bytes, self.is_new_replica).await;
        if reservation.is_err() {
            self.log.advance_start_offsets_early(manifest.state.log_start, manifest.state.local_start)?;
            if self.is_new_replica {
                // The leader can then reassign the replica. The response is irrelevant.
                let report = SegmentRangeRequest::disk_full_report(self.log.env.identity.replica);
                drop(self.fetcher.pull(report.encode()).await);
            }
        }
        reservation
    }

    /// Returns the file, and the position from which to continue.
    async fn open_incoming(&self, segment: SegmentInfo) -> io::Result<(SegmentDestination, u64)> {
        let log = self.log.clone();
        self.store(DiskWork::ReplicaCopy, move || {
            let writer =
                IncomingSegmentWriter::open(log.env.disk.clone(), &log.env.identity.dir, segment.base)?;
            let position = writer.downloaded_bytes()?;
            Ok((SegmentDestination::Incoming(Arc::new(writer)), position))
        })
        .await
    }

    /// Pulls a segment from `position` on, and verifies it.
    async fn pull_segment(
        &self,
        segment: SegmentInfo,
        destination: SegmentDestination,
        mut position: u64,
        copy: &ScheduledCopy,
        reservation: &mut SnapshotSpaceReservation,
    ) -> io::Result<()> {
        let mut ranges = self.pull_ranges(segment, position, copy);
        let work = if copy.is_follow_up() { DiskWork::CatchUp } else { DiskWork::ReplicaCopy };
        while let Some(bytes) = ranges.next().await {
            let bytes = bytes?;
            let count = bytes.len() as u64;
            self.disk_wait.consume_reservation(reservation, count).await?;
            let (log, file, files) =
                (self.log.clone(), destination.clone(), self.lock_files(&destination).await?);
            self.store(work, move || match file {
                SegmentDestination::Active(local) => local.write_at(&mut log.lock().log, position, &bytes),
                SegmentDestination::Incoming(writer) => writer.write_at(position, &bytes),
            })
            .await?;
            drop(files);
            position += count;
            copy.record_range(count);
            self.log.env.probe.emit(|replica| InternalBrokerEvent::RangeDownloaded { replica });
        }
        self.validate(segment, &destination, work).await?;
        let _files = self.lock_files(&destination).await?;
        self.store(work, move || match destination {
            SegmentDestination::Active(local) => local.finish(),
            SegmentDestination::Incoming(writer) => writer.finish(&segment),
        })
        .await
    }

    /// Reads the pulled bytes back in steps. Those that have left the page cache count toward the share of `work`.
    async fn validate(
        &self,
        segment: SegmentInfo,
        destination: &SegmentDestination,
        work: DiskWork,
    ) -> io::Result<()> {
        while !self.abandoned.is_cancelled() {
            let file = destination.clone();
            let step = self.resources.disk_scheduler.run_within_share(work, move || match file {
                SegmentDestination::Active(local) => local.validate_step(VALIDATION_STEP_BYTES),
                SegmentDestination::Incoming(writer) => writer.validate_step(&segment, VALIDATION_STEP_BYTES),
            });
            if !step.await.map_err(|error| self.handle_storage_error(error))? {
                return Ok(());
            }
        }
        Err(abandoned_error())
    }

    /// Yields the ranges of a segment from `position` on, in order.
    fn pull_ranges<'a>(
        &'a self,
        segment: SegmentInfo,
        position: u64,
        copy: &'a ScheduledCopy,
    ) -> BoxStream<'a, io::Result<Bytes>> {
        stream::iter((position..segment.len).step_by(MAX_RANGE_BYTES))
            .then(move |start| self.admit_range(SegmentRangeRequest::at(&segment, start), copy))
            .map(move |request| self.pull_range(request))
            .buffered(MAX_RANGES_IN_FLIGHT)
            .boxed()
    }

    /// Waits until a range may be requested.
    async fn admit_range(
        &self,
        request: SegmentRangeRequest,
        copy: &ScheduledCopy,
    ) -> io::Result<SegmentRangeRequest> {
        let admitted = async {
            copy.wait_for_turn().await;
            if !copy.is_follow_up() {
                let (bytes, limit) = (request.length.into(), self.resources.max_bytes_per_second);
                self.resources.disk_scheduler.wait_for_limit(DiskWork::ReplicaCopy, bytes, limit).await;
            }
            let can_tell =
                self.log.env.metadata.image().feature_level >= feature_level::PRIORITY_OF_FOLLOW_UP_COPIES;
            SegmentRangeRequest { is_follow_up: copy.is_follow_up() && can_tell, ..request }
        };
        self.abandoned.run_until_cancelled(admitted).await.ok_or_else(abandoned_error)
    }

    async fn pull_range(&self, request: io::Result<SegmentRangeRequest>) -> io::Result<Bytes> {
        let request = request?;
        let bytes = self.fetcher.pull(request.encode()).await?;
        if bytes.len() as u64 != u64::from(request.length) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "peer sent a range of the wrong length"));
        }
        Ok(bytes)
    }

    /// Guards an operation on the active segment. A flush that overlaps another sync of it would not wait for that sync, nor
    /// learn of its failure (I3). A replica that has been closed can be reopened with the same files.
    async fn lock_files(&self, destination: &SegmentDestination) -> io::Result<Option<MutexGuard<'_, ()>>> {
        let files = match destination {
            SegmentDestination::Active(_) => Some(self.log.files.lock().await),
            SegmentDestination::Incoming(_) => None,
        };
        if self.abandoned.is_cancelled() { Err(abandoned_error()) } else { Ok(files) }
    }

    async fn store<T: Send + 'static>(
        &self,
        work: DiskWork,
        operation: impl FnOnce() -> Result<T, LogError> + Send + 'static,
    ) -> io::Result<T> {
        self.resources
            .disk_scheduler
            .run(work, operation)
            .await
            .map_err(|error| self.handle_storage_error(error))
    }

    /// Stops the broker if a write or sync failed: the file contents are then unknown, and a later successful sync proves
    /// nothing (I3). Resource exhaustion and invalid data from the peer are not fatal, because the leader will offer the
    /// snapshot again.
    fn handle_storage_error(&self, error: LogError) -> io::Error {
        if let LogError::Disk(cause) = &error
            && is_fatal(cause)
        {
            let group = self.log.group();
            self.log
                .stop_broker(&format!("failed to store pulled segments of group {group}: {error}: {cause}"));
        }
        io::Error::other(error)
    }
}

fn abandoned_error() -> io::Error {
    io::Error::other("the replica has stopped, or has been offered a newer snapshot")
}

fn is_failed_check(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|cause| cause.downcast_ref()), Some(LogError::Corrupt { .. }))
}

/// Returns true if a disk error must stop the broker. Missing files are not fatal: the replica may have been
/// retired during the transfer, and no log uses those files yet.
fn is_fatal(cause: &DiskError) -> bool {
    !cause.is_resource_exhausted() && !matches!(cause, DiskError::NotFound { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_and_full_disk_are_not_fatal() {
        let path = std::path::PathBuf::from("incoming/0.log");
        let source = io::Error::other("the disk is broken");
        assert!(is_fatal(&DiskError::Io { operation: "fdatasync", path: path.clone(), source }));
        assert!(!is_fatal(&DiskError::Full { path: path.clone() }));
        assert!(!is_fatal(&DiskError::NotFound { path }));
    }
}

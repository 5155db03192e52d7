//! Snapshot transfer: builds a lagging or new replica from the leader's segments.
//!
//! The leader offers a manifest with the same content as a state file. The replica pulls the missing segments
//! into its `incoming/` directory, in ranges over the bulk connection, and verifies the length and CRC-32C of
//! each. An interrupted transfer resumes where it stopped, because complete segments and written ranges are
//! kept. Only a complete set is installed. Remote segments are only listed in the manifest, and are not copied.
//!
//! A lagging replica already has the beginning of a segment, and copies that part from its own log. Otherwise a
//! transfer could take so long that the leader purges the entries after it, again and again.
//!
//! A segment that fails its check on the leader too cannot be copied. The leader rejects requests for it, so
//! that retries transfer nothing while no replica with an intact copy leads.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use disk::{BlockingIoRunner, Disk, DiskError, locked};
use futures::FutureExt;
use futures::future::BoxFuture;
use partition_log::{IncomingSegmentWriter, LogError, LogReader, SegmentInfo, prune_incoming};
use raft_store::LogPosition;
use tokio::time::Instant;
use wire::ids::{BrokerId, Offset, ReplicaId};

use super::manifest_transfer::ManifestTransfer;
use super::segment_copy_throttle::SegmentCopyThrottle;
use super::snapshot_install;
use crate::metadata::Metadata;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::storage::disk_guard::SnapshotSpaceReservation;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::raft::{
    MAX_RANGE_BYTES, OfferedSnapshot, SnapshotExchange, SnapshotMeta, SnapshotRangeFetcher, TypeErasedValue,
};

/// A request for a byte range of one segment.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 8 | base offset of the segment |
/// | 8 | 8 | position in the segment's log file |
/// | 16 | 4 | requested bytes; 0 asks the source to verify its whole segment, because the received copy was corrupt |
/// | 20 | 4 | generation of the segment, omitted if 0 |
///
/// A learner without disk space for the copy sends [`NO_SEGMENT`] as the base offset and its replica id as
/// the position. Older builds harmlessly reject this as an unknown segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SegmentRangeRequest {
    base: Offset,
    position: u64,
    length: u32,
    generation: u32,
}

/// Sentinel base offset that no real segment has.
const NO_SEGMENT: Offset = Offset(u64::MAX);

/// How long the leader rejects requests for a corrupt segment. Then it allows one more attempt, because the
/// read error may have been transient or the segment may have been rewritten.
const CORRUPT_SEGMENT_BACKOFF: Duration = Duration::from_secs(60 * 60);

impl SegmentRangeRequest {
    fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(24);
        out.put_u64_le(self.base.0);
        out.put_u64_le(self.position);
        out.put_u32_le(self.length);
        if self.generation > 0 {
            out.put_u32_le(self.generation);
        }
        out.freeze()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "invalid range request: expected 20 or 24 bytes");
        let (base, rest) = bytes.split_first_chunk::<8>().ok_or_else(invalid)?;
        let (position, rest) = rest.split_first_chunk::<8>().ok_or_else(invalid)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(invalid)?;
        let generation: [u8; 4] =
            if rest.is_empty() { [0; 4] } else { rest.try_into().map_err(|_| invalid())? };
        Ok(Self {
            base: Offset(u64::from_le_bytes(*base)),
            position: u64::from_le_bytes(*position),
            length: u32::from_le_bytes(*length),
            generation: u32::from_le_bytes(generation),
        })
    }
}

/// Sends and receives snapshots for one replica.
#[derive(Debug)]
pub(crate) struct ReplicaSnapshotTransfer {
    log: Arc<ReplicaLog>,
    io: BlockingIoRunner,
    metadata: Metadata,
    disk_wait: DiskResourceWaiter,
    throttle: Arc<SegmentCopyThrottle>,
    manifests: Arc<ManifestTransfer>,
    /// Local segments that failed their check, by base offset, with the end of their backoff.
    corrupt: Arc<Mutex<BTreeMap<Offset, Instant>>>,
}

impl ReplicaSnapshotTransfer {
    pub(crate) fn new(
        log: Arc<ReplicaLog>,
        io: BlockingIoRunner,
        metadata: Metadata,
        disk_wait: DiskResourceWaiter,
        throttle: Arc<SegmentCopyThrottle>,
        manifests: Arc<ManifestTransfer>,
    ) -> Self {
        Self { log, io, metadata, disk_wait, throttle, manifests, corrupt: Arc::default() }
    }
}

impl ReplicaSnapshotTransfer {
    /// Returns true while this replica is still being added to the partition.
    fn is_new_replica(&self) -> bool {
        let image = self.metadata.image();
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
        pull: SnapshotRangeFetcher,
    ) -> BoxFuture<'static, io::Result<TypeErasedValue>> {
        let (log, io, disk_wait) = (self.log.clone(), self.io.clone(), self.disk_wait.clone());
        let (throttle, is_new_replica) = (self.throttle.clone(), self.is_new_replica());
        let manifests = self.manifests.clone();
        async move {
            log.ensure_no_fatal_error()?;
            let manifest = manifests.receive(offer, &pull).await?;
            // Waits for an earlier installation that may be waiting for disk space: its files must not be
            // overwritten.
            drop(log.files.lock().await);
            if manifest.last_applied != meta.last_log_id {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "manifest and snapshot metadata have different last log ids"));
            }
            let reservation = reserve_space(&log, &io, &disk_wait, is_new_replica, &manifest).await;
            if is_new_replica && reservation.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
                // Report the full disk so that the leader can reassign the replica. The response is
                // irrelevant.
                let report = SegmentRangeRequest { base: NO_SEGMENT, position: log.env.identity.replica.0, length: 0, generation: 0 };
                drop(pull.pull(report.encode()).await);
            }
            let mut reservation = reservation?;
            tracing::info!(raft_group = %log.group(), %from, segments = manifest.state.segments.len(), "pulling snapshot segments");
            for segment in &manifest.state.segments {
                pull_segment(&log, &io, &pull, &throttle, &disk_wait, &mut reservation, *segment).await?;
            }
            Ok(TypeErasedValue::new(Arc::new(manifest)))
        }
        .boxed()
    }

    fn read_range(&self, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        if let Some(range) = self.manifests.read_range(&request) {
            return std::future::ready(range).boxed();
        }
        let (log, io, corrupt) = (self.log.clone(), self.io.clone(), self.corrupt.clone());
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
            let read = io.run(move || match length {
                0 => task_reader.verify_segment(range.base).map(|()| Bytes::new()),
                _ => task_reader.read_segment_range(range.base, range.generation, range.position, length),
            });
            match read.await {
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

/// Reserves disk space for the missing segments. On failure, drops the records that the leader has already
/// deleted before returning the error. They may be what fills the disk, and no entry will delete them
/// locally, because entries before the snapshot are no longer sent.
async fn reserve_space(
    log: &Arc<ReplicaLog>,
    io: &BlockingIoRunner,
    disk_wait: &DiskResourceWaiter,
    is_new_replica: bool,
    manifest: &ReplicaStateManifest,
) -> io::Result<SnapshotSpaceReservation> {
    let (disk, dir, reader) = (log.env.disk.clone(), log.env.identity.dir.clone(), log.reader());
    // Discard pulled files for segments that the log already has, because an earlier offer may have had
    // different bytes at the same offsets.
    let offered: Vec<_> =
        manifest.state.segments.iter().filter(|segment| !reader.has_segment(segment)).copied().collect();
    let pulled_bytes =
        io.run(move || prune_incoming(disk.as_ref(), &dir, &offered)).await.map_err(io::Error::other)?;
    let missing = manifest.state.segments.iter().filter(|segment| !reader.has_segment(segment));
    let bytes: u64 = missing.map(|segment| segment.len).sum();
    let reservation = disk_wait.reserve_for_copy(bytes.saturating_sub(pulled_bytes), is_new_replica).await;
    if reservation.is_err() {
        log.advance_start_offsets_early(manifest.state.log_start, manifest.state.local_start)?;
    }
    reservation
}

/// Pulls the missing part of one segment and verifies the complete segment.
async fn pull_segment(
    log: &Arc<ReplicaLog>,
    io: &BlockingIoRunner,
    pull: &SnapshotRangeFetcher,
    throttle: &SegmentCopyThrottle,
    disk_wait: &DiskResourceWaiter,
    reservation: &mut SnapshotSpaceReservation,
    segment: SegmentInfo,
) -> io::Result<()> {
    let (disk, dir, reader) = (log.env.disk.clone(), log.env.identity.dir.clone(), log.reader());
    let opened = io.run(move || open_writer(disk, &dir, &reader, &segment)).await;
    let Some((writer, mut position)) = opened.map_err(|error| handle_store_error(log, error))? else {
        return Ok(());
    };
    let writer = Arc::new(writer);
    let (mut has_local_prefix, mut used_local_prefix) =
        (segment.generation == 0 && *locked(&log.mismatched_prefix) != Some(segment.base), false);
    while position < segment.len {
        let remaining = segment.len - position;
        let length = u32::try_from(remaining.min(u64::try_from(MAX_RANGE_BYTES).unwrap_or(u64::MAX)))
            .unwrap_or(u32::MAX);
        disk_wait.consume_reservation(reservation, u64::from(length)).await?;
        let range =
            SegmentRangeRequest { base: segment.base, position, length, generation: segment.generation };
        let local = if has_local_prefix { read_local_range(log, io, range).await } else { None };
        has_local_prefix = local.is_some();
        used_local_prefix |= has_local_prefix;
        let bytes = match local {
            Some(bytes) => bytes,
            None => {
                throttle.acquire(u64::from(length)).await;
                pull.pull(range.encode()).await?
            }
        };
        if bytes.is_empty() || bytes.len() > usize::try_from(length).unwrap_or(usize::MAX) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "peer sent a range of the wrong length"));
        }
        let count = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let target = writer.clone();
        let written = io.run(move || target.write_at(position, &bytes)).await;
        written.map_err(|error| handle_store_error(log, error))?;
        position += count;
        assert!(position <= segment.len, "range must not extend beyond its segment");
    }
    let writer = Arc::into_inner(writer).ok_or_else(|| io::Error::other("a range is still being written"))?;
    let finished = io.run(move || writer.finish(&segment)).await;
    if let Err(LogError::Corrupt { .. }) = &finished {
        if used_local_prefix {
            *locked(&log.mismatched_prefix) = Some(segment.base);
        }
        // Ask the peer to verify its copy. It may not know that the copy is corrupt and would keep offering
        // it. The response is irrelevant.
        drop(
            pull.pull(
                SegmentRangeRequest { base: segment.base, position: 0, length: 0, generation: 0 }.encode(),
            )
            .await,
        );
    }
    finished.map_err(|error| handle_store_error(log, error))
}

/// Reads the beginning of a range from the local log. The checksum of the complete segment validates these bytes.
async fn read_local_range(
    log: &ReplicaLog,
    io: &BlockingIoRunner,
    range: SegmentRangeRequest,
) -> Option<Bytes> {
    let reader = log.reader();
    let read = io.run(move || {
        reader.read_segment_range(range.base, range.generation, range.position, range.length as usize)
    });
    read.await.ok().filter(|bytes| !bytes.is_empty())
}

/// Converts a storage error, and stops the broker if a write or sync failed: the file contents are then
/// unknown, and a later successful sync proves nothing (I3). Resource exhaustion and invalid data from the
/// peer are not fatal, because the leader will offer the snapshot again.
fn handle_store_error(log: &ReplicaLog, error: LogError) -> io::Error {
    if let LogError::Disk(cause) = &error
        && is_fatal(cause)
    {
        log.stop_broker(&format!(
            "failed to store pulled segments of group {}: {error}: {cause}",
            log.group()
        ));
    }
    io::Error::other(error)
}

/// Returns true if a disk error must stop the broker. Missing files are not fatal: the replica may have been
/// retired during the transfer, and no log uses those files yet.
fn is_fatal(cause: &DiskError) -> bool {
    !cause.is_resource_exhausted() && !matches!(cause, DiskError::NotFound { .. })
}

/// The writer of a segment and the position to continue from; `None` if this replica already has exactly
/// these bytes.
fn open_writer(
    disk: Arc<dyn Disk>,
    dir: &Path,
    reader: &LogReader,
    segment: &SegmentInfo,
) -> Result<Option<(IncomingSegmentWriter, u64)>, LogError> {
    if reader.has_segment(segment) {
        return Ok(None);
    }
    let writer = IncomingSegmentWriter::open(disk, dir, segment.base)?;
    let pulled_bytes = writer.downloaded_bytes()?;
    if pulled_bytes > segment.len || segment.generation > 0 && pulled_bytes < segment.len {
        // The file may be left over from another manifest, so pull it again from the start.
        return Ok(Some((writer, 0)));
    }
    Ok(Some((writer, pulled_bytes)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn range_request_matches_golden_bytes() {
        let range = SegmentRangeRequest { base: Offset(1), position: 258, length: 3, generation: 0 };
        let golden = [1, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
        assert_eq!(range.encode().as_ref(), golden);
        assert_eq!(SegmentRangeRequest::decode(&golden).expect("request should decode"), range);
        let rewritten = SegmentRangeRequest { generation: 5, ..range };
        assert_eq!(rewritten.encode().as_ref(), [&golden[..], &[5, 0, 0, 0]].concat());
        assert_eq!(
            SegmentRangeRequest::decode(&rewritten.encode()).expect("request should decode"),
            rewritten
        );
    }

    #[test]
    fn missing_files_and_full_disk_are_not_fatal() {
        let path = std::path::PathBuf::from("incoming/0.log");
        let source = io::Error::other("the disk is broken");
        assert!(is_fatal(&DiskError::Io { operation: "fdatasync", path: path.clone(), source }));
        assert!(!is_fatal(&DiskError::Full { path: path.clone() }));
        assert!(!is_fatal(&DiskError::NotFound { path }));
    }

    proptest! {
        #[test]
        fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(SegmentRangeRequest::decode(&bytes).is_ok(), [20, 24].contains(&bytes.len()));
        }
    }
}

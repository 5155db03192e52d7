//! Snapshot transfer: builds a lagging or new replica from the leader's segments.
//!
//! The leader offers a manifest with the same content as a state file. The replica pulls the missing segments
//! into its `incoming/` directory, in ranges over the bulk connection, and verifies the length and CRC-32C of
//! each. An interrupted transfer resumes where it stopped, because complete segments and written ranges are
//! kept. Only a complete set is installed.
//!
//! A segment that fails its check on the leader too cannot be copied. The leader rejects requests for it, so
//! that retries transfer nothing while no replica with an intact copy leads.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use disk::{Disk, DiskError, Io, locked};
use futures::FutureExt;
use futures::future::BoxFuture;
use partition_log::{LogError, LogReader, SegmentInfo, SegmentWriter, keep_collected};
use tokio::time::Instant;
use wire::ids::{BrokerId, Offset, ReplicaId};

use super::copy_pace::CopyPace;
use super::manifest::Manifest;
use super::replica_log::ReplicaLog;
use super::storage_gate::CopyRoom;
use super::storage_wait::StorageWait;
use crate::metadata::{Metadata, level};
use crate::raft::{RANGE_MAX, RangePuller, SnapshotExchange, SnapshotMeta, Untyped};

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
struct Range {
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

impl Range {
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
        let wrong =
            || io::Error::new(io::ErrorKind::InvalidData, "invalid range request: expected 20 or 24 bytes");
        let (base, rest) = bytes.split_first_chunk::<8>().ok_or_else(wrong)?;
        let (position, rest) = rest.split_first_chunk::<8>().ok_or_else(wrong)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(wrong)?;
        let generation: [u8; 4] =
            if rest.is_empty() { [0; 4] } else { rest.try_into().map_err(|_| wrong())? };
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
pub(crate) struct ReplicaSnapshots {
    log: Arc<ReplicaLog>,
    io: Io,
    metadata: Metadata,
    storage_wait: StorageWait,
    pace: Arc<CopyPace>,
    /// Local segments that failed their check, by base offset, with the end of their backoff.
    corrupt: Arc<Mutex<BTreeMap<Offset, Instant>>>,
}

impl ReplicaSnapshots {
    pub(crate) fn new(
        log: Arc<ReplicaLog>,
        io: Io,
        metadata: Metadata,
        storage_wait: StorageWait,
        pace: Arc<CopyPace>,
    ) -> Self {
        Self { log, io, metadata, storage_wait, pace, corrupt: Arc::default() }
    }
}

impl ReplicaSnapshots {
    /// Returns true while this replica is still being added to the partition.
    fn is_newcomer(&self) -> bool {
        let image = self.metadata.image();
        let adding = image.group(self.log.group()).and_then(|(_, partition)| partition.adding);
        adding.is_some_and(|adding| adding.id == self.log.seams.identity.replica)
    }
}

impl SnapshotExchange for ReplicaSnapshots {
    fn offer(&self, data: &Untyped) -> Bytes {
        let data: &Arc<Manifest> = data.typed();
        let knows_times = self.metadata.image().feature_level >= level::SECOND;
        Bytes::from(if knows_times { data.encode_with(&self.log.lock().log.times()) } else { data.encode() })
    }

    fn admits(&self, bytes: usize) -> Result<(), String> {
        self.storage_wait.admits(bytes)
    }

    fn receive(
        &self,
        from: BrokerId,
        meta: SnapshotMeta,
        offer: Bytes,
        pull: RangePuller,
    ) -> BoxFuture<'static, io::Result<Untyped>> {
        let (log, io, storage_wait) = (self.log.clone(), self.io.clone(), self.storage_wait.clone());
        let (pace, is_newcomer) = (self.pace.clone(), self.is_newcomer());
        async move {
            log.may_go_on()?;
            // Waits for an earlier installation that may be waiting for disk space: its files must not be
            // overwritten.
            drop(log.files.lock().await);
            let manifest = Manifest::decode(&offer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if manifest.last != meta.last_log_id {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "manifest and snapshot metadata have different last log ids"));
            }
            let room = make_room(&log, &io, (&storage_wait, is_newcomer), &manifest).await;
            if is_newcomer && room.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
                // Report the full disk so that the leader can reassign the replica. The response is
                // irrelevant.
                let says = Range { base: NO_SEGMENT, position: log.seams.identity.replica.0, length: 0, generation: 0 };
                drop(pull.pull(says.encode()).await);
            }
            let mut room = room?;
            tracing::info!(raft_group = %log.group(), %from, segments = manifest.state.segments.len(), "pulling snapshot segments");
            for segment in &manifest.state.segments {
                pull_segment(&log, &io, (&pull, &pace, &storage_wait, &mut room), *segment).await?;
            }
            Ok(Untyped::new(Arc::new(manifest)))
        }
        .boxed()
    }

    fn read_range(&self, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        let (log, io, corrupt) = (self.log.clone(), self.io.clone(), self.corrupt.clone());
        async move {
            let range = Range::decode(&request)?;
            if range.base == NO_SEGMENT {
                log.no_room.note(ReplicaId(range.position));
                return Ok(Bytes::new());
            }
            if locked(&corrupt).get(&range.base).is_some_and(|until| Instant::now() < *until) {
                let message = format!("segment {} is corrupt on the leader and cannot be copied", range.base);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            let length = usize::try_from(range.length).unwrap_or(RANGE_MAX).min(RANGE_MAX);
            let reader = log.reader();
            let asked = reader.clone();
            let read = io.run(move || match length {
                0 => asked.check_segment(range.base).map(|()| Bytes::new()),
                _ => asked.read_segment_range((range.base, range.generation), range.position, length),
            });
            match read.await {
                Ok(bytes) => Ok(bytes),
                Err(error) => {
                    if !log.is_replaced(&reader).await {
                        log.damage.note(&error);
                        if matches!(error, LogError::Corrupt { .. }) {
                            locked(&corrupt).insert(range.base, Instant::now() + CORRUPT_SEGMENT_BACKOFF);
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
async fn make_room(
    log: &Arc<ReplicaLog>,
    io: &Io,
    (storage_wait, is_newcomer): (&StorageWait, bool),
    manifest: &Manifest,
) -> io::Result<CopyRoom> {
    let (disk, dir, reader) = (log.seams.disk.clone(), log.seams.identity.dir.clone(), log.reader());
    // Discard pulled files for segments that the log already has, because an earlier offer may have had
    // different bytes at the same offsets.
    let offered: Vec<_> = manifest.state.segments.iter().filter(|one| !reader.holds(one)).copied().collect();
    let collected =
        io.run(move || keep_collected(disk.as_ref(), &dir, &offered)).await.map_err(io::Error::other)?;
    let missing = manifest.state.segments.iter().filter(|segment| !reader.holds(segment));
    let bytes: u64 = missing.map(|segment| segment.len).sum();
    let room = storage_wait.room_for_copy(bytes.saturating_sub(collected), is_newcomer).await;
    if room.is_err() {
        log.give_up_below(manifest.state.log_start)?;
    }
    room
}

/// Pulls the missing part of one segment and verifies the complete segment.
async fn pull_segment(
    log: &Arc<ReplicaLog>,
    io: &Io,
    (pull, pace, storage_wait, room): (&RangePuller, &CopyPace, &StorageWait, &mut CopyRoom),
    segment: SegmentInfo,
) -> io::Result<()> {
    let (disk, dir, reader) = (log.seams.disk.clone(), log.seams.identity.dir.clone(), log.reader());
    let opened = io.run(move || open_writer(disk, &dir, &reader, &segment)).await;
    let Some((writer, mut position)) = opened.map_err(|error| stored(log, error))? else { return Ok(()) };
    let writer = Arc::new(writer);
    while position < segment.len {
        let left = segment.len - position;
        let length =
            u32::try_from(left.min(u64::try_from(RANGE_MAX).unwrap_or(u64::MAX))).unwrap_or(u32::MAX);
        storage_wait.take_for_copy(room, u64::from(length)).await?;
        pace.take(u64::from(length)).await;
        let bytes = pull
            .pull(Range { base: segment.base, position, length, generation: segment.generation }.encode())
            .await?;
        if bytes.is_empty() || bytes.len() > usize::try_from(length).unwrap_or(usize::MAX) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "peer sent a range of the wrong length"));
        }
        let count = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let target = writer.clone();
        let written = io.run(move || target.write_at(position, &bytes)).await;
        written.map_err(|error| stored(log, error))?;
        position += count;
        assert!(position <= segment.len, "range must not extend beyond its segment");
    }
    let writer = Arc::into_inner(writer).ok_or_else(|| io::Error::other("a range is still being written"))?;
    let finished = io.run(move || writer.finish(&segment)).await;
    if let Err(LogError::Corrupt { .. }) = &finished {
        // Ask the peer to verify its copy. It may not know that the copy is corrupt and would keep offering
        // it. The response is irrelevant.
        drop(pull.pull(Range { base: segment.base, position: 0, length: 0, generation: 0 }.encode()).await);
    }
    finished.map_err(|error| stored(log, error))
}

/// Converts a storage error, and stops the broker if a write or sync failed: the file contents are then
/// unknown, and a later successful sync proves nothing (I3). Resource exhaustion and invalid data from the
/// peer are not fatal, because the leader will offer the snapshot again.
fn stored(log: &ReplicaLog, error: LogError) -> io::Error {
    if let LogError::Disk(cause) = &error
        && is_failure(cause)
    {
        log.stop(&format!("failed to store pulled segments of group {}: {error}: {cause}", log.group()));
    }
    io::Error::other(error)
}

/// Returns true if a disk error must stop the broker. Missing files are not fatal: the replica may have been
/// retired during the transfer, and no log uses those files yet.
fn is_failure(cause: &DiskError) -> bool {
    !cause.is_shortage() && !matches!(cause, DiskError::NotFound { .. })
}

/// The writer of a segment and the position to continue from; `None` if this replica already has exactly
/// these bytes.
fn open_writer(
    disk: Arc<dyn Disk>,
    dir: &Path,
    reader: &LogReader,
    segment: &SegmentInfo,
) -> Result<Option<(SegmentWriter, u64)>, LogError> {
    if reader.holds(segment) {
        return Ok(None);
    }
    let writer = SegmentWriter::open(disk, dir, segment.base)?;
    let collected = writer.collected()?;
    if collected > segment.len || segment.generation > 0 && collected < segment.len {
        // The file may be left over from another manifest, so pull it again from the start.
        return Ok(Some((writer, 0)));
    }
    Ok(Some((writer, collected)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn range_has_its_golden_bytes() {
        let range = Range { base: Offset(1), position: 258, length: 3, generation: 0 };
        let golden = [1, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
        assert_eq!(range.encode().as_ref(), golden);
        assert_eq!(Range::decode(&golden).expect("request should decode"), range);
        let rewritten = Range { generation: 5, ..range };
        assert_eq!(rewritten.encode().as_ref(), [&golden[..], &[5, 0, 0, 0]].concat());
        assert_eq!(Range::decode(&rewritten.encode()).expect("request should decode"), rewritten);
    }

    #[test]
    fn files_that_went_with_their_replica_stop_no_broker() {
        let path = std::path::PathBuf::from("incoming/0.log");
        let source = io::Error::other("the disk is broken");
        assert!(is_failure(&DiskError::Io { operation: "fdatasync", path: path.clone(), source }));
        assert!(!is_failure(&DiskError::Full { path: path.clone() }));
        assert!(!is_failure(&DiskError::NotFound { path }));
    }

    proptest! {
        #[test]
        fn garbage_ranges_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(Range::decode(&bytes).is_ok(), [20, 24].contains(&bytes.len()));
        }
    }
}

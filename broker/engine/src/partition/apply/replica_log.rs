//! The applied state of one replica: its partition log and the Raft position that it corresponds to.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::ArcSwap;
use disk::{Disk, locked, locked_for_io};
use mutant::Mutant;
use partition_log::{
    CompactionBounds, ContentChecksum, LogError, LogReader, PartitionLog, ReadOutcome, SequenceCheckResult,
};
use raft_store::{LogId, LogPosition, StoredMembership};
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::ids::{Offset, RaftGroupId, ReplicaId};
use wire::record::{BatchHeader, ProducerStamp};

use super::offset_gap::UnreportedGaps;
use crate::metadata::{Metadata, feature_level};
use crate::offset_gaps::OffsetGaps;
use crate::partition::fetch::high_watermark::OffsetWatermark;
use crate::partition::mirror::write_mode::WriteModeState;
use crate::partition::produce::batch_result::BatchOutcome;
use crate::partition::replication::learner_disk_full::LearnerDiskFullTracker;
use crate::partition::replication::snapshot_pins::SnapshotPins;
use crate::partition::scrub::replica_damage::ReplicaDamage;
use crate::partition::storage::compaction_state::{CompactionState, CompactionStats};
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::transaction::state::{AbortedRanges, PartitionTransactions};
use crate::queue::QueueAckStates;
use crate::runtime::{
    FatalShutdown, InternalBrokerEvent, MemoryBudget, MemoryReservation, ReplicaEventReporter,
};

/// An unflushed byte count large enough to force the replica into the next flush.
const FORCE_FLUSH_BYTES: usize = 1 << 40;

/// The applied state, protected by the lock.
#[derive(Debug)]
pub(crate) struct AppliedReplicaState {
    /// The current entry's share of [`ReplicaLogEnv::sequence_conflicts`].
    pub sequence_conflicts: u64,
    /// The partition log.
    pub log: PartitionLog,
    /// The last applied entry; always updated together with the log (I7).
    pub applied: Option<LogId>,
    /// Members as of the last applied entry.
    pub membership: StoredMembership,
    /// What was applied since the last flush began; `None` if nothing was.
    pub unflushed: Option<UnflushedBytesAndAge>,
    /// The entry after `applied`, if resource exhaustion interrupted its application.
    pub partial: Option<PartiallyAppliedEntry>,
    /// Ack state of each queue on this partition.
    pub ack_states: QueueAckStates,
    /// The memory of `ack_states`. A replica cannot refuse a change, so this only leaves less for the dispatchers.
    pub ack_memory: MemoryReservation,
    /// Compaction progress.
    pub compaction: CompactionState,
    /// Statistics of the compaction rounds run by this replica.
    pub compaction_stats: CompactionStats,
    /// The open and aborted transactions.
    pub transactions: PartitionTransactions,
    /// The write mode.
    pub write_mode: WriteModeState,
    /// The gaps that the replica has found in its log or applied since. Not part of the manifest.
    pub applied_gaps: OffsetGaps,
}

/// The part of an entry that was applied before disk space or file descriptors ran out. Until the rest is
/// applied, the log is in an intermediate state that must not be persisted.
#[derive(Debug)]
pub(crate) struct PartiallyAppliedEntry {
    /// Offset of its first record. Records from there on are not readable yet.
    pub from: Offset,
    /// Outcomes of the batches that were already applied.
    pub outcomes: Vec<BatchOutcome>,
}

/// Applied entries that are not flushed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnflushedBytesAndAge {
    /// When the first of them was applied.
    pub since: Instant,
    /// Size of the entries.
    pub bytes: u64,
}

impl AppliedReplicaState {
    /// Records that an entry of this size was applied.
    pub(crate) fn record_unflushed(&mut self, bytes: usize) {
        let unflushed =
            self.unflushed.get_or_insert_with(|| UnflushedBytesAndAge { since: Instant::now(), bytes: 0 });
        unflushed.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
    }

    /// Makes the replica due for the next flush.
    pub(crate) fn request_flush(&mut self) {
        self.record_unflushed(FORCE_FLUSH_BYTES);
    }

    /// Checks a producer's batch. Returns the outcome if the batch must not be appended, or `None` if it
    /// should be.
    pub(crate) fn check_producer(
        &self,
        stamp: &ProducerStamp,
        checksum: Option<ContentChecksum>,
        is_transactional: bool,
    ) -> Option<BatchOutcome> {
        if let Some(outcome) = self.transactions.check_batch(stamp, is_transactional) {
            return Some(outcome);
        }
        match self.log.producers().check(stamp, checksum) {
            SequenceCheckResult::Append => None,
            SequenceCheckResult::Duplicate { base_offset } => Some(BatchOutcome::Duplicate { base_offset }),
            SequenceCheckResult::OutOfOrder { expected } => {
                Some(BatchOutcome::OutOfOrder { expected, found: stamp.first_sequence })
            }
            SequenceCheckResult::Fenced { current } => Some(BatchOutcome::Fenced { current }),
            SequenceCheckResult::UnknownProducer => Some(BatchOutcome::UnknownProducer),
            SequenceCheckResult::Conflict => Some(BatchOutcome::SequenceConflict),
        }
    }

    /// True if a batch tolerates conflicts and, given this outcome of [`Self::check_producer`],
    /// may have new records under used sequence numbers.
    pub(crate) fn tolerates_conflict(
        &self,
        header: &wire::record::BatchHeader,
        checksum: Option<ContentChecksum>,
        outcome: BatchOutcome,
    ) -> bool {
        let Some(stamp) =
            header.producer().filter(|_| checksum.is_some_and(ContentChecksum::tolerates_conflicts))
        else {
            return false;
        };
        match outcome {
            BatchOutcome::SequenceConflict => true,
            BatchOutcome::OutOfOrder { .. } => {
                ContentChecksum::allows_gap(header)
                    || self.log.producers().is_rewound(&stamp, header.base_timestamp)
            }
            // The producer repeats the records of an aborted transaction.
            BatchOutcome::Duplicate { base_offset } if header.is_transactional() => {
                self.transactions.is_aborted(stamp.id, base_offset)
            }
            // Two sends of this producer can have equal records and equal sequence numbers.
            BatchOutcome::Duplicate { .. } => self.log.producers().has_conflict(stamp.id),
            _ => false,
        }
    }

    /// Returns the offset from which batches are local and unchanged since they were appended. Compaction may
    /// have rewritten earlier batches.
    pub(crate) fn uncompacted_start(&self) -> Offset {
        self.log.local_start().max(self.compaction.target.end)
    }

    /// Returns the log start offset and the compaction target, which together limit the records that retention
    /// and compaction may remove.
    pub(crate) fn removal_bounds(&self) -> (Offset, CompactionBounds) {
        (self.log.log_start(), self.compaction.target)
    }

    /// Offset after the last record of the last applied entry.
    pub(crate) fn end(&self) -> Offset {
        self.partial.as_ref().map_or_else(|| self.log.next_offset(), |partial| partial.from)
    }

    /// Returns the last stable offset: no open transaction has records below it.
    pub(crate) fn stable_offset(&self) -> Offset {
        if mutant::is_active(Mutant::UncommittedSeen) {
            return self.end();
        }
        self.transactions.stable_offset(self.end()).max(self.log.log_start())
    }

    /// Updates `ack_memory` after a change that affects all queues.
    pub(crate) fn charge_ack_states(&mut self) {
        self.ack_memory.resize(self.ack_states.memory_bytes());
    }

    /// The state as of the last applied entry.
    pub(crate) fn manifest(&self) -> ReplicaStateManifest {
        let ack_states = match mutant::is_active(Mutant::AckStateNotInSnapshot) {
            true => QueueAckStates::default(),
            false => self.ack_states.clone(),
        };
        ReplicaStateManifest {
            last_applied: self.applied,
            membership: self.membership.clone(),
            ack_states,
            compaction: self.compaction,
            transactions: self.transactions.clone(),
            write_mode: self.write_mode,
            // Read this first, so that a concurrent segment replacement is counted in the next manifest.
            replacements: self.log.replacement_count(),
            state: self.log.state(),
        }
    }
}

/// Records the first corruption for which the whole replica must be replaced.
#[derive(Debug)]
pub(crate) struct FirstCorruptionLatch {
    first_error: Mutex<Option<String>>,
    /// Notified when corruption is first found.
    notify: Arc<Notify>,
}

impl FirstCorruptionLatch {
    /// Creates a tracker that signals `notify` when corruption is first found.
    pub(crate) fn new(notify: Arc<Notify>) -> Self {
        Self { first_error: Mutex::default(), notify }
    }

    /// Records a read error if it indicates corruption.
    pub(crate) fn record(&self, error: &LogError) {
        if !matches!(error, LogError::Corrupt { .. }) {
            return;
        }
        let mut first_error = locked(&self.first_error);
        if first_error.is_none() {
            *first_error = Some(error.to_string());
            self.notify.notify_one();
        }
    }

    /// Returns the description of the first corruption found, if any.
    pub(crate) fn reason(&self) -> Option<String> {
        locked(&self.first_error).clone()
    }
}

/// Identifies the replica that a log belongs to.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaIdentity {
    /// The replica's Raft group.
    pub group: RaftGroupId,
    /// The replica's id in the group.
    pub replica: ReplicaId,
    /// The directory that holds the replica's files.
    pub dir: PathBuf,
}

/// The external dependencies of a replica's log.
#[derive(Debug)]
pub(crate) struct ReplicaLogEnv {
    /// The replica that owns the log.
    pub identity: ReplicaIdentity,
    /// The data directory.
    pub root: PathBuf,
    /// Filesystem access.
    pub disk: Arc<dyn Disk>,
    /// The budget that the ack states are charged to.
    pub memory: MemoryBudget,
    /// Stops the broker after a fatal error.
    pub fatal: FatalShutdown,
    /// Provides the cluster's feature level.
    pub metadata: Metadata,
    /// Bytes applied since the last flush, for the whole broker.
    pub dirty: Arc<AtomicU64>,
    /// Limits the replicas of the broker that apply an entry at once, and so the threads that a stalled disk blocks.
    pub apply_permits: Arc<tokio::sync::Semaphore>,
    /// Counts the producers that have begun to reuse sequence numbers, in the entries that this broker proposed.
    pub sequence_conflicts: Arc<AtomicU64>,
    /// The number of aborted transactions at which a leader opens no further transaction.
    pub max_aborted_transactions: Arc<std::sync::atomic::AtomicUsize>,
    /// Receives the gaps that this replica applies.
    pub unreported_gaps: Arc<UnreportedGaps>,
    /// Notified when stored records turn out to be corrupt.
    pub corruption_found: Arc<Notify>,
    /// Notified when a segment needs a verification or a repair.
    pub repair_requested: Arc<Notify>,
    /// Notified when a compaction round is requested.
    pub compaction_requested: Arc<Notify>,
    /// Reports this replica's events to an observer, such as a test.
    pub probe: ReplicaEventReporter,
}

/// The log of one replica, shared by `apply`, readers and the flusher.
#[derive(Debug)]
pub(crate) struct ReplicaLog {
    pub env: ReplicaLogEnv,
    inner: Mutex<AppliedReplicaState>,
    reader: ArcSwap<LogReader>,
    /// Records below this offset are readable and belong to no open transaction.
    pub last_stable_offset: OffsetWatermark,
    /// The end of the applied records. Differs from `last_stable_offset` only while a transaction is open.
    pub high_watermark: OffsetWatermark,
    aborted: ArcSwap<AbortedRanges>,
    /// Term of the last applied entry. A leader knows the true high watermark once an entry of its own term
    /// is applied.
    applied_term: AtomicU64,
    applied_index: AtomicU64,
    /// True while another replica may have removed tombstones whose keys this replica has not compacted yet.
    needs_compaction: AtomicBool,
    /// Compaction may have removed tombstones below this offset.
    tombstone_end: AtomicU64,
    /// The segments that need a verification or a repair.
    pub damage: ReplicaDamage,
    /// Held by a compaction round or a repair, which both replace segments.
    pub rewrite: tokio::sync::Mutex<()>,
    /// Corruption that cannot be repaired one segment at a time.
    pub corruption: FirstCorruptionLatch,
    /// Why the applied entries contradict the leader's log, if they do.
    pub divergence: std::sync::OnceLock<String>,
    /// Disk-full reports from a learner, received while this replica is the leader.
    pub learner_disk_full: LearnerDiskFullTracker,
    /// The segments that other replicas are copying.
    pub snapshot_pins: SnapshotPins,
    /// True from the offer of a snapshot until its installation has ended.
    pub is_receiving_snapshot: AtomicBool,
    /// The newest state on disk.
    durable: Mutex<Option<Arc<ReplicaStateManifest>>>,
    /// Held while the replica's files and checkpoint are updated.
    pub files: Arc<tokio::sync::Mutex<()>>,
    /// The state files that the latest checkpoints reference, oldest first and at most two. Each element is
    /// the file's Raft index and the number of segment replacements by compaction at that time.
    pub state_files: Mutex<Vec<(u64, u64)>>,
}

impl ReplicaLog {
    /// Creates the log of a replica that was opened with the state `inner`. `durable` is its newest state on
    /// disk.
    pub(crate) fn new(
        env: ReplicaLogEnv,
        inner: AppliedReplicaState,
        durable: Option<Arc<ReplicaStateManifest>>,
    ) -> Self {
        let log = Self {
            reader: ArcSwap::from_pointee(inner.log.reader()),
            last_stable_offset: OffsetWatermark::new(inner.stable_offset()),
            high_watermark: OffsetWatermark::new(inner.log.next_offset()),
            aborted: ArcSwap::new(inner.transactions.aborted().clone()),
            applied_term: AtomicU64::new(0),
            applied_index: AtomicU64::new(0),
            needs_compaction: AtomicBool::new(false),
            tombstone_end: AtomicU64::new(0),
            inner: Mutex::new(inner),
            state_files: Mutex::new(
                durable.iter().filter_map(|manifest| Some((manifest.last_applied?.index, 0))).collect(),
            ),
            durable: Mutex::new(durable),
            corruption: FirstCorruptionLatch::new(env.corruption_found.clone()),
            learner_disk_full: LearnerDiskFullTracker::default(),
            damage: ReplicaDamage::new(env.repair_requested.clone()),
            rewrite: tokio::sync::Mutex::default(),
            snapshot_pins: SnapshotPins::default(),
            divergence: std::sync::OnceLock::new(),
            is_receiving_snapshot: AtomicBool::new(false),
            files: Arc::default(),
            env,
        };
        log.report_opened();
        log.publish();
        log
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, AppliedReplicaState> {
        // A panic under the lock stops the broker (every task panic is fatal), so a poisoned state is used
        // only while stopping.
        locked_for_io(&self.inner)
    }

    pub(crate) fn group(&self) -> RaftGroupId {
        self.env.identity.group
    }

    pub(crate) fn reader(&self) -> Arc<LogReader> {
        self.reader.load_full()
    }

    pub(crate) fn log_start(&self) -> Offset {
        self.reader.load().log_start()
    }

    /// Returns the aborted transactions. The list is complete up to any last stable offset read earlier.
    pub(crate) fn aborted(&self) -> Arc<AbortedRanges> {
        self.aborted.load_full()
    }

    /// Updates the flag that blocks reads until a compaction round has finished.
    pub(crate) fn update_needs_compaction(&self, inner: &AppliedReplicaState) {
        self.needs_compaction.store(inner.compaction.is_behind(), Ordering::Release);
    }

    /// Publishes the offset below which compaction may remove tombstones. Must be called under the lock that
    /// changed it, so that a reader never misses a tombstone without seeing the new offset.
    pub(crate) fn update_tombstone_end(&self, inner: &AppliedReplicaState) {
        self.tombstone_end.store(inner.compaction.target.tombstone_end.0, Ordering::Release);
    }

    pub(crate) fn tombstone_end(&self) -> Offset {
        Offset(self.tombstone_end.load(Ordering::Acquire))
    }

    pub(crate) fn needs_compaction(&self) -> bool {
        self.needs_compaction.load(Ordering::Acquire)
    }

    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.applied_index.load(Ordering::Acquire)
    }

    /// Makes the applied records readable.
    pub(crate) fn publish(&self) {
        let inner = self.lock();
        let (end, stable) = (inner.end(), inner.stable_offset());
        if !Arc::ptr_eq(&self.aborted.load(), inner.transactions.aborted()) {
            // Publish the aborted transactions before their records become readable.
            self.aborted.store(inner.transactions.aborted().clone());
        }
        let (term, index) = inner.applied.map_or((0, 0), |applied| (applied.leader_id.term, applied.index));
        self.update_needs_compaction(&inner);
        self.update_tombstone_end(&inner);
        drop(inner);
        assert!(self.high_watermark.get() <= end, "high watermark must not exceed the log end");
        assert!(self.last_stable_offset.get() <= stable, "last stable offset must not decrease");
        assert!(self.applied_index() <= index, "applied index must not decrease");
        self.high_watermark.advance(end);
        self.last_stable_offset.advance(stable);
        self.env
            .probe
            .emit(|of| InternalBrokerEvent::Watermark { replica: of, to: self.last_stable_offset.get().0 });
        self.applied_index.store(index, Ordering::Release);
        self.applied_term.store(term, Ordering::Release);
    }

    fn report_opened(&self) {
        if !self.env.probe.is_enabled() {
            return;
        }
        let inner = self.lock();
        let (applied, end) =
            (inner.applied.as_ref().map(LogPosition::from_log_id), inner.log.next_offset().0);
        self.env.probe.emit(|of| InternalBrokerEvent::Opened { replica: of, applied, end });
        report_stored(&self.env.probe, &inner.log, inner.uncompacted_start(), true);
    }

    /// Counts bytes that the next flush has to write to disk.
    pub(crate) fn add_dirty_bytes(&self, bytes: usize) {
        self.env.dirty.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    /// The newest state on disk.
    pub(crate) fn durable(&self) -> Option<Arc<ReplicaStateManifest>> {
        locked(&self.durable).clone()
    }

    /// Records that a manifest and all the segments that it references are on disk.
    pub(crate) fn set_durable(&self, manifest: Arc<ReplicaStateManifest>) {
        let mut durable = locked(&self.durable);
        let before = durable.as_ref().and_then(|before| before.last_applied);
        assert!(
            before.map(|last| last.index) <= manifest.last_applied.map(|last| last.index),
            "durable state must not move backward"
        );
        *durable = Some(manifest);
    }

    /// Records the state file of a new checkpoint. Returns the state files that the two retained checkpoints
    /// reference.
    pub(crate) fn record_state_file(&self, newest: (u64, u64)) -> Vec<(u64, u64)> {
        let mut files = locked(&self.state_files);
        // A flush without a new entry has overwritten the file, so both checkpoints now reference the new content.
        files.iter_mut().filter(|(index, _)| *index == newest.0).for_each(|file| *file = newest);
        files.push(newest);
        assert!(files.is_sorted(), "state files must be recorded in index order");
        let excess = files.len().saturating_sub(2);
        files.drain(..excess);
        files.clone()
    }

    /// Makes an installed log visible to readers. Readers that still use the old one can finish.
    pub(crate) fn publish_installed(&self, manifest: Arc<ReplicaStateManifest>) {
        self.update_tombstone_end(&self.lock());
        self.reader.store(Arc::new(self.lock().log.reader()));
        if let Some(last) = manifest.last_applied {
            self.record_state_file((last.index, 0));
        }
        self.set_durable(manifest);
        self.publish();
    }

    /// Returns true if a snapshot replaced the files that `reader` uses. Waits for an installation in
    /// progress. Errors from such a reader do not indicate corruption.
    pub(crate) async fn is_replaced(&self, reader: &Arc<LogReader>) -> bool {
        let _files = self.files.lock().await;
        !Arc::ptr_eq(reader, &self.reader())
    }

    /// Advances the start offsets to another replica's before this replica has applied the corresponding entries.
    /// Those entries then have no effect, because the offsets never decrease. The next flush deletes the files.
    pub(crate) fn advance_start_offsets_early(
        &self,
        log_start: Offset,
        local_start: Option<Offset>,
    ) -> io::Result<()> {
        let mut inner = self.lock();
        if let Some(local_start) = local_start
            && inner.partial.is_none()
        {
            inner.log.delete_local_below(local_start);
            inner.request_flush();
        }
        if inner.partial.is_none() && log_start > inner.log.log_start() {
            inner.log.set_log_start(log_start).map_err(io::Error::other)?;
            inner.record_unflushed(0);
            tracing::info!(raft_group = %self.group(), %log_start, "dropping expired records early");
        }
        Ok(())
    }

    /// Returns true if all brokers can serve the records for the repair of a segment.
    pub(crate) fn can_repair(&self) -> bool {
        self.env.metadata.image().feature_level >= feature_level::SCRUB
    }

    /// Has the segment of a failed read verified and repaired, or else has a corrupt replica replaced.
    pub(crate) fn record_read_error(&self, error: &LogError) {
        match error.damaged_segment() {
            Some(base) if self.can_repair() => self.damage.suspect(base),
            _ => self.corruption.record(error),
        }
    }

    /// Returns true if some of the stored records are known to be unreadable or wrong.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damage.is_confirmed() || self.corruption.reason().is_some()
    }

    /// Stops the broker.
    pub(crate) fn stop_broker(&self, reason: &str) {
        self.env.fatal.stop(reason);
    }

    /// Fails if the broker is stopping after a fatal error. After a failed sync, nothing may rely on the
    /// affected files: the next sync of the same file would succeed, although its data would be lost in a
    /// power failure (I3).
    pub(crate) fn ensure_no_fatal_error(&self) -> io::Result<()> {
        match self.env.fatal.reason() {
            None => Ok(()),
            Some(reason) => {
                Err(io::Error::other(format!("the broker is stopping after a fatal error: {reason}")))
            }
        }
    }
}

/// Reports the batches from offset `from` onward to the probe, as a consumer would read them.
pub(crate) fn report_stored(probe: &ReplicaEventReporter, log: &PartitionLog, from: Offset, read_back: bool) {
    let end = log.next_offset();
    if !probe.is_enabled() || from >= end || mutant::is_active(Mutant::ReplicaDiverges) {
        return;
    }
    // Unreadable records are reported to the consumers that read them.
    let Ok(ReadOutcome::Data(batches)) = log.reader().read(from, end, usize::MAX, false) else { return };
    for batch in batches {
        // A replica may have removed the deleted records from the batch that contains the log start.
        let Some(header) =
            BatchHeader::parse(&batch).ok().filter(|header| header.base_offset >= log.log_start().0)
        else {
            continue;
        };
        let (base, digest) = (header.base_offset, crc32c::crc32c(&batch));
        let next = header.next_offset().0;
        probe.emit(|of| InternalBrokerEvent::Stored { replica: of, base, next, digest, read_back });
    }
}

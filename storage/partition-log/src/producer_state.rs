//! Idempotent producer state: the most recent batches of each producer, used to detect retries (KIP-98).
//!
//! This is replicated state: it changes only when entries are applied, and the same entries produce the same
//! state (I8).
//!
//! **Invariant (I16):** a batch is a duplicate only if its content is the same. Equal producer ids and sequence
//! numbers do not prove that: a client restarts at sequence 0 when a topic gets a new name, and a restored cluster
//! issues the same ids again.
//!
//! Most producers write a single batch to a partition and never return, so the table is optimised for that
//! case: such a producer uses 48 bytes. Each flush takes a copy-on-write snapshot of the table.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use mutant::Mutant;
use wire::ids::{Offset, ProducerId};
use wire::record::ProducerStamp;

use crate::content_checksum::ContentChecksum;
use crate::producer_kind::ProducerKind;

/// Number of recent batches tracked per producer, and therefore the maximum that a producer may have in
/// flight. Kafka tracks five, which is too few to saturate a disk with 64 KiB batches.
pub const MAX_TRACKED_BATCHES: usize = 16;

/// Maximum number of producers tracked per partition. Each uses at most about 300 bytes (20 MiB in total), so
/// a client that invents producer ids cannot exhaust the broker's memory. Above this limit, the sixteenth of
/// producers that have been idle longest is evicted. The limit applies to each [`ProducerKind`] separately.
pub const PRODUCERS_MAX: usize = 1 << 16;

/// Producer ids per chunk of the table. A chunk is copied when it first changes after a flush.
const IDS_PER_CHUNK: u64 = 256;
/// A chunk's header, and its entry in the maps of the table, the last flushed state and the Raft snapshot.
const CHUNK_OVERHEAD_BYTES: usize = 48 + 3 * 28;

const SEQUENCE_MAX: u32 = i32::MAX.cast_unsigned();

/// The result of checking the epoch and sequence numbers of an idempotent producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceCheckResult {
    /// The batch is next in sequence: append it and call [`ProducerStateTable::record`].
    Append,
    /// The batch was already appended.
    Duplicate {
        /// Base offset of the original batch.
        base_offset: Offset,
    },
    /// An earlier batch is missing, or this batch is too old to be recognised as a duplicate.
    OutOfOrder {
        /// The next sequence number that would be accepted.
        expected: u32,
    },
    /// The producer has already written with a newer epoch.
    Fenced {
        /// The producer's current epoch.
        current: u16,
    },
    /// The producer is unknown, and this is not its first batch.
    UnknownProducer,
    /// This batch, or an earlier one in the same epoch, reuses the sequence numbers of different records. Call
    /// [`ProducerStateTable::record_conflict`].
    Conflict,
}

/// The sequence range and base offset of a recently appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerBatchSequenceRange {
    /// The batch's [`ContentChecksum`], which covers its first sequence number. For a batch without one, the
    /// first sequence number itself.
    pub fingerprint: u32,
    /// Sequence number of the last record.
    pub last_sequence: u32,
    /// Offset of the first record.
    pub base_offset: Offset,
}

impl ProducerBatchSequenceRange {
    /// Compares this batch with a new one in the same epoch. Returns `None` if they are unrelated.
    fn compare(
        &self,
        stamp: &ProducerStamp,
        checksum: Option<ContentChecksum>,
    ) -> Option<SequenceCheckResult> {
        if self.last_sequence != stamp.last_sequence {
            return None;
        }
        let duplicate = SequenceCheckResult::Duplicate { base_offset: self.base_offset };
        match (ContentChecksum::from_bits(self.fingerprint), checksum) {
            (None, _) => (self.fingerprint == stamp.first_sequence).then_some(duplicate),
            (Some(stored), Some(sent))
                if stored.to_bits() != sent.to_bits() && !mutant::is_active(Mutant::ContentNotCompared) =>
            {
                Some(SequenceCheckResult::Conflict)
            }
            // A new leader sends no checksum until it learns that the feature level was raised.
            (Some(_), _) => Some(duplicate),
        }
    }
}

/// State of one producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerEntry {
    /// The producer's latest epoch.
    pub epoch: u16,
    /// The limit toward which the producer counts.
    pub kind: ProducerKind,
    /// True if the producer has reused sequence numbers in that epoch. See [`ProducerStateTable::record_conflict`].
    pub has_conflict: bool,
    /// Append time of the producer's last batch, in Unix milliseconds.
    pub last_append_ms: i64,
    /// The most recent batches in that epoch, oldest first: between one and [`MAX_TRACKED_BATCHES`].
    pub batches: RecentBatches,
}

/// A producer's most recent batches. Dereferences to a slice, and needs no allocation for a single batch.
#[derive(Debug, Clone)]
pub struct RecentBatches(RecentBatchesStorage);

#[derive(Debug, Clone)]
enum RecentBatchesStorage {
    One(ProducerBatchSequenceRange),
    Several(Vec<ProducerBatchSequenceRange>),
}

impl RecentBatches {
    fn push(&mut self, batch: ProducerBatchSequenceRange) {
        match &mut self.0 {
            RecentBatchesStorage::One(first) => self.0 = RecentBatchesStorage::Several(vec![*first, batch]),
            RecentBatchesStorage::Several(batches) => {
                if batches.len() == MAX_TRACKED_BATCHES {
                    batches.remove(0);
                }
                batches.push(batch);
                assert!(
                    batches.len() <= MAX_TRACKED_BATCHES,
                    "at most MAX_TRACKED_BATCHES batches may be kept"
                );
            }
        }
    }
}

impl From<ProducerBatchSequenceRange> for RecentBatches {
    fn from(batch: ProducerBatchSequenceRange) -> Self {
        Self(RecentBatchesStorage::One(batch))
    }
}

impl From<Vec<ProducerBatchSequenceRange>> for RecentBatches {
    fn from(batches: Vec<ProducerBatchSequenceRange>) -> Self {
        match batches.as_slice() {
            [only] => Self::from(*only),
            _ => Self(RecentBatchesStorage::Several(batches)),
        }
    }
}

impl Deref for RecentBatches {
    type Target = [ProducerBatchSequenceRange];

    fn deref(&self) -> &[ProducerBatchSequenceRange] {
        match &self.0 {
            RecentBatchesStorage::One(batch) => std::slice::from_ref(batch),
            RecentBatchesStorage::Several(batches) => batches,
        }
    }
}

impl PartialEq for RecentBatches {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for RecentBatches {}

/// Producers with adjacent ids, sorted by id.
type ProducerEntryChunk = Vec<(u64, ProducerEntry)>;

/// The state of all idempotent producers of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProducerStateTable {
    /// Keyed by producer id divided by [`IDS_PER_CHUNK`]. No chunk is empty.
    chunks: Arc<BTreeMap<u64, Arc<ProducerEntryChunk>>>,
    /// The number of entries of each [`ProducerKind`].
    counts: [usize; ProducerKind::COUNT],
}

impl ProducerStateTable {
    /// Checks a batch's epoch, sequence numbers and content without changing any state.
    #[must_use]
    pub fn check(&self, stamp: &ProducerStamp, checksum: Option<ContentChecksum>) -> SequenceCheckResult {
        let kind = ProducerKind::of(stamp);
        let Some(existing) = self.get(stamp.id.0) else {
            let is_first = stamp.first_sequence == 0
                || has_checksum(stamp.id.0, stamp.epoch)
                || kind != ProducerKind::Application;
            return if is_first { SequenceCheckResult::Append } else { SequenceCheckResult::UnknownProducer };
        };
        if kind == ProducerKind::InternalKey && stamp.first_sequence != 0 {
            return check_internal_key(stamp, existing);
        }
        if kind == ProducerKind::HttpProducer {
            return check_http_producer(stamp, existing);
        }
        if stamp.id.0 >= ProducerStamp::FIRST_KEY_ID && (stamp.epoch, existing.epoch) != (0, 0) {
            return check_idempotency_key(stamp, existing);
        }
        if stamp.epoch < existing.epoch {
            return SequenceCheckResult::Fenced { current: existing.epoch };
        }
        if stamp.epoch > existing.epoch {
            return check_first_of_epoch(stamp);
        }
        let compared = existing.batches.iter().rev().find_map(|batch| batch.compare(stamp, checksum));
        if let Some(duplicate @ SequenceCheckResult::Duplicate { .. }) = compared {
            return duplicate;
        }
        if existing.has_conflict {
            return SequenceCheckResult::Conflict;
        }
        match existing.batches.last() {
            Some(last) if stamp.first_sequence == increment_sequence(last.last_sequence) => {
                SequenceCheckResult::Append
            }
            Some(_) if compared.is_some() => SequenceCheckResult::Conflict,
            Some(_) if mutant::is_active(Mutant::SequenceGapAccepted) => SequenceCheckResult::Append,
            Some(last) => {
                SequenceCheckResult::OutOfOrder { expected: increment_sequence(last.last_sequence) }
            }
            None => check_first_of_epoch(stamp),
        }
    }

    /// Records a batch that was appended at `base_offset` at `time_ms`. [`ProducerStateTable::check`] must have
    /// returned [`SequenceCheckResult::Append`], unless the batch tolerates conflicts.
    pub fn record(
        &mut self,
        stamp: &ProducerStamp,
        checksum: Option<ContentChecksum>,
        base_offset: Offset,
        time_ms: i64,
    ) {
        self.record_as(ProducerKind::of(stamp), stamp, checksum, base_offset, time_ms);
    }

    /// Like [`ProducerStateTable::record`], but counts the producer toward the limit of `kind`.
    pub fn record_as(
        &mut self,
        kind: ProducerKind,
        stamp: &ProducerStamp,
        checksum: Option<ContentChecksum>,
        base_offset: Offset,
        time_ms: i64,
    ) {
        let fingerprint = checksum.map_or(stamp.first_sequence, ContentChecksum::to_bits);
        let batch =
            ProducerBatchSequenceRange { fingerprint, last_sequence: stamp.last_sequence, base_offset };
        let new_entry = || ProducerEntry {
            epoch: stamp.epoch,
            kind,
            has_conflict: false,
            last_append_ms: time_ms,
            batches: batch.into(),
        };
        let chunk = self.chunk_mut(stamp.id.0);
        match chunk.binary_search_by_key(&stamp.id.0, |(id, _)| *id) {
            Ok(index) => {
                let (_, entry) = &mut chunk[index];
                if entry.epoch == stamp.epoch {
                    entry.last_append_ms = time_ms;
                    entry.batches.push(batch);
                } else {
                    let replaced = std::mem::replace(entry, new_entry());
                    self.counts[replaced.kind as usize] -= 1;
                    self.counts[kind as usize] += 1;
                }
            }
            Err(index) => {
                insert_entry(chunk, index, (stamp.id.0, new_entry()));
                self.counts[kind as usize] += 1;
            }
        }
        if self.count(kind) > PRODUCERS_MAX {
            self.evict_idle(kind, PRODUCERS_MAX / 16);
        }
    }

    /// True if the producer has reused sequence numbers in its current epoch.
    #[must_use]
    pub fn has_conflict(&self, producer: ProducerId) -> bool {
        self.get(producer.0).is_some_and(|entry| entry.has_conflict)
    }

    /// True if an out-of-order batch starts inside the tracked batches, or restarts at 0 and was created after them.
    /// Any other batch follows a gap, or may be a late retry of one that is no longer tracked.
    #[must_use]
    pub fn is_rewound(&self, stamp: &ProducerStamp, created_ms: i64) -> bool {
        let Some(entry) = self.get(stamp.id.0).filter(|entry| entry.epoch == stamp.epoch) else {
            return false;
        };
        let Some((oldest, newest)) = entry.batches.first().zip(entry.batches.last()) else { return false };
        let is_history_complete = entry.batches.len() < MAX_TRACKED_BATCHES
            && ContentChecksum::from_bits(oldest.fingerprint).is_some();
        let distance = |sequence: u32| sequence.wrapping_sub(oldest.last_sequence) & SEQUENCE_MAX;
        stamp.first_sequence == 0 && created_ms > entry.last_append_ms
            || is_history_complete && stamp.first_sequence <= oldest.last_sequence
            || (1..=distance(newest.last_sequence)).contains(&distance(stamp.first_sequence))
    }

    /// Makes every new batch in a producer's current epoch a [`SequenceCheckResult::Conflict`].
    ///
    /// A batch that is in flight behind the rejected one can have the expected sequence number. Appending it would
    /// reorder the records, and librdkafka would take its acknowledgement as proof that the rejected batch is stored.
    pub fn record_conflict(&mut self, producer: ProducerId) {
        if let Some(entry) = self.get_mut(producer) {
            entry.has_conflict = true;
        }
    }

    /// Forgets a producer's conflict and all batches but the newest, so that its sequence continues from that batch.
    pub fn restart_sequence(&mut self, producer: ProducerId) {
        if let Some(entry) = self.get_mut(producer)
            && let Some(newest) = entry.batches.last().copied()
        {
            (entry.has_conflict, entry.batches) = (false, newest.into());
        }
    }

    /// Ends a producer's conflict if its newest batch, which has `stamp`, directly follows the one before. Older
    /// batches are forgotten, because new records can still reuse their sequence numbers.
    pub fn resolve_conflict(&mut self, stamp: &ProducerStamp) {
        if let Some(entry) = self.get_mut(stamp.id)
            && let [.., previous, newest] = *entry.batches
            && stamp.first_sequence == increment_sequence(previous.last_sequence)
        {
            (entry.has_conflict, entry.batches) = (false, vec![previous, newest].into());
        }
    }

    fn get_mut(&mut self, producer: ProducerId) -> Option<&mut ProducerEntry> {
        // `chunk_mut` would create an empty chunk for an unknown producer.
        self.get(producer.0)?;
        self.chunk_mut(producer.0).iter_mut().find(|(id, _)| *id == producer.0).map(|(_, entry)| entry)
    }

    /// Registers an unknown producer so that its next batch is expected to start at sequence number
    /// `next_sequence`. A known producer is left unchanged.
    pub fn adopt(&mut self, (id, epoch): (ProducerId, u16), next_sequence: u32, end: Offset, time_ms: i64) {
        if self.get(id.0).is_none() {
            // No real batch has this sequence range, so nothing can be mistaken for a duplicate of it.
            let stamp = ProducerStamp {
                id,
                epoch,
                first_sequence: next_sequence,
                last_sequence: decrement_sequence(next_sequence),
            };
            self.record(&stamp, None, end, time_ms);
        }
    }

    /// Removes the producers whose last batch was appended before `before_ms`.
    pub fn expire(&mut self, before_ms: i64) {
        self.remove_where(|_, entry| entry.last_append_ms < before_ms);
    }

    /// Like [`ProducerStateTable::expire`], but only for the entries of the broker and the SDKs.
    pub fn expire_internal(&mut self, before_ms: i64) {
        self.remove_where(|_, entry| {
            entry.kind != ProducerKind::Application && entry.last_append_ms < before_ms
        });
    }

    /// Like [`ProducerStateTable::oldest_ms`], but only for the entries of the broker and the SDKs.
    #[must_use]
    pub fn oldest_internal_ms(&self) -> Option<i64> {
        let internal = self.iter().filter(|(_, entry)| entry.kind != ProducerKind::Application);
        internal.map(|(_, entry)| entry.last_append_ms).min()
    }

    /// Returns the number of producers of one kind.
    #[must_use]
    pub fn count(&self, kind: ProducerKind) -> usize {
        self.counts[kind as usize]
    }

    /// Counts the producers of one kind that have appended since `since_ms`.
    #[must_use]
    pub fn count_active_since(&self, kind: ProducerKind, since_ms: i64) -> usize {
        self.iter().filter(|(_, entry)| entry.last_append_ms >= since_ms && entry.kind == kind).count()
    }

    /// Returns the last append time of the producer that has been idle longest, or `None` if there are no
    /// producers.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<i64> {
        self.iter().map(|(_, entry)| entry.last_append_ms).min()
    }

    /// Returns the encoded size of the producers in a state file, assuming one batch per producer.
    #[must_use]
    pub fn encoded_bytes(&self) -> u64 {
        self.len() as u64 * 35
    }

    /// Estimates the memory of the table and of the copies that flushes retain. Idempotency keys are hashes, so each
    /// has a chunk of its own.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        // Chunks have up to a quarter of spare capacity.
        (self.len() * size_of::<(u64, ProducerEntry)>() * 5 / 4 + self.chunks.len() * CHUNK_OVERHEAD_BYTES)
            as u64
    }

    /// Returns the number of tracked producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.counts.iter().sum()
    }

    /// Returns true if no producer is tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The base offset of the producer's last batch, if the producer is known.
    #[must_use]
    pub fn last_batch_offset(&self, producer: ProducerId) -> Option<Offset> {
        self.get(producer.0)?.batches.last().map(|batch| batch.base_offset)
    }

    /// Iterates over the producers in id order.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.chunks.values().flat_map(|chunk| chunk.iter()).map(|(id, entry)| (ProducerId(*id), entry))
    }

    /// Adds a decoded producer; ids must be ascending.
    pub(crate) fn push(&mut self, id: ProducerId, entry: ProducerEntry) {
        self.counts[entry.kind as usize] += 1;
        let chunk = self.chunk_mut(id.0);
        assert!(chunk.last().is_none_or(|(last, _)| *last < id.0), "producers are sorted by id");
        insert_entry(chunk, chunk.len(), (id.0, entry));
    }

    fn get(&self, id: u64) -> Option<&ProducerEntry> {
        let chunk = self.chunks.get(&(id / IDS_PER_CHUNK))?;
        let index = chunk.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        chunk.get(index).map(|(_, entry)| entry)
    }

    /// Returns the chunk for `id` for modification. The chunk is copied first if a flush snapshot shares it.
    fn chunk_mut(&mut self, id: u64) -> &mut ProducerEntryChunk {
        Arc::make_mut(Arc::make_mut(&mut self.chunks).entry(id / IDS_PER_CHUNK).or_default())
    }

    /// Evicts the `count` longest-idle producers of one kind. Ties are broken by id, so that every replica evicts
    /// the same entries.
    fn evict_idle(&mut self, kind: ProducerKind, count: usize) {
        let candidates = self.iter().filter(|(_, entry)| entry.kind == kind);
        let mut order: Vec<(i64, u64)> = candidates.map(|(id, entry)| (entry.last_append_ms, id.0)).collect();
        order.sort_unstable();
        if let Some(first_kept) = order.get(count) {
            self.remove_where(|id, entry| entry.kind == kind && (entry.last_append_ms, id) < *first_kept);
        }
    }

    fn remove_where(&mut self, should_remove: impl Fn(u64, &ProducerEntry) -> bool) {
        let has_match =
            |chunk: &ProducerEntryChunk| chunk.iter().any(|(id, entry)| should_remove(*id, entry));
        if !self.chunks.values().any(|chunk| has_match(chunk)) {
            return;
        }
        Arc::make_mut(&mut self.chunks).retain(|_, chunk| {
            if has_match(chunk) {
                Arc::make_mut(chunk).retain(|(id, entry)| !should_remove(*id, entry));
            }
            !chunk.is_empty()
        });
        let mut counts = [0; ProducerKind::COUNT];
        self.iter().for_each(|(_, entry)| counts[entry.kind as usize] += 1);
        self.counts = counts;
    }
}

/// True if the first sequence number of a client's batch is a checksum of its records.
fn has_checksum(id: u64, epoch: u16) -> bool {
    use ProducerKind::{Application, GeneratedKey, HexadecimalKey};
    id >= ProducerStamp::FIRST_KEY_ID
        && [Application, HexadecimalKey, GeneratedKey].map(ProducerKind::epoch).contains(&epoch)
}

/// Checks a batch whose epoch numbers its request, and whose first sequence number is a checksum (I16). Epochs have
/// gaps, because not every request writes to this partition. A lower one is a late attempt of a request that has ended.
fn check_http_producer(stamp: &ProducerStamp, existing: &ProducerEntry) -> SequenceCheckResult {
    if stamp.epoch > existing.epoch {
        return SequenceCheckResult::Append;
    }
    let same_request = existing.batches.last().filter(|_| stamp.epoch == existing.epoch);
    same_request
        .and_then(|batch| batch.compare(stamp, None))
        .unwrap_or(SequenceCheckResult::OutOfOrder { expected: 0 })
}

/// Checks an internal write whose first sequence number is a checksum of its source record. The key names the
/// source's offset, which can hold another record after an unclean recovery. That record is appended, because the
/// writer has no other key to retry with. A batch that was written without a checksum matches any record.
fn check_internal_key(stamp: &ProducerStamp, existing: &ProducerEntry) -> SequenceCheckResult {
    match existing.batches.iter().find(|batch| [0, stamp.first_sequence].contains(&batch.fingerprint)) {
        Some(batch) => SequenceCheckResult::Duplicate { base_offset: batch.base_offset },
        None => SequenceCheckResult::Append,
    }
}

/// Checks a batch whose idempotency key is already known. The two attempts can have different epochs if the
/// feature level was raised between them; in that case only their record counts can be compared.
fn check_idempotency_key(stamp: &ProducerStamp, existing: &ProducerEntry) -> SequenceCheckResult {
    let span = |first: u32, last: u32| last.wrapping_sub(first) & SEQUENCE_MAX;
    let is_same = |batch: &&ProducerBatchSequenceRange| {
        let same_start =
            match (has_checksum(stamp.id.0, stamp.epoch), has_checksum(stamp.id.0, existing.epoch)) {
                (true, true) => stamp.first_sequence == batch.fingerprint,
                (true, false) => batch.fingerprint == 0,
                (false, _) => stamp.first_sequence == 0,
            };
        same_start
            && span(stamp.first_sequence, stamp.last_sequence) == span(batch.fingerprint, batch.last_sequence)
    };
    match existing.batches.first().filter(is_same) {
        Some(batch) => SequenceCheckResult::Duplicate { base_offset: batch.base_offset },
        None => SequenceCheckResult::OutOfOrder { expected: 0 },
    }
}

fn insert_entry(chunk: &mut ProducerEntryChunk, index: usize, entry: (u64, ProducerEntry)) {
    // Grow by a quarter instead of doubling.
    if chunk.len() == chunk.capacity() {
        chunk.reserve_exact(chunk.len() / 4 + 1);
    }
    chunk.insert(index, entry);
}

fn check_first_of_epoch(stamp: &ProducerStamp) -> SequenceCheckResult {
    if stamp.first_sequence == 0 {
        SequenceCheckResult::Append
    } else {
        SequenceCheckResult::OutOfOrder { expected: 0 }
    }
}

/// Returns the next sequence number. Sequence numbers have 31 bits and wrap to 0.
fn increment_sequence(sequence: u32) -> u32 {
    if sequence >= SEQUENCE_MAX { 0 } else { sequence + 1 }
}

fn decrement_sequence(sequence: u32) -> u32 {
    if sequence == 0 { SEQUENCE_MAX } else { sequence - 1 }
}

#[cfg(test)]
mod tests;

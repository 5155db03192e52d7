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

/// Number of recent batches tracked per producer, and therefore the maximum that a producer may have in
/// flight. Kafka tracks five, which is too few to saturate a disk with 64 KiB batches.
pub const MAX_TRACKED_BATCHES: usize = 16;

/// Maximum number of producers tracked per partition. Each uses at most about 300 bytes (20 MiB in total), so
/// a client that invents producer ids cannot exhaust the broker's memory. Above this limit, the sixteenth of
/// producers that have been idle longest is evicted. The broker's internal idempotency keys have a separate
/// limit of the same size, so they never evict a client.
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
    len: usize,
    /// Number of entries that are internal idempotency keys.
    internal_len: usize,
}

impl ProducerStateTable {
    /// Checks a batch's epoch, sequence numbers and content without changing any state.
    #[must_use]
    pub fn check(&self, stamp: &ProducerStamp, checksum: Option<ContentChecksum>) -> SequenceCheckResult {
        let Some(existing) = self.get(stamp.id.0) else {
            let is_first = stamp.first_sequence == 0
                || has_checksum(stamp.id.0, stamp.epoch)
                || is_internal(stamp.id.0, stamp.epoch);
            return if is_first { SequenceCheckResult::Append } else { SequenceCheckResult::UnknownProducer };
        };
        if is_internal(stamp.id.0, stamp.epoch) && stamp.first_sequence != 0 {
            return check_internal_key(stamp, existing);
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
        let fingerprint = checksum.map_or(stamp.first_sequence, ContentChecksum::to_bits);
        let batch =
            ProducerBatchSequenceRange { fingerprint, last_sequence: stamp.last_sequence, base_offset };
        let new_entry = || ProducerEntry {
            epoch: stamp.epoch,
            has_conflict: false,
            last_append_ms: time_ms,
            batches: batch.into(),
        };
        let internal = is_internal(stamp.id.0, stamp.epoch);
        let chunk = self.chunk_mut(stamp.id.0);
        match chunk.binary_search_by_key(&stamp.id.0, |(id, _)| *id) {
            Ok(index) => {
                let (_, entry) = &mut chunk[index];
                if entry.epoch == stamp.epoch {
                    entry.last_append_ms = time_ms;
                    entry.batches.push(batch);
                } else {
                    let was_internal = is_internal(stamp.id.0, entry.epoch);
                    *entry = new_entry();
                    self.internal_len = self.internal_len + usize::from(internal) - usize::from(was_internal);
                }
            }
            Err(index) => {
                insert_entry(chunk, index, (stamp.id.0, new_entry()));
                self.len += 1;
                self.internal_len += usize::from(internal);
            }
        }
        let same_kind = if internal { self.internal_len } else { self.len - self.internal_len };
        if same_kind > PRODUCERS_MAX {
            self.evict_idle(internal, PRODUCERS_MAX / 16);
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

    /// Like [`ProducerStateTable::expire`], but only for the broker's internal idempotency keys.
    pub fn expire_internal(&mut self, before_ms: i64) {
        self.remove_where(|id, entry| is_internal(id, entry.epoch) && entry.last_append_ms < before_ms);
    }

    /// Like [`ProducerStateTable::oldest_ms`], but only for the broker's internal idempotency keys.
    #[must_use]
    pub fn oldest_internal_ms(&self) -> Option<i64> {
        self.internal_entries().map(|entry| entry.last_append_ms).min()
    }

    /// Number of producers that are internal idempotency keys of the broker.
    #[must_use]
    pub fn internal_len(&self) -> usize {
        self.internal_len
    }

    /// Counts the producers that have appended since `since_ms`, without the broker's internal idempotency keys.
    #[must_use]
    pub fn count_active_since(&self, since_ms: i64) -> usize {
        self.iter()
            .filter(|(id, entry)| entry.last_append_ms >= since_ms && !is_internal(id.0, entry.epoch))
            .count()
    }

    fn internal_entries(&self) -> impl Iterator<Item = &ProducerEntry> {
        self.iter().filter(|(id, entry)| is_internal(id.0, entry.epoch)).map(|(_, entry)| entry)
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
        self.len as u64 * 35
    }

    /// Estimates the memory of the table and of the copies that flushes retain. Idempotency keys are hashes, so each
    /// has a chunk of its own.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        // Chunks have up to a quarter of spare capacity.
        (self.len * size_of::<(u64, ProducerEntry)>() * 5 / 4 + self.chunks.len() * CHUNK_OVERHEAD_BYTES)
            as u64
    }

    /// Returns the number of tracked producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if no producer is tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the producers in id order.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.chunks.values().flat_map(|chunk| chunk.iter()).map(|(id, entry)| (ProducerId(*id), entry))
    }

    /// Adds a decoded producer; ids must be ascending.
    pub(crate) fn push(&mut self, id: ProducerId, entry: ProducerEntry) {
        self.internal_len += usize::from(is_internal(id.0, entry.epoch));
        let chunk = self.chunk_mut(id.0);
        assert!(chunk.last().is_none_or(|(last, _)| *last < id.0), "producers are sorted by id");
        insert_entry(chunk, chunk.len(), (id.0, entry));
        self.len += 1;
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

    /// Evicts the `count` longest-idle internal keys (if `internal`) or other producers. Ties are broken by
    /// id, so that every replica evicts the same entries.
    fn evict_idle(&mut self, internal: bool, count: usize) {
        let same_kind = |id: u64, entry: &ProducerEntry| is_internal(id, entry.epoch) == internal;
        let candidates = self.iter().filter(|(id, entry)| same_kind(id.0, entry));
        let mut order: Vec<(i64, u64)> = candidates.map(|(id, entry)| (entry.last_append_ms, id.0)).collect();
        order.sort_unstable();
        if let Some(first_kept) = order.get(count) {
            self.remove_where(|id, entry| same_kind(id, entry) && (entry.last_append_ms, id) < *first_kept);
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
        self.len = self.chunks.values().map(|chunk| chunk.len()).sum();
        self.internal_len = self.internal_entries().count();
    }
}

fn is_internal(id: u64, epoch: u16) -> bool {
    id >= ProducerStamp::FIRST_KEY_ID && epoch == ProducerStamp::INTERNAL_KEY_EPOCH
}

fn has_checksum(id: u64, epoch: u16) -> bool {
    id >= ProducerStamp::FIRST_KEY_ID && epoch == ProducerStamp::CHECKSUM_KEY_EPOCH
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
mod tests {
    use super::*;

    #[test]
    fn adopt_sets_next_sequence_only_for_unknown_producers() {
        let mut state = ProducerStateTable::default();
        let producer = (stamp(0, 0, 0).id, 0);
        state.adopt(producer, 7, Offset(40), 1);
        assert_eq!(state.check(&stamp(0, 7, 9), None), SequenceCheckResult::Append);
        assert_eq!(
            state.check(&stamp(0, 6, 6), None),
            SequenceCheckResult::OutOfOrder { expected: 7 },
            "the batch should not be treated as a duplicate"
        );
        state.record(&stamp(0, 7, 9), None, Offset(40), 2);
        state.adopt(producer, 3, Offset(43), 3);
        assert_eq!(state.check(&stamp(0, 10, 10), None), SequenceCheckResult::Append);
        state = ProducerStateTable::default();
        state.adopt(producer, 0, Offset(0), 1);
        assert_eq!(state.check(&stamp(0, 0, 0), None), SequenceCheckResult::Append);
    }

    fn stamp(epoch: u16, first_sequence: u32, last_sequence: u32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(7), epoch, first_sequence, last_sequence }
    }

    /// A producer that wrote batches of two records, sequences 0–1, 2–3, …, at offsets 100, 102, ….
    fn state_with_batches(batches: u32) -> ProducerStateTable {
        let mut state = ProducerStateTable::default();
        for n in 0..batches {
            let stamp = stamp(3, 2 * n, 2 * n + 1);
            assert_eq!(state.check(&stamp, None), SequenceCheckResult::Append);
            state.record(&stamp, None, Offset(100 + u64::from(2 * n)), i64::from(n));
        }
        state
    }

    #[test]
    fn unknown_producer_must_start_at_sequence_zero() {
        let state = ProducerStateTable::default();
        assert_eq!(state.check(&stamp(0, 0, 4), None), SequenceCheckResult::Append);
        assert_eq!(state.check(&stamp(9, 0, 4), None), SequenceCheckResult::Append);
        assert_eq!(state.check(&stamp(0, 1, 4), None), SequenceCheckResult::UnknownProducer);
    }

    #[test]
    fn only_tracked_batches_are_detected_as_duplicates() {
        let state = state_with_batches(18);
        for n in 2..18 {
            let base_offset = Offset(100 + u64::from(2 * n));
            assert_eq!(
                state.check(&stamp(3, 2 * n, 2 * n + 1), None),
                SequenceCheckResult::Duplicate { base_offset }
            );
        }
        assert_eq!(state.check(&stamp(3, 2, 3), None), SequenceCheckResult::OutOfOrder { expected: 36 });
        assert_eq!(state.check(&stamp(3, 34, 34), None), SequenceCheckResult::OutOfOrder { expected: 36 });
    }

    #[test]
    fn different_content_closes_the_epoch_but_retries_are_still_recognized() {
        let [stored, other] = [u32::MAX, 1 << 31].map(ContentChecksum::from_bits);
        let duplicate = |offset| SequenceCheckResult::Duplicate { base_offset: Offset(offset) };
        let mut state = state_with_batches(1);
        state.record(&stamp(3, 2, 3), stored, Offset(102), 1);
        assert_eq!(state.check(&stamp(3, 0, 1), other), duplicate(100), "stored without a checksum");
        assert_eq!(state.check(&stamp(3, 2, 3), None), duplicate(102), "retried without a checksum");
        for reused in [stamp(3, 2, 3), stamp(3, 0, 3)] {
            assert_eq!(state.check(&reused, other), SequenceCheckResult::Conflict);
        }
        state.record_conflict(ProducerId(7));
        assert_eq!(state.check(&stamp(3, 4, 4), other), SequenceCheckResult::Conflict);
        assert_eq!(state.check(&stamp(3, 2, 3), stored), duplicate(102));
        for next in [stamp(4, 0, 0), stamp(4, 1, 1)] {
            assert_eq!(state.check(&next, other), SequenceCheckResult::Append);
            state.record(&next, other, Offset(104), 2);
        }
    }

    #[test]
    fn internal_key_stores_each_source_record_once() {
        let source = |number, checksum| key(number, ProducerStamp::INTERNAL_KEY_EPOCH, checksum, checksum);
        let duplicate = |offset| SequenceCheckResult::Duplicate { base_offset: Offset(offset) };
        let mut state = ProducerStateTable::default();
        let client = key(0, ProducerStamp::CHECKSUM_KEY_EPOCH, 5, 5);
        for (offset, stamp) in (0..).zip([client, source(0, 8), source(0, 9), source(1, 0)]) {
            assert_eq!(state.check(&stamp, None), SequenceCheckResult::Append);
            state.record(&stamp, None, Offset(offset), 1);
        }
        let retries = [source(0, 8), source(0, 9), source(0, 0), source(1, 8)];
        assert_eq!(retries.map(|retry| state.check(&retry, None)), [1, 2, 1, 3].map(duplicate));
        assert_eq!(state.internal_len(), 2);
    }

    #[test]
    fn a_late_retry_or_a_gap_is_no_rewind() {
        let state = state_with_batches(18);
        for (first, created_ms, expected) in
            [(0, 0, false), (2, 99, false), (37, 99, false), (0, 99, true), (33, 0, true)]
        {
            assert_eq!(
                state.is_rewound(&stamp(3, first, first), created_ms),
                expected,
                "{first} at {created_ms}"
            );
        }
    }

    #[test]
    fn sequence_gap_is_out_of_order() {
        assert_eq!(
            state_with_batches(2).check(&stamp(3, 5, 5), None),
            SequenceCheckResult::OutOfOrder { expected: 4 }
        );
        assert_eq!(state_with_batches(2).check(&stamp(3, 4, 4), None), SequenceCheckResult::Append);
    }

    #[test]
    fn older_epoch_is_fenced_and_newer_epoch_starts_at_zero() {
        let mut state = state_with_batches(2);
        assert_eq!(state.check(&stamp(2, 4, 4), None), SequenceCheckResult::Fenced { current: 3 });
        assert_eq!(state.check(&stamp(4, 4, 4), None), SequenceCheckResult::OutOfOrder { expected: 0 });
        assert_eq!(state.check(&stamp(4, 0, 1), None), SequenceCheckResult::Append);
        state.record(&stamp(4, 0, 1), None, Offset(200), 9);
        // In a new epoch, a sequence of the old epoch is not a duplicate.
        assert_eq!(state.check(&stamp(4, 2, 3), None), SequenceCheckResult::Append);
        assert_eq!(state.check(&stamp(3, 2, 3), None), SequenceCheckResult::Fenced { current: 4 });
    }

    #[test]
    fn sequences_wrap_at_i32_max() {
        let mut state = ProducerStateTable::default();
        state.record(&stamp(0, SEQUENCE_MAX - 1, SEQUENCE_MAX), None, Offset(1), 0);
        assert_eq!(state.check(&stamp(0, 0, 3), None), SequenceCheckResult::Append);
        let mut state = ProducerStateTable::default();
        state.record(&stamp(0, SEQUENCE_MAX, 1), None, Offset(1), 0);
        assert_eq!(state.check(&stamp(0, 2, 3), None), SequenceCheckResult::Append);
        assert_eq!(state.check(&stamp(0, 0, 3), None), SequenceCheckResult::OutOfOrder { expected: 2 });
    }

    #[test]
    fn idle_producers_expire() {
        let mut state = state_with_batches(3);
        state.expire(2);
        assert_eq!(state.len(), 1);
        state.expire(3);
        assert!(state.is_empty());
    }

    #[test]
    fn entries_are_compact_and_clones_share_unchanged_chunks() {
        assert_eq!(size_of::<(u64, ProducerEntry)>(), 48);
        let mut state = ProducerStateTable::default();
        let stamp_for = |id| ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
        for id in 0..10 * IDS_PER_CHUNK {
            state.record(&stamp_for(id), None, Offset(id), 5);
        }
        let copy = state.clone();
        state.record(&stamp_for(3 * IDS_PER_CHUNK), None, Offset(9), 6);
        let shared = |(original, cloned): (&Arc<ProducerEntryChunk>, &Arc<ProducerEntryChunk>)| {
            Arc::ptr_eq(original, cloned)
        };
        let pairs = state.chunks.values().zip(copy.chunks.values());
        assert_eq!(pairs.map(shared).filter(|shared| !shared).count(), 1);
        assert_eq!((copy.oldest_ms(), copy.len()), (Some(5), state.len()));
        state.expire(6);
        assert_eq!((state.len(), copy.len()), (1, usize::try_from(10 * IDS_PER_CHUNK).unwrap()));
    }

    #[test]
    fn producer_limit_evicts_only_the_longest_idle() {
        let mut state = ProducerStateTable::default();
        let limit = u64::try_from(PRODUCERS_MAX).unwrap();
        for id in 0..=limit {
            let stamp = ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
            state.record(&stamp, None, Offset(id), 5);
        }
        assert_eq!(state.len(), PRODUCERS_MAX + 1 - PRODUCERS_MAX / 16);
        assert_eq!(state.iter().next().unwrap().0, ProducerId(limit / 16));
    }

    fn key(number: u64, epoch: u16, first_sequence: u32, last_sequence: u32) -> ProducerStamp {
        let id = ProducerId(ProducerStamp::FIRST_KEY_ID + number);
        ProducerStamp { id, epoch, first_sequence, last_sequence }
    }

    #[test]
    fn internal_keys_do_not_evict_clients() {
        let mut state = ProducerStateTable::default();
        let clients = [stamp(1, 0, 0), key(0, 0, 0, 0), key(1, ProducerStamp::CHECKSUM_KEY_EPOCH, 9, 9)];
        clients.iter().for_each(|client| state.record(client, None, Offset(3), 1));
        for number in (2..).take(PRODUCERS_MAX + 1) {
            state.record(&key(number, ProducerStamp::INTERNAL_KEY_EPOCH, 0, 0), None, Offset(number), 2);
        }
        assert_eq!(state.internal_len(), PRODUCERS_MAX + 1 - PRODUCERS_MAX / 16);
        let mut restored = ProducerStateTable::default();
        state.iter().for_each(|(id, entry)| restored.push(id, entry.clone()));
        assert!(restored == state, "the restored state should count the same internal keys");
        assert_eq!(state.oldest_internal_ms(), Some(2));
        state.expire_internal(3);
        assert_eq!((state.len(), state.internal_len()), (clients.len(), 0));
        for client in clients {
            assert_eq!(state.check(&client, None), SequenceCheckResult::Duplicate { base_offset: Offset(3) });
        }
    }

    #[test]
    fn idempotency_key_matches_by_checksum_and_across_feature_levels() {
        let (internal, checksum) = (ProducerStamp::INTERNAL_KEY_EPOCH, ProducerStamp::CHECKSUM_KEY_EPOCH);
        let retry = |first: ProducerStamp, second: ProducerStamp| {
            let mut state = ProducerStateTable::default();
            assert_eq!(state.check(&first, None), SequenceCheckResult::Append);
            state.record(&first, None, Offset(5), 1);
            state.check(&second, None)
        };
        let (old, new) = (key(0, 0, 0, 1), key(0, checksum, SEQUENCE_MAX, 0));
        let internal_key = key(0, internal, 0, 1);
        for (first, second) in [(new, new), (old, new), (new, old), (old, internal_key), (internal_key, old)]
        {
            assert_eq!(retry(first, second), SequenceCheckResult::Duplicate { base_offset: Offset(5) });
        }
        let others =
            [key(0, checksum, 1, 2), key(0, checksum, SEQUENCE_MAX, 1), key(0, 0, 0, 0), key(0, 0, 7, 8)];
        for other in others {
            assert_eq!(retry(new, other), SequenceCheckResult::OutOfOrder { expected: 0 }, "{other:?}");
        }
    }
}

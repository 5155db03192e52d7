//! Idempotent producer state: the most recent batches of each producer, used to detect retries (KIP-98).
//!
//! This is replicated state: it changes only when entries are applied, and the same entries produce the same
//! state (I8).
//!
//! Most producers write a single batch to a partition and never return, so the table is optimised for that
//! case: such a producer uses 48 bytes. Each flush takes a copy-on-write snapshot of the table.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use disk::mutant::{self, Mutant};
use wire::ids::{Offset, ProducerId};
use wire::record::ProducerStamp;

/// Number of recent batches tracked per producer, and therefore the maximum that a producer may have in
/// flight. Kafka tracks five, which is too few to saturate a disk with 64 KiB batches.
pub const BATCHES_REMEMBERED: usize = 16;

/// Maximum number of producers tracked per partition. Each uses at most about 300 bytes (20 MiB in total), so
/// a client that invents producer ids cannot exhaust the broker's memory. Above this limit, the sixteenth of
/// producers that have been idle longest is evicted. The broker's internal idempotency keys have a separate
/// limit of the same size, so they never evict a client.
const PRODUCERS_MAX: usize = 1 << 16;

/// Producer ids per chunk of the table. A chunk is copied when it first changes after a flush.
const CHUNK_IDS: u64 = 256;

const SEQUENCE_MAX: u32 = i32::MAX.cast_unsigned();

/// The result of checking the epoch and sequence numbers of an idempotent producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The batch is next in sequence: append it and call [`ProducerState::record`].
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
    Unknown,
}

/// The sequence range and base offset of a recently appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RememberedBatch {
    /// Sequence number of the first record.
    pub first_sequence: u32,
    /// Sequence number of the last record.
    pub last_sequence: u32,
    /// Offset of the first record.
    pub base_offset: Offset,
}

/// State of one producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerEntry {
    /// The producer's latest epoch.
    pub epoch: u16,
    /// Append time of the producer's last batch, in Unix milliseconds.
    pub last_ms: i64,
    /// The most recent batches in that epoch, oldest first: between one and [`MAX_TRACKED_BATCHES`].
    pub batches: Batches,
}

/// A producer's most recent batches. Dereferences to a slice, and needs no allocation for a single batch.
#[derive(Debug, Clone)]
pub struct Batches(Kept);

#[derive(Debug, Clone)]
enum Kept {
    One(RememberedBatch),
    Several(Vec<RememberedBatch>),
}

impl Batches {
    fn push(&mut self, batch: RememberedBatch) {
        match &mut self.0 {
            Kept::One(first) => self.0 = Kept::Several(vec![*first, batch]),
            Kept::Several(batches) => {
                if batches.len() == BATCHES_REMEMBERED {
                    batches.remove(0);
                }
                batches.push(batch);
                assert!(
                    batches.len() <= BATCHES_REMEMBERED,
                    "at most MAX_TRACKED_BATCHES batches may be kept"
                );
            }
        }
    }
}

impl From<RememberedBatch> for Batches {
    fn from(batch: RememberedBatch) -> Self {
        Self(Kept::One(batch))
    }
}

impl From<Vec<RememberedBatch>> for Batches {
    fn from(batches: Vec<RememberedBatch>) -> Self {
        match batches.as_slice() {
            [only] => Self::from(*only),
            _ => Self(Kept::Several(batches)),
        }
    }
}

impl Deref for Batches {
    type Target = [RememberedBatch];

    fn deref(&self) -> &[RememberedBatch] {
        match &self.0 {
            Kept::One(batch) => std::slice::from_ref(batch),
            Kept::Several(batches) => batches,
        }
    }
}

impl PartialEq for Batches {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Batches {}

/// Producers with adjacent ids, sorted by id.
type Chunk = Vec<(u64, ProducerEntry)>;

/// The state of all idempotent producers of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProducerState {
    /// Keyed by producer id divided by [`IDS_PER_CHUNK`]. No chunk is empty.
    chunks: Arc<BTreeMap<u64, Arc<Chunk>>>,
    len: usize,
    /// Number of entries that are internal idempotency keys.
    internal_len: usize,
}

impl ProducerState {
    /// Checks a batch's epoch and sequence numbers without changing any state.
    #[must_use]
    pub fn check(&self, stamp: &ProducerStamp) -> Verdict {
        let Some(known) = self.get(stamp.id.0) else {
            let is_first = stamp.first_sequence == 0 || has_checksum(stamp.id.0, stamp.epoch);
            return if is_first { Verdict::Append } else { Verdict::Unknown };
        };
        if stamp.id.0 >= ProducerStamp::FIRST_KEY_ID && (stamp.epoch, known.epoch) != (0, 0) {
            return check_key(stamp, known);
        }
        if stamp.epoch < known.epoch {
            return Verdict::Fenced { current: known.epoch };
        }
        if stamp.epoch > known.epoch {
            return first_of_epoch(stamp);
        }
        let same = |batch: &&RememberedBatch| {
            batch.first_sequence == stamp.first_sequence && batch.last_sequence == stamp.last_sequence
        };
        if let Some(batch) = known.batches.iter().rev().find(same) {
            return Verdict::Duplicate { base_offset: batch.base_offset };
        }
        match known.batches.last() {
            Some(last) if stamp.first_sequence == following(last.last_sequence) => Verdict::Append,
            Some(_) if mutant::on(Mutant::SequenceGapAccepted) => Verdict::Append,
            Some(last) => Verdict::OutOfOrder { expected: following(last.last_sequence) },
            None => first_of_epoch(stamp),
        }
    }

    /// Records a batch that was appended at `base_offset` at `time_ms`. [`ProducerState::check`] must have
    /// returned [`SequenceCheck::Append`].
    pub fn record(&mut self, stamp: &ProducerStamp, base_offset: Offset, time_ms: i64) {
        let (first_sequence, last_sequence) = (stamp.first_sequence, stamp.last_sequence);
        let batch = RememberedBatch { first_sequence, last_sequence, base_offset };
        let fresh = || ProducerEntry { epoch: stamp.epoch, last_ms: time_ms, batches: batch.into() };
        let internal = is_internal(stamp.id.0, stamp.epoch);
        let chunk = self.chunk(stamp.id.0);
        match chunk.binary_search_by_key(&stamp.id.0, |(id, _)| *id) {
            Ok(at) => {
                let (_, entry) = &mut chunk[at];
                if entry.epoch == stamp.epoch {
                    entry.last_ms = time_ms;
                    entry.batches.push(batch);
                } else {
                    *entry = fresh();
                }
            }
            Err(at) => {
                put(chunk, at, (stamp.id.0, fresh()));
                self.len += 1;
                self.internal_len += usize::from(internal);
            }
        }
        let same_kind = if internal { self.internal_len } else { self.len - self.internal_len };
        if same_kind > PRODUCERS_MAX {
            self.forget_silent(internal, PRODUCERS_MAX / 16);
        }
    }

    /// Registers an unknown producer so that its next batch is expected to start at sequence number
    /// `next_sequence`. A known producer is left unchanged.
    pub fn adopt(&mut self, (id, epoch): (ProducerId, u16), next: u32, end: Offset, time_ms: i64) {
        if self.get(id.0).is_none() {
            // No real batch has this sequence range, so nothing can be mistaken for a duplicate of it.
            let stamp = ProducerStamp { id, epoch, first_sequence: next, last_sequence: before(next) };
            self.record(&stamp, end, time_ms);
        }
    }

    /// Removes the producers whose last batch was appended before `before_ms`.
    pub fn expire(&mut self, before_ms: i64) {
        self.forget(|_, entry| entry.last_ms < before_ms);
    }

    /// Like [`ProducerState::expire`], but only for the broker's internal idempotency keys.
    pub fn expire_internal(&mut self, before_ms: i64) {
        self.forget(|id, entry| is_internal(id, entry.epoch) && entry.last_ms < before_ms);
    }

    /// Like [`ProducerState::oldest_ms`], but only for the broker's internal idempotency keys.
    #[must_use]
    pub fn oldest_internal_ms(&self) -> Option<i64> {
        self.internal().map(|entry| entry.last_ms).min()
    }

    /// Number of producers that are internal idempotency keys of the broker.
    #[must_use]
    pub fn internal_len(&self) -> usize {
        self.internal_len
    }

    fn internal(&self) -> impl Iterator<Item = &ProducerEntry> {
        self.iter().filter(|(id, entry)| is_internal(id.0, entry.epoch)).map(|(_, entry)| entry)
    }

    /// Returns the last append time of the producer that has been idle longest, or `None` if there are no
    /// producers.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<i64> {
        self.iter().map(|(_, entry)| entry.last_ms).min()
    }

    /// Returns the encoded size of the producers in a state file, assuming one batch per producer.
    #[must_use]
    pub fn encoded_bytes(&self) -> u64 {
        self.len as u64 * 35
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
        let chunk = self.chunk(id.0);
        assert!(chunk.last().is_none_or(|(last, _)| *last < id.0), "producers are sorted by id");
        put(chunk, chunk.len(), (id.0, entry));
        self.len += 1;
    }

    fn get(&self, id: u64) -> Option<&ProducerEntry> {
        let chunk = self.chunks.get(&(id / CHUNK_IDS))?;
        let at = chunk.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        chunk.get(at).map(|(_, entry)| entry)
    }

    /// Returns the chunk for `id` for modification. The chunk is copied first if a flush snapshot shares it.
    fn chunk(&mut self, id: u64) -> &mut Chunk {
        Arc::make_mut(Arc::make_mut(&mut self.chunks).entry(id / CHUNK_IDS).or_default())
    }

    /// Evicts the `count` longest-idle internal keys (if `internal`) or other producers. Ties are broken by
    /// id, so that every replica evicts the same entries.
    fn forget_silent(&mut self, internal: bool, count: usize) {
        let same_kind = |id: u64, entry: &ProducerEntry| is_internal(id, entry.epoch) == internal;
        let candidates = self.iter().filter(|(id, entry)| same_kind(id.0, entry));
        let mut order: Vec<(i64, u64)> = candidates.map(|(id, entry)| (entry.last_ms, id.0)).collect();
        order.sort_unstable();
        if let Some(first_kept) = order.get(count) {
            self.forget(|id, entry| same_kind(id, entry) && (entry.last_ms, id) < *first_kept);
        }
    }

    fn forget(&mut self, is_over: impl Fn(u64, &ProducerEntry) -> bool) {
        let any = |chunk: &Chunk| chunk.iter().any(|(id, entry)| is_over(*id, entry));
        if !self.chunks.values().any(|chunk| any(chunk)) {
            return;
        }
        Arc::make_mut(&mut self.chunks).retain(|_, chunk| {
            if any(chunk) {
                Arc::make_mut(chunk).retain(|(id, entry)| !is_over(*id, entry));
            }
            !chunk.is_empty()
        });
        self.len = self.chunks.values().map(|chunk| chunk.len()).sum();
        self.internal_len = self.internal().count();
    }
}

fn is_internal(id: u64, epoch: u16) -> bool {
    id >= ProducerStamp::FIRST_KEY_ID && epoch == ProducerStamp::INTERNAL_KEY_EPOCH
}

fn has_checksum(id: u64, epoch: u16) -> bool {
    id >= ProducerStamp::FIRST_KEY_ID && epoch == ProducerStamp::CHECKSUM_KEY_EPOCH
}

/// Checks a batch whose idempotency key is already known. The two attempts can have different epochs if the
/// feature level was raised between them; in that case only their record counts can be compared.
fn check_key(stamp: &ProducerStamp, known: &ProducerEntry) -> Verdict {
    let span = |first: u32, last: u32| last.wrapping_sub(first) & SEQUENCE_MAX;
    let is_same = |batch: &&RememberedBatch| {
        let starts_alike =
            match (has_checksum(stamp.id.0, stamp.epoch), has_checksum(stamp.id.0, known.epoch)) {
                (true, true) => stamp.first_sequence == batch.first_sequence,
                (true, false) => true,
                (false, _) => stamp.first_sequence == 0,
            };
        starts_alike
            && span(stamp.first_sequence, stamp.last_sequence)
                == span(batch.first_sequence, batch.last_sequence)
    };
    match known.batches.first().filter(is_same) {
        Some(batch) => Verdict::Duplicate { base_offset: batch.base_offset },
        None => Verdict::OutOfOrder { expected: 0 },
    }
}

fn put(chunk: &mut Chunk, at: usize, entry: (u64, ProducerEntry)) {
    // Grow by a quarter instead of doubling.
    if chunk.len() == chunk.capacity() {
        chunk.reserve_exact(chunk.len() / 4 + 1);
    }
    chunk.insert(at, entry);
}

fn first_of_epoch(stamp: &ProducerStamp) -> Verdict {
    if stamp.first_sequence == 0 { Verdict::Append } else { Verdict::OutOfOrder { expected: 0 } }
}

/// Returns the next sequence number. Sequence numbers have 31 bits and wrap to 0.
fn following(sequence: u32) -> u32 {
    if sequence >= SEQUENCE_MAX { 0 } else { sequence + 1 }
}

fn before(sequence: u32) -> u32 {
    if sequence == 0 { SEQUENCE_MAX } else { sequence - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adopted_producer_goes_on_where_it_is_and_a_known_one_stays() {
        let mut state = ProducerState::default();
        let who = (stamp(0, 0, 0).id, 0);
        state.adopt(who, 7, Offset(40), 1);
        assert_eq!(state.check(&stamp(0, 7, 9)), Verdict::Append);
        assert_eq!(
            state.check(&stamp(0, 6, 6)),
            Verdict::OutOfOrder { expected: 7 },
            "the batch should not be treated as a duplicate"
        );
        state.record(&stamp(0, 7, 9), Offset(40), 2);
        state.adopt(who, 3, Offset(43), 3);
        assert_eq!(state.check(&stamp(0, 10, 10)), Verdict::Append);
        state = ProducerState::default();
        state.adopt(who, 0, Offset(0), 1);
        assert_eq!(state.check(&stamp(0, 0, 0)), Verdict::Append);
    }

    fn stamp(epoch: u16, first_sequence: u32, last_sequence: u32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(7), epoch, first_sequence, last_sequence }
    }

    /// A producer that wrote batches of two records, sequences 0–1, 2–3, …, at offsets 100, 102, ….
    fn wrote(batches: u32) -> ProducerState {
        let mut state = ProducerState::default();
        for n in 0..batches {
            let stamp = stamp(3, 2 * n, 2 * n + 1);
            assert_eq!(state.check(&stamp), Verdict::Append);
            state.record(&stamp, Offset(100 + u64::from(2 * n)), i64::from(n));
        }
        state
    }

    #[test]
    fn an_unknown_producer_must_begin_at_sequence_zero() {
        let state = ProducerState::default();
        assert_eq!(state.check(&stamp(0, 0, 4)), Verdict::Append);
        assert_eq!(state.check(&stamp(9, 0, 4)), Verdict::Append);
        assert_eq!(state.check(&stamp(0, 1, 4)), Verdict::Unknown);
    }

    #[test]
    fn each_remembered_batch_is_recognised_and_no_older_one() {
        let state = wrote(18);
        for n in 2..18 {
            let base_offset = Offset(100 + u64::from(2 * n));
            assert_eq!(state.check(&stamp(3, 2 * n, 2 * n + 1)), Verdict::Duplicate { base_offset });
        }
        assert_eq!(state.check(&stamp(3, 2, 3)), Verdict::OutOfOrder { expected: 36 });
        assert_eq!(state.check(&stamp(3, 34, 34)), Verdict::OutOfOrder { expected: 36 });
    }

    #[test]
    fn a_gap_is_out_of_order() {
        assert_eq!(wrote(2).check(&stamp(3, 5, 5)), Verdict::OutOfOrder { expected: 4 });
        assert_eq!(wrote(2).check(&stamp(3, 4, 4)), Verdict::Append);
    }

    #[test]
    fn an_older_epoch_is_fenced_and_a_newer_one_begins_at_zero() {
        let mut state = wrote(2);
        assert_eq!(state.check(&stamp(2, 4, 4)), Verdict::Fenced { current: 3 });
        assert_eq!(state.check(&stamp(4, 4, 4)), Verdict::OutOfOrder { expected: 0 });
        assert_eq!(state.check(&stamp(4, 0, 1)), Verdict::Append);
        state.record(&stamp(4, 0, 1), Offset(200), 9);
        // In a new epoch, a sequence of the old epoch is not a duplicate.
        assert_eq!(state.check(&stamp(4, 2, 3)), Verdict::Append);
        assert_eq!(state.check(&stamp(3, 2, 3)), Verdict::Fenced { current: 4 });
    }

    #[test]
    fn sequences_wrap_after_two_to_the_31_minus_one() {
        let mut state = ProducerState::default();
        state.record(&stamp(0, SEQUENCE_MAX - 1, SEQUENCE_MAX), Offset(1), 0);
        assert_eq!(state.check(&stamp(0, 0, 3)), Verdict::Append);
        let mut state = ProducerState::default();
        state.record(&stamp(0, SEQUENCE_MAX, 1), Offset(1), 0);
        assert_eq!(state.check(&stamp(0, 2, 3)), Verdict::Append);
        assert_eq!(state.check(&stamp(0, 0, 3)), Verdict::OutOfOrder { expected: 2 });
    }

    #[test]
    fn silent_producers_expire() {
        let mut state = wrote(3);
        state.expire(2);
        assert_eq!(state.len(), 1);
        state.expire(3);
        assert!(state.is_empty());
    }

    #[test]
    fn one_batch_of_a_producer_takes_little_and_a_copy_shares_what_stays() {
        assert_eq!(size_of::<(u64, ProducerEntry)>(), 48);
        let mut state = ProducerState::default();
        let of = |id| ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
        for id in 0..10 * CHUNK_IDS {
            state.record(&of(id), Offset(id), 5);
        }
        let copy = state.clone();
        state.record(&of(3 * CHUNK_IDS), Offset(9), 6);
        let shared = |(ours, theirs): (&Arc<Chunk>, &Arc<Chunk>)| Arc::ptr_eq(ours, theirs);
        let pairs = state.chunks.values().zip(copy.chunks.values());
        assert_eq!(pairs.map(shared).filter(|shared| !shared).count(), 1);
        assert_eq!((copy.oldest_ms(), copy.len()), (Some(5), state.len()));
        state.expire(6);
        assert_eq!((state.len(), copy.len()), (1, usize::try_from(10 * CHUNK_IDS).unwrap()));
    }

    #[test]
    fn invented_producers_push_out_the_longest_silent_only() {
        let mut state = ProducerState::default();
        let limit = u64::try_from(PRODUCERS_MAX).unwrap();
        for id in 0..=limit {
            let stamp = ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
            state.record(&stamp, Offset(id), 5);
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
        let mut state = ProducerState::default();
        let clients = [stamp(1, 0, 0), key(0, 0, 0, 0), key(1, ProducerStamp::CHECKSUM_KEY_EPOCH, 9, 9)];
        clients.iter().for_each(|client| state.record(client, Offset(3), 1));
        for number in (2..).take(PRODUCERS_MAX + 1) {
            state.record(&key(number, ProducerStamp::INTERNAL_KEY_EPOCH, 0, 0), Offset(number), 2);
        }
        assert_eq!(state.internal_len(), PRODUCERS_MAX + 1 - PRODUCERS_MAX / 16);
        let mut restored = ProducerState::default();
        state.iter().for_each(|(id, entry)| restored.push(id, entry.clone()));
        assert!(restored == state, "the restored state should count the same internal keys");
        assert_eq!(state.oldest_internal_ms(), Some(2));
        state.expire_internal(3);
        assert_eq!((state.len(), state.internal_len()), (clients.len(), 0));
        for client in clients {
            assert_eq!(state.check(&client), Verdict::Duplicate { base_offset: Offset(3) });
        }
    }

    #[test]
    fn a_key_is_recognised_by_its_checksum_and_across_feature_levels() {
        let (internal, checksum) = (ProducerStamp::INTERNAL_KEY_EPOCH, ProducerStamp::CHECKSUM_KEY_EPOCH);
        let retry = |first: ProducerStamp, second: ProducerStamp| {
            let mut state = ProducerState::default();
            assert_eq!(state.check(&first), Verdict::Append);
            state.record(&first, Offset(5), 1);
            state.check(&second)
        };
        let (old, new) = (key(0, 0, 0, 1), key(0, checksum, SEQUENCE_MAX, 0));
        let own = key(0, internal, 0, 1);
        for (first, second) in [(new, new), (old, new), (new, old), (old, own), (own, old)] {
            assert_eq!(retry(first, second), Verdict::Duplicate { base_offset: Offset(5) });
        }
        let others =
            [key(0, checksum, 1, 2), key(0, checksum, SEQUENCE_MAX, 1), key(0, 0, 0, 0), key(0, 0, 7, 8)];
        for other in others {
            assert_eq!(retry(new, other), Verdict::OutOfOrder { expected: 0 }, "{other:?}");
        }
    }
}

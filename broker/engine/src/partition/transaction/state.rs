//! Transaction state of a partition: which producers have an open transaction, and which records were
//! aborted.
//!
//! **Invariant:** a transactional batch is stored only between the entry that opens its transaction on this
//! partition and the entry that ends it. Both entries carry the transaction number, so a delayed one has no
//! effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::envelope_codec::{self, CodecError};
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::ids::{Offset, ProducerId};
use wire::record::{ProducerStamp, marker};

use crate::chunked_map::ChunkedMap;
use crate::partition::produce::batch_result::BatchOutcome;
use crate::partition::transaction::send_history::SendHistory;
use crate::transaction::{ProducerIdentity, TxnOutcome};

/// Envelope kind of the transaction changes in a Raft entry.
const KIND_CHANGES: u8 = 22;
/// Envelope kind of the transaction state in a state file.
const KIND_STATE: u8 = 23;
/// Format version of both envelope payloads.
const VERSION: u8 = 1;
/// Format version of the state envelope that holds the [`SendHistory`], which requires feature level 16.
const VERSION_SENDS: u8 = 2;
/// Maximum number of transactions in one envelope.
const MAX_PER_ENVELOPE: usize = 100_000;
/// Typical encoded size of one open, ended or aborted transaction.
const TYPICAL_ENTRY_BYTES: u64 = 16;
/// How long an ended transaction is remembered. Longer than any request that refers to it can be in flight.
const ENDED_RETENTION_MS: i64 = 2 * 3_600_000;
/// Maximum number of ended transactions that are remembered.
const ENDED_MAX: usize = 1 << 16;

/// A change to a partition's transaction state. Only append variants and fields, because their order is the
/// stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionChange {
    /// Opens a transaction, which allows its producer to write to the partition.
    Open {
        /// The producer.
        producer: ProducerIdentity,
        /// The transaction number.
        number: u64,
    },
    /// Commits or aborts a transaction.
    End(TransactionEnd),
}

/// The commit or abort of a transaction. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionEnd {
    /// The transaction's producer. Writes with an older epoch are fenced.
    pub producer: ProducerIdentity,
    /// The transaction number.
    pub number: u64,
    /// Whether the transaction was committed or aborted.
    pub outcome: TxnOutcome,
    /// The control batch (transaction marker) that Kafka clients read.
    pub marker: Vec<u8>,
}

impl TransactionEnd {
    /// Creates a transaction end whose marker has the timestamp `time_ms`, in Unix milliseconds.
    ///
    /// # Errors
    /// Fails if the marker cannot be encoded, which does not happen in practice.
    pub fn new(
        producer: ProducerIdentity,
        number: u64,
        outcome: TxnOutcome,
        time_ms: i64,
    ) -> Result<Self, ApiError> {
        let marker = marker(producer.id, producer.epoch, outcome == TxnOutcome::Commit, time_ms)?;
        Ok(Self { producer, number, outcome, marker: marker.into() })
    }
}

pub(crate) fn encode_changes(changes: &[TransactionChange]) -> Result<Vec<u8>, CodecError> {
    envelope_codec::encode(KIND_CHANGES, VERSION, &changes)
}

pub(crate) fn decode_transaction_changes(bytes: &[u8]) -> Result<Vec<TransactionChange>, CodecError> {
    envelope_codec::open(bytes, KIND_CHANGES)?.require_version(VERSION)?.decode()
}

/// A transaction that is open in a partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OngoingTransaction {
    /// The transaction number.
    pub number: u64,
    /// The producer epoch.
    pub epoch: u16,
    /// Offset of the transaction's first record in this partition, if it has one.
    pub first: Option<u64>,
    /// Time of the entry that opened the transaction, in Unix milliseconds.
    pub opened_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct EndedTransaction {
    number: u64,
    epoch: u16,
    time_ms: i64,
}

/// The offset range of an aborted transaction. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedRange {
    /// The producer id.
    pub producer: ProducerId,
    /// Offset of the transaction's first record.
    pub first: u64,
    /// Offset of the abort marker, which follows the last record.
    pub last: u64,
    /// The last stable offset right after the abort.
    pub stable: u64,
}

/// Aborted transactions by the offset of their marker. Readers share the list with the state machine, so an
/// abort must not copy it.
pub(crate) type AbortedRanges = ChunkedMap<u64, AbortedRange>;

/// Transaction state of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionTransactions {
    /// Open transactions, by producer id.
    open: BTreeMap<u64, OngoingTransaction>,
    /// The most recently ended transaction of each producer, by producer id.
    ended: BTreeMap<u64, EndedTransaction>,
    /// Index of `ended` by end time, for expiry.
    ended_by_time: BTreeSet<(i64, u64)>,
    /// Aborted transactions, ordered by marker offset.
    aborted: Arc<AbortedRanges>,
    /// Recent batches of the producers in `open` and `ended`.
    pub(crate) sends: SendHistory,
}

/// One chunk of the transaction state in a state file. Field order is part of the stored format.
#[derive(Default, Serialize, Deserialize)]
struct TransactionStateChunk {
    open: Vec<(u64, OngoingTransaction)>,
    ended: Vec<(u64, EndedTransaction)>,
    aborted: Vec<AbortedRange>,
}

impl PartitionTransactions {
    /// Returns true if no open, recently ended or aborted transaction is recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty() && self.aborted.is_empty() && self.sends.0.is_empty()
    }

    /// Returns true if the producer's transaction `number` is open with the same producer epoch.
    #[must_use]
    pub fn is_open(&self, producer: ProducerIdentity, number: u64) -> bool {
        self.open
            .get(&producer.id.0)
            .is_some_and(|open| open.epoch == producer.epoch && open.number == number)
    }

    /// Returns the open transactions, by producer.
    pub fn open(&self) -> impl Iterator<Item = (ProducerId, &OngoingTransaction)> {
        self.open.iter().map(|(id, open)| (ProducerId(*id), open))
    }

    /// Returns the epoch with which the producer's most recent transaction ended. Older epochs are fenced.
    pub(crate) fn ended_epoch(&self, producer: ProducerId) -> Option<u16> {
        self.ended.get(&producer.0).map(|ended| ended.epoch)
    }

    /// Returns the last stable offset, given the log end offset `end`.
    #[must_use]
    pub fn stable_offset(&self, end: Offset) -> Offset {
        self.open.values().filter_map(|open| open.first).min().map_or(end, |first| end.min(Offset(first)))
    }

    /// Returns the aborted transactions, ordered by marker offset.
    #[must_use]
    pub fn aborted(&self) -> &Arc<AbortedRanges> {
        &self.aborted
    }

    /// Returns true if the producer has an open transaction with records in this partition.
    #[must_use]
    pub fn has_open_records(&self, producer: ProducerId) -> bool {
        self.open.get(&producer.0).is_some_and(|open| open.first.is_some())
    }

    /// Returns true if the producer's batch at `offset` belongs to an aborted transaction.
    #[must_use]
    pub fn is_aborted(&self, producer: ProducerId, offset: Offset) -> bool {
        let next = self.aborted.values_from(&offset.0).find(|range| range.producer == producer);
        next.is_some_and(|range| range.first <= offset.0)
    }

    /// Checks a batch against the transaction state. Returns the rejection, or `None` if the batch may be
    /// stored.
    #[must_use]
    pub fn check_batch(&self, stamp: &ProducerStamp, is_transactional: bool) -> Option<BatchOutcome> {
        if let Some(ended) = self.ended.get(&stamp.id.0)
            && stamp.epoch < ended.epoch
        {
            return Some(BatchOutcome::Fenced { current: ended.epoch });
        }
        let is_open = self.open.get(&stamp.id.0).map(|open| open.epoch == stamp.epoch);
        let is_allowed = if is_transactional { is_open == Some(true) } else { is_open.is_none() };
        (!is_allowed).then_some(BatchOutcome::NotInTransaction)
    }

    /// Records the offset of a transactional batch if it is the first one of its transaction.
    pub fn record_batch(&mut self, producer: ProducerId, offset: Offset) {
        if let Some(open) = self.open.get_mut(&producer.0) {
            open.first.get_or_insert(offset.0);
        }
    }

    /// Opens a transaction. Returns false if it has already ended or the producer has another open
    /// transaction.
    pub fn begin(&mut self, producer: ProducerIdentity, number: u64, time_ms: i64) -> bool {
        let has_ended = self.ended.get(&producer.id.0).is_some_and(|ended| ended.number >= number);
        let has_other_open = self.open.get(&producer.id.0).is_some_and(|open| open.number != number);
        if has_ended || has_other_open {
            return false;
        }
        let open = OngoingTransaction { number, epoch: producer.epoch, first: None, opened_ms: time_ms };
        self.open.entry(producer.id.0).or_insert(open);
        true
    }

    /// Returns the first offset of the transaction that `end` refers to, if it is open and has records.
    #[must_use]
    pub fn first_offset(&self, end: &TransactionEnd) -> Option<Offset> {
        let open = self.open.get(&end.producer.id.0).filter(|open| open.number == end.number)?;
        open.first.map(Offset)
    }

    /// Records the end of a transaction. `marker` is the offset of its marker, if the transaction had
    /// records.
    pub fn end(&mut self, end: &TransactionEnd, marker: Option<Offset>, time_ms: i64) {
        let (id, number, epoch) = (end.producer.id.0, end.number, end.producer.epoch);
        let first = self.first_offset(end);
        assert_eq!(
            first.is_some(),
            marker.is_some(),
            "a marker is written if and only if the transaction has records"
        );
        if self.open.get(&id).is_some_and(|open| open.number == number) {
            self.open.remove(&id);
        }
        if let (Some(first), Some(marker), TxnOutcome::Abort) = (first, marker, end.outcome) {
            let stable = self.stable_offset(Offset(marker.0 + 1)).0;
            let txn = AbortedRange { producer: end.producer.id, first: first.0, last: marker.0, stable };
            Arc::make_mut(&mut self.aborted).insert(txn.last, txn);
        }
        let previous = self.ended.get(&id).copied();
        if previous.is_none_or(|previous| previous.number < number) {
            let epoch = previous.map_or(epoch, |previous| previous.epoch.max(epoch));
            self.record_ended(id, EndedTransaction { number, epoch, time_ms });
        }
        while let Some((oldest_ms, oldest)) = self.ended_by_time.first().copied()
            && (oldest_ms < time_ms.saturating_sub(ENDED_RETENTION_MS) || self.ended.len() > ENDED_MAX)
        {
            self.ended_by_time.pop_first();
            self.ended.remove(&oldest);
            if !self.open.contains_key(&oldest) {
                self.sends.remove(oldest);
            }
        }
    }

    fn record_ended(&mut self, id: u64, ended: EndedTransaction) {
        self.ended_by_time.insert((ended.time_ms, id));
        if let Some(before) = self.ended.insert(id, ended)
            && before.time_ms != ended.time_ms
        {
            self.ended_by_time.remove(&(before.time_ms, id));
        }
    }

    /// Removes the aborted transactions that ended below `log_start`.
    pub fn prune_aborted(&mut self, log_start: Offset) {
        while let Some(last) = self.aborted.keys().next().copied().filter(|last| *last < log_start.0) {
            Arc::make_mut(&mut self.aborted).remove(&last);
        }
    }

    /// Builds a state with the most ended transactions, and the given numbers of open and aborted ones.
    #[cfg(test)]
    pub(crate) fn filled(open: usize, aborted: usize, time_ms: i64) -> Self {
        let range =
            |last| (last, AbortedRange { producer: ProducerId(last), first: last, last, stable: last + 1 });
        let mut state =
            Self { aborted: Arc::new((1 << 20..).take(aborted).map(range).collect()), ..Self::default() };
        for id in (1 << 20..).take(ENDED_MAX) {
            state.record_ended(id, EndedTransaction { number: id, epoch: 0, time_ms });
        }
        for id in (1 << 21..).take(open) {
            state.begin(ProducerIdentity { id: ProducerId(id), epoch: 0 }, id, time_ms);
        }
        state
    }

    /// Estimates the size of the encoded state, in bytes.
    #[must_use]
    pub fn estimated_bytes(&self) -> u64 {
        (self.open.len() + self.ended.len() + self.aborted.len()) as u64 * TYPICAL_ENTRY_BYTES
            + self.sends.estimated_bytes()
    }

    /// Encodes the state for a state file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let open: Vec<(u64, OngoingTransaction)> = self.open.iter().map(|(id, txn)| (*id, *txn)).collect();
        let ended: Vec<(u64, EndedTransaction)> = self.ended.iter().map(|(id, txn)| (*id, *txn)).collect();
        let chunk = TransactionStateChunk::default;
        let open = open
            .chunks(MAX_PER_ENVELOPE)
            .map(|open| TransactionStateChunk { open: open.to_vec(), ..chunk() });
        let ended = ended
            .chunks(MAX_PER_ENVELOPE)
            .map(|ended| TransactionStateChunk { ended: ended.to_vec(), ..chunk() });
        let mut ranges = self.aborted.values().copied();
        let aborted = (0..self.aborted.len().div_ceil(MAX_PER_ENVELOPE)).map(|_| TransactionStateChunk {
            aborted: ranges.by_ref().take(MAX_PER_ENVELOPE).collect(),
            ..chunk()
        });
        let mut out = Vec::new();
        let chunks =
            open.chain(ended).chain(aborted).map(|chunk| envelope_codec::encode(KIND_STATE, VERSION, &chunk));
        let sends = (!self.sends.0.is_empty())
            .then(|| envelope_codec::encode(KIND_STATE, VERSION_SENDS, &*self.sends.0));
        for encoded in chunks.chain(sends) {
            assert!(encoded.is_ok(), "a chunk must fit into one envelope");
            out.extend(encoded.unwrap_or_default());
        }
        out
    }

    /// Decodes the state from a state file.
    ///
    /// # Errors
    /// Fails if the data is corrupt or was written by a newer version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut state, mut aborted) = (Self::default(), AbortedRanges::default());
        while !bytes.is_empty() {
            let (envelope, rest) = envelope_codec::split_first(bytes)?;
            let envelope = envelope_codec::open(envelope, KIND_STATE)?;
            bytes = rest;
            if envelope.version == VERSION_SENDS {
                state.sends = SendHistory(Arc::new(envelope.decode()?));
                continue;
            }
            let chunk: TransactionStateChunk = envelope.require_version(VERSION)?.decode()?;
            state.open.extend(chunk.open);
            chunk.ended.into_iter().for_each(|(id, ended)| state.record_ended(id, ended));
            aborted.extend(chunk.aborted.into_iter().map(|txn| (txn.last, txn)));
        }
        state.aborted = Arc::new(aborted);
        Ok(state)
    }
}

/// The aborted transactions with records between two offsets.
pub(crate) fn aborted_between(aborted: &AbortedRanges, from: Offset, upto: Offset) -> Vec<AbortedRange> {
    let mut overlapping = Vec::new();
    for txn in aborted.values_from(&from.0) {
        if txn.first < upto.0 {
            overlapping.push(*txn);
        }
        if txn.stable >= upto.0 {
            // Every transaction that ended later started at or after `upto`.
            break;
        }
    }
    overlapping
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn changes_match_golden_bytes() {
        let producer = ProducerIdentity { id: ProducerId(258), epoch: 3 };
        let end = TransactionEnd::new(producer, 300, TxnOutcome::Commit, 5).unwrap();
        let changes = [TransactionChange::Open { producer, number: 300 }, TransactionChange::End(end)];
        let bytes = encode_changes(&changes).unwrap();
        assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (109, 423_682_016));
        assert_eq!(decode_transaction_changes(&bytes).unwrap(), changes);
    }

    #[test]
    fn abort_shares_the_earlier_aborts_with_readers() {
        let mut state = PartitionTransactions::default();
        let producer = ProducerIdentity { id: ProducerId(1), epoch: 0 };
        let mut end = TransactionEnd::new(producer, 0, TxnOutcome::Abort, 0).unwrap();
        let mut published = state.aborted().clone();
        for number in 0..1_000 {
            published = state.aborted().clone();
            end.number = number;
            assert!(state.begin(producer, number, 0));
            state.record_batch(producer.id, Offset(2 * number));
            state.end(&end, Some(Offset(2 * number + 1)), 0);
        }
        let pairs = state.aborted().values().zip(published.values());
        assert!(
            pairs.filter(|(new, old)| !std::ptr::eq(*new, *old)).count() <= 64,
            "at most one chunk is copied"
        );
        assert_eq!(aborted_between(state.aborted(), Offset(127), Offset(131)).len(), 3);
        state.prune_aborted(Offset(1_000));
        assert_eq!(state.aborted().len(), 500);
        assert_eq!(PartitionTransactions::decode(&state.encode()).unwrap(), state);
    }

    proptest! {
        #[test]
        fn random_bytes_are_rejected_without_panic(bytes: Vec<u8>) {
            drop(decode_transaction_changes(&bytes));
            prop_assert!(bytes.is_empty() || PartitionTransactions::decode(&bytes).is_err());
        }
    }

    #[test]
    fn largest_chunks_decode() {
        let mut state = PartitionTransactions::default();
        for number in (1 << 40..).take(MAX_PER_ENVELOPE + 1) {
            state.open.insert(
                number,
                OngoingTransaction { number, epoch: u16::MAX, first: Some(number), opened_ms: i64::MAX },
            );
            let aborted =
                AbortedRange { producer: ProducerId(number), first: number, last: number, stable: number };
            Arc::make_mut(&mut state.aborted).insert(number, aborted);
        }
        assert!(PartitionTransactions::decode(&state.encode()).unwrap() == state);
    }
}

//! Transaction state of a partition: which producers have an open transaction, and which records were
//! aborted.
//!
//! **Invariant:** a transactional batch is stored only between the entry that opens its transaction on this
//! partition and the entry that ends it. Both entries carry the transaction number, so a delayed one has no
//! effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::codec::{self, CodecError};
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::ids::{Offset, ProducerId};
use wire::record::{ProducerStamp, marker};

use super::reply::BatchOutcome;
use crate::transaction::{Identity, Outcome};

/// Envelope kind of the transaction changes in a Raft entry.
const CHANGES: u8 = 22;
/// Envelope kind of the transaction state in a state file.
const STORED: u8 = 23;
/// Format version of both envelope payloads.
const VERSION: u8 = 1;
/// Maximum number of transactions in one envelope.
const AT_ONCE: usize = 100_000;
/// How long an ended transaction is remembered. Longer than any request that refers to it can be in flight.
const ENDED_FOR_MS: i64 = 2 * 3_600_000;
/// Maximum number of ended transactions that are remembered.
const ENDED_MAX: usize = 1 << 16;

/// A change to a partition's transaction state. Only append variants and fields, because their order is the
/// stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionChange {
    /// Opens a transaction, which allows its producer to write to the partition.
    Open {
        /// The producer.
        by: Identity,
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
    pub by: Identity,
    /// The transaction number.
    pub number: u64,
    /// Whether the transaction was committed or aborted.
    pub outcome: Outcome,
    /// The control batch (transaction marker) that Kafka clients read.
    pub marker: Vec<u8>,
}

impl TransactionEnd {
    /// Creates a transaction end whose marker has the timestamp `time_ms`, in Unix milliseconds.
    ///
    /// # Errors
    /// Fails if the marker cannot be encoded, which does not happen in practice.
    pub fn new(by: Identity, number: u64, outcome: Outcome, time_ms: i64) -> Result<Self, ApiError> {
        let marker = marker(by.id, by.epoch, outcome == Outcome::Commit, time_ms)?;
        Ok(Self { by, number, outcome, marker: marker.into() })
    }
}

pub(crate) fn encode_changes(changes: &[TransactionChange]) -> Result<Vec<u8>, CodecError> {
    codec::encode(CHANGES, VERSION, &changes)
}

pub(crate) fn decode_transaction_changes(bytes: &[u8]) -> Result<Vec<TransactionChange>, CodecError> {
    codec::open(bytes, CHANGES)?.of_version(VERSION)?.decode()
}

/// A transaction that is open in a partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenHere {
    /// The transaction number.
    pub number: u64,
    /// The producer epoch.
    pub epoch: u16,
    /// Offset of the transaction's first record in this partition, if it has one.
    pub first: Option<u64>,
    /// Time of the entry that opened the transaction, in Unix milliseconds.
    pub since_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Ended {
    number: u64,
    epoch: u16,
    time_ms: i64,
}

/// The offset range of an aborted transaction. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    /// The producer id.
    pub producer: ProducerId,
    /// Offset of the transaction's first record.
    pub first: u64,
    /// Offset of the abort marker, which follows the last record.
    pub last: u64,
    /// The last stable offset right after the abort.
    pub stable: u64,
}

/// Transaction state of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transactions {
    /// Open transactions, by producer id.
    open: BTreeMap<u64, OpenHere>,
    /// The most recently ended transaction of each producer, by producer id.
    ended: BTreeMap<u64, Ended>,
    /// Index of `ended` by end time, for expiry.
    ended_at: BTreeSet<(i64, u64)>,
    /// Aborted transactions, ordered by marker offset.
    aborted: Arc<Vec<Aborted>>,
}

/// One chunk of the transaction state in a state file. Field order is part of the stored format.
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    open: Vec<(u64, OpenHere)>,
    ended: Vec<(u64, Ended)>,
    aborted: Vec<Aborted>,
}

impl Transactions {
    /// Returns true if no open, recently ended or aborted transaction is recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty() && self.aborted.is_empty()
    }

    /// Returns true if the producer's transaction `number` is open with the same producer epoch.
    #[must_use]
    pub fn is_open(&self, by: Identity, number: u64) -> bool {
        self.open.get(&by.id.0).is_some_and(|open| open.epoch == by.epoch && open.number == number)
    }

    /// Returns the open transactions, by producer.
    pub fn open(&self) -> impl Iterator<Item = (ProducerId, &OpenHere)> {
        self.open.iter().map(|(id, open)| (ProducerId(*id), open))
    }

    /// Returns the last stable offset, given the log end offset `end`.
    #[must_use]
    pub fn stable(&self, end: Offset) -> Offset {
        self.open.values().filter_map(|open| open.first).min().map_or(end, |first| end.min(Offset(first)))
    }

    /// Returns the aborted transactions, ordered by marker offset.
    #[must_use]
    pub fn aborted(&self) -> &Arc<Vec<Aborted>> {
        &self.aborted
    }

    /// Checks a batch against the transaction state. Returns the rejection, or `None` if the batch may be
    /// stored.
    #[must_use]
    pub fn refusal(&self, stamp: &ProducerStamp, is_transactional: bool) -> Option<BatchOutcome> {
        if let Some(ended) = self.ended.get(&stamp.id.0)
            && stamp.epoch < ended.epoch
        {
            return Some(BatchOutcome::Fenced { current: ended.epoch });
        }
        let is_open = self.open.get(&stamp.id.0).map(|open| open.epoch == stamp.epoch);
        let may = if is_transactional { is_open == Some(true) } else { is_open.is_none() };
        (!may).then_some(BatchOutcome::NotInTransaction)
    }

    /// Records the offset of a transactional batch if it is the first one of its transaction.
    pub fn note(&mut self, producer: ProducerId, offset: Offset) {
        if let Some(open) = self.open.get_mut(&producer.0) {
            open.first.get_or_insert(offset.0);
        }
    }

    /// Opens a transaction. Returns false if it has already ended or the producer has another open
    /// transaction.
    pub fn begin(&mut self, by: Identity, number: u64, time_ms: i64) -> bool {
        let has_ended = self.ended.get(&by.id.0).is_some_and(|ended| ended.number >= number);
        let is_other = self.open.get(&by.id.0).is_some_and(|open| open.number != number);
        if has_ended || is_other {
            return false;
        }
        let open = OpenHere { number, epoch: by.epoch, first: None, since_ms: time_ms };
        self.open.entry(by.id.0).or_insert(open);
        true
    }

    /// Returns the first offset of the transaction that `end` refers to, if it is open and has records.
    #[must_use]
    pub fn first_of(&self, end: &TransactionEnd) -> Option<Offset> {
        let open = self.open.get(&end.by.id.0).filter(|open| open.number == end.number)?;
        open.first.map(Offset)
    }

    /// Records the end of a transaction. `marker` is the offset of its marker, if the transaction had
    /// records.
    pub fn end(&mut self, end: &TransactionEnd, marker: Option<Offset>, time_ms: i64) {
        let (id, number, epoch) = (end.by.id.0, end.number, end.by.epoch);
        let first = self.first_of(end);
        assert_eq!(
            first.is_some(),
            marker.is_some(),
            "a marker is written if and only if the transaction has records"
        );
        if self.open.get(&id).is_some_and(|open| open.number == number) {
            self.open.remove(&id);
        }
        if let (Some(first), Some(marker), Outcome::Abort) = (first, marker, end.outcome) {
            let stable = self.stable(Offset(marker.0 + 1)).0;
            let one = Aborted { producer: end.by.id, first: first.0, last: marker.0, stable };
            Arc::make_mut(&mut self.aborted).push(one);
        }
        let known = self.ended.get(&id).copied();
        if known.is_none_or(|known| known.number < number) {
            let epoch = known.map_or(epoch, |known| known.epoch.max(epoch));
            self.note_ended(id, Ended { number, epoch, time_ms });
        }
        while let Some((oldest_ms, oldest)) = self.ended_at.first().copied()
            && (oldest_ms < time_ms.saturating_sub(ENDED_FOR_MS) || self.ended.len() > ENDED_MAX)
        {
            self.ended_at.pop_first();
            self.ended.remove(&oldest);
        }
    }

    fn note_ended(&mut self, id: u64, ended: Ended) {
        self.ended_at.insert((ended.time_ms, id));
        if let Some(before) = self.ended.insert(id, ended)
            && before.time_ms != ended.time_ms
        {
            self.ended_at.remove(&(before.time_ms, id));
        }
    }

    /// Removes the aborted transactions that ended below `log_start`.
    pub fn cut(&mut self, log_start: Offset) {
        if self.aborted.first().is_some_and(|one| one.last < log_start.0) {
            Arc::make_mut(&mut self.aborted).retain(|one| one.last >= log_start.0);
        }
    }

    /// Encodes the state for a state file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let open: Vec<(u64, OpenHere)> = self.open.iter().map(|(id, one)| (*id, *one)).collect();
        let ended: Vec<(u64, Ended)> = self.ended.iter().map(|(id, one)| (*id, *one)).collect();
        let piece = Stored::default;
        let open = open.chunks(AT_ONCE).map(|open| Stored { open: open.to_vec(), ..piece() });
        let ended = ended.chunks(AT_ONCE).map(|ended| Stored { ended: ended.to_vec(), ..piece() });
        let aborted =
            self.aborted.chunks(AT_ONCE).map(|aborted| Stored { aborted: aborted.to_vec(), ..piece() });
        let mut out = Vec::new();
        for piece in open.chain(ended).chain(aborted) {
            let encoded = codec::encode(STORED, VERSION, &piece);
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
        let (mut found, mut aborted) = (Self::default(), Vec::new());
        while !bytes.is_empty() {
            let (one, rest) = codec::split_first(bytes)?;
            let piece: Stored = codec::open(one, STORED)?.of_version(VERSION)?.decode()?;
            found.open.extend(piece.open);
            piece.ended.into_iter().for_each(|(id, ended)| found.note_ended(id, ended));
            aborted.extend(piece.aborted);
            bytes = rest;
        }
        found.aborted = Arc::new(aborted);
        Ok(found)
    }
}

/// The aborted transactions with records between two offsets.
pub(crate) fn aborted_between(aborted: &[Aborted], from: Offset, upto: Offset) -> Vec<Aborted> {
    let behind = aborted.partition_point(|one| one.last < from.0);
    let mut found = Vec::new();
    for one in &aborted[behind..] {
        if one.first < upto.0 {
            found.push(*one);
        }
        if one.stable >= upto.0 {
            // Every transaction that ended later started at or after `upto`.
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn changes_have_their_golden_bytes() {
        let by = Identity { id: ProducerId(258), epoch: 3 };
        let end = TransactionEnd::new(by, 300, Outcome::Commit, 5).unwrap();
        let changes = [TransactionChange::Open { by, number: 300 }, TransactionChange::End(end)];
        let bytes = encode_changes(&changes).unwrap();
        assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (109, 423_682_016));
        assert_eq!(decode_transaction_changes(&bytes).unwrap(), changes);
    }

    proptest! {
        #[test]
        fn garbage_is_refused_and_never_panics(bytes: Vec<u8>) {
            drop(decode_transaction_changes(&bytes));
            prop_assert!(bytes.is_empty() || Transactions::decode(&bytes).is_err());
        }
    }
}

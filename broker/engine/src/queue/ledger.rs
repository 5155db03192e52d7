//! The replicated acknowledgement state of the queues that read a partition.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use disk::mutant::{self, Mutant};
use raft_store::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::change::{Change, Tried};
use super::ranges::Ranges;
use super::settings::QueueId;

/// Envelope kind of an ack state in a replica's state file.
const LEDGER: u8 = 21;
/// Format version of the envelope's payload.
const VERSION: u8 = 1;

/// The acknowledgement state of one queue in one partition. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// A metadata version in which the queue exists. A broker with older metadata must not treat the queue as
    /// deleted.
    pub born: u64,
    /// Number of seeks on this queue. After a seek, a record can be dead-lettered a second time.
    pub seeks: u32,
    /// The ack floor: all records below this offset are acknowledged.
    pub floor: u64,
    /// Acknowledged offsets above the ack floor.
    pub done: Ranges,
    /// Retry state of delivered but unacknowledged records, by offset.
    pub tried: BTreeMap<u64, Tried>,
}

impl Ledger {
    /// True if the record is acknowledged.
    #[must_use]
    pub fn is_done(&self, offset: u64) -> bool {
        offset < self.floor || self.done.contains(offset)
    }

    /// Number of unacknowledged records in a partition whose end offset is `end`.
    #[must_use]
    pub fn open_until(&self, end: u64) -> u64 {
        end.saturating_sub(self.floor).saturating_sub(self.done.count())
    }

    fn settle(&mut self, ranges: &[(u64, u64)]) {
        for &(first, end) in ranges {
            let end = end + u64::from(mutant::on(Mutant::DoneOneTooFar));
            self.done.add(first.max(self.floor), end);
            // Iterate over the retry entries rather than the range: retries are few, and a range may be long.
            while let Some(offset) = self.tried.range(first..end.max(first)).next().map(|(offset, _)| *offset)
            {
                self.tried.remove(&offset);
            }
        }
        self.raise_floor(self.floor);
    }

    /// Treats all offsets below `floor` as acknowledged, and advances the floor past any acknowledged range
    /// that follows.
    fn raise_floor(&mut self, floor: u64) {
        let floor = self.floor.max(floor);
        self.floor = self.done.end_of(floor).unwrap_or(floor);
        self.done.remove_below(self.floor);
        self.tried = self.tried.split_off(&self.floor);
    }
}

/// Size budget for ack states in a peer message, which is limited to 16 MiB and also carries other data.
const MESSAGE_BYTES: usize = 8 << 20;
/// Maximum number of ranges, and of retry entries, in one envelope. Keeps an envelope below its limit of 16
/// MiB.
const PIECE: usize = 250_000;

impl Ledger {
    fn pieces(&self) -> Vec<Self> {
        if self.done.len() <= PIECE && self.tried.len() <= PIECE {
            return vec![self.clone()];
        }
        let empty = Self { born: self.born, seeks: self.seeks, floor: self.floor, ..Self::default() };
        let ranges: Vec<_> = self.done.iter().collect();
        let tried: Vec<_> = self.tried.iter().map(|(offset, tried)| (*offset, *tried)).collect();
        let done =
            ranges.chunks(PIECE).map(|part| Self { done: part.iter().copied().collect(), ..empty.clone() });
        let tried =
            tried.chunks(PIECE).map(|part| Self { tried: part.iter().copied().collect(), ..empty.clone() });
        done.chain(tried).collect()
    }

    /// Merges another chunk of the same ack state into this one.
    fn add(&mut self, piece: Self) {
        piece.done.iter().for_each(|(first, end)| self.done.add(first, end));
        self.tried.extend(piece.tried);
    }
}

/// The ack states of all queues that read one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledgers(BTreeMap<QueueId, Ledger>);

impl Ledgers {
    /// The ack state of a queue, or `None` if it has not been initialized in this partition.
    #[must_use]
    pub fn get(&self, queue: QueueId) -> Option<&Ledger> {
        self.0.get(&queue)
    }

    /// Iterates over the ack states of all queues.
    pub fn iter(&self) -> impl Iterator<Item = (QueueId, &Ledger)> {
        self.0.iter().map(|(id, ledger)| (*id, ledger))
    }

    /// True if no queue reads the partition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies a change. A duplicate change, or a change for a queue without an ack state, has no effect.
    pub fn apply(&mut self, queue: QueueId, change: &Change) {
        if let Change::Open { born, first } = change {
            let begin = || Ledger { born: *born, floor: *first, ..Ledger::default() };
            self.0.entry(queue).or_insert_with(begin);
            return;
        }
        let Some(ledger) = self.0.get_mut(&queue) else { return };
        match change {
            Change::Open { .. } => {}
            Change::Done(ranges) => ledger.settle(ranges),
            Change::PutBack(records) => {
                for (offset, tried) in records {
                    if !ledger.is_done(*offset) {
                        ledger.tried.insert(*offset, *tried);
                    }
                }
            }
            Change::Seek(first) => {
                let seeks = ledger.seeks.saturating_add(1);
                *ledger = Ledger { born: ledger.born, seeks, floor: *first, ..Ledger::default() };
            }
            Change::Close => {
                self.0.remove(&queue);
            }
        }
    }

    /// Raises every ack floor to at least `log_start`, the new log start offset.
    pub fn cut(&mut self, log_start: u64) {
        self.0.values_mut().for_each(|ledger| ledger.raise_floor(log_start));
    }

    /// The lowest offset that some queue still needs; `None` without queues.
    #[must_use]
    pub fn floor(&self) -> Option<u64> {
        self.0.values().map(|ledger| ledger.floor).min()
    }

    /// Encodes the ack states for a state file. Each takes one envelope, or several if it is large.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (queue, ledger) in &self.0 {
            for piece in ledger.pieces() {
                let piece = codec::encode(LEDGER, VERSION, &(queue, piece));
                assert!(piece.is_ok(), "an ack state chunk must fit into one envelope");
                out.extend(piece.unwrap_or_default());
            }
        }
        out
    }

    /// Encodes the ack states for transfer to a replica in a single message. If they are too large, the retry
    /// state is omitted; the only effect is that the receiver treats those records as never delivered.
    #[must_use]
    pub fn encode_for_message(&self) -> Vec<u8> {
        let whole = self.encode();
        if whole.len() <= MESSAGE_BYTES {
            return whole;
        }
        let without_tried = |ledger: &Ledger| Ledger { tried: BTreeMap::new(), ..ledger.clone() };
        Self(self.0.iter().map(|(queue, ledger)| (*queue, without_tried(ledger))).collect()).encode()
    }

    /// Decodes the ack states from a state file.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or were written by a newer version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, CodecError> {
        let mut ledgers = BTreeMap::new();
        while !bytes.is_empty() {
            let (one, rest) = codec::split_first(bytes)?;
            let (queue, ledger): (QueueId, Ledger) =
                codec::open(one, LEDGER)?.of_version(VERSION)?.decode()?;
            match ledgers.entry(queue) {
                Entry::Vacant(place) => {
                    place.insert(ledger);
                }
                Entry::Occupied(mut known) => known.get_mut().add(ledger),
            }
            bytes = rest;
        }
        Ok(Self(ledgers))
    }
}

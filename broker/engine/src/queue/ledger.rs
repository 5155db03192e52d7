//! What every replica of a partition knows of the queues that read it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use disk::mutant::{self, Mutant};
use raft_store::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::change::{Change, Tried};
use super::ranges::Ranges;
use super::settings::QueueId;

/// Kind of the envelope around a ledger in a replica's state file.
const LEDGER: u8 = 21;
/// Version of what is in it.
const VERSION: u8 = 1;

/// What is done of a partition for one queue. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// A version of the metadata that has the queue: whoever knows less must not take it for deleted.
    pub born: u64,
    /// How often the queue was moved to another place: what was given up before may be given up once more.
    pub seeks: u32,
    /// All records below are done.
    pub floor: u64,
    /// Records above the floor that are done.
    pub done: Ranges,
    /// Records above the floor that were tried and are not done.
    pub tried: BTreeMap<u64, Tried>,
}

impl Ledger {
    /// True if the record is done.
    #[must_use]
    pub fn is_done(&self, offset: u64) -> bool {
        offset < self.floor || self.done.contains(offset)
    }

    /// Number of records that are not done, of a partition that ends before `end`.
    #[must_use]
    pub fn open_until(&self, end: u64) -> u64 {
        end.saturating_sub(self.floor).saturating_sub(self.done.count())
    }

    fn settle(&mut self, ranges: &[(u64, u64)]) {
        for &(first, end) in ranges {
            let end = end + u64::from(mutant::on(Mutant::DoneOneTooFar));
            self.done.add(first.max(self.floor), end);
            // Few records are tried again, and a range may be long.
            while let Some(offset) = self.tried.range(first..end.max(first)).next().map(|(offset, _)| *offset)
            {
                self.tried.remove(&offset);
            }
        }
        self.raise_floor(self.floor);
    }

    /// Nothing below `floor` is to do any more.
    fn raise_floor(&mut self, floor: u64) {
        let floor = self.floor.max(floor);
        self.floor = self.done.end_of(floor).unwrap_or(floor);
        self.done.remove_below(self.floor);
        self.tried = self.tried.split_off(&self.floor);
    }
}

/// A message between brokers has 16 MiB, and more in it than ledgers.
const MESSAGE_BYTES: usize = 8 << 20;
/// Most ranges, and most records that were tried, in one envelope: it may have 16 MiB.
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

    /// Adds another piece of the same ledger.
    fn add(&mut self, piece: Self) {
        piece.done.iter().for_each(|(first, end)| self.done.add(first, end));
        self.tried.extend(piece.tried);
    }
}

/// The ledgers of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledgers(BTreeMap<QueueId, Ledger>);

impl Ledgers {
    /// The ledger of a queue; `None` if it has not begun here.
    #[must_use]
    pub fn get(&self, queue: QueueId) -> Option<&Ledger> {
        self.0.get(&queue)
    }

    /// All ledgers.
    pub fn iter(&self) -> impl Iterator<Item = (QueueId, &Ledger)> {
        self.0.iter().map(|(id, ledger)| (*id, ledger))
    }

    /// True if no queue reads the partition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies a change. One that comes twice, or of a queue that is not here, changes nothing.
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

    /// The partition's log begins at `log_start` from now on.
    pub fn cut(&mut self, log_start: u64) {
        self.0.values_mut().for_each(|ledger| ledger.raise_floor(log_start));
    }

    /// The lowest offset that some queue still needs; `None` without queues.
    #[must_use]
    pub fn floor(&self) -> Option<u64> {
        self.0.values().map(|ledger| ledger.floor).min()
    }

    /// The ledgers for a state file, each in an envelope of its own, or in several if it is long.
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

    /// The ledgers for a replica that gets them in one message: if they are long, without how often open records were tried. There
    /// those count as new, and no more.
    #[must_use]
    pub fn encode_for_message(&self) -> Vec<u8> {
        let whole = self.encode();
        if whole.len() <= MESSAGE_BYTES {
            return whole;
        }
        let without_tried = |ledger: &Ledger| Ledger { tried: BTreeMap::new(), ..ledger.clone() };
        Self(self.0.iter().map(|(queue, ledger)| (*queue, without_tried(ledger))).collect()).encode()
    }

    /// Reads ledgers out of a state file.
    ///
    /// # Errors
    /// If they are damaged, or written by a newer version.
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

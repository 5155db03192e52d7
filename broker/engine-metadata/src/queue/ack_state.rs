//! The replicated acknowledgement state of the queues that read a partition.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mutant::Mutant;
use raft_store::envelope_codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::ack_change::{AckChange, AckCopy, RecordRetryState, TransferredLease, ack_checksum};
use super::offset_ranges::OffsetRanges;
use super::retry_states::RetryStates;
use super::settings::QueueId;
use crate::offset_gaps::OffsetGaps;

/// Envelope kind of an ack state in a replica's state file.
const ENVELOPE_KIND: u8 = 21;
/// Envelope kind of an ack state's transferred leases. It follows the envelopes of that state.
const LEASES_ENVELOPE_KIND: u8 = 24;
/// Format version of the envelope's payload.
const FORMAT_VERSION: u8 = 1;

/// The acknowledgement state of one queue in one partition. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AckState {
    /// A metadata version in which the queue exists. A broker with older metadata must not treat the queue as
    /// deleted.
    pub metadata_version: u64,
    /// Number of seeks on this queue. After a seek, a record can be dead-lettered a second time.
    pub seeks: u32,
    /// The ack floor: all records below this offset are acknowledged.
    pub floor: u64,
    /// Acknowledged offsets above the ack floor.
    pub done: OffsetRanges,
    /// Retry state of delivered but unacknowledged records, by offset.
    pub retries: RetryStates,
    /// The leases that the last dispatcher left, each with its offset. The next dispatcher removes them before it
    /// starts, so none of them has ended. Stored separately.
    #[serde(skip)]
    pub leases: Vec<(u64, TransferredLease)>,
}

impl AckState {
    /// True if the record is acknowledged.
    #[must_use]
    pub fn is_acked(&self, offset: u64) -> bool {
        offset < self.floor || self.done.contains(offset)
    }

    /// Number of unacknowledged records in a partition whose end offset is `end`.
    #[must_use]
    pub fn backlog_until(&self, end: u64, gaps: &OffsetGaps) -> u64 {
        self.done.count_missing((self.floor, end), gaps)
    }

    /// The [`ack_checksum`] of the acknowledgements.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        ack_checksum(self.floor, self.done.iter())
    }

    /// The memory of this state on a replica. The last flushed manifest keeps its own version of what has changed
    /// since.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let tables =
            self.done.memory_bytes() + self.retries.memory_bytes() + size_of_val(self.leases.as_slice());
        2 * (2 * size_of::<(QueueId, Self)>() + tables)
    }

    fn seek(&mut self, floor: u64) {
        let seeks = self.seeks.saturating_add(1);
        *self = Self { metadata_version: self.metadata_version, seeks, floor, ..Self::default() };
    }

    fn store_retries(&mut self, records: &[(u64, RecordRetryState)]) {
        for (offset, retry) in records {
            if !self.is_acked(*offset) {
                self.retries.insert(*offset, *retry);
            }
        }
    }

    fn apply_copy(&mut self, copy: &AckCopy) {
        match copy.replaces {
            Some(checksum) if checksum != self.checksum() => return,
            Some(_) => self.seek(0),
            None => self.retries = RetryStates::default(),
        }
        self.leases.clear();
        self.acknowledge(&copy.acked);
        self.store_retries(&copy.retries);
    }

    fn acknowledge(&mut self, ranges: &[(u64, u64)]) {
        for &(first, end) in ranges {
            let end = end + u64::from(mutant::is_active(Mutant::AckOneTooFar));
            self.done.add(first.max(self.floor), end);
            self.retries.remove_range(first, end);
        }
        self.raise_floor(self.floor);
    }

    /// Treats all offsets below `floor` as acknowledged, and advances the floor past any acknowledged range
    /// that follows.
    fn raise_floor(&mut self, floor: u64) {
        let floor = self.floor.max(floor);
        self.floor = self.done.range_end(floor).unwrap_or(floor);
        self.done.remove_below(self.floor);
        self.retries.remove_range(0, self.floor);
    }
}

/// Size budget for ack states in a peer message, which is limited to 16 MiB and also carries other data.
const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// Maximum number of ranges, and of retry entries, in one envelope. Keeps an envelope below its limit of 16
/// MiB.
const MAX_CHUNK_ENTRIES: usize = 250_000;

impl AckState {
    fn split_into_chunks(&self) -> Vec<Self> {
        if self.done.len() <= MAX_CHUNK_ENTRIES && self.retries.len() <= MAX_CHUNK_ENTRIES {
            return vec![self.clone()];
        }
        let empty = Self {
            metadata_version: self.metadata_version,
            seeks: self.seeks,
            floor: self.floor,
            ..Self::default()
        };
        let (mut ranges, mut retries, mut chunks) = (self.done.iter(), self.retries.iter(), Vec::new());
        for _ in 0..self.done.len().div_ceil(MAX_CHUNK_ENTRIES) {
            chunks.push(Self { done: ranges.by_ref().take(MAX_CHUNK_ENTRIES).collect(), ..empty.clone() });
        }
        for _ in 0..self.retries.len().div_ceil(MAX_CHUNK_ENTRIES) {
            chunks
                .push(Self { retries: retries.by_ref().take(MAX_CHUNK_ENTRIES).collect(), ..empty.clone() });
        }
        chunks
    }

    /// Merges another chunk of the same ack state into this one.
    fn merge_chunk(&mut self, chunk: Self) {
        chunk.done.iter().for_each(|(first, end)| self.done.add(first, end));
        self.retries.extend(chunk.retries.iter());
    }
}

/// The ack states of all queues that read one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueAckStates(BTreeMap<QueueId, AckState>);

impl QueueAckStates {
    /// The ack state of a queue, or `None` if it has not been initialized in this partition.
    #[must_use]
    pub fn get(&self, queue: QueueId) -> Option<&AckState> {
        self.0.get(&queue)
    }

    /// Iterates over the ack states of all queues.
    pub fn iter(&self) -> impl Iterator<Item = (QueueId, &AckState)> {
        self.0.iter().map(|(id, state)| (*id, state))
    }

    /// True if no queue reads the partition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies a change. Repeating a change has no further effect, except that every `Seek` increments the
    /// seek count. Only `Open` affects a queue that has no ack state.
    pub fn apply(&mut self, queue: QueueId, change: &AckChange) {
        if let AckChange::Open { metadata_version, start_offset } = change {
            let initial = || AckState {
                metadata_version: *metadata_version,
                floor: *start_offset,
                ..AckState::default()
            };
            self.0.entry(queue).or_insert_with(initial);
            return;
        }
        let Some(state) = self.0.get_mut(&queue) else { return };
        match change {
            AckChange::Open { .. } => {}
            AckChange::Done(ranges) => state.acknowledge(ranges),
            AckChange::Retry(records) => state.store_retries(records),
            AckChange::Seek(start_offset) => state.seek(*start_offset),
            AckChange::Copy(copy) => state.apply_copy(copy),
            AckChange::TransferLeases(leases) => state.leases = leases.clone(),
            AckChange::Close => {
                self.0.remove(&queue);
            }
        }
    }

    /// Raises every ack floor to at least `log_start`, the new log start offset.
    pub fn truncate_before(&mut self, log_start: u64) {
        self.0.values_mut().for_each(|state| state.raise_floor(log_start));
    }

    /// The sum of [`AckState::memory_bytes`].
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.values().map(AckState::memory_bytes).sum()
    }

    /// The lowest offset that some queue still needs; `None` without queues.
    #[must_use]
    pub fn floor(&self) -> Option<u64> {
        self.0.values().map(|state| state.floor).min()
    }

    /// Encodes the ack states for a state file. Each takes one envelope, or several if it is large.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (queue, state) in &self.0 {
            for chunk in state.split_into_chunks() {
                let chunk = envelope_codec::encode(ENVELOPE_KIND, FORMAT_VERSION, &(queue, chunk));
                assert!(chunk.is_ok(), "an ack state chunk must fit into one envelope");
                out.extend(chunk.unwrap_or_default());
            }
            if !state.leases.is_empty() {
                let leases =
                    envelope_codec::encode(LEASES_ENVELOPE_KIND, FORMAT_VERSION, &(queue, &state.leases));
                assert!(leases.is_ok(), "leases that fitted into a log entry must fit into one envelope");
                out.extend(leases.unwrap_or_default());
            }
        }
        out
    }

    /// Encodes the ack states for transfer to a replica in a single message. If they are too large, the retry
    /// state and the leases are omitted; the only effect is that the receiver treats those records as never delivered.
    #[must_use]
    pub fn encode_for_message(&self) -> Vec<u8> {
        let encoded = self.encode();
        if encoded.len() <= MAX_MESSAGE_BYTES {
            return encoded;
        }
        let without_retries = |state: &AckState| AckState {
            retries: RetryStates::default(),
            leases: Vec::new(),
            ..state.clone()
        };
        Self(self.0.iter().map(|(queue, state)| (*queue, without_retries(state))).collect()).encode()
    }

    /// Decodes the ack states from a state file.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or were written by a newer version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, CodecError> {
        let mut states = BTreeMap::<QueueId, AckState>::new();
        while !bytes.is_empty() {
            let (envelope, rest) = envelope_codec::split_first(bytes)?;
            bytes = rest;
            if let Ok(leases) = envelope_codec::open(envelope, LEASES_ENVELOPE_KIND) {
                let (queue, leases) = leases.require_version(FORMAT_VERSION)?.decode()?;
                states.entry(queue).and_modify(|state| state.leases = leases);
                continue;
            }
            let (queue, state): (QueueId, AckState) =
                envelope_codec::open(envelope, ENVELOPE_KIND)?.require_version(FORMAT_VERSION)?.decode()?;
            match states.entry(queue) {
                Entry::Vacant(slot) => {
                    slot.insert(state);
                }
                Entry::Occupied(mut existing) => existing.get_mut().merge_chunk(state),
            }
        }
        Ok(Self(states))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_chunk_decodes() {
        let retry =
            RecordRetryState { attempts: u32::MAX, failures: u32::MAX, due_ms: i64::MAX, rejected: true };
        let offsets = || (1_u64..).map(|number| number << 40).take(MAX_CHUNK_ENTRIES);
        let done = offsets().map(|offset| (offset + 1, offset + (1 << 39))).collect();
        let state = AckState {
            done,
            retries: offsets().map(|offset| (offset, retry)).collect(),
            ..AckState::default()
        };
        let states = QueueAckStates([(QueueId(uuid::Uuid::max()), state)].into());
        assert!(QueueAckStates::decode(&states.encode()).unwrap() == states);
    }
}

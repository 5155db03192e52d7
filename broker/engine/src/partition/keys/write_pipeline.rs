//! Tracks the conditional writes in flight, so that the proposer can send more of them without waiting.
//!
//! A conditional write is checked against the applied records, so no unapplied entry before it may have its key.
//! The log end offset of an `AppendAt` does not prove that behind other entries: one of them can fail while another
//! entry takes its offsets. Two rules do:
//!
//! - The write follows only conditional writes of other keys.
//! - Raft accepts it only in the term of the last applied entry, so no other leader's entry is unapplied.

use std::collections::BTreeSet;

use bytes::Bytes;
use mutant::Mutant;
use wire::ids::Offset;

use crate::partition::produce::request_queue::QueuedProduceChunk;

/// The conditional writes that a proposer has in flight.
#[derive(Default)]
pub(crate) struct ConditionalWritePipeline {
    keys: BTreeSet<Bytes>,
    /// The log end offset after the entries in flight; `None` if there are none.
    expected_end: Option<Offset>,
    /// True if the keys or the offsets in flight are unknown. Conditional writes then wait for all entries.
    is_draining: bool,
}

impl ConditionalWritePipeline {
    /// True if `request` is a conditional write that must wait for an entry in flight.
    pub(crate) fn blocks(&self, request: &QueuedProduceChunk) -> bool {
        let Some(guard) = &request.guard else { return false };
        let is_in_flight = self.keys.contains(&guard.key) && !mutant::is_active(Mutant::KeyInFlightIgnored);
        (self.is_draining || is_in_flight) && !mutant::is_active(Mutant::AppendAtUnconditional)
    }

    /// Adds an entry of conditional writes, which have one record each. Returns the offset to append it at.
    pub(crate) fn push(&mut self, requests: &[QueuedProduceChunk], applied_end: Offset) -> Offset {
        let offset = self.expected_end.unwrap_or(applied_end);
        self.expected_end = Some(Offset(offset.0 + requests.len() as u64));
        self.keys.extend(requests.iter().filter_map(|request| Some(request.guard.as_ref()?.key.clone())));
        offset
    }

    /// Removes the keys of an entry whose records were all appended.
    pub(crate) fn complete(&mut self, requests: &[QueuedProduceChunk]) {
        for guard in requests.iter().filter_map(|request| request.guard.as_ref()) {
            self.keys.remove(&guard.key);
        }
    }

    /// Blocks all conditional writes, after an unconditional entry or a batch that was not appended.
    pub(crate) fn begin_draining(&mut self) {
        self.is_draining = true;
    }
}

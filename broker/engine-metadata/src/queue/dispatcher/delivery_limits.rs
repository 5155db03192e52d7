//! Limits how many records the dispatcher leases, and finds the record that holds up a keyed queue.

use std::cmp::Reverse;

use super::QueueDispatcher;
use super::unacked_record::RecordDeliveryState;
use crate::queue::BlockingRecord;

impl QueueDispatcher {
    /// Limits the number of records that are leased at the same time. Existing leases stay valid.
    pub fn set_max_leased(&mut self, max_leased: usize) {
        self.max_leased = max_leased;
    }

    /// Lowers `max_records` so that the total size of the next lease is at most `max_bytes`.
    #[must_use]
    pub fn ready_within_bytes(&self, max_records: usize, max_bytes: usize, now_ms: i64) -> usize {
        let ready = self.ready.iter().filter_map(|offset| self.pending.get(offset));
        let mut total_bytes = 0;
        // Expired records are dead-lettered instead of delivered.
        let excess = ready.filter(|entry| entry.expires_ms > now_ms).take(max_records).position(|entry| {
            total_bytes += entry.bytes;
            total_bytes > max_bytes
        });
        excess.unwrap_or(max_records)
    }

    /// If nothing is ready for delivery, returns the record that blocks the most others while it is being retried.
    #[must_use]
    pub fn blocking_record(&self) -> Option<BlockingRecord> {
        if !self.ready.is_empty() {
            return None;
        }
        let is_stuck = |(offset, _): &(u64, usize)| {
            self.pending.get(offset).is_some_and(|entry| match entry.state {
                RecordDeliveryState::Delayed(_) => entry.attempts > 0,
                RecordDeliveryState::Leased { .. } => entry.failures > 0,
                RecordDeliveryState::Ready => self.suspects.waiting.contains(offset),
                _ => false,
            })
        };
        let stuck = self.key_queues.blocking().filter(is_stuck);
        let (offset, blocked) = stuck.max_by_key(|(offset, blocked)| (*blocked, Reverse(*offset)))?;
        Some(BlockingRecord { offset, blocked: blocked as u64 })
    }
}

//! Parks records that cannot be processed until a deleted topic is restored or purged, which may take days.
//! Parked records that never failed take as little memory as delayed records.

use wire::ids::TopicId;

use super::{QueueDispatcher, RecordDeliveryState};

/// Due time of a parked record: so far in the future that it never becomes due on its own.
pub(super) const PARKED_DUE_MS: i64 = i64::MAX / 1_000_000;

impl QueueDispatcher {
    /// Parks a leased record until `topic` is restored or purged. Only for queues that are not keyed.
    pub fn park(&mut self, offset: u64, lease: u64, topic: TopicId) {
        let Some(entry) = self.pending.get_mut(&offset) else { return };
        let RecordDeliveryState::Leased { lease: held, until_ms } = entry.state else { return };
        if held != lease {
            return;
        }
        self.leased.remove(&(until_ms, offset));
        // A failed attempt may still have taken effect, so the entry of a record with failures is kept.
        entry.state = RecordDeliveryState::Delayed(PARKED_DUE_MS);
        if entry.failures == 0 {
            self.remove_pending(offset);
            self.has_delayed_records = true;
        }
        self.delayed.insert((PARKED_DUE_MS, offset));
        self.parked.entry(topic).or_default().insert([offset]);
    }

    /// Makes the records that were parked for `topic` due immediately.
    pub fn unpark(&mut self, topic: TopicId, now_ms: i64) {
        for [offset] in self.parked.remove(&topic).unwrap_or_default().iter() {
            if !self.delayed.remove((PARKED_DUE_MS, offset)) {
                continue;
            }
            self.delayed.insert((now_ms, offset));
            if let Some(entry) = self.pending.get_mut(&offset) {
                entry.state = RecordDeliveryState::Delayed(now_ms);
            }
        }
    }
}

//! Parks records that cannot be processed until a deleted topic is restored or purged, which may take days.
//! Parked records that never failed do not count towards the limit on pending records, so they do not stop
//! the queue from reading.

use wire::ids::TopicId;

use super::{Desk, Place};

/// Due time of a parked record: so far in the future that it never becomes due on its own.
const NEVER_MS: i64 = i64::MAX / 1_000_000;

impl Desk {
    /// Parks a leased record until `topic` is restored or purged. Only for queues that are not keyed.
    pub fn set_aside(&mut self, offset: u64, lease: u64, topic: TopicId) {
        let Some(open) = self.open.get_mut(&offset) else { return };
        let Place::Leased { lease: held, until_ms } = open.place else { return };
        if held != lease {
            return;
        }
        self.leased.remove(&(until_ms, offset));
        // A failed attempt may still have taken effect, so the entry of a record with failures is kept.
        open.place = Place::Later(NEVER_MS);
        if open.failures == 0 {
            self.forget(offset);
        }
        self.later.insert((NEVER_MS, offset));
        self.aside.entry(topic).or_default().push(offset);
    }

    /// Makes the records that were parked for `topic` due immediately.
    pub fn resume(&mut self, topic: TopicId, now_ms: i64) {
        for offset in self.aside.remove(&topic).unwrap_or_default() {
            if !self.later.remove(&(NEVER_MS, offset)) {
                continue;
            }
            self.later.insert((now_ms, offset));
            if let Some(open) = self.open.get_mut(&offset) {
                open.place = Place::Later(now_ms);
            }
        }
    }
}

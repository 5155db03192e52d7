//! Isolates the records that are on their last attempt. Otherwise a record that crashes its worker would exhaust
//! the attempts of every record that the worker holds with it.
//!
//! Each such record is delivered alone. A worker may still prefetch several of them, so those whose lease has expired
//! are also paced: the next one becomes ready when the previous one is settled, or has been leased for a second.

use super::QueueDispatcher;
use super::unacked_record::{AdmittedCrashSuspect, RecordDeliveryState, UnackedRecord};

/// How long the lease on a paced record holds back the next one.
const PACING_INTERVAL_MS: i64 = 1_000;

impl QueueDispatcher {
    /// Lowers `limit` to the number of deliverable records that precede the first ready record on its last attempt.
    #[must_use]
    pub fn ready_before_last_attempt(&self, limit: usize, now_ms: i64) -> usize {
        if self.policy.max_attempts <= 1 {
            return limit;
        }
        let entries = self.ready.iter().filter_map(|offset| self.pending.get(offset));
        let deliverable = entries.filter(|entry| entry.expires_ms > now_ms);
        deliverable.take(limit).position(|entry| self.is_last_attempt(entry)).unwrap_or(limit)
    }

    /// True if the record has failed before, and has only one attempt left.
    pub(super) fn is_last_attempt(&self, entry: &UnackedRecord) -> bool {
        self.policy.max_attempts > 1 && entry.failures >= self.policy.max_attempts - 1
    }

    /// Makes a due record available for delivery.
    pub(super) fn make_ready(&mut self, offset: u64) {
        let entry = self.pending.entry(offset).or_default();
        entry.state = RecordDeliveryState::Ready;
        if entry.is_crash_suspect && self.is_last_attempt(&self.pending[&offset]) {
            self.paced.insert(offset);
        } else {
            self.ready.insert(offset);
        }
    }

    /// Makes the next paced record ready, unless the previous one still holds it back.
    pub(super) fn admit_paced(&mut self, now_ms: i64) {
        let holds_back = self.admitted_suspect.is_some_and(|AdmittedCrashSuspect { offset, next_ms }| {
            let state = self.pending.get(&offset).map(|entry| entry.state);
            // A time that is further away than the interval is from before a clock correction.
            let is_recent =
                next_ms.is_some_and(|next_ms| (1..=PACING_INTERVAL_MS).contains(&(next_ms - now_ms)));
            self.ready.contains(&offset)
                || is_recent && matches!(state, Some(RecordDeliveryState::Leased { .. }))
        });
        if !holds_back {
            let next = self.paced.pop_first();
            self.ready.extend(next);
            self.admitted_suspect = next.map(|offset| AdmittedCrashSuspect { offset, next_ms: None });
        }
    }

    /// Starts the pacing interval if `offset`, which has just been leased, is the admitted record.
    pub(super) fn start_pacing_interval(&mut self, offset: u64, now_ms: i64) {
        if let Some(admitted) = self.admitted_suspect.as_mut().filter(|admitted| admitted.offset == offset) {
            admitted.next_ms = Some(now_ms.saturating_add(PACING_INTERVAL_MS));
        }
    }

    /// When the next paced record becomes ready at the latest.
    pub(super) fn next_paced_ms(&self) -> Option<i64> {
        self.admitted_suspect.filter(|_| !self.paced.is_empty())?.next_ms
    }
}

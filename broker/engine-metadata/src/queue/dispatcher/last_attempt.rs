//! Finds the records that are on their last attempt. A client that cannot isolate a job gets each of them alone.

use wire::lease::LAST_ATTEMPT_FLAG;

use super::QueueDispatcher;
use super::unacked_record::UnackedRecord;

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

    /// Returns the flag for the record's next lease number, or 0.
    pub(super) fn last_attempt_flag(&self, offset: u64) -> u64 {
        if self.pending.get(&offset).is_some_and(|entry| self.is_last_attempt(entry)) {
            LAST_ATTEMPT_FLAG
        } else {
            0
        }
    }

    /// True if the record has failed before, and has only one attempt left.
    fn is_last_attempt(&self, entry: &UnackedRecord) -> bool {
        self.policy.max_attempts > 1 && entry.failures >= self.policy.max_attempts - 1
    }
}

//! Finds the records that are on their last attempt, so that each can be delivered alone. Otherwise a record
//! that crashes its worker would exhaust the attempts of every record in its batch.

use super::QueueDispatcher;

impl QueueDispatcher {
    /// The number of deliverable records, up to `limit`, that precede the first ready record that has failed
    /// before and has only one attempt left.
    #[must_use]
    pub fn ready_before_last_attempt(&self, limit: usize, now_ms: i64) -> usize {
        let max_attempts = self.policy.max_attempts;
        if max_attempts <= 1 {
            return limit;
        }
        let entries = self.ready.iter().filter_map(|offset| self.pending.get(offset));
        let deliverable = entries.filter(|entry| entry.expires_ms > now_ms);
        deliverable.take(limit).take_while(|entry| entry.failures < max_attempts - 1).count()
    }
}

//! Limits how many records the dispatcher leases.

use super::QueueDispatcher;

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
}

//! Slows a partition's writes while its key index falls behind, so that lookups stay within their scan limit.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::key_search::{MAX_SCAN_BYTES, bytes_to_end};
use crate::partition::shared_replica_state::SharedReplicaState;

/// The index lag at which writes are throttled. Its start leaves space for the entries in flight. Beyond its
/// end, the index is being built, which can take long, and throttling would not keep lookups available.
const THROTTLED_LAG_BYTES: Range<u64> = MAX_SCAN_BYTES / 4..MAX_SCAN_BYTES * 2;
/// Allows 250 kB/s. The rate is not zero, so that a stalled indexer cannot stop writes.
const DELAY_PER_BYTE: Duration = Duration::from_micros(4);
/// Keeps the delay after a very large batch below the timeouts of producers.
const MAX_DELAY: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Decides when the proposer may propose its next entry.
#[derive(Default)]
pub(crate) struct KeyIndexWriteThrottle {
    /// The time of the next entry if the index is lagging. `None` if the replica has no index.
    next_entry_at: Option<Instant>,
}

impl KeyIndexWriteThrottle {
    pub(crate) fn record_entry(&mut self, core: &SharedReplicaState, bytes: usize) {
        let delay = DELAY_PER_BYTE.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX)).min(MAX_DELAY);
        self.next_entry_at = core.indexed.borrow().is_some().then(|| Instant::now() + delay);
    }

    /// Returns the time to wait before the next call, or `None` if an entry may be proposed.
    pub(crate) fn delay(&self, core: &SharedReplicaState) -> Option<Duration> {
        let remaining = self.next_entry_at?.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return None;
        }
        let indexed_end = core.indexed.borrow().as_ref()?.end;
        // Records behind an open transaction do not count, because waiting cannot get them indexed.
        let lag_bytes = bytes_to_end(core, indexed_end.max(core.log.log_start()))
            .saturating_sub(bytes_to_end(core, core.log.last_stable_offset.get()));
        THROTTLED_LAG_BYTES.contains(&lag_bytes).then(|| remaining.min(RECHECK_INTERVAL))
    }
}

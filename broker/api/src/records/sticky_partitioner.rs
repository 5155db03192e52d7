//! The sticky partitioner for records without a key. It rotates through the partitions, and records that
//! arrive close together go to the same one.
//!
//! A batch of many records costs little more than a batch of one. Concurrent requests can share a log entry
//! only if they go to the same partition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long the partitioner sticks to one partition under continuous load. This spans several writes, so most
/// records can be batched with others.
const STICKY_WINDOW_MS: u32 = 20;

/// The current window: its number in the upper 32 bits, and its start time in milliseconds in the lower 32
/// bits.
#[derive(Debug, Default)]
pub(crate) struct StickyWindow(AtomicU64);

impl StickyWindow {
    /// Returns the number of the window for a record that arrives at `now`, starting a new window if the
    /// current one has expired. `now` is measured from any fixed point in the past.
    pub(crate) fn window_at(&self, now: Duration) -> u32 {
        let (_, now) = unpack_state(u64::try_from(now.as_millis()).unwrap_or_default());
        let next = |state: u64| {
            let (number, started) = unpack_state(state);
            let is_expired = now.wrapping_sub(started) >= STICKY_WINDOW_MS;
            is_expired.then(|| u64::from(number.wrapping_add(1)) << 32 | u64::from(now))
        };
        match self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next) {
            Ok(before) => unpack_state(before).0.wrapping_add(1),
            Err(current) => unpack_state(current).0,
        }
    }
}

fn unpack_state(state: u64) -> (u32, u32) {
    let half = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).unwrap_or_default();
    (half(state >> 32), half(state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_records_share_a_window_and_sparse_records_rotate() {
        let partitioner = StickyWindow::default();
        let window_at = |ms| partitioner.window_at(Duration::from_millis(ms));
        assert_eq!([100, 101, 119, 120, 139].map(window_at), [1, 1, 1, 2, 2]);
        assert_eq!([1_000, 2_000, 3_000].map(window_at), [3, 4, 5]);
        let wrapped = u64::from(u32::MAX) + 2;
        assert_eq!([wrapped, wrapped + 1].map(window_at), [6, 6]);
    }
}

//! Charges the records that a mirror fetches to the broker's memory budget, which all mirrors share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse};

use crate::fetch_size::MIN_FETCH_BYTES;

/// A mirror can always hold this much, so that one whose appends are stuck does not stop the others.
const MIN_MIRROR_BYTES: usize = 2 << 20;
/// More records than this do not make the appends of one mirror faster.
const MAX_MIRROR_BYTES: usize = 128 << 20;
/// A fetch takes at most this fraction of the free memory.
const FREE_MEMORY_DIVISOR: usize = 4;
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The memory of one mirror on one broker.
pub(crate) struct MirrorMemory {
    budget: MemoryBudget,
    used: Arc<AtomicUsize>,
}

/// Bytes that are charged to a mirror until this is dropped.
#[derive(Debug)]
pub(crate) struct BufferedBytes {
    reservation: MemoryReservation,
    mirror_bytes: Arc<AtomicUsize>,
}

impl MirrorMemory {
    pub(crate) fn new(budget: MemoryBudget) -> Self {
        Self { budget, used: Arc::default() }
    }

    /// Waits until the mirror may fetch again. Returns the size limit of the fetch, and the memory for it.
    pub(crate) async fn reserve_fetch(&self, max_bytes: u32) -> (u32, BufferedBytes) {
        loop {
            let (used, free) = (self.used.load(Ordering::Relaxed), self.budget.available(MemoryUse::Mirrors));
            if used < MIN_MIRROR_BYTES || (free > 0 && used < MAX_MIRROR_BYTES) {
                let share = u32::try_from(free / FREE_MEMORY_DIVISOR).unwrap_or(u32::MAX);
                let bytes = max_bytes.min(share.max(MIN_FETCH_BYTES));
                return (bytes, self.charge(bytes as usize));
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Charges records that have arrived.
    pub(crate) fn charge(&self, bytes: usize) -> BufferedBytes {
        let mut reservation = self.budget.reservation(MemoryUse::Mirrors);
        reservation.resize(bytes);
        self.used.fetch_add(bytes, Ordering::Relaxed);
        BufferedBytes { reservation, mirror_bytes: self.used.clone() }
    }
}

impl Drop for BufferedBytes {
    fn drop(&mut self) {
        self.mirror_bytes.fetch_sub(self.reservation.bytes(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn mirrors_whose_appends_are_stuck_share_one_limit_and_leave_the_others_a_minimum() {
        let budget = MemoryBudget::new(512 << 20, 0);
        let mirrors = [(); 3].map(|()| MirrorMemory::new(budget.clone()));
        let fill = |mirror: &MirrorMemory| {
            Vec::from_iter(std::iter::from_fn(|| mirror.reserve_fetch(8 << 20).now_or_never()))
        };
        let fetches = mirrors.each_ref().map(fill);
        assert_eq!([&fetches[0], &fetches[2]].map(|fetches| fetches[0].0), [8 << 20, MIN_FETCH_BYTES]);
        assert!((64 << 20..69 << 20).contains(&budget.used(MemoryUse::Mirrors)));
        drop(fetches);
        assert_eq!(mirrors[2].reserve_fetch(8 << 20).await.0, 8 << 20);
    }
}

//! Limits the bytes that this broker forwards to partition leaders on behalf of its clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use wire::ids::BrokerId;

/// The limit for one leader, equal to the default in-flight limit of one client connection.
const MAX_KIB_PER_LEADER: usize = 64 << 10;
/// The limit for all leaders. Two that do not respond leave capacity for the others (I18).
const MAX_KIB: usize = 160 << 10;

/// One permit for each KiB that may be in flight.
pub(crate) struct ForwardingBudget {
    total: Semaphore,
    by_leader: Mutex<BTreeMap<BrokerId, Arc<Semaphore>>>,
}

impl ForwardingBudget {
    pub(crate) fn new() -> Self {
        Self { total: Semaphore::new(MAX_KIB), by_leader: Mutex::default() }
    }

    /// Waits until `bytes` may be sent to `leader`. They count until the result is dropped.
    pub(crate) async fn acquire(
        &self,
        leader: BrokerId,
        bytes: usize,
    ) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'_>)> {
        let kib = u32::try_from(bytes.div_ceil(1 << 10).clamp(1, MAX_KIB_PER_LEADER)).ok()?;
        let own = locked(&self.by_leader)
            .entry(leader)
            .or_insert_with(|| Arc::new(Semaphore::new(MAX_KIB_PER_LEADER)))
            .clone();
        Some((own.acquire_many_owned(kib).await.ok()?, self.total.acquire_many(kib).await.ok()?))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn two_stalled_leaders_leave_capacity_for_a_third() {
        let budget = ForwardingBudget::new();
        let fill = |leader| {
            Vec::from_iter(std::iter::from_fn(|| budget.acquire(BrokerId(leader), 1 << 20).now_or_never()))
        };
        assert_eq!([1, 2, 3].map(fill).map(|permits| permits.len()), [64, 64, 32]);
    }
}

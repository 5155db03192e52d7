//! Limits outstanding WAL bytes: those that are written but not yet released, and those that are about to be
//! written.
//!
//! Produce requests and peer links acquire a permit before they submit partition data, and hold it at least
//! until the data is in the WAL's queue. Once the data is written, the WAL accounts for the bytes itself,
//! until the file that contains them is released. Votes, openraft's internal entries and metadata entries
//! need no permit and use the reserve instead, because a group would be stuck if it had to wait for space in
//! order to vote.

use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::{Semaphore, watch};

use super::fair_queue::LIGHT_WRITER_BYTES;

/// A limit on outstanding WAL bytes that applies backpressure to writers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WalSpaceBudget {
    inner: Arc<BudgetState>,
    /// The configured limit, which applies while the disk has enough space.
    configured_limit: usize,
    queue_fill_level: watch::Receiver<QueueFillLevel>,
    is_for_producers: bool,
}

/// Who may add to the queue of the WAL writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum QueueFillLevel {
    #[default]
    Open,
    /// Also open for light writers. The large entries of producers wait later, for the proposal window.
    OpenForProducers,
    OpenForLightWriters,
    Full,
}

impl QueueFillLevel {
    fn accepts(self, bytes: u64, is_producer: bool) -> bool {
        match self {
            Self::Open => true,
            Self::OpenForProducers if is_producer => true,
            Self::OpenForProducers | Self::OpenForLightWriters => bytes <= LIGHT_WRITER_BYTES,
            Self::Full => false,
        }
    }
}

#[derive(Debug)]
struct BudgetState {
    /// One permit per available byte. The semaphore is fair, so waiters are served in FIFO order.
    free: Semaphore,
    usage: Mutex<BudgetUsage>,
}

#[derive(Debug)]
struct BudgetUsage {
    /// Maximum number of bytes that permits and the WAL may hold in total.
    limit: usize,
    /// Total bytes in WAL files that have not been released yet.
    used: u64,
    /// Bytes that were charged beyond the available budget. Freed bytes reduce this deficit before they
    /// become available again.
    deficit: usize,
}

/// Bytes reserved from a [`WalSpaceBudget`]. Dropping the permit returns them to the budget.
#[derive(Debug)]
pub struct WalSpacePermit {
    bytes: usize,
    inner: Arc<BudgetState>,
}

impl WalSpaceBudget {
    pub(crate) fn new(limit: u64) -> Self {
        let limit = clamp_bytes(limit);
        let usage = BudgetUsage { limit, used: 0, deficit: 0 };
        let inner = Arc::new(BudgetState { free: Semaphore::new(limit), usage: Mutex::new(usage) });
        let queue_fill_level = watch::channel(QueueFillLevel::Open).1;
        Self { inner, configured_limit: limit, queue_fill_level, is_for_producers: false }
    }

    /// Returns the same budget for writers that also call [`Wal::reserve_proposal`](super::Wal::reserve_proposal).
    #[must_use]
    pub fn for_producers(&self) -> Self {
        Self { is_for_producers: true, ..self.clone() }
    }

    /// Makes [`WalSpaceBudget::acquire`] also wait while the queue of the WAL writer is full.
    pub(crate) fn with_queue_limit(self, queue_fill_level: watch::Receiver<QueueFillLevel>) -> Self {
        Self { queue_fill_level, ..self }
    }

    /// Waits until `bytes` are available and reserves them. A request larger than the entire budget is capped
    /// at the limit, because it would otherwise wait forever.
    ///
    /// # Cancel safety
    /// Dropping the future reserves nothing.
    pub async fn acquire(&self, bytes: u64) -> WalSpacePermit {
        let accepts = |level: &QueueFillLevel| level.accepts(bytes, self.is_for_producers);
        if !accepts(&self.queue_fill_level.borrow()) {
            // This fails only if the WAL is gone, which the caller's write then reports.
            drop(self.queue_fill_level.clone().wait_for(accepts).await);
        }
        let bytes = self.cap_to_limit(bytes);
        // The semaphore is never closed, so this cannot fail. If it did, an empty permit would be the correct
        // result.
        match self.inner.free.acquire_many(permit_count(bytes)).await {
            Ok(permit) => permit.forget(),
            Err(_) => return WalSpacePermit { bytes: 0, inner: Arc::clone(&self.inner) },
        }
        WalSpacePermit { bytes, inner: Arc::clone(&self.inner) }
    }

    /// Reserves `bytes` if they are available immediately.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64) -> Option<WalSpacePermit> {
        let bytes = self.cap_to_limit(bytes);
        self.inner.free.try_acquire_many(permit_count(bytes)).ok()?.forget();
        Some(WalSpacePermit { bytes, inner: Arc::clone(&self.inner) })
    }

    /// Returns true if [`WalSpaceBudget::acquire`] would wait.
    #[must_use]
    pub fn lacks_room_for(&self, bytes: u64) -> bool {
        !self.queue_fill_level.borrow().accepts(bytes, self.is_for_producers)
            || self.available() < self.cap_to_limit(bytes) as u64
    }

    /// Returns the number of bytes that can be reserved immediately.
    #[must_use]
    pub fn available(&self) -> u64 {
        self.inner.free.available_permits() as u64
    }

    /// Returns the total bytes in WAL files that have not been released yet.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.inner.lock().used
    }

    /// Returns `true` while the limit is lower than configured because the WAL cannot create more files.
    #[must_use]
    pub fn is_reduced(&self) -> bool {
        self.inner.lock().limit < self.configured_limit
    }

    /// Charges `bytes` that the WAL has written, even if they exceed the budget.
    pub(crate) fn record_written(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        usage.used += bytes;
        self.inner.charge(&mut usage, clamp_bytes(bytes));
    }

    /// Returns `bytes` to the budget after the WAL has released the files that contained them.
    pub(crate) fn record_released(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        assert!(bytes <= usage.used, "cannot release more bytes than were written");
        usage.used -= bytes;
        self.inner.refund(&mut usage, clamp_bytes(bytes));
    }

    /// Changes the limit. It is lowered when the disk has no space for more files.
    pub(crate) fn set_limit(&self, limit: u64) {
        let limit = clamp_bytes(limit);
        assert!(limit <= self.configured_limit, "the limit must not exceed the configured limit");
        let mut usage = self.inner.lock();
        let old = std::mem::replace(&mut usage.limit, limit);
        if limit >= old {
            self.inner.refund(&mut usage, limit - old);
        } else {
            self.inner.charge(&mut usage, old - limit);
        }
    }

    fn cap_to_limit(&self, bytes: u64) -> usize {
        // Cap at no less than 1. A limit of 0 would otherwise reduce every request to zero bytes, which
        // always succeeds.
        clamp_bytes(bytes).min(self.inner.lock().limit.max(1))
    }
}

impl BudgetState {
    fn lock(&self) -> std::sync::MutexGuard<'_, BudgetUsage> {
        locked(&self.usage)
    }

    fn charge(&self, usage: &mut BudgetUsage, bytes: usize) {
        usage.deficit += bytes - self.free.forget_permits(bytes);
    }

    fn refund(&self, usage: &mut BudgetUsage, bytes: usize) {
        let repaid = bytes.min(usage.deficit);
        usage.deficit -= repaid;
        self.free.add_permits(bytes - repaid);
    }
}

impl WalSpacePermit {
    /// Returns the number of bytes that this permit holds.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }
}

impl Drop for WalSpacePermit {
    fn drop(&mut self) {
        let mut usage = self.inner.lock();
        self.inner.refund(&mut usage, self.bytes);
    }
}

/// Clamps a byte count to a value that a semaphore can hold. The cap of 1 TiB is larger than any WAL.
fn clamp_bytes(bytes: u64) -> usize {
    usize::try_from(bytes.min(1 << 40)).unwrap_or(usize::MAX >> 4)
}

fn permit_count(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn dropped_permit_returns_its_bytes() {
        let budget = WalSpaceBudget::new(100);
        let permit = budget.try_acquire(60).unwrap();
        assert!(budget.try_acquire(60).is_none());
        drop(permit);
        assert!(budget.try_acquire(60).is_some());
    }

    #[test]
    fn written_bytes_count_until_they_are_released() {
        let budget = WalSpaceBudget::new(100);
        budget.record_written(70);
        assert_eq!((budget.available(), budget.outstanding()), (30, 70));
        budget.record_written(70);
        assert!(budget.try_acquire(1).is_none());
        budget.record_released(70);
        assert_eq!((budget.available(), budget.outstanding()), (30, 70));
    }

    #[test]
    fn waiter_acquires_permit_when_file_is_released() {
        let budget = WalSpaceBudget::new(100);
        budget.record_written(100);
        let mut waiting = Box::pin(budget.acquire(10));
        assert!((&mut waiting).now_or_never().is_none());
        budget.record_released(100);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn lowered_limit_rejects_permits_until_it_is_raised() {
        let budget = WalSpaceBudget::new(100);
        budget.record_written(40);
        budget.set_limit(40);
        assert!(budget.is_reduced() && budget.try_acquire(1).is_none());
        budget.set_limit(0);
        assert!(budget.try_acquire(1).is_none());
        budget.set_limit(100);
        assert!(!budget.is_reduced());
        assert_eq!(budget.available(), 60);
    }

    #[test]
    fn oversized_request_is_capped_at_the_limit() {
        let budget = WalSpaceBudget::new(100);
        assert_eq!(budget.try_acquire(1000).map(|permit| permit.bytes()), Some(100));
    }
}

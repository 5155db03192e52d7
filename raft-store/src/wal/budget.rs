//! Limits outstanding WAL bytes: those that are written but not yet released, and those that are about to be
//! written.
//!
//! Proposers and peer links acquire a permit before they submit new data, and hold it until the data is in
//! the WAL's queue. From then on the WAL accounts for the bytes itself, until the file that contains them is
//! released. openraft's internal votes and entries need no permit and use the reserve instead, because a
//! group would be stuck if it had to wait for space in order to vote.

use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::Semaphore;

/// A limit on outstanding WAL bytes that applies backpressure to writers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ByteBudget {
    inner: Arc<Inner>,
    /// The configured limit, which applies while the disk has enough space.
    whole: usize,
}

#[derive(Debug)]
struct Inner {
    /// One permit per available byte. The semaphore is fair, so waiters are served in FIFO order.
    free: Semaphore,
    usage: Mutex<Usage>,
}

#[derive(Debug)]
struct Usage {
    /// Maximum number of bytes that permits and the WAL may hold in total.
    limit: usize,
    /// Total bytes in WAL files that have not been released yet.
    used: u64,
    /// Bytes that were charged beyond the available budget. Freed bytes reduce this deficit before they
    /// become available again.
    debt: usize,
}

/// Bytes reserved from a [`ByteBudget`]. Dropping the permit returns them to the budget.
#[derive(Debug)]
pub struct BudgetPermit {
    bytes: usize,
    inner: Arc<Inner>,
}

impl ByteBudget {
    pub(crate) fn new(limit: u64) -> Self {
        let limit = clamp(limit);
        let usage = Usage { limit, used: 0, debt: 0 };
        let inner = Arc::new(Inner { free: Semaphore::new(limit), usage: Mutex::new(usage) });
        Self { inner, whole: limit }
    }

    /// Waits until `bytes` are available and reserves them. A request larger than the entire budget is capped
    /// at the limit, because it would otherwise wait forever.
    ///
    /// # Cancel safety
    /// Dropping the future reserves nothing.
    pub async fn acquire(&self, bytes: u64) -> BudgetPermit {
        let bytes = self.cut(bytes);
        // The semaphore is never closed, so this cannot fail. If it did, an empty permit would be the correct
        // result.
        match self.inner.free.acquire_many(count(bytes)).await {
            Ok(permit) => permit.forget(),
            Err(_) => return BudgetPermit { bytes: 0, inner: Arc::clone(&self.inner) },
        }
        BudgetPermit { bytes, inner: Arc::clone(&self.inner) }
    }

    /// Reserves `bytes` if they are available immediately.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64) -> Option<BudgetPermit> {
        let bytes = self.cut(bytes);
        self.inner.free.try_acquire_many(count(bytes)).ok()?.forget();
        Some(BudgetPermit { bytes, inner: Arc::clone(&self.inner) })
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
    pub fn is_cut(&self) -> bool {
        self.inner.lock().limit < self.whole
    }

    /// Charges `bytes` that the WAL has written, even if they exceed the budget.
    pub(crate) fn wrote(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        usage.used += bytes;
        self.inner.take(&mut usage, clamp(bytes));
    }

    /// Returns `bytes` to the budget after the WAL has released the files that contained them.
    pub(crate) fn released(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        assert!(bytes <= usage.used, "cannot release more bytes than were written");
        usage.used -= bytes;
        self.inner.give(&mut usage, clamp(bytes));
    }

    /// Changes the limit. It is lowered when the disk has no space for more files.
    pub(crate) fn set_limit(&self, limit: u64) {
        let limit = clamp(limit);
        assert!(limit <= self.whole, "the limit must not exceed the configured limit");
        let mut usage = self.inner.lock();
        let old = std::mem::replace(&mut usage.limit, limit);
        if limit >= old {
            self.inner.give(&mut usage, limit - old);
        } else {
            self.inner.take(&mut usage, old - limit);
        }
    }

    fn cut(&self, bytes: u64) -> usize {
        // Cap at no less than 1. A limit of 0 would otherwise reduce every request to zero bytes, which
        // always succeeds.
        clamp(bytes).min(self.inner.lock().limit.max(1))
    }
}

impl Inner {
    fn lock(&self) -> std::sync::MutexGuard<'_, Usage> {
        locked(&self.usage)
    }

    fn take(&self, usage: &mut Usage, bytes: usize) {
        usage.debt += bytes - self.free.forget_permits(bytes);
    }

    fn give(&self, usage: &mut Usage, bytes: usize) {
        let paid = bytes.min(usage.debt);
        usage.debt -= paid;
        self.free.add_permits(bytes - paid);
    }
}

impl BudgetPermit {
    /// Returns the number of bytes that this permit holds.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        let mut usage = self.inner.lock();
        self.inner.give(&mut usage, self.bytes);
    }
}

/// Clamps a byte count to a value that a semaphore can hold. The cap of 1 TiB is larger than any WAL.
fn clamp(bytes: u64) -> usize {
    usize::try_from(bytes.min(1 << 40)).unwrap_or(usize::MAX >> 4)
}

fn count(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_dropped_permit_gives_its_bytes_back() {
        let budget = ByteBudget::new(100);
        let permit = budget.try_acquire(60).unwrap();
        assert!(budget.try_acquire(60).is_none());
        drop(permit);
        assert!(budget.try_acquire(60).is_some());
    }

    #[test]
    fn written_bytes_count_until_they_are_released() {
        let budget = ByteBudget::new(100);
        budget.wrote(70);
        assert_eq!((budget.available(), budget.outstanding()), (30, 70));
        budget.wrote(70);
        assert!(budget.try_acquire(1).is_none());
        budget.released(70);
        assert_eq!((budget.available(), budget.outstanding()), (30, 70));
    }

    #[test]
    fn a_waiter_gets_its_bytes_when_a_file_is_released() {
        let budget = ByteBudget::new(100);
        budget.wrote(100);
        let mut waiting = Box::pin(budget.acquire(10));
        assert!((&mut waiting).now_or_never().is_none());
        budget.released(100);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_smaller_limit_refuses_and_a_larger_one_allows_again() {
        let budget = ByteBudget::new(100);
        budget.wrote(40);
        budget.set_limit(40);
        assert!(budget.is_cut() && budget.try_acquire(1).is_none());
        budget.set_limit(0);
        assert!(budget.try_acquire(1).is_none());
        budget.set_limit(100);
        assert!(!budget.is_cut());
        assert_eq!(budget.available(), 60);
    }

    #[test]
    fn more_than_the_whole_budget_waits_for_all_of_it() {
        let budget = ByteBudget::new(100);
        assert_eq!(budget.try_acquire(1000).map(|permit| permit.bytes()), Some(100));
    }
}

//! Bound on outstanding WAL bytes: written and not yet released, or about to be written.
//!
//! Proposers and peer links take a permit before they bring new bytes in, and hold it until the bytes are in
//! the WAL's queue; from then on the WAL counts them itself, until the file that holds them is released.
//! openraft's own votes and entries take no permit and use the reserve: a group that had to wait for space to
//! vote would be stuck.

use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::Semaphore;

/// Bound on outstanding WAL bytes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ByteBudget {
    inner: Arc<Inner>,
    /// The bound on a disk with enough space.
    whole: usize,
}

#[derive(Debug)]
struct Inner {
    /// Free bytes. Fair: waiters are served in order.
    free: Semaphore,
    usage: Mutex<Usage>,
}

#[derive(Debug)]
struct Usage {
    /// Bytes that permits and the WAL may hold together.
    limit: usize,
    /// Bytes of WAL files that are not released.
    used: u64,
    /// Bytes taken that were not free; they are paid back before anyone gets more.
    debt: usize,
}

/// Bytes taken from a [`ByteBudget`]; dropping it gives them back.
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

    /// Waits until `bytes` may be brought in. A request larger than the whole budget is reduced to it, or it
    /// would wait for ever.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing.
    pub async fn acquire(&self, bytes: u64) -> BudgetPermit {
        let bytes = self.cut(bytes);
        // The semaphore is never closed, so an error cannot occur; an empty permit would be the right answer
        // to one.
        match self.inner.free.acquire_many(count(bytes)).await {
            Ok(permit) => permit.forget(),
            Err(_) => return BudgetPermit { bytes: 0, inner: Arc::clone(&self.inner) },
        }
        BudgetPermit { bytes, inner: Arc::clone(&self.inner) }
    }

    /// Takes `bytes` if they are free now.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64) -> Option<BudgetPermit> {
        let bytes = self.cut(bytes);
        self.inner.free.try_acquire_many(count(bytes)).ok()?.forget();
        Some(BudgetPermit { bytes, inner: Arc::clone(&self.inner) })
    }

    /// Bytes that can be taken now.
    #[must_use]
    pub fn available(&self) -> u64 {
        self.inner.free.available_permits() as u64
    }

    /// Bytes of WAL files that are not released.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.inner.lock().used
    }

    /// True while the bound is lower than configured because the WAL cannot get more files.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.inner.lock().limit < self.whole
    }

    /// Counts `bytes` that the WAL wrote, whether the budget allowed them or not.
    pub(crate) fn wrote(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        usage.used += bytes;
        self.inner.take(&mut usage, clamp(bytes));
    }

    /// Counts `bytes` that the WAL released.
    pub(crate) fn released(&self, bytes: u64) {
        let mut usage = self.inner.lock();
        assert!(bytes <= usage.used, "cannot release more bytes than were written");
        usage.used -= bytes;
        self.inner.give(&mut usage, clamp(bytes));
    }

    /// Changes the bound: lower when the disk has no space for more files.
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
        // At least 1: a bound of 0 would reduce every request to nothing and so let it through.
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
    /// Bytes of this permit.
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

/// Bytes as a number that a semaphore can hold: 1 TiB is more than any WAL.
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

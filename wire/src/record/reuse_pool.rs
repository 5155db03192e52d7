//! A pool that keeps buffers or codec contexts between uses, within a memory budget.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The memory of the unused items in one pool. The pool only grows with the number of concurrent users.
const BUDGET_BYTES: usize = 16 << 20;
/// A larger item would displace too many others, and creating it costs little compared with using it.
pub(super) const MAX_ITEM_BYTES: usize = BUDGET_BYTES / 4;

/// Unused items with their sizes. The newest is last, and is the most likely to be in the CPU cache.
pub(super) struct ReusePool<T>(Mutex<VecDeque<(T, usize)>>);

impl<T> ReusePool<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(VecDeque::new()))
    }

    /// Removes the newest item that `is_suitable` accepts.
    pub(super) fn take(&self, is_suitable: impl Fn(&T) -> bool) -> Option<T> {
        let mut items = self.lock();
        let index = items.iter().rposition(|(item, _)| is_suitable(item))?;
        items.remove(index).map(|(item, _)| item)
    }

    /// Adds an item that uses `bytes` of memory, and drops the oldest items beyond the budget.
    pub(super) fn put(&self, item: T, bytes: usize) {
        if !(1..=MAX_ITEM_BYTES).contains(&bytes) {
            return;
        }
        let mut items = self.lock();
        items.push_back((item, bytes));
        while total_bytes(&items) > BUDGET_BYTES {
            items.pop_front();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        total_bytes(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(T, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn total_bytes<T>(items: &VecDeque<(T, usize)>) -> usize {
    items.iter().map(|(_, bytes)| bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_keeps_the_newest_items_within_its_budget() {
        let pool = ReusePool::new();
        (0..10).for_each(|item| pool.put(item, MAX_ITEM_BYTES));
        pool.put(10, MAX_ITEM_BYTES + 1);
        assert_eq!(pool.bytes(), BUDGET_BYTES);
        assert_eq!(pool.take(|item| item % 2 == 0), Some(8));
        assert_eq!(std::iter::from_fn(|| pool.take(|_| true)).collect::<Vec<_>>(), [9, 7, 6]);
    }
}

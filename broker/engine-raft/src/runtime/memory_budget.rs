//! The broker's one budget for memory that grows with its clients and their work.
//!
//! Each [`MemoryUse`] has a share that the others cannot take, so slow readers or failing jobs never stop producers.
//! Beyond its share, a use draws on a common pool. Caches have fixed sizes, and are not part of the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Requests and responses wait for a disk or a network, so more memory than this would only lengthen their queues.
const MAX_TRANSIT_BYTES: usize = 512 << 20;

/// A purpose for which memory is charged to the [`MemoryBudget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryUse {
    /// Requests of clients, from their first byte until their response is written.
    Requests,
    /// Records that are being read for a client, or that wait for its connection.
    Responses,
    /// Records that queues are about to deliver.
    QueueReadAhead,
    /// The state of jobs that are leased, blocked, delayed or in backoff.
    QueueState,
    /// Records in flight to webhook endpoints.
    Webhooks,
    /// Records that mirrors are fetching, or have not yet appended.
    Mirrors,
}

impl MemoryUse {
    /// Every use, in the order of its declaration.
    pub const ALL: [Self; 6] = [
        Self::Requests,
        Self::Responses,
        Self::QueueReadAhead,
        Self::QueueState,
        Self::Webhooks,
        Self::Mirrors,
    ];
}

/// Counts the bytes of each [`MemoryUse`] against its limit. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudget(Arc<BudgetAccounts>);

#[derive(Debug)]
struct BudgetAccounts {
    /// Indexed by [`MemoryUse`].
    accounts: [UseAccount; MemoryUse::ALL.len()],
    pool_bytes: usize,
}

#[derive(Debug)]
struct UseAccount {
    used: AtomicUsize,
    /// Bytes that are always available to this use.
    share: usize,
    /// The most that it gets with the pool.
    max: usize,
}

impl Default for MemoryBudget {
    /// The budget for the memory limit of this process.
    fn default() -> Self {
        Self::new(super::memory_limit().bytes, 0)
    }
}

impl MemoryBudget {
    /// Creates the budget of a broker with `memory_bytes` of memory. Requests get at least `min_request_bytes`.
    #[must_use]
    pub fn new(memory_bytes: u64, min_request_bytes: u64) -> Self {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let part = |divisor: usize| size(memory_bytes) / divisor;
        let accounts = MemoryUse::ALL.map(|memory_use| {
            let (share, max) = match memory_use {
                MemoryUse::Requests => {
                    let share = part(8).min(MAX_TRANSIT_BYTES).max(size(min_request_bytes));
                    (share, share)
                }
                MemoryUse::Responses | MemoryUse::Mirrors => (part(32), part(8).min(MAX_TRANSIT_BYTES)),
                MemoryUse::QueueReadAhead | MemoryUse::Webhooks => {
                    (part(32), part(16).min(MAX_TRANSIT_BYTES / 2))
                }
                MemoryUse::QueueState => (part(32), usize::MAX),
            };
            UseAccount { used: AtomicUsize::new(0), share: share.min(max), max }
        });
        Self(Arc::new(BudgetAccounts { accounts, pool_bytes: part(8) }))
    }

    /// The bytes that are charged to `memory_use`.
    #[must_use]
    pub fn used(&self, memory_use: MemoryUse) -> usize {
        self.account(memory_use).used.load(Ordering::Relaxed)
    }

    /// The most that `memory_use` can have while the others keep what they have.
    #[must_use]
    pub fn limit(&self, memory_use: MemoryUse) -> usize {
        let others = MemoryUse::ALL.into_iter().filter(|other| *other != memory_use);
        let drawn: usize =
            others.map(|other| self.used(other).saturating_sub(self.account(other).share)).sum();
        let account = self.account(memory_use);
        account.share.saturating_add(self.0.pool_bytes.saturating_sub(drawn)).min(account.max)
    }

    /// The bytes that `memory_use` can still reserve.
    #[must_use]
    pub fn available(&self, memory_use: MemoryUse) -> usize {
        self.limit(memory_use).saturating_sub(self.used(memory_use))
    }

    /// Returns a reservation of zero bytes.
    #[must_use]
    pub fn reservation(&self, memory_use: MemoryUse) -> MemoryReservation {
        MemoryReservation { budget: self.clone(), memory_use, bytes: 0 }
    }

    fn account(&self, memory_use: MemoryUse) -> &UseAccount {
        &self.0.accounts[memory_use as usize]
    }
}

/// Bytes that are charged to a [`MemoryBudget`] until this is dropped.
#[derive(Debug)]
pub struct MemoryReservation {
    budget: MemoryBudget,
    memory_use: MemoryUse,
    bytes: usize,
}

impl MemoryReservation {
    /// The reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The budget that the bytes are charged to.
    #[must_use]
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Reserves `bytes` more. Returns false and reserves nothing if they are not available.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let limit = self.budget.limit(self.memory_use);
        let sum = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= limit);
        let used = &self.budget.account(self.memory_use).used;
        let is_reserved = used.try_update(Ordering::Relaxed, Ordering::Relaxed, sum).is_ok();
        if is_reserved {
            self.bytes += bytes;
        }
        is_reserved
    }

    /// Sets the reservation to `bytes`, even above the limit. For memory that is already allocated.
    pub fn resize(&mut self, bytes: usize) {
        let used = &self.budget.account(self.memory_use).used;
        if bytes > self.bytes {
            used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn exhaust(budget: &MemoryBudget, memory_use: MemoryUse) -> MemoryReservation {
        let mut reservation = budget.reservation(memory_use);
        while reservation.try_grow(MIB) {}
        reservation
    }

    #[test]
    fn every_use_keeps_its_share_and_together_they_take_two_fifths() {
        for first in 0..MemoryUse::ALL.len() {
            let budget = MemoryBudget::new(512 << 20, 0);
            let uses = MemoryUse::ALL.into_iter().cycle().skip(first).take(MemoryUse::ALL.len());
            let reservations: Vec<_> = uses.map(|memory_use| exhaust(&budget, memory_use)).collect();
            assert!(reservations.iter().all(|reservation| reservation.bytes() >= 16 * MIB));
            assert_eq!(reservations.iter().map(MemoryReservation::bytes).sum::<usize>(), 208 * MIB);
        }
    }

    #[test]
    fn a_use_above_its_limit_leaves_the_others_their_shares_and_returns_the_pool() {
        let budget = MemoryBudget::new(512 << 20, 0);
        let mut jobs = budget.reservation(MemoryUse::QueueState);
        jobs.resize(400 * MIB);
        assert_eq!(budget.available(MemoryUse::QueueState), 0);
        assert_eq!(budget.available(MemoryUse::Responses), 16 * MIB);
        drop(jobs);
        assert_eq!(budget.available(MemoryUse::Responses), 64 * MIB);
    }
}

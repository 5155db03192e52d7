//! Charges the dispatchers and their reads to the broker's memory budget.

use std::sync::Arc;

use engine::queue::{MemoryAllowance, QueueDispatcher};
use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::log_reads::MAX_READ_BYTES;

/// The guaranteed bytes of all partitions add up to this fraction (1/8) of the limit, unless each is at its minimum.
const GUARANTEES_DIVISOR: usize = 8;
const MIN_GUARANTEED_BYTES: usize = 8 << 10;
const MAX_GUARANTEED_BYTES: usize = 4 << 20;
const MIN_READ_BYTES: usize = 16 << 10;
/// This many reads may be in flight beyond the budget, so that no queue waits for another one's workers.
const MAX_OVERDRAFT_READS: usize = 4;
/// Charges are rounded up to this, so that most requests leave the shared counters alone.
const CHARGE_STEP_BYTES: usize = 512;

/// The memory of all queue partitions that a broker leads. Each of them holds one reference.
#[derive(Debug)]
pub(crate) struct QueueMemory {
    pub(crate) budget: MemoryBudget,
    overdraft_reads: Arc<Semaphore>,
}

impl QueueMemory {
    pub(crate) fn new(budget: MemoryBudget) -> Arc<Self> {
        Arc::new(Self { budget, overdraft_reads: Arc::new(Semaphore::new(MAX_OVERDRAFT_READS)) })
    }
}

/// The memory of one queue in one partition. It is released when this is dropped.
#[derive(Debug)]
pub(crate) struct PartitionMemory {
    shared: Arc<QueueMemory>,
    state: MemoryReservation,
    read_ahead: MemoryReservation,
    /// The size of the next read.
    pub(crate) read_bytes: usize,
}

impl PartitionMemory {
    pub(crate) fn new(shared: Arc<QueueMemory>) -> Self {
        let state = shared.budget.reservation(MemoryUse::QueueState);
        let read_ahead = shared.budget.reservation(MemoryUse::QueueReadAhead);
        Self { shared, state, read_ahead, read_bytes: MAX_READ_BYTES }
    }

    /// Charges the current size of the dispatcher, and gives it its new allowance.
    pub(crate) fn update(&mut self, dispatcher: Option<&mut QueueDispatcher>) {
        let Some(dispatcher) = dispatcher else {
            self.state.resize(0);
            return self.read_ahead.resize(0);
        };
        self.state.resize(dispatcher.state_bytes().next_multiple_of(CHARGE_STEP_BYTES));
        self.read_ahead.resize(dispatcher.read_ahead_bytes().next_multiple_of(CHARGE_STEP_BYTES));
        let budget = &self.shared.budget;
        let left_by_others = |memory_use, own: &MemoryReservation| {
            budget.limit(memory_use).saturating_sub(budget.used(memory_use).saturating_sub(own.bytes()))
        };
        let guaranteed_bytes =
            budget.limit(MemoryUse::QueueState) / GUARANTEES_DIVISOR / Arc::strong_count(&self.shared);
        dispatcher.set_allowance(MemoryAllowance {
            state_bytes: left_by_others(MemoryUse::QueueState, &self.state),
            read_ahead_bytes: left_by_others(MemoryUse::QueueReadAhead, &self.read_ahead),
            guaranteed_bytes: guaranteed_bytes.clamp(MIN_GUARANTEED_BYTES, MAX_GUARANTEED_BYTES),
        });
    }

    /// Adapts the size of the next read to whether the dispatcher had memory for all records of the last one.
    pub(crate) fn record_read(&mut self, was_accepted: bool) {
        let bytes = if was_accepted { self.read_bytes + self.read_bytes / 2 } else { self.read_bytes / 2 };
        self.read_bytes = bytes.clamp(MIN_READ_BYTES, MAX_READ_BYTES);
    }

    /// Reserves the buffer of the next read. Without free memory, it waits for one of the reads beyond the budget.
    pub(crate) fn reserve_read(
        &self,
    ) -> impl Future<Output = (MemoryReservation, Option<OwnedSemaphorePermit>)> + use<> {
        let mut reservation = self.shared.budget.reservation(MemoryUse::QueueReadAhead);
        let (bytes, overdraft_reads) = (self.read_bytes, self.shared.overdraft_reads.clone());
        async move {
            if reservation.try_grow(bytes) {
                return (reservation, None);
            }
            let permit = overdraft_reads.acquire_owned().await.ok();
            reservation.resize(bytes);
            (reservation, permit)
        }
    }
}

//! Keeps the leases of earlier dispatchers valid, so that a leader change does not start running jobs again.
//!
//! A leader that steps down stores its workers' leases in the ack state. After a failure of the leader, the next
//! dispatcher learns of a lease only when its worker renews it.

use super::QueueDispatcher;
use super::unacked_record::{LeaseHolder, RecordDeliveryState};
use crate::queue::TransferredLease;

impl QueueDispatcher {
    /// The leases that workers hold, each with its offset.
    #[must_use]
    pub fn worker_leases(&self, now_ms: i64) -> Vec<(u64, TransferredLease)> {
        let read = self.leased.iter().filter_map(|&(until_ms, offset)| {
            let entry = self.pending.get(&offset).filter(|entry| entry.last_holder != LeaseHolder::Other)?;
            let RecordDeliveryState::Leased { lease, .. } = entry.state else { return None };
            let remaining_ms = remaining_ms(until_ms, now_ms);
            Some((offset, TransferredLease { lease, remaining_ms, attempts: entry.attempts }))
        });
        read.chain(self.unread_leases.iter().map(|(offset, lease)| (*offset, *lease))).collect()
    }

    /// True if workers hold records that this dispatcher has not read. Until it has, the caller must neither settle
    /// records nor call [`QueueDispatcher::tick`], because those could not revoke the leases of the same key.
    #[must_use]
    pub fn has_unread_leases(&self) -> bool {
        !self.unread_leases.is_empty()
    }

    /// Gives up the leases on records that have not been read. Those records are delivered again.
    pub fn forget_unread_leases(&mut self) {
        self.unread_leases.clear();
    }

    /// Takes over a lease that [`QueueDispatcher::check_lease`] has accepted.
    pub(super) fn adopt_lease(&mut self, offset: u64, lease: u64, until_ms: i64, now_ms: i64) {
        if offset < self.next_offset {
            self.unpack(offset);
            self.remove_from_index(offset);
            self.lease_record(offset, lease, now_ms..until_ms, LeaseHolder::Inherited);
            return;
        }
        // A delivery is stored only when it ends, so the stored count lacks this one.
        let attempts = self.retries.get(offset).map_or(0, |retry| retry.attempts).saturating_add(1);
        let remaining_ms = remaining_ms(until_ms, now_ms);
        self.unread_leases.insert(offset, TransferredLease { lease, remaining_ms, attempts });
    }

    /// Restores the lease on a record that has just been read and appended to the queue of its key. Returns false
    /// if an earlier record with that key is not part of the lease.
    pub(super) fn restore_lease(
        &mut self,
        offset: u64,
        key: Option<u64>,
        held: TransferredLease,
        now_ms: i64,
    ) -> bool {
        let TransferredLease { lease, remaining_ms, attempts } = held;
        if let Some(key) = key
            && let Some(first_blocked) = self.key_queues.first_blocked(key)
        {
            let previous = self.key_queues.active(Some(key)).next_back();
            if first_blocked != offset || !previous.is_some_and(|previous| self.is_leased(previous, lease)) {
                return false;
            }
            self.key_queues.admit_next(key);
        }
        self.lease_record(
            offset,
            lease,
            now_ms..now_ms.saturating_add(i64::from(remaining_ms)),
            LeaseHolder::Inherited,
        );
        self.pending.entry(offset).and_modify(|entry| entry.attempts = attempts);
        true
    }
}

fn remaining_ms(until_ms: i64, now_ms: i64) -> u32 {
    u32::try_from(until_ms.saturating_sub(now_ms).max(0)).unwrap_or(u32::MAX)
}

//! Renews the leases that a worker holds in one queue, until the broker has confirmed their outcomes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::pb::settlement::Outcome as SettleAction;

use super::handler_outcome::Outcome;
use super::lease::Lease;
use super::leased_record::{QueueRecord, settle};
use super::settlement_sender::SettlementSender;
use crate::time::to_ms;

pub(super) struct LeaseRenewer {
    pub(super) settler: Arc<SettlementSender>,
    pub(super) duration: Duration,
    /// May include leases that have ended since they were added.
    leases: Vec<Arc<Lease>>,
    next_renewal: Instant,
}

impl LeaseRenewer {
    pub(super) fn new(settler: Arc<SettlementSender>, duration: Duration) -> Self {
        Self { settler, duration, leases: Vec::new(), next_renewal: Instant::now() + duration / 3 }
    }

    pub(super) fn add(&mut self, records: &[QueueRecord]) {
        self.leases.extend(records.iter().map(|record| Arc::clone(&record.lease)));
    }

    /// Removes the leases that have ended, and renews the others if that is due.
    pub(super) fn tick(&mut self, now: Instant) {
        self.leases.retain(|lease| !lease.is_confirmed() && !lease.is_lost());
        if now < self.next_renewal {
            return;
        }
        for lease in &self.leases {
            // The result can be dropped because the settler records it in the lease.
            drop(self.settler.submit(Arc::clone(lease), SettleAction::ExtendMs(to_ms(self.duration))));
        }
        self.next_renewal = now + self.duration / 3;
    }
}

impl Drop for LeaseRenewer {
    /// Dropping a running worker aborts its handlers, so release their records for immediate redelivery.
    fn drop(&mut self) {
        for lease in self.leases.iter().filter(|lease| !lease.is_lost()) {
            drop(settle(&self.settler, lease, Outcome::Release(Duration::ZERO)));
        }
    }
}

//! Tracks which records may be held under a lease that this leader does not know.
//!
//! A delivery is stored only when it ends, so a lease is forgotten with its dispatcher. Its worker keeps the job by
//! renewing the lease, which it must do within one lease duration.

use std::time::Duration;

use engine::partition::Replica;
use tokio::time::Instant;
use wire::ids::LeaderEpoch;

/// The last moment at which the leases of a partition were forgotten.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnknownLeaseWindow {
    /// `None` if the queue has had no earlier dispatcher in this partition.
    since: Option<Instant>,
    epoch: LeaderEpoch,
    /// An earlier dispatcher in `epoch` has delivered nothing from this offset on.
    end: u64,
}

impl UnknownLeaseWindow {
    pub(crate) fn open(replica: &Replica) -> Self {
        Self {
            since: Some(Instant::now()),
            epoch: replica.leader_epoch(),
            end: replica.last_stable_offset().0,
        }
    }

    pub(crate) fn closed(epoch: LeaderEpoch) -> Self {
        Self { since: None, epoch, end: 0 }
    }

    /// Only records below the returned offset can have an unknown lease. `epoch_start` is the first offset that was
    /// written under this leader.
    pub(crate) fn end_offset(&mut self, replica: &Replica, epoch_start: u64, lease: Duration) -> u64 {
        if self.epoch != replica.leader_epoch() {
            // Another broker may have led the partition in between.
            *self = Self::open(replica);
        }
        if self.since.is_some_and(|since| since.elapsed() < lease) { self.end.max(epoch_start) } else { 0 }
    }
}

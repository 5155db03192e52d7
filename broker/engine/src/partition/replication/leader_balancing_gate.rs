//! Postpones a partition's return to its preferred leader while the transfer would end the leases of queue workers, or
//! while that replica responds slowly.
//!
//! All other transfers, as for a shutdown or a demotion, ignore the gate.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::Instant;
use wire::ids::LeaderEpoch;

/// A busy queue always has leases, so leader balancing ignores them after this time.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(30);
/// The time that the preferred replica first gets to respond. A partition accepts no writes during a transfer, which takes
/// a few such round trips.
const INITIAL_PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The timeout grows by the postponement divided by this number, because a distant replica is never faster.
const PROBE_TIMEOUT_DIVISOR: u32 = 20;

/// Lets queues postpone the leader balancing of one replica. No caller ever waits for another.
#[derive(Debug, Default)]
pub struct LeaderBalancingGate {
    /// Queues hold read guards, and a transfer holds the write guard.
    lock: Arc<RwLock<()>>,
    postponed_since: Mutex<Option<(LeaderEpoch, Instant)>>,
}

impl LeaderBalancingGate {
    /// Postpones leader balancing until the guard is dropped, for a limited time. Returns `None` during a transfer.
    #[must_use]
    pub fn try_postpone(&self) -> Option<OwnedRwLockReadGuard<()>> {
        self.lock.clone().try_read_owned().ok()
    }

    /// True during a transfer that found no leases. A lease that a queue issues now would be lost.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.lock.try_read().is_err()
    }

    /// Runs `transfer` for the leader of `epoch`. Returns `None` at once if the transfer is postponed.
    pub(super) async fn try_run<T>(
        &self,
        epoch: LeaderEpoch,
        transfer: impl Future<Output = T>,
    ) -> Option<T> {
        let guard = self.lock.try_write();
        if guard.is_err() && self.record_postponement(epoch) < MAX_POSTPONEMENT {
            return None;
        }
        Some(transfer.await)
    }

    /// Returns how quickly the preferred replica must respond before a transfer, or `None` if that has waited long enough.
    pub(super) fn probe_timeout(&self, epoch: LeaderEpoch) -> Option<Duration> {
        let postponement = self.record_postponement(epoch);
        (postponement < MAX_POSTPONEMENT)
            .then(|| INITIAL_PROBE_TIMEOUT + postponement / PROBE_TIMEOUT_DIVISOR)
    }

    /// Returns the time since the first postponement in this epoch.
    fn record_postponement(&self, epoch: LeaderEpoch) -> Duration {
        let mut since = locked(&self.postponed_since);
        *since = since.filter(|(recorded, _)| *recorded == epoch);
        since.get_or_insert((epoch, Instant::now())).1.elapsed()
    }

    /// Restarts the time limit, because no transfer is due any more.
    pub(super) fn reset(&self) {
        *locked(&self.postponed_since) = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn transfers(gate: &LeaderBalancingGate, epoch: u32) -> bool {
        gate.try_run(LeaderEpoch(epoch), async {}).await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_replica_gets_more_time_and_finally_needs_no_probe() {
        let gate = LeaderBalancingGate::default();
        for expected_ms in [Some(100), Some(600), Some(1100), None] {
            assert_eq!(gate.probe_timeout(LeaderEpoch(1)), expected_ms.map(Duration::from_millis));
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        assert_eq!(gate.probe_timeout(LeaderEpoch(2)), Some(INITIAL_PROBE_TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn leases_and_transfers_exclude_each_other() {
        let gate = LeaderBalancingGate::default();
        let guard = gate.try_postpone();
        assert!(!transfers(&gate, 1).await);
        drop(guard);
        let transfer = async { gate.is_transferring() && gate.try_postpone().is_none() };
        assert_eq!(gate.try_run(LeaderEpoch(1), transfer).await, Some(true));
        assert!(!gate.is_transferring());
    }

    #[tokio::test(start_paused = true)]
    async fn each_postponement_has_its_own_time_limit() {
        let gate = LeaderBalancingGate::default();
        let _guard = gate.try_postpone();
        for epoch in [1, 2] {
            assert!(!transfers(&gate, epoch).await);
            tokio::time::advance(MAX_POSTPONEMENT).await;
            assert!(transfers(&gate, epoch).await);
        }
        gate.reset();
        assert!(!transfers(&gate, 2).await);
    }
}

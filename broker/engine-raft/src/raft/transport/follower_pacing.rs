//! Slows the heaviest writers down to the pace of a follower whose volume is at its limit.
//!
//! A majority commits without that follower. Of several equal volumes, the busiest would therefore fall behind until it
//! needs a snapshot, which is even more work. Each partition instead runs up a *debt* with such a follower: the bytes
//! that it has proposed, less most of those that the follower has acknowledged. A light partition never owes much.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use disk::locked;
use raft_store::LIGHT_WRITER_BYTES;
use tokio::time::Instant;
use wire::ids::BrokerId;

/// The feature level from which a follower tells its leader that its WAL has a backlog.
pub const FOLLOWER_PACING_LEVEL: u32 = 17;

/// The partitions share this much debt equally. One that owes more than its part proposes no further entry.
const TOTAL_DEBT_BYTES: u64 = 4 << 20;
/// This much of the acknowledged bytes repays the debt. With the rest, a follower that is behind catches up.
const REPAID_PERCENT: u64 = 75;
/// A follower that has been silent for this long holds nobody up (I18).
const MAX_SILENCE: Duration = Duration::from_secs(1);
/// The same for one group, while the follower acknowledges others. The heaviest groups wait longest in its queue.
const MAX_GROUP_SILENCE: Duration = Duration::from_secs(5);

/// The debts of the groups that this broker leads.
#[derive(Debug, Default)]
pub struct FollowerPacing {
    table: Mutex<DebtTable>,
    /// Spares a cluster without saturated volumes the lock.
    has_debts: AtomicBool,
}

#[derive(Debug, Default)]
struct DebtTable {
    debts: BTreeMap<(u64, BrokerId), FollowerDebt>,
    expired_at: Option<Instant>,
}

#[derive(Debug)]
struct FollowerDebt {
    bytes: u64,
    acknowledged_at: Instant,
    proposer: Option<Waker>,
}

impl DebtTable {
    fn max_debt_bytes(&self) -> u64 {
        (TOTAL_DEBT_BYTES / self.debts.len().max(1) as u64).max(LIGHT_WRITER_BYTES)
    }

    fn drop_silent_debts(&mut self, now: Instant) {
        let recent = self.debts.iter().filter(|(_, debt)| now - debt.acknowledged_at < MAX_SILENCE);
        let responsive: BTreeSet<_> = recent.map(|((_, follower), _)| *follower).collect();
        self.debts.retain(|(_, follower), debt| {
            responsive.contains(follower) && now - debt.acknowledged_at < MAX_GROUP_SILENCE
        });
    }

    fn of_group(&mut self, group: u64) -> impl Iterator<Item = &mut FollowerDebt> {
        self.debts.range_mut((group, BrokerId(0))..=(group, BrokerId(u32::MAX))).map(|(_, debt)| debt)
    }
}

impl FollowerPacing {
    /// Records that a saturated follower has acknowledged `bytes` of the group's entries, or with `None`, all of them.
    pub(crate) fn record_acknowledgement(&self, group: u64, follower: BrokerId, bytes: Option<usize>) {
        let (mut table, acknowledged_at) = (locked(&self.table), Instant::now());
        let (max_bytes, new) =
            (table.max_debt_bytes(), FollowerDebt { bytes: 0, acknowledged_at, proposer: None });
        let debt = table.debts.entry((group, follower)).or_insert(new);
        debt.bytes = bytes.map_or(0, |bytes| debt.bytes.saturating_sub(bytes as u64 * REPAID_PERCENT / 100));
        debt.acknowledged_at = acknowledged_at;
        if let Some(proposer) = debt.proposer.take_if(|_| debt.bytes <= max_bytes) {
            proposer.wake();
        }
        self.has_debts.store(true, Ordering::Relaxed);
    }

    /// Stops pacing the group for this follower, until its next acknowledgement.
    pub(crate) fn release(&self, group: u64, follower: BrokerId) {
        let debt = self.lock_if_in_use().and_then(|mut table| table.debts.remove(&(group, follower)));
        if let Some(proposer) = debt.and_then(|debt| debt.proposer) {
            proposer.wake();
        }
    }

    pub fn record_proposal(&self, group: u64, bytes: usize) {
        if let Some(mut table) = self.lock_if_in_use() {
            table.of_group(group).for_each(|debt| debt.bytes += bytes as u64);
        }
    }

    /// Returns `Pending` while the group owes too much. If the follower is silent, only another call ends the wait.
    pub fn poll_room_for_proposal(&self, group: u64, context: &Context<'_>) -> Poll<()> {
        let Some(mut table) = self.lock_if_in_use() else { return Poll::Ready(()) };
        let max_bytes = table.max_debt_bytes();
        let Some(debt) = table.of_group(group).find(|debt| debt.bytes > max_bytes) else {
            return Poll::Ready(());
        };
        debt.proposer = Some(context.waker().clone());
        Poll::Pending
    }

    /// Also drops the debts with silent followers.
    fn lock_if_in_use(&self) -> Option<MutexGuard<'_, DebtTable>> {
        let mut table = self.has_debts.load(Ordering::Relaxed).then(|| locked(&self.table))?;
        let now = Instant::now();
        if table.expired_at.is_none_or(|at| now - at >= MAX_SILENCE / 10) {
            table.expired_at = Some(now);
            table.drop_silent_debts(now);
            self.has_debts.store(!table.debts.is_empty(), Ordering::Relaxed);
        }
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: BrokerId = BrokerId(2);
    const MIB: usize = 1 << 20;

    fn has_room(pacing: &FollowerPacing, group: u64) -> bool {
        pacing.poll_room_for_proposal(group, &Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn heavy_partition_proposes_less_than_the_follower_takes_and_a_light_one_never_waits() {
        let (pacing, mut proposed) = (FollowerPacing::default(), 0);
        for _ in 0..100 {
            [1, 2].into_iter().for_each(|group| pacing.record_acknowledgement(group, FOLLOWER, Some(MIB)));
            while has_room(&pacing, 1) {
                pacing.record_proposal(1, MIB);
                proposed += 1;
            }
            pacing.record_proposal(2, MIB / 4);
            assert!(has_room(&pacing, 2));
        }
        assert_eq!(proposed, 77);
    }

    #[tokio::test(start_paused = true)]
    async fn partition_keeps_waiting_while_the_follower_serves_others_but_not_forever() {
        let (pacing, started) = (FollowerPacing::default(), Instant::now());
        pacing.record_acknowledgement(1, FOLLOWER, None);
        pacing.record_proposal(1, 5 * MIB);
        while !has_room(&pacing, 1) && started.elapsed() < 2 * MAX_GROUP_SILENCE {
            tokio::time::advance(MAX_SILENCE / 2).await;
            pacing.record_acknowledgement(2, FOLLOWER, None);
        }
        assert_eq!(started.elapsed(), MAX_GROUP_SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_with_an_acknowledgement_a_release_or_silence() {
        let pacing = FollowerPacing::default();
        let run_up_debt = || {
            pacing.record_acknowledgement(1, FOLLOWER, None);
            pacing.record_proposal(1, 5 * MIB);
            assert!(!has_room(&pacing, 1));
        };
        let ends: [&dyn Fn(); 2] =
            [&|| pacing.record_acknowledgement(1, FOLLOWER, Some(2 * MIB)), &|| pacing.release(1, FOLLOWER)];
        for end in ends {
            run_up_debt();
            let wait = std::future::poll_fn(|context| pacing.poll_room_for_proposal(1, context));
            let mut wait = futures::stream::FuturesUnordered::from_iter([wait]);
            assert!(futures::poll!(futures::StreamExt::next(&mut wait)).is_pending());
            end();
            assert!(futures::poll!(futures::StreamExt::next(&mut wait)).is_ready(), "the proposer is woken");
        }
        run_up_debt();
        tokio::time::advance(MAX_SILENCE).await;
        assert!(has_room(&pacing, 1));
        assert!(pacing.lock_if_in_use().is_none());
    }
}

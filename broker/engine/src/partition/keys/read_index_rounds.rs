//! Lets the concurrent lookups of a replica share leadership confirmations.
//!
//! **Invariant:** a lookup relies only on a round that began after it arrived. The responses to an earlier round
//! may have been sent before another leader acknowledged a write that the lookup must see.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, MutexGuard};

/// One in this many rounds contacts all voters, to find the fastest quorum.
const FULL_ROUND_INTERVAL: u64 = 32;

/// The numbered confirmation rounds of one replica. One lookup at a time runs a round for all that are waiting.
#[derive(Default)]
pub(crate) struct ReadIndexRounds {
    last_begun: AtomicU64,
    /// Locked while a round is running.
    last_confirmed: Mutex<ConfirmedRound>,
}

#[derive(Default)]
struct ConfirmedRound {
    number: u64,
    quorum: BTreeSet<u64>,
}

/// A round that its holder must run. If it is dropped unconfirmed, the next waiting lookup begins another.
pub(super) struct RunningRound<'a> {
    number: u64,
    last_confirmed: MutexGuard<'a, ConfirmedRound>,
}

impl ReadIndexRounds {
    /// Returns `None` once a round that began after this call is confirmed, or else a round for the caller to run.
    pub(super) async fn join(&self) -> Option<RunningRound<'_>> {
        let begun_before = self.last_begun.load(Ordering::SeqCst);
        // Lets the other lookups that the broker has already received arrive before the round begins.
        tokio::task::yield_now().await;
        let mut last_confirmed = self.last_confirmed.lock().await;
        if last_confirmed.number > begun_before {
            return None;
        }
        let number = self.last_begun.fetch_add(1, Ordering::SeqCst) + 1;
        if number.is_multiple_of(FULL_ROUND_INTERVAL) {
            last_confirmed.quorum.clear();
        }
        Some(RunningRound { number, last_confirmed })
    }
}

impl RunningRound<'_> {
    /// The replicas to contact first.
    pub(super) fn quorum_mut(&mut self) -> &mut BTreeSet<u64> {
        &mut self.last_confirmed.quorum
    }

    /// Records that a quorum has confirmed the leader, and that the leader has applied its read index.
    pub(super) fn confirm(mut self) {
        self.last_confirmed.number = self.number;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn round_serves_only_the_lookups_that_arrived_before_it_began() {
        let rounds = ReadIndexRounds::default();
        let (mut early, mut late) = (pin!(rounds.join()), pin!(rounds.join()));
        assert!(poll!(&mut early).is_pending());
        let round = rounds.join().await.unwrap();
        assert!(poll!(&mut late).is_pending());
        assert!(poll!(&mut early).is_pending());
        round.confirm();
        assert!(early.await.is_none());
        assert!(late.await.is_some());
    }

    #[tokio::test]
    async fn failed_or_cancelled_round_serves_no_lookup() {
        let rounds = ReadIndexRounds::default();
        rounds.join().await.unwrap().confirm();
        let mut waiting = pin!(rounds.join());
        assert!(poll!(&mut waiting).is_pending());
        drop(rounds.join().await.unwrap());
        assert!(waiting.await.is_some());
    }
}

//! Preserves the order of the requests on a connection. Produce requests are pipelined. If one has to wait or
//! be retried, it first waits until all earlier requests have their responses, and later requests wait for
//! it. This keeps records in order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::{ProducerId, TopicPartition};
use wire::record::ProducerStamp;

/// Maximum number of producer and partition pairs with rejected batches that a connection tracks.
const REFUSED_MAX: usize = 1000;
/// How long a rejection is tracked. By then, all batches that the client sent before it saw the rejection
/// have arrived, and it resends starting from the rejected batch.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// The position of a request in the order of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(u64);

#[derive(Debug, Default)]
pub(crate) struct Order {
    begun: AtomicU64,
    answered: watch::Sender<u64>,
    /// Number of requests that hold or are waiting for a [`TurnGuard`].
    waiting: AtomicUsize,
    refused: Mutex<Refused>,
}

/// For each partition, producer id and epoch with a recently rejected batch and no successful write since:
/// the lowest rejected sequence number and when it was last rejected.
type Refused = BTreeMap<(TopicPartition, ProducerId, u16), (u32, Instant)>;

/// Held by a request whose predecessors have all completed. Later requests wait while it is held.
#[derive(Debug)]
pub(crate) struct Turn<'a>(&'a AtomicUsize);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Order {
    pub(crate) fn begin(&self) -> Place {
        Place(self.begun.fetch_add(1, Ordering::AcqRel))
    }

    /// Records that the oldest in-flight request has completed.
    pub(crate) fn note_answer(&self) {
        self.answered.send_modify(|answered| *answered += 1);
    }

    /// Waits for this request's turn if another request holds or is waiting for one. Otherwise returns `None`
    /// immediately.
    pub(crate) async fn behind_others(&self, place: Place) -> Option<Turn<'_>> {
        if self.waiting.load(Ordering::Acquire) == 0 { None } else { Some(self.turn(place).await) }
    }

    /// Waits until all earlier requests have completed. The holder of the guard may then wait without being
    /// overtaken.
    pub(crate) async fn turn(&self, place: Place) -> Turn<'_> {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let turn = Turn(&self.waiting);
        // `self` owns the sender, so this returns only when the condition holds.
        let _ = self.answered.subscribe().wait_for(|answered| *answered >= place.0).await;
        turn
    }

    /// Locks the rejections and drops the expired entries.
    fn refused(&self) -> MutexGuard<'_, Refused> {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if !refused.is_empty() {
            refused.retain(|_, (_, at)| at.elapsed() < HEARD_WITHIN);
        }
        refused
    }

    /// Returns true if no rejected batch is awaiting a retry.
    pub(crate) fn is_whole(&self) -> bool {
        self.refused().is_empty()
    }

    /// Records whether a producer's batch was written or rejected.
    pub(crate) fn note(&self, of: TopicPartition, first: &ProducerStamp, is_written: bool) {
        let (mut refused, key) = (self.refused(), (of, first.id, first.epoch));
        let number = first.first_sequence;
        if is_written {
            refused.remove(&key);
        } else if let Some((earliest, at)) = refused.get_mut(&key) {
            // Ignore later batches: they are rejected repeatedly while they wait for the earliest one.
            if !is_before(*earliest, number) {
                (*earliest, *at) = (number, Instant::now());
            }
        } else if refused.len() < REFUSED_MAX {
            refused.insert(key, (number, Instant::now()));
        }
    }

    /// Returns true if no earlier batch of this producer is awaiting a retry.
    pub(crate) fn is_next(&self, of: &TopicPartition, first: &ProducerStamp) -> bool {
        let refused = self.refused();
        let earliest = refused.get(&(of.clone(), first.id, first.epoch));
        refused.len() < REFUSED_MAX
            && earliest.is_none_or(|(earliest, _)| !is_before(*earliest, first.first_sequence))
    }
}

/// Returns true if sequence number `a` precedes `b`. Sequence numbers wrap from 2³¹ − 1 to 0.
const fn is_before(one: u32, other: u32) -> bool {
    one != other && other.wrapping_sub(one) & 0x7fff_ffff < 1 << 30
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn a_turn_comes_once_all_before_are_answered() {
        let order = Order::default();
        let (_first, second, third) = (order.begin(), order.begin(), order.begin());
        assert!(order.behind_others(third).now_or_never().unwrap().is_none(), "no request is waiting");
        let mut turn = Box::pin(order.turn(second));
        assert!((&mut turn).now_or_never().is_none());
        assert!(order.behind_others(third).now_or_never().is_none(), "an earlier request is waiting");
        order.note_answer();
        let turn = turn.now_or_never().unwrap();
        assert!(order.behind_others(third).now_or_never().is_none(), "an earlier request holds the turn");
        drop(turn);
        order.note_answer();
        assert!(order.behind_others(third).now_or_never().unwrap().is_none());
    }

    fn batch(first_sequence: u32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(7), epoch: 0, first_sequence, last_sequence: first_sequence }
    }

    #[test]
    fn a_batch_is_not_next_while_an_earlier_one_may_come_again() {
        let order = Order::default();
        let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
        assert!(order.is_next(&of, &batch(5)));
        // Outcomes arrive in disk completion order, which can differ from sequence order.
        order.note(of.clone(), &batch(4), false);
        order.note(of.clone(), &batch(3), false);
        assert!(order.is_next(&of, &batch(3)) && !order.is_next(&of, &batch(4)));
        order.note(of.clone(), &batch(3), true);
        assert!(order.is_next(&of, &batch(4)));
        order.note(of.clone(), &batch(0x7fff_ffff), false);
        assert!(!order.is_next(&of, &batch(0)), "sequence 0 follows the maximum sequence");
    }

    #[test]
    fn a_refusal_is_forgotten_once_the_client_has_heard_of_it() {
        let order = Order::default();
        let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
        order.note(of.clone(), &batch(3), false);
        assert!(!order.is_next(&of, &batch(9)));
        // Assume that batch 3 has since been written through another broker.
        order.refused().values_mut().for_each(|(_, at)| *at -= HEARD_WITHIN / 2);
        order.note(of.clone(), &batch(9), false);
        order.refused().values_mut().for_each(|(_, at)| *at -= HEARD_WITHIN / 2);
        assert!(order.is_next(&of, &batch(9)) && order.is_whole());
    }
}

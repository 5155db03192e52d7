//! The order of a connection's requests. Those that produce overlap; where one of them has to wait or to be tried again, it does so once
//! all before it are answered, and those behind it wait for that: records keep their order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::{ProducerId, TopicPartition};
use wire::record::ProducerStamp;

/// Producers with refused batches that a connection remembers.
const REFUSED_MAX: usize = 1000;
/// What a client had sent before it heard of a refusal has come by then, and after that it begins with what was refused.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// Place of a request among those of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(u64);

#[derive(Debug, Default)]
pub(crate) struct Order {
    begun: AtomicU64,
    answered: watch::Sender<u64>,
    /// Requests that wait for their turn, or have it.
    waiting: AtomicUsize,
    refused: Mutex<Refused>,
}

/// For each producer in a partition that had batches refused lately and none written since, the earliest of their numbers and when it was
/// refused last.
type Refused = BTreeMap<(TopicPartition, ProducerId, u16), (u32, Instant)>;

/// A request's turn: all before it are answered, and none behind it goes on.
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

    /// The next request in order has its answer.
    pub(crate) fn note_answer(&self) {
        self.answered.send_modify(|answered| *answered += 1);
    }

    /// The turn of a request if one before it waits for its own.
    pub(crate) async fn behind_others(&self, place: Place) -> Option<Turn<'_>> {
        if self.waiting.load(Ordering::Acquire) == 0 { None } else { Some(self.turn(place).await) }
    }

    /// The turn of a request. Whoever has it may have to wait, and only for those before it.
    pub(crate) async fn turn(&self, place: Place) -> Turn<'_> {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let turn = Turn(&self.waiting);
        // The sender is here, so this ends when it is so.
        let _ = self.answered.subscribe().wait_for(|answered| *answered >= place.0).await;
        turn
    }

    /// What is remembered still.
    fn refused(&self) -> MutexGuard<'_, Refused> {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if !refused.is_empty() {
            refused.retain(|_, (_, at)| at.elapsed() < HEARD_WITHIN);
        }
        refused
    }

    /// True if no batch was refused that may come again.
    pub(crate) fn is_whole(&self) -> bool {
        self.refused().is_empty()
    }

    /// Remembers what became of a producer's batch.
    pub(crate) fn note(&self, of: TopicPartition, first: &ProducerStamp, is_written: bool) {
        let (mut refused, key) = (self.refused(), (of, first.id, first.epoch));
        let number = first.first_sequence;
        if is_written {
            refused.remove(&key);
        } else if let Some((earliest, at)) = refused.get_mut(&key) {
            // Later ones change nothing: they are refused again and again while they wait for this one.
            if !is_before(*earliest, number) {
                (*earliest, *at) = (number, Instant::now());
            }
        } else if refused.len() < REFUSED_MAX {
            refused.insert(key, (number, Instant::now()));
        }
    }

    /// True if no earlier batch of the producer can still come again.
    pub(crate) fn is_next(&self, of: &TopicPartition, first: &ProducerStamp) -> bool {
        let refused = self.refused();
        let earliest = refused.get(&(of.clone(), first.id, first.epoch));
        refused.len() < REFUSED_MAX
            && earliest.is_none_or(|(earliest, _)| !is_before(*earliest, first.first_sequence))
    }
}

/// Whether one number of a producer comes before another; after 2³¹ − 1 comes 0.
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
        // In the order of the disks, which is not that of the numbers.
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
        // It was written by way of another broker meanwhile.
        order.refused().values_mut().for_each(|(_, at)| *at -= HEARD_WITHIN / 2);
        order.note(of.clone(), &batch(9), false);
        order.refused().values_mut().for_each(|(_, at)| *at -= HEARD_WITHIN / 2);
        assert!(order.is_next(&of, &batch(9)) && order.is_whole());
    }
}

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
const MAX_REJECTIONS: usize = 1000;
/// How long a rejection is tracked. By then, all batches that the client sent before it saw the rejection
/// have arrived, and it resends starting from the rejected batch.
const REJECTION_TTL: Duration = Duration::from_secs(5);
/// The topic name of a rejection that applies to every topic.
pub(crate) const ANY_TOPIC: &str = "";

/// The position of a request in the order of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestOrderPosition(u64);

#[derive(Debug, Default)]
pub(crate) struct ConnectionOrderState {
    started: AtomicU64,
    completed: watch::Sender<u64>,
    /// Number of requests that hold or are waiting for a [`RequestOrderBarrier`].
    waiters: AtomicUsize,
    rejections: Mutex<RejectedSequenceByProducer>,
}

/// For each partition, producer id and epoch with a recently rejected batch and no successful write since:
/// the lowest rejected sequence number and when it was last rejected.
type RejectedSequenceByProducer = BTreeMap<(TopicPartition, ProducerId, u16), (u32, Instant)>;

/// Held by a request whose predecessors have all completed. Later requests wait while it is held.
#[derive(Debug)]
pub(crate) struct RequestOrderBarrier<'a>(&'a AtomicUsize);

impl Drop for RequestOrderBarrier<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ConnectionOrderState {
    pub(crate) fn next_sequence(&self) -> RequestOrderPosition {
        RequestOrderPosition(self.started.fetch_add(1, Ordering::AcqRel))
    }

    /// Records that the oldest in-flight request has completed.
    pub(crate) fn complete_request(&self) {
        self.completed.send_modify(|completed| *completed += 1);
    }

    /// Waits for this request's turn if another request holds or is waiting for one. Otherwise returns `None`
    /// immediately.
    pub(crate) async fn wait_if_contended(
        &self,
        sequence: RequestOrderPosition,
    ) -> Option<RequestOrderBarrier<'_>> {
        if self.waiters.load(Ordering::Acquire) == 0 {
            None
        } else {
            Some(self.wait_for_turn(sequence).await)
        }
    }

    /// Waits until all earlier requests have completed. The holder of the guard may then wait without being
    /// overtaken.
    pub(crate) async fn wait_for_turn(&self, sequence: RequestOrderPosition) -> RequestOrderBarrier<'_> {
        self.waiters.fetch_add(1, Ordering::AcqRel);
        let turn = RequestOrderBarrier(&self.waiters);
        // `self` owns the sender, so this returns only when the condition holds.
        let _ = self.completed.subscribe().wait_for(|completed| *completed >= sequence.0).await;
        turn
    }

    /// Locks the rejections and drops the expired entries.
    fn lock_rejections(&self) -> MutexGuard<'_, RejectedSequenceByProducer> {
        let mut rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        if !rejections.is_empty() {
            rejections.retain(|_, (_, rejected_at)| rejected_at.elapsed() < REJECTION_TTL);
        }
        rejections
    }

    /// Returns true if no rejected batch is awaiting a retry.
    pub(crate) fn has_no_rejections(&self) -> bool {
        self.lock_rejections().is_empty()
    }

    /// Records whether a producer's batch was written or rejected.
    pub(crate) fn record_outcome(&self, partition: TopicPartition, stamp: &ProducerStamp, is_written: bool) {
        let (mut rejections, key) = (self.lock_rejections(), (partition, stamp.id, stamp.epoch));
        let sequence = stamp.first_sequence;
        if is_written {
            rejections.remove(&key);
        } else if let Some((earliest, rejected_at)) = rejections.get_mut(&key) {
            // Ignore later batches: they are rejected repeatedly while they wait for the earliest one.
            if !sequence_precedes(*earliest, sequence) {
                (*earliest, *rejected_at) = (sequence, Instant::now());
            }
        } else if rejections.len() < MAX_REJECTIONS {
            rejections.insert(key, (sequence, Instant::now()));
        }
    }

    /// Returns true if no earlier batch of this producer is awaiting a retry.
    pub(crate) fn is_next_batch(&self, partition: &TopicPartition, stamp: &ProducerStamp) -> bool {
        let rejections = self.lock_rejections();
        let is_blocked = [partition.topic.as_str(), ANY_TOPIC].into_iter().any(|topic| {
            let partition = TopicPartition { topic: topic.to_owned(), partition: partition.partition };
            let earliest = rejections.get(&(partition, stamp.id, stamp.epoch));
            earliest.is_some_and(|(earliest, _)| sequence_precedes(*earliest, stamp.first_sequence))
        });
        rejections.len() < MAX_REJECTIONS && !is_blocked
    }
}

/// Returns true if sequence number `a` precedes `b`. Sequence numbers wrap from 2³¹ − 1 to 0.
const fn sequence_precedes(a: u32, b: u32) -> bool {
    a != b && b.wrapping_sub(a) & 0x7fff_ffff < 1 << 30
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn turn_is_granted_after_all_earlier_requests_complete() {
        let order = ConnectionOrderState::default();
        let (_first, second, third) = (order.next_sequence(), order.next_sequence(), order.next_sequence());
        assert!(order.wait_if_contended(third).now_or_never().unwrap().is_none(), "no request is waiting");
        let mut turn = Box::pin(order.wait_for_turn(second));
        assert!((&mut turn).now_or_never().is_none());
        assert!(order.wait_if_contended(third).now_or_never().is_none(), "an earlier request is waiting");
        order.complete_request();
        let turn = turn.now_or_never().unwrap();
        assert!(order.wait_if_contended(third).now_or_never().is_none(), "an earlier request holds the turn");
        drop(turn);
        order.complete_request();
        assert!(order.wait_if_contended(third).now_or_never().unwrap().is_none());
    }

    fn batch(first_sequence: u32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(7), epoch: 0, first_sequence, last_sequence: first_sequence }
    }

    #[test]
    fn batch_is_not_next_while_an_earlier_batch_awaits_retry() {
        let order = ConnectionOrderState::default();
        let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
        assert!(order.is_next_batch(&partition, &batch(5)));
        // Outcomes arrive in disk completion order, which can differ from sequence order.
        order.record_outcome(partition.clone(), &batch(4), false);
        order.record_outcome(partition.clone(), &batch(3), false);
        assert!(order.is_next_batch(&partition, &batch(3)) && !order.is_next_batch(&partition, &batch(4)));
        order.record_outcome(partition.clone(), &batch(3), true);
        assert!(order.is_next_batch(&partition, &batch(4)));
        order.record_outcome(partition.clone(), &batch(0x7fff_ffff), false);
        assert!(!order.is_next_batch(&partition, &batch(0)), "sequence 0 follows the maximum sequence");
    }

    #[test]
    fn batch_is_not_next_after_an_earlier_batch_had_an_unknown_topic_id() {
        let order = ConnectionOrderState::default();
        let partition = |topic: &str| TopicPartition { topic: topic.into(), partition: PartitionIndex(0) };
        order.record_outcome(partition(ANY_TOPIC), &batch(3), false);
        assert_eq!(
            [3, 4].map(|sequence| order.is_next_batch(&partition("orders"), &batch(sequence))),
            [true, false]
        );
    }

    #[test]
    fn rejection_expires_after_ttl() {
        let order = ConnectionOrderState::default();
        let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
        order.record_outcome(partition.clone(), &batch(3), false);
        assert!(!order.is_next_batch(&partition, &batch(9)));
        // Assume that batch 3 has since been written through another broker.
        order.lock_rejections().values_mut().for_each(|(_, rejected_at)| *rejected_at -= REJECTION_TTL / 2);
        order.record_outcome(partition.clone(), &batch(9), false);
        order.lock_rejections().values_mut().for_each(|(_, rejected_at)| *rejected_at -= REJECTION_TTL / 2);
        assert!(order.is_next_batch(&partition, &batch(9)) && order.has_no_rejections());
    }
}

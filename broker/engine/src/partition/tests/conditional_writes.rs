//! Tests of conditional writes behind entries in flight. The runtime has one thread and the test polls the proposer
//! itself, so Raft applies nothing between two steps.

use std::pin::pin;

use bytes::Bytes;
use futures::future::join_all;
use futures::poll;
use tokio::task::{unconstrained, yield_now};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;
use crate::partition::produce::proposer::Proposer;
use crate::partition::produce::request_queue::{BrokerProduceBudget, ProduceQueue};
use crate::partition::{KeyCondition, KeyWrite, Replica};

pub(super) fn key_write(key: &'static str, condition: Option<KeyCondition>) -> PartitionProduceRequest {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1, Some(key.as_bytes()), Some(b"v"), &[]);
    let batch = builder.build().unwrap();
    PartitionProduceRequest {
        checksums: None,
        batches: vec![(BatchHeader::parse(&batch).unwrap(), batch)],
        acks: Acks::All,
        deadline: test_deadline(),
        key_write: Some(KeyWrite { key: Bytes::from(key), condition, first_attempt: Instant::now() }),
    }
}

#[tokio::test]
async fn conditional_write_follows_only_conditional_writes_of_other_keys() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let core = broker.replica().unwrap().core().clone();
    let proposed_bytes = || core.proposed_bytes.load(Ordering::Relaxed);
    let (absent, failed) = (Some(KeyCondition::Absent), Err(ErrorCode::ConditionFailed));
    // The key and the condition of each write, whether it is proposed at once, and its result.
    for steps in [
        [("a", absent, true, Ok(0)), ("b", absent, true, Ok(1)), ("a", absent, false, failed)],
        [("c", absent, true, Ok(2)), ("d", None, true, Ok(3)), ("d", absent, false, failed)],
        [("e", None, true, Ok(4)), ("f", absent, false, Ok(5)), ("f", absent, false, failed)],
    ] {
        let (queue, receiver) =
            ProduceQueue::new(BrokerProduceBudget::new(1 << 20), broker.wal_budget.clone());
        let replica = Replica::new(core.clone(), queue);
        replica.confirm_log_end(test_deadline()).await.unwrap();
        let mut proposer = pin!(unconstrained(Proposer::new(core.clone(), receiver).run(core.stop.clone())));
        let mut writes = Vec::new();
        for (key, condition, is_proposed, _) in steps {
            let before = proposed_bytes();
            let mut write = Box::pin(unconstrained(replica.produce(key_write(key, condition))));
            // The first entry may have to wait for the leader lease.
            while writes.is_empty() && proposed_bytes() == before {
                yield_now().await;
                assert!(poll!(&mut write).is_pending() && poll!(&mut proposer).is_pending());
            }
            // The proposer yields before it proposes, and lingers if time passes meanwhile.
            tokio::time::pause();
            for _ in 0..3 {
                assert!(poll!(&mut write).is_pending() && poll!(&mut proposer).is_pending());
            }
            tokio::time::resume();
            assert_eq!(proposed_bytes() > before, is_proposed, "{key} in {steps:?}");
            writes.push(write);
        }
        let results = tokio::select! {
            results = join_all(writes) => results,
            () = &mut proposer => panic!("the proposer stopped"),
        };
        for (result, (key, .., expected)) in results.into_iter().zip(steps) {
            let offset = result.map(|receipt| receipt.base_offset.unwrap().0);
            assert_eq!(offset.map_err(|error| error.code), expected, "{key}");
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn conditional_write_is_rejected_if_it_was_checked_against_the_state_of_an_earlier_term() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    replica.produce(key_write("a", None)).await.unwrap();
    // The proposer sees this state if its replica is deposed and elected again before the proposal.
    replica.core().log.lock().applied.as_mut().unwrap().leader_id.term -= 1;
    let error = replica.produce(key_write("b", Some(KeyCondition::Absent))).await.unwrap_err();
    assert!(error.definite() && error.retriable(), "{error}");
    assert_eq!(replica.last_stable_offset(), Offset(1));
    broker.kill().await;
}

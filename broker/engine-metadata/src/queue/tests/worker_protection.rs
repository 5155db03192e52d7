//! Tests how the dispatcher treats jobs that crash their worker, outlast a leader or block their key.

use wire::lease::LAST_ATTEMPT_FLAG;

use super::SimulatedQueueEvent::{Ack, AdvanceTime, Commit, Extend, Failover, Nack, Transfer, Write};
use super::*;

fn partition_with(keyed: bool, max_attempts: u32, keys: &[u8]) -> SimulatedPartition {
    let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed, max_attempts });
    keys.iter().for_each(|key| partition.apply(&Write(*key)));
    partition
}

/// Receives records as another worker, and returns their offsets.
fn receive_new(partition: &mut SimulatedPartition) -> Vec<u64> {
    let count = partition.held.len();
    partition.receive(10, true);
    partition.held[count..].iter().map(|(offset, _)| *offset).collect()
}

#[test]
fn last_attempts_after_an_expired_lease_are_marked_and_paced() {
    let mut partition = partition_with(false, 2, &[0, 0, 0]);
    assert_eq!(receive_new(&mut partition), [0, 1, 2]);
    assert!(partition.held.drain(..).all(|(_, lease)| lease & LAST_ATTEMPT_FLAG == 0));
    partition.apply(&AdvanceTime(40));
    assert_eq!(receive_new(&mut partition), [0]);
    assert_ne!(partition.held[0].1 & LAST_ATTEMPT_FLAG, 0);
    partition.apply(&Ack(0));
    partition.apply(&AdvanceTime(0));
    assert_eq!(receive_new(&mut partition), [1], "a settlement should admit the next record");

    let (now_ms, (offset, lease)) = (partition.now_ms, partition.held[0]);
    partition.dispatcher.extend(offset, lease, now_ms + 5_000, now_ms);
    assert_eq!(partition.dispatcher.next_event_ms(), Some(now_ms + 1_000));
    partition.apply(&AdvanceTime(999));
    assert_eq!(receive_new(&mut partition), [0; 0]);
    partition.apply(&AdvanceTime(1));
    assert_eq!(receive_new(&mut partition), [2], "a long job should not hold back the others");

    partition.apply(&AdvanceTime(40));
    let dead = partition.dispatcher.take_dead_letters();
    assert_eq!((dead.len(), dead[0].offset), (1, 2));
    assert!(dead[0].error.as_ref().unwrap().starts_with("the lease expired"));
}

#[test]
fn transferred_leases_keep_their_records_and_their_key_order() {
    let mut partition = partition_with(true, 0, &[7, 7, 8]);
    assert_eq!(receive_new(&mut partition), [0, 1, 2]);
    for event in [AdvanceTime(30), Write(7), Transfer, Transfer] {
        partition.apply(&event);
    }
    assert_eq!(receive_new(&mut partition), [0; 0]);
    for (offset, lease) in &partition.held {
        assert_eq!(partition.dispatcher.check_lease(*offset, *lease), Ok(()), "offset {offset}");
    }
    partition.apply(&Extend(2));
    let expired = partition.dispatcher.tick(partition.now_ms + 10);
    let expected =
        RecordRetryState { attempts: 1, failures: 0, due_ms: partition.now_ms + 10, rejected: false };
    assert_eq!(expired, [(0, expected)]);
    assert_eq!(partition.dispatcher.check_lease(0, partition.held[0].1), Err(LeaseError::Expired));
    assert_eq!(partition.dispatcher.check_lease(1, partition.held[1].1), Err(LeaseError::Revoked));
    assert_eq!(partition.dispatcher.check_lease(2, partition.held[2].1), Ok(()));
}

#[test]
fn renewal_adopts_a_lease_after_a_failover_but_not_after_its_expiry() {
    for is_read in [false, true] {
        let mut partition = partition_with(true, 0, &[7]);
        partition.receive(1, true);
        partition.apply(&Failover);
        if is_read {
            partition.read_log();
        }
        partition.apply(&Extend(0));
        assert_eq!((receive_new(&mut partition), partition.held.len()), (vec![], 1), "read: {is_read}");
        assert_eq!(partition.dispatcher.record_status(0).unwrap().0, 1);
        partition.apply(&AdvanceTime(40));
        partition.apply(&Extend(0));
        assert_eq!((receive_new(&mut partition), partition.held.len()), (vec![0], 1), "read: {is_read}");
    }
}

#[test]
fn failing_record_with_the_longest_key_queue_is_reported() {
    let mut partition = partition_with(true, 0, &[7, 8, 7, 8, 8]);
    partition.receive(2, false);
    assert_eq!(partition.dispatcher.blocking_record(), None, "no record has failed");
    for event in [Nack(0, 100), Nack(0, 100), Commit] {
        partition.apply(&event);
    }
    assert_eq!(partition.dispatcher.blocking_record(), Some(BlockingRecord { offset: 1, blocked: 2 }));
    partition.apply(&AdvanceTime(100));
    assert_eq!(partition.dispatcher.blocking_record(), None, "the records only wait for a worker");
}

//! Tests the dispatcher together with the ack state, as successive partition leaders use them.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use uuid::Uuid;
use wire::ids::{Offset, TopicId};

use super::*;
use crate::offset_gaps::OffsetGaps;

mod crash_isolation;
mod memory_limits;
mod worker_protection;

const QUEUE: QueueId = QueueId(Uuid::from_u128(1));

/// A simulated event in a partition with a queue. Index values select one of the existing leases.
#[derive(Debug, Clone)]
enum SimulatedQueueEvent {
    Write(u8),
    Receive(usize, bool),
    /// A worker disconnects before it receives the records that were leased to it together.
    Undelivered(usize),
    /// Retention removes the first records of the partition.
    Truncate(u64),
    Ack(usize),
    Nack(usize, i64),
    Reject(usize),
    /// The pending dead letters are written.
    WriteDeadLetters,
    AdvanceTime(i64),
    /// The changes that the leader proposed are committed.
    Commit,
    /// Another leader takes over, and uncommitted changes are lost.
    Failover,
    /// The leader steps down, and passes its leases to the next one.
    Transfer,
    Extend(usize),
}

fn events() -> impl Strategy<Value = Vec<SimulatedQueueEvent>> {
    let event = prop_oneof![
        4 => (0u8..4).prop_map(SimulatedQueueEvent::Write),
        4 => (1usize..5, any::<bool>()).prop_map(|(max_records, in_order)| SimulatedQueueEvent::Receive(max_records, in_order)),
        1 => (0usize..8).prop_map(SimulatedQueueEvent::Undelivered),
        1 => (0u64..3).prop_map(SimulatedQueueEvent::Truncate),
        4 => (0usize..8).prop_map(SimulatedQueueEvent::Ack),
        2 => (0usize..8, 0i64..50).prop_map(|(index, delay_ms)| SimulatedQueueEvent::Nack(index, delay_ms)),
        1 => (0usize..8).prop_map(SimulatedQueueEvent::Reject),
        3 => Just(SimulatedQueueEvent::WriteDeadLetters),
        2 => (1i64..60).prop_map(SimulatedQueueEvent::AdvanceTime),
        3 => Just(SimulatedQueueEvent::Commit),
        1 => Just(SimulatedQueueEvent::Failover),
        1 => Just(SimulatedQueueEvent::Transfer),
        2 => (0usize..8).prop_map(SimulatedQueueEvent::Extend),
    ];
    proptest::collection::vec(event, 1..120)
}

/// A simulated partition with its current leader's dispatcher and the expected state to check against.
struct SimulatedPartition {
    keys: Vec<u8>,
    log_start: u64,
    ack_states: QueueAckStates,
    uncommitted: Vec<AckChange>,
    completing: Vec<u64>,
    dispatcher: QueueDispatcher,
    policy: DeliveryPolicy,
    epoch: u64,
    now_ms: i64,
    /// Leases held by workers, as (offset, lease number).
    held: Vec<(u64, u64)>,
    /// Offsets whose acknowledgement is committed.
    confirmed: BTreeSet<u64>,
    dead_lettered: BTreeSet<u64>,
    /// Offsets whose rejection is not committed yet. They move to `rejected` on commit.
    rejecting: Vec<u64>,
    rejected: BTreeSet<u64>,
    /// Number of deliveries of each record, across all leaders.
    attempts: BTreeMap<u64, u32>,
}

impl SimulatedPartition {
    fn new(policy: DeliveryPolicy) -> Self {
        let mut ack_states = QueueAckStates::default();
        ack_states.apply(QUEUE, &AckChange::Open { metadata_version: 1, start_offset: 0 });
        let dispatcher = QueueDispatcher::new(ack_states.get(QUEUE).unwrap(), policy, 1 << 32);
        Self {
            keys: Vec::new(),
            log_start: 0,
            ack_states,
            uncommitted: Vec::new(),
            completing: Vec::new(),
            dispatcher,
            policy,
            epoch: 1,
            now_ms: 1_000,
            held: Vec::new(),
            confirmed: BTreeSet::new(),
            dead_lettered: BTreeSet::new(),
            rejecting: Vec::new(),
            rejected: BTreeSet::new(),
            attempts: BTreeMap::new(),
        }
    }

    fn apply(&mut self, event: &SimulatedQueueEvent) {
        match event {
            SimulatedQueueEvent::Write(key) => self.keys.push(*key),
            SimulatedQueueEvent::Receive(max_records, in_order) => self.receive(*max_records, *in_order),
            SimulatedQueueEvent::Undelivered(index) => {
                let Some(picked) = self.take_lease(*index) else { return };
                let (mut undelivered, held): (Vec<_>, Vec<_>) =
                    self.held.drain(..).partition(|other| other.1 == picked.1);
                self.held = held;
                undelivered.push(picked);
                undelivered.sort_unstable();
                for (offset, lease) in undelivered.into_iter().rev() {
                    self.dispatcher.undo_delivery(offset, lease, self.now_ms);
                }
            }
            SimulatedQueueEvent::Truncate(count) => {
                let start = (self.log_start + count).min(self.keys.len() as u64);
                self.log_start = start;
                self.ack_states.truncate_before(start);
                self.dispatcher.truncate_before(start, &OffsetGaps::default(), self.now_ms);
                self.confirmed.extend(0..start);
            }
            SimulatedQueueEvent::Ack(index) => self.settle(*index, false),
            SimulatedQueueEvent::Reject(index) => self.settle(*index, true),
            SimulatedQueueEvent::WriteDeadLetters => self.write_dead_letters(),
            SimulatedQueueEvent::Nack(index, delay_ms) => {
                let Some((offset, lease)) = self.take_lease(*index) else { return };
                if self.dispatcher.check_lease(offset, lease).is_ok()
                    && offset < self.dispatcher.next_offset()
                {
                    let retry = self.dispatcher.nack(offset, self.now_ms + delay_ms, None, self.now_ms);
                    self.uncommitted.push(AckChange::Retry(vec![(offset, retry)]));
                }
            }
            SimulatedQueueEvent::AdvanceTime(ms) => {
                self.now_ms += ms;
                let expired = self.dispatcher.tick(self.now_ms);
                self.uncommitted.push(AckChange::Retry(expired));
            }
            SimulatedQueueEvent::Commit => self.commit(),
            SimulatedQueueEvent::Failover => {
                self.uncommitted.clear();
                self.completing.clear();
                self.rejecting.clear();
                self.epoch += 1;
                self.dispatcher =
                    QueueDispatcher::new(self.ack_states.get(QUEUE).unwrap(), self.policy, self.epoch << 32);
            }
            SimulatedQueueEvent::Transfer => {
                self.uncommitted.push(AckChange::TransferLeases(self.dispatcher.worker_leases(self.now_ms)));
                self.commit();
                self.apply(&SimulatedQueueEvent::Failover);
                self.ack_states.apply(QUEUE, &AckChange::TransferLeases(Vec::new()));
                self.read_log();
            }
            SimulatedQueueEvent::Extend(index) => {
                let Some((offset, lease)) = self.take_lease(*index) else { return };
                if self.dispatcher.check_lease(offset, lease).is_ok() {
                    self.dispatcher.extend(offset, lease, self.now_ms + 40, self.now_ms);
                    self.read_log();
                    self.held.push((offset, lease));
                }
            }
        }
    }

    fn key(&self, offset: u64) -> u8 {
        self.keys[usize::try_from(offset).unwrap()]
    }

    fn read_log(&mut self) {
        let end = self.keys.len() as u64;
        while let Some(offset) = self.dispatcher.next_read_offset().filter(|offset| *offset < end) {
            let key = Some(u64::from(self.key(offset)));
            let incoming = DispatcherInputRecord {
                offset,
                key,
                due_ms: 0,
                expires_ms: i64::MAX,
                bytes: 10,
                record: None,
            };
            self.dispatcher.add_record(incoming, self.now_ms);
        }
    }

    fn receive(&mut self, max_records: usize, in_order: bool) {
        self.read_log();
        let options = LeaseRequestOptions {
            max_records,
            max_bytes: 1_000,
            lease_ms: 40,
            in_order,
            is_for_worker: true,
        };
        let mut batch = BTreeSet::new();
        for delivery in self.dispatcher.lease_records(options, self.now_ms) {
            assert!(
                !self.confirmed.contains(&delivery.offset),
                "a record was redelivered after its acknowledgement was committed"
            );
            assert!(!self.rejected.contains(&delivery.offset), "a rejected record was redelivered");
            if self.policy.keyed {
                let key = self.key(delivery.offset);
                let earlier = (0..delivery.offset).filter(|before| self.key(*before) == key);
                let is_pending = |before: &u64| !self.confirmed.contains(before) && !batch.contains(before);
                let pending: Vec<u64> = earlier.filter(is_pending).collect();
                assert!(
                    pending.is_empty(),
                    "offset {} was delivered before offsets {pending:?} with the same key",
                    delivery.offset
                );
            }
            assert!(self.policy.max_attempts == 0 || delivery.failures < self.policy.max_attempts);
            assert!(
                in_order
                    || !batch
                        .iter()
                        .any(|other| self.policy.keyed && self.key(*other) == self.key(delivery.offset))
            );
            batch.insert(delivery.offset);
            *self.attempts.entry(delivery.offset).or_default() += 1;
            self.held.push((delivery.offset, delivery.lease));
        }
    }

    fn take_lease(&mut self, index: usize) -> Option<(u64, u64)> {
        (!self.held.is_empty()).then(|| self.held.swap_remove(index % self.held.len()))
    }

    fn settle(&mut self, index: usize, rejected: bool) {
        let Some((offset, lease)) = self.take_lease(index) else { return };
        if self.dispatcher.check_lease(offset, lease).is_err() {
            return;
        }
        if !rejected {
            self.dispatcher.acknowledge(offset, lease);
            self.completing.push(offset);
            self.uncommitted.push(AckChange::Done(vec![(offset, offset + 1)]));
        } else if offset < self.dispatcher.next_offset() {
            let retry = self.dispatcher.reject(offset, None);
            self.rejecting.push(offset);
            self.uncommitted.push(AckChange::Retry(vec![(offset, retry)]));
        }
    }

    fn write_dead_letters(&mut self) {
        for dead in self.dispatcher.take_dead_letters() {
            self.dead_lettered.insert(dead.offset);
            self.completing.push(dead.offset);
            self.uncommitted.push(AckChange::Done(vec![(dead.offset, dead.offset + 1)]));
        }
    }

    fn commit(&mut self) {
        for change in self.uncommitted.drain(..) {
            self.ack_states.apply(QUEUE, &change);
        }
        for offset in self.completing.drain(..) {
            self.confirmed.insert(offset);
            self.dispatcher.on_ack_committed(offset, self.now_ms);
        }
        self.rejected.extend(self.rejecting.drain(..));
        let bytes = self.ack_states.encode();
        assert_eq!(QueueAckStates::decode(&bytes).unwrap(), self.ack_states);
        let ack_state = self.ack_states.get(QUEUE).unwrap();
        let done =
            (0..self.keys.len() as u64).filter(|offset| ack_state.is_acked(*offset)).collect::<BTreeSet<_>>();
        assert_eq!(
            done, self.confirmed,
            "the ack state should contain exactly the committed acknowledgements"
        );
    }

    /// Receives and acknowledges records until none remain.
    fn drain(&mut self) {
        let mut rounds = 0;
        while self.confirmed.len() < self.keys.len() {
            self.apply(&SimulatedQueueEvent::AdvanceTime(100));
            self.receive(10, true);
            while !self.held.is_empty() {
                self.settle(0, false);
            }
            self.write_dead_letters();
            self.commit();
            rounds += 1;
            assert!(rounds < 1_000, "records are stuck: {:?} of {}", self.confirmed, self.keys.len());
        }
        assert_eq!((self.dispatcher.leased_count(), self.dispatcher.delayed_count()), (0, 0));
    }
}

proptest! {
    #[test]
    fn every_record_is_acknowledged_and_never_redelivered_afterwards(
        events in events(),
        keyed in any::<bool>(),
        max_attempts in 0u32..4,
    ) {
        let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed, max_attempts });
        events.iter().for_each(|event| partition.apply(event));
        partition.drain();
        if max_attempts == 0 {
            prop_assert!(partition.dead_lettered.iter().all(|offset| partition.attempts[offset] > 0));
        }
    }

    #[test]
    fn random_bytes_fail_to_decode(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        prop_assert!(bytes.is_empty() || QueueAckStates::decode(&bytes).is_err());
        prop_assert!(decode_changes(&bytes).is_err());
    }
}

#[test]
fn large_ack_state_is_stored_in_chunks() {
    let mut ack_states = QueueAckStates::default();
    ack_states.apply(QUEUE, &AckChange::Open { metadata_version: 1, start_offset: 0 });
    ack_states
        .apply(QUEUE, &AckChange::Done((0..300_000).map(|index| (2 * index + 1, 2 * index + 2)).collect()));
    ack_states.apply(
        QUEUE,
        &AckChange::Retry(vec![(
            4,
            RecordRetryState { attempts: 1, failures: 1, due_ms: 2, rejected: false },
        )]),
    );
    let bytes = ack_states.encode();
    assert!(bytes.len() < 700_000, "{} bytes for 300,000 records", bytes.len());
    assert_eq!(QueueAckStates::decode(&bytes).unwrap(), ack_states);
}

#[test]
fn ack_changes_match_golden_bytes() {
    let changes = [
        AckChange::Open { metadata_version: 7, start_offset: 300 },
        AckChange::Done(vec![(300, 302)]),
        AckChange::Retry(vec![(
            303,
            RecordRetryState { attempts: 2, failures: 1, due_ms: 5, rejected: true },
        )]),
        AckChange::Seek(1),
        AckChange::Close,
        AckChange::Copy(super::AckCopy {
            generation: 9,
            replaces: Some(8),
            acked: vec![(0, 7)],
            retries: Vec::new(),
        }),
        AckChange::TransferLeases(vec![(4, TransferredLease { lease: 3, remaining_ms: 2, attempts: 1 })]),
    ];
    let changes: Vec<_> = changes.into_iter().map(|change| (QueueId(Uuid::nil()), change)).collect();
    let bytes = encode_changes(&changes).unwrap();
    let id = [&[16u8][..], &[0; 16]].concat();
    let bodies: [&[u8]; 7] = [
        &[0, 7, 251, 44, 1],
        &[1, 1, 251, 44, 1, 251, 46, 1],
        &[2, 1, 251, 47, 1, 2, 1, 10, 1],
        &[3, 1],
        &[4],
        &[5, 9, 1, 8, 1, 0, 7, 0],
        &[6, 1, 4, 3, 2, 1],
    ];
    let golden = bodies.iter().fold(vec![7], |all, body| [all, id.clone(), body.to_vec()].concat());
    assert_eq!(bytes[12..], golden);
    assert_eq!(decode_changes(&bytes).unwrap(), changes);
}

#[test]
fn lease_is_valid_only_for_its_holder() {
    let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed: false, max_attempts: 0 });
    partition.apply(&SimulatedQueueEvent::Write(1));
    partition.apply(&SimulatedQueueEvent::Write(1));
    partition.receive(1, false);
    let (offset, lease) = partition.held[0];
    assert_eq!(partition.dispatcher.check_lease(offset, lease), Ok(()));
    assert_eq!(partition.dispatcher.check_lease(offset, lease + 1), Err(LeaseError::Unknown));
    assert_eq!(
        partition.dispatcher.check_lease(1, lease),
        Err(LeaseError::Expired),
        "the lease is for another record"
    );
    assert_eq!(partition.dispatcher.check_lease(9, lease), Err(LeaseError::Unknown));
    partition.apply(&SimulatedQueueEvent::AdvanceTime(41));
    assert_eq!(partition.dispatcher.check_lease(offset, lease), Err(LeaseError::Expired));
    partition.apply(&SimulatedQueueEvent::Failover);
    assert_eq!(partition.dispatcher.check_lease(offset, lease), Ok(()), "no other worker holds the record");
    partition.receive(2, false);
    assert_eq!(
        partition.dispatcher.check_lease(offset, lease),
        Err(LeaseError::Expired),
        "another worker holds the record"
    );
}

/// Goal: if a worker leases several records with one key, the last record of the key takes effect last,
/// however they are settled.
#[test]
fn nack_revokes_later_records_with_the_same_key() {
    let setup = |keys: &[u8]| {
        let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed: true, max_attempts: 3 });
        keys.iter().for_each(|key| partition.apply(&SimulatedQueueEvent::Write(*key)));
        partition.receive(10, true);
        let lease = partition.held[0].1;
        (partition, lease)
    };
    let offsets =
        |partition: &SimulatedPartition| partition.held.iter().map(|(offset, _)| *offset).collect::<Vec<_>>();
    let (mut partition, lease) = setup(&[7, 8, 7, 7]);
    assert_eq!(offsets(&partition), [0, 2, 3, 1], "records should be grouped by key");
    partition.dispatcher.nack(0, 1_000, None, 1_000);
    assert_eq!(partition.dispatcher.check_lease(2, lease), Err(LeaseError::Revoked));
    assert_eq!(partition.dispatcher.check_lease(1, lease), Ok(()), "other keys should be unaffected");
    partition.held.clear();
    partition.receive(10, true);
    assert_eq!(offsets(&partition), [0], "a failed record should be redelivered alone");

    let (mut partition, _) = setup(&[7, 7]);
    let expired = partition.dispatcher.tick(2_000);
    assert_eq!(expired.iter().map(|(offset, retry)| (*offset, retry.failures)).collect::<Vec<_>>(), [(0, 1)]);
}

/// Goal: a late acknowledgement cannot complete the last record of a key if an earlier record was reprocessed
/// after it.
#[test]
fn lease_with_several_records_per_key_expires_on_failover() {
    for failovers in 0..2 {
        let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed: true, max_attempts: 0 });
        [7, 7].iter().for_each(|key| partition.apply(&SimulatedQueueEvent::Write(*key)));
        partition.receive(2, true);
        let (_, lease) = std::mem::take(&mut partition.held)[1];
        for event in [
            SimulatedQueueEvent::Failover,
            SimulatedQueueEvent::Receive(1, true),
            SimulatedQueueEvent::Ack(0),
            SimulatedQueueEvent::Commit,
        ] {
            partition.apply(&event);
        }
        // A third leader does not know what the second leader delivered.
        (0..failovers).for_each(|_| partition.apply(&SimulatedQueueEvent::Failover));
        assert_eq!(
            partition.dispatcher.check_lease(1, lease),
            Err(LeaseError::Expired),
            "after {failovers} more failovers"
        );
        partition.receive(2, true);
        assert_eq!(partition.held[0].0, 1, "the record should be redelivered after the earlier one");
    }
}

#[test]
fn lease_with_one_record_per_key_survives_failover() {
    let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed: true, max_attempts: 0 });
    [7, 8].iter().for_each(|key| partition.apply(&SimulatedQueueEvent::Write(*key)));
    partition.receive(2, true);
    let (_, lease) = partition.held[1];
    partition.apply(&SimulatedQueueEvent::Failover);
    assert_eq!(
        partition.dispatcher.check_lease(1, lease),
        Ok(()),
        "the new leader has not read the record yet"
    );
    partition.receive(1, true);
    assert_eq!(
        partition.dispatcher.check_lease(0, lease),
        Err(LeaseError::Expired),
        "another worker holds the record"
    );
    assert_eq!(partition.dispatcher.check_lease(1, lease), Ok(()));
}

#[test]
fn lease_numbers_match_golden_values_and_unflagged_keyed_leases_expire() {
    let numbers = |keyed, last_lease| {
        let mut dispatcher =
            QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed, max_attempts: 0 }, last_lease);
        for (offset, key) in (0..).zip([7, 8, 8].map(Some)) {
            dispatcher.add_record(
                DispatcherInputRecord {
                    offset,
                    key,
                    due_ms: 0,
                    expires_ms: i64::MAX,
                    bytes: 1,
                    record: None,
                },
                0,
            );
        }
        let options = |max_records| LeaseRequestOptions {
            max_records,
            max_bytes: 1_000,
            lease_ms: 1_000,
            in_order: true,
            is_for_worker: true,
        };
        [1, 2].map(|max_records| dispatcher.lease_records(options(max_records), 0)[0].lease)
    };
    assert_eq!(numbers(false, 5 << 32), [0x5_0000_0001, 0x5_0000_0002]);
    assert_eq!(numbers(true, 5 << 32), [0x5_8000_0001, 0x5_0000_0002]);
    assert_eq!(numbers(true, 0x5_7fff_fffe), [0x5_ffff_ffff, 0x6_0000_0000]);

    let dispatcher =
        QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed: true, max_attempts: 0 }, 6 << 32);
    for lease in [0x5_0000_0001, 0x5_0000_0002] {
        assert_eq!(dispatcher.check_lease(0, lease), Err(LeaseError::Expired));
    }
}

#[test]
fn seek_expires_leases() {
    let mut partition = SimulatedPartition::new(DeliveryPolicy { keyed: false, max_attempts: 0 });
    partition.apply(&SimulatedQueueEvent::Write(1));
    partition.receive(1, false);
    let (offset, lease) = partition.held[0];
    partition.ack_states.apply(QUEUE, &AckChange::Seek(0));
    partition.apply(&SimulatedQueueEvent::Failover);
    assert_eq!(
        partition.dispatcher.check_lease(offset, lease),
        Err(LeaseError::Expired),
        "the new dispatcher has not read the record yet"
    );
    partition.receive(0, false);
    assert_eq!(
        partition.dispatcher.check_lease(offset, lease),
        Err(LeaseError::Expired),
        "the record is ready for delivery"
    );
}

#[test]
fn record_that_an_earlier_leader_may_have_delivered_is_not_cancellable() {
    let policy = DeliveryPolicy { keyed: false, max_attempts: 0 };
    let mut dispatcher = QueueDispatcher::new(&AckState::default(), policy, 0);
    dispatcher.order_by_due_time();
    for (offset, due_ms) in (0..).zip([100, 101, 300]) {
        let (key, expires_ms) = (None, i64::MAX);
        dispatcher.add_record(
            DispatcherInputRecord { offset, key, due_ms, expires_ms, bytes: 1, record: None },
            200,
        );
    }
    dispatcher.tick(200);
    assert_eq!([0, 1, 2].map(|offset| dispatcher.is_cancellable(offset)), [false, false, true].map(Some));
}

#[test]
fn delayed_record_is_cancellable_until_it_is_due_or_fails() {
    let policy = DeliveryPolicy { keyed: false, max_attempts: 0 };
    let mut dispatcher = QueueDispatcher::new(&AckState::default(), policy, 0);
    assert_eq!(dispatcher.is_cancellable(0), None, "the record has not been read yet");
    for offset in 0..3 {
        let incoming = DispatcherInputRecord {
            offset,
            key: None,
            due_ms: 100,
            expires_ms: i64::MAX,
            bytes: 1,
            record: None,
        };
        dispatcher.add_record(incoming, 0);
    }
    let cancellable = |dispatcher: &QueueDispatcher| {
        (0..3).map(|offset| dispatcher.is_cancellable(offset) == Some(true)).collect::<Vec<_>>()
    };
    assert_eq!(cancellable(&dispatcher), [true; 3]);
    dispatcher.tick(100);
    assert_eq!(cancellable(&dispatcher), [false; 3], "the records are due");
    let options = LeaseRequestOptions {
        max_records: 2,
        max_bytes: 1_000,
        lease_ms: 1_000,
        in_order: false,
        is_for_worker: true,
    };
    assert_eq!(dispatcher.lease_records(options, 100).len(), 2);
    assert_eq!(cancellable(&dispatcher), [false; 3]);
    dispatcher.release(0, 200, 100);
    dispatcher.nack(1, 200, None, 100);
    assert_eq!(
        cancellable(&dispatcher),
        [true, false, false],
        "the released record should be cancellable, and the failed record should not"
    );
}

#[test]
fn parked_records_do_not_block_other_records() {
    let mut dispatcher =
        QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed: false, max_attempts: 0 }, 0);
    let deleted_topic = TopicId(Uuid::from_u128(1));
    let options = LeaseRequestOptions {
        max_records: 1_000,
        max_bytes: usize::MAX,
        lease_ms: 1_000,
        in_order: false,
        is_for_worker: true,
    };
    for first in (0..200_000).step_by(1_000) {
        assert_eq!(dispatcher.next_read_offset(), Some(first));
        for offset in first..first + 1_000 {
            let incoming = DispatcherInputRecord {
                offset,
                key: None,
                due_ms: 5,
                expires_ms: i64::MAX,
                bytes: 1,
                record: None,
            };
            dispatcher.add_record(incoming, 9);
        }
        for delivery in dispatcher.lease_records(options, 9) {
            dispatcher.park(delivery.offset, delivery.lease, deleted_topic);
        }
    }
    assert!(dispatcher.tick(9_000_000_000_000).is_empty() && !dispatcher.is_ready());
    assert_eq!(dispatcher.is_cancellable(7), Some(true), "parked records should be cancellable");
    dispatcher.cancel(7);
    dispatcher.unpark(deleted_topic, 10);
    dispatcher.tick(10);
    let offsets: Vec<u64> =
        dispatcher.lease_records(options, 10).iter().map(|delivery| delivery.offset).collect();
    assert_eq!(offsets, (0..1_001).filter(|offset| *offset != 7).collect::<Vec<_>>());
}

#[test]
fn seek_makes_all_later_records_unacknowledged() {
    let mut ack_states = QueueAckStates::default();
    ack_states.apply(QUEUE, &AckChange::Done(vec![(0, 5)]));
    assert!(ack_states.is_empty(), "the ack state has not been initialized");
    ack_states.apply(QUEUE, &AckChange::Open { metadata_version: 3, start_offset: 10 });
    ack_states.apply(QUEUE, &AckChange::Open { metadata_version: 4, start_offset: 0 });
    ack_states.apply(
        QUEUE,
        &AckChange::Retry(vec![
            (12, RecordRetryState { attempts: 1, due_ms: 1, ..RecordRetryState::default() }),
            (9, RecordRetryState::default()),
        ]),
    );
    ack_states.apply(QUEUE, &AckChange::Done(vec![(10, 11), (13, 14)]));
    let ack_state = ack_states.get(QUEUE).unwrap();
    assert_eq!(
        (
            ack_state.metadata_version,
            ack_state.floor,
            ack_state.backlog_until(20, &OffsetGaps::default()),
            ack_state.retries.len()
        ),
        (3, 11, 8, 1)
    );
    ack_states.truncate_before(13);
    assert_eq!(ack_states.get(QUEUE).unwrap().floor, 14);
    ack_states.apply(QUEUE, &AckChange::Seek(2));
    let ack_state = ack_states.get(QUEUE).unwrap();
    assert_eq!((ack_state.backlog_until(20, &OffsetGaps::default()), ack_state.seeks), (18, 1));
    ack_states.apply(QUEUE, &AckChange::Close);
    assert!(ack_states.is_empty());
}

#[test]
fn records_removed_before_acknowledgement_count_as_lost() {
    let mut dispatcher =
        QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed: false, max_attempts: 0 }, 0);
    for offset in 0..10 {
        dispatcher.add_record(
            DispatcherInputRecord {
                offset,
                key: None,
                due_ms: 0,
                expires_ms: i64::MAX,
                bytes: 1,
                record: None,
            },
            1,
        );
    }
    let options = LeaseRequestOptions {
        max_records: 3,
        max_bytes: 1_000,
        lease_ms: 1_000,
        in_order: false,
        is_for_worker: true,
    };
    for delivery in dispatcher.lease_records(options, 1) {
        dispatcher.acknowledge(delivery.offset, delivery.lease);
    }
    dispatcher.truncate_before(5, &OffsetGaps::default(), 1);
    assert_eq!(dispatcher.lost_count(), 2, "three of the five removed records were acknowledged");
    dispatcher.truncate_before(30, &OffsetGaps::default(), 9);
    assert_eq!(
        (dispatcher.lost_count(), dispatcher.lost_ms()),
        (27, 9),
        "unread records should count as lost too"
    );
    dispatcher.truncate_before(30, &OffsetGaps::default(), 20);
    assert_eq!(dispatcher.lost_ms(), 9);
    dispatcher.truncate_before(1_800_000_000_000_000, &OffsetGaps::default(), 30);
    assert_eq!(dispatcher.lost_count(), 27, "a copy of a recreated topic has skipped to its initial offset");
}

#[test]
fn gap_is_neither_backlog_nor_lost() {
    let (mut gaps, end) = (OffsetGaps::default(), 1 << 41);
    gaps.insert(Offset(10)..Offset(end));
    for (acked, unacked) in [((2, 3), 14), ((8, 1 << 31), 13), ((8, end + 1), 12)] {
        let state = AckState { done: [acked].into_iter().collect(), ..AckState::default() };
        assert_eq!(state.backlog_until(end + 5, &gaps), unacked);
        let mut dispatcher =
            QueueDispatcher::new(&AckState::default(), DeliveryPolicy { keyed: false, max_attempts: 0 }, 0);
        dispatcher.cancel_unread(acked);
        dispatcher.on_range_committed(acked, 1);
        dispatcher.truncate_before(end + 5, &gaps, 1);
        assert_eq!(dispatcher.lost_count(), unacked);
    }
}

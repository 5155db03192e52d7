//! Tests the dispatcher together with the ack state, as successive partition leaders use them.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use uuid::Uuid;
use wire::ids::TopicId;

use super::*;

const QUEUE: QueueId = QueueId(Uuid::from_u128(1));

/// A simulated event in a partition with a queue. Index values select one of the existing leases.
#[derive(Debug, Clone)]
enum Event {
    Write(u8),
    Receive(usize, bool),
    /// A worker disconnects before it receives the records that were leased to it together.
    Unheard(usize),
    /// Retention removes the first records of the partition.
    Cut(u64),
    Done(usize),
    PutBack(usize, i64),
    Reject(usize),
    /// The pending dead letters are written.
    Bury,
    Time(i64),
    /// The changes that the leader proposed are committed.
    Commit,
    /// Another leader takes over, and uncommitted changes are lost.
    Failover,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => (0u8..4).prop_map(Event::Write),
        4 => (1usize..5, any::<bool>()).prop_map(|(most, in_order)| Event::Receive(most, in_order)),
        1 => (0usize..8).prop_map(Event::Unheard),
        1 => (0u64..3).prop_map(Event::Cut),
        4 => (0usize..8).prop_map(Event::Done),
        2 => (0usize..8, 0i64..50).prop_map(|(at, pause)| Event::PutBack(at, pause)),
        1 => (0usize..8).prop_map(Event::Reject),
        3 => Just(Event::Bury),
        2 => (1i64..60).prop_map(Event::Time),
        3 => Just(Event::Commit),
        1 => Just(Event::Failover),
    ];
    proptest::collection::vec(event, 1..120)
}

/// A simulated partition with its current leader's dispatcher and the expected state to check against.
struct Partition {
    keys: Vec<u8>,
    log_start: u64,
    ledgers: Ledgers,
    unwritten: Vec<Change>,
    leaving: Vec<u64>,
    desk: Desk,
    terms: Terms,
    epoch: u64,
    now_ms: i64,
    /// Leases held by workers, as (offset, lease number).
    held: Vec<(u64, u64)>,
    /// Offsets whose acknowledgement is committed.
    confirmed: BTreeSet<u64>,
    dead: BTreeSet<u64>,
    /// Offsets whose rejection is not committed yet. They move to `rejected` on commit.
    rejecting: Vec<u64>,
    rejected: BTreeSet<u64>,
    /// Number of deliveries of each record, across all leaders.
    attempts: BTreeMap<u64, u32>,
}

impl Partition {
    fn new(terms: Terms) -> Self {
        let mut ledgers = Ledgers::default();
        ledgers.apply(QUEUE, &Change::Open { born: 1, first: 0 });
        let desk = Desk::new(ledgers.get(QUEUE).unwrap(), terms, 1 << 32);
        Self {
            keys: Vec::new(),
            log_start: 0,
            ledgers,
            unwritten: Vec::new(),
            leaving: Vec::new(),
            desk,
            terms,
            epoch: 1,
            now_ms: 1_000,
            held: Vec::new(),
            confirmed: BTreeSet::new(),
            dead: BTreeSet::new(),
            rejecting: Vec::new(),
            rejected: BTreeSet::new(),
            attempts: BTreeMap::new(),
        }
    }

    fn happens(&mut self, event: &Event) {
        match event {
            Event::Write(key) => self.keys.push(*key),
            Event::Receive(most, in_order) => self.receive(*most, *in_order),
            Event::Unheard(at) => {
                let Some(one) = self.pick(*at) else { return };
                let (mut gone, held): (Vec<_>, Vec<_>) =
                    self.held.drain(..).partition(|other| other.1 == one.1);
                self.held = held;
                gone.push(one);
                gone.sort_unstable();
                for (offset, lease) in gone.into_iter().rev() {
                    self.desk.take_back(offset, lease, self.now_ms);
                }
            }
            Event::Cut(more) => {
                let start = (self.log_start + more).min(self.keys.len() as u64);
                self.log_start = start;
                self.ledgers.cut(start);
                self.desk.cut(start, self.now_ms);
                self.confirmed.extend(0..start);
            }
            Event::Done(at) => self.end(*at, false),
            Event::Reject(at) => self.end(*at, true),
            Event::Bury => self.bury(),
            Event::PutBack(at, pause) => {
                let Some((offset, lease)) = self.pick(*at) else { return };
                if self.desk.check(offset, lease).is_ok() && offset < self.desk.next() {
                    let tried = self.desk.put_back(offset, self.now_ms + pause, None, self.now_ms);
                    self.unwritten.push(Change::PutBack(vec![(offset, tried)]));
                }
            }
            Event::Time(ms) => {
                self.now_ms += ms;
                let ran_out = self.desk.look_at_clock(self.now_ms);
                self.unwritten.push(Change::PutBack(ran_out));
            }
            Event::Commit => self.commit(),
            Event::Failover => {
                self.unwritten.clear();
                self.leaving.clear();
                self.rejecting.clear();
                self.epoch += 1;
                self.desk = Desk::new(self.ledgers.get(QUEUE).unwrap(), self.terms, self.epoch << 32);
            }
        }
    }

    fn key(&self, offset: u64) -> u8 {
        self.keys[usize::try_from(offset).unwrap()]
    }

    fn receive(&mut self, most: usize, in_order: bool) {
        let end = self.keys.len() as u64;
        while let Some(offset) = self.desk.reads_from().filter(|offset| *offset < end) {
            let key = Some(u64::from(self.key(offset)));
            let arrival = Arrival { offset, key, due_ms: 0, expires_ms: i64::MAX, bytes: 10, record: None };
            self.desk.take_in(arrival, self.now_ms);
        }
        let wanted = Wanted { most, bytes: 1_000, lease_ms: 40, in_order };
        let mut together = BTreeSet::new();
        for out in self.desk.hand_out(wanted, self.now_ms) {
            assert!(
                !self.confirmed.contains(&out.offset),
                "a record was redelivered after its acknowledgement was committed"
            );
            assert!(!self.rejected.contains(&out.offset), "a rejected record was redelivered");
            if self.terms.keyed {
                let key = self.key(out.offset);
                let earlier = (0..out.offset).filter(|before| self.key(*before) == key);
                let is_open = |before: &u64| !self.confirmed.contains(before) && !together.contains(before);
                let open: Vec<u64> = earlier.filter(is_open).collect();
                assert!(
                    open.is_empty(),
                    "offset {} was delivered before offsets {open:?} with the same key",
                    out.offset
                );
            }
            assert!(self.terms.max_attempts == 0 || out.failures < self.terms.max_attempts);
            assert!(
                in_order
                    || !together
                        .iter()
                        .any(|other| self.terms.keyed && self.key(*other) == self.key(out.offset))
            );
            together.insert(out.offset);
            *self.attempts.entry(out.offset).or_default() += 1;
            self.held.push((out.offset, out.lease));
        }
    }

    fn pick(&mut self, at: usize) -> Option<(u64, u64)> {
        (!self.held.is_empty()).then(|| self.held.swap_remove(at % self.held.len()))
    }

    fn end(&mut self, at: usize, rejected: bool) {
        let Some((offset, lease)) = self.pick(at) else { return };
        if self.desk.check(offset, lease).is_err() {
            return;
        }
        if !rejected {
            self.desk.leave(offset, lease);
            self.leaving.push(offset);
            self.unwritten.push(Change::Done(vec![(offset, offset + 1)]));
        } else if offset < self.desk.next() {
            let tried = self.desk.reject(offset, None);
            self.rejecting.push(offset);
            self.unwritten.push(Change::PutBack(vec![(offset, tried)]));
        }
    }

    fn bury(&mut self) {
        for dead in self.desk.take_dead() {
            self.dead.insert(dead.offset);
            self.leaving.push(dead.offset);
            self.unwritten.push(Change::Done(vec![(dead.offset, dead.offset + 1)]));
        }
    }

    fn commit(&mut self) {
        for change in self.unwritten.drain(..) {
            self.ledgers.apply(QUEUE, &change);
        }
        for offset in self.leaving.drain(..) {
            self.confirmed.insert(offset);
            self.desk.gone(offset, self.now_ms);
        }
        self.rejected.extend(self.rejecting.drain(..));
        let bytes = self.ledgers.encode();
        assert_eq!(Ledgers::decode(&bytes).unwrap(), self.ledgers);
        let ledger = self.ledgers.get(QUEUE).unwrap();
        let done =
            (0..self.keys.len() as u64).filter(|offset| ledger.is_done(*offset)).collect::<BTreeSet<_>>();
        assert_eq!(
            done, self.confirmed,
            "the ack state should contain exactly the committed acknowledgements"
        );
    }

    /// Receives and acknowledges records until none remain.
    fn finish(&mut self) {
        let mut rounds = 0;
        while self.confirmed.len() < self.keys.len() {
            self.happens(&Event::Time(100));
            self.receive(10, true);
            while !self.held.is_empty() {
                self.end(0, false);
            }
            self.bury();
            self.commit();
            rounds += 1;
            assert!(rounds < 1_000, "records are stuck: {:?} of {}", self.confirmed, self.keys.len());
        }
        assert_eq!((self.desk.leased(), self.desk.waiting()), (0, 0));
    }
}

proptest! {
    #[test]
    fn every_record_is_done_once_and_none_comes_after_its_end(
        events in events(),
        keyed in any::<bool>(),
        max_attempts in 0u32..4,
    ) {
        let mut partition = Partition::new(Terms { keyed, max_attempts });
        events.iter().for_each(|event| partition.happens(event));
        partition.finish();
        if max_attempts == 0 {
            prop_assert!(partition.dead.iter().all(|offset| partition.attempts[offset] > 0));
        }
    }

    #[test]
    fn garbage_is_no_ledger_and_no_change(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        prop_assert!(bytes.is_empty() || Ledgers::decode(&bytes).is_err());
        prop_assert!(decode_changes(&bytes).is_err());
    }
}

#[test]
fn a_long_ledger_is_stored_in_pieces() {
    let mut ledgers = Ledgers::default();
    ledgers.apply(QUEUE, &Change::Open { born: 1, first: 0 });
    ledgers.apply(QUEUE, &Change::Done((0..300_000).map(|at| (2 * at + 1, 2 * at + 2)).collect()));
    ledgers.apply(
        QUEUE,
        &Change::PutBack(vec![(4, Tried { attempts: 1, failures: 1, due_ms: 2, rejected: false })]),
    );
    let bytes = ledgers.encode();
    assert!(bytes.len() < 700_000, "{} bytes for 300,000 records", bytes.len());
    assert_eq!(Ledgers::decode(&bytes).unwrap(), ledgers);
}

#[test]
fn changes_have_their_golden_bytes() {
    let changes = [
        Change::Open { born: 7, first: 300 },
        Change::Done(vec![(300, 302)]),
        Change::PutBack(vec![(303, Tried { attempts: 2, failures: 1, due_ms: 5, rejected: true })]),
        Change::Seek(1),
        Change::Close,
    ];
    let changes: Vec<_> = changes.into_iter().map(|change| (QueueId(Uuid::nil()), change)).collect();
    let bytes = encode_changes(&changes).unwrap();
    let id = [&[16u8][..], &[0; 16]].concat();
    let bodies: [&[u8]; 5] = [
        &[0, 7, 251, 44, 1],
        &[1, 1, 251, 44, 1, 251, 46, 1],
        &[2, 1, 251, 47, 1, 2, 1, 10, 1],
        &[3, 1],
        &[4],
    ];
    let golden = bodies.iter().fold(vec![5], |all, body| [all, id.clone(), body.to_vec()].concat());
    assert_eq!(bytes[12..], golden);
    assert_eq!(decode_changes(&bytes).unwrap(), changes);
}

#[test]
fn a_lease_is_good_for_its_holder_alone() {
    let mut partition = Partition::new(Terms { keyed: false, max_attempts: 0 });
    partition.happens(&Event::Write(1));
    partition.happens(&Event::Write(1));
    partition.receive(1, false);
    let (offset, lease) = partition.held[0];
    assert_eq!(partition.desk.check(offset, lease), Ok(()));
    assert_eq!(partition.desk.check(offset, lease + 1), Err(LeaseFault::Unknown));
    assert_eq!(partition.desk.check(1, lease), Err(LeaseFault::RanOut), "the lease is for another record");
    assert_eq!(partition.desk.check(9, lease), Err(LeaseFault::Unknown));
    partition.happens(&Event::Time(41));
    assert_eq!(partition.desk.check(offset, lease), Err(LeaseFault::RanOut));
    partition.happens(&Event::Failover);
    assert_eq!(partition.desk.check(offset, lease), Ok(()), "no other worker holds the record");
    partition.receive(2, false);
    assert_eq!(
        partition.desk.check(offset, lease),
        Err(LeaseFault::RanOut),
        "another worker holds the record"
    );
}

/// Goal: if a worker leases several records with one key, the last record of the key takes effect last,
/// however they are settled.
#[test]
fn records_of_a_key_that_came_together_come_again_together() {
    let begin = |keys: &[u8]| {
        let mut partition = Partition::new(Terms { keyed: true, max_attempts: 3 });
        keys.iter().for_each(|key| partition.happens(&Event::Write(*key)));
        partition.receive(10, true);
        let lease = partition.held[0].1;
        (partition, lease)
    };
    let offsets =
        |partition: &Partition| partition.held.iter().map(|(offset, _)| *offset).collect::<Vec<_>>();
    let (mut partition, lease) = begin(&[7, 8, 7, 7]);
    assert_eq!(offsets(&partition), [0, 2, 3, 1], "records should be grouped by key");
    partition.desk.put_back(0, 1_000, None, 1_000);
    assert_eq!(partition.desk.check(2, lease), Err(LeaseFault::Behind));
    assert_eq!(partition.desk.check(1, lease), Ok(()), "other keys should be unaffected");
    partition.held.clear();
    partition.receive(10, true);
    assert_eq!(offsets(&partition), [0], "a failed record should be redelivered alone");

    let (mut partition, _) = begin(&[7, 7]);
    let ran_out = partition.desk.look_at_clock(2_000);
    assert_eq!(ran_out.iter().map(|(offset, tried)| (*offset, tried.failures)).collect::<Vec<_>>(), [(0, 1)]);
}

/// Goal: a late acknowledgement cannot complete the last record of a key if an earlier record was reprocessed
/// after it.
#[test]
fn records_of_a_key_that_came_together_end_with_their_leader() {
    for failovers in 0..2 {
        let mut partition = Partition::new(Terms { keyed: true, max_attempts: 0 });
        [7, 7].iter().for_each(|key| partition.happens(&Event::Write(*key)));
        partition.receive(2, true);
        let (_, lease) = std::mem::take(&mut partition.held)[1];
        for event in [Event::Failover, Event::Receive(1, true), Event::Done(0), Event::Commit] {
            partition.happens(&event);
        }
        // A third leader does not know what the second leader delivered.
        (0..failovers).for_each(|_| partition.happens(&Event::Failover));
        assert_eq!(
            partition.desk.check(1, lease),
            Err(LeaseFault::RanOut),
            "after {failovers} more failovers"
        );
        partition.receive(2, true);
        assert_eq!(partition.held[0].0, 1, "the record should be redelivered after the earlier one");
    }
}

#[test]
fn records_that_came_alone_of_their_key_outlast_their_leader() {
    let mut partition = Partition::new(Terms { keyed: true, max_attempts: 0 });
    [7, 8].iter().for_each(|key| partition.happens(&Event::Write(*key)));
    partition.receive(2, true);
    let (_, lease) = partition.held[1];
    partition.happens(&Event::Failover);
    assert_eq!(partition.desk.check(1, lease), Ok(()), "the new leader has not read the record yet");
    partition.receive(1, true);
    assert_eq!(partition.desk.check(0, lease), Err(LeaseFault::RanOut), "another worker holds the record");
    assert_eq!(partition.desk.check(1, lease), Ok(()));
}

#[test]
fn leases_have_their_golden_numbers_and_those_of_older_brokers_end_in_keyed_queues() {
    let numbers = |keyed, last_lease| {
        let mut desk = Desk::new(&Ledger::default(), Terms { keyed, max_attempts: 0 }, last_lease);
        for (offset, key) in (0..).zip([7, 8, 8].map(Some)) {
            desk.take_in(Arrival { offset, key, due_ms: 0, expires_ms: i64::MAX, bytes: 1, record: None }, 0);
        }
        let wanted = |most| Wanted { most, bytes: 1_000, lease_ms: 1_000, in_order: true };
        [1, 2].map(|most| desk.hand_out(wanted(most), 0)[0].lease)
    };
    assert_eq!(numbers(false, 5 << 32), [0x5_0000_0001, 0x5_0000_0002]);
    assert_eq!(numbers(true, 5 << 32), [0x5_8000_0001, 0x5_0000_0002]);
    assert_eq!(numbers(true, 0x5_7fff_fffe), [0x5_ffff_ffff, 0x6_0000_0000]);

    let desk = Desk::new(&Ledger::default(), Terms { keyed: true, max_attempts: 0 }, 6 << 32);
    for lease in [0x5_0000_0001, 0x5_0000_0002] {
        assert_eq!(desk.check(0, lease), Err(LeaseFault::RanOut));
    }
}

#[test]
fn leases_end_when_their_queue_is_moved() {
    let mut partition = Partition::new(Terms { keyed: false, max_attempts: 0 });
    partition.happens(&Event::Write(1));
    partition.receive(1, false);
    let (offset, lease) = partition.held[0];
    partition.ledgers.apply(QUEUE, &Change::Seek(0));
    partition.happens(&Event::Failover);
    assert_eq!(
        partition.desk.check(offset, lease),
        Err(LeaseFault::RanOut),
        "the new dispatcher has not read the record yet"
    );
    partition.receive(0, false);
    assert_eq!(
        partition.desk.check(offset, lease),
        Err(LeaseFault::RanOut),
        "the record is ready for delivery"
    );
}

#[test]
fn a_record_that_somebody_had_is_told_from_one_that_still_waits() {
    let terms = Terms { keyed: false, max_attempts: 0 };
    let mut desk = Desk::new(&Ledger::default(), terms, 0);
    assert_eq!(desk.is_untouched(0), None, "the record has not been read yet");
    for offset in 0..3 {
        let arrival =
            Arrival { offset, key: None, due_ms: 100, expires_ms: i64::MAX, bytes: 1, record: None };
        desk.take_in(arrival, 0);
    }
    let untouched =
        |desk: &Desk| (0..3).map(|offset| desk.is_untouched(offset) == Some(true)).collect::<Vec<_>>();
    assert_eq!(untouched(&desk), [true; 3]);
    desk.look_at_clock(100);
    assert_eq!(untouched(&desk), [false; 3], "the records are due");
    let wanted = Wanted { most: 2, bytes: 1_000, lease_ms: 1_000, in_order: false };
    assert_eq!(desk.hand_out(wanted, 100).len(), 2);
    assert_eq!(untouched(&desk), [false; 3]);
    desk.release(0, 200, 100);
    desk.put_back(1, 200, None, 100);
    assert_eq!(
        untouched(&desk),
        [true, false, false],
        "the released record should be cancellable, and the failed record should not"
    );
}

#[test]
fn records_that_wait_for_their_topic_keep_no_others_back() {
    let mut desk = Desk::new(&Ledger::default(), Terms { keyed: false, max_attempts: 0 }, 0);
    let gone = TopicId(Uuid::from_u128(1));
    let wanted = Wanted { most: 1_000, bytes: usize::MAX, lease_ms: 1_000, in_order: false };
    for first in (0..200_000).step_by(1_000) {
        assert_eq!(desk.reads_from(), Some(first));
        for offset in first..first + 1_000 {
            let arrival =
                Arrival { offset, key: None, due_ms: 5, expires_ms: i64::MAX, bytes: 1, record: None };
            desk.take_in(arrival, 9);
        }
        for out in desk.hand_out(wanted, 9) {
            desk.set_aside(out.offset, out.lease, gone);
        }
    }
    assert!(desk.look_at_clock(9_000_000_000_000).is_empty() && !desk.is_ready());
    assert_eq!(desk.is_untouched(7), Some(true), "parked records should be cancellable");
    desk.cancel(7);
    desk.resume(gone, 10);
    desk.look_at_clock(10);
    let offsets: Vec<u64> = desk.hand_out(wanted, 10).iter().map(|out| out.offset).collect();
    assert_eq!(offsets, (0..1_001).filter(|offset| *offset != 7).collect::<Vec<_>>());
}

#[test]
fn a_queue_that_begins_again_has_everything_from_there_before_it() {
    let mut ledgers = Ledgers::default();
    ledgers.apply(QUEUE, &Change::Done(vec![(0, 5)]));
    assert!(ledgers.is_empty(), "the ack state has not been initialized");
    ledgers.apply(QUEUE, &Change::Open { born: 3, first: 10 });
    ledgers.apply(QUEUE, &Change::Open { born: 4, first: 0 });
    ledgers.apply(
        QUEUE,
        &Change::PutBack(vec![
            (12, Tried { attempts: 1, due_ms: 1, ..Tried::default() }),
            (9, Tried::default()),
        ]),
    );
    ledgers.apply(QUEUE, &Change::Done(vec![(10, 11), (13, 14)]));
    let ledger = ledgers.get(QUEUE).unwrap();
    assert_eq!((ledger.born, ledger.floor, ledger.open_until(20), ledger.tried.len()), (3, 11, 8, 1));
    ledgers.cut(13);
    assert_eq!(ledgers.get(QUEUE).unwrap().floor, 14);
    ledgers.apply(QUEUE, &Change::Seek(2));
    let ledger = ledgers.get(QUEUE).unwrap();
    assert_eq!((ledger.open_until(20), ledger.seeks), (18, 1));
    ledgers.apply(QUEUE, &Change::Close);
    assert!(ledgers.is_empty());
}

#[test]
fn records_that_were_removed_before_they_were_done_are_counted() {
    let mut desk = Desk::new(&Ledger::default(), Terms { keyed: false, max_attempts: 0 }, 0);
    for offset in 0..10 {
        desk.take_in(
            Arrival { offset, key: None, due_ms: 0, expires_ms: i64::MAX, bytes: 1, record: None },
            1,
        );
    }
    let wanted = Wanted { most: 3, bytes: 1_000, lease_ms: 1_000, in_order: false };
    for out in desk.hand_out(wanted, 1) {
        desk.leave(out.offset, out.lease);
    }
    desk.cut(5, 1);
    assert_eq!(desk.lost(), 2, "three of the five removed records were acknowledged");
    desk.cut(30, 9);
    assert_eq!((desk.lost(), desk.lost_ms()), (27, 9), "unread records should count as lost too");
    desk.cut(30, 20);
    assert_eq!(desk.lost_ms(), 9);
}

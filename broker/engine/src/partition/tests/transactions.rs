//! Model check of transactions: despite delayed, duplicated or lost requests, a transaction is visible in all
//! of its partitions or in none, and fenced producers cannot write.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use uuid::Uuid;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicId, TopicIdPartition};
use wire::record::ProducerStamp;

use crate::partition::{TransactionEnd, Transactions as InPartition};
use crate::transaction::*;

const ID: &str = "mover";

fn at(partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(partition) }
}

/// The next step in a model producer's script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Doing {
    Begins,
    Writes { transaction: u8, partition: u8 },
    Ends { transaction: u8 },
    Over,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Producer {
    doing: Doing,
    identity: Option<Identity>,
}

/// An in-flight request, which may be delivered late or more than once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sent {
    /// An end-transaction request to the metadata group, for which the producer already has a response.
    End {
        by: Identity,
        after: u64,
        outcome: Outcome,
        renews: bool,
    },
    Open {
        partition: u8,
        by: Identity,
        number: u64,
    },
    Write {
        partition: u8,
        by: Identity,
        record: (u8, u8),
    },
    Mark {
        partition: u8,
        by: Identity,
        number: u64,
        outcome: Outcome,
    },
}

#[derive(Debug, Clone)]
struct Partition {
    transactions: InPartition,
    /// For each record, its producer and the transaction that it belongs to. Markers are `None`.
    log: Vec<Option<(Identity, (u8, u8))>>,
}

#[derive(Debug, Clone)]
struct World {
    registry: Transactions,
    next: u64,
    partitions: [Partition; 2],
    producers: [Producer; 2],
    sent: BTreeSet<Sent>,
    /// The outcome that each producer was given for each of its transactions.
    told: BTreeMap<(u8, u8), Outcome>,
    timed_out: bool,
    /// True if the producer epoch is bumped after every transaction.
    renews: bool,
}

impl World {
    fn new(renews: bool) -> Self {
        let partition = Partition { transactions: InPartition::default(), log: Vec::new() };
        let producer = Producer { doing: Doing::Begins, identity: None };
        Self {
            registry: Transactions::default(),
            next: 1,
            partitions: [partition.clone(), partition],
            producers: [producer.clone(), producer],
            sent: BTreeSet::new(),
            told: BTreeMap::new(),
            timed_out: false,
            renews,
        }
    }

    fn apply(&mut self, command: &TransactionCommand) -> Result<TransactionReply, TransactionError> {
        self.registry.apply(ID, command, &[], &mut self.next).map(|(reply, _)| reply)
    }

    /// Returns the number of the last ended transaction, which a new request refers to.
    fn ended(&self) -> u64 {
        self.registry.get(ID).map_or(0, |one| one.ended)
    }

    /// Returns all states that are reachable in one step.
    fn steps(&self) -> Vec<Self> {
        let mut next = Vec::new();
        for who in 0..2 {
            next.extend(self.acts(who));
        }
        for who in 0..2 {
            next.extend(self.dies(who));
        }
        for sent in &self.sent {
            // The request stays in flight, because any request may be delivered again.
            next.extend(self.arrives(*sent));
        }
        if let Some(one) = self.registry.get(ID) {
            if let (State::Open { number, .. }, false) = (&one.state, self.timed_out) {
                let mut late = self.clone();
                late.apply(&TransactionCommand::TimeOut { number: *number, time_ms: 0 }).unwrap();
                late.timed_out = true;
                next.push(late);
            }
            if let State::Ending { number, outcome, producer, partitions } = &one.state {
                for left in partitions {
                    let partition = u8::try_from(left.partition.0).unwrap();
                    let mark = Sent::Mark { partition, by: *producer, number: *number, outcome: *outcome };
                    let mut marked = self.clone();
                    marked.sent.insert(mark);
                    marked.take(mark);
                    next.push(marked);
                }
            }
        }
        next
    }

    fn acts(&self, who: usize) -> Option<Self> {
        let mut world = self.clone();
        let Producer { doing, identity } = self.producers[who].clone();
        let number = u8::try_from(who).unwrap();
        let after = match (doing, identity) {
            // The second producer can take over at any time.
            (Doing::Begins, _) => {
                let begin =
                    TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms: 0, request: None };
                match world.apply(&begin).unwrap() {
                    TransactionReply::Begun(identity) => {
                        world.producers[who].identity = Some(identity);
                        Doing::Writes { transaction: 0, partition: 0 }
                    }
                    _ => Doing::Begins,
                }
            }
            (Doing::Writes { transaction, partition }, Some(by)) => {
                let join = TransactionCommand::Join {
                    by,
                    after: world.ended(),
                    partitions: vec![at(partition.into())],
                    time_ms: 0,
                };
                match world.apply(&join) {
                    Ok(TransactionReply::Open { number: opened }) => {
                        world.sent.insert(Sent::Open { partition, by, number: opened });
                        let write = Sent::Write { partition, by, record: (number, transaction) };
                        world.sent.insert(write);
                        // The producer continues only once its record is stored.
                        world.take(Sent::Open { partition, by, number: opened });
                        if !world.take(write) {
                            Doing::Over
                        } else if partition == 0 {
                            Doing::Writes { transaction, partition: 1 }
                        } else {
                            Doing::Ends { transaction }
                        }
                    }
                    Ok(_) => return None,
                    Err(_) => Doing::Over,
                }
            }
            (Doing::Ends { transaction }, Some(by)) => {
                // The first transaction commits and the second one aborts.
                let outcome = if transaction == 0 { Outcome::Commit } else { Outcome::Abort };
                let (after, renews) = (world.ended(), self.renews);
                match world.apply(&TransactionCommand::End { by, after, outcome, renews, time_ms: 0 }) {
                    Ok(reply) => {
                        assert_eq!(matches!(reply, TransactionReply::Begun(_)), renews);
                        if let TransactionReply::Begun(next) = reply {
                            world.producers[who].identity = Some(next);
                        }
                        // The request may be retried at any later time.
                        world.sent.insert(Sent::End { by, after, outcome, renews });
                        world.told.insert((number, transaction), outcome);
                        if transaction == 0 && who == 0 {
                            Doing::Writes { transaction: 1, partition: 0 }
                        } else {
                            Doing::Over
                        }
                    }
                    Err(_) => Doing::Over,
                }
            }
            _ => return None,
        };
        world.producers[who].doing = after;
        Some(world)
    }

    /// Crashes a producer before its record reaches the partition. The record arrives later or never.
    fn dies(&self, who: usize) -> Option<Self> {
        let (Doing::Writes { transaction, partition }, Some(by)) =
            (self.producers[who].doing, self.producers[who].identity)
        else {
            return None;
        };
        let mut world = self.clone();
        let join = TransactionCommand::Join {
            by,
            after: world.ended(),
            partitions: vec![at(partition.into())],
            time_ms: 0,
        };
        if let Ok(TransactionReply::Open { number }) = world.apply(&join) {
            world.sent.insert(Sent::Open { partition, by, number });
            let record = (u8::try_from(who).unwrap(), transaction);
            world.sent.insert(Sent::Write { partition, by, record });
        }
        world.producers[who].doing = Doing::Over;
        Some(world)
    }

    fn arrives(&self, sent: Sent) -> Option<Self> {
        let mut world = self.clone();
        world.take(sent);
        Some(world)
    }

    /// Delivers a request to its destination. Returns false if it is rejected.
    fn take(&mut self, sent: Sent) -> bool {
        match sent {
            Sent::End { by, after, outcome, renews } => {
                self.apply(&TransactionCommand::End { by, after, outcome, renews, time_ms: 0 }).is_ok()
            }
            Sent::Open { partition, by, number } => {
                self.partitions[usize::from(partition)].transactions.begin(by, number, 0)
            }
            Sent::Write { partition, by, record } => {
                let here = &mut self.partitions[usize::from(partition)];
                if here.log.contains(&Some((by, record))) {
                    // The sequence number identifies the record as a duplicate.
                    return true;
                }
                let stamp = ProducerStamp { id: by.id, epoch: by.epoch, first_sequence: 0, last_sequence: 0 };
                let is_refused = here.transactions.refusal(&stamp, true).is_some();
                if !is_refused {
                    here.transactions.note(by.id, Offset(here.log.len() as u64));
                    here.log.push(Some((by, record)));
                }
                !is_refused
            }
            Sent::Mark { partition, by, number, outcome } => {
                let here = &mut self.partitions[usize::from(partition)];
                let end = TransactionEnd::new(by, number, outcome, 0).unwrap();
                let marker = here.transactions.first_of(&end).map(|_| Offset(here.log.len() as u64));
                here.transactions.end(&end, marker, 0);
                here.log.extend(marker.map(|_| None));
                self.registry.mark(&[(number, at(partition.into()))]);
                true
            }
        }
    }

    /// Returns the records that `read_committed` consumers of a partition see.
    fn committed(&self, partition: usize) -> BTreeSet<(u8, u8)> {
        let here = &self.partitions[partition];
        let end = here.transactions.stable(Offset(here.log.len() as u64)).0;
        let is_aborted = |offset: u64, id: ProducerId| {
            let aborted = here.transactions.aborted().iter();
            aborted.clone().any(|one| one.producer == id && (one.first..one.last).contains(&offset))
        };
        let shown = (0..end).zip(&here.log).filter_map(|(offset, record)| Some((offset, (*record)?)));
        shown.filter(|(offset, (by, _))| !is_aborted(*offset, by.id)).map(|(_, (_, record))| record).collect()
    }

    fn check(&self) {
        let seen = [self.committed(0), self.committed(1)];
        let is_over = self.registry.get(ID).is_none_or(|one| one.state.number().is_none());
        for (transaction, outcome) in &self.told {
            for seen in &seen {
                let is_seen = seen.contains(transaction);
                assert!(!is_seen || *outcome == Outcome::Commit, "an aborted record is visible: {self:#?}");
                assert!(
                    is_seen || !is_over || *outcome == Outcome::Abort,
                    "a committed record is missing: {self:#?}"
                );
            }
        }
        for record in seen.iter().flatten() {
            assert!(self.told.contains_key(record), "an uncommitted record is visible: {self:#?}");
        }
    }

    fn key(&self) -> String {
        let partitions = self.partitions.each_ref().map(|here| (&here.log, &here.transactions));
        format!(
            "{:?}",
            (self.registry.get(ID), partitions, &self.producers, &self.sent, &self.told, self.timed_out)
        )
    }
}

#[test]
fn no_order_of_events_tears_a_transaction() {
    for renews in [false, true] {
        search(renews);
    }
}

fn search(renews: bool) {
    let (mut seen, mut open) = (HashSet::new(), vec![World::new(renews)]);
    while let Some(world) = open.pop() {
        for next in world.steps() {
            if seen.insert(crc_of(&next.key())) {
                next.check();
                open.push(next);
            }
        }
        if seen.len() > STATES_MAX {
            break;
        }
    }
    assert!(seen.len() > 1_500, "explored only {} states", seen.len());
}

/// Enough to cover all event orders for one producer and many with its successor. Takes a few seconds in a
/// debug build.
const STATES_MAX: usize = 60_000;

fn crc_of(text: &str) -> (u32, u32) {
    let (head, tail) = text.as_bytes().split_at(text.len() / 2);
    (crc32c::crc32c(head), crc32c::crc32c(tail))
}

#[test]
fn a_producer_that_goes_on_after_an_error_is_known_and_another_one_fences_it() {
    let (mut registry, mut next) = (Transactions::default(), 1);
    let mut begin = |known| {
        let command = TransactionCommand::Begin { known, timeout_ms: 1, time_ms: 0, request: None };
        registry.apply(ID, &command, &[], &mut next).map(|(reply, _)| reply)
    };
    let identity = |epoch| Identity { id: ProducerId(1), epoch };
    assert_eq!(begin(None), Ok(TransactionReply::Begun(identity(0))));
    assert_eq!(begin(Some(identity(0))), Ok(TransactionReply::Begun(identity(1))));
    assert_eq!(
        begin(Some(identity(0))),
        Ok(TransactionReply::Begun(identity(1))),
        "a retry gets the same response"
    );
    assert_eq!(begin(None), Ok(TransactionReply::Begun(identity(2))));
    assert_eq!(begin(Some(identity(1))), Err(TransactionError::Fenced));
}

#[test]
fn epochs_that_are_used_up_are_followed_by_a_new_id() {
    let (mut registry, mut next) = (Transactions::default(), 1);
    let begin = TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms: 0, request: None };
    let mut last = None;
    for _ in 0..i32::from(i16::MAX) {
        last = registry.apply(ID, &begin, &[], &mut next).ok();
    }
    let last = last.map(|(reply, _)| reply);
    assert_eq!(last, Some(TransactionReply::Begun(Identity { id: ProducerId(1), epoch: 32_766 })));
    let (reply, _) = registry.apply(ID, &begin, &[], &mut next).unwrap();
    assert_eq!(reply, TransactionReply::Begun(Identity { id: ProducerId(2), epoch: 0 }));
}

#[test]
fn ids_that_were_unused_for_longest_are_forgotten_and_open_ones_stay() {
    let (mut registry, mut next) = (Transactions::default(), 1);
    let mut ids = Vec::new();
    for n in 0..=IDS_MAX {
        let time_ms = i64::try_from(n).unwrap();
        let begin = TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms, request: None };
        let (reply, _) = registry.apply(&n.to_string(), &begin, &[], &mut next).unwrap();
        let TransactionReply::Begun(by) = reply else { panic!("{reply:?}") };
        if n == 0 {
            let join = TransactionCommand::Join { by, after: 0, partitions: vec![at(0)], time_ms };
            registry.apply("0", &join, &[], &mut next).unwrap();
        }
        ids.push(n.to_string());
    }
    let known = |n: usize| registry.get(&ids[n]).is_some();
    assert_eq!((known(0), known(1), known(IDS_MAX)), (true, false, true));
    assert_eq!(registry.iter().count(), IDS_MAX + 1 - IDS_MAX / 16);
}

#[test]
fn a_producer_with_an_epoch_for_each_transaction_may_ask_again_how_it_ended() {
    let (mut registry, mut next) = (Transactions::default(), 1);
    let mut apply = |command| registry.apply(ID, &command, &[], &mut next).map(|(reply, _)| reply);
    let identity = |epoch| Identity { id: ProducerId(1), epoch };
    let end = |epoch, after, outcome| {
        let by = identity(epoch);
        TransactionCommand::End { by, after, outcome, renews: true, time_ms: 0 }
    };
    let is_now = |epoch| Ok(TransactionReply::Begun(identity(epoch)));
    let (commit, abort) = (Outcome::Commit, Outcome::Abort);
    assert_eq!(
        apply(TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms: 0, request: None }),
        is_now(0)
    );
    assert_eq!(
        apply(end(0, 0, commit)),
        Err(TransactionError::NotOpen),
        "an empty transaction cannot be committed"
    );
    let join = TransactionCommand::Join { by: identity(0), after: 0, partitions: Vec::new(), time_ms: 0 };
    let Ok(TransactionReply::Open { number }) = apply(join) else { panic!("transaction should open") };
    assert_eq!(apply(end(0, 0, commit)), is_now(1));
    assert_eq!(apply(end(0, number, commit)), is_now(1), "a retry gets the same response");
    assert_eq!(apply(end(0, number, abort)), Err(TransactionError::Fenced));
    assert_eq!(apply(end(1, number, commit)), Err(TransactionError::NotOpen));
    // An abort succeeds even if nothing was written.
    assert_eq!(apply(end(1, number, abort)), is_now(2));
    assert_eq!(apply(end(1, number, abort)), is_now(2), "a retry gets the same response");
}

//! Model check of transactions: despite delayed, duplicated or lost requests, a transaction is visible in all
//! of its partitions or in none, and fenced producers cannot write.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use uuid::Uuid;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicId, TopicIdPartition};
use wire::record::ProducerStamp;

use crate::partition::{PartitionTransactions, TransactionEnd};
use crate::transaction::*;

const TRANSACTIONAL_ID: &str = "mover";

fn topic_partition(partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(partition) }
}

/// The next step in a model producer's script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum ProducerStep {
    Init,
    Write { transaction: u8, partition: u8 },
    End { transaction: u8 },
    Finished,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ModelProducer {
    step: ProducerStep,
    identity: Option<ProducerIdentity>,
}

/// An in-flight request, which may be delivered late or more than once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InFlightRequest {
    /// An end-transaction request to the metadata group, for which the producer already has a response.
    End {
        producer: ProducerIdentity,
        after: u64,
        outcome: TxnOutcome,
        bumps_epoch: bool,
    },
    Open {
        partition: u8,
        producer: ProducerIdentity,
        number: u64,
    },
    Write {
        partition: u8,
        producer: ProducerIdentity,
        record: (u8, u8),
    },
    WriteMarker {
        partition: u8,
        producer: ProducerIdentity,
        number: u64,
        outcome: TxnOutcome,
    },
}

#[derive(Debug, Clone)]
struct ModelPartition {
    transactions: PartitionTransactions,
    /// For each record, its producer and the transaction that it belongs to. Markers are `None`.
    log: Vec<Option<(ProducerIdentity, (u8, u8))>>,
}

#[derive(Debug, Clone)]
struct ModelState {
    registry: TransactionRegistry,
    next: u64,
    partitions: [ModelPartition; 2],
    producers: [ModelProducer; 2],
    in_flight: BTreeSet<InFlightRequest>,
    /// The outcome that each producer was given for each of its transactions.
    outcomes: BTreeMap<(u8, u8), TxnOutcome>,
    timed_out: bool,
    /// True if the producer epoch is bumped after every transaction.
    bumps_epoch: bool,
}

impl ModelState {
    fn new(bumps_epoch: bool) -> Self {
        let partition = ModelPartition { transactions: PartitionTransactions::default(), log: Vec::new() };
        let producer = ModelProducer { step: ProducerStep::Init, identity: None };
        Self {
            registry: TransactionRegistry::default(),
            next: 1,
            partitions: [partition.clone(), partition],
            producers: [producer.clone(), producer],
            in_flight: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            timed_out: false,
            bumps_epoch,
        }
    }

    fn apply(&mut self, command: &TransactionCommand) -> Result<TransactionReply, TransactionError> {
        self.registry.apply(TRANSACTIONAL_ID, command, &[], &mut self.next).map(|(reply, _)| reply)
    }

    /// Returns the number of the last ended transaction, which a new request refers to.
    fn last_ended(&self) -> u64 {
        self.registry.get(TRANSACTIONAL_ID).map_or(0, |txn| txn.last_ended)
    }

    /// Returns all states that are reachable in one step.
    fn successors(&self) -> Vec<Self> {
        let mut next = Vec::new();
        for index in 0..2 {
            next.extend(self.step_producer(index));
        }
        for index in 0..2 {
            next.extend(self.crash_producer(index));
        }
        for request in &self.in_flight {
            // The request stays in flight, because any request may be delivered again.
            next.extend(self.after_delivery(*request));
        }
        if let Some(txn) = self.registry.get(TRANSACTIONAL_ID) {
            if let (TxnState::Open { number, .. }, false) = (&txn.state, self.timed_out) {
                let mut late = self.clone();
                late.apply(&TransactionCommand::TimeOut { number: *number, time_ms: 0 }).unwrap();
                late.timed_out = true;
                next.push(late);
            }
            if let TxnState::Ending { number, outcome, producer, partitions } = &txn.state {
                for pending in partitions {
                    let partition = u8::try_from(pending.partition.0).unwrap();
                    let mark = InFlightRequest::WriteMarker {
                        partition,
                        producer: *producer,
                        number: *number,
                        outcome: *outcome,
                    };
                    let mut marked = self.clone();
                    marked.in_flight.insert(mark);
                    marked.deliver(mark);
                    next.push(marked);
                }
            }
        }
        next
    }

    fn step_producer(&self, index: usize) -> Option<Self> {
        let mut state = self.clone();
        let ModelProducer { step, identity } = self.producers[index].clone();
        let number = u8::try_from(index).unwrap();
        let after = match (step, identity) {
            // The second producer can take over at any time.
            (ProducerStep::Init, _) => {
                let begin = TransactionCommand::InitProducer {
                    previous: None,
                    timeout_ms: 1,
                    time_ms: 0,
                    request_checksum: None,
                };
                match state.apply(&begin).unwrap() {
                    TransactionReply::Initialized(identity) => {
                        state.producers[index].identity = Some(identity);
                        ProducerStep::Write { transaction: 0, partition: 0 }
                    }
                    _ => ProducerStep::Init,
                }
            }
            (ProducerStep::Write { transaction, partition }, Some(producer)) => {
                let join = TransactionCommand::AddPartitions {
                    producer,
                    last_ended: state.last_ended(),
                    partitions: vec![topic_partition(partition.into())],
                    time_ms: 0,
                };
                match state.apply(&join) {
                    Ok(TransactionReply::Open { number: opened }) => {
                        state.in_flight.insert(InFlightRequest::Open { partition, producer, number: opened });
                        let write =
                            InFlightRequest::Write { partition, producer, record: (number, transaction) };
                        state.in_flight.insert(write);
                        // The producer continues only once its record is stored.
                        state.deliver(InFlightRequest::Open { partition, producer, number: opened });
                        if !state.deliver(write) {
                            ProducerStep::Finished
                        } else if partition == 0 {
                            ProducerStep::Write { transaction, partition: 1 }
                        } else {
                            ProducerStep::End { transaction }
                        }
                    }
                    Ok(_) => return None,
                    Err(_) => ProducerStep::Finished,
                }
            }
            (ProducerStep::End { transaction }, Some(producer)) => {
                // The first transaction commits and the second one aborts.
                let outcome = if transaction == 0 { TxnOutcome::Commit } else { TxnOutcome::Abort };
                let (after, bumps_epoch) = (state.last_ended(), self.bumps_epoch);
                match state.apply(&TransactionCommand::End {
                    producer,
                    last_ended: after,
                    outcome,
                    bump_epoch: bumps_epoch,
                    time_ms: 0,
                }) {
                    Ok(reply) => {
                        assert_eq!(matches!(reply, TransactionReply::Initialized(_)), bumps_epoch);
                        if let TransactionReply::Initialized(next) = reply {
                            state.producers[index].identity = Some(next);
                        }
                        // The request may be retried at any later time.
                        state.in_flight.insert(InFlightRequest::End {
                            producer,
                            after,
                            outcome,
                            bumps_epoch,
                        });
                        state.outcomes.insert((number, transaction), outcome);
                        if transaction == 0 && index == 0 {
                            ProducerStep::Write { transaction: 1, partition: 0 }
                        } else {
                            ProducerStep::Finished
                        }
                    }
                    Err(_) => ProducerStep::Finished,
                }
            }
            _ => return None,
        };
        state.producers[index].step = after;
        Some(state)
    }

    /// Crashes a producer before its record reaches the partition. The record arrives later or never.
    fn crash_producer(&self, index: usize) -> Option<Self> {
        let (ProducerStep::Write { transaction, partition }, Some(producer)) =
            (self.producers[index].step, self.producers[index].identity)
        else {
            return None;
        };
        let mut state = self.clone();
        let join = TransactionCommand::AddPartitions {
            producer,
            last_ended: state.last_ended(),
            partitions: vec![topic_partition(partition.into())],
            time_ms: 0,
        };
        if let Ok(TransactionReply::Open { number }) = state.apply(&join) {
            state.in_flight.insert(InFlightRequest::Open { partition, producer, number });
            let record = (u8::try_from(index).unwrap(), transaction);
            state.in_flight.insert(InFlightRequest::Write { partition, producer, record });
        }
        state.producers[index].step = ProducerStep::Finished;
        Some(state)
    }

    fn after_delivery(&self, request: InFlightRequest) -> Option<Self> {
        let mut state = self.clone();
        state.deliver(request);
        Some(state)
    }

    /// Delivers a request to its destination. Returns false if it is rejected.
    fn deliver(&mut self, request: InFlightRequest) -> bool {
        match request {
            InFlightRequest::End { producer, after, outcome, bumps_epoch } => self
                .apply(&TransactionCommand::End {
                    producer,
                    last_ended: after,
                    outcome,
                    bump_epoch: bumps_epoch,
                    time_ms: 0,
                })
                .is_ok(),
            InFlightRequest::Open { partition, producer, number } => {
                self.partitions[usize::from(partition)].transactions.begin(producer, number, 0)
            }
            InFlightRequest::Write { partition, producer, record } => {
                let local = &mut self.partitions[usize::from(partition)];
                if local.log.contains(&Some((producer, record))) {
                    // The sequence number identifies the record as a duplicate.
                    return true;
                }
                let stamp = ProducerStamp {
                    id: producer.id,
                    epoch: producer.epoch,
                    first_sequence: 0,
                    last_sequence: 0,
                };
                let is_rejected = local.transactions.check_batch(&stamp, true).is_some();
                if !is_rejected {
                    local.transactions.record_batch(producer.id, Offset(local.log.len() as u64));
                    local.log.push(Some((producer, record)));
                }
                !is_rejected
            }
            InFlightRequest::WriteMarker { partition, producer, number, outcome } => {
                let local = &mut self.partitions[usize::from(partition)];
                let end = TransactionEnd::new(producer, number, outcome, 0).unwrap();
                let marker = local.transactions.first_offset(&end).map(|_| Offset(local.log.len() as u64));
                local.transactions.end(&end, marker, 0);
                local.log.extend(marker.map(|_| None));
                self.registry.on_markers_written(&[(number, topic_partition(partition.into()))]);
                true
            }
        }
    }

    /// Returns the records that `read_committed` consumers of a partition see.
    fn committed(&self, partition: usize) -> BTreeSet<(u8, u8)> {
        let local = &self.partitions[partition];
        let end = local.transactions.stable_offset(Offset(local.log.len() as u64)).0;
        let is_aborted = |offset: u64, id: ProducerId| {
            let aborted = local.transactions.aborted().values();
            aborted.clone().any(|txn| txn.producer == id && (txn.first..txn.last).contains(&offset))
        };
        let visible = (0..end).zip(&local.log).filter_map(|(offset, record)| Some((offset, (*record)?)));
        visible
            .filter(|(offset, (producer, _))| !is_aborted(*offset, producer.id))
            .map(|(_, (_, record))| record)
            .collect()
    }

    fn check_invariants(&self) {
        let seen = [self.committed(0), self.committed(1)];
        let is_over = self.registry.get(TRANSACTIONAL_ID).is_none_or(|txn| txn.state.number().is_none());
        for (transaction, outcome) in &self.outcomes {
            for seen in &seen {
                let is_seen = seen.contains(transaction);
                assert!(
                    !is_seen || *outcome == TxnOutcome::Commit,
                    "an aborted record is visible: {self:#?}"
                );
                assert!(
                    is_seen || !is_over || *outcome == TxnOutcome::Abort,
                    "a committed record is missing: {self:#?}"
                );
            }
        }
        for record in seen.iter().flatten() {
            assert!(self.outcomes.contains_key(record), "an uncommitted record is visible: {self:#?}");
        }
    }

    fn key(&self) -> String {
        let partitions = self.partitions.each_ref().map(|local| (&local.log, &local.transactions));
        format!(
            "{:?}",
            (
                self.registry.get(TRANSACTIONAL_ID),
                partitions,
                &self.producers,
                &self.in_flight,
                &self.outcomes,
                self.timed_out
            )
        )
    }
}

#[test]
fn transactions_are_atomic_under_any_event_order() {
    for bumps_epoch in [false, true] {
        explore_states(bumps_epoch);
    }
}

fn explore_states(bumps_epoch: bool) {
    let (mut seen, mut frontier) = (HashSet::new(), vec![ModelState::new(bumps_epoch)]);
    while let Some(state) = frontier.pop() {
        for next in state.successors() {
            if seen.insert(fingerprint(&next.key())) {
                next.check_invariants();
                frontier.push(next);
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

fn fingerprint(text: &str) -> (u32, u32) {
    let (head, tail) = text.as_bytes().split_at(text.len() / 2);
    (crc32c::crc32c(head), crc32c::crc32c(tail))
}

#[test]
fn producer_reinit_is_idempotent_and_new_instance_fences_it() {
    let (mut registry, mut next) = (TransactionRegistry::default(), 1);
    let mut begin = |known| {
        let command = TransactionCommand::InitProducer {
            previous: known,
            timeout_ms: 1,
            time_ms: 0,
            request_checksum: None,
        };
        registry.apply(TRANSACTIONAL_ID, &command, &[], &mut next).map(|(reply, _)| reply)
    };
    let identity = |epoch| ProducerIdentity { id: ProducerId(1), epoch };
    assert_eq!(begin(None), Ok(TransactionReply::Initialized(identity(0))));
    assert_eq!(begin(Some(identity(0))), Ok(TransactionReply::Initialized(identity(1))));
    assert_eq!(
        begin(Some(identity(0))),
        Ok(TransactionReply::Initialized(identity(1))),
        "a retry gets the same response"
    );
    assert_eq!(begin(None), Ok(TransactionReply::Initialized(identity(2))));
    assert_eq!(begin(Some(identity(1))), Err(TransactionError::Fenced));
}

#[test]
fn epoch_exhaustion_allocates_new_producer_id() {
    let (mut registry, mut next) = (TransactionRegistry::default(), 1);
    let begin = TransactionCommand::InitProducer {
        previous: None,
        timeout_ms: 1,
        time_ms: 0,
        request_checksum: None,
    };
    let mut last = None;
    for _ in 0..i32::from(i16::MAX) {
        last = registry.apply(TRANSACTIONAL_ID, &begin, &[], &mut next).ok();
    }
    let last = last.map(|(reply, _)| reply);
    assert_eq!(
        last,
        Some(TransactionReply::Initialized(ProducerIdentity { id: ProducerId(1), epoch: 32_766 }))
    );
    let (reply, _) = registry.apply(TRANSACTIONAL_ID, &begin, &[], &mut next).unwrap();
    assert_eq!(reply, TransactionReply::Initialized(ProducerIdentity { id: ProducerId(2), epoch: 0 }));
}

#[test]
fn least_recently_used_ids_are_evicted_unless_open() {
    let (mut registry, mut next) = (TransactionRegistry::default(), 1);
    let mut ids = Vec::new();
    for n in 0..=MAX_TRANSACTIONAL_IDS {
        let time_ms = i64::try_from(n).unwrap();
        let begin = TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 1,
            time_ms,
            request_checksum: None,
        };
        let (reply, _) = registry.apply(&n.to_string(), &begin, &[], &mut next).unwrap();
        let TransactionReply::Initialized(producer) = reply else { panic!("{reply:?}") };
        if n == 0 {
            let join = TransactionCommand::AddPartitions {
                producer,
                last_ended: 0,
                partitions: vec![topic_partition(0)],
                time_ms,
            };
            registry.apply("0", &join, &[], &mut next).unwrap();
        }
        ids.push(n.to_string());
    }
    let known = |n: usize| registry.get(&ids[n]).is_some();
    assert_eq!((known(0), known(1), known(MAX_TRANSACTIONAL_IDS)), (true, false, true));
    assert_eq!(registry.iter().count(), MAX_TRANSACTIONAL_IDS + 1 - MAX_TRANSACTIONAL_IDS / 16);
}

#[test]
fn end_transaction_with_epoch_bump_is_idempotent() {
    let (mut registry, mut next) = (TransactionRegistry::default(), 1);
    let mut apply =
        |command| registry.apply(TRANSACTIONAL_ID, &command, &[], &mut next).map(|(reply, _)| reply);
    let identity = |epoch| ProducerIdentity { id: ProducerId(1), epoch };
    let end = |epoch, after, outcome| {
        let producer = identity(epoch);
        TransactionCommand::End { producer, last_ended: after, outcome, bump_epoch: true, time_ms: 0 }
    };
    let begun_with_epoch = |epoch| Ok(TransactionReply::Initialized(identity(epoch)));
    let (commit, abort) = (TxnOutcome::Commit, TxnOutcome::Abort);
    assert_eq!(
        apply(TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 1,
            time_ms: 0,
            request_checksum: None
        }),
        begun_with_epoch(0)
    );
    assert_eq!(
        apply(end(0, 0, commit)),
        Err(TransactionError::NotOpen),
        "an empty transaction cannot be committed"
    );
    let join = TransactionCommand::AddPartitions {
        producer: identity(0),
        last_ended: 0,
        partitions: Vec::new(),
        time_ms: 0,
    };
    let Ok(TransactionReply::Open { number }) = apply(join) else { panic!("transaction should open") };
    assert_eq!(apply(end(0, 0, commit)), begun_with_epoch(1));
    assert_eq!(apply(end(0, number, commit)), begun_with_epoch(1), "a retry gets the same response");
    assert_eq!(apply(end(0, number, abort)), Err(TransactionError::Fenced));
    assert_eq!(apply(end(1, number, commit)), Err(TransactionError::NotOpen));
    // An abort succeeds even if nothing was written.
    assert_eq!(apply(end(1, number, abort)), begun_with_epoch(2));
    assert_eq!(apply(end(1, number, abort)), begun_with_epoch(2), "a retry gets the same response");
}

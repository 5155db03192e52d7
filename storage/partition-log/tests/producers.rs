//! Compares the producer state with a naive reference model, and tests it against a network that delays,
//! duplicates and loses packets.

use std::collections::{BTreeMap, VecDeque};

use partition_log::{LogStateSnapshot, MAX_TRACKED_BATCHES, ProducerStateTable, SequenceCheckResult};
use proptest::prelude::*;
use wire::ids::{Offset, ProducerId};
use wire::record::ProducerStamp;

/// All batches that a producer wrote in its latest epoch, as (first sequence, last sequence, base offset).
#[derive(Debug, Default)]
struct ProducerHistory {
    epoch: u16,
    batches: Vec<(u32, u32, u64)>,
    last_ms: i64,
}

/// The reference model, which keeps every batch of each producer.
#[derive(Debug, Default)]
struct ReferenceModel(BTreeMap<u64, ProducerHistory>);

impl ReferenceModel {
    fn check(&self, stamp: &ProducerStamp) -> SequenceCheckResult {
        let is_first = stamp.first_sequence == 0;
        let Some(history) = self.0.get(&stamp.id.0) else {
            return if is_first { SequenceCheckResult::Append } else { SequenceCheckResult::UnknownProducer };
        };
        if stamp.epoch < history.epoch {
            return SequenceCheckResult::Fenced { current: history.epoch };
        }
        if stamp.epoch > history.epoch {
            return if is_first {
                SequenceCheckResult::Append
            } else {
                SequenceCheckResult::OutOfOrder { expected: 0 }
            };
        }
        let recent = history.batches.iter().rev().take(MAX_TRACKED_BATCHES);
        let same =
            |batch: &&(u32, u32, u64)| (batch.0, batch.1) == (stamp.first_sequence, stamp.last_sequence);
        if let Some(batch) = recent.clone().find(same) {
            return SequenceCheckResult::Duplicate { base_offset: Offset(batch.2) };
        }
        let expected = history.batches.last().unwrap().1 + 1;
        if stamp.first_sequence == expected {
            SequenceCheckResult::Append
        } else {
            SequenceCheckResult::OutOfOrder { expected }
        }
    }

    fn record(&mut self, stamp: &ProducerStamp, offset: u64, now_ms: i64) {
        let history = self.0.entry(stamp.id.0).or_default();
        if history.epoch != stamp.epoch {
            *history = ProducerHistory { epoch: stamp.epoch, ..ProducerHistory::default() };
        }
        history.batches.push((stamp.first_sequence, stamp.last_sequence, offset));
        history.last_ms = now_ms;
    }
}

#[derive(Debug, Clone)]
enum ProducerTestOperation {
    /// A batch from some producer, at or near its current epoch and next sequence number.
    Batch { id: u64, epoch: i32, sequence_delta: i64, len: u32 },
    /// A retry of one of the producer's latest batches.
    Retry { id: u64, back: usize },
    /// Expires the producers that have been idle for this long.
    Expire { idle_ms: i64 },
    /// The state round-trips through a snapshot, as in a restart or an installation on another replica.
    Snapshot,
}

fn step() -> impl Strategy<Value = ProducerTestOperation> {
    prop_oneof![
        8 => (0..4_u64, prop_oneof![10 => Just(0), 1 => Just(-1), 1 => Just(1)], prop_oneof![6 => Just(0_i64), 1 => -12..12_i64], 1..4_u32)
            .prop_map(|(id, epoch, sequence_delta, len)| ProducerTestOperation::Batch { id, epoch, sequence_delta, len }),
        4 => (0..4_u64, 0..8_usize).prop_map(|(id, back)| ProducerTestOperation::Retry { id, back }),
        1 => (0..2_000_i64).prop_map(|idle_ms| ProducerTestOperation::Expire { idle_ms }),
        1 => Just(ProducerTestOperation::Snapshot),
    ]
}

fn stamp_for_step(model: &ReferenceModel, step: &ProducerTestOperation) -> Option<ProducerStamp> {
    match step {
        ProducerTestOperation::Batch { id, epoch, sequence_delta, len } => {
            let history = model.0.get(id);
            let epoch = i32::from(history.map_or(3, |history| history.epoch)) + epoch;
            let is_same = history.is_some_and(|history| i32::from(history.epoch) == epoch);
            let next = history
                .filter(|_| is_same)
                .and_then(|history| history.batches.last())
                .map_or(0, |last| last.1 + 1);
            let first_sequence = u32::try_from(i64::from(next) + sequence_delta).ok()?;
            let epoch = u16::try_from(epoch).ok()?;
            let last_sequence = first_sequence + len - 1;
            Some(ProducerStamp { id: ProducerId(*id), epoch, first_sequence, last_sequence })
        }
        ProducerTestOperation::Retry { id, back } => {
            let history = model.0.get(id)?;
            let (first_sequence, last_sequence, _) = *history.batches.iter().rev().nth(*back)?;
            Some(ProducerStamp { id: ProducerId(*id), epoch: history.epoch, first_sequence, last_sequence })
        }
        ProducerTestOperation::Expire { .. } | ProducerTestOperation::Snapshot => None,
    }
}

/// Round-trips the producers through a snapshot with an empty log, since retention may have deleted all of
/// their records.
fn snapshot_round_trip(producers: ProducerStateTable, next: u64) -> ProducerStateTable {
    let empty = LogStateSnapshot {
        log_start: Offset(next),
        next_offset: Offset(next),
        producers,
        ..LogStateSnapshot::default()
    };
    LogStateSnapshot::decode(&empty.encode()).unwrap().producers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn sequence_checks_match_the_reference_model(steps in prop::collection::vec(step(), 1..120)) {
        let (mut state, mut model) = (ProducerStateTable::default(), ReferenceModel::default());
        let (mut next, mut now_ms) = (0_u64, 0_i64);
        for step in steps {
            now_ms += 100;
            match &step {
                ProducerTestOperation::Expire { idle_ms } => {
                    let before = now_ms - idle_ms;
                    state.expire(before);
                    model.0.retain(|_, history| history.last_ms >= before);
                }
                ProducerTestOperation::Snapshot => state = snapshot_round_trip(state, next),
                ProducerTestOperation::Batch { .. } | ProducerTestOperation::Retry { .. } => {
                    let Some(stamp) = stamp_for_step(&model, &step) else { continue };
                    let result = state.check(&stamp, None);
                    prop_assert_eq!(result, model.check(&stamp), "{:?}", stamp);
                    if result == SequenceCheckResult::Append {
                        state.record(&stamp, None, Offset(next), now_ms);
                        model.record(&stamp, next, now_ms);
                        next += u64::from(stamp.last_sequence - stamp.first_sequence) + 1;
                    }
                }
            }
            prop_assert_eq!(state.len(), model.0.len());
        }
    }

    /// A producer has up to sixteen batches in flight and retries each with the same sequence number until it
    /// is acknowledged. The network delivers copies in any order, some long after they were acknowledged.
    #[test]
    fn delayed_packets_cause_no_duplicates_reordering_or_gaps(
        choices in prop::collection::vec((0..6_u8, any::<prop::sample::Index>()), 50..400),
    ) {
        let mut state = ProducerStateTable::default();
        let mut log: Vec<u32> = Vec::new();
        let mut window: VecDeque<u32> = VecDeque::new();
        let mut in_network: Vec<u32> = Vec::new();
        let mut sent = 0;
        for (choice, index) in choices {
            match choice {
                // Send a new batch if the window allows it.
                0 | 1 if window.len() < MAX_TRACKED_BATCHES => {
                    window.push_back(sent);
                    in_network.push(sent);
                    sent += 1;
                }
                // Retry an unacknowledged batch.
                2 if !window.is_empty() => in_network.push(window[index.index(window.len())]),
                // One copy arrives; another may still be in the network.
                3..=5 if !in_network.is_empty() => {
                    let held_index = index.index(in_network.len());
                    let number = if choice == 5 { in_network[held_index] } else { in_network.swap_remove(held_index) };
                    let sequence = number * 2;
                    let stamp = ProducerStamp {
                        id: ProducerId(7), epoch: 0, first_sequence: sequence, last_sequence: sequence + 1,
                    };
                    match state.check(&stamp, None) {
                        SequenceCheckResult::Append => {
                            state.record(&stamp, None, Offset(u64::from(number) * 2), 0);
                            log.push(number);
                            window.retain(|waiting| *waiting != number);
                        }
                        SequenceCheckResult::Duplicate { base_offset } => {
                            prop_assert_eq!(base_offset, Offset(u64::from(number) * 2));
                            window.retain(|waiting| *waiting != number);
                        }
                        // The batch arrived too early, or so late that it was acknowledged long ago.
                        SequenceCheckResult::OutOfOrder { .. } | SequenceCheckResult::UnknownProducer => {}
                        result @ (SequenceCheckResult::Fenced { .. } | SequenceCheckResult::Conflict) => panic!("unexpected {result:?}"),
                    }
                }
                _ => {}
            }
        }
        prop_assert!(log.iter().copied().eq(0..u32::try_from(log.len()).unwrap()), "{:?}", log);
        prop_assert!(window.iter().all(|waiting| !log.contains(waiting)), "an appended batch is still unacknowledged");
    }
}

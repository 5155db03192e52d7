//! Checks that each consumer receives every record exactly once and in order.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, PartitionHistory, TopicPartitionRef, format_value};
use crate::history::{CallOutcome, Op, PolledPartition, Response, SeekTo};

/// The next expected offset for each consumer and partition. If there is no entry, any offset is accepted.
type ExpectedPollOffsets<'h> = BTreeMap<(u64, TopicPartitionRef<'h>), u64>;

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let mut positions = ExpectedPollOffsets::new();
    for index in context.calls_by_completion() {
        let call = context.call(index);
        match (&call.op, &call.outcome) {
            (Op::Assign(assign), _) => {
                let key = (assign.consumer, TopicPartitionRef { topic: &assign.topic, part: assign.part });
                positions.insert(key, assign.from.unwrap_or(0));
            }
            (Op::Seek(seek), CallOutcome::Ok(_)) => {
                let key = (seek.consumer, TopicPartitionRef { topic: &seek.topic, part: seek.part });
                match seek.to {
                    // If retention is enabled, skipped offsets below the log start offset are not reported.
                    SeekTo::Earliest => positions.insert(key, 0),
                    SeekTo::Offset(offset) => positions.insert(key, offset),
                    SeekTo::Latest => positions.remove(&key),
                };
            }
            // The seek did not succeed, so the consumer's position is unknown.
            (Op::Seek(seek), _) => {
                positions.remove(&(seek.consumer, TopicPartitionRef { topic: &seek.topic, part: seek.part }));
            }
            (Op::Poll(poll), CallOutcome::Ok(Response::Poll(response))) => {
                for part in &response.parts {
                    let partition_id = TopicPartitionRef { topic: &part.topic, part: part.part };
                    let Some(partition) = context.partitions.get(&partition_id) else { continue };
                    let expected = positions.get(&(poll.consumer, partition_id)).copied();
                    let checker = PollChecker { context, partition_id, partition, call: index };
                    if let Some(next) = checker.check_records(part, expected) {
                        positions.insert((poll.consumer, partition_id), next);
                    }
                }
            }
            // A poll with an unknown outcome may have advanced the consumer's positions.
            (Op::Poll(poll), CallOutcome::Info(_)) => {
                positions.retain(|(consumer, _), _| *consumer != poll.consumer)
            }
            _ => {}
        }
    }
}

/// Checks the records that one poll returned for one partition.
struct PollChecker<'a, 'h> {
    context: &'a IndexedHistoryAndFindings<'h>,
    partition_id: TopicPartitionRef<'h>,
    partition: &'a PartitionHistory<'h>,
    call: usize,
}

impl PollChecker<'_, '_> {
    /// Checks the polled records and returns the next expected offset, if it is known.
    fn check_records(&self, part: &PolledPartition, expected: Option<u64>) -> Option<u64> {
        let mut expected = expected;
        for (offset, value) in &part.recs {
            if let Some(expected) = expected {
                if *offset < expected {
                    self.context.report(Anomaly::NonmonotonicPoll, &self.partition_id, || {
                        format!(
                            "offset {offset} (value {}) was returned again when offset {expected} was \
                                 expected ({})",
                            format_value(*value),
                            self.context.describe_call(self.call)
                        )
                    });
                } else {
                    self.check_gap(expected, *offset);
                }
            }
            expected = Some(offset.saturating_add(1));
        }
        expected
    }

    /// Checks that there is no visible record in the skipped range `[expected, actual)`.
    fn check_gap(&self, expected: u64, actual: u64) {
        let from = if self.context.expectations.retention {
            expected.max(self.partition.log_start)
        } else {
            expected
        };
        if from >= actual {
            return;
        }
        let visible = &self.partition.visible_offsets;
        let first = visible.partition_point(|offset| *offset < from);
        let end = visible.partition_point(|offset| *offset < actual);
        if first >= end {
            return;
        }
        self.context.report(Anomaly::PollSkip, &self.partition_id, || {
            let skipped = visible.get(first).copied().unwrap_or(from);
            let observation = self.partition.observations.partition_point(|seen| seen.offset < skipped);
            let observation = self.partition.observations.get(observation);
            format!(
                "offset {actual} was returned when offset {expected} was expected: {} visible records \
                     were skipped, starting at offset {skipped} ({}) ({})",
                end - first,
                observation.map_or_else(String::new, |seen| self.context.describe_observation(seen)),
                self.context.describe_call(self.call)
            )
        });
    }
}

//! Checks that each consumer receives every record exactly once and in order.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Partition, Place, tell_value};
use super::findings::Anomaly;
use crate::history::{Answer, Op, Outcome, PolledPartition, SeekTo};

/// The next expected offset for each consumer and partition. If there is no entry, any offset is accepted.
type Positions<'h> = BTreeMap<(u64, Place<'h>), u64>;

pub(super) fn check(evidence: &Evidence<'_>) {
    let mut positions = Positions::new();
    for index in evidence.by_answer() {
        let call = evidence.call(index);
        match (&call.op, &call.outcome) {
            (Op::Assign(assign), _) => {
                let key = (assign.consumer, Place { topic: &assign.topic, part: assign.part });
                positions.insert(key, assign.from.unwrap_or(0));
            }
            (Op::Seek(seek), Outcome::Ok(_)) => {
                let key = (seek.consumer, Place { topic: &seek.topic, part: seek.part });
                match seek.to {
                    // If retention is enabled, skipped offsets below the log start offset are not reported.
                    SeekTo::Earliest => positions.insert(key, 0),
                    SeekTo::Offset(offset) => positions.insert(key, offset),
                    SeekTo::Latest => positions.remove(&key),
                };
            }
            // The seek did not succeed, so the consumer's position is unknown.
            (Op::Seek(seek), _) => {
                positions.remove(&(seek.consumer, Place { topic: &seek.topic, part: seek.part }));
            }
            (Op::Poll(poll), Outcome::Ok(Answer::Poll(answer))) => {
                for part in &answer.parts {
                    let place = Place { topic: &part.topic, part: part.part };
                    let Some(partition) = evidence.partitions.get(&place) else { continue };
                    let due = positions.get(&(poll.consumer, place)).copied();
                    let judge = Judge { evidence, place, partition, call: index };
                    if let Some(next) = judge.records(part, due) {
                        positions.insert((poll.consumer, place), next);
                    }
                }
            }
            // A poll with an unknown outcome may have advanced the consumer's positions.
            (Op::Poll(poll), Outcome::Info(_)) => {
                positions.retain(|(consumer, _), _| *consumer != poll.consumer)
            }
            _ => {}
        }
    }
}

/// Checks the records that one poll returned for one partition.
struct Judge<'a, 'h> {
    evidence: &'a Evidence<'h>,
    place: Place<'h>,
    partition: &'a Partition<'h>,
    call: usize,
}

impl Judge<'_, '_> {
    /// Checks the polled records and returns the next expected offset, if it is known.
    fn records(&self, part: &PolledPartition, due: Option<u64>) -> Option<u64> {
        let mut due = due;
        for (offset, value) in &part.recs {
            if let Some(due) = due {
                if *offset < due {
                    self.evidence.found(Anomaly::NonmonotonicPoll, &self.place, || {
                        format!(
                            "offset {offset} (value {}) was returned again when offset {due} was \
                                 expected ({})",
                            tell_value(*value),
                            self.evidence.tell(self.call)
                        )
                    });
                } else {
                    self.gap(due, *offset);
                }
            }
            due = Some(offset.saturating_add(1));
        }
        due
    }

    /// Checks that there is no visible record in the skipped range `[expected, actual)`.
    fn gap(&self, due: u64, came: u64) {
        let from = if self.evidence.expectations.retention { due.max(self.partition.log_start) } else { due };
        if from >= came {
            return;
        }
        let visible = &self.partition.visible;
        let first = visible.partition_point(|offset| *offset < from);
        let end = visible.partition_point(|offset| *offset < came);
        if first >= end {
            return;
        }
        self.evidence.found(Anomaly::PollSkip, &self.place, || {
            let skipped = visible.get(first).copied().unwrap_or(from);
            let witness = self.partition.sightings.partition_point(|seen| seen.offset < skipped);
            let witness = self.partition.sightings.get(witness);
            format!(
                "offset {came} was returned when offset {due} was expected: {} visible records were \
                     skipped, starting at offset {skipped} ({}) ({})",
                end - first,
                witness.map_or_else(String::new, |seen| self.evidence.tell_sighting(seen)),
                self.evidence.tell(self.call)
            )
        });
    }
}

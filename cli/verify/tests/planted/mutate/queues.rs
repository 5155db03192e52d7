//! Mutators that inject anomalies into queues and delayed records.

use std::sync::Arc;

use verify::history::*;

use super::target::{MutationTarget, TopicPartition};

/// The delivery of a record to a worker: the call, the queue, the partition and the record.
struct Delivery {
    call: usize,
    queue: Arc<str>,
    partition: TopicPartition,
    record: ReceivedRecord,
}

impl MutationTarget<'_> {
    fn deliveries(&self) -> Vec<Delivery> {
        let mut found = Vec::new();
        for (call, entry) in self.history.calls.iter().enumerate() {
            let (Op::Receive(receive), Outcome::Ok(Response::Receive(response))) =
                (&entry.op, &entry.outcome)
            else {
                continue;
            };
            for part in &response.parts {
                found.extend(part.recs.iter().map(|record| Delivery {
                    call,
                    queue: receive.queue.clone(),
                    partition: (part.topic.clone(), part.part),
                    record: record.clone(),
                }));
            }
        }
        found
    }

    /// Adds a record to the response of another receive call.
    fn add_delivery(&mut self, call: usize, partition: &TopicPartition, record: ReceivedRecord) {
        if let Outcome::Ok(Response::Receive(response)) = &mut self.history.calls[call].outcome {
            let (topic, part) = partition.clone();
            response.parts.push(ReceivedPartition { topic, part, recs: vec![record] });
        }
    }

    /// Returns the calls that acknowledged or rejected a record, or may have done so.
    fn settlements(&self, queue: &str, partition: &TopicPartition, off: u64) -> Vec<usize> {
        let settlements = self.history.calls.iter().enumerate().filter(|(_, entry)| {
            let is_matching = matches!(&entry.op, Op::Settle(settle)
                if *settle.queue == *queue && (&settle.topic, settle.part) == (&partition.0, partition.1)
                    && (settle.off..=settle.last).contains(&off) && settle.action.is_terminal());
            is_matching && !matches!(entry.outcome, Outcome::Fail(_))
        });
        settlements.map(|(index, _)| index).collect()
    }

    fn dead_letters(&mut self) -> Vec<&mut Vec<DeadLetter>> {
        let dead_letters = self.history.calls.iter_mut().filter_map(|call| match &mut call.outcome {
            Outcome::Ok(Response::Letters(response)) => Some(&mut response.letters),
            _ => None,
        });
        dead_letters.collect()
    }

    /// Returns the delayed records that were accepted and appear in a final read, as (call index, value).
    fn delayed(&mut self) -> Vec<(usize, u64)> {
        let stored: Vec<u64> = self
            .final_reads()
            .into_values()
            .flatten()
            .collect::<Vec<_>>()
            .into_iter()
            .flat_map(|index| {
                self.final_read_mut(index).recs.iter().map(|record| record.val).collect::<Vec<_>>()
            })
            .collect();
        let calls = self.history.calls.iter().enumerate().filter_map(|(index, call)| {
            match (&call.op, &call.outcome) {
                (Op::Delay(delay), Outcome::Ok(_)) => Some((index, *delay.send.vals.first()?)),
                _ => None,
            }
        });
        calls.filter(|(_, value)| stored.contains(value)).collect()
    }
}

pub(super) fn redeliver_settled_record(target: &mut MutationTarget<'_>) -> bool {
    let deliveries = target.deliveries();
    let mut candidates = Vec::new();
    for delivery in &deliveries {
        for settle_call in target.settlements(&delivery.queue, &delivery.partition, delivery.record.off) {
            let settlement = &target.history.calls[settle_call];
            let Some(time) = settlement.completed.filter(|_| matches!(settlement.outcome, Outcome::Ok(_)))
            else {
                continue;
            };
            let is_later = |other: &&Delivery| {
                other.queue == delivery.queue && time.happens_before(target.history.calls[other.call].invoked)
            };
            candidates.extend(
                deliveries
                    .iter()
                    .find(is_later)
                    .map(|later| (later.call, delivery.partition.clone(), delivery.record.clone())),
            );
        }
    }
    let Some((call, partition, record)) = target.pick(&candidates) else { return false };
    target.add_delivery(call, &partition, record);
    true
}

pub(super) fn deliver_key_out_of_order(target: &mut MutationTarget<'_>) -> bool {
    let received: Vec<Delivery> =
        target.deliveries().into_iter().filter(|received| received.queue.contains("keyed")).collect();
    let mut candidates = Vec::new();
    for earlier in &received {
        let is_first = |other: &Delivery| {
            (&other.partition, other.record.off, other.call < earlier.call)
                != (&earlier.partition, earlier.record.off, true)
        };
        // If the record may already have been settled, the next one may legitimately be delivered with it.
        let delivered_at = target.history.calls[earlier.call].completed;
        let may_be_settled = |settle_call: &usize| {
            delivered_at.is_none_or(|delivered_at| {
                !delivered_at.happens_before(target.history.calls[*settle_call].invoked)
            })
        };
        let settlements = target.settlements(&earlier.queue, &earlier.partition, earlier.record.off);
        if !received.iter().all(is_first) || settlements.iter().any(may_be_settled) {
            continue;
        }
        let follows = |other: &&Delivery| {
            other.partition == earlier.partition
                && other.record.key == earlier.record.key
                && other.record.off > earlier.record.off
        };
        candidates.extend(received.iter().find(follows).map(|later| {
            (earlier.call, earlier.partition.clone(), later.record.clone(), earlier.record.off)
        }));
    }
    let dead_lettered: Vec<(TopicPartition, u64)> = target
        .dead_letters()
        .into_iter()
        .flatten()
        .map(|dead_letter| ((dead_letter.topic.clone(), dead_letter.part), dead_letter.off))
        .collect();
    candidates.retain(|(_, partition, _, earlier)| !dead_lettered.contains(&(partition.clone(), *earlier)));
    let Some((call, partition, record, _)) =
        target.pick(&candidates).filter(|_| !target.expectations.retention)
    else {
        return false;
    };
    target.add_delivery(call, &partition, record);
    true
}

pub(super) fn drop_record(target: &mut MutationTarget<'_>) -> bool {
    let calls = &target.history.calls;
    // A record seen only by the draining worker may have been written after the queue became empty.
    let is_before_drain = |delivery: &Delivery| {
        calls.iter().any(|call| {
            matches!(&call.op, Op::Empty(empty) if empty.queue == delivery.queue)
                && calls[delivery.call].completed.is_some_and(|time| time.happens_before(call.invoked))
        })
    };
    let candidates: Vec<(Arc<str>, TopicPartition, u64)> = target
        .deliveries()
        .into_iter()
        .filter(is_before_drain)
        .map(|delivery| (delivery.queue, delivery.partition, delivery.record.off))
        .collect();
    let retained: Vec<_> = candidates
        .into_iter()
        .filter(|(_, partition, off)| *off >= target.max_listed_log_start(partition))
        .collect();
    let Some((queue, partition, off)) = target.pick(&retained) else { return false };
    for settle_call in target.settlements(&queue, &partition, off) {
        target.history.calls[settle_call].outcome = Outcome::Fail("LeaseLost".into());
    }
    for dead_letters in target.dead_letters() {
        dead_letters.retain(|dead_letter| {
            (&dead_letter.topic, dead_letter.part, dead_letter.off) != (&partition.0, partition.1, off)
        });
    }
    true
}

pub(super) fn duplicate_dead_letter(target: &mut MutationTarget<'_>) -> bool {
    let Some(dead_letters) = target.dead_letters().into_iter().find(|dead_letters| !dead_letters.is_empty())
    else {
        return false;
    };
    dead_letters.push(dead_letters[0].clone());
    true
}

pub(super) fn deliver_delayed_record_early(target: &mut MutationTarget<'_>) -> bool {
    let delayed = target.delayed();
    let Some((index, _)) = target.pick(&delayed) else { return false };
    if let Op::Delay(delay) = &mut target.history.calls[index].op {
        delay.delay_ms = 3_600_000;
    }
    true
}

pub(super) fn lose_delayed_record(target: &mut MutationTarget<'_>) -> bool {
    let delayed = target.delayed();
    let Some((_, value)) = target.pick(&delayed).filter(|_| !target.expectations.retention) else {
        return false;
    };
    for call in &mut target.history.calls {
        match &mut call.outcome {
            Outcome::Ok(Response::Poll(response)) => {
                response.parts.iter_mut().for_each(|part| part.recs.retain(|(_, other)| *other != value));
            }
            Outcome::Ok(Response::Receive(response)) => {
                response.parts.iter_mut().for_each(|part| part.recs.retain(|record| record.val != value));
            }
            Outcome::Ok(Response::FinalRead(response)) => response.recs.retain(|record| record.val != value),
            _ => {}
        }
    }
    true
}

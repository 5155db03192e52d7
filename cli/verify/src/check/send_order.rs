//! Checks that records are stored in the order in which they were sent.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, PartitionHistory, TopicPartitionRef, format_value};
use super::max_offset_tracker::{MonotonicityEvent, ObservedOffset, find_regressions};
use crate::history::{CallOutcome, Op, Response, SendCall};

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    for (partition_id, partition) in &context.partitions {
        check_real_time_order(context, *partition_id, partition);
        check_producer_order(context, *partition_id, partition);
    }
}

/// Checks that a record sent after another one was acknowledged has a higher offset, regardless of the
/// producer. Offsets are assigned when entries are applied, and the later record did not exist at that time.
fn check_real_time_order(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    let mut events = Vec::new();
    for index in &partition.sends {
        let Some((call, send)) = context.send(*index) else { continue };
        if let Some(offset) = lowest_offset(partition, send) {
            events.push((call.invoked, MonotonicityEvent::Invoked(ObservedOffset { offset, call: *index })));
        }
        if let (CallOutcome::Ok(Response::Send(receipt)), Some(at)) = (&call.outcome, call.completed)
            && let Some(offset) = receipt.off.iter().copied().max()
        {
            events.push((at, MonotonicityEvent::Observed(ObservedOffset { offset, call: *index })));
        }
    }
    for (later, earlier) in find_regressions(events) {
        context.report(Anomaly::NonmonotonicSend, &partition_id, || {
            format!(
                "offset {} from {} is lower than offset {}, which was acknowledged earlier in {}",
                later.offset,
                context.describe_call(later.call),
                earlier.offset,
                context.describe_call(earlier.call)
            )
        });
    }
}

/// Returns the lowest offset at which any value of `send` was observed.
fn lowest_offset(partition: &PartitionHistory<'_>, send: &SendCall) -> Option<u64> {
    send.vals.iter().filter_map(|value| partition.offset_of(*value)).min()
}

/// Checks that the records of an idempotent producer are stored in send order. The producer may have
/// abandoned a record with an unknown outcome, which can then be written after its successors, so later
/// records are compared only with acknowledged ones.
fn check_producer_order(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    let mut by_producer: BTreeMap<u64, Vec<(u64, usize)>> = BTreeMap::new();
    for index in &partition.sends {
        // Delayed records have no ordering guarantee.
        if let Op::Send(send) = &context.call(*index).op
            && send.idem
        {
            by_producer.entry(send.producer).or_default().push((send.seq, *index));
        }
    }
    for (producer, mut sends) in by_producer {
        sends.sort_unstable();
        let mut highest_acked: Option<(u64, u64)> = None;
        for (_, index) in sends {
            let Some((call, send)) = context.send(index) else { continue };
            let acknowledged = matches!(call.outcome, CallOutcome::Ok(_));
            let mut highest_in_send: Option<(u64, u64)> = None;
            for value in &send.vals {
                let Some(offset) = partition.offset_of(*value) else { continue };
                // The records of one send must always be in order, because they are written atomically.
                if let Some((earlier, earlier_value)) = highest_in_send.max(highest_acked)
                    && offset <= earlier
                {
                    context.report(Anomaly::ProducerOrder, &partition_id, || {
                        format!(
                            "value {} from producer {producer} is at offset {offset}, but value {}, \
                                 which was sent before it, is at offset {earlier} ({})",
                            format_value(*value),
                            format_value(earlier_value),
                            context.describe_call(index)
                        )
                    });
                }
                highest_in_send = highest_in_send.max(Some((offset, *value)));
            }
            if acknowledged {
                highest_acked = highest_acked.max(highest_in_send);
            }
        }
    }
}

//! Checks that delayed records are delivered to their topic, and not before they are due. The general record
//! checks already ensure that each appears only once and that rejected ones never appear.

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, PartitionHistory, TopicPartitionRef, format_value};
use crate::history::{CallOutcome, DelayedSendCall, HistoryPosition, Op};

/// Maximum clock skew between brokers, in milliseconds.
const MAX_CLOCK_SKEW_MS: u64 = 100;
/// Maximum clock skew in runs with injected clock jumps, in milliseconds. A restarting broker adopts the time
/// of the first peers it hears from. Brokers ignore jumps of more than a minute, and the other jumps are one
/// second in either direction.
const MAX_CLOCK_SKEW_WITH_JUMPS_MS: u64 = MAX_CLOCK_SKEW_MS + 2_000;
/// The fault kind that makes a broker's clock jump.
const CLOCK_JUMP_FAULT: &str = "clock_jump";

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let calls = context.history.calls.iter();
    let all_delivered =
        calls.filter(|call| matches!((&call.op, &call.outcome), (Op::Arrive(_), CallOutcome::Ok(_))));
    // With retention, a missing record may have been deleted, so its absence is not checked.
    let all_delivered =
        all_delivered.map(|call| call.invoked).max().filter(|_| !context.expectations.retention);
    for (partition_id, partition) in &context.partitions {
        for index in &partition.sends {
            if let Op::Delay(delay) = &context.call(*index).op {
                check_not_early(context, partition_id, partition, *index, delay);
                check_delivered(context, partition_id, partition, *index, delay, all_delivered);
            }
        }
    }
}

fn check_not_early(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: &TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
    index: usize,
    delay: &DelayedSendCall,
) {
    let has_clock_jumps = context.history.faults.iter().any(|at| at.fault.kind == CLOCK_JUMP_FAULT);
    let skew_ms = if has_clock_jumps { MAX_CLOCK_SKEW_WITH_JUMPS_MS } else { MAX_CLOCK_SKEW_MS };
    let delay_ns = delay.delay_ms.saturating_sub(skew_ms).saturating_mul(1_000_000);
    let due = context.call(index).invoked.t.saturating_add(delay_ns);
    for value in &delay.send.vals {
        let Some(offset) = partition.offset_of(*value) else { continue };
        let first =
            partition.observations.partition_point(|seen| (seen.offset, seen.value) < (offset, *value));
        let seen = partition.observations.iter().skip(first).take_while(|seen| seen.offset == offset);
        let is_early = |seen: &&super::indexed_history::ValueObservation| {
            seen.value == *value && context.call(seen.call).completed.is_some_and(|at| at.t < due)
        };
        if let Some(early) = { seen }.find(is_early) {
            context.report(Anomaly::TooEarly, partition_id, || {
                let (value, sent) = (format_value(*value), context.describe_call(index));
                format!("value {value} from {sent} was {}", context.describe_observation(early))
            });
        }
    }
}

/// Checks that an accepted delayed record is in its topic after all delayed records were delivered. This
/// requires a final read.
fn check_delivered(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: &TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
    index: usize,
    delay: &DelayedSendCall,
    all_delivered: Option<HistoryPosition>,
) {
    let call = context.call(index);
    let is_accepted = matches!(call.outcome, CallOutcome::Ok(_))
        && all_delivered
            .is_some_and(|all_delivered| call.completed.is_some_and(|at| at.happens_before(all_delivered)));
    if !is_accepted || partition.final_reads.is_empty() {
        return;
    }
    for value in delay.send.vals.iter().filter(|value| partition.offset_of(**value).is_none()) {
        context.report(Anomaly::NeverAppeared, partition_id, || {
            format!(
                "value {} was accepted in {}, but never appeared in the topic",
                format_value(*value),
                context.describe_call(index)
            )
        });
    }
}

//! Checks that each offset has only one value and that each value has only one offset.

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, PartitionHistory, TopicPartitionRef, format_value};
use crate::history::{AckLevel, CallOutcome, Response};

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    for (partition_id, partition) in &context.partitions {
        check_inconsistent_offsets(context, *partition_id, partition);
        check_duplicates(context, *partition_id, partition);
        check_missing_offsets(context, *partition_id, partition);
    }
}

fn check_inconsistent_offsets(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    for group in partition.observations.chunk_by(|a, b| a.offset == b.offset) {
        let (Some(first), Some(last)) = (group.first(), group.last()) else { continue };
        if first.value != last.value {
            context.report(Anomaly::InconsistentOffset, &partition_id, || {
                let describe = |seen| context.describe_observation(seen);
                format!(
                    "offset {} has both value {} ({}) and value {} ({})",
                    first.offset,
                    format_value(first.value),
                    describe(first),
                    format_value(last.value),
                    describe(last)
                )
            });
        }
    }
}

/// Checks that no record from an idempotent producer is stored twice. Other producers are exempt, because the
/// client library may write a duplicate when it retries and the history does not show those retries.
fn check_duplicates(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    for group in partition.offsets.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() > 1) {
        let (Some(&(value, first)), Some(&(_, second))) = (group.first(), group.get(1)) else { continue };
        let Some((call, send)) = context.sender(value) else { continue };
        if !send.idem {
            continue;
        }
        context.report(Anomaly::Duplicate, &partition_id, || {
            let describe_offset = |offset| {
                partition
                    .find_observation(offset, value)
                    .map_or_else(String::new, |seen| context.describe_observation(seen))
            };
            format!(
                "value {} from idempotent producer {} was sent once in {}, but is stored at offset \
                     {first} ({}) and at offset {second} ({})",
                format_value(value),
                send.producer,
                super::indexed_history::describe_call(context.history, call),
                describe_offset(first),
                describe_offset(second)
            )
        });
    }
}

fn check_missing_offsets(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    for index in &partition.sends {
        let Some((call, send)) = context.send(*index) else { continue };
        let CallOutcome::Ok(Response::Send(receipt)) = &call.outcome else { continue };
        if send.acks == AckLevel::All && receipt.off.is_empty() && !send.vals.is_empty() {
            context.report(Anomaly::MissingOffset, &partition_id, || {
                format!(
                    "{} used acks=all, but its acknowledgement has no offset",
                    context.describe_call(*index)
                )
            });
        }
    }
}

//! Checks that every value that was read had been sent, and that its send did not definitely fail.

use super::findings::Anomaly;
use super::indexed_history::{
    IndexedHistoryAndFindings, ObservationSource, PartitionHistory, TopicPartitionRef, format_value,
};
use crate::history::CallOutcome;

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    for (partition_id, partition) in &context.partitions {
        check_partition(context, *partition_id, partition);
    }
}

fn check_partition(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    for group in partition.observations.chunk_by(|a, b| (a.offset, a.value) == (b.offset, b.value)) {
        // Acknowledgements are skipped because they only repeat the sender's own value.
        let Some(seen) = group.iter().find(|seen| seen.source != ObservationSource::Ack) else { continue };
        let describe_read = || {
            let value = format_value(seen.value);
            format!("value {value} at offset {} was {}", seen.offset, context.describe_observation(seen))
        };
        let Some((call, send)) = context.sender(seen.value) else {
            context.report(Anomaly::Phantom, &partition_id, || {
                format!("{}, but it was never sent", describe_read())
            });
            continue;
        };
        let describe_send = || super::indexed_history::describe_call(context.history, call);
        if *send.topic != *partition_id.topic || send.part != partition_id.part {
            context.report(Anomaly::Phantom, &partition_id, || {
                format!(
                    "{}, but it was sent to {}/{} in {}",
                    describe_read(),
                    send.topic,
                    send.part,
                    describe_send()
                )
            });
            continue;
        }
        if let CallOutcome::Fail(error) = &call.outcome {
            context.report(Anomaly::FailedRead, &partition_id, || {
                format!("{}, but {} definitely failed ({error})", describe_read(), describe_send())
            });
        }
        let too_early = |seen: &&super::indexed_history::ValueObservation| {
            seen.source != ObservationSource::Ack
                && context.call(seen.call).completed.is_some_and(|at| at.happens_before(call.invoked))
        };
        if let Some(early) = group.iter().find(too_early) {
            context.report(Anomaly::Phantom, &partition_id, || {
                let value = format_value(early.value);
                let observed_in = context.describe_observation(early);
                format!(
                    "value {value} at offset {} was {observed_in}, before it was sent in {}",
                    early.offset,
                    describe_send()
                )
            });
        }
    }
}

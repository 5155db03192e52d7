//! Checks that all replicas of a partition are identical and that no log has offset gaps.

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, LastFinalRead, TopicPartitionRef, format_value};
use crate::history::FinalReadRecord;

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    for (partition_id, partition) in &context.partitions {
        for (replica, read) in &partition.final_reads {
            check_offsets_increase(context, *partition_id, *replica, *read);
            if context.expectations.dense {
                check_no_gaps(context, *partition_id, *replica, *read);
            }
        }
        // The replica with the longest log is the reference, because every record of the others can be
        // compared with it.
        let longest = partition.final_reads.iter().max_by_key(|(_, read)| read.response.hw);
        let Some((reference_id, reference)) = longest else { continue };
        for (replica, other) in partition.final_reads.iter().filter(|(replica, _)| *replica != reference_id) {
            check_replicas_match(context, *partition_id, [(*reference_id, *reference), (*replica, *other)]);
        }
    }
}

fn check_offsets_increase(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    _: u32,
    read: LastFinalRead<'_>,
) {
    for pair in read.response.recs.windows(2) {
        let [previous, next] = pair else { continue };
        if next.off <= previous.off {
            context.report(Anomaly::NonmonotonicPoll, &partition_id, || {
                format!(
                    "{} returned offset {} after offset {}",
                    context.describe_call(read.call),
                    next.off,
                    previous.off
                )
            });
        }
    }
}

/// Checks a replica for offset gaps. Reports the first gap and the total number of missing offsets.
fn check_no_gaps(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    replica: u32,
    read: LastFinalRead<'_>,
) {
    let response = read.response;
    let mut expected = response.start;
    let mut first = None;
    let mut missing = 0;
    for offset in response.recs.iter().map(|record| record.off).chain([response.hw]) {
        // A recovery skips more offsets on purpose. The records that it lost are reported separately.
        if (1..wire::limits::OFFSET_GAP_MIN).contains(&offset.saturating_sub(expected)) {
            first = first.or(Some(expected));
            missing += offset - expected;
        }
        expected = expected.max(offset.saturating_add(1));
    }
    if let Some(first) = first {
        context.report(Anomaly::OffsetHole, &partition_id, || {
            format!(
                "replica {replica} covers offsets [{}, {}) but has no record at offset {first}; \
                     {missing} offsets are missing in total ({})",
                response.start,
                response.hw,
                context.describe_call(read.call)
            )
        });
    }
}

/// Compares two replicas over the offset range that both have committed.
fn check_replicas_match(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    pair: [(u32, LastFinalRead<'_>); 2],
) {
    let [(left_id, left_read), (right_id, right_read)] = pair;
    let from = left_read.response.start.max(right_read.response.start);
    let to = left_read.response.hw.min(right_read.response.hw);
    let within = |record: &&FinalReadRecord| (from..to).contains(&record.off);
    let mut left = left_read.response.recs.iter().filter(within).peekable();
    let mut right = right_read.response.recs.iter().filter(within).peekable();
    let mut first = None;
    let mut differing = 0_u64;
    while let Some(offset) = left.peek().into_iter().chain(right.peek()).map(|record| record.off).min() {
        let left_record = left.next_if(|record| record.off == offset);
        let right_record = right.next_if(|record| record.off == offset);
        if !records_match(left_record, right_record) {
            differing += 1;
            first.get_or_insert((offset, left_record, right_record));
        }
    }
    let Some((offset, left_record, right_record)) = first else { return };
    context.report(Anomaly::ReplicaDivergence, &partition_id, || {
        format!(
            "offset {offset} has {} on replica {left_id} and {} on replica {right_id}; {differing} \
                 offsets in [{from}, {to}) differ ({}; {})",
            describe_record(left_record),
            describe_record(right_record),
            context.describe_call(left_read.call),
            context.describe_call(right_read.call)
        )
    });
}

/// Returns true if both records exist and match. An unknown (zero) epoch or checksum matches any value.
fn records_match(left: Option<&FinalReadRecord>, right: Option<&FinalReadRecord>) -> bool {
    let (Some(left), Some(right)) = (left, right) else { return false };
    let equal = |a: u32, b: u32| a == b || a == 0 || b == 0;
    left.val == right.val && equal(left.epoch, right.epoch) && equal(left.sum, right.sum)
}

fn describe_record(record: Option<&FinalReadRecord>) -> String {
    record.map_or_else(
        || "no record".to_owned(),
        |record| {
            let value = format_value(record.val);
            format!("value {value} (leader epoch {}, checksum {:08x})", record.epoch, record.sum)
        },
    )
}

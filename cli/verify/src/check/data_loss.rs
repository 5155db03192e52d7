//! Checks for data loss: every record that was acknowledged or read must still exist on every replica at the
//! end of the run.

use std::fmt::Write as _;

use super::findings::Anomaly;
use super::indexed_history::{
    IndexedHistoryAndFindings, LastFinalRead, ObservationSource, PartitionHistory, TopicPartitionRef,
    ValueObservation, format_value,
};
use crate::history::FinalReadRecord;

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let mut unread = 0;
    for (partition_id, partition) in &context.partitions {
        if partition.final_reads.is_empty() {
            unread += usize::from(!partition.sends.is_empty());
        } else {
            check_records_stored(context, *partition_id, partition);
        }
        check_all_replicas_read(context, *partition_id, partition);
    }
    if unread > 0 && context.expectations.replicas == 0 {
        context.add_note(format!(
            "{unread} partitions were not read at the end of the run, so data loss in them may go \
                 undetected"
        ));
    }
}

/// Checks that every replica of a partition that was written to was read at the end of the run.
fn check_all_replicas_read(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    let read = partition.final_reads.len();
    let expected = usize::try_from(context.expectations.replicas).unwrap_or(usize::MAX);
    if read < expected && !partition.sends.is_empty() {
        context.report(Anomaly::Unseen, &partition_id, || {
            let replicas: Vec<_> = partition.final_reads.keys().collect();
            format!("only {read} of {expected} replicas were read at the end of the run: {replicas:?}")
        });
    }
}

/// What a replica stores at an offset, compared with the expected value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedValueMatch {
    Expected,
    Different(u64),
    Missing,
    /// The offset is below the replica's log start offset, which is allowed if retention is enabled.
    BelowLogStart,
    /// The offset is at or above the replica's high watermark.
    AboveHighWatermark,
}

/// A cursor over one replica's final read, which is compared with the observations in offset order.
struct FinalReadCursor<'h> {
    replica: u32,
    read: LastFinalRead<'h>,
    next: usize,
    content: ExpectedValueMatch,
}

impl FinalReadCursor<'_> {
    /// Advances to `offset` and compares the record there with `value`. Offsets must not decrease between
    /// calls.
    fn compare_at(&mut self, offset: u64, value: u64, retention: bool) {
        let response = self.read.response;
        let rest: &[FinalReadRecord] = response.recs.get(self.next..).unwrap_or_default();
        self.next += rest.iter().take_while(|record| record.off < offset).count();
        let current = response.recs.get(self.next).filter(|record| record.off == offset);
        self.content = match current {
            Some(record) if record.val == value => ExpectedValueMatch::Expected,
            Some(record) => ExpectedValueMatch::Different(record.val),
            None if offset < response.start && retention => ExpectedValueMatch::BelowLogStart,
            None if offset >= response.hw => ExpectedValueMatch::AboveHighWatermark,
            None => ExpectedValueMatch::Missing,
        };
    }
}

/// Checks that every record that was acknowledged with an offset, or read by a consumer, is in every final
/// read.
fn check_records_stored(
    context: &IndexedHistoryAndFindings<'_>,
    partition_id: TopicPartitionRef<'_>,
    partition: &PartitionHistory<'_>,
) {
    let mut cursors: Vec<FinalReadCursor<'_>> = partition
        .final_reads
        .iter()
        .map(|(replica, read)| FinalReadCursor {
            replica: *replica,
            read: *read,
            next: 0,
            content: ExpectedValueMatch::Expected,
        })
        .collect();
    for group in partition.observations.chunk_by(|a, b| (a.offset, a.value) == (b.offset, b.value)) {
        let Some(seen) = group.iter().find(|seen| seen.source != ObservationSource::FinalRead) else {
            continue;
        };
        for cursor in &mut cursors {
            cursor.compare_at(seen.offset, seen.value, context.expectations.retention);
        }
        // A different value at an offset that a consumer read is reported as an inconsistent offset. It also
        // counts as data loss only if the record was acknowledged.
        let is_acked = seen.source == ObservationSource::Ack;
        let is_lost = |cursor: &FinalReadCursor<'_>| match cursor.content {
            ExpectedValueMatch::Missing => true,
            ExpectedValueMatch::Different(_) => is_acked,
            ExpectedValueMatch::Expected
            | ExpectedValueMatch::BelowLogStart
            | ExpectedValueMatch::AboveHighWatermark => false,
        };
        let lagging =
            cursors.iter().filter(|cursor| cursor.content == ExpectedValueMatch::AboveHighWatermark).count();
        if cursors.iter().any(is_lost) || lagging == cursors.len() {
            context.report(Anomaly::LostWrite, &partition_id, || describe_loss(context, seen, &cursors));
        } else if lagging > 0 {
            context.report(Anomaly::Unseen, &partition_id, || describe_loss(context, seen, &cursors));
        }
    }
}

fn describe_loss(
    context: &IndexedHistoryAndFindings<'_>,
    seen: &ValueObservation,
    cursors: &[FinalReadCursor<'_>],
) -> String {
    let mut text = format!(
        "value {} at offset {} was {}",
        format_value(seen.value),
        seen.offset,
        context.describe_observation(seen)
    );
    for cursor in cursors {
        let response = cursor.read.response;
        let status = match cursor.content {
            ExpectedValueMatch::Expected => "has the record".to_owned(),
            ExpectedValueMatch::Different(value) => {
                format!("has value {} at that offset", format_value(value))
            }
            ExpectedValueMatch::Missing if seen.offset < response.start => {
                format!("has log start offset {}", response.start)
            }
            ExpectedValueMatch::Missing => "has no record at that offset".to_owned(),
            ExpectedValueMatch::BelowLogStart => {
                format!("deleted it by retention and has log start offset {}", response.start)
            }
            ExpectedValueMatch::AboveHighWatermark => format!("has high watermark {}", response.hw),
        };
        let call = context.history.call_name(context.call(cursor.read.call));
        // Writing to a string cannot fail.
        let _ = write!(text, "; replica {} {status} (final read {call})", cursor.replica);
    }
    text
}

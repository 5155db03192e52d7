//! Verifies the demo's guarantees record by record: every acknowledged record is stored exactly once, at the
//! offset in its receipt, and each writer's records appear in the order in which they were sent.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use wire::collect_map::CollectMap;

/// Identifies a record by its writer and that writer's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriterSequenceId {
    pub(super) writer: u32,
    pub(super) sequence: u64,
}

impl WriterSequenceId {
    /// Length of the encoded ID at the start of a record's value.
    pub(super) const LEN: usize = 8 + 1 + 16;

    /// Encodes the ID as the fixed-width, human-readable prefix of the record's value.
    pub(super) fn encode(self) -> String {
        format!("{:08x}-{:016x}", self.writer, self.sequence)
    }

    /// Parses the ID from the start of a record's value.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value.get(..Self::LEN)?).ok()?;
        let (writer, sequence) = text.split_once('-')?;
        Some(Self {
            writer: u32::from_str_radix(writer, 16).ok()?,
            sequence: u64::from_str_radix(sequence, 16).ok()?,
        })
    }
}

/// The partition and offset of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordPosition {
    pub(super) partition: u32,
    pub(super) offset: u64,
}

/// Counts of the guarantee violations found by [`verify`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub(super) struct GuaranteeViolationCounts {
    /// Records that were acknowledged but not found at the offset in their receipt.
    pub(super) lost: u64,
    /// Records that were read more than once.
    pub(super) duplicated: u64,
    /// Records that were read after a later record of the same writer in the same partition.
    pub(super) reordered: u64,
}

/// Compares the acknowledged records with those read back. `read` must be in offset order within each
/// partition.
pub(super) fn verify(
    acked: &[(WriterSequenceId, RecordPosition)],
    read: &[(WriterSequenceId, RecordPosition)],
) -> GuaranteeViolationCounts {
    let mut violations = GuaranteeViolationCounts::default();
    let id_by_position: BTreeMap<RecordPosition, WriterSequenceId> =
        read.iter().map(|(id, position)| (*position, *id)).collect_map();
    for (id, position) in acked {
        if id_by_position.get(position) != Some(id) {
            violations.lost += 1;
        }
    }
    let mut seen = BTreeSet::new();
    let mut highest_sequences: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    for (id, position) in read {
        if !seen.insert(*id) {
            violations.duplicated += 1;
            continue;
        }
        let highest = highest_sequences.entry((position.partition, id.writer)).or_insert(id.sequence);
        if id.sequence < *highest {
            violations.reordered += 1;
        }
        *highest = (*highest).max(id.sequence);
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(writer: u32, sequence: u64, partition: u32, offset: u64) -> (WriterSequenceId, RecordPosition) {
        (WriterSequenceId { writer, sequence }, RecordPosition { partition, offset })
    }

    #[test]
    fn record_id_round_trips() {
        let id = WriterSequenceId { writer: 7, sequence: u64::MAX };
        let text = id.encode();
        assert_eq!(text.len(), WriterSequenceId::LEN);
        assert_eq!(WriterSequenceId::decode(format!("{text}xxxx").as_bytes()), Some(id));
        assert_eq!(WriterSequenceId::decode(b"short"), None);
        assert_eq!(WriterSequenceId::decode(&[0xff; 40]), None);
    }

    #[test]
    fn acked_records_read_in_order_pass() {
        let log = [record(1, 0, 0, 0), record(2, 0, 0, 1), record(1, 2, 0, 2), record(1, 1, 1, 0)];
        assert_eq!(verify(&log, &log), GuaranteeViolationCounts::default());
    }

    #[test]
    fn unacked_record_in_the_log_is_not_a_violation() {
        let log = [record(1, 0, 0, 0), record(1, 1, 0, 1)];
        assert_eq!(verify(&log[..1], &log), GuaranteeViolationCounts::default());
    }

    #[test]
    fn lost_reordered_and_duplicated_records_are_detected() {
        let acked = [record(1, 0, 0, 0), record(1, 1, 0, 1)];
        assert_eq!(verify(&acked, &acked[..1]).lost, 1, "missing");
        assert_eq!(
            verify(&acked, &[record(1, 1, 0, 0), record(1, 0, 0, 1)]),
            GuaranteeViolationCounts { lost: 2, duplicated: 0, reordered: 1 }
        );
        let twice = [record(1, 0, 0, 0), record(1, 1, 0, 1), record(1, 0, 0, 2)];
        assert_eq!(verify(&acked, &twice), GuaranteeViolationCounts { lost: 0, duplicated: 1, reordered: 0 });
    }
}

//! The ID of a delayed record, and the idempotency key that links it to the record in the target topic.

use wire::ids::PartitionIndex;

/// The reason of the error for cancelling a record that is due, and whose delivery is not confirmed yet.
pub(super) const DUE_REASON: &str = "the delayed record has already reached its delivery time";

/// The position of a delayed record in the schedule topic.
pub(super) type ScheduleId = (PartitionIndex, u64);

/// Parses a schedule ID, such as `3@17`: a partition of the schedule topic and an offset.
pub(super) fn parse_schedule_id(id: &str) -> Option<ScheduleId> {
    let (partition, offset) = id.split_once('@')?;
    Some((PartitionIndex(partition.parse().ok()?), offset.parse().ok()?))
}

/// The idempotency key under which a due record is written. It is stored, so it must never change.
pub(super) fn due_key(partition: PartitionIndex, offset: u64) -> String {
    format!("due:{partition}@{offset}")
}

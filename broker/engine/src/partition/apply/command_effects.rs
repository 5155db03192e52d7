//! The effect of each committed command on a replica: drops duplicates, assigns offsets and epochs, and updates
//! the state of producers, queues and transactions.
//!
//! **Invariant (I8):** the effect of an entry depends only on the entries before it. Its time is part of the
//! entry.

use bytes::Bytes;
use mutant::Mutant;
use partition_log::{ContentChecksum, LogError, ProducerKind, TieringChange, WalBatchLocation};
use raft_store::EntryLocation;
use raft_store::envelope_codec::CodecError;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, ProducerStamp};

use super::command::{Command, CommandDecodeError, ITEM_HEADER_LEN, IdleProducerAction};
use super::offset_gap::record_if_gap;
use super::replica_log::{AppliedReplicaState, PartiallyAppliedEntry};
use crate::partition::mirror::write_mode::WriteMode;
use crate::partition::produce::batch_result::{BatchOutcome, EntryApplyReply};
use crate::partition::storage::disk_guard::ExhaustedResource;
use crate::partition::transaction::state::{TransactionChange, decode_transaction_changes};
use crate::queue::SCHEDULE_QUEUE_ID;
use crate::queue::{AckChange, AckState, QueueAckStates, decode_changes};

/// Idle time after which a producer expires, measured by entry timestamps. Equal to the default retention, so
/// that a producer is known for as long as its records exist.
pub(crate) const PRODUCER_EXPIRY_MS: i64 = 7 * 24 * 3600 * 1000;
/// An append with `IdleProducerAction::Expire` expires idle producers if its Raft index is a multiple of this
/// value, which is deterministic across replicas and restarts.
const EXPIRY_CHECK_ENTRIES: u64 = 1024;

/// Why an entry was not applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error("failed to decode entry body")]
    Body(#[from] CommandDecodeError),
    #[error("failed to store records")]
    Log(#[from] LogError),
    #[error("failed to decode queue or transaction changes")]
    Queues(#[from] CodecError),
}

impl ApplyError {
    /// Returns the exhausted resource if that is the only cause of the error.
    pub(super) fn exhausted_resource(&self) -> Option<ExhaustedResource> {
        match self {
            Self::Log(error) if error.is_resource_exhausted() => Some(ExhaustedResource::from_error(error)),
            Self::Log(_) | Self::Body(_) | Self::Queues(_) => None,
        }
    }
}

pub(super) fn apply_command(
    inner: &mut AppliedReplicaState,
    index: u64,
    epoch: LeaderEpoch,
    body: &Bytes,
    location: Option<&EntryLocation>,
) -> Result<EntryApplyReply, ApplyError> {
    let append =
        |inner: &mut AppliedReplicaState, time_ms, batches, checksums: &[Option<_>], bounds_conflicts| {
            apply_batches(inner, batches, body.len(), location, |inner, index, batch, copy| {
                let checksum = checksums.get(index).copied().flatten();
                apply_batch(inner, batch, checksum, bounds_conflicts, epoch, time_ms, copy)
            })
        };
    match Command::decode(body)? {
        Command::Append { time_ms, idle_policy, batches } => {
            if let Some(before_ms) = expiry_cutoff(idle_policy, index, time_ms) {
                inner.log.producers_mut().expire(before_ms);
            }
            append(inner, time_ms, batches, &[], false)
        }
        Command::AppendWithChecksums { time_ms, bounds_conflicts, checksums, batches } => {
            append(inner, time_ms, batches, &checksums, bounds_conflicts)
        }
        Command::AppendAt { time_ms, offset, batches } => {
            // If an earlier attempt applied a part of this entry, `end` is still the offset before the entry.
            let end = inner.end();
            if end != offset && !mutant::is_active(Mutant::AppendAtUnconditional) {
                return Ok(EntryApplyReply {
                    outcomes: vec![BatchOutcome::LogEndMismatch { end }; batches.len()],
                });
            }
            append(inner, time_ms, batches, &[], false)
        }
        Command::Copy { time_ms, generation, offset, log_start, has_sdk_kinds, batches } => {
            if let Some(rejection) = check_copy(inner, generation, offset) {
                return Ok(EntryApplyReply { outcomes: vec![rejection] });
            }
            if batches.is_empty() {
                skip_removed_records(inner, log_start)?;
            }
            let reply = apply_batches(inner, batches, body.len(), location, |inner, _, batch, copy| {
                apply_copied_batch(inner, batch, has_sdk_kinds, epoch, time_ms, copy)
            })?;
            inner.write_mode.has_copied = true;
            apply_log_start(inner, log_start.min(inner.end())).map(|_| reply)
        }
        Command::SetWriteMode { mode, generation, .. } => {
            inner.write_mode.set_mode(mode, generation, inner.log.next_offset());
            Ok(EntryApplyReply::default())
        }
        Command::SetLogStart { log_start, .. } => apply_log_start(inner, log_start),
        Command::Tiering { change, .. } => apply_tiering_change(inner, change),
        Command::ExpireProducers { before_ms, .. } => {
            inner.log.producers_mut().expire(before_ms);
            Ok(EntryApplyReply::default())
        }
        Command::ExpireInternalKeys { before_ms, .. } => {
            inner.log.producers_mut().expire_internal(before_ms);
            Ok(EntryApplyReply::default())
        }
        Command::AdoptProducer { time_ms, producer, epoch, next_sequence: next } => {
            let end = inner.log.next_offset();
            inner.log.producers_mut().adopt((producer, epoch), next, end, time_ms);
            Ok(EntryApplyReply::default())
        }
        Command::SetInitialOffset { offset: at, .. } => apply_initial_offset(inner, at),
        Command::Compact { time_ms, target, completed_by_all } => {
            let end = inner.log.next_offset();
            inner.compaction.apply_request(target, completed_by_all, end, time_ms);
            if inner.ack_states.get(SCHEDULE_QUEUE_ID).is_some() {
                // New acknowledgements need another round, even if the target is the same.
                inner.compaction.completed = partition_log::CompactionBounds::default();
                inner.compaction_stats.schedule_requests += 1;
            }
            // All replicas have compacted away the aborted records below this offset.
            inner.transactions.prune_aborted(inner.compaction.completed_by_all);
            Ok(EntryApplyReply::default())
        }
        Command::Queues { changes, .. } => apply_ack_changes(inner, &changes),
        Command::Transactions { time_ms, changes } => {
            apply_transaction_changes(inner, epoch, &changes, time_ms)
        }
    }
}

fn apply_ack_changes(inner: &mut AppliedReplicaState, changes: &[u8]) -> Result<EntryApplyReply, ApplyError> {
    for (queue, change) in decode_changes(changes)? {
        if !matches!(&change, AckChange::Copy(copy) if !inner.write_mode.accepts_copy(copy.generation)) {
            let bytes = |states: &QueueAckStates| states.get(queue).map_or(0, AckState::memory_bytes);
            let others = inner.ack_memory.bytes().saturating_sub(bytes(&inner.ack_states));
            inner.ack_states.apply(queue, &change);
            inner.ack_memory.resize(others + bytes(&inner.ack_states));
        }
    }
    Ok(EntryApplyReply::default())
}

fn apply_log_start(
    inner: &mut AppliedReplicaState,
    log_start: Offset,
) -> Result<EntryApplyReply, ApplyError> {
    inner.log.set_log_start(log_start)?;
    assert!(
        inner.log.log_start() <= inner.log.next_offset(),
        "log start offset must not exceed the log end offset"
    );
    inner.ack_states.truncate_before(log_start.0);
    inner.charge_ack_states();
    inner.transactions.prune_aborted(log_start);
    Ok(EntryApplyReply::default())
}

fn apply_tiering_change(
    inner: &mut AppliedReplicaState,
    change: TieringChange,
) -> Result<EntryApplyReply, ApplyError> {
    let segments_before = inner.log.segment_count();
    let log_start = inner.log.apply_tiering_change(change)?;
    if inner.log.segment_count() < segments_before {
        // The flush frees the disk, and replaces a snapshot whose segments can no longer be pulled.
        inner.request_flush();
    }
    log_start.map_or(Ok(EntryApplyReply::default()), |log_start| apply_log_start(inner, log_start))
}

/// Returns the result that rejects a `Copy` command, or `None` if the command may be applied.
fn check_copy(inner: &AppliedReplicaState, generation: u64, offset: Offset) -> Option<BatchOutcome> {
    let (state, end) = (inner.write_mode, inner.end());
    if !state.accepts_copy(generation) {
        return Some(BatchOutcome::ReadOnly { mode: state.mode });
    }
    (end != offset).then_some(BatchOutcome::LogEndMismatch { end })
}

/// Moves the log to the source's log start offset if that is beyond the end, and counts the skipped offsets.
fn skip_removed_records(inner: &mut AppliedReplicaState, log_start: Offset) -> Result<(), LogError> {
    let end = inner.end();
    if log_start > end {
        inner.log.skip_to(log_start)?;
        if (inner.write_mode.has_copied || end > Offset(0))
            && !mutant::is_active(Mutant::LostRecordsUncounted)
        {
            inner.write_mode.lost_records += log_start.0 - end.0;
        }
    }
    Ok(())
}

/// Appends the batches that end an entry body of `body_len` bytes. `apply` receives each batch with its index and
/// its location in the WAL.
fn apply_batches(
    inner: &mut AppliedReplicaState,
    batches: Vec<Bytes>,
    body_len: usize,
    location: Option<&EntryLocation>,
    apply: impl Fn(
        &mut AppliedReplicaState,
        usize,
        Bytes,
        Option<&WalBatchLocation>,
    ) -> Result<BatchOutcome, LogError>,
) -> Result<EntryApplyReply, ApplyError> {
    let from = inner.end();
    let mut outcomes = inner.partial.take().map_or_else(Vec::new, |partial| partial.outcomes);
    let already_applied = outcomes.len();
    assert!(already_applied <= batches.len(), "partial outcomes must belong to this entry");
    let mut position = body_len - batches.iter().map(|batch| ITEM_HEADER_LEN + batch.len()).sum::<usize>();
    let mut copy = location.map(durable_copy_at);
    for (batch_index, batch) in batches.into_iter().enumerate() {
        position += ITEM_HEADER_LEN;
        if let (Some(copy), Some(location)) = (&mut copy, location) {
            copy.offset = location.offset + position as u64;
        }
        position += batch.len();
        if batch_index < already_applied {
            continue;
        }
        match apply(inner, batch_index, batch, copy.as_ref()) {
            Ok(outcome) => {
                // A small gap between two extents is not erased, so it must not hold the copy of another segment's batch.
                copy = copy.filter(|_| matches!(outcome, BatchOutcome::Appended { .. }));
                outcomes.push(outcome);
            }
            Err(error) => {
                inner.partial = (!outcomes.is_empty()).then_some(PartiallyAppliedEntry { from, outcomes });
                return Err(error.into());
            }
        }
    }
    Ok(EntryApplyReply { outcomes })
}

fn apply_initial_offset(
    inner: &mut AppliedReplicaState,
    offset: Offset,
) -> Result<EntryApplyReply, ApplyError> {
    let was_set = inner.write_mode.mode == WriteMode::Writable && inner.log.set_initial_offset(offset)?;
    if was_set {
        inner.ack_states.truncate_before(offset.0);
        inner.charge_ack_states();
    }
    let outcome = BatchOutcome::Appended { base_offset: offset };
    Ok(EntryApplyReply { outcomes: was_set.then_some(outcome).into_iter().collect() })
}

fn apply_transaction_changes(
    inner: &mut AppliedReplicaState,
    epoch: LeaderEpoch,
    changes: &[u8],
    time_ms: i64,
) -> Result<EntryApplyReply, ApplyError> {
    let from = inner.end();
    let mut outcomes = inner.partial.take().map_or_else(Vec::new, |partial| partial.outcomes);
    for change in decode_transaction_changes(changes)?.iter().skip(outcomes.len()) {
        match apply_transaction_change(inner, change, epoch, time_ms) {
            Ok(outcome) => outcomes.push(outcome),
            Err(error) => {
                inner.partial = (!outcomes.is_empty()).then_some(PartiallyAppliedEntry { from, outcomes });
                return Err(error.into());
            }
        }
    }
    Ok(EntryApplyReply { outcomes })
}

fn apply_transaction_change(
    inner: &mut AppliedReplicaState,
    change: &TransactionChange,
    epoch: LeaderEpoch,
    time_ms: i64,
) -> Result<BatchOutcome, LogError> {
    let base_offset = inner.log.next_offset();
    match change {
        TransactionChange::Open { producer, number } => {
            if inner.write_mode.mode != WriteMode::Writable {
                return Ok(BatchOutcome::ReadOnly { mode: inner.write_mode.mode });
            }
            if !inner.transactions.begin(*producer, *number, time_ms) {
                return Ok(BatchOutcome::NotInTransaction);
            }
        }
        TransactionChange::End(end) => {
            let has_records = inner.transactions.first_offset(end).is_some();
            if has_records {
                inner.log.append(Bytes::from(end.marker.clone()), epoch, time_ms)?;
            }
            inner.transactions.end(end, has_records.then_some(base_offset), time_ms);
        }
    }
    Ok(BatchOutcome::Appended { base_offset })
}

/// Returns the cutoff time for the producers that an append expires, or `None` if it expires none.
fn expiry_cutoff(idle_policy: IdleProducerAction, index: u64, time_ms: i64) -> Option<i64> {
    let expires = idle_policy == IdleProducerAction::Expire && index.is_multiple_of(EXPIRY_CHECK_ENTRIES);
    expires.then(|| time_ms.saturating_sub(PRODUCER_EXPIRY_MS))
}

/// Describes the durable copy of an entry body in the WAL.
fn durable_copy_at(location: &EntryLocation) -> WalBatchLocation {
    WalBatchLocation { file: location.file, path: location.path.clone(), offset: location.offset }
}

fn apply_batch(
    inner: &mut AppliedReplicaState,
    batch: Bytes,
    checksum: Option<ContentChecksum>,
    bounds_conflicts: bool,
    epoch: LeaderEpoch,
    time_ms: i64,
    copy: Option<&WalBatchLocation>,
) -> Result<BatchOutcome, LogError> {
    let Ok(header) = BatchHeader::parse(&batch) else { return Ok(BatchOutcome::Corrupt) };
    let stamp = header.producer();
    if inner.write_mode.mode != WriteMode::Writable {
        // A producer that retries a stored batch must learn that it is stored. It would otherwise write the
        // batch again to the cluster that takes over.
        let earlier = stamp
            .and_then(|stamp| inner.check_producer(&stamp, checksum, header.is_transactional()))
            .filter(|outcome| !inner.tolerates_conflict(&header, checksum, *outcome));
        let duplicate = earlier.filter(|outcome| matches!(outcome, BatchOutcome::Duplicate { .. }));
        return Ok(duplicate.unwrap_or(BatchOutcome::ReadOnly { mode: inner.write_mode.mode }));
    }
    let unchecked =
        mutant::is_active(Mutant::DuplicatesAfterFailover) && inner.log.epochs().latest() != Some(epoch);
    let tracked_send = checksum
        .filter(|checksum| bounds_conflicts && header.is_transactional() && checksum.tolerates_conflicts());
    let (mut restarts_sequence, mut has_conflict) = (false, false);
    if let Some(stamp) = &stamp
        && !unchecked
        && let Some(outcome) = inner.check_producer(stamp, checksum, header.is_transactional())
    {
        let is_tolerated = inner.tolerates_conflict(&header, checksum, outcome);
        if is_tolerated && header.is_transactional() {
            // The batch that has these sequence numbers would be stored again by its retry, and committed twice.
            if inner.transactions.has_open_records(stamp.id) {
                return Ok(BatchOutcome::SequenceConflict);
            }
            restarts_sequence = true;
        } else if is_tolerated || outcome == BatchOutcome::SequenceConflict {
            inner.sequence_conflicts += u64::from(!inner.log.producers().has_conflict(stamp.id));
            inner.log.producers_mut().record_conflict(stamp.id);
            has_conflict = true;
        }
        if !is_tolerated {
            if let (Some(checksum), BatchOutcome::Duplicate { .. }) = (tracked_send, outcome) {
                inner.transactions.sends.record(&header, checksum, time_ms);
            }
            return Ok(outcome);
        }
    }
    if tracked_send
        .is_some_and(|checksum| inner.transactions.sends.is_late_copy(&header, checksum, !restarts_sequence))
    {
        // A new send with explicit timestamps looks the same, and would be lost if it were acknowledged as a duplicate.
        return Ok(BatchOutcome::SequenceConflict);
    }
    let end = inner.log.next_offset();
    let appended = match mutant::is_active_once(Mutant::ReplicaDiverges, 50) {
        true => inner.log.append(with_other_timestamp(&batch), epoch, time_ms)?,
        false => inner.log.append_parsed(header, batch, epoch, time_ms, copy)?,
    };
    assert_eq!(appended.base_offset, end, "offsets must be contiguous");
    let offsets = header.next_offset().0 - header.base_offset;
    assert_eq!(appended.next_offset, Offset(end.0 + offsets), "each record must get exactly one offset");
    record_if_gap(&mut inner.applied_gaps, &header, end);
    if let Some(stamp) = &stamp {
        inner.log.producers_mut().record(stamp, checksum, appended.base_offset, time_ms);
        if restarts_sequence {
            inner.sequence_conflicts += 1;
            inner.log.producers_mut().restart_sequence(stamp.id);
        } else if has_conflict && bounds_conflicts {
            inner.log.producers_mut().resolve_conflict(stamp);
        }
        if let Some(checksum) = tracked_send {
            inner.transactions.sends.record(&header, checksum, time_ms);
        }
        if header.is_transactional() {
            inner.transactions.record_batch(stamp.id, appended.base_offset);
        }
    }
    Ok(BatchOutcome::Appended { base_offset: appended.base_offset })
}

/// Changes the base timestamp of a batch and corrects its checksum, for a mutant and for tests.
pub(crate) fn with_other_timestamp(batch: &[u8]) -> Bytes {
    const CRC: std::ops::Range<usize> = 17..21;
    const LAST_TIMESTAMP_BYTE: usize = 34;
    let mut batch = batch.to_vec();
    batch[LAST_TIMESTAMP_BYTE] ^= 1;
    let crc = crc32c::crc32c(&batch[CRC.end..]);
    batch[CRC].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// Appends a copied batch. Its producer id belongs to the source cluster and is not recorded, unless it is
/// derived from a client's idempotency key, which has the same id in every cluster.
fn apply_copied_batch(
    inner: &mut AppliedReplicaState,
    batch: Bytes,
    has_sdk_kinds: bool,
    epoch: LeaderEpoch,
    time_ms: i64,
    copy: Option<&WalBatchLocation>,
) -> Result<BatchOutcome, LogError> {
    let Ok(header) = BatchHeader::parse(&batch) else { return Ok(BatchOutcome::Corrupt) };
    let end = inner.log.next_offset();
    if header.base_offset != end.0 {
        return Ok(BatchOutcome::LogEndMismatch { end });
    }
    inner.log.append_parsed(header, batch, epoch, time_ms, copy)?;
    record_if_gap(&mut inner.applied_gaps, &header, end);
    if let Some(stamp) = header.producer()
        && stamp.id.0 >= ProducerStamp::FIRST_KEY_ID
        && stamp.epoch != ProducerStamp::INTERNAL_KEY_EPOCH
    {
        let kind = if has_sdk_kinds { ProducerKind::of(&stamp) } else { ProducerKind::Application };
        inner.log.producers_mut().record_as(kind, &stamp, None, end, time_ms);
    }
    Ok(BatchOutcome::Appended { base_offset: end })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_expires_producers_only_with_expire_policy() {
        let now_ms = 2 * PRODUCER_EXPIRY_MS;
        assert_eq!(
            expiry_cutoff(IdleProducerAction::Expire, EXPIRY_CHECK_ENTRIES, now_ms),
            Some(PRODUCER_EXPIRY_MS)
        );
        assert_eq!(expiry_cutoff(IdleProducerAction::Expire, EXPIRY_CHECK_ENTRIES + 1, now_ms), None);
        assert_eq!(expiry_cutoff(IdleProducerAction::Keep, EXPIRY_CHECK_ENTRIES, now_ms), None);
    }
}

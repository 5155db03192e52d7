//! Applies committed entries to the partition log: drops duplicates, assigns offsets and epochs, and moves
//! the high watermark.
//!
//! **Invariant (I8):** the effect of an entry depends only on the entries before it. Its time is part of the
//! entry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::Io;
use disk::mutant::{self, Mutant};
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use partition_log::{DurableCopy, LogError};
use raft_store::codec::CodecError;
use raft_store::{BrokerRef, CommittedLeaderId, EntryPlace, LogId, LogPosition, StoredMembership, Wal};
use tokio::time::{Instant, timeout};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::BatchHeader;

use super::command::{Command, CommandError, HEADER_LEN, ITEM_HEADER_LEN, SilentProducers, stored_bytes};
use super::epoch::leader_epoch;
use super::install::install;
use super::manifest::Manifest;
use super::replica_log::{Inner, PartialEntry, ReplicaLog, tell_stored};
use super::reply::{BatchOutcome, PartitionReply};
use super::storage_gate::Shortage;
use super::storage_wait::StorageWait;
use super::transactions::{TransactionChange, decode_transaction_changes};
use crate::queue::decode_changes;
use crate::raft::{SnapshotMeta, Types, Untyped};
use crate::runtime::{ProbeEvent, causes};

/// Idle time after which a producer expires, measured by entry timestamps. Equal to the default retention, so
/// that a producer is known for as long as its records exist.
pub(crate) const PRODUCER_EXPIRY_MS: i64 = 7 * 24 * 3600 * 1000;
/// Idle producers are expired at every entry whose Raft index is a multiple of this value, which is
/// deterministic across replicas and restarts.
const EXPIRE_EVERY: u64 = 1024;
/// Maximum number of entries applied before the high watermark advances and responses are sent. Bounds
/// latency when many entries are applied in a row.
const RUN_MAX: usize = 64;

/// How long to wait for the local WAL to persist a committed entry. After a timeout, batches are written to
/// both the WAL and the segment for `DOUBLE_WRITE_PERIOD`.
const OWN_DISK_WITHIN: Duration = Duration::from_millis(500);
const TWICE_FOR: Duration = Duration::from_secs(5);

/// An entry's reply, and the channel to its proposer.
type Reply = (ApplyResponder<Types>, PartitionReply);

/// The openraft state machine of a partition.
#[derive(Debug)]
pub struct PartitionMachine {
    log: Arc<ReplicaLog>,
    wal: Wal,
    io: Io,
    storage_wait: StorageWait,
    /// Set after the local disk was slow. Until this time, `apply` does not wait for the WAL and writes
    /// batches to the segment as well.
    twice_until: Option<Instant>,
}

impl PartitionMachine {
    pub(crate) fn new(log: Arc<ReplicaLog>, wal: Wal, io: Io, storage_wait: StorageWait) -> Self {
        Self { log, wal, io, storage_wait, twice_until: None }
    }

    /// Returns the entry's location in the WAL, if the segment can reference its batches there instead of
    /// writing them again. A majority may persist the entry before this broker does, in which case this waits
    /// briefly for the local WAL.
    async fn place_of(&mut self, entry: &raft_store::Entry) -> Option<EntryPlace> {
        let EntryPayload::Normal(data) = &entry.payload else { return None };
        if !self.log.lock().log.wants_copy(data.body.len()) {
            return None;
        }
        let (group, index) = (self.log.group().0, entry.log_id.index);
        let place = self.wal.place_of(group, index);
        if place.is_some() || self.twice_until.is_some_and(|until| Instant::now() < until) {
            return place;
        }
        if !matches!(timeout(OWN_DISK_WITHIN, self.wal.written()).await, Ok(Ok(()))) {
            self.twice_until = Some(Instant::now() + TWICE_FOR);
        }
        self.wal.place_of(group, index)
    }

    /// Applies one entry as soon as there is disk space for it.
    async fn apply_in_time(
        &mut self,
        entry: &raft_store::Entry,
        replies: &mut Vec<Reply>,
    ) -> io::Result<PartitionReply> {
        let room = match &entry.payload {
            EntryPayload::Normal(data) => stored_bytes(&data.body),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        let mut waiting = None;
        loop {
            let place = self.place_of(entry).await;
            let (lack, why) = if self.storage_wait.take(u64::try_from(room).unwrap_or(u64::MAX)).await {
                match self.apply_entry(entry, place.as_ref()) {
                    Ok(reply) => return Ok(reply),
                    Err(error) => match error.lack() {
                        Some(lack) => (lack, causes(&error)),
                        None => return Err(self.stop(&error)),
                    },
                }
            } else {
                (Shortage::Room, "no disk space is left outside the reserve".to_owned())
            };
            // Publish the entries applied so far, so that they do not wait for this one.
            self.publish(replies);
            self.storage_wait.pause(self.log.group(), (lack, &why), &mut waiting).await?;
        }
    }

    /// Applies one entry. If an earlier attempt ran out of resources, resumes where that attempt stopped.
    fn apply_entry(
        &self,
        entry: &raft_store::Entry,
        place: Option<&EntryPlace>,
    ) -> Result<PartitionReply, ApplyError> {
        let mut inner = self.log.lock();
        let (log_id, before) = (entry.log_id, inner.end());
        let next = inner.applied.map_or(0, |applied| applied.index + 1);
        assert!(
            log_id.index == next || mutant::on(Mutant::AppliedNotAtomic),
            "entries must be applied in index order"
        );
        let mut bytes = 0;
        let reply = match &entry.payload {
            EntryPayload::Blank => PartitionReply::default(),
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(log_id), membership.clone());
                PartitionReply::default()
            }
            EntryPayload::Normal(data) => {
                bytes = data.body.len();
                let term = match mutant::on(Mutant::EpochOfReplica) {
                    true => self.log.applied_term(),
                    false => log_id.leader_id.term,
                };
                apply_command(&mut inner, log_id.index, leader_epoch(term), &data.body, place)?
            }
        };
        assert!(inner.partial.is_none(), "entry must be fully applied");
        assert!(inner.end() >= before, "applying an entry must not decrease the log end offset");
        self.log.note_dirty(bytes);
        if !mutant::on(Mutant::AppliedNotAtomic) || log_id.index.is_multiple_of(2) {
            inner.applied = Some(log_id);
        }
        inner.note_unflushed(bytes);
        if inner.compaction.wanted != inner.compaction.done {
            self.log.seams.compact.notify_one();
        }
        self.tell_applied(&inner, &log_id, before);
        Ok(reply)
    }

    /// Reports the effect of an entry to the probe.
    fn tell_applied(&self, inner: &Inner, log_id: &LogId, before: Offset) {
        let (probe, position) = (&self.log.seams.probe, LogPosition::of(log_id));
        tell_stored(probe, &inner.log, before, false);
        probe.note(|of| ProbeEvent::Applied { of, position, end: inner.log.next_offset().0 });
    }

    /// Makes the applied records readable before responding to their producers, so that a producer can read
    /// its own writes.
    fn publish(&self, replies: &mut Vec<Reply>) {
        self.log.publish();
        for (responder, reply) in replies.drain(..) {
            responder.send(Untyped::new(reply));
        }
    }

    /// Stops the broker when an entry cannot be applied. A stopped replica can be repaired, whereas a
    /// diverged one would spread its errors.
    fn stop(&self, error: &dyn std::error::Error) -> io::Error {
        let why = causes(error);
        self.log.stop(&format!("failed to apply an entry of group {}: {why}", self.log.group()));
        io::Error::other(why)
    }
}

/// Why an entry was not applied.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error("failed to decode entry body")]
    Body(#[from] CommandError),
    #[error("failed to store records")]
    Log(#[from] LogError),
    #[error("failed to decode queue or transaction changes")]
    Queues(#[from] CodecError),
}

impl ApplyError {
    /// Returns the exhausted resource if that is the only cause of the error.
    fn lack(&self) -> Option<Shortage> {
        match self {
            Self::Log(error) if error.is_shortage() => Some(Shortage::of(error)),
            Self::Log(_) | Self::Body(_) | Self::Queues(_) => None,
        }
    }
}

fn apply_command(
    inner: &mut Inner,
    index: u64,
    epoch: LeaderEpoch,
    body: &Bytes,
    place: Option<&EntryPlace>,
) -> Result<PartitionReply, ApplyError> {
    match Command::decode(body)? {
        Command::Append { time_ms, silent, batches } => {
            if let Some(before_ms) = forgotten_before(silent, index, time_ms) {
                inner.log.producers_mut().expire(before_ms);
            }
            let from = inner.end();
            let mut outcomes = inner.partial.take().map_or_else(Vec::new, |partial| partial.outcomes);
            let done = outcomes.len();
            assert!(done <= batches.len(), "partial outcomes must belong to this entry");
            let mut at = HEADER_LEN;
            let mut copy = place.map(copy_of);
            for (number, batch) in batches.into_iter().enumerate() {
                at += ITEM_HEADER_LEN;
                if let (Some(copy), Some(place)) = (&mut copy, place) {
                    copy.offset = place.offset + at as u64;
                }
                at += batch.len();
                if number < done {
                    continue;
                }
                match apply_batch(inner, batch, epoch, time_ms, copy.as_ref()) {
                    Ok(outcome) => outcomes.push(outcome),
                    Err(error) => {
                        inner.partial = (!outcomes.is_empty()).then_some(PartialEntry { from, outcomes });
                        return Err(error.into());
                    }
                }
            }
            assert_eq!(at, body.len(), "batches must span the whole entry body");
            Ok(PartitionReply { outcomes })
        }
        Command::SetLogStart { log_start, .. } => {
            inner.log.set_log_start(log_start)?;
            assert!(
                inner.log.log_start() <= inner.log.next_offset(),
                "log start offset must not exceed the log end offset"
            );
            inner.ledgers.cut(log_start.0);
            inner.transactions.cut(log_start);
            Ok(PartitionReply::default())
        }
        Command::ForgetProducers { before_ms, .. } => {
            inner.log.producers_mut().expire(before_ms);
            Ok(PartitionReply::default())
        }
        Command::ForgetInternalKeys { before_ms, .. } => {
            inner.log.producers_mut().expire_internal(before_ms);
            Ok(PartitionReply::default())
        }
        Command::Adopt { time_ms, producer, epoch, next } => {
            let end = inner.log.next_offset();
            inner.log.producers_mut().adopt((producer, epoch), next, end, time_ms);
            Ok(PartitionReply::default())
        }
        Command::Begin { at, .. } => begin_at(inner, at),
        Command::Compact { time_ms, wanted, everywhere } => {
            let end = inner.log.next_offset();
            inner.compaction.order((wanted, everywhere), end, time_ms);
            // All replicas have compacted away the aborted records below this offset.
            inner.transactions.cut(inner.compaction.everywhere);
            Ok(PartitionReply::default())
        }
        Command::Queues { changes, .. } => {
            for (queue, change) in decode_changes(&changes)? {
                inner.ledgers.apply(queue, &change);
            }
            Ok(PartitionReply::default())
        }
        Command::Transactions { time_ms, changes } => change_transactions(inner, epoch, &changes, time_ms),
    }
}

fn begin_at(inner: &mut Inner, at: Offset) -> Result<PartitionReply, ApplyError> {
    let has_begun = inner.log.begin_at(at)?;
    if has_begun {
        inner.ledgers.cut(at.0);
    }
    let begun = BatchOutcome::Appended { base_offset: at };
    Ok(PartitionReply { outcomes: has_begun.then_some(begun).into_iter().collect() })
}

fn change_transactions(
    inner: &mut Inner,
    epoch: LeaderEpoch,
    changes: &[u8],
    time_ms: i64,
) -> Result<PartitionReply, ApplyError> {
    let from = inner.end();
    let mut outcomes = inner.partial.take().map_or_else(Vec::new, |partial| partial.outcomes);
    for change in decode_transaction_changes(changes)?.iter().skip(outcomes.len()) {
        match change_transaction(inner, change, epoch, time_ms) {
            Ok(outcome) => outcomes.push(outcome),
            Err(error) => {
                inner.partial = (!outcomes.is_empty()).then_some(PartialEntry { from, outcomes });
                return Err(error.into());
            }
        }
    }
    Ok(PartitionReply { outcomes })
}

fn change_transaction(
    inner: &mut Inner,
    change: &TransactionChange,
    epoch: LeaderEpoch,
    time_ms: i64,
) -> Result<BatchOutcome, LogError> {
    let base_offset = inner.log.next_offset();
    match change {
        TransactionChange::Open { by, number } => {
            if !inner.transactions.begin(*by, *number, time_ms) {
                return Ok(BatchOutcome::NotInTransaction);
            }
        }
        TransactionChange::End(end) => {
            let has_records = inner.transactions.first_of(end).is_some();
            if has_records {
                inner.log.append(Bytes::from(end.marker.clone()), epoch, time_ms)?;
            }
            inner.transactions.end(end, has_records.then_some(base_offset), time_ms);
        }
    }
    Ok(BatchOutcome::Appended { base_offset })
}

/// Returns the cutoff time for the producers that an append expires, or `None` if it expires none.
fn forgotten_before(silent: SilentProducers, index: u64, time_ms: i64) -> Option<i64> {
    let forgets = silent == SilentProducers::Forget && index.is_multiple_of(EXPIRE_EVERY);
    forgets.then(|| time_ms.saturating_sub(PRODUCER_EXPIRY_MS))
}

/// Describes the durable copy of an entry body in the WAL.
fn copy_of(place: &EntryPlace) -> DurableCopy {
    DurableCopy { file: place.file, path: place.path.clone(), offset: place.offset }
}

fn apply_batch(
    inner: &mut Inner,
    batch: Bytes,
    epoch: LeaderEpoch,
    time_ms: i64,
    copy: Option<&DurableCopy>,
) -> Result<BatchOutcome, LogError> {
    let Ok(header) = BatchHeader::parse(&batch) else { return Ok(BatchOutcome::Corrupt) };
    let stamp = header.producer();
    let unchecked = mutant::on(Mutant::DuplicatesAfterFailover) && inner.log.epochs().latest() != Some(epoch);
    if let Some(stamp) = &stamp
        && !unchecked
        && let Some(refused) = inner.refusal(stamp, header.is_transactional())
    {
        return Ok(refused);
    }
    let end = inner.log.next_offset();
    let appended = inner.log.append_from((header, batch), epoch, time_ms, copy)?;
    assert_eq!(appended.base_offset, end, "offsets must be contiguous");
    let offsets = header.next_offset().0 - header.base_offset;
    assert_eq!(appended.next_offset, Offset(end.0 + offsets), "each record must get exactly one offset");
    if let Some(stamp) = &stamp {
        inner.log.producers_mut().record(stamp, appended.base_offset, time_ms);
        if header.is_transactional() {
            inner.transactions.note(stamp.id, appended.base_offset);
        }
    }
    Ok(BatchOutcome::Appended { base_offset: appended.base_offset })
}

impl RaftStateMachine<Types> for PartitionMachine {
    type SnapshotData = Arc<Manifest>;
    type SnapshotBuilder = DurableState;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let inner = self.log.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        let mut replies = Vec::new();
        let mut run = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = self.apply_in_time(&entry, &mut replies).await?;
            replies.extend(responder.map(|responder| (responder, reply)));
            run += 1;
            if run == RUN_MAX {
                self.publish(&mut replies);
                run = 0;
            }
        }
        self.publish(&mut replies);
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<DurableState> {
        (force || self.log.durable().is_some()).then(|| DurableState { log: self.log.clone() })
    }

    async fn get_snapshot_builder(&mut self) -> DurableState {
        DurableState { log: self.log.clone() }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: Arc<Manifest>,
    ) -> Result<(), io::Error> {
        let done = install(&self.log, &self.wal, &self.io, &self.storage_wait, snapshot).await;
        done.map_err(|error| match error.kind() {
            // The replica was stopped while it waited for disk space.
            io::ErrorKind::StorageFull => error,
            _ => self.stop(&error),
        })
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<CommittedLeaderId, u64, BrokerRef, Arc<Manifest>>>, io::Error> {
        Ok(self.log.durable().map(snapshot_of))
    }
}

/// Returns the newest state on disk as a snapshot. Snapshots are never built separately: the flusher writes
/// state files, and the newest one is the snapshot, so it may lag behind what is applied.
#[derive(Debug)]
pub struct DurableState {
    log: Arc<ReplicaLog>,
}

impl RaftSnapshotBuilder<Types> for DurableState {
    type SnapshotData = Arc<Manifest>;

    async fn build_snapshot(
        &mut self,
    ) -> Result<Snapshot<CommittedLeaderId, u64, BrokerRef, Arc<Manifest>>, io::Error> {
        self.log
            .durable()
            .map(snapshot_of)
            .ok_or_else(|| io::Error::other("replica has no durable state yet"))
    }
}

fn snapshot_of(manifest: Arc<Manifest>) -> Snapshot<CommittedLeaderId, u64, BrokerRef, Arc<Manifest>> {
    let meta = SnapshotMeta { last_log_id: manifest.last, last_membership: manifest.membership.clone() };
    Snapshot { meta, snapshot: manifest }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_forgets_producers_only_if_its_leader_says_so() {
        let now_ms = 2 * PRODUCER_EXPIRY_MS;
        assert_eq!(forgotten_before(SilentProducers::Forget, EXPIRE_EVERY, now_ms), Some(PRODUCER_EXPIRY_MS));
        assert_eq!(forgotten_before(SilentProducers::Forget, EXPIRE_EVERY + 1, now_ms), None);
        assert_eq!(forgotten_before(SilentProducers::Keep, EXPIRE_EVERY, now_ms), None);
    }
}

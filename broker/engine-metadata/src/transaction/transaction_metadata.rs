//! The state of one transactional ID, and its transitions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::command::{ProducerIdentity, TransactionCommand, TransactionError, TransactionReply, TxnOutcome};
use super::producer_id_owner::{ProducerOwnerHash, tag_producer_id};
use super::{MAX_PENDING_OFFSET_BYTES, PARTITIONS_MAX, TIMEOUT_MAX_MS};
use crate::group::{CommitterIdentity, OffsetAndMetadata, PartitionOffsetCommit, RejectedOffset};

/// The highest producer epoch that is issued. Epochs are signed 16-bit values in the record format, and
/// `i16::MAX` has a special meaning to clients.
const MAX_PRODUCER_EPOCH: u16 = i16::MAX.cast_unsigned() - 1;

/// Upper bound of the stored size of a group in a transaction, excluding its name and offsets, in bytes.
const PENDING_GROUP_BYTES: usize = 64;
/// Upper bound of the stored size of a partition in a transaction, in bytes.
const PARTITION_BYTES: usize = 24;

/// One consumer group's offsets that will be committed with a transaction. Field order is part of the stored
/// format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PendingOffsets {
    /// The member that must still own the partitions when the transaction commits. If `None`, a new owner
    /// waits for the transaction to end instead.
    pub owner: Option<CommitterIdentity>,
    /// The offsets to commit, by partition.
    pub offsets: BTreeMap<TopicIdPartition, OffsetAndMetadata>,
}

/// A transaction's pending offsets, by consumer group.
pub type PendingOffsetsByGroup = BTreeMap<GroupId, PendingOffsets>;

/// The state of one transactional ID. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionMetadata {
    /// The only producer identity that may currently write.
    pub producer: ProducerIdentity,
    /// The same producer's identity before its last epoch bump, so that it can retry the request that caused
    /// the bump. `None` if a different producer was initialized.
    pub previous_producer: Option<ProducerIdentity>,
    /// The transaction timeout. A transaction that stays open for longer is aborted.
    pub timeout_ms: u32,
    /// The time of the last change, as Unix time in milliseconds.
    pub changed_ms: i64,
    /// The number of the last transaction whose outcome was decided, or 0 if there is none.
    pub last_ended: u64,
    /// The outcome of the producer's last transaction, which may have been empty. Reset to `None` when a
    /// producer is initialized.
    pub last_outcome: Option<TxnOutcome>,
    /// The state of the current transaction.
    pub state: TxnState,
    /// For an internal ID, the checksum of the only request that may write under it. `None` for a producer's
    /// transactional ID.
    pub request_checksum: Option<u32>,
}

/// The state of a transaction. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnState {
    /// No transaction is in progress.
    Idle,
    /// The transaction is open and accepts records and offsets.
    Open {
        /// The transaction number.
        number: u64,
        /// When the transaction was opened, as Unix time in milliseconds.
        began_ms: i64,
        /// The partitions that the transaction writes to.
        partitions: BTreeSet<TopicIdPartition>,
        /// The consumer group offsets to commit with the transaction.
        offsets: PendingOffsetsByGroup,
    },
    /// The outcome is decided, and transaction markers are being written.
    Ending {
        /// The transaction number.
        number: u64,
        /// Whether the transaction commits or aborts.
        outcome: TxnOutcome,
        /// The producer identity to write in the markers. The partitions then fence producers with an older
        /// epoch.
        producer: ProducerIdentity,
        /// The partitions that have not written their marker yet.
        partitions: BTreeSet<TopicIdPartition>,
    },
}

impl TransactionCommand {
    /// Returns an upper bound of what the command adds to [`TxnState::bytes`].
    pub(crate) fn added_bytes(&self) -> usize {
        match self {
            Self::AddPartitions { partitions, .. } => partitions.len() * PARTITION_BYTES,
            Self::AddOffsets { group, offsets, .. } => {
                let offsets =
                    offsets.iter().map(|offset| OffsetAndMetadata::bytes_with_metadata(&offset.metadata));
                PENDING_GROUP_BYTES + group.0.len() + offsets.sum::<usize>()
            }
            _ => 0,
        }
    }
}

impl TxnState {
    /// Returns the size of the transaction's partitions and pending offsets.
    pub(super) fn bytes(&self) -> usize {
        let group_bytes = |(group, pending): (&GroupId, &PendingOffsets)| {
            PENDING_GROUP_BYTES
                + group.0.len()
                + pending.offsets.values().map(OffsetAndMetadata::bytes).sum::<usize>()
        };
        match self {
            Self::Idle => 0,
            Self::Open { partitions, offsets, .. } => {
                partitions.len() * PARTITION_BYTES + offsets.iter().map(group_bytes).sum::<usize>()
            }
            Self::Ending { partitions, .. } => partitions.len() * PARTITION_BYTES,
        }
    }

    /// Returns the transaction number, unless the state is idle.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Idle => None,
            Self::Open { number, .. } | Self::Ending { number, .. } => Some(*number),
        }
    }

    /// Returns when the open transaction began, as Unix time in milliseconds.
    #[must_use]
    pub fn began_ms(&self) -> Option<i64> {
        if let Self::Open { began_ms, .. } = self { Some(*began_ms) } else { None }
    }

    /// Returns the partitions of an open transaction or, for an ending one, those that have not written their
    /// marker yet.
    pub fn partitions(&self) -> impl Iterator<Item = &TopicIdPartition> {
        let partitions = match self {
            Self::Idle => None,
            Self::Open { partitions, .. } | Self::Ending { partitions, .. } => Some(partitions),
        };
        partitions.into_iter().flatten()
    }
}

impl TransactionMetadata {
    /// Creates the state for a new transactional ID. `counter` holds the next unused number, from which the
    /// producer ID is allocated.
    pub(super) fn new(
        (timeout_ms, request_checksum): (u32, Option<u32>),
        owner: Option<ProducerOwnerHash>,
        time_ms: i64,
        counter: &mut u64,
    ) -> Self {
        Self {
            producer: new_identity(owner, counter),
            previous_producer: None,
            timeout_ms: timeout_ms.min(TIMEOUT_MAX_MS),
            changed_ms: time_ms,
            last_ended: 0,
            last_outcome: None,
            state: TxnState::Idle,
            request_checksum,
        }
    }

    /// Rejects a command that would exceed [`PARTITIONS_MAX`] or [`MAX_PENDING_OFFSET_BYTES`].
    ///
    /// Unless `is_exact`, it counts as older brokers do: groups are free, and a partition or offset that the
    /// transaction already has counts twice.
    pub(crate) fn check_size(
        &self,
        command: &TransactionCommand,
        is_exact: bool,
    ) -> Result<(), TransactionError> {
        match (command, &self.state) {
            (TransactionCommand::AddPartitions { producer, last_ended, partitions: added, .. }, state) => {
                self.validate_producer(*producer, *last_ended)?;
                let current = match state {
                    TxnState::Open { partitions, .. } => partitions,
                    TxnState::Idle => &BTreeSet::new(),
                    TxnState::Ending { .. } => return Ok(()),
                };
                let new = added.iter().filter(|tp| !(is_exact && current.contains(tp)));
                if current.len() + new.count() > PARTITIONS_MAX {
                    let limit = u32::try_from(PARTITIONS_MAX).unwrap_or(u32::MAX);
                    return Err(TransactionError::TooManyPartitions { limit });
                }
            }
            (
                TransactionCommand::AddOffsets { producer, last_ended, group, offsets, .. },
                TxnState::Open { offsets: pending, .. },
            ) => {
                self.validate_producer(*producer, *last_ended)?;
                if pending_bytes(pending, group, offsets, is_exact) > MAX_PENDING_OFFSET_BYTES {
                    return Err(TransactionError::too_many_offsets());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the pending offsets if `command` commits the open transaction.
    pub(crate) fn offsets_committed_by(
        &self,
        command: &TransactionCommand,
    ) -> Option<&PendingOffsetsByGroup> {
        let TxnState::Open { offsets, .. } = &self.state else { return None };
        matches!(command, TransactionCommand::End { producer, last_ended, outcome: TxnOutcome::Commit, .. }
            if *producer == self.producer && *last_ended == self.last_ended)
        .then_some(offsets)
    }

    /// If `command` commits the open transaction, returns the pending offsets whose member must still own
    /// their partitions. Otherwise returns an empty list.
    pub(crate) fn offsets_requiring_ownership(
        &self,
        command: &TransactionCommand,
    ) -> Vec<(&GroupId, CommitterIdentity, Vec<PartitionOffsetCommit>)> {
        let Some(offsets) = self.offsets_committed_by(command) else { return Vec::new() };
        let to_commit_offset =
            |(tp, committed): (&TopicIdPartition, &OffsetAndMetadata)| PartitionOffsetCommit {
                topic_partition: *tp,
                offset: committed.offset,
                leader_epoch: committed.leader_epoch,
                metadata: String::new(),
            };
        let owned = offsets.iter().filter_map(|(group, pending)| Some((group, pending.owner?, pending)));
        owned
            .map(|(group, owner, pending)| {
                (group, owner, pending.offsets.iter().map(to_commit_offset).collect())
            })
            .collect()
    }

    /// Applies a command, and returns the reply and the offsets that the command commits. `rejected` lists
    /// the command's offsets that failed validation and must be skipped.
    pub(super) fn apply(
        &mut self,
        command: &TransactionCommand,
        rejected: &[RejectedOffset],
        counter: &mut u64,
    ) -> Result<(TransactionReply, PendingOffsetsByGroup), TransactionError> {
        let mut committed = PendingOffsetsByGroup::new();
        let reply = match command {
            TransactionCommand::InitProducer { previous, timeout_ms, request_checksum, .. }
            | TransactionCommand::InitProducerWithOwner { previous, timeout_ms, request_checksum, .. } => {
                match request_checksum {
                    Some(request_checksum) if self.is_used_by_other_request(*request_checksum) => {
                        return Err(TransactionError::IdempotencyKeyReused);
                    }
                    Some(_) if self.is_committed() => TransactionReply::Ended,
                    _ => {
                        let reply = self.init_producer(*previous, *timeout_ms, counter)?;
                        self.request_checksum = *request_checksum;
                        reply
                    }
                }
            }
            TransactionCommand::AddPartitions { producer, last_ended, partitions, time_ms } => {
                self.validate_producer(*producer, *last_ended)?;
                self.add_partitions(partitions, *time_ms, counter)
            }
            TransactionCommand::AddOffsets { producer, last_ended, .. } => {
                self.validate_producer(*producer, *last_ended)?;
                self.add_offsets(command, rejected)?
            }
            TransactionCommand::End { producer, last_ended, outcome, bump_epoch, .. } => {
                let is_open = matches!(self.state, TxnState::Open { .. });
                let has_same_outcome = self.last_outcome == Some(*outcome);
                match (*producer == self.producer, is_open) {
                    // A retry after the response was lost.
                    (false, false)
                        if *bump_epoch && has_same_outcome && self.previous_producer == Some(*producer) => {}
                    (false, _) => return Err(TransactionError::Fenced),
                    (true, true) if *last_ended == self.last_ended && *bump_epoch => {
                        committed = self.end_and_bump_epoch(*outcome, Some(*producer), counter);
                    }
                    (true, true) if *last_ended == self.last_ended => committed = self.end(*outcome),
                    // The producer aborts without knowing whether it wrote anything.
                    (true, false) if *bump_epoch && *outcome == TxnOutcome::Abort => {
                        (self.previous_producer, self.last_outcome) = (Some(*producer), Some(*outcome));
                        self.increment_epoch(counter);
                    }
                    // The transaction already ended with this outcome. Either the response was lost, or the
                    // command was delayed and another transaction is now open.
                    _ if has_same_outcome && !*bump_epoch => {}
                    _ => return Err(TransactionError::NotOpen),
                }
                if *bump_epoch {
                    TransactionReply::Initialized(self.producer)
                } else {
                    TransactionReply::Ended
                }
            }
            TransactionCommand::TimeOut { number, .. } | TransactionCommand::Expire { number, .. } => {
                if !matches!(&self.state, TxnState::Open { number: open, .. } if open == number) {
                    return Err(TransactionError::NotOpen);
                }
                let can_resume = matches!(command, TransactionCommand::Expire { .. });
                self.fence(can_resume.then_some(self.producer), counter);
                TransactionReply::Ended
            }
        };
        self.changed_ms = command.time_ms();
        Ok((reply, committed))
    }

    /// Records that a partition has written its transaction marker.
    pub(super) fn on_marker_written(&mut self, tp: &TopicIdPartition) {
        if let TxnState::Ending { partitions, .. } = &mut self.state {
            partitions.remove(tp);
            if partitions.is_empty() {
                self.state = TxnState::Idle;
            }
        }
    }

    fn is_committed(&self) -> bool {
        self.last_outcome == Some(TxnOutcome::Commit) && !matches!(self.state, TxnState::Open { .. })
    }

    /// Returns true if a different request has written, or is about to write, under this ID.
    fn is_used_by_other_request(&self, request_checksum: u32) -> bool {
        self.request_checksum != Some(request_checksum)
            && (self.is_committed() || matches!(self.state, TxnState::Open { .. }))
    }

    fn init_producer(
        &mut self,
        previous: Option<ProducerIdentity>,
        timeout_ms: u32,
        counter: &mut u64,
    ) -> Result<TransactionReply, TransactionError> {
        let is_current = previous == Some(self.producer);
        let is_retry = previous.is_some() && previous == self.previous_producer;
        if previous.is_some() && !is_current && !is_retry {
            return Err(TransactionError::Fenced);
        }
        match self.state {
            TxnState::Ending { .. } => return Ok(TransactionReply::RetryLater),
            TxnState::Open { .. } => {
                // The epoch is bumped twice, here and on the retry. Otherwise the old producer could learn
                // its successor's epoch by repeating its end request.
                self.fence(previous, counter);
                return Ok(TransactionReply::RetryLater);
            }
            TxnState::Idle if is_retry => {}
            TxnState::Idle => {
                (self.previous_producer, self.last_outcome) = (previous, None);
                self.increment_epoch(counter);
            }
        }
        self.timeout_ms = timeout_ms.min(TIMEOUT_MAX_MS);
        Ok(TransactionReply::Initialized(self.producer))
    }

    fn add_partitions(
        &mut self,
        new_partitions: &[TopicIdPartition],
        time_ms: i64,
        counter: &mut u64,
    ) -> TransactionReply {
        if self.state == TxnState::Idle {
            let (partitions, offsets) = (BTreeSet::new(), PendingOffsetsByGroup::new());
            self.state =
                TxnState::Open { number: allocate_number(counter), began_ms: time_ms, partitions, offsets };
        }
        let TxnState::Open { number, partitions, .. } = &mut self.state else {
            return TransactionReply::RetryLater;
        };
        partitions.extend(new_partitions);
        TransactionReply::Open { number: *number }
    }

    fn add_offsets(
        &mut self,
        command: &TransactionCommand,
        rejected: &[RejectedOffset],
    ) -> Result<TransactionReply, TransactionError> {
        let TransactionCommand::AddOffsets { group, member, requires_ownership, offsets, time_ms, .. } =
            command
        else {
            return Err(TransactionError::NotOpen);
        };
        let pending = match &mut self.state {
            TxnState::Open { offsets, .. } => offsets,
            TxnState::Ending { .. } => return Ok(TransactionReply::RetryLater),
            TxnState::Idle => return Err(TransactionError::NotOpen),
        };
        let pending = pending.entry(group.clone()).or_default();
        pending.owner = member.filter(|_| *requires_ownership);
        let is_rejected = |index: u32| rejected.iter().any(|rejected| rejected.index == index);
        for (_, offset) in (0..).zip(offsets).filter(|(index, _)| !is_rejected(*index)) {
            let committed = OffsetAndMetadata {
                offset: offset.offset,
                leader_epoch: offset.leader_epoch,
                metadata: offset.metadata.clone(),
                time_ms: *time_ms,
            };
            pending.offsets.insert(offset.topic_partition, committed);
        }
        Ok(TransactionReply::OffsetsAdded { rejected: rejected.to_vec() })
    }

    /// Rejects commands from any producer but the current one, and commands for a transaction that has
    /// already ended.
    fn validate_producer(&self, producer: ProducerIdentity, last_ended: u64) -> Result<(), TransactionError> {
        match (producer == self.producer, last_ended == self.last_ended) {
            (false, _) => Err(TransactionError::Fenced),
            (true, false) => Err(TransactionError::NotOpen),
            (true, true) => Ok(()),
        }
    }

    /// Ends the open transaction. Returns the offsets to commit, which are empty on abort.
    fn end(&mut self, outcome: TxnOutcome) -> PendingOffsetsByGroup {
        let previous_state = std::mem::replace(&mut self.state, TxnState::Idle);
        let TxnState::Open { number, partitions, offsets, .. } = previous_state else {
            return PendingOffsetsByGroup::new();
        };
        assert!(self.last_ended < number, "the transactions of one ID must end in order of their numbers");
        (self.last_ended, self.last_outcome) = (number, Some(outcome));
        if !partitions.is_empty() {
            self.state = TxnState::Ending { number, outcome, producer: self.producer, partitions };
        }
        if outcome == TxnOutcome::Commit { offsets } else { PendingOffsetsByGroup::new() }
    }

    /// Aborts any open transaction, and assigns a producer ID that no client has.
    pub(super) fn replace_producer(&mut self, counter: &mut u64) {
        if matches!(self.state, TxnState::Open { .. }) {
            self.fence(None, counter);
        }
        self.previous_producer = None;
        self.producer = new_identity(ProducerOwnerHash::from_producer(self.producer.id), counter);
    }

    /// Aborts the open transaction and fences its producer.
    pub(super) fn fence(&mut self, previous: Option<ProducerIdentity>, counter: &mut u64) {
        self.end_and_bump_epoch(TxnOutcome::Abort, previous, counter);
    }

    /// Ends the open transaction and bumps the producer epoch, so that no more writes with the old epoch are
    /// accepted. Returns the offsets to commit.
    fn end_and_bump_epoch(
        &mut self,
        outcome: TxnOutcome,
        previous_producer: Option<ProducerIdentity>,
        counter: &mut u64,
    ) -> PendingOffsetsByGroup {
        let committed = self.end(outcome);
        if let TxnState::Ending { producer, .. } = &mut self.state {
            producer.epoch += 1;
        }
        self.previous_producer = previous_producer;
        self.increment_epoch(counter);
        committed
    }

    fn increment_epoch(&mut self, counter: &mut u64) {
        let ProducerIdentity { id, epoch } = self.producer;
        self.producer = match epoch {
            MAX_PRODUCER_EPOCH.. => new_identity(ProducerOwnerHash::from_producer(id), counter),
            _ => ProducerIdentity { id, epoch: epoch + 1 },
        };
    }
}

/// Upper bound of the size of `pending` once the offsets are added. See [`TransactionMetadata::check_size`].
fn pending_bytes(
    pending: &PendingOffsetsByGroup,
    group: &GroupId,
    added: &[PartitionOffsetCommit],
    is_exact: bool,
) -> usize {
    let current = pending.values().flat_map(|pending| pending.offsets.values()).map(OffsetAndMetadata::bytes);
    let previous = pending.get(group).filter(|_| is_exact);
    let growth = added.iter().map(|offset| {
        let replaced = previous.and_then(|previous| previous.offsets.get(&offset.topic_partition));
        OffsetAndMetadata::bytes_with_metadata(&offset.metadata)
            .saturating_sub(replaced.map_or(0, OffsetAndMetadata::bytes))
    });
    let groups = pending.keys().filter(|other| *other != group).chain([group]).filter(|_| is_exact);
    current.chain(growth).chain(groups.map(|group| PENDING_GROUP_BYTES + group.0.len())).sum()
}

fn new_identity(owner: Option<ProducerOwnerHash>, counter: &mut u64) -> ProducerIdentity {
    ProducerIdentity { id: tag_producer_id(ProducerId(allocate_number(counter)), owner), epoch: 0 }
}

/// Allocates the next number. Producer IDs and transaction numbers share one counter, so neither is ever
/// reused.
fn allocate_number(counter: &mut u64) -> u64 {
    let number = *counter;
    *counter += 1;
    number
}

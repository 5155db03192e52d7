//! The state of one transactional ID, and its transitions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::command::{Identity, Outcome, TransactionCommand, TransactionError, TransactionReply};
use super::owner::{ProducerOwner, tag_producer_id};
use super::{HELD_BYTES_MAX, PARTITIONS_MAX, TIMEOUT_MAX_MS};
use crate::group::{CommitOffset, Committed, Committer, Refused};

/// The highest producer epoch that is issued. Epochs are signed 16-bit values in the record format, and
/// `i16::MAX` has a special meaning to clients.
const EPOCH_LAST: u16 = i16::MAX.cast_unsigned() - 1;

/// One consumer group's offsets that will be committed with a transaction. Field order is part of the stored
/// format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Held {
    /// The member that must still own the partitions when the transaction commits. If `None`, a new owner
    /// waits for the transaction to end instead.
    pub owner: Option<Committer>,
    /// The offsets to commit, by partition.
    pub offsets: BTreeMap<TopicIdPartition, Committed>,
}

/// A transaction's pending offsets, by consumer group.
pub type HeldOffsets = BTreeMap<GroupId, Held>;

/// The state of one transactional ID. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The only producer identity that may currently write.
    pub producer: Identity,
    /// The same producer's identity before its last epoch bump, so that it can retry the request that caused
    /// the bump. `None` if a different producer was initialized.
    pub before: Option<Identity>,
    /// The transaction timeout. A transaction that stays open for longer is aborted.
    pub timeout_ms: u32,
    /// The time of the last change, as Unix time in milliseconds.
    pub changed_ms: i64,
    /// The number of the last transaction whose outcome was decided, or 0 if there is none.
    pub ended: u64,
    /// The outcome of the producer's last transaction, which may have been empty. Reset to `None` when a
    /// producer is initialized.
    pub last: Option<Outcome>,
    /// The state of the current transaction.
    pub state: State,
    /// For an internal ID, the checksum of the only request that may write under it. `None` for a producer's
    /// transactional ID.
    pub request: Option<u32>,
}

/// The state of a transaction. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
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
        offsets: HeldOffsets,
    },
    /// The outcome is decided, and transaction markers are being written.
    Ending {
        /// The transaction number.
        number: u64,
        /// Whether the transaction commits or aborts.
        outcome: Outcome,
        /// The producer identity to write in the markers. The partitions then fence producers with an older
        /// epoch.
        producer: Identity,
        /// The partitions that have not written their marker yet.
        partitions: BTreeSet<TopicIdPartition>,
    },
}

impl State {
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

impl Transaction {
    /// Creates the state for a new transactional ID. `counter` holds the next unused number, from which the
    /// producer ID is allocated.
    pub(super) fn new(
        (timeout_ms, request): (u32, Option<u32>),
        owner: Option<ProducerOwner>,
        time_ms: i64,
        next: &mut u64,
    ) -> Self {
        Self {
            producer: new_identity(owner, next),
            before: None,
            timeout_ms: timeout_ms.min(TIMEOUT_MAX_MS),
            changed_ms: time_ms,
            ended: 0,
            last: None,
            state: State::Idle,
            request,
        }
    }

    /// Returns a relative estimate of the stored size, based on the number of partitions and pending offsets.
    pub(crate) fn weight(&self) -> usize {
        match &self.state {
            State::Idle => 0,
            State::Open { partitions, offsets, .. } => {
                // An offset with its metadata string can be as large as a few hundred partition entries.
                partitions.len() + offsets.values().map(|held| held.offsets.len()).sum::<usize>() * 200
            }
            State::Ending { partitions, .. } => partitions.len(),
        }
    }

    /// If `command` commits the open transaction, returns the pending offsets whose member must still own
    /// their partitions. Otherwise returns an empty list.
    pub(crate) fn owners(
        &self,
        command: &TransactionCommand,
    ) -> Vec<(&GroupId, Committer, Vec<CommitOffset>)> {
        let State::Open { offsets, .. } = &self.state else { return Vec::new() };
        if !matches!(command, TransactionCommand::End { by, after, outcome: Outcome::Commit, .. }
            if *by == self.producer && *after == self.ended)
        {
            return Vec::new();
        }
        let commit = |(at, committed): (&TopicIdPartition, &Committed)| CommitOffset {
            at: *at,
            offset: committed.offset,
            leader_epoch: committed.leader_epoch,
            metadata: String::new(),
        };
        let owned = offsets.iter().filter_map(|(group, held)| Some((group, held.owner?, held)));
        owned.map(|(group, owner, held)| (group, owner, held.offsets.iter().map(commit).collect())).collect()
    }

    /// Applies a command, and returns the reply and the offsets that the command commits. `rejected` lists
    /// the command's offsets that failed validation and must be skipped.
    pub(super) fn apply(
        &mut self,
        command: &TransactionCommand,
        refused: &[Refused],
        next: &mut u64,
    ) -> Result<(TransactionReply, HeldOffsets), TransactionError> {
        let mut committed = HeldOffsets::new();
        let reply = match command {
            TransactionCommand::Begin { known, timeout_ms, request, .. }
            | TransactionCommand::BeginAs { known, timeout_ms, request, .. } => match request {
                Some(request) if self.is_taken_from(*request) => return Err(TransactionError::OtherRequest),
                Some(_) if self.is_committed() => TransactionReply::Ended,
                _ => {
                    let reply = self.begin(*known, *timeout_ms, next)?;
                    self.request = *request;
                    reply
                }
            },
            TransactionCommand::Join { by, after, partitions, time_ms } => {
                self.check(*by, *after)?;
                self.join(partitions, *time_ms, next)?
            }
            TransactionCommand::Hold { by, after, .. } => {
                self.check(*by, *after)?;
                self.hold(command, refused)?
            }
            TransactionCommand::End { by, after, outcome, renews, .. } => {
                let is_open = matches!(self.state, State::Open { .. });
                let has_ended_so = self.last == Some(*outcome);
                match (*by == self.producer, is_open) {
                    // A retry after the response was lost.
                    (false, false) if *renews && has_ended_so && self.before == Some(*by) => {}
                    (false, _) => return Err(TransactionError::Fenced),
                    (true, true) if *after == self.ended && *renews => {
                        committed = self.renew(*outcome, Some(*by), next);
                    }
                    (true, true) if *after == self.ended => committed = self.end(*outcome),
                    // The producer aborts without knowing whether it wrote anything.
                    (true, false) if *renews && *outcome == Outcome::Abort => {
                        (self.before, self.last) = (Some(*by), Some(*outcome));
                        self.raise(next);
                    }
                    // The transaction already ended with this outcome. Either the response was lost, or the
                    // command was delayed and another transaction is now open.
                    _ if has_ended_so && !*renews => {}
                    _ => return Err(TransactionError::NotOpen),
                }
                if *renews { TransactionReply::Begun(self.producer) } else { TransactionReply::Ended }
            }
            TransactionCommand::TimeOut { number, .. } | TransactionCommand::Expire { number, .. } => {
                if !matches!(&self.state, State::Open { number: open, .. } if open == number) {
                    return Err(TransactionError::NotOpen);
                }
                let can_resume = matches!(command, TransactionCommand::Expire { .. });
                self.fence(can_resume.then_some(self.producer), next);
                TransactionReply::Ended
            }
        };
        self.changed_ms = command.time_ms();
        Ok((reply, committed))
    }

    /// Records that a partition has written its transaction marker.
    pub(super) fn mark(&mut self, at: &TopicIdPartition) {
        if let State::Ending { partitions, .. } = &mut self.state {
            partitions.remove(at);
            if partitions.is_empty() {
                self.state = State::Idle;
            }
        }
    }

    fn is_committed(&self) -> bool {
        self.last == Some(Outcome::Commit) && !matches!(self.state, State::Open { .. })
    }

    /// Returns true if a different request has written, or is about to write, under this ID.
    fn is_taken_from(&self, request: u32) -> bool {
        self.request != Some(request) && (self.is_committed() || matches!(self.state, State::Open { .. }))
    }

    fn begin(
        &mut self,
        known: Option<Identity>,
        timeout_ms: u32,
        next: &mut u64,
    ) -> Result<TransactionReply, TransactionError> {
        let is_current = known == Some(self.producer);
        let is_repeated = known.is_some() && known == self.before;
        if known.is_some() && !is_current && !is_repeated {
            return Err(TransactionError::Fenced);
        }
        match self.state {
            State::Ending { .. } => return Ok(TransactionReply::Wait),
            State::Open { .. } => {
                // The epoch is bumped twice, here and on the retry. Otherwise the old producer could learn
                // its successor's epoch by repeating its end request.
                self.fence(known, next);
                return Ok(TransactionReply::Wait);
            }
            State::Idle if is_repeated => {}
            State::Idle => {
                (self.before, self.last) = (known, None);
                self.raise(next);
            }
        }
        self.timeout_ms = timeout_ms.min(TIMEOUT_MAX_MS);
        Ok(TransactionReply::Begun(self.producer))
    }

    fn join(
        &mut self,
        more: &[TopicIdPartition],
        time_ms: i64,
        next: &mut u64,
    ) -> Result<TransactionReply, TransactionError> {
        let known = match &self.state {
            State::Open { partitions, .. } => partitions.len(),
            State::Idle => 0,
            State::Ending { .. } => return Ok(TransactionReply::Wait),
        };
        if known + more.len() > PARTITIONS_MAX {
            let most = u32::try_from(PARTITIONS_MAX).unwrap_or(u32::MAX);
            return Err(TransactionError::TooManyPartitions { most });
        }
        if self.state == State::Idle {
            let (partitions, offsets) = (BTreeSet::new(), HeldOffsets::new());
            self.state = State::Open { number: take(next), began_ms: time_ms, partitions, offsets };
        }
        let State::Open { number, partitions, .. } = &mut self.state else {
            return Err(TransactionError::NotOpen);
        };
        partitions.extend(more);
        Ok(TransactionReply::Open { number: *number })
    }

    fn hold(
        &mut self,
        command: &TransactionCommand,
        refused: &[Refused],
    ) -> Result<TransactionReply, TransactionError> {
        let TransactionCommand::Hold { group, member, is_owner, offsets, time_ms, .. } = command else {
            return Err(TransactionError::NotOpen);
        };
        let held = match &mut self.state {
            State::Open { offsets, .. } => offsets,
            State::Ending { .. } => return Ok(TransactionReply::Wait),
            State::Idle => return Err(TransactionError::NotOpen),
        };
        let bytes = |committed: &Committed| committed.bytes();
        let before: usize = held.values().flat_map(|held| held.offsets.values()).map(bytes).sum();
        let more: usize = offsets.iter().map(|offset| Committed::bytes_with(&offset.metadata)).sum();
        if before + more > HELD_BYTES_MAX {
            let most = u32::try_from(HELD_BYTES_MAX).unwrap_or(u32::MAX);
            return Err(TransactionError::TooManyOffsets { most });
        }
        let held = held.entry(group.clone()).or_default();
        held.owner = member.filter(|_| *is_owner);
        let is_refused = |at: u32| refused.iter().any(|refused| refused.at == at);
        for (_, offset) in (0..).zip(offsets).filter(|(at, _)| !is_refused(*at)) {
            let committed = Committed {
                offset: offset.offset,
                leader_epoch: offset.leader_epoch,
                metadata: offset.metadata.clone(),
                time_ms: *time_ms,
            };
            held.offsets.insert(offset.at, committed);
        }
        Ok(TransactionReply::Held { refused: refused.to_vec() })
    }

    /// Rejects commands from any producer but the current one, and commands for a transaction that has
    /// already ended.
    fn check(&self, by: Identity, after: u64) -> Result<(), TransactionError> {
        match (by == self.producer, after == self.ended) {
            (false, _) => Err(TransactionError::Fenced),
            (true, false) => Err(TransactionError::NotOpen),
            (true, true) => Ok(()),
        }
    }

    /// Ends the open transaction. Returns the offsets to commit, which are empty on abort.
    fn end(&mut self, outcome: Outcome) -> HeldOffsets {
        let ended = std::mem::replace(&mut self.state, State::Idle);
        let State::Open { number, partitions, offsets, .. } = ended else { return HeldOffsets::new() };
        assert!(self.ended < number, "the transactions of one ID must end in order of their numbers");
        (self.ended, self.last) = (number, Some(outcome));
        if !partitions.is_empty() {
            self.state = State::Ending { number, outcome, producer: self.producer, partitions };
        }
        if outcome == Outcome::Commit { offsets } else { HeldOffsets::new() }
    }

    /// Aborts the open transaction and fences its producer.
    fn fence(&mut self, known: Option<Identity>, next: &mut u64) {
        self.renew(Outcome::Abort, known, next);
    }

    /// Ends the open transaction and bumps the producer epoch, so that no more writes with the old epoch are
    /// accepted. Returns the offsets to commit.
    fn renew(&mut self, outcome: Outcome, before: Option<Identity>, next: &mut u64) -> HeldOffsets {
        let committed = self.end(outcome);
        if let State::Ending { producer, .. } = &mut self.state {
            producer.epoch += 1;
        }
        self.before = before;
        self.raise(next);
        committed
    }

    fn raise(&mut self, next: &mut u64) {
        let Identity { id, epoch } = self.producer;
        self.producer = match epoch {
            EPOCH_LAST.. => new_identity(ProducerOwner::from_producer(id), next),
            _ => Identity { id, epoch: epoch + 1 },
        };
    }
}

fn new_identity(owner: Option<ProducerOwner>, next: &mut u64) -> Identity {
    Identity { id: tag_producer_id(ProducerId(take(next)), owner), epoch: 0 }
}

/// Allocates the next number. Producer IDs and transaction numbers share one counter, so neither is ever
/// reused.
fn take(next: &mut u64) -> u64 {
    let taken = *next;
    *next += 1;
    taken
}

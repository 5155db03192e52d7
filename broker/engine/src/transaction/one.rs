//! What is known under one transactional id, and the rules for it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::command::{Identity, Outcome, TransactionCommand, TransactionError, TransactionReply};
use super::owner::{ProducerOwner, tag_producer_id};
use super::{HELD_BYTES_MAX, PARTITIONS_MAX, TIMEOUT_MAX_MS};
use crate::group::{CommitOffset, Committed, Committer, Refused};

/// The last epoch that is given out: those of the format are signed, and the highest one means something else to clients.
const EPOCH_LAST: u16 = i16::MAX.cast_unsigned() - 1;

/// Offsets of a consumer group that belong to a transaction. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Held {
    /// Who must own the partitions still when the transaction is committed; `None` if the next owner waits for its end.
    pub owner: Option<Committer>,
    /// The offsets.
    pub offsets: BTreeMap<TopicIdPartition, Committed>,
}

/// Offsets of consumer groups that belong to a transaction.
pub type HeldOffsets = BTreeMap<GroupId, Held>;

/// What is known under a transactional id. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Who may write.
    pub producer: Identity,
    /// Who the same producer was before its last new epoch; it may ask once more how it got that. `None` if somebody else began.
    pub before: Option<Identity>,
    /// What stays open for longer is aborted.
    pub timeout_ms: u32,
    /// When something changed last. Unit: ms since 1970.
    pub changed_ms: i64,
    /// Number of the last transaction of which the end is decided; 0 = there was none.
    pub ended: u64,
    /// How a producer's last transaction ended, which may have been an empty one; `None` since somebody began.
    pub last: Option<Outcome>,
    /// How far its transaction is.
    pub state: State,
    /// Checksum of the only request that may write under this id; `None` for a producer's.
    pub request: Option<u32>,
}

/// How far a transaction is. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// None is open.
    Idle,
    /// Records and offsets may join.
    Open {
        /// Its number.
        number: u64,
        /// When it began. Unit: ms since 1970.
        began_ms: i64,
        /// The partitions that it writes to.
        partitions: BTreeSet<TopicIdPartition>,
        /// What it commits for consumer groups.
        offsets: HeldOffsets,
    },
    /// How it ends is decided.
    Ending {
        /// Its number.
        number: u64,
        /// How it ends.
        outcome: Outcome,
        /// Its producer, as partitions note it: whoever wrote with an older epoch is fenced there.
        producer: Identity,
        /// The partitions that have not written it down yet.
        partitions: BTreeSet<TopicIdPartition>,
    },
}

impl State {
    /// The number of a transaction that is not over.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Idle => None,
            Self::Open { number, .. } | Self::Ending { number, .. } => Some(*number),
        }
    }

    /// When the open transaction began. Unit: ms since 1970.
    #[must_use]
    pub fn began_ms(&self) -> Option<i64> {
        if let Self::Open { began_ms, .. } = self { Some(*began_ms) } else { None }
    }

    /// The partitions of a transaction that is open, or those that have not written down yet how it ended.
    pub fn partitions(&self) -> impl Iterator<Item = &TopicIdPartition> {
        let partitions = match self {
            Self::Idle => None,
            Self::Open { partitions, .. } | Self::Ending { partitions, .. } => Some(partitions),
        };
        partitions.into_iter().flatten()
    }
}

impl Transaction {
    /// A new one. `next` is the next number that nobody has.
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

    /// Partitions and offsets that belong to it.
    pub(crate) fn weight(&self) -> usize {
        match &self.state {
            State::Idle => 0,
            State::Open { partitions, offsets, .. } => {
                // The text beside an offset may be as long as some hundred partitions.
                partitions.len() + offsets.values().map(|held| held.offsets.len()).sum::<usize>() * 200
            }
            State::Ending { partitions, .. } => partitions.len(),
        }
    }

    /// What is to be committed for members that must own their partitions still, if this command commits the transaction.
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

    /// Applies a command. Returns the offsets that are committed with it. `refused`: those of the command that do not count.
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
                    // Its answer was lost.
                    (false, false) if *renews && has_ended_so && self.before == Some(*by) => {}
                    (false, _) => return Err(TransactionError::Fenced),
                    (true, true) if *after == self.ended && *renews => {
                        committed = self.renew(*outcome, Some(*by), next);
                    }
                    (true, true) if *after == self.ended => committed = self.end(*outcome),
                    // The producer does not know whether it wrote anything.
                    (true, false) if *renews && *outcome == Outcome::Abort => {
                        (self.before, self.last) = (Some(*by), Some(*outcome));
                        self.raise(next);
                    }
                    // It did end so: the answer was lost, or this command came late, and another transaction is open by now.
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

    /// A partition has written down how the transaction ended.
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

    /// True if another request has written under this id, or is about to.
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
                // Fenced twice, here and when it asks again: the old producer could else learn its successor's epoch by repeating its end.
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

    /// Refuses others than the present producer, and what was meant for a transaction that has ended.
    fn check(&self, by: Identity, after: u64) -> Result<(), TransactionError> {
        match (by == self.producer, after == self.ended) {
            (false, _) => Err(TransactionError::Fenced),
            (true, false) => Err(TransactionError::NotOpen),
            (true, true) => Ok(()),
        }
    }

    /// Ends an open transaction. Returns what it commits.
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

    /// Aborts what is open, and lets its producer write no more.
    fn fence(&mut self, known: Option<Identity>, next: &mut u64) {
        self.renew(Outcome::Abort, known, next);
    }

    /// Ends what is open, and whoever wrote in it writes nothing more as the same. Returns what it commits.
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

/// Numbers of producers and of transactions come from one counter: neither is ever given twice.
fn take(next: &mut u64) -> u64 {
    let taken = *next;
    *next += 1;
    taken
}

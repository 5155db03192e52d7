//! The registry of all transactional IDs in a cluster. It is copy-on-write: clones share every part that has
//! not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::ids::{GroupId, ProducerId, TopicId, TopicIdPartition};

use super::command::{Identity, TransactionCommand, TransactionError, TransactionReply};
use super::eviction::select_victims;
use super::one::{Held, HeldOffsets, State, Transaction};
use super::spread::Spread;
use super::{IDS_MAX, ONCE};
use crate::group::Refused;

/// The state of all transactional IDs, with indexes for lookups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transactions {
    ids: Spread<String, Arc<Transaction>>,
    /// The transactional ID of each producer ID.
    producers: Spread<u64, String>,
    /// The number of producer transactional IDs (index 0) and of internal IDs for atomic requests (index 1).
    counts: [usize; 2],
    /// The transactional IDs of open transactions, by transaction number.
    open: Arc<BTreeMap<u64, String>>,
    /// The transactional IDs of transactions whose markers are still being written, by transaction number.
    ending: Arc<BTreeMap<u64, String>>,
    /// The group and transaction number for each open transaction that has pending offsets for that group.
    holding: Arc<BTreeSet<(GroupId, u64)>>,
}

impl Transactions {
    /// Looks up the state of a transactional ID.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<Transaction>> {
        self.ids.get(&id.to_owned())
    }

    /// Iterates over all transactional IDs and their state.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.ids.iter()
    }

    /// Returns true if there are no transactional IDs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts == [0; 2]
    }

    /// The open transactions, oldest first.
    pub fn open(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.open.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Returns the transactions whose markers are still being written, oldest first.
    pub fn ending(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.ending.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Returns true if the transaction with this number is open or ending.
    #[must_use]
    pub fn is_under_way(&self, number: u64) -> bool {
        self.open.contains_key(&number) || self.ending.contains_key(&number)
    }

    /// Returns true if the set of ending transactions is unchanged since the earlier state `before`.
    #[must_use]
    pub fn is_ending_as(&self, before: &Self) -> bool {
        Arc::ptr_eq(&self.ending, &before.ending)
    }

    /// The transactional id that owns a producer id.
    #[must_use]
    pub fn transactional_id(&self, producer: ProducerId) -> Option<&String> {
        self.producers.get(&producer.0)
    }

    /// Returns the number of the producer's open transaction, if that transaction includes the partition.
    ///
    /// # Errors
    /// [`TransactionError::Unknown`], [`TransactionError::Fenced`], [`TransactionError::NotOpen`].
    pub fn number_of(&self, by: Identity, at: &TopicIdPartition) -> Result<u64, TransactionError> {
        let id = self.producers.get(&by.id.0).ok_or(TransactionError::Unknown)?;
        let one = self.get(id).ok_or(TransactionError::Unknown)?;
        match &one.state {
            _ if one.producer != by => Err(TransactionError::Fenced),
            State::Open { number, partitions, .. } if partitions.contains(at) => Ok(*number),
            _ => Err(TransactionError::NotOpen),
        }
    }

    /// Returns true if an open transaction has a pending offset for this group and partition, so that the
    /// committed offset is not stable yet.
    #[must_use]
    pub fn holds(&self, group: &GroupId, at: &TopicIdPartition) -> bool {
        self.pending_offsets(group).any(|held| held.offsets.contains_key(at))
    }

    /// Returns true if an open transaction can still commit an offset for this partition after the partition has changed its owner.
    #[must_use]
    pub fn blocks_new_owner(&self, group: &GroupId, at: &TopicIdPartition) -> bool {
        self.pending_offsets(group).any(|held| held.owner.is_none() && held.offsets.contains_key(at))
    }

    fn pending_offsets<'a>(&'a self, group: &'a GroupId) -> impl Iterator<Item = &'a Held> {
        self.holding(group).filter_map(move |id| match &self.get(id)?.state {
            State::Open { offsets, .. } => offsets.get(group),
            _ => None,
        })
    }

    fn holding(&self, group: &GroupId) -> impl Iterator<Item = &String> {
        let numbers = self.holding.range((group.clone(), 0)..=(group.clone(), u64::MAX));
        numbers.filter_map(|(_, number)| self.open.get(number))
    }

    /// Applies a command, and returns the reply and the offsets that the command commits. `rejected` lists
    /// the command's offsets that failed validation and must be skipped. `next_number` is the next unused
    /// number for producer IDs and transactions.
    ///
    /// # Errors
    /// Returns the reason if the command is rejected. The state is then unchanged.
    pub fn apply(
        &mut self,
        id: &str,
        command: &TransactionCommand,
        refused: &[Refused],
        next: &mut u64,
    ) -> Result<(TransactionReply, HeldOffsets), TransactionError> {
        let Some(known) = self.get(id) else {
            let (settings, owner) = match *command {
                TransactionCommand::Begin { timeout_ms, request, .. } => ((timeout_ms, request), None),
                TransactionCommand::BeginAs { timeout_ms, request, owner, .. } => {
                    ((timeout_ms, request), owner)
                }
                _ => return Err(TransactionError::Unknown),
            };
            let begun = Transaction::new(settings, owner, command.time_ms(), next);
            let reply = TransactionReply::Begun(begun.producer);
            self.put(id, begun);
            self.forget_unused(is_once(id), command);
            return Ok((reply, HeldOffsets::new()));
        };
        let (mut changed, mut counter) = (Transaction::clone(known), *next);
        let applied = changed.apply(command, refused, &mut counter)?;
        *next = counter;
        self.put(id, changed);
        Ok(applied)
    }

    /// Records that partitions have written their markers. Each element is a transaction number and a
    /// partition.
    pub fn mark(&mut self, marked: &[(u64, TopicIdPartition)]) {
        for (number, at) in marked {
            let Some(id) = self.ending.get(number).cloned() else { continue };
            self.change(&id, |one| one.mark(at));
        }
    }

    /// Removes a purged topic's partitions from all transactions, because they will never write a marker.
    pub fn topic_purged(&mut self, topic: TopicId) {
        let concerned = self.open.values().chain(self.ending.values()).cloned().collect::<Vec<String>>();
        for id in concerned {
            let gone: Vec<TopicIdPartition> = match self.get(&id).map(|one| &one.state) {
                Some(State::Open { partitions, .. } | State::Ending { partitions, .. }) => {
                    partitions.iter().filter(|at| at.topic == topic).copied().collect()
                }
                _ => continue,
            };
            if gone.is_empty() {
                continue;
            }
            self.change(&id, |one| {
                if let State::Open { partitions, .. } = &mut one.state {
                    partitions.retain(|at| at.topic != topic);
                }
                gone.iter().for_each(|at| one.mark(at));
            });
        }
    }

    /// Discards a group's pending offsets for these partitions, or for all partitions if the list is empty.
    /// Called when the offsets were committed or deleted outside the transaction, which takes precedence.
    pub fn give_up(&mut self, group: &GroupId, partitions: &[TopicIdPartition]) {
        for id in self.holding(group).cloned().collect::<Vec<String>>() {
            self.change(&id, |one| {
                let State::Open { offsets, .. } = &mut one.state else { return };
                let Some(held) = offsets.get_mut(group) else { return };
                held.offsets.retain(|at, _| !partitions.is_empty() && !partitions.contains(at));
                if held.offsets.is_empty() {
                    offsets.remove(group);
                }
            });
        }
    }

    /// Inserts or replaces the state of a transactional ID and updates the indexes. Also used when loading
    /// from storage.
    pub fn put(&mut self, id: &str, one: Transaction) {
        if let Some(before) = self.get(id).cloned() {
            self.leave_out(&before, &one);
        } else {
            self.counts[usize::from(is_once(id))] += 1;
        }
        let number = one.state.number();
        match &one.state {
            State::Idle => {}
            State::Open { number, offsets, .. } => {
                insert(&mut self.open, *number, id);
                for group in offsets.keys() {
                    let place = (group.clone(), *number);
                    if !self.holding.contains(&place) {
                        Arc::make_mut(&mut self.holding).insert(place);
                    }
                }
            }
            State::Ending { number, .. } => insert(&mut self.ending, *number, id),
        }
        assert!(
            number.is_none_or(|number| self.is_under_way(number)),
            "a transaction in progress must be indexed"
        );
        if self.producers.get(&one.producer.id.0).is_none() {
            self.producers.insert(one.producer.id.0, id.to_owned());
        }
        self.ids.insert(id.to_owned(), Arc::new(one));
    }

    /// Removes the index entries of `before` that no longer apply to `after`.
    fn leave_out(&mut self, before: &Transaction, after: &Transaction) {
        match &before.state {
            State::Idle => {}
            State::Open { number, offsets, .. } => {
                let held = match &after.state {
                    State::Open { number: same, offsets, .. } if same == number => Some(offsets),
                    _ => None,
                };
                if held.is_none() {
                    Arc::make_mut(&mut self.open).remove(number);
                }
                let gone = |group: &&GroupId| held.is_none_or(|held| !held.contains_key(*group));
                for group in offsets.keys().filter(gone) {
                    Arc::make_mut(&mut self.holding).remove(&(group.clone(), *number));
                }
            }
            State::Ending { number, .. } => {
                if !matches!(after.state, State::Ending { .. }) {
                    Arc::make_mut(&mut self.ending).remove(number);
                }
            }
        }
        if before.producer.id != after.producer.id {
            self.producers.remove(&before.producer.id.0);
        }
    }

    fn change(&mut self, id: &str, change: impl FnOnce(&mut Transaction)) {
        if let Some(known) = self.get(id) {
            let mut changed = Transaction::clone(known);
            change(&mut changed);
            self.put(id, changed);
        }
    }

    /// Evicts idle IDs if the limit is exceeded. It evicts a batch at a time, so that this is rarely needed.
    /// Producer and internal IDs are limited separately and never evict each other.
    fn forget_unused(&mut self, once: bool, begin: &TransactionCommand) {
        if self.counts[usize::from(once)] <= IDS_MAX {
            return;
        }
        let entries = self.iter().filter(|(id, _)| is_once(id) == once).map(|(id, one)| (id, &**one));
        let victims: Vec<String> = if let TransactionCommand::BeginAs { time_ms, .. } = begin {
            select_victims(entries, IDS_MAX / 16, *time_ms)
        } else {
            // Brokers at feature level 11 evict the least recently used IDs across all users.
            let idle = entries.filter(|(_, one)| one.state == State::Idle);
            let mut idle: Vec<_> = idle.map(|(id, one)| (one.changed_ms, id)).collect();
            idle.sort_unstable();
            idle.into_iter().take(IDS_MAX / 16).map(|(_, id)| id.clone()).collect()
        };
        for id in victims {
            if let Some(gone) = self.ids.remove(&id) {
                self.producers.remove(&gone.producer.id.0);
                self.counts[usize::from(once)] -= 1;
            }
        }
    }
}

fn insert(index: &mut Arc<BTreeMap<u64, String>>, number: u64, id: &str) {
    if !index.contains_key(&number) {
        Arc::make_mut(index).insert(number, id.to_owned());
    }
}

/// Returns true for the internal ID of an atomic request.
fn is_once(id: &str) -> bool {
    id.starts_with(ONCE)
}

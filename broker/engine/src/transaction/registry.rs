//! All transactional ids of a cluster. Older states share what has not changed since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::ids::{GroupId, ProducerId, TopicId, TopicIdPartition};

use super::command::{Identity, TransactionCommand, TransactionError, TransactionReply};
use super::eviction::select_victims;
use super::one::{Held, HeldOffsets, State, Transaction};
use super::spread::Spread;
use super::{IDS_MAX, ONCE};
use crate::group::Refused;

/// What is known under all transactional ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transactions {
    ids: Spread<String, Arc<Transaction>>,
    /// Under which id a producer writes.
    producers: Spread<u64, String>,
    /// How many ids there are of producers, and of single requests.
    counts: [usize; 2],
    /// Ids of open transactions, by their numbers.
    open: Arc<BTreeMap<u64, String>>,
    /// Ids of transactions that some partitions have not written down yet, by their numbers.
    ending: Arc<BTreeMap<u64, String>>,
    /// Numbers of open transactions that commit offsets of a group.
    holding: Arc<BTreeSet<(GroupId, u64)>>,
}

impl Transactions {
    /// What is known under an id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<Transaction>> {
        self.ids.get(&id.to_owned())
    }

    /// All ids.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.ids.iter()
    }

    /// True if nothing was ever written in a transaction.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts == [0; 2]
    }

    /// The open transactions, oldest first.
    pub fn open(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.open.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Transactions that some partitions have not written down yet, oldest first.
    pub fn ending(&self) -> impl Iterator<Item = (&String, &Arc<Transaction>)> {
        self.ending.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// True if a transaction of this number is not over.
    #[must_use]
    pub fn is_under_way(&self, number: u64) -> bool {
        self.open.contains_key(&number) || self.ending.contains_key(&number)
    }

    /// True if no transaction began to end since an earlier state.
    #[must_use]
    pub fn is_ending_as(&self, before: &Self) -> bool {
        Arc::ptr_eq(&self.ending, &before.ending)
    }

    /// The transactional id that owns a producer id.
    #[must_use]
    pub fn transactional_id(&self, producer: ProducerId) -> Option<&String> {
        self.producers.get(&producer.0)
    }

    /// The number of a producer's open transaction, if a partition belongs to it.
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

    /// True if an open transaction has an offset of the group for this partition: which one counts is not decided yet.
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

    /// Applies a command. Returns the offsets that are committed with it. `refused`: offsets of the command that do not count; `next`: the
    /// next number that nobody has.
    ///
    /// # Errors
    /// Why it was refused; nothing is changed then.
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

    /// Partitions have written down how transactions of these numbers ended.
    pub fn mark(&mut self, marked: &[(u64, TopicIdPartition)]) {
        for (number, at) in marked {
            let Some(id) = self.ending.get(number).cloned() else { continue };
            self.change(&id, |one| one.mark(at));
        }
    }

    /// Nobody will write anything down for a topic whose data is gone.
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

    /// Somebody committed these offsets of a group meanwhile, or removed them: that counts, and not what is held. All of the group if none
    /// is named.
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

    /// Adds what was read back from storage, or takes over what changed.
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

    /// Takes a state out of the places where its successor does not stand.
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

    /// Makes room for some more ids of a kind at once, so that this is seldom needed. Those of producers and of requests leave each other
    /// alone.
    fn forget_unused(&mut self, once: bool, begin: &TransactionCommand) {
        if self.counts[usize::from(once)] <= IDS_MAX {
            return;
        }
        let entries = self.iter().filter(|(id, _)| is_once(id) == once).map(|(id, one)| (id, &**one));
        let victims: Vec<String> = if let TransactionCommand::BeginAs { time_ms, .. } = begin {
            select_victims(entries, IDS_MAX / 16, *time_ms)
        } else {
            // Brokers at level 11 evict the least recently used ids of all users.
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

/// True for the id of a single request.
fn is_once(id: &str) -> bool {
    id.starts_with(ONCE)
}

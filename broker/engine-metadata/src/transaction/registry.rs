//! The registry of all transactional IDs in a cluster. It is copy-on-write: clones share every part that has
//! not changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, ProducerId, TopicId, TopicIdPartition};

use super::command::{ProducerIdentity, TransactionCommand, TransactionError, TransactionReply};
use super::id_table::TransactionalIdTable;
use super::transaction_metadata::{PendingOffsets, PendingOffsetsByGroup, TransactionMetadata, TxnState};
use super::transactional_id_eviction::{IdleTransactionalId, select_victims};
use super::{INTERNAL_ID_PREFIX, MAX_TRANSACTIONAL_IDS};
use crate::chunked_map::ChunkedMap;
use crate::group::RejectedOffset;

/// The state of all transactional IDs, with indexes for lookups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransactionRegistry {
    /// The IDs of producers (index 0), and the internal IDs of atomic requests (index 1).
    tables: [TransactionalIdTable; 2],
    /// The transactional ID of each producer ID.
    producers: ChunkedMap<u64, Arc<str>>,
    /// `limits.transactional_ids`, from feature level 15. The metadata leader then proposes the evictions of
    /// producers' IDs.
    pub(crate) configured_limit: Option<usize>,
    /// The total size of the partitions and offsets of all transactions.
    in_progress_bytes: usize,
    /// The transactional IDs of open transactions, by transaction number.
    open: Arc<ChunkedMap<u64, String>>,
    /// The transactional IDs of transactions whose markers are still being written, by transaction number.
    ending: Arc<ChunkedMap<u64, String>>,
    /// The group and transaction number for each open transaction that has pending offsets for that group.
    pending_by_group: Arc<BTreeSet<(GroupId, u64)>>,
}

impl TransactionRegistry {
    /// Looks up the state of a transactional ID.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<TransactionMetadata>> {
        self.tables[table_index(id)].entries.get(id)
    }

    /// Iterates over all transactional IDs and their state.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<TransactionMetadata>)> {
        self.tables.iter().flat_map(|table| &table.entries).map(|(id, entry)| (&**id, entry))
    }

    /// Returns true if there are no transactional IDs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of transactional IDs, including internal ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.id_count(false) + self.id_count(true)
    }

    /// Returns the number of internal IDs, or of producers' IDs.
    pub(crate) fn id_count(&self, internal: bool) -> usize {
        self.tables[usize::from(internal)].entries.len()
    }

    pub(crate) fn count_changed_since(&self, internal: bool, since_ms: i64) -> usize {
        self.tables[usize::from(internal)].count_changed_since(since_ms)
    }

    pub(crate) fn in_progress_count(&self) -> usize {
        self.open.len() + self.ending.len()
    }

    pub(crate) fn in_progress_bytes(&self) -> usize {
        self.in_progress_bytes
    }

    /// The open transactions, oldest first.
    pub fn open(&self) -> impl Iterator<Item = (&String, &Arc<TransactionMetadata>)> {
        self.open.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Returns the transactions whose markers are still being written, oldest first.
    pub fn ending(&self) -> impl Iterator<Item = (&String, &Arc<TransactionMetadata>)> {
        self.ending.values().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Returns true if the transaction with this number is open or ending.
    #[must_use]
    pub fn is_in_progress(&self, number: u64) -> bool {
        self.open.contains_key(&number) || self.ending.contains_key(&number)
    }

    /// Returns true if the set of ending transactions is unchanged since the earlier state `before`.
    #[must_use]
    pub fn has_same_ending_set(&self, before: &Self) -> bool {
        Arc::ptr_eq(&self.ending, &before.ending)
    }

    /// The transactional id that owns a producer id.
    #[must_use]
    pub fn transactional_id(&self, producer: ProducerId) -> Option<&str> {
        self.producers.get(&producer.0).map(|id| &**id)
    }

    /// Returns the number of the producer's open transaction, if that transaction includes the partition.
    ///
    /// # Errors
    /// [`TransactionError::Unknown`], [`TransactionError::Fenced`], [`TransactionError::NotOpen`].
    pub fn open_transaction_number(
        &self,
        producer: ProducerIdentity,
        tp: &TopicIdPartition,
    ) -> Result<u64, TransactionError> {
        let id = self.producers.get(&producer.id.0).ok_or(TransactionError::Unknown)?;
        let entry = self.get(id).ok_or(TransactionError::Unknown)?;
        match &entry.state {
            _ if entry.producer != producer => Err(TransactionError::Fenced),
            TxnState::Open { number, partitions, .. } if partitions.contains(tp) => Ok(*number),
            _ => Err(TransactionError::NotOpen),
        }
    }

    /// Returns true if an open transaction has a pending offset for this group and partition, so that the
    /// committed offset is not stable yet.
    #[must_use]
    pub fn has_pending_offset(&self, group: &GroupId, tp: &TopicIdPartition) -> bool {
        self.pending_offsets(group).any(|pending| pending.offsets.contains_key(tp))
    }

    /// Returns true if an open transaction can still commit an offset for this partition after the partition has changed its owner.
    #[must_use]
    pub fn blocks_new_owner(&self, group: &GroupId, tp: &TopicIdPartition) -> bool {
        self.pending_offsets(group).any(|pending| pending.owner.is_none() && pending.offsets.contains_key(tp))
    }

    fn pending_offsets<'a>(&'a self, group: &'a GroupId) -> impl Iterator<Item = &'a PendingOffsets> {
        self.ids_with_pending_offsets(group).filter_map(move |id| match &self.get(id)?.state {
            TxnState::Open { offsets, .. } => offsets.get(group),
            _ => None,
        })
    }

    fn ids_with_pending_offsets(&self, group: &GroupId) -> impl Iterator<Item = &String> {
        let numbers = self.pending_by_group.range((group.clone(), 0)..=(group.clone(), u64::MAX));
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
        rejected: &[RejectedOffset],
        next_number: &mut u64,
    ) -> Result<(TransactionReply, PendingOffsetsByGroup), TransactionError> {
        let Some(existing) = self.get(id) else {
            let (settings, owner) = match *command {
                TransactionCommand::InitProducer { timeout_ms, request_checksum: request, .. } => {
                    ((timeout_ms, request), None)
                }
                TransactionCommand::InitProducerWithOwner {
                    timeout_ms,
                    request_checksum: request,
                    owner,
                    ..
                } => ((timeout_ms, request), owner),
                _ => return Err(TransactionError::Unknown),
            };
            let created = TransactionMetadata::new(settings, owner, command.time_ms(), next_number);
            let reply = TransactionReply::Initialized(created.producer);
            self.put(id, created);
            self.evict_idle_ids(is_internal_id(id), command);
            return Ok((reply, PendingOffsetsByGroup::new()));
        };
        let (mut changed, mut counter) = (TransactionMetadata::clone(existing), *next_number);
        let applied = changed.apply(command, rejected, &mut counter)?;
        *next_number = counter;
        self.put(id, changed);
        Ok(applied)
    }

    /// Records that partitions have written their markers. Each element is a transaction number and a
    /// partition.
    pub fn on_markers_written(&mut self, markers: &[(u64, TopicIdPartition)]) {
        for (number, tp) in markers {
            let Some(id) = self.ending.get(number).cloned() else { continue };
            // Only the last marker changes an index. `update` would copy all partitions for each of the others.
            if let Some(entry) = self.tables[table_index(&id)].entries.get_mut(id.as_str())
                && matches!(&entry.state, TxnState::Ending { partitions, .. } if partitions.len() > 1)
            {
                let before = entry.state.bytes();
                Arc::make_mut(entry).on_marker_written(tp);
                self.in_progress_bytes -= before - entry.state.bytes();
            } else {
                self.update(&id, |entry| entry.on_marker_written(tp));
            }
        }
    }

    /// Removes a purged topic's partitions from all transactions, because they will never write a marker.
    pub fn topic_purged(&mut self, topic: TopicId) {
        let in_progress = self.open.values().chain(self.ending.values()).cloned().collect::<Vec<String>>();
        for id in in_progress {
            let purged: Vec<TopicIdPartition> = match self.get(&id).map(|entry| &entry.state) {
                Some(TxnState::Open { partitions, .. } | TxnState::Ending { partitions, .. }) => {
                    partitions.iter().filter(|tp| tp.topic == topic).copied().collect()
                }
                _ => continue,
            };
            if purged.is_empty() {
                continue;
            }
            self.update(&id, |entry| {
                if let TxnState::Open { partitions, .. } = &mut entry.state {
                    partitions.retain(|tp| tp.topic != topic);
                }
                purged.iter().for_each(|tp| entry.on_marker_written(tp));
            });
        }
    }

    /// Aborts the open transactions that may have lost records in a partition, as if they had expired.
    pub(crate) fn abort_open_in(&mut self, partition: TopicIdPartition, next_number: &mut u64) {
        let affected =
            self.open().filter(|(_, entry)| entry.state.partitions().any(|other| *other == partition));
        for id in affected.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.update(&id, |entry| entry.fence(Some(entry.producer), next_number));
        }
    }

    /// Aborts all open transactions and replaces all producer IDs, after this state may have been rolled back. A running
    /// producer could otherwise commit a part of a transaction, and a new one could get an epoch that is already fenced.
    pub(crate) fn fence_all_producers(&mut self, next_number: &mut u64) {
        let all = self.entries(false).chain(self.entries(true));
        for id in all.map(|(id, _)| id.to_owned()).collect::<Vec<_>>() {
            self.update(&id, |entry| entry.replace_producer(next_number));
        }
    }

    /// Discards a group's pending offsets for these partitions, or for all partitions if the list is empty.
    /// Called when the offsets were committed or deleted outside the transaction, which takes precedence.
    pub fn discard_pending_offsets(&mut self, group: &GroupId, partitions: &[TopicIdPartition]) {
        for id in self.ids_with_pending_offsets(group).cloned().collect::<Vec<String>>() {
            self.update(&id, |entry| {
                let TxnState::Open { offsets, .. } = &mut entry.state else { return };
                let Some(pending) = offsets.get_mut(group) else { return };
                pending.offsets.retain(|tp, _| !partitions.is_empty() && !partitions.contains(tp));
                if pending.offsets.is_empty() {
                    offsets.remove(group);
                }
            });
        }
    }

    /// Inserts or replaces the state of a transactional ID and updates the indexes. Also used when loading
    /// from storage.
    pub fn put(&mut self, id: &str, entry: TransactionMetadata) {
        self.in_progress_bytes += entry.state.bytes();
        if let Some(before) = self.get(id).cloned() {
            self.in_progress_bytes -= before.state.bytes();
            self.remove_stale_index_entries(&before, &entry);
        }
        let number = entry.state.number();
        match &entry.state {
            TxnState::Idle => {}
            TxnState::Open { number, offsets, .. } => {
                insert_if_absent(&mut self.open, *number, id);
                for group in offsets.keys() {
                    let key = (group.clone(), *number);
                    if !self.pending_by_group.contains(&key) {
                        Arc::make_mut(&mut self.pending_by_group).insert(key);
                    }
                }
            }
            TxnState::Ending { number, .. } => insert_if_absent(&mut self.ending, *number, id),
        }
        assert!(
            number.is_none_or(|number| self.is_in_progress(number)),
            "a transaction in progress must be indexed"
        );
        let id = Arc::<str>::from(id);
        if !self.producers.contains_key(&entry.producer.id.0) {
            self.producers.insert(entry.producer.id.0, id.clone());
        }
        self.tables[table_index(&id)].insert(id, entry);
    }

    /// Removes the index entries of `before` that no longer apply to `after`.
    fn remove_stale_index_entries(&mut self, before: &TransactionMetadata, after: &TransactionMetadata) {
        match &before.state {
            TxnState::Idle => {}
            TxnState::Open { number, offsets, .. } => {
                let pending = match &after.state {
                    TxnState::Open { number: new_number, offsets, .. } if new_number == number => {
                        Some(offsets)
                    }
                    _ => None,
                };
                if pending.is_none() {
                    Arc::make_mut(&mut self.open).remove(number);
                }
                let is_dropped =
                    |group: &&GroupId| pending.is_none_or(|pending| !pending.contains_key(*group));
                for group in offsets.keys().filter(is_dropped) {
                    Arc::make_mut(&mut self.pending_by_group).remove(&(group.clone(), *number));
                }
            }
            TxnState::Ending { number, .. } => {
                if !matches!(after.state, TxnState::Ending { .. }) {
                    Arc::make_mut(&mut self.ending).remove(number);
                }
            }
        }
        if before.producer.id != after.producer.id {
            self.producers.remove(&before.producer.id.0);
        }
    }

    fn update(&mut self, id: &str, update: impl FnOnce(&mut TransactionMetadata)) {
        if let Some(existing) = self.get(id) {
            let mut changed = TransactionMetadata::clone(existing);
            update(&mut changed);
            self.put(id, changed);
        }
    }

    /// Evicts idle IDs if the limit is exceeded. It evicts a batch at a time, so that this is rarely needed.
    /// Producer and internal IDs are limited separately and never evict each other.
    fn evict_idle_ids(&mut self, internal: bool, init_command: &TransactionCommand) {
        if self.id_count(internal) <= MAX_TRANSACTIONAL_IDS || !internal && self.configured_limit.is_some() {
            return;
        }
        let entries = self.entries(internal);
        let victims: Vec<String> =
            if let TransactionCommand::InitProducerWithOwner { time_ms, .. } = init_command {
                select_victims(entries, MAX_TRANSACTIONAL_IDS / 16, *time_ms)
            } else {
                // Brokers at feature level 11 evict the least recently used IDs across all users.
                let idle = entries.filter(|(_, entry)| entry.state == TxnState::Idle);
                let mut idle: Vec<_> = idle.map(|(id, entry)| (entry.changed_ms, id)).collect();
                idle.sort_unstable();
                idle.into_iter().take(MAX_TRANSACTIONAL_IDS / 16).map(|(_, id)| id.to_owned()).collect()
            };
        victims.iter().for_each(|id| self.remove(id));
    }

    /// Returns true if producers' IDs exceed the configured limit by enough to pay for sorting them.
    pub(crate) fn needs_eviction(&self) -> bool {
        self.configured_limit.is_some_and(|limit| self.id_count(false) > limit + limit / 16)
    }

    /// Chooses the producers' IDs to evict, so that the configured number remains. The call sorts all IDs.
    pub(crate) fn select_excess_ids(&self, now_ms: i64) -> Vec<IdleTransactionalId> {
        let excess = self.configured_limit.map_or(0, |limit| self.id_count(false).saturating_sub(limit));
        let victims = select_victims(self.entries(false), excess, now_ms);
        victims.iter().filter_map(|id| IdleTransactionalId::from_entry(self.get(id)?)).collect()
    }

    /// Evicts the IDs that have not been used since they were chosen, while the configured limit is exceeded.
    pub(crate) fn evict(&mut self, victims: &[IdleTransactionalId]) {
        for victim in victims {
            if self.configured_limit.is_some_and(|limit| self.id_count(false) > limit)
                && let Some(id) = self.producers.get(&victim.producer.id.0).cloned()
                && self.get(&id).and_then(|entry| IdleTransactionalId::from_entry(entry)) == Some(*victim)
            {
                self.remove(&id);
            }
        }
    }

    fn entries(&self, internal: bool) -> impl Iterator<Item = (&str, &TransactionMetadata)> {
        self.tables[usize::from(internal)].entries.iter().map(|(id, entry)| (&**id, &**entry))
    }

    fn remove(&mut self, id: &str) {
        if let Some(removed) = self.tables[table_index(id)].remove(id) {
            self.producers.remove(&removed.producer.id.0);
        }
    }
}

fn table_index(id: &str) -> usize {
    usize::from(is_internal_id(id))
}

fn insert_if_absent(index: &mut Arc<ChunkedMap<u64, String>>, number: u64, id: &str) {
    if !index.contains_key(&number) {
        Arc::make_mut(index).insert(number, id.to_owned());
    }
}

/// Returns true for the internal ID of an atomic request.
fn is_internal_id(id: &str) -> bool {
    id.starts_with(INTERNAL_ID_PREFIX)
}

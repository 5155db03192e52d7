//! Chooses the transactional ids to evict when the table is full, so that a user who creates many ids evicts only their own.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::command::ProducerIdentity;
use super::producer_id_owner::ProducerOwnerHash;
use super::transaction_metadata::{TransactionMetadata, TxnState};

/// Ids that have been idle for this long are evicted first. Kafka expires them after the same time.
pub const ID_EXPIRY_MS: i64 = 7 * 24 * 3_600_000;

/// A transactional ID that is evicted unless it has been used since. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IdleTransactionalId {
    pub(super) producer: ProducerIdentity,
    changed_ms: i64,
    last_ended: u64,
}

impl IdleTransactionalId {
    /// Returns `None` if the ID has a transaction in progress.
    pub(super) fn from_entry(entry: &TransactionMetadata) -> Option<Self> {
        let TransactionMetadata { producer, changed_ms, last_ended, .. } = *entry;
        (entry.state == TxnState::Idle).then_some(Self { producer, changed_ms, last_ended })
    }

    pub(crate) fn has_expired(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.changed_ms) > ID_EXPIRY_MS
    }
}

/// Returns up to `count` idle ids: expired ones first, then the least recently used ones of the largest groups.
///
/// Each owner has two groups, the ids that have run a transaction and those that have not. The second one protects working producers
/// where all clients are anonymous. Ids with a transaction in progress count towards the size of their group but are never returned.
pub(super) fn select_victims<'a>(
    entries: impl Iterator<Item = (&'a str, &'a TransactionMetadata)>,
    count: usize,
    now_ms: i64,
) -> Vec<String> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, entry) in entries {
        let is_idle = entry.state == TxnState::Idle;
        let key = (ProducerOwnerHash::from_producer(entry.producer.id), entry.last_ended != 0 || !is_idle);
        groups.entry(key).or_default().push((is_idle, Reverse(entry.changed_ms), id));
    }
    let mut ranked = Vec::new();
    for mut group in groups.into_values() {
        group.sort_unstable();
        ranked.extend(group.into_iter().enumerate().map(|(rank, (is_idle, Reverse(changed_ms), id))| {
            (is_idle && now_ms.saturating_sub(changed_ms) > ID_EXPIRY_MS, rank, id, is_idle)
        }));
    }
    ranked.sort_unstable();
    let highest_ranked = ranked.into_iter().rev().take(count);
    highest_ranked.filter(|(.., is_idle)| *is_idle).map(|(_, _, id, _)| id.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::{MAX_TRANSACTIONAL_IDS, TransactionCommand, TransactionRegistry};
    use super::*;

    fn entry(user: &str, changed_ms: i64) -> TransactionMetadata {
        TransactionMetadata::new((1, None), ProducerOwnerHash::from_user(user), changed_ms, &mut 1)
    }

    fn victims(
        entries: impl IntoIterator<Item = TransactionMetadata>,
        count: usize,
        now_ms: i64,
    ) -> Vec<String> {
        let entries: Vec<_> =
            entries.into_iter().map(|entry| (entry.changed_ms.to_string(), entry)).collect();
        select_victims(entries.iter().map(|(id, entry)| (id.as_str(), entry)), count, now_ms)
    }

    #[test]
    fn expired_ids_are_evicted_before_those_of_the_largest_group() {
        let entries = || [entry("anna", 0), entry("eve", 5), entry("eve", 6), entry("eve", 7)];
        assert_eq!(victims(entries(), 2, 8), ["5", "6"]);
        assert_eq!(victims(entries(), 2, ID_EXPIRY_MS + 1), ["0", "5"]);
    }

    #[test]
    fn unused_anonymous_ids_do_not_evict_a_working_producer() {
        let working = TransactionMetadata { last_ended: 9, ..entry("", 0) };
        assert_eq!(victims([working, entry("", 1), entry("", 2)], 1, 3), ["1"]);
    }

    #[test]
    fn open_transactions_do_not_shift_eviction_to_another_user() {
        let open = |changed_ms| {
            let (partitions, offsets) = (BTreeSet::new(), BTreeMap::new());
            let state = TxnState::Open { number: 9, began_ms: 0, partitions, offsets };
            TransactionMetadata { state, ..entry("eve", changed_ms) }
        };
        assert_eq!(victims([entry("anna", 0), open(1), open(2), open(3)], 2, 4), [""; 0]);
    }

    #[test]
    fn a_user_who_fills_the_table_evicts_only_their_own_ids() {
        let (mut registry, mut next) = (TransactionRegistry::default(), 1);
        for index in 0..=MAX_TRANSACTIONAL_IDS {
            let owner = ProducerOwnerHash::from_user(if index == 0 { "anna" } else { "eve" });
            let time_ms = i64::try_from(index).unwrap();
            let begin = TransactionCommand::InitProducerWithOwner {
                owner,
                previous: None,
                timeout_ms: 1,
                time_ms,
                request_checksum: None,
            };
            registry.apply(&index.to_string(), &begin, &[], &mut next).unwrap();
        }
        let is_known = |index: usize| registry.get(&index.to_string()).is_some();
        assert_eq!((is_known(0), is_known(1), is_known(MAX_TRANSACTIONAL_IDS)), (true, false, true));
        assert_eq!(registry.iter().count(), MAX_TRANSACTIONAL_IDS + 1 - MAX_TRANSACTIONAL_IDS / 16);
    }
}

//! Keeps a worker from running two handlers for one key of a keyed queue.
//!
//! After a leader change or an expired lease, the broker redelivers a key's records, possibly to the worker
//! that is still processing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::lease::Lease;
use super::leased_record::QueueRecord;

/// Locked while a task processes records of one key.
pub(super) type KeyLock = Arc<tokio::sync::Mutex<()>>;

/// A topic, a partition and a record key.
type PartitionKey = (Arc<str>, u32, Bytes);

/// For each key that the worker holds, its lock and a lease of its newest delivery.
#[derive(Default)]
pub(super) struct KeyLocks(BTreeMap<PartitionKey, (KeyLock, Arc<Lease>)>);

impl KeyLocks {
    /// Returns the lock for a received record, or `None` if it has no key. Marks an earlier delivery of the key
    /// as lost, because the broker delivers a key only when none of its records is leased.
    pub(super) fn register(&mut self, record: &QueueRecord) -> Option<KeyLock> {
        let key = (Arc::clone(&record.topic), record.partition, record.key.clone()?);
        let (lock, newest) =
            self.0.entry(key).or_insert_with(|| (KeyLock::default(), Arc::clone(&record.lease)));
        if !newest.is_in_key_batch_of(&record.lease) {
            std::mem::replace(newest, Arc::clone(&record.lease)).mark_lost();
        }
        Some(Arc::clone(lock))
    }

    /// Removes the keys that have no prefetched or running record.
    pub(super) fn remove_unused(&mut self) {
        self.0.retain(|_, (lock, _)| Arc::strong_count(lock) > 1);
    }
}

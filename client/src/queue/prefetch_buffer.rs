//! The records of one queue that a worker has received but not started, in the order in which they may start.
//!
//! In a keyed queue, only one record of a key is ready or running. That also holds when the broker redelivers a
//! key, after a leader change or an expired lease, to the worker that is still processing it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::lease::Lease;
use super::leased_record::QueueRecord;

/// A topic, a partition and a record key.
pub(super) type PartitionKey = (Arc<str>, u32, Bytes);

struct PrefetchedRecord {
    record: QueueRecord,
    received_at: Instant,
    /// True for the first record of a delivery that waits for an earlier delivery of its key.
    is_redelivery: bool,
}

/// A key that has a ready or running record.
struct ActiveKey {
    /// A lease of the key's newest delivery.
    newest: Arc<Lease>,
    blocked: VecDeque<PrefetchedRecord>,
    /// True if the key's handler has exceeded its time limit, so it may never return.
    is_overdue: bool,
}

#[derive(Default)]
pub(super) struct PrefetchBuffer {
    is_keyed: bool,
    ready: VecDeque<PrefetchedRecord>,
    keys: BTreeMap<PartitionKey, ActiveKey>,
    /// Number of records that are blocked by their keys.
    blocked_count: usize,
}

impl PrefetchBuffer {
    pub(super) fn new(is_keyed: bool) -> Self {
        Self { is_keyed, ..Self::default() }
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn blocked_count(&self) -> usize {
        self.blocked_count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.blocked_count == 0
    }

    /// Returns the key that orders the record, if there is one.
    pub(super) fn ordering_key(&self, record: &QueueRecord) -> Option<PartitionKey> {
        let key = record.key.as_ref().filter(|_| self.is_keyed)?;
        Some((Arc::clone(&record.topic), record.partition, key.clone()))
    }

    /// Adds a received record. Marks an earlier delivery of its key as lost, because the broker delivers a key
    /// only when none of its records is leased.
    pub(super) fn push(&mut self, record: QueueRecord, received_at: Instant) {
        match self.ordering_key(&record).map(|key| self.keys.entry(key)) {
            Some(Entry::Occupied(entry)) => {
                let key = entry.into_mut();
                let is_redelivery = !key.newest.is_in_key_batch_of(&record.lease);
                if is_redelivery {
                    std::mem::replace(&mut key.newest, Arc::clone(&record.lease)).mark_lost();
                }
                key.blocked.push_back(PrefetchedRecord { record, received_at, is_redelivery });
                self.blocked_count += 1;
                return;
            }
            Some(Entry::Vacant(entry)) => {
                let newest = Arc::clone(&record.lease);
                entry.insert(ActiveKey { newest, blocked: VecDeque::new(), is_overdue: false });
            }
            None => {}
        }
        self.ready.push_back(PrefetchedRecord { record, received_at, is_redelivery: false });
    }

    /// Removes the next ready record. Its key stays blocked until [`finish_key`](Self::finish_key).
    pub(super) fn pop(&mut self) -> Option<QueueRecord> {
        self.ready.pop_front().map(|prefetched| prefetched.record)
    }

    /// Unblocks a key after the record with `lease`. Unless that record was acknowledged, it may be redelivered,
    /// so the rest of its key batch must not run. Returns those records, which the caller must release.
    pub(super) fn finish_key(&mut self, key: &PartitionKey, lease: &Lease) -> Vec<QueueRecord> {
        let Some(active) = self.keys.get_mut(key) else { return Vec::new() };
        let is_revoked = |next: &mut PrefetchedRecord| {
            !lease.is_acknowledged() && next.record.lease.is_in_key_batch_of(lease)
        };
        let revoked: Vec<QueueRecord> =
            std::iter::from_fn(|| active.blocked.pop_front_if(is_revoked)).map(|next| next.record).collect();
        self.blocked_count -= revoked.len();
        active.is_overdue = false;
        match active.blocked.pop_front() {
            Some(next) => {
                self.blocked_count -= 1;
                self.ready.push_front(next);
            }
            None => drop(self.keys.remove(key)),
        }
        revoked
    }

    pub(super) fn mark_overdue(&mut self, key: &PartitionKey) {
        if let Some(active) = self.keys.get_mut(key) {
            active.is_overdue = true;
        }
    }

    /// Removes the records that have waited since `cutoff`, with the later records of their keys.
    pub(super) fn take_stale(&mut self, cutoff: Instant) -> Vec<QueueRecord> {
        let is_stale = |prefetched: &PrefetchedRecord| prefetched.received_at <= cutoff;
        let mut stale = Vec::new();
        for ActiveKey { blocked, is_overdue, .. } in self.keys.values_mut() {
            // A released redelivery would come straight back, or run on another worker beside its key's handler.
            let is_kept =
                |next: &PrefetchedRecord| next.is_redelivery && !*is_overdue && !next.record.is_lease_lost();
            stale.extend(extract(blocked, |next| is_stale(next) && !is_kept(next)));
        }
        self.blocked_count -= stale.len();
        for record in extract(&mut self.ready, is_stale) {
            let revoked = self.ordering_key(&record).map(|key| self.finish_key(&key, &record.lease));
            stale.push(record);
            stale.extend(revoked.into_iter().flatten());
        }
        stale
    }

    /// Removes all records. No record may start afterwards, because the running keys are forgotten.
    pub(super) fn take_all(&mut self) -> Vec<QueueRecord> {
        let Self { ready, keys, .. } = std::mem::take(self);
        let blocked = keys.into_values().flat_map(|key| key.blocked);
        ready.into_iter().chain(blocked).map(|prefetched| prefetched.record).collect()
    }
}

/// Removes and returns the matching records.
fn extract(
    records: &mut VecDeque<PrefetchedRecord>,
    matches: impl Fn(&PrefetchedRecord) -> bool,
) -> Vec<QueueRecord> {
    if !records.iter().any(&matches) {
        return Vec::new();
    }
    let (matching, rest): (VecDeque<_>, VecDeque<_>) = records.drain(..).partition(matches);
    *records = rest;
    matching.into_iter().map(|prefetched| prefetched.record).collect()
}

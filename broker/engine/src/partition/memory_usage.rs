//! The memory of the caches and tables of this broker's replicas.

use partition_log::pooled_read_buffer_bytes;

use super::manager::PartitionManager;
use crate::runtime::MemoryUse;

/// Typical memory of the tasks, channels and Raft state of a replica.
const REPLICA_BYTES: u64 = 96 << 10;
/// A table takes about this many times the size of its entries, because of its nodes and spare capacity.
const TABLE_FACTOR: u64 = 2;

impl PartitionManager {
    /// Returns the bytes of each component. Tables are estimated from their lengths. Locks each replica's log.
    #[must_use]
    pub fn memory_usage(&self) -> Vec<(&'static str, u64)> {
        let (mut producers, mut transactions, mut acks, mut key_records) = (0, 0, 0, None);
        let mut segments = self.0.cache.memory_bytes();
        for replica in self.all() {
            let core = replica.core();
            segments += core.log.reader().segment_memory_bytes();
            // All replicas share one record cache.
            key_records =
                key_records.or_else(|| Some(core.indexed.borrow().as_ref()?.records.memory_bytes()));
            let state = core.log.lock();
            producers += state.log.producers().memory_bytes();
            transactions += state.transactions.estimated_bytes();
            acks += state.ack_memory.bytes();
        }
        vec![
            ("tail_cache", self.0.tail_budget.bytes() as u64),
            ("wal_cache", self.0.wal.metrics().cached_bytes.get()),
            ("wal_buffer", self.0.wal.metrics().buffer_bytes.get()),
            ("replicas", self.all().len() as u64 * REPLICA_BYTES),
            ("remote_cache", self.0.remote.cached_bytes()),
            ("read_buffers", (pooled_read_buffer_bytes() + wire::record::pooled_codec_bytes()) as u64),
            ("segments", segments as u64),
            ("key_index", self.0.key_index.get().map_or(0, |index| index.memory_bytes())),
            ("key_records", key_records.unwrap_or(0) as u64),
            ("producers", producers),
            ("partition_transactions", transactions * TABLE_FACTOR),
            ("queue_acks", acks as u64),
            ("queue_state", self.memory_budget().used(MemoryUse::QueueState).saturating_sub(acks) as u64),
        ]
    }
}

//! The gauge with the memory of each cache and table.

use engine::runtime::MemoryUse;

use crate::Api;

/// Typical memory of an entry of a metadata table, with its name and its index entries.
const METADATA_ENTRY_BYTES: usize = 320;
/// Typical memory of a partition in a Kafka fetch session.
const SESSION_PARTITION_BYTES: usize = 128;
/// Typical memory of the task and the buffers of an idle connection.
const CONNECTION_BYTES: usize = 24 << 10;
/// Typical memory that a broker without data has allocated: its tasks, routes and schemas.
const RUNTIME_BYTES: usize = 4 << 20;

impl Api {
    pub(super) fn update_memory_metrics(&self) {
        let (deps, metrics) = (self.access.deps(), self.access.metrics());
        let image = deps.metadata.image();
        let other_entries = image.topics.len()
            + image.groups.len()
            + image.queues.len()
            + image.group_configs.len()
            + image.security_entries.len()
            + image.claims.len();
        let waiting_reads = self.access.connections.responses.waiting_reads();
        metrics.reads_waiting_for_memory.set(i64::try_from(waiting_reads).unwrap_or(i64::MAX));
        let session_partitions = usize::try_from(metrics.fetch_sessions.partitions.get()).unwrap_or(0);
        let components = [
            ("groups", image.consumer_groups.bytes()),
            ("transactional_ids", image.transactions.len() * METADATA_ENTRY_BYTES),
            ("schemas", image.schemas.stored_bytes()),
            ("other_metadata", other_entries * METADATA_ENTRY_BYTES),
            ("parsed_schemas", self.schemas.cache_bytes()),
            ("requests", deps.env.memory.used(MemoryUse::Requests)),
            ("responses", deps.env.memory.used(MemoryUse::Responses)),
            ("queue_read_ahead", deps.env.memory.used(MemoryUse::QueueReadAhead)),
            ("webhooks", deps.env.memory.used(MemoryUse::Webhooks)),
            ("mirrors", deps.env.memory.used(MemoryUse::Mirrors)),
            (
                "connections",
                usize::try_from(metrics.active_connections.get()).unwrap_or(0) * CONNECTION_BYTES,
            ),
            ("runtime", RUNTIME_BYTES),
            ("fetch_sessions", session_partitions * SESSION_PARTITION_BYTES),
            ("time_series", self.0.time_series.memory_bytes()),
        ];
        let components = components.into_iter().map(|(component, bytes)| (component, bytes as u64));
        for (component, bytes) in components.chain(deps.partitions.memory_usage()) {
            metrics.set_component_memory(component, bytes);
        }
        if let Some(bytes) = self.0.process.get().and_then(|process| process.allocator_overhead_bytes?()) {
            metrics.set_component_memory("allocator_overhead", bytes);
        }
    }
}

//! Collects the disk usage and partition load of all brokers for the controller.

use std::time::Duration;

use engine::metadata::controller::broker_load::{ClusterLoad, PartitionLoad};
use engine::runtime::{TaskInterval, TaskScope};
use futures::future::join_all;
use tokio::time::Instant;
use wire::ids::BrokerId;

use crate::Api;

/// How often the controller collects the load of all brokers.
const COLLECT_INTERVAL: Duration = Duration::from_secs(30);
/// How often a broker checks whether it has become the controller. A new controller collects the load
/// immediately and moves no replicas until it has.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for collecting the load of all brokers.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Api {
    /// Spawns the task that supplies the controller with the brokers' load while this broker leads the
    /// metadata group.
    pub fn spawn_load_collector(&self, tasks: &TaskScope) {
        let interval = TaskInterval::new(LEADERSHIP_CHECK_INTERVAL).start_now();
        tasks.every("collecting loads", interval, (self.clone(), None::<Instant>), |(api, collected_at)| {
            Box::pin(async move {
                let metadata = &api.access.deps().metadata;
                if !metadata.is_leader() {
                    // Discard the load data, which would be stale by the time this broker leads again.
                    if collected_at.take().is_some() {
                        metadata.set_loads(ClusterLoad::default());
                    }
                } else if collected_at.is_none_or(|collected_at| collected_at.elapsed() >= COLLECT_INTERVAL) {
                    metadata.set_loads(api.collect_loads(Instant::now() + COLLECT_TIMEOUT).await);
                    *collected_at = Some(Instant::now());
                }
                Ok(())
            })
        });
    }

    /// Collects the load of this broker and of every other broker that responds.
    pub(super) async fn collect_loads(&self, deadline: Instant) -> ClusterLoad {
        let image = self.access.deps().metadata.image();
        let others =
            image.brokers.values().filter(|broker| !broker.fenced && broker.id != self.access.broker_id);
        let others: Vec<BrokerId> = others.map(|broker| broker.id).collect();
        let request_deadline = deadline.min(Instant::now() + COLLECT_TIMEOUT);
        let requests = others.into_iter().map(|broker| self.request_load(broker, request_deadline));
        let mut merged = self.local_load();
        for loads in join_all(requests).await.into_iter().flatten() {
            merged.disk_sizes.extend(loads.disk_sizes);
            merged.free_bytes.extend(loads.free_bytes);
            merged.partitions.extend(loads.partitions);
        }
        merged
    }

    /// Returns this broker's load: its disk size and free space, and the size and rate of the partitions that
    /// it leads.
    pub(crate) fn local_load(&self) -> ClusterLoad {
        let mut loads = ClusterLoad::default();
        let partitions = &self.access.deps().partitions;
        if let Some(bytes) = partitions.disk_guard().disk_bytes() {
            loads.disk_sizes.insert(self.access.broker_id, bytes);
        }
        loads.free_bytes.extend(
            partitions.disk_guard().space_for_new_replicas().map(|bytes| (self.access.broker_id, bytes)),
        );
        for replica in partitions.all().into_iter().filter(|replica| replica.is_leader()) {
            let (bytes, rate) = (replica.size_bytes(), self.0.traffic.bytes_per_second(replica.group()));
            loads.partitions.insert(replica.group(), PartitionLoad { bytes, rate });
        }
        loads
    }
}

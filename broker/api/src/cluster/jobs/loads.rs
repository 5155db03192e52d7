//! Collects the disk usage and partition load of all brokers for the controller.

use std::time::Duration;

use engine::metadata::loads::{Loads, PartitionLoad};
use engine::runtime::Tasks;
use futures::future::join_all;
use tokio::time::Instant;
use wire::ids::BrokerId;

use crate::Api;

/// How often the controller collects the load of all brokers.
const ASK_EVERY: Duration = Duration::from_secs(30);
/// How often a broker checks whether it has become the controller. A new controller collects the load
/// immediately and moves no replicas until it has.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Timeout for collecting the load of all brokers.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

impl Api {
    /// Spawns the task that supplies the controller with the brokers' load while this broker leads the
    /// metadata group.
    pub fn serve_loads(&self, tasks: &Tasks) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("loads", 0, async move {
            let (metadata, mut asked) = (&api.parts().metadata, None::<Instant>);
            loop {
                if !metadata.leads() {
                    // Discard the load data, which would be stale by the time this broker leads again.
                    if asked.take().is_some() {
                        metadata.set_loads(Loads::default());
                    }
                } else if asked.is_none_or(|asked| asked.elapsed() >= ASK_EVERY) {
                    metadata.set_loads(api.ask_loads(Instant::now() + ANSWER_WITHIN).await);
                    asked = Some(Instant::now());
                }
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(LOOK_EVERY) => {}
                }
            }
        });
    }

    /// Collects the load of this broker and of every other broker that responds.
    pub(super) async fn ask_loads(&self, deadline: Instant) -> Loads {
        let image = self.parts().metadata.image();
        let others = image.brokers.values().filter(|broker| !broker.fenced && broker.id != self.me);
        let others: Vec<BrokerId> = others.map(|broker| broker.id).collect();
        let until = deadline.min(Instant::now() + ANSWER_WITHIN);
        let asked = others.into_iter().map(|broker| self.ask_load(broker, until));
        let mut all = self.load_here();
        for loads in join_all(asked).await.into_iter().flatten() {
            all.disks.extend(loads.disks);
            all.room.extend(loads.room);
            all.partitions.extend(loads.partitions);
        }
        all
    }

    /// Returns this broker's load: its disk size and free space, and the size and rate of the partitions that
    /// it leads.
    pub(crate) fn load_here(&self) -> Loads {
        let mut loads = Loads::default();
        let partitions = &self.parts().partitions;
        if let Some(bytes) = partitions.gate().disk_bytes() {
            loads.disks.insert(self.me, bytes);
        }
        loads.room.extend(partitions.gate().room_for_newcomers().map(|bytes| (self.me, bytes)));
        for replica in partitions.all().into_iter().filter(|replica| replica.is_leader()) {
            let (bytes, rate) = (replica.status().size_bytes, self.0.traffic.rate(replica.group()));
            loads.partitions.insert(replica.group(), PartitionLoad { bytes, rate });
        }
        loads
    }
}

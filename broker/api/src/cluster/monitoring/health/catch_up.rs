//! Delays the first readiness of a broker until its replicas are in sync, so that a rolling restart does not stop
//! the next broker too early.
//!
//! Replication never depends on readiness, so brokers that start together cannot block each other.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use diagnostics::format::pluralize;
use engine::metadata::image::MetadataImage;
use tokio::time::Instant;
use wire::ids::BrokerId;

use crate::ApiDependencies;
use crate::PlannedStop;

/// The state of the wait.
#[derive(Debug, Default)]
pub(crate) struct CatchUpWait {
    /// When the broker was first seen to serve requests. Log recovery does not count toward the timeout.
    started: OnceLock<Instant>,
    /// Never reset, because an overload could otherwise remove every broker from its load balancer.
    is_over: AtomicBool,
    /// The same for [`CatchUpWait::check_rollout`].
    is_rollout_over: AtomicBool,
}

impl CatchUpWait {
    /// Fails with the reason while `broker`, which is otherwise ready, has to wait.
    pub(super) fn check(&self, deps: &ApiDependencies, broker: BrokerId) -> Result<(), String> {
        // No replica can join an ISR without a metadata quorum.
        if self.is_over.load(Ordering::Relaxed) || deps.metadata.quorum().describe_problem().is_some() {
            return Ok(());
        }
        let timeout = Duration::from_millis(deps.config.node.catch_up_timeout_ms);
        let leaders = leaders_of_lagging_replicas(&deps.metadata.image(), broker);
        let replicas = leaders.iter().flatten().count() as u64;
        if !leaders.is_empty() && self.started.get_or_init(Instant::now).elapsed() < timeout {
            // A partition without a leader may never get one, so it delays readiness only after an election.
            return match replicas {
                0 => Ok(()),
                _ => Err(format!("the broker is catching up on {}", pluralize(replicas, "partition"))),
            };
        }
        if replicas > 0 && !timeout.is_zero() {
            tracing::warn!(replicas, "ready with out-of-sync replicas: node.catch_up_timeout_ms has passed");
        }
        self.is_over.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails, without a timeout, while `broker` is catching up and another broker cannot be stopped.
    pub(super) fn check_rollout(&self, deps: &ApiDependencies, broker: BrokerId) -> Result<(), String> {
        if self.is_rollout_over.load(Ordering::Relaxed)
            || deps.config.node.catch_up_timeout_ms == 0
            || deps.metadata.quorum().describe_problem().is_some()
        {
            return Ok(());
        }
        let image = deps.metadata.image();
        let awaited_leaders = |broker| {
            leaders_of_lagging_replicas(&image, broker).into_iter().flatten().collect::<BTreeSet<_>>()
        };
        let leaders = awaited_leaders(broker);
        self.is_rollout_over
            .fetch_or(leaders.is_empty() && self.is_over.load(Ordering::Relaxed), Ordering::Relaxed);
        for other in leaders {
            let stop = PlannedStop { broker: other, erases: false, allows_downtime: true };
            // Brokers that lag behind each other must not all leave their load balancer.
            if let Some(obstacle) = stop.find_risks(&image, &|_, _| true, &|_| false).first()
                && awaited_leaders(other).is_empty()
            {
                return Err(format!(
                    "the broker is catching up, and broker {other} must not stop: {}",
                    obstacle.message
                ));
            }
        }
        Ok(())
    }
}

/// Returns the leader, if there is one, of each partition whose replica on `broker` is out of sync.
pub(super) fn leaders_of_lagging_replicas(image: &MetadataImage, broker: BrokerId) -> Vec<Option<BrokerId>> {
    let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    let lagging = partitions.filter(|partition| {
        let mut local = partition.replicas.iter().filter(|replica| replica.broker == broker);
        local.any(|replica| !partition.isr.contains(&replica.id) || image.is_lost(*replica))
    });
    lagging.map(|partition| partition.leader_broker()).collect()
}

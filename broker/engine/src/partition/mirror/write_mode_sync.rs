//! Brings the write mode of each partition that this broker leads up to date with its topic's role.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::metadata::image::MetadataImage;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;

/// Interval between checks, which retry failed proposals and find partitions that have a new leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent proposals.
const MAX_CONCURRENT_PROPOSALS: usize = 256;

/// Proposes write modes until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut images = shared.metadata.watch_topology();
    loop {
        let image = images.borrow_and_update().clone();
        let sync = |replica: Arc<Replica>| async move {
            if let Err(error) = replica.sync_write_mode(Instant::now() + PROPOSE_TIMEOUT).await {
                tracing::debug!(partition = %replica.name(), %error, "failed to apply the topic's read-only or writable state to the partition, will retry");
            }
        };
        futures::stream::iter(outdated_leaders(&shared, &image))
            .for_each_concurrent(MAX_CONCURRENT_PROPOSALS, sync)
            .await;
        let has_roles = image.mirrors.topics().next().is_some();
        drop(image);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL), if has_roles => {}
        }
    }
}

fn outdated_leaders(shared: &PartitionManagerContext, image: &MetadataImage) -> Vec<Arc<Replica>> {
    let mut outdated = Vec::new();
    for (id, state) in image.mirrors.topics() {
        let partitions = image.topic_by_id(id).into_iter().flat_map(|topic| &topic.partitions);
        outdated.extend(partitions.filter_map(|partition| shared.replicas.get(id, partition.index)).filter(
            |replica| {
                replica.is_leader()
                    && replica.core().log.lock().write_mode.generation < state.generation
                    && !replica.core().lacks_majority()
            },
        ));
    }
    outdated
}

//! Repeats the remote reads that have failed.
//!
//! The health checks report such a read until it succeeds. Its consumer may have given up or moved to another
//! replica, so nothing else would notice that the object is readable again.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use wire::ids::Offset;

use super::reads::RemoteReadOutcome;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::TaskInterval;

/// A read needs the segment's index and one chunk.
const DOWNLOADS_PER_READ: usize = 2;
/// The longest interval between two attempts, in probe intervals.
const MAX_RETRY_PROBES: u64 = 4;
const MAX_CONCURRENT_READS: usize = 4;

/// Spawns the task that repeats the failed read of each replica with exponential backoff.
pub(crate) fn spawn(shared: &Arc<PartitionManagerContext>) {
    let interval = TaskInterval::new(shared.env.remote_tuning.probe_interval).cancel_safe();
    let state = (shared.clone(), BTreeMap::<_, u64>::new());
    shared.tasks.every("repeating remote reads", interval, state, |(shared, ages)| {
        Box::pin(async move {
            let (previous_ages, mut reads) = (std::mem::take(ages), Vec::new());
            for replica in shared.replicas.all_by_group() {
                let Some(failure) = replica.last_failed_remote_read() else { continue };
                // The backoff starts again when an outage ends.
                let key = (replica.group(), shared.remote.status().problem.is_some());
                let age = previous_ages.get(&key).map_or(1, |age| age + 1);
                ages.insert(key, age);
                if is_due(age) {
                    reads.push(async move { repeat_read(&replica, failure.offset).await });
                }
            }
            futures::stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS).collect::<()>().await;
            Ok(())
        })
    });
}

/// `age` is the number of probe intervals since the first failure.
fn is_due(age: u64) -> bool {
    age.is_power_of_two() || age.is_multiple_of(MAX_RETRY_PROBES)
}

/// The read itself records its result in the replica.
async fn repeat_read(replica: &Replica, offset: Offset) {
    for _ in 0..=DOWNLOADS_PER_READ {
        match replica.read_remote(offset..Offset(offset.0 + 1), 1) {
            Ok(RemoteReadOutcome::Pending(download)) => download.finished().await,
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_doubles_up_to_its_limit() {
        assert_eq!(Vec::from_iter((1..20).filter(|age| is_due(*age))), [1, 2, 4, 8, 12, 16]);
    }
}

//! Expires the state of idle idempotent producers, including in partitions that receive no new records. Only
//! the leader proposes the expiry, and every replica applies the entry.
//!
//! Idle time is measured in cluster time, so a broker with a wrong clock cannot expire producers. While
//! cluster time is uncertain, all producers are kept.
//!
//! If an expired producer retries a batch that was already written, the batch is duplicated. Producers are
//! therefore kept for longer than any client retries, unless there are too many to fit in memory.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use partition_log::ProducerKind;
use tokio::time::Instant;

use crate::metadata::feature_level;
use crate::partition::apply::command::Command;
use crate::partition::apply::command_effects::PRODUCER_EXPIRY_MS;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::{MemoryLimit, TaskInterval, memory_limit};

/// Interval between expiry checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// From this many producers on (summed over the partitions of this broker), producers expire as soon as they
/// can have nothing left to retry: the SDK retries a batch for at most one day (`delivery_timeout_ms`). Each
/// producer uses 50 to 300 bytes.
const PRODUCER_SOFT_LIMIT: usize = 1_000_000;
const SOFT_LIMIT_EXPIRY_MS: i64 = 24 * 3600 * 1000;
/// From this many producers on, protecting the broker's memory takes priority. The expiry is still much
/// longer than the default delivery timeout of two minutes.
const PRODUCER_HARD_LIMIT: usize = 4_000_000;
pub(crate) const HARD_LIMIT_EXPIRY_MS: i64 = 15 * 60 * 1000;
/// A small broker reaches the hard limit at one producer for this much of its memory, and the soft limit at half as many.
const MEMORY_BYTES_PER_PRODUCER: u64 = 512;

pub(crate) fn spawn(shared: &Arc<PartitionManagerContext>) {
    let (interval, state) = (TaskInterval::new(CHECK_INTERVAL), (shared.clone(), memory_limit()));
    shared.tasks.every("expiring idle producers", interval, state, |(shared, memory)| {
        Box::pin(expire_producers(shared, memory).map(Ok))
    });
}

async fn expire_producers(shared: &PartitionManagerContext, memory: &MemoryLimit) {
    if shared.metadata.image().feature_level < feature_level::SECOND_RELEASE {
        return;
    }
    let Ok(now_ms) = shared.groups.peers().time().for_removal() else { return };
    let replicas = shared.replicas.all_by_group();
    let (mut total, mut known) = (0, 0);
    for replica in &replicas {
        let inner = replica.core().log.lock();
        total += inner.log.producers().len();
        known += inner.log.producers().count(ProducerKind::Application);
    }
    // Under memory pressure the entries of the broker and the SDKs expire first. They never shorten the
    // deduplication window of applications.
    let [internal_expiry_ms, expiry_ms] = [total, known].map(|count| expiry_for_count(count, memory));
    if expiry_ms == HARD_LIMIT_EXPIRY_MS {
        tracing::warn!(
            known,
            "the broker has too many producers, so idle producers now expire after 15 minutes; a \
             batch that is retried after that time may be duplicated"
        );
    }
    let check_replica = |replica: Arc<Replica>| async move {
        let oldest_ms = replica.core().log.lock().log.producers().oldest_ms();
        let time_ms = replica.core().now_ms();
        if let Some(before_ms) = expiry_cutoff(oldest_ms, now_ms, expiry_ms) {
            propose_expiry(&replica, &Command::ExpireProducers { time_ms, before_ms }, before_ms).await;
        } else if internal_expiry_ms < expiry_ms {
            let oldest_ms = replica.core().log.lock().log.producers().oldest_internal_ms();
            if let Some(before_ms) = expiry_cutoff(oldest_ms, now_ms, internal_expiry_ms) {
                propose_expiry(&replica, &Command::ExpireInternalKeys { time_ms, before_ms }, before_ms)
                    .await;
            }
        }
    };
    shared.for_each_leader(check_replica).await;
}

/// Returns the idle time in milliseconds after which producers expire, given the number of known producers.
fn expiry_for_count(producer_count: usize, memory: &MemoryLimit) -> i64 {
    let hard_limit = memory.fraction(MEMORY_BYTES_PER_PRODUCER, PRODUCER_HARD_LIMIT);
    match producer_count {
        count if count >= hard_limit => HARD_LIMIT_EXPIRY_MS,
        count if count >= PRODUCER_SOFT_LIMIT.min(hard_limit / 2) => SOFT_LIMIT_EXPIRY_MS,
        _ => PRODUCER_EXPIRY_MS,
    }
}

/// Returns the cutoff time for expiring producers, or `None` if no expiry is due. To avoid one entry per
/// producer, the oldest producer is kept up to a seventh longer than `expiry_ms`, so that others expire with
/// it.
fn expiry_cutoff(oldest_ms: Option<i64>, now_ms: i64, expiry_ms: i64) -> Option<i64> {
    let before_ms = now_ms.saturating_sub(expiry_ms);
    oldest_ms.filter(|oldest| *oldest < before_ms.saturating_sub(expiry_ms / 7)).map(|_| before_ms)
}

async fn propose_expiry(replica: &Replica, command: &Command, before_ms: i64) {
    let body = command.encode();
    let result = replica.propose_entry(&body, Instant::now() + PROPOSE_TIMEOUT).await;
    replica.core().task_failures().record_slow("producer expiry", replica.group(), CHECK_INTERVAL, &result);
    match result {
        Ok(_) => tracing::debug!(partition = %replica.name(), before_ms, "expired idle producers"),
        Err(error) => {
            tracing::debug!(partition = %replica.name(), error = %error, "failed to expire idle producers, will retry")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 24 * 3600 * 1000;

    #[test]
    fn expiry_shortens_as_producer_count_grows() {
        let cases = [
            (2_048, PRODUCER_SOFT_LIMIT - 1, 7 * DAY_MS),
            (2_048, PRODUCER_SOFT_LIMIT, DAY_MS),
            (2_048, PRODUCER_HARD_LIMIT - 1, DAY_MS),
            (65_536, PRODUCER_HARD_LIMIT, 900_000),
            (512, 0, 7 * DAY_MS),
            (512, 1 << 19, DAY_MS),
            (512, 1 << 20, 900_000),
        ];
        for (mib, known, expiry_ms) in cases {
            let memory = MemoryLimit { bytes: mib << 20, set_by: None };
            assert_eq!(expiry_for_count(known, &memory), expiry_ms, "{known} producers in {mib} MiB");
        }
    }

    #[test]
    fn idle_producers_expire_in_batches() {
        let now = 100 * DAY_MS;
        assert_eq!(expiry_cutoff(None, now, 7 * DAY_MS), None);
        assert_eq!(
            expiry_cutoff(Some(now - 8 * DAY_MS), now, 7 * DAY_MS),
            None,
            "expiry is delayed to batch it with other producers"
        );
        assert_eq!(expiry_cutoff(Some(now - 8 * DAY_MS - 1), now, 7 * DAY_MS), Some(now - 7 * DAY_MS));
        assert_eq!(expiry_cutoff(Some(i64::MIN), i64::MIN, 7 * DAY_MS), None);
    }
}

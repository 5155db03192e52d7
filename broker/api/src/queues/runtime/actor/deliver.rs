//! Delivers leased records to a worker: confirms leadership, loads the records and builds their leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::partition::Replica;
use engine::queue::{DispatchedRecord, DispatcherInputRecord, QueueDefinition, QueueMode};
use futures::future::join_all;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, TopicId, TopicIdPartition};
use wire::limits::BATCH_BYTES_MAX;
use wire::record::OwnedRecord;

use crate::queues::runtime::actor::command::PendingReceive;
use crate::queues::runtime::actor::delivered_records::{DeliveredPartitionRecords, DeliveredRecord};
use crate::queues::runtime::actor::io_completion::{
    QueueIoCompletion, UndeliveredReason, UndeliveredRecords,
};
use crate::queues::runtime::actor::log_reads::read_offsets;
use crate::queues::runtime::actor::partition_io::expires_ms;
use crate::queues::runtime::actor::partition_leader_state::{
    QueuePartitionLeaderState, SharedLeadershipCheck, not_leader_error,
};

/// Leased records from one partition that are about to be sent to a worker.
pub(crate) struct PendingLeasedDelivery {
    partition_id: TopicIdPartition,
    queue: Arc<QueueDefinition>,
    leased_ms: i64,
    /// The topic id that the lease checksums cover, or `None` if they cover the topic name.
    checksum_topic: Option<TopicId>,
    /// True if the leases include the range of delivered offsets.
    includes_offsets: bool,
    generation: u64,
    epoch: LeaderEpoch,
    topic: Arc<str>,
    replica: Arc<Replica>,
    leader_check: Arc<SharedLeadershipCheck>,
    records: Vec<DispatchedRecord>,
    in_flight_token: Arc<()>,
}

/// The records that can be sent to the worker, and the offsets of those that cannot.
struct DeliveryLoadResult {
    ready: DeliveredPartitionRecords,
    bytes: usize,
    /// Offsets that were removed from the log after they were leased.
    removed: BTreeSet<u64>,
    /// Offsets that had expired when they were leased.
    expired: BTreeSet<u64>,
    /// Offsets that did not fit into the response.
    deferred: BTreeSet<u64>,
}

impl PendingLeasedDelivery {
    pub(crate) fn new(
        partition: &QueuePartitionLeaderState,
        queue: &Arc<QueueDefinition>,
        (level, leased_ms): (u32, i64),
        records: Vec<DispatchedRecord>,
    ) -> Self {
        Self {
            partition_id: partition.id,
            queue: queue.clone(),
            leased_ms,
            checksum_topic: (level >= feature_level::LEASE_TOPIC_IDS).then_some(partition.id.topic),
            includes_offsets: level >= feature_level::LEASE_OFFSETS,
            generation: partition.generation,
            epoch: partition.epoch,
            topic: partition.topic.clone(),
            replica: partition.replica.clone(),
            leader_check: partition.leader_check.clone(),
            records,
            in_flight_token: partition.delivery_token.clone(),
        }
    }

    /// Confirms that this broker has led the partition since the dispatcher was created, so no other leader
    /// can have acknowledged these records.
    async fn confirm_leadership(&self) -> Result<(), ApiError> {
        if self.replica.balancing_gate.is_transferring() {
            return Err(not_leader_error());
        }
        self.leader_check.confirm(&self.replica).await?;
        if self.replica.leader_epoch() == self.epoch { Ok(()) } else { Err(not_leader_error()) }
    }

    /// The retries among the loaded records that have expired. A dispatcher that skipped them does not know their
    /// expiry.
    fn expired_offsets(&self, loaded: &BTreeMap<u64, Arc<OwnedRecord>>, cutoff: u64) -> BTreeSet<u64> {
        let may_be_skipped = self.queue.settings.mode != QueueMode::KeyedQueue;
        let retries = self
            .records
            .iter()
            .filter(|leased| may_be_skipped && leased.attempt > 1 && leased.offset < cutoff);
        let is_expired = |record: &&Arc<OwnedRecord>| {
            expires_ms(record, (&self.topic, &self.replica), &self.queue, self.leased_ms) <= self.leased_ms
        };
        retries
            .filter_map(|leased| loaded.get(&leased.offset))
            .filter(is_expired)
            .map(|record| record.offset.0)
            .collect()
    }

    /// Loads up to about `budget` bytes of records, and at least one record if any still exists and fits into a
    /// response that already has `used_bytes`.
    async fn load(&self, budget: usize, used_bytes: usize) -> Result<DeliveryLoadResult, ApiError> {
        let is_missing = |leased: &&DispatchedRecord| leased.record.is_none();
        let mut missing: Vec<u64> =
            self.records.iter().filter(is_missing).map(|leased| leased.offset).collect();
        // Records are grouped by key, but must be read in offset order.
        missing.sort_unstable();
        let cached_bytes = self
            .records
            .iter()
            .filter(|leased| leased.record.is_some())
            .map(|leased| leased.bytes)
            .sum::<usize>();
        let (loaded, scanned) =
            read_offsets(&self.replica, &missing, budget.saturating_sub(cached_bytes), Duration::ZERO)
                .await?;
        let read_bytes = loaded.iter().map(|record| DispatcherInputRecord::size(record)).sum::<usize>();
        let loaded: BTreeMap<u64, Arc<OwnedRecord>> =
            loaded.into_iter().map(|record| (record.offset.0, record)).collect_map();
        let (scanned, deferred) = missing.split_at(scanned);
        // A record after a deferred one may have the same key and must not overtake it.
        let cached = self.records.iter().filter_map(|leased| leased.record.as_ref());
        let sizes = cached
            .chain(loaded.values())
            .map(|record| (record.offset.0, DispatcherInputRecord::size(record)));
        let overflow = first_overflowing_offset(sizes, used_bytes, cached_bytes + read_bytes);
        let cutoff = deferred.first().copied().into_iter().chain(overflow).min().unwrap_or(u64::MAX);
        let expired = self.expired_offsets(&loaded, cutoff);
        let is_sent =
            |leased: &&DispatchedRecord| leased.offset < cutoff && !expired.contains(&leased.offset);
        let sent = self.records.iter().filter(is_sent).filter_map(|leased| {
            let record = leased.record.as_ref().or_else(|| loaded.get(&leased.offset))?.clone();
            let DispatchedRecord { attempt, until_ms, failures, lease, .. } = *leased;
            Some(DeliveredRecord { record, attempt, until_ms, failures, lease })
        });
        let Self { partition_id, checksum_topic, includes_offsets, epoch, .. } = *self;
        let (topic, records) = (self.topic.clone(), sent.collect());
        Ok(DeliveryLoadResult {
            ready: DeliveredPartitionRecords {
                partition_id,
                topic,
                epoch,
                records,
                queue: self.queue.id,
                checksum_topic,
                includes_offsets,
            },
            bytes: cached_bytes + read_bytes,
            expired,
            removed: scanned
                .iter()
                .copied()
                .filter(|offset| *offset < cutoff && !loaded.contains_key(offset))
                .collect(),
            deferred: self
                .records
                .iter()
                .map(|leased| leased.offset)
                .filter(|offset| *offset >= cutoff)
                .collect(),
        })
    }

    /// Reports the selected records as not delivered to the worker.
    fn undelivered(
        &self,
        is_selected: impl Fn(u64) -> bool,
        reason: UndeliveredReason,
    ) -> UndeliveredRecords {
        let leases = self.records.iter().map(|leased| (leased.offset, leased.lease));
        let records = leases.filter(|(offset, _)| is_selected(*offset)).collect();
        UndeliveredRecords { partition_id: self.partition_id, generation: self.generation, records, reason }
    }
}

/// Returns the offset from which records must be deferred, so that the response fits into one message between brokers.
/// `sizes` has the offset and size of each record, and `added_bytes` is their total size.
fn first_overflowing_offset(
    sizes: impl Iterator<Item = (u64, usize)>,
    mut used_bytes: usize,
    added_bytes: usize,
) -> Option<u64> {
    if used_bytes + added_bytes <= BATCH_BYTES_MAX {
        return None;
    }
    for (offset, size) in sizes.collect_map() {
        if used_bytes > 0 && used_bytes + size > BATCH_BYTES_MAX {
            return Some(offset);
        }
        used_bytes += size;
    }
    None
}

/// Sends leased records to a worker after confirming leadership of each partition. Stops loading once the
/// response reaches `max_bytes`.
pub(crate) async fn deliver(
    deliveries: Vec<PendingLeasedDelivery>,
    request: PendingReceive,
) -> QueueIoCompletion {
    let _tokens: Vec<_> = deliveries.iter().map(|delivery| delivery.in_flight_token.clone()).collect();
    let (max_bytes, mut may_wait) = (request.max_bytes, false);
    let confirmed = join_all(deliveries.into_iter().map(|delivery| async {
        let confirmed = delivery.confirm_leadership().await;
        (delivery, confirmed)
    }));
    let (mut records, mut budget, mut sent, mut undelivered) =
        (Vec::new(), max_bytes, Vec::new(), Vec::new());
    for (delivery, confirmed) in confirmed.await {
        let loaded = match confirmed {
            Ok(()) if budget == 0 => {
                undelivered.push(delivery.undelivered(|_| true, UndeliveredReason::NotSent));
                continue;
            }
            Ok(()) => delivery.load(budget, max_bytes - budget).await,
            Err(error) => Err(error),
        };
        match loaded {
            Ok(DeliveryLoadResult { ready, bytes, removed, expired, deferred }) => {
                if expired.is_empty() || !ready.records.is_empty() {
                    records.push(ready);
                }
                if !expired.is_empty() {
                    undelivered.push(
                        delivery.undelivered(|offset| expired.contains(&offset), UndeliveredReason::Expired),
                    );
                    may_wait = true;
                }
                budget = budget.saturating_sub(bytes);
                let is_sent =
                    |offset| [&removed, &expired, &deferred].iter().all(|set| !set.contains(&offset));
                sent.push(delivery.undelivered(is_sent, UndeliveredReason::NotSent));
                undelivered.push(
                    delivery.undelivered(|offset| removed.contains(&offset), UndeliveredReason::Removed),
                );
                undelivered.push(
                    delivery.undelivered(|offset| deferred.contains(&offset), UndeliveredReason::NotSent),
                );
            }
            Err(error) if error.code == ErrorCode::RemoteStorageUnavailable => {
                let missing = delivery.records.iter().filter(|leased| leased.record.is_none());
                let first = missing.map(|leased| leased.offset).min().unwrap_or_default();
                undelivered.push(delivery.undelivered(|_| true, UndeliveredReason::NotDownloaded(first)));
                may_wait = true;
            }
            Err(error) => undelivered.push(delivery.undelivered(|_| true, UndeliveredReason::Failed(error))),
        }
    }
    if may_wait && records.is_empty() {
        return QueueIoCompletion::Delivered(undelivered, Some(request));
    }
    if request.reply.send(Ok(records)).is_err() {
        undelivered.extend(sent);
    }
    QueueIoCompletion::Delivered(undelivered, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_that_would_overflow_a_response_is_deferred_unless_it_is_the_first() {
        let overflow = |used_mib: usize, records: &[(u64, usize)]| {
            let sizes = records.iter().map(|(offset, mib)| (*offset, *mib << 20));
            first_overflowing_offset(sizes.clone(), used_mib << 20, sizes.map(|(_, size)| size).sum())
        };
        assert_eq!(overflow(0, &[(5, 10), (3, 7)]), Some(5));
        assert_eq!(overflow(7, &[(5, 10)]), Some(5));
        assert_eq!(overflow(1, &[(5, 10)]), None);
        assert_eq!(overflow(0, &[(5, 15)]), None);
    }
}

//! Fetches and acknowledges the records of a share session, in the partitions that this broker leads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::group_config::SHARE_RENEW_ENABLE;
use engine::metadata::image::{MetadataImage, Topic};
use engine::queue::QueueDefinition;
use engine::security::{QuotaMetric, ResourceKind};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, TopicIdPartition};
use wire::record::{Compression, RecordBatchBuilder, set_append_time, stamp};

use crate::access::response_memory::ResponseMemory;
use crate::queues::QueueLayer;
use crate::queues::lease_token::LeaseToken;
use crate::queues::receive_settle::{MAX_BYTES, MAX_RECORDS, MAX_WAIT, NO_WAIT_TIMEOUT, record_size};
use crate::queues::request_response_types::RequestedSettlement;
use crate::queues::runtime::actor::command::{PendingReceive, QueueCommand};
use crate::queues::runtime::actor::delivered_records::{DeliveredPartitionRecords, DeliveredRecord};
use crate::queues::runtime::actor::settle::cannot_reject_error;
use crate::queues::share::held_leases::HeldLeases;
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// Maximum long-poll time of a fetch that the client should repeat soon, because a partition has an error or
/// the queue's task has not started. It is not zero, so that the client does not spin.
const RETRY_WAIT: Duration = Duration::from_millis(50);
/// How long a fetch waits beyond its wait time for records that are already leased to it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Estimated encoded size of a record without its key, value and headers, and of a batch header, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 16;
const BATCH_OVERHEAD_BYTES: usize = 64;

/// The leases that a share consumer holds on this broker. Dropping this counts as a failed delivery of its
/// records, so they are redelivered without waiting for the leases to expire, and a record that crashes
/// every consumer reaches the delivery limit.
pub struct ShareSessionLeases {
    api: QueueLayer,
    group: String,
    partitions: Mutex<BTreeMap<TopicIdPartition, HeldLeases>>,
}

/// A request to acquire records.
#[derive(Debug, Clone, Default)]
pub struct ShareFetchRequest {
    /// The partitions of the share session.
    pub partitions: Vec<TopicIdPartition>,
    /// Maximum number of records. With 0, the request only checks the partitions.
    pub max_records: usize,
    /// Size limit of the response in bytes. A single larger record is still returned.
    pub max_bytes: usize,
    /// How long to wait for a record.
    pub wait: Duration,
}

/// The response to a fetch or an acknowledgement.
#[derive(Debug, Clone, Default)]
pub struct ShareResponse<T> {
    /// How long a quota has delayed the request.
    pub throttle_time: Duration,
    /// The queue's lease duration, in milliseconds.
    pub lease_ms: u32,
    /// The result in each partition. A fetch omits the partitions that have neither records nor an error.
    pub partitions: BTreeMap<TopicIdPartition, Result<T, ApiError>>,
}

/// Acquired records with consecutive offsets and the same delivery count.
#[derive(Debug, Clone)]
pub struct AcquiredBatch {
    /// The first offset.
    pub first: u64,
    /// The last offset, inclusive.
    pub last: u64,
    /// The number of this delivery attempt, starting at 1.
    pub delivery_count: u32,
    /// The records, as one uncompressed batch.
    pub batch: Bytes,
}

/// How a share consumer acknowledges a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The record is finished.
    Accept,
    /// The delivery failed. It counts towards the queue's `max_attempts`.
    Release,
    /// The record is dead-lettered or discarded.
    Reject,
    /// The lease is extended by the queue's lease duration.
    Renew,
}

/// Consecutive offsets with the same acknowledgement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcknowledgedRange {
    /// The offsets.
    pub offsets: std::ops::RangeInclusive<u64>,
    /// The acknowledgement.
    pub kind: AcknowledgeType,
}

impl QueueLayer {
    /// Opens a share session, which holds no leases yet.
    ///
    /// # Errors
    /// `InvalidGroupId`.
    pub fn open_share_session(
        &self,
        context: &RequestContext,
        group: &str,
    ) -> Result<ShareSessionLeases, ApiError> {
        self.access.admit(context, Operation::OpenShareSession, &[group])?;
        let group = crate::groups::parse_group_id(group)?.0;
        Ok(ShareSessionLeases { api: self.clone(), group, partitions: Mutex::default() })
    }

    /// Acquires records for a share session. Returns no records if none become available within the wait
    /// time.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`. Errors of individual partitions are reported in the response.
    pub fn share_fetch(
        &self,
        context: &RequestContext,
        session: Arc<ShareSessionLeases>,
        mut request: ShareFetchRequest,
    ) -> BoxFuture<'_, Result<ShareResponse<Vec<AcquiredBatch>>, ApiError>> {
        let admitted = self.access.admit(context, Operation::ShareFetch, &[&session.group]);
        // A delayed response would use up the leases of its records. Quotas therefore delay the acquisition,
        // and the bytes of this response delay the next one.
        let mut delay = context.throttle_delay.as_ref().map_or(Duration::ZERO, |delay| delay.take());
        let context = RequestContext { throttle_delay: None, ..context.clone() };
        self.access.run_admitted(admitted, async move {
            let queue = self.find_share_queue(&session.group, context.deadline).await?;
            let image = self.access.deps().metadata.image();
            let mut response = ShareResponse {
                throttle_time: Duration::ZERO,
                lease_ms: queue.settings.lease_ms,
                partitions: BTreeMap::new(),
            };
            let mut led = BTreeSet::new();
            request.wait = request.wait.min(MAX_WAIT);
            for id in std::mem::take(&mut request.partitions) {
                match self.check_share_partition(&context, &image, id) {
                    Ok(topic) => {
                        let quota =
                            self.access.charge_quota(&context, QuotaMetric::Fetched, Some(&topic.name), 0);
                        let throttled_ms = quota.err().map_or(0, |error| error.retry_after_ms.max(1));
                        delay = delay.max(Duration::from_millis(throttled_ms.into()));
                        led.insert(id);
                    }
                    Err(error) => {
                        request.wait = request.wait.min(RETRY_WAIT);
                        response.partitions.insert(id, Err(error));
                    }
                }
            }
            if request.max_records == 0 {
                return Ok(response);
            }
            if !delay.is_zero() {
                let limit = request.wait.max(RETRY_WAIT);
                response.throttle_time = delay.min(limit);
                drop(timeout(response.throttle_time, self.access.stopping()).await);
                if delay > limit {
                    return Ok(response);
                }
            }
            let until = Instant::now() + request.wait.max(RETRY_WAIT);
            let Some(max_bytes) = self.access.begin_receive(&context, request.max_bytes, until).await else {
                return Ok(response);
            };
            // The acquisition can wait for records, and the frontend charges them when they are encoded.
            context.response_memory.iter().for_each(ResponseMemory::release);
            request.max_bytes = max_bytes;
            for delivery in self.acquire(&queue, led, &request).await {
                let id = delivery.partition_id;
                response.partitions.insert(id, self.hold_and_encode(&context, &image, &session, delivery));
            }
            Ok(response)
        })
    }

    /// Acknowledges records of a share session, and responds once the outcome is on the disks of a quorum. If
    /// the session does not hold one of a partition's offsets, or the group does not allow one of its
    /// acknowledgement types, none of them is acknowledged.
    ///
    /// # Errors
    /// Same as [`QueueLayer::share_fetch`]. A partition reports `LeaseLost` for an offset that is not held.
    pub fn share_acknowledge(
        &self,
        context: &RequestContext,
        session: Arc<ShareSessionLeases>,
        acknowledgements: Vec<(TopicIdPartition, Vec<AcknowledgedRange>)>,
    ) -> BoxFuture<'_, Result<ShareResponse<()>, ApiError>> {
        let admitted = self.access.admit(context, Operation::ShareAcknowledge, &[&session.group]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let queue = self.find_share_queue(&session.group, context.deadline).await?;
            let (image, lease_ms) = (self.access.deps().metadata.image(), queue.settings.lease_ms);
            let (mut partitions, mut settlements, mut ids) = (BTreeMap::new(), Vec::new(), Vec::new());
            for (id, ranges) in acknowledgements {
                let checked = self.check_share_partition(&context, &image, id);
                let checked = checked.and_then(|_| check_acknowledge_types(&image, &queue, &ranges));
                let taken = checked.and_then(|()| session.take_acknowledged(id, &ranges, lease_ms));
                partitions.insert(id, taken.map(|taken| settlements.extend(taken)));
                ids.resize(settlements.len(), id);
            }
            for (id, result) in ids.into_iter().zip(self.settle_leases(queue.id, settlements).await) {
                if result.is_err() {
                    partitions.insert(id, result);
                }
            }
            for error in partitions.values().filter_map(|result| result.as_ref().err()) {
                self.access.record_rejection(&context, (ResourceKind::Group, &session.group), error);
            }
            Ok(ShareResponse { throttle_time: Duration::ZERO, lease_ms, partitions })
        })
    }

    /// Checks that the caller may read the partition and that this broker leads it.
    fn check_share_partition<'i>(
        &self,
        context: &RequestContext,
        image: &'i MetadataImage,
        id: TopicIdPartition,
    ) -> Result<&'i Topic, ApiError> {
        let live = image.topic_by_id(id.topic).and_then(|topic| image.topic(&topic.name));
        let topic = live.filter(|live| live.id == id.topic).ok_or_else(|| {
            self.access.not_ready_if_stale(ApiError::new(ErrorCode::UnknownTopic, "no topic has this ID"))
        })?;
        self.access.authorize(context, Operation::Fetch, &topic.name)?;
        let partition = replica_lookup::partition(topic, id.partition)?;
        if partition.leader_broker() == Some(self.access.broker_id) {
            Ok(topic)
        } else {
            Err(replica_lookup::redirect_to_leader(image, topic, partition))
        }
    }

    async fn acquire(
        &self,
        queue: &QueueDefinition,
        partitions: BTreeSet<TopicIdPartition>,
        request: &ShareFetchRequest,
    ) -> Vec<DeliveredPartitionRecords> {
        let (reply, mut response) = oneshot::channel();
        let is_served = Arc::new(AtomicBool::new(false));
        let waiter = PendingReceive {
            max_records: request.max_records.min(MAX_RECORDS),
            max_bytes: request.max_bytes.clamp(1, MAX_BYTES),
            lease_ms: None,
            // An application may process the records of one poll concurrently.
            in_order: false,
            no_wait: request.wait.is_zero(),
            share_partitions: Some(partitions),
            worker: None,
            is_served: is_served.clone(),
            reply,
        };
        let Some(task) = self.registry.task_handle(queue.id) else {
            tokio::time::sleep(request.wait.min(RETRY_WAIT)).await;
            return Vec::new();
        };
        let until = Instant::now() + if waiter.no_wait { NO_WAIT_TIMEOUT } else { request.wait };
        task.send(QueueCommand::Receive(waiter)).await;
        // A share consumer keeps polling, so it needs no error while remote storage is unavailable.
        let records = |reply: Option<Result<Vec<DeliveredPartitionRecords>, ApiError>>| {
            reply.and_then(Result::ok).unwrap_or_default()
        };
        tokio::select! {
            biased;
            delivered = &mut response => return records(delivered.ok()),
            () = tokio::time::sleep_until(until) => {}
            () = self.access.stopping() => {}
        }
        // Abandoning a delivery in progress would starve every consumer of a broker that needs longer than the
        // wait time to confirm its leadership and load the records.
        if is_served.load(Ordering::Relaxed)
            && let Ok(delivered) = timeout(DELIVERY_TIMEOUT, &mut response).await
        {
            return records(delivered.ok());
        }
        // Records that were sent in the meantime are leased already, so the consumer must get them.
        response.close();
        records(response.try_recv().ok())
    }

    /// Stores the leases of a delivery in the session, and encodes its records.
    fn hold_and_encode(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        session: &ShareSessionLeases,
        mut delivery: DeliveredPartitionRecords,
    ) -> Result<Vec<AcquiredBatch>, ApiError> {
        // The permission may have been revoked during the long poll.
        self.access.authorize(context, Operation::Fetch, &delivery.topic)?;
        let id = delivery.partition_id;
        let has_append_time = image.topic_by_id(id.topic).is_some_and(|topic| topic.has_append_time());
        delivery.records.sort_by_key(|delivered| delivered.record.offset.0);
        let runs = delivery.records.chunk_by(|previous, next| {
            previous.record.offset.0 + 1 == next.record.offset.0
                && previous.attempt == next.attempt
                // A batch has only one append time.
                && (!has_append_time || previous.record.timestamp_ms == next.record.timestamp_ms)
        });
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for run in runs {
            let (first, last) = (run[0].record.offset.0, run[run.len() - 1].record.offset.0);
            let lease = delivery.lease_token(&run[0], (first, last - first + 1)).with_range(first, last);
            session.partitions().entry(id).or_default().insert(lease, run[0].until_ms);
            for delivered in run {
                self.trace_delivery(&session.group, &delivery.topic, id.partition, &delivered.record);
            }
            let batch = encode_run(run, delivery.epoch, has_append_time)?;
            bytes += batch.len();
            batches.push(AcquiredBatch { first, last, delivery_count: run[0].attempt, batch });
        }
        let now_ms = self.access.now_ms();
        session.partitions().entry(id).or_default().remove_expired(now_ms);
        self.access.charge_quota_after_read(context, QuotaMetric::Fetched, &delivery.topic, bytes);
        Ok(batches)
    }
}

/// Fails if the group does not allow one of the acknowledgements.
fn check_acknowledge_types(
    image: &MetadataImage,
    queue: &QueueDefinition,
    ranges: &[AcknowledgedRange],
) -> Result<(), ApiError> {
    ranges.iter().try_for_each(|range| match range.kind {
        AcknowledgeType::Reject if !queue.settings.allows_reject() => Err(cannot_reject_error()),
        AcknowledgeType::Renew if image.group_config(&queue.name).value(&SHARE_RENEW_ENABLE) == "false" => {
            let message = format!("cannot renew the lease: the group has {}=false", SHARE_RENEW_ENABLE.name);
            Err(ApiError::new(ErrorCode::LeaseLost, message))
        }
        _ => Ok(()),
    })
}

/// Encodes a non-empty run of records with consecutive offsets.
fn encode_run(run: &[DeliveredRecord], epoch: LeaderEpoch, has_append_time: bool) -> Result<Bytes, ApiError> {
    let bytes: usize =
        run.iter().map(|delivered| record_size(&delivered.record) + RECORD_OVERHEAD_BYTES).sum();
    let mut builder = RecordBatchBuilder::new(Compression::None).with_capacity(bytes + BATCH_OVERHEAD_BYTES);
    let mut headers: Vec<(&str, &[u8])> = Vec::new();
    for DeliveredRecord { record, .. } in run {
        headers.clear();
        headers.extend(record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())));
        builder.push(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
    }
    let mut batch = Vec::from(builder.build()?);
    stamp(&mut batch, run[0].record.offset, epoch);
    if has_append_time {
        set_append_time(&mut batch, run[0].record.timestamp_ms);
    }
    Ok(batch.into())
}

impl ShareSessionLeases {
    fn partitions(&self) -> MutexGuard<'_, BTreeMap<TopicIdPartition, HeldLeases>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Converts acknowledgements to settlements. The session keeps only the leases that are renewed.
    fn take_acknowledged(
        &self,
        id: TopicIdPartition,
        ranges: &[AcknowledgedRange],
        lease_ms: u32,
    ) -> Result<Vec<(LeaseToken, RequestedSettlement)>, ApiError> {
        let now_ms = self.api.access.now_ms();
        let mut partitions = self.partitions();
        let held = partitions.entry(id).or_default();
        held.remove_expired(now_ms);
        let is_lost = |range: &&AcknowledgedRange| {
            range.offsets.is_empty() || !held.holds(*range.offsets.start(), *range.offsets.end())
        };
        if let Some(AcknowledgedRange { offsets, .. }) = ranges.iter().find(is_lost) {
            let message = format!("the consumer does not hold all records in the offset range {offsets:?}");
            return Err(ApiError::new(ErrorCode::LeaseLost, message).reason(
                "a record was never delivered to this consumer, is already acknowledged, or has an expired \
                 lease",
            ));
        }
        let mut settlements = Vec::with_capacity(ranges.len());
        for AcknowledgedRange { offsets, kind } in ranges {
            for lease in held.take(*offsets.start(), *offsets.end()) {
                let outcome = match kind {
                    AcknowledgeType::Accept => RequestedSettlement::Done,
                    // A queue's own release does not count as a failure, so the record would circulate forever.
                    AcknowledgeType::Release => {
                        RequestedSettlement::Failed("released by a share consumer".into())
                    }
                    AcknowledgeType::Reject => {
                        RequestedSettlement::Rejected("rejected by a share consumer".into())
                    }
                    AcknowledgeType::Renew => {
                        held.insert(lease.clone(), now_ms + i64::from(lease_ms));
                        RequestedSettlement::Extend(Duration::from_millis(lease_ms.into()))
                    }
                };
                settlements.push((lease, outcome));
            }
        }
        Ok(settlements)
    }
}

impl Drop for ShareSessionLeases {
    fn drop(&mut self) {
        let mut partitions = std::mem::take(&mut *self.partitions());
        partitions.retain(|_, held| !held.is_empty());
        // A broker that shuts down closes the connections itself, which is not the fault of the records.
        if partitions.is_empty() || self.api.access.is_stopping() {
            return;
        }
        let queue = self.api.find_queue(&self.api.access.deps().metadata.image(), &self.group);
        let Some((queue, tasks)) = queue.zip(self.api.registry.tasks()) else { return };
        let failed = RequestedSettlement::Failed("the share consumer closed its session".into());
        let leases = partitions.values_mut().flat_map(|held| held.take(0, u64::MAX));
        let (api, settlements) = (self.api.clone(), leases.map(|lease| (lease, failed.clone())).collect());
        // If a settlement fails, its records are redelivered when their lease expires.
        tasks.spawn("share-session", async move { drop(api.settle_leases(queue.id, settlements).await) });
    }
}

impl fmt::Debug for ShareSessionLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShareSessionLeases").field("group", &self.group).finish_non_exhaustive()
    }
}

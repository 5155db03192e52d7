//! Fetch: reads several partitions in one request, long-polling until enough bytes are available or a
//! deadline passes.
//!
//! Remote storage never delays records that are ready. A partition whose records are being downloaded is returned
//! empty, like one that does not fit into the response. Only a response without any records waits beyond the requested
//! time, because many callers take an empty response for the end of the log.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engine::group::CatalogTopic;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::partition::{CompletedFetchSample, Isolation, Replica, slow_download_error};
use engine::runtime::MemoryReservation;
use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::record::records_in;

use crate::access::response_memory::{ResponseMemory, no_response_memory_error};
use crate::records::RecordsLayer;
use crate::records::fetch_types::{FetchRequest, PartitionFetchRequest, PartitionFetchResult};
use crate::records::polled_partition::{PolledPartition, fetched_bytes};
use crate::topics::restore_checks::reject_if_restoring;
use crate::{Operation, PartitionRoutingScope, RequestContext};

/// An error of remote storage shortens the wait to this time. If it ended the wait, consumers would retry in a tight
/// loop for the whole outage.
const REMOTE_ERROR_WAIT: Duration = Duration::from_millis(500);

/// How long a fetch waits for new records, for downloads and for memory.
#[derive(Clone, Copy)]
struct FetchWait<'a> {
    until: Instant,
    download_until: Instant,
    memory: Option<FetchMemoryWait<'a>>,
}

/// The memory that a fetch charges its records to, and the time until which it waits for it.
#[derive(Clone, Copy)]
pub(crate) struct FetchMemoryWait<'a> {
    pub(crate) memory: &'a ResponseMemory,
    pub(crate) context: &'a RequestContext,
    pub(crate) until: Instant,
}

impl<'a> FetchMemoryWait<'a> {
    fn for_client(context: &'a RequestContext, until: Instant) -> Option<Self> {
        Some(Self { memory: context.response_memory.as_ref()?, context, until })
    }
}

impl RecordsLayer {
    /// Reads committed records. Returns one result per item, in request order. An error in any partition ends
    /// the wait, so that the consumer can switch to another broker. With [`PartitionRoutingScope::Cluster`], the reads
    /// go to the partition leaders and include every record that was acknowledged before the call.
    ///
    /// # Errors
    /// Only the errors common to all requests. Errors of a single partition are returned in its result.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn fetch(
        &self,
        context: &RequestContext,
        request: FetchRequest,
    ) -> BoxFuture<'_, Result<Vec<PartitionFetchResult>, ApiError>> {
        let (deadline, reach) = (context.deadline, context.routing_scope);
        let context = context.clone();
        let is_unrestricted = self.access.is_unrestricted();
        let security = (!is_unrestricted).then(|| self.access.security());
        let denied: Vec<Option<ApiError>> = if is_unrestricted {
            Vec::new()
        } else {
            request.items.iter().map(|item| self.authorize_item(&context, item).err()).collect()
        };
        self.access.run_admitted(self.access.admit(&context, Operation::Fetch, &[]), async move {
            let (request, denied) = split_denied(request, denied);
            let until = deadline.min(Instant::now() + request.wait);
            let mut fetched = match reach {
                _ if request.items.is_empty() && !denied.is_empty() => Vec::new(),
                PartitionRoutingScope::Broker => {
                    let read_wait = self.access.deps().env.remote_tuning.read_wait;
                    let wait = FetchWait {
                        until,
                        download_until: Instant::now() + read_wait,
                        memory: FetchMemoryWait::for_client(&context, context.memory_deadline()),
                    };
                    let mut partitions = self.fetch_until(request, wait, Some(&context)).await;
                    fail_slow_downloads(&mut partitions);
                    partitions.into_iter().map(PolledPartition::into_result).collect()
                }
                PartitionRoutingScope::Cluster => {
                    if request.filter.is_some() {
                        // Older leaders would ignore the filter and return every record.
                        let message =
                            "fetch filters are not available until the cluster upgrade is finalized";
                        self.access
                            .require_feature_level(feature_level::FILTERED_READS, message, deadline)
                            .await?;
                    }
                    let topics = request.items.iter().map(|item| item.topic.as_str()).collect();
                    self.refresh_if_topics_unknown(topics, deadline).await;
                    self.fetch_at_leaders_for_client(&context, request, until).await?
                }
            };
            if security.is_some_and(|security| !Arc::ptr_eq(&security, &self.access.security())) {
                // Permissions may have been revoked during the wait.
                for item in &mut fetched {
                    if let Err(error) = self.access.authorize(&context, Operation::Fetch, &item.topic) {
                        item.result = Err(error);
                    }
                }
            }
            for item in fetched.iter().filter(|item| !is_unrestricted && item.result.is_ok()) {
                let bytes = item.result.as_ref().map_or(0, fetched_bytes);
                self.access.charge_quota_after_read(&context, QuotaMetric::Fetched, &item.topic, bytes);
            }
            Ok(merge_denied(fetched, denied))
        })
    }

    /// Like [`RecordsLayer::fetch`] on this broker, for a caller that keeps its partitions between fetches. Reads
    /// `partitions` instead of the items of `request`, and returns them with their results. A partition must always
    /// be passed with the same `task`. A slow download or a lack of memory is not an error here: the caller must detect
    /// the end of the log from the offsets.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn poll_partitions(
        &self,
        context: &RequestContext,
        request: FetchRequest,
        mut partitions: Vec<PolledPartition>,
        task: Arc<AtomicWaker>,
    ) -> BoxFuture<'_, Result<Vec<PolledPartition>, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(self.access.admit(&context, Operation::PollPartitions, &[]), async move {
            let started = Instant::now();
            let until = context.deadline.min(started + request.wait);
            let restricted = (!self.access.is_unrestricted()).then_some(&context);
            let download_until = started + self.access.deps().env.remote_tuning.poll_wait;
            // Some clients time out if the response takes longer than they have asked for.
            let wait =
                FetchWait { until, download_until, memory: FetchMemoryWait::for_client(&context, until) };
            self.poll_within_memory(&request, &mut partitions, &task, wait, restricted).await;
            for (item, error) in partitions.iter_mut().filter_map(PolledPartition::error_mut) {
                self.routing.complete_redirect(&item.topic, item.partition, error).await;
            }
            self.record_fetch(&partitions, started, Some(&context));
            for partition in
                partitions.iter().filter(|partition| restricted.is_some() && partition.bytes() > 0)
            {
                let (topic, bytes) = (&partition.item.topic, partition.bytes());
                self.access.charge_quota_after_read(&context, QuotaMetric::Fetched, topic, bytes);
            }
            Ok(partitions)
        })
    }

    fn authorize_item(&self, context: &RequestContext, item: &PartitionFetchRequest) -> Result<(), ApiError> {
        self.access.authorize(context, Operation::Fetch, &item.topic)?;
        self.access.charge_quota(context, QuotaMetric::Fetched, Some(&item.topic), 0)
    }

    /// Fails unless the caller may fetch from the topic. For frontends that start a response before their
    /// first fetch.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn authorize_fetch(&self, context: &RequestContext, topic: &str) -> Result<(), ApiError> {
        self.access.admit(context, Operation::BeginReading, &[topic]).map(drop)
    }

    /// Like [`RecordsLayer::fetch`], but reads only from local replicas that are leaders, and returns a partition
    /// empty if its download has not finished by `until`.
    pub(crate) async fn fetch_local_leaders(
        &self,
        request: &FetchRequest,
        until: Instant,
        memory: Option<FetchMemoryWait<'_>>,
    ) -> Vec<PartitionFetchResult> {
        let wait = FetchWait { until, download_until: Instant::now(), memory };
        let partitions = self.fetch_until(request.clone(), wait, None).await;
        let mut fetched: Vec<_> = partitions.into_iter().map(PolledPartition::into_result).collect();
        let image = self.access.deps().metadata.image();
        for (item, response) in request.items.iter().zip(&mut fetched) {
            if let Some(topic) = image.topic(&item.topic)
                && !topic.is_restoring()
                && let Ok(replica) = self.routing.readable_replica(&image, topic, item.partition)
                && !replica.is_leader()
            {
                // A follower may be missing records that its leader has acknowledged.
                response.result = Err(replica.not_leader_error());
            }
        }
        fetched
    }

    /// Long-polls the local replicas. `caller` is the context of the client's request, if this broker has it.
    async fn fetch_until(
        &self,
        mut request: FetchRequest,
        wait: FetchWait<'_>,
        caller: Option<&RequestContext>,
    ) -> Vec<PolledPartition> {
        let started = Instant::now();
        let mut partitions: Vec<_> = request.items.drain(..).map(PolledPartition::new).collect();
        if !self.poll_within_memory(&request, &mut partitions, &Arc::default(), wait, None).await {
            for partition in partitions.iter_mut().filter(|partition| partition.is_truncated()) {
                partition.set_result(Err(no_response_memory_error()));
            }
        }
        self.record_fetch(&partitions, started, caller);
        partitions
    }

    /// Like [`RecordsLayer::long_poll`], and charges the records to the memory for responses. Returns false, and only
    /// the offsets of the partitions, if they did not fit in time.
    async fn poll_within_memory(
        &self,
        request: &FetchRequest,
        partitions: &mut [PolledPartition],
        task: &Arc<AtomicWaker>,
        wait: FetchWait<'_>,
        restricted: Option<&RequestContext>,
    ) -> bool {
        loop {
            let mut until = wait.until;
            if let Some(FetchMemoryWait { memory, context, until: memory_until }) = wait.memory {
                if !self.access.unless_stopping(memory.begin_read(&context.client_key(), memory_until)).await
                {
                    self.read_changed(request, partitions, restricted, None).await;
                    return false;
                }
                if memory.is_granted() {
                    until = Instant::now();
                }
            }
            self.long_poll(request, partitions, task, until, wait.download_until, restricted).await;
            let bytes = partitions.iter().map(PolledPartition::bytes).sum();
            if wait.memory.is_none_or(|wait| wait.memory.try_charge(bytes)) {
                return true;
            }
            partitions.iter_mut().for_each(PolledPartition::discard_records);
        }
    }

    /// Reads until the request is satisfied. `restricted` is the caller, if its reads must still be authorized.
    /// A response without records waits for its downloads at least until `download_until`.
    async fn long_poll(
        &self,
        request: &FetchRequest,
        partitions: &mut [PolledPartition],
        task: &Arc<AtomicWaker>,
        mut until: Instant,
        download_until: Instant,
        restricted: Option<&RequestContext>,
    ) {
        let mut memory = self.access.connections.responses.read_reservation();
        loop {
            let bytes = self.read_changed(request, partitions, restricted, Some(&mut memory)).await;
            if partitions.iter().any(PolledPartition::has_remote_error) {
                until = until.min(Instant::now() + REMOTE_ERROR_WAIT);
            }
            let needs_download = bytes == 0 && partitions.iter().any(PolledPartition::is_downloading);
            let until = if needs_download { until.max(download_until) } else { until };
            if can_respond(request, partitions, bytes) || Instant::now() >= until || self.access.is_stopping()
            {
                break;
            }
            if partitions.iter().any(PolledPartition::has_more_to_scan) {
                // Let the other tasks on this thread run.
                tokio::task::yield_now().await;
                continue;
            }
            if !needs_download && let Err(error) = self.access.check_not_withdrawn() {
                // New records may arrive only at other brokers.
                partitions
                    .iter_mut()
                    .filter(|_| bytes == 0)
                    .for_each(|partition| partition.set_result(Err(error.clone())));
                break;
            }
            let growth = poll_fn(|context| {
                task.register(context.waker());
                let has_grown = partitions.iter_mut().any(|partition| partition.poll_growth(task));
                if has_grown { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                biased;
                () = growth => {}
                () = self.access.stopping() => {}
                () = self.access.wait_until_withdrawn(), if !needs_download => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
        // Records that arrive between two fetches must not wake the task.
        drop(task.take());
        partitions.iter_mut().for_each(PolledPartition::skip_filtered);
    }

    /// Re-reads the partitions that have changed since their last read. Returns the total size of the
    /// response in bytes, which `memory` then has. Without `memory`, it reads only the offsets.
    async fn read_changed(
        &self,
        request: &FetchRequest,
        partitions: &mut [PolledPartition],
        restricted: Option<&RequestContext>,
        mut memory: Option<&mut MemoryReservation>,
    ) -> usize {
        let image = self.access.deps().metadata.image();
        let mut bytes: usize = partitions.iter().map(PolledPartition::bytes).sum();
        for partition in partitions {
            if partition.is_denied || self.is_unchanged(&image, partition, request.isolation) {
                continue;
            }
            let other_bytes = bytes - partition.bytes();
            let result = match self.locate_replica(&image, partition, restricted) {
                Ok(replica) if !request.wait.is_zero() && self.has_better_leader(&image, &replica) => {
                    Err(replica.not_leader_error())
                }
                Ok(replica) if partition.is_current(&replica, request.isolation) => continue,
                Ok(replica) => {
                    let remaining = memory.as_deref_mut().map(|memory| {
                        let wanted = request.max_bytes.saturating_sub(other_bytes);
                        memory.resize(other_bytes);
                        self.access.connections.responses.limit_read(memory, wanted)
                    });
                    partition.read(&replica, (other_bytes, remaining), request).await
                }
                Err(error) => Err(error),
            };
            partition.set_result(result);
            bytes = other_bytes + partition.bytes();
            memory.iter_mut().for_each(|memory| memory.resize(bytes));
        }
        bytes
    }

    /// Returns true if neither the metadata, which includes the ACLs, nor the replica has changed since the last read.
    fn is_unchanged(&self, image: &MetadataImage, partition: &PolledPartition, isolation: Isolation) -> bool {
        let topic = partition.topic_id().filter(|_| partition.checked_version == image.version);
        let replica =
            topic.and_then(|topic| self.access.deps().partitions.get(topic, partition.item.partition));
        replica.is_some_and(|replica| partition.is_current(&replica, isolation) && !replica.has_successor())
    }

    /// Returns true if this broker is impaired and the replica's leader is not. A consumer that waits for new records
    /// should then go to that leader. A fetch without a wait can still inspect this replica.
    fn has_better_leader(&self, image: &MetadataImage, replica: &Replica) -> bool {
        let leader = || self.routing.leader_of(image.group(replica.group())?.1);
        self.access.is_impaired()
            && (replica.has_successor()
                || leader().is_some_and(|leader| !self.access.deps().groups.peers().is_impaired(leader)))
    }

    fn locate_replica(
        &self,
        image: &MetadataImage,
        partition: &mut PolledPartition,
        restricted: Option<&RequestContext>,
    ) -> Result<Arc<Replica>, ApiError> {
        (partition.shape, partition.checked_version) = (None, image.version);
        let authorized = restricted.map_or(Ok(()), |context| self.authorize_item(context, &partition.item));
        partition.is_denied = authorized.is_err();
        authorized?;
        let topic = self.routing.topic(image, &partition.item.topic)?;
        partition.shape =
            Some(CatalogTopic { id: topic.id, partitions: crate::count(topic.partitions.len()) });
        reject_if_restoring(topic)?;
        self.routing.readable_replica(image, topic, partition.item.partition)
    }

    /// Updates the metrics, and the statistics of the caller in each replica.
    fn record_fetch(
        &self,
        partitions: &[PolledPartition],
        started: Instant,
        caller: Option<&RequestContext>,
    ) {
        let metrics = self.access.metrics();
        for partition in partitions {
            let Some(fetched) = partition.fetched() else { continue };
            if !fetched.batches.is_empty() {
                let bytes = u64::try_from(fetched_bytes(fetched)).unwrap_or(u64::MAX);
                metrics.topics.record_fetched(&partition.item.topic, bytes);
                metrics.fetched_bytes.inc_by(bytes);
                metrics
                    .messages_fetched
                    .inc_by(fetched.batches.iter().map(|batch| u64::from(records_in(batch))).sum());
            }
            if let (Some(reader), Some(replica)) = (caller, partition.replica.upgrade()) {
                let from = partition.item.offset;
                let next = partition.next_offset().filter(|next| *next > from);
                let served = CompletedFetchSample { from, next, requested_at: started };
                replica.readers.record(&reader.client_id, reader.host, served);
            }
        }
        metrics.fetch_seconds.observe(started.elapsed().as_secs_f64());
    }
}

/// Returns true if the partitions have enough records, or an error that ends the wait. A denial does so only if no
/// other partition is left, because the consumer would repeat the request immediately.
fn can_respond(request: &FetchRequest, partitions: &[PolledPartition], bytes: usize) -> bool {
    let allowed = || partitions.iter().filter(|partition| !partition.is_denied);
    let has_enough = bytes > 0
        && (bytes >= request.min_bytes.min(request.max_bytes)
            || allowed().any(PolledPartition::is_truncated)
            || allowed().all(|partition| partition.bytes() >= partition.item.max_bytes));
    has_enough
        || allowed().any(|partition| partition.fetched().is_none() && !partition.has_remote_error())
        || (!partitions.is_empty() && allowed().next().is_none())
}

/// If the response has no records, fails the partitions whose downloads have not finished.
fn fail_slow_downloads(partitions: &mut [PolledPartition]) {
    if partitions.iter().all(|partition| partition.bytes() == 0) {
        for partition in partitions.iter_mut().filter(|partition| partition.is_downloading()) {
            let name = format!("{}/{}", partition.item.topic, partition.item.partition);
            partition.set_result(Err(slow_download_error(&name)));
        }
    }
}

/// Removes the denied items from the request and returns them as errors, each with its index in the request.
fn split_denied(
    mut request: FetchRequest,
    denied: Vec<Option<ApiError>>,
) -> (FetchRequest, Vec<(usize, PartitionFetchResult)>) {
    if denied.iter().all(Option::is_none) {
        return (request, Vec::new());
    }
    let (mut items, mut denied_items) = (Vec::new(), Vec::new());
    for (index, (item, denied)) in request.items.into_iter().zip(denied).enumerate() {
        match denied {
            None => items.push(item),
            Some(error) => {
                let (topic, partition) = (item.topic, item.partition);
                denied_items.push((
                    index,
                    PartitionFetchResult { topic, partition, shape: None, result: Err(error) },
                ));
            }
        }
    }
    request.items = items;
    (request, denied_items)
}

/// Inserts the denied items at their original indexes.
fn merge_denied(
    mut fetched: Vec<PartitionFetchResult>,
    denied: Vec<(usize, PartitionFetchResult)>,
) -> Vec<PartitionFetchResult> {
    denied.into_iter().for_each(|(index, item)| fetched.insert(index.min(fetched.len()), item));
    fetched
}

//! Fetch: reads several partitions in one request, long-polling until enough bytes are available or a
//! deadline passes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::{CatalogTopic, TopicCatalog as _};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::partition::{BufferBackedBatches, CompletedFetchSample, FetchResult, Isolation, Replica};
use engine::queue::Filter;
use engine::security::QuotaMetric;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::record::{BatchHeader, filler_for_skipped, records_in};

use crate::records::RecordsLayer;
use crate::records::fetch_filter::apply_filter;
use crate::topics::restore_checks::reject_if_restoring;
use crate::{Operation, PartitionRoutingScope, RequestContext};

/// A request to fetch from any number of partitions.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// The partitions to read.
    pub items: Vec<PartitionFetchRequest>,
    /// Respond as soon as this many bytes are available, or more than fit into the response.
    pub min_bytes: usize,
    /// The size limit of the whole response. The first batch is returned even if it is larger.
    pub max_bytes: usize,
    /// How long to wait for `min_bytes`. Capped by the request's deadline.
    pub wait: Duration,
    /// The transaction isolation level.
    pub isolation: Isolation,
    /// If set, only matching records are returned. Records that do not match do not end the wait early.
    pub filter: Option<Arc<Filter>>,
}

/// One partition to read.
#[derive(Debug, Clone)]
pub struct PartitionFetchRequest {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset to read.
    pub offset: Offset,
    /// The size limit for this partition.
    pub max_bytes: usize,
    /// The leader epoch known to the consumer. The fetch is fenced if the replica has a newer one.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The fetch result of one partition.
#[derive(Debug, Clone)]
pub struct PartitionFetchResult {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The topic that currently has this name, or `None` if there is none. Consumers compare it with the
    /// topic that their offset belongs to, to detect a recreated topic.
    pub shape: Option<CatalogTopic>,
    /// The batches and watermarks, or the partition's error.
    pub result: Result<FetchResult, ApiError>,
}

/// The latest read of one partition during a long-polling fetch.
struct LongPollPartitionState {
    /// The replica that was read, or `None` if this broker has none.
    replica: Option<Arc<Replica>>,
    result: Result<FetchResult, ApiError>,
    /// The offset at which the next read starts. It advances past filtered-out records as long as no record
    /// has matched.
    scan_offset: Offset,
}

impl LongPollPartitionState {
    fn bytes(&self) -> usize {
        self.result.as_ref().map_or(0, fetched_bytes)
    }

    fn records(&self) -> u64 {
        let batches = self.result.iter().flat_map(|fetched| &fetched.batches);
        batches.map(|batch| u64::from(records_in(batch))).sum()
    }

    /// Returns `None` if the read failed. Otherwise returns the offset after the last record, if there are
    /// any records.
    fn next_offset(&self) -> Option<Option<Offset>> {
        let last = self.result.as_ref().ok()?.batches.last();
        Some(last.and_then(|batch| BatchHeader::parse(batch).ok()).map(|last| last.next_offset()))
    }

    /// Returns true if the filter dropped every record that was read.
    fn is_all_filtered(&self, item: &PartitionFetchRequest) -> bool {
        self.scan_offset > item.offset && self.result.as_ref().is_ok_and(|fetched| fetched.batches.is_empty())
    }

    /// If the filter dropped every record, inserts an empty batch that advances the consumer past them.
    fn skip_filtered(&mut self, item: &PartitionFetchRequest) {
        let is_all_filtered = self.is_all_filtered(item);
        if let Ok(fetched) = &mut self.result
            && is_all_filtered
        {
            fetched.batches =
                vec![filler_for_skipped(item.offset.0..self.scan_offset.0, fetched.leader_epoch)].into();
        }
    }

    /// Returns true if the filter dropped every record so far and the log has more to scan.
    fn has_more_to_scan(&self, item: &PartitionFetchRequest) -> bool {
        self.is_all_filtered(item)
            && self.result.as_ref().is_ok_and(|fetched| self.scan_offset < fetched.readable_end)
    }

    /// Returns true if a size limit excluded available records, so waiting longer would not add any.
    fn is_truncated(&self, item: &PartitionFetchRequest) -> bool {
        let Ok(fetched) = &self.result else { return false };
        let last = fetched.batches.last().and_then(|batch| BatchHeader::parse(batch).ok());
        last.map_or(item.offset, |last| last.next_offset()) < fetched.readable_end
    }

    /// Returns true if reading from `replica` again would give the same result.
    fn is_current(&self, replica: &Arc<Replica>, isolation: Isolation) -> bool {
        let is_same = self.replica.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, replica));
        is_same
            && self.result.as_ref().is_ok_and(|fetched| {
                fetched.readable_end == replica.readable_end(isolation)
                    && fetched.log_start == replica.log_start()
                    && fetched.leader_epoch == replica.leader_epoch()
            })
    }
}

fn fetched_bytes(fetched: &FetchResult) -> usize {
    fetched.batches.iter().map(Bytes::len).sum()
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
        let authorize_item = |item: &PartitionFetchRequest| {
            self.access.authorize(context, Operation::Fetch, &item.topic)?;
            self.access.charge_quota(context, QuotaMetric::Fetched, Some(&item.topic), 0)
        };
        let context = context.clone();
        let is_unrestricted = self.access.is_unrestricted();
        let security = (!is_unrestricted).then(|| self.access.security());
        let denied: Vec<Option<ApiError>> = if is_unrestricted {
            Vec::new()
        } else {
            request.items.iter().map(|item| authorize_item(item).err()).collect()
        };
        self.access.run_admitted(self.access.admit(&context.clone(), Operation::Fetch, &[]), async move {
            let (request, denied) = split_denied(request, denied);
            let until = deadline.min(Instant::now() + request.wait);
            let mut fetched = match reach {
                _ if request.items.is_empty() && !denied.is_empty() => Vec::new(),
                PartitionRoutingScope::Broker => self.fetch_until(&request, until, Some(&context)).await,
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
                    self.fetch_at_leaders(&request, until).await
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

    /// Fails unless the caller may fetch from the topic. For frontends that start a response before their
    /// first fetch.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn authorize_fetch(&self, context: &RequestContext, topic: &str) -> Result<(), ApiError> {
        self.access.admit(context, Operation::BeginReading, &[topic]).map(drop)
    }

    /// Like [`RecordsLayer::fetch`], but reads only from local replicas that are leaders.
    pub(crate) async fn fetch_local_leaders(
        &self,
        request: &FetchRequest,
        until: Instant,
    ) -> Vec<PartitionFetchResult> {
        let mut fetched = self.fetch_until(request, until, None).await;
        let image = self.access.deps().metadata.image();
        for (item, response) in request.items.iter().zip(&mut fetched) {
            if let Ok(replica) = self.replica_of(&image, item)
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
        request: &FetchRequest,
        until: Instant,
        caller: Option<&RequestContext>,
    ) -> Vec<PartitionFetchResult> {
        let started = Instant::now();
        let mut reads = Vec::with_capacity(request.items.len());
        let (image, bytes) = loop {
            let image = self.access.deps().metadata.image();
            let bytes = self.read_changed(&image, request, &mut reads).await;
            let failed = reads.iter().any(|read| read.result.is_err());
            let is_truncated = request.items.iter().zip(&reads).any(|(item, read)| read.is_truncated(item));
            let is_full = bytes >= request.max_bytes
                || request.items.iter().zip(&reads).all(|(item, read)| read.bytes() >= item.max_bytes);
            let has_enough = bytes > 0 && (bytes >= request.min_bytes || is_truncated || is_full);
            if has_enough || failed || Instant::now() >= until || self.access.is_stopping() {
                break (image, bytes);
            }
            if request.items.iter().zip(&reads).any(|(item, read)| read.has_more_to_scan(item)) {
                // Let the other tasks on this thread run.
                tokio::task::yield_now().await;
            } else {
                self.wait_for_more(&reads, request.isolation, until).await;
            }
        };
        request.items.iter().zip(&mut reads).for_each(|(item, read)| read.skip_filtered(item));
        for (item, read) in request.items.iter().zip(&reads).filter(|(_, read)| read.bytes() > 0) {
            self.access
                .metrics()
                .topics
                .record_fetched(&item.topic, u64::try_from(read.bytes()).unwrap_or(u64::MAX));
        }
        for (reader, (item, read)) in caller
            .iter()
            .flat_map(|context| request.items.iter().zip(&reads).map(move |entry| (context, entry)))
        {
            if let (Some(replica), Some(next)) = (&read.replica, read.next_offset()) {
                let served = CompletedFetchSample {
                    from: item.offset,
                    next: next.filter(|next| *next > item.offset),
                    requested_at: started,
                };
                replica.readers.record(&reader.client_id, reader.host, served);
            }
        }
        let to_item = |(item, read): (&PartitionFetchRequest, LongPollPartitionState)| {
            let (topic, partition) = (item.topic.clone(), item.partition);
            PartitionFetchResult { shape: image.by_name(&topic), topic, partition, result: read.result }
        };
        let records = reads.iter().map(LongPollPartitionState::records).sum();
        let fetched = request.items.iter().zip(reads).map(to_item).collect();
        self.access.metrics().fetched_bytes.inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        self.access.metrics().messages_fetched.inc_by(records);
        self.access.metrics().fetch_seconds.observe(started.elapsed().as_secs_f64());
        fetched
    }

    /// Re-reads the partitions that have changed since their last read. Returns the total size of the
    /// response in bytes.
    async fn read_changed(
        &self,
        image: &MetadataImage,
        request: &FetchRequest,
        reads: &mut Vec<LongPollPartitionState>,
    ) -> usize {
        let mut bytes: usize = reads.iter().map(LongPollPartitionState::bytes).sum();
        for (index, item) in request.items.iter().enumerate() {
            let replica = self.replica_of(image, item);
            let previous = reads.get(index);
            if let (Some(previous), Ok(replica)) = (previous, &replica)
                && previous.is_current(replica, request.isolation)
                && !previous.has_more_to_scan(item)
            {
                continue;
            }
            bytes -= previous.map_or(0, LongPollPartitionState::bytes);
            let from = previous.map_or(item.offset, |previous| previous.scan_offset);
            let read = read_one_partition(item, from, replica, bytes, request).await;
            bytes += read.bytes();
            match reads.get_mut(index) {
                Some(previous) => *previous = read,
                None => reads.push(read),
            }
        }
        bytes
    }

    fn replica_of(
        &self,
        image: &MetadataImage,
        item: &PartitionFetchRequest,
    ) -> Result<Arc<Replica>, ApiError> {
        let topic = self.routing.topic(image, &item.topic)?;
        reject_if_restoring(topic)?;
        self.routing.readable_replica(image, topic, item.partition)
    }

    /// Waits until a partition has new readable records, the deadline passes or the broker stops.
    async fn wait_for_more(&self, reads: &[LongPollPartitionState], isolation: Isolation, until: Instant) {
        let waits = reads.iter().filter_map(|read| {
            let (replica, fetched) = (read.replica.as_ref()?, read.result.as_ref().ok()?);
            Some(replica.wait_readable_isolated(fetched.readable_end, isolation))
        });
        let mut waits: FuturesUnordered<_> = waits.collect();
        tokio::select! {
            Some(()) = waits.next() => {}
            () = self.access.stopping() => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }
}

/// Reads one partition starting at `from`. Other partitions already use `used_bytes` of the response.
async fn read_one_partition(
    item: &PartitionFetchRequest,
    from: Offset,
    replica: Result<Arc<Replica>, ApiError>,
    used_bytes: usize,
    request: &FetchRequest,
) -> LongPollPartitionState {
    let replica = match replica {
        Ok(replica) => replica,
        Err(error) => return LongPollPartitionState { replica: None, result: Err(error), scan_offset: from },
    };
    let remaining = request.max_bytes.saturating_sub(used_bytes);
    // The first batch of a response is returned whatever its size. If the response is already full, no
    // records are read.
    let max_bytes = if remaining == 0 && used_bytes > 0 { 0 } else { item.max_bytes.min(remaining).max(1) };
    let mut result = replica.fetch_isolated(from, max_bytes, request.isolation).await;
    let mut scan_offset = from;
    if let Ok(fetched) = &mut result {
        if let Some(filter) = &request.filter {
            let mut batches = std::mem::take(&mut fetched.batches).into();
            match apply_filter(&mut batches, filter, from, fetched.leader_epoch) {
                Ok(resume_at) => scan_offset = resume_at.unwrap_or(from),
                Err(error) => {
                    return LongPollPartitionState {
                        replica: Some(replica),
                        result: Err(error.into()),
                        scan_offset,
                    };
                }
            }
            fetched.batches = batches.into();
        }
        if used_bytes > 0 && fetched_bytes(fetched) > remaining {
            // The first batch alone exceeds the remaining space. A later response returns it.
            fetched.batches = BufferBackedBatches::default();
        }
        let partition_name = || format!("{}/{}", item.topic, item.partition);
        if let Err(fenced) = check_leader_epoch(partition_name, item.leader_epoch, fetched.leader_epoch) {
            result = Err(fenced);
        }
    }
    LongPollPartitionState { replica: Some(replica), result, scan_offset }
}

/// Rejects a request whose leader epoch differs from the local replica's.
pub(crate) fn check_leader_epoch(
    partition_name: impl FnOnce() -> String,
    known_epoch: Option<LeaderEpoch>,
    local_epoch: LeaderEpoch,
) -> Result<(), ApiError> {
    let Some(known_epoch) = known_epoch else { return Ok(()) };
    if known_epoch < local_epoch {
        return Err(ApiError::new(
            ErrorCode::FencedLeaderEpoch,
            format!(
                "{} is at leader epoch {local_epoch}, which is newer than the requested epoch {known_epoch}",
                partition_name()
            ),
        ));
    }
    if known_epoch > local_epoch {
        return Err(ApiError::new(
            ErrorCode::UnknownLeaderEpoch,
            format!(
                "{} is at leader epoch {local_epoch} on this broker, which is older than the requested \
                 epoch {known_epoch}",
                partition_name()
            ),
        )
        .retry_after_ms(50));
    }
    Ok(())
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

//! Forwards produce, fetch and offset requests to the partition leaders.
//!
//! During a leader change, a request that definitely had no effect is retried. A request is forwarded at most
//! one hop: a broker that receives it from another broker serves it from its own replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::group::TopicCatalog as _;
use engine::metadata::image::MetadataImage;
use engine::partition::{PartitionProduceRequest, slow_download_error};
use engine::runtime::FanOutLimiter;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex};

use crate::RequestContext;
use crate::access::response_memory::{ResponseMemory, no_response_memory_error};
use crate::records::RecordsLayer;
use crate::records::batch_preparation::ValidatedBatches;
use crate::records::produce_types::ProduceWriteOptions;
use crate::{
    FetchRequest, FetchResult, ListOffsetsRequest, OffsetQuery, OffsetQueryResult, PartitionFetchRequest,
    PartitionFetchResult, PartitionProduceOutcome, ProduceReceipt,
};

/// How long to retry while the partition has no reachable leader. A failover takes less than a second.
pub(crate) const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff between two attempts.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Minimum remaining time for a retry of a write by key. A shorter attempt could time out, which would replace a
/// definite error with an unknown outcome.
const MIN_KEY_WRITE_RETRY_TIME: Duration = Duration::from_millis(600);
/// Time for this broker to catch up with the metadata leader.
const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The indexes of a request's items, grouped by partition leader.
type ItemIndexesByLeader = BTreeMap<BrokerId, Vec<usize>>;

impl RecordsLayer {
    /// Refreshes the metadata if one of these topics is unknown: another broker may have just created it.
    pub(crate) async fn refresh_if_topics_unknown(&self, topics: BTreeSet<&str>, deadline: Instant) {
        let metadata = &self.access.deps().metadata;
        let all_known = {
            let image = metadata.image();
            topics.iter().all(|name| image.topic(name).is_some())
        };
        if !all_known {
            // If the metadata leader is unreachable, continue with the local image.
            drop(Box::pin(metadata.refresh(deadline.min(Instant::now() + METADATA_REFRESH_TIMEOUT))).await);
        }
    }

    /// Writes each partition's batches sequentially, because concurrent requests to another broker could be
    /// reordered. Different partitions are written concurrently.
    pub(crate) async fn submit_in_partition_order(
        &self,
        image: &MetadataImage,
        prepared: Vec<Result<ValidatedBatches, PartitionProduceOutcome>>,
        options: ProduceWriteOptions,
    ) -> Vec<PartitionProduceOutcome> {
        let mut by_partition: BTreeMap<(String, PartitionIndex), Vec<(usize, ValidatedBatches)>> =
            BTreeMap::new();
        let mut outcomes = Vec::with_capacity(prepared.len());
        for (index, entry) in prepared.into_iter().enumerate() {
            match entry {
                Ok(batches) => by_partition
                    .entry((batches.topic.clone(), batches.partition))
                    .or_default()
                    .push((index, batches)),
                Err(rejected) => outcomes.push((index, rejected)),
            }
        }
        let writes = by_partition.into_values().map(|queue| async move {
            let mut outcomes = Vec::with_capacity(queue.len());
            for (index, batches) in queue {
                outcomes.push((index, self.submit_batches(image, batches, options).await));
            }
            outcomes
        });
        let written = if writes.len() <= FanOutLimiter::SLOTS {
            join_all(writes).await
        } else {
            let limiter = FanOutLimiter::default();
            join_all(writes.map(|write| limiter.run(Box::pin(write)))).await
        };
        outcomes.extend(written.into_iter().flatten());
        outcomes.sort_by_key(|(index, _)| *index);
        outcomes.into_iter().map(|(_, outcome)| outcome).collect()
    }

    /// Appends validated batches to a partition through its leader, retrying during a leader change.
    pub(crate) async fn produce_at_leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
        produce: &PartitionProduceRequest,
    ) -> Result<ProduceReceipt, ApiError> {
        let now = Instant::now();
        let reserved = if produce.key_write.is_some() { MIN_KEY_WRITE_RETRY_TIME } else { Duration::ZERO };
        let remaining = produce.deadline.saturating_duration_since(now).saturating_sub(reserved);
        let retry_deadline = now + remaining.min(LEADER_WAIT_TIMEOUT);
        // The partition deduplicates batches that have a producer id, so retrying them resolves an unknown
        // outcome.
        let is_idempotent = produce.batches.iter().all(|(header, _)| header.producer().is_some());
        let mut unknown_outcome = None;
        loop {
            let result = self.try_produce(topic, partition, produce).await;
            let is_unknown = result.as_ref().is_err_and(|error| error.code == ErrorCode::OutcomeUnknown);
            let should_retry = result.as_ref().is_err_and(is_leader_change) || is_idempotent && is_unknown;
            if !should_retry
                || Instant::now() + RETRY_BACKOFF >= retry_deadline
                || self.access.withdrawal().is_some()
            {
                return result.map_err(|error| unknown_outcome.unwrap_or(error));
            }
            if is_unknown {
                // Keep this error: a later rejection does not prove that this attempt had no effect.
                unknown_outcome = result.err();
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    pub(super) async fn try_produce(
        &self,
        topic: &str,
        partition: PartitionIndex,
        produce: &PartitionProduceRequest,
    ) -> Result<ProduceReceipt, ApiError> {
        let image = self.access.deps().metadata.image();
        let leader = self.routing.require_leader(&image, topic, partition)?;
        if leader == self.access.broker_id {
            self.produce_local(&image, topic, partition, produce.clone()).await
        } else {
            Box::pin(self.forward_produce(leader, topic, partition, produce)).await
        }
    }

    /// Groups partition indexes by leader. Partitions without a leader are returned separately, each with its
    /// error.
    fn group_by_leader<'a>(
        &self,
        image: &MetadataImage,
        partitions: impl Iterator<Item = (&'a str, PartitionIndex)>,
    ) -> (ItemIndexesByLeader, Vec<(usize, ApiError)>) {
        let (mut by_leader, mut unroutable) = (ItemIndexesByLeader::new(), Vec::new());
        for (index, (topic, partition)) in partitions.enumerate() {
            match self.routing.require_leader(image, topic, partition) {
                Ok(leader) => by_leader.entry(leader).or_default().push(index),
                Err(error) => unroutable.push((index, error)),
            }
        }
        (by_leader, unroutable)
    }

    /// Like [`RecordsLayer::fetch_at_leaders`], within the memory for the client's response.
    ///
    /// # Errors
    /// `Overloaded` if no records fit before the deadline.
    pub(crate) async fn fetch_at_leaders_for_client(
        &self,
        context: &RequestContext,
        mut request: FetchRequest,
        until: Instant,
    ) -> Result<Vec<PartitionFetchResult>, ApiError> {
        let Some(memory) = &context.response_memory else {
            return Ok(self.fetch_at_leaders(&request, until).await);
        };
        let client = context.client_key();
        while self.access.unless_stopping(memory.begin_read(&client, context.memory_deadline())).await {
            request.max_bytes = request.max_bytes.min(memory.allowance());
            let until = if memory.is_granted() { Instant::now() } else { until };
            let responses = self.fetch_and_charge(&request, until, Some(memory)).await;
            let results = || responses.iter().map(|response| &response.result);
            let has_records = results().flatten().any(|fetched| !fetched.batches.is_empty());
            if has_records || !memory.was_rejected() {
                return Ok(responses);
            }
        }
        Err(no_response_memory_error())
    }

    /// Fetches partitions from their leaders. If the response would be empty only because records are being downloaded
    /// from remote storage, waits for them beyond `until`, and then fails those partitions.
    pub(crate) async fn fetch_at_leaders(
        &self,
        request: &FetchRequest,
        until: Instant,
    ) -> Vec<PartitionFetchResult> {
        self.fetch_and_charge(request, until, None).await
    }

    async fn fetch_and_charge(
        &self,
        request: &FetchRequest,
        until: Instant,
        memory: Option<&ResponseMemory>,
    ) -> Vec<PartitionFetchResult> {
        let mut responses = self.poll_leaders(request, until, memory).await;
        if !self.access.deps().partitions.remote_storage().is_configured() {
            return responses;
        }
        if !pending_downloads(request, &responses).is_empty() {
            let request = FetchRequest { min_bytes: 1, ..request.clone() };
            let download_until = Instant::now() + self.access.deps().env.remote_tuning.read_wait;
            responses = Box::pin(self.poll_leaders(&request, download_until, memory)).await;
        }
        for index in pending_downloads(request, &responses) {
            let PartitionFetchResult { topic, partition, result, .. } = &mut responses[index];
            *result = Err(slow_download_error(&format!("{topic}/{partition}")));
        }
        responses
    }

    /// Sends a fetch to the partition leaders. A single leader long-polls directly. With several leaders, all
    /// are first read without waiting; if none has records, all are long-polled and the first response is
    /// used.
    async fn poll_leaders(
        &self,
        request: &FetchRequest,
        until: Instant,
        memory: Option<&ResponseMemory>,
    ) -> Vec<PartitionFetchResult> {
        let image = self.access.deps().metadata.image();
        let partitions = request.items.iter().map(|item| (item.topic.as_str(), item.partition));
        let (by_leader, unroutable) = self.group_by_leader(&image, partitions);
        let was_granted = memory.is_some_and(ResponseMemory::is_granted);
        let max_bytes = request.max_bytes / by_leader.len().max(1);
        let subrequests: Vec<(BrokerId, Vec<usize>, FetchRequest)> = by_leader
            .into_iter()
            .map(|(leader, indexes)| {
                let items = indexes.iter().filter_map(|index| request.items.get(*index).cloned()).collect();
                (leader, indexes, FetchRequest { items, max_bytes, ..request.clone() })
            })
            .collect();
        let no_response = |item: &PartitionFetchRequest| PartitionFetchResult {
            topic: item.topic.clone(),
            partition: item.partition,
            shape: image.by_name(&item.topic),
            result: Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")),
        };
        let mut responses: Vec<PartitionFetchResult> = request.items.iter().map(no_response).collect();
        let is_single_leader = subrequests.len() == 1 && unroutable.is_empty();
        unroutable.into_iter().for_each(|(index, error)| responses[index].result = Err(error));
        let send = |(leader, indexes, request): &(BrokerId, Vec<usize>, FetchRequest), until| {
            let (leader, indexes, request) = (*leader, indexes.clone(), request.clone());
            async move {
                let mut results = self.fetch_from_broker(leader, &request, until).await;
                if let Some(memory) = memory {
                    memory.charge_or_fail(&mut results, was_granted);
                }
                (indexes, results)
            }
        };
        let first_deadline = if is_single_leader { until } else { Instant::now() };
        for (indexes, fetched) in
            join_all(subrequests.iter().map(|subrequest| send(subrequest, first_deadline))).await
        {
            indexes.into_iter().zip(fetched).for_each(|(index, result)| responses[index].result = result);
        }
        let is_empty = |item: &PartitionFetchResult| {
            item.result.as_ref().is_ok_and(|fetched| fetched.batches.is_empty())
        };
        if !is_single_leader && Instant::now() < until && responses.iter().all(is_empty) {
            let mut polls: FuturesUnordered<_> =
                subrequests.iter().map(|subrequest| send(subrequest, until)).collect();
            if let Some((indexes, fetched)) = polls.next().await {
                indexes.into_iter().zip(fetched).for_each(|(index, result)| responses[index].result = result);
            }
        }
        responses
    }

    /// Fetches partitions from one broker. Returns one result per item, in request order.
    async fn fetch_from_broker(
        &self,
        leader: BrokerId,
        request: &FetchRequest,
        until: Instant,
    ) -> Vec<Result<FetchResult, ApiError>> {
        if leader == self.access.broker_id {
            return self
                .fetch_local_leaders(request, until, None)
                .await
                .into_iter()
                .map(|item| item.result)
                .collect();
        }
        match self.forward_fetch(leader, request, until).await {
            Ok(results) => results,
            Err(error) => vec![Err(error); request.items.len()],
        }
    }

    /// Looks up offsets at the partition leaders, retrying during a leader change.
    pub(crate) async fn list_offsets_at_leaders(
        &self,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Vec<OffsetQueryResult> {
        let retry_deadline = deadline.min(Instant::now() + LEADER_WAIT_TIMEOUT);
        loop {
            let responses = self.try_list_offsets(request, deadline).await;
            let should_retry = responses.iter().any(|item| item.result.as_ref().is_err_and(is_leader_change));
            if !should_retry || Instant::now() + RETRY_BACKOFF >= retry_deadline {
                return responses;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    async fn try_list_offsets(
        &self,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Vec<OffsetQueryResult> {
        let image = self.access.deps().metadata.image();
        let partitions = request.queries.iter().map(|query| (query.topic.as_str(), query.partition));
        let (by_leader, unroutable) = self.group_by_leader(&image, partitions);
        let requests = by_leader.into_iter().map(|(leader, indexes)| async move {
            let queries = indexes.iter().filter_map(|index| request.queries.get(*index).cloned()).collect();
            let subrequest = ListOffsetsRequest { queries, linearizable: request.linearizable };
            let results = if leader == self.access.broker_id {
                let results = self.list_offsets_local(&subrequest, deadline).await;
                results.into_iter().map(|item| item.result).collect()
            } else {
                let response = self.forward_list_offsets(leader, &subrequest, deadline).await;
                response.unwrap_or_else(|error| vec![Err(error); indexes.len()])
            };
            (indexes, results)
        });
        let no_response = |query: &OffsetQuery| OffsetQueryResult {
            topic: query.topic.clone(),
            partition: query.partition,
            topic_id: image.topic(&query.topic).map(|topic| topic.id),
            result: Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")),
        };
        let mut responses: Vec<OffsetQueryResult> = request.queries.iter().map(no_response).collect();
        unroutable.into_iter().for_each(|(index, error)| responses[index].result = Err(error));
        for (indexes, results) in join_all(requests).await {
            indexes.into_iter().zip(results).for_each(|(index, result)| responses[index].result = result);
        }
        responses
    }
}

/// Returns the indexes of the partitions that have unread records although the whole response has none. A size limit
/// cannot cause that, so their leaders are downloading the records.
fn pending_downloads(request: &FetchRequest, responses: &[PartitionFetchResult]) -> Vec<usize> {
    let mut pending = Vec::new();
    for (index, (item, response)) in request.items.iter().zip(responses).enumerate() {
        match &response.result {
            Ok(fetched) if !fetched.batches.is_empty() => return Vec::new(),
            Ok(fetched) if item.offset < fetched.readable_end => pending.push(index),
            _ => {}
        }
    }
    pending
}

/// Returns true if the error indicates a leader change, so that a retry may succeed on the new leader.
pub(crate) fn is_leader_change(error: &ApiError) -> bool {
    use ErrorCode::{NoLeader, NotLeader, NotReady, NotReplica, ShuttingDown, Unavailable};
    matches!(error.code, NoLeader | NotLeader | NotReady | NotReplica | ShuttingDown | Unavailable)
}

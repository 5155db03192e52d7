//! The consumer's background fetch task, which long-polls the leaders of the assigned partitions.
//!
//! A partition is part of at most one in-flight request. Fetchable partitions with the same leader share a
//! request. The number of requests per broker is limited, so partitions that have ended up in separate
//! requests are merged again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};
use wire::pb;

use super::chunk_decoder::split_fetched_batches;
use super::consumer_types::{Position, topic_partition};
use super::in_flight_fetches::InFlightFetches;
use super::notices::Notice;
use super::offset_lookup::{self, LeaderOffsets, OffsetQuery, PARTITIONS_MAX};
use super::partition_state::{
    InFlightFetchRef, NextFetchAction, PartitionFetchState, PositionResetCause, TopicIncarnationMatch,
};
use super::response_grace::{MIN_GRACE_PERIOD, ResponseGrace};
use super::shared_state::{FetchedPartitionBatches, PositionsAndPrefetchState, SharedConsumerState};
use crate::config::{ConsumerConfig, OffsetReset};
use crate::error::{CallFailure, ClientError};
use crate::metadata::{
    CachedTopicMetadata, ClusterMetadataSnapshot, LeaderLookupResult, MetadataUpdateReceiver,
};
use crate::non_poisoning_locks::Mutex;
use crate::shared_client_state::ClientCore;
use crate::time::{ms, sleep_until};

pub(super) enum FetcherRpcResult {
    Fetched { call: u64, partitions: Vec<TopicPartition>, response: Result<pb::FetchResponse, CallFailure> },
    OffsetsResolved { call: u64, results: LeaderOffsets },
    TopicLookup(TopicLookupResult),
}

/// The result of looking up a topic that a broker did not know or that may have been recreated.
pub(super) struct TopicLookupResult {
    pub(super) topic: String,
    pub(super) result: Result<Option<CachedTopicMetadata>, ClientError>,
}

/// The fetch and offset lookups being assembled for one broker.
struct BrokerFetchPlan {
    address: String,
    call: u64,
    /// The partitions to fetch, each with its fetch offset.
    partitions: Vec<(TopicPartition, u64)>,
    offset_queries: Vec<OffsetQuery>,
}

pub(super) struct Fetcher {
    pub(super) core: Arc<ClientCore>,
    pub(super) config: ConsumerConfig,
    pub(super) shared: Arc<SharedConsumerState>,
    metadata: MetadataUpdateReceiver,
    pub(super) calls: JoinSet<FetcherRpcResult>,
    in_flight: InFlightFetches,
    /// By broker.
    grace_periods: BTreeMap<u32, Arc<Mutex<ResponseGrace>>>,
    /// Topics that are currently being looked up.
    pub(super) pending_lookups: BTreeSet<String>,
    rotation: usize,
}

impl Fetcher {
    pub(super) fn new(
        core: Arc<ClientCore>,
        config: ConsumerConfig,
        shared: Arc<SharedConsumerState>,
    ) -> Self {
        let in_flight = InFlightFetches::new(ms(config.fetch_max_wait_ms));
        Self {
            metadata: core.metadata.changes(),
            core,
            config,
            shared,
            calls: JoinSet::new(),
            in_flight,
            grace_periods: BTreeMap::new(),
            pending_lookups: BTreeSet::new(),
            rotation: 0,
        }
    }

    /// Fetches until stopped.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let shared = Arc::clone(&self.shared);
        loop {
            let next_wakeup = self.start_calls(Instant::now());
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(joined) = self.calls.join_next() => match joined {
                    Ok(FetcherRpcResult::Fetched { call, partitions: wanted, response: answer }) => self.on_fetched(call, &wanted, answer),
                    Ok(FetcherRpcResult::OffsetsResolved { call, results }) => self.on_resolved(call, results),
                    Ok(FetcherRpcResult::TopicLookup(lookup)) => self.on_topic_lookup(lookup),
                    // The request was aborted because it was no longer needed.
                    Err(error) if error.is_cancelled() => {}
                    // The request task panicked. Its result is unknown, so its partitions are not fetched
                    // again.
                    Err(error) => tracing::error!(%error, "fetch call panicked"),
                },
                () = shared.changed() => {}
                () = self.metadata.changed() => {}
                () = sleep_until(next_wakeup) => {}
            }
        }
    }

    /// Sends requests for all fetchable partitions. Returns the earliest time at which a deferred partition
    /// should be checked again.
    fn start_calls(&mut self, now: Instant) -> Option<Instant> {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let has_capacity = shared.has_buffer_capacity(&state);
        let view = self.core.metadata.view();
        // A topic assigned as a whole may have gained partitions.
        let assigned_topic =
            state.topic_assignment.as_ref().and_then(|assigned_topic| view.topic(&assigned_topic.topic));
        if let Some(count) = assigned_topic.map(CachedTopicMetadata::partition_count) {
            state.grow(count);
        }
        self.abort_stale_calls(&mut state, &view);
        let mut requests: BTreeMap<u32, BrokerFetchPlan> = BTreeMap::new();
        let (mut saturated_brokers, mut topics_to_look_up) = (BTreeSet::new(), BTreeMap::new());
        let mut next_wakeup: Option<Instant> = None;
        for (tp, partition_state) in
            state.partitions.iter_mut().filter(|(_, partition_state)| partition_state.is_fetchable())
        {
            if let Some(until) = partition_state.not_before.filter(|until| *until > now) {
                next_wakeup = Some(next_wakeup.map_or(until, |next_wakeup| next_wakeup.min(until)));
                continue;
            }
            let route = view.route(&partition_state.topic, tp.partition.0);
            if partition_state.needs_topic_lookup
                || matches!(route, LeaderLookupResult::UnknownTopic | LeaderLookupResult::UnknownPartition)
            {
                partition_state.needs_topic_lookup = true;
                let max_partition = topics_to_look_up.entry(tp.topic.clone()).or_insert(0);
                *max_partition = tp.partition.0.max(*max_partition);
                continue;
            }
            let LeaderLookupResult::Leader { broker, address, epoch } = route else {
                let retry_at = now + self.back_off(partition_state, 0);
                next_wakeup = Some(next_wakeup.map_or(retry_at, |next_wakeup| next_wakeup.min(retry_at)));
                self.core.metadata.request_refresh();
                continue;
            };
            let request = requests.entry(broker).or_insert_with(|| {
                let call = self.in_flight.next_call_id();
                BrokerFetchPlan { address, call, partitions: Vec::new(), offset_queries: Vec::new() }
            });
            match partition_state.next {
                NextFetchAction::Resolve(position) if request.offset_queries.len() < PARTITIONS_MAX => {
                    request.offset_queries.push((tp.clone(), position));
                }
                NextFetchAction::Fetch(offset)
                    if has_capacity && request.partitions.len() < PARTITIONS_MAX =>
                {
                    if !self.in_flight.has_capacity(broker) {
                        saturated_brokers.insert(broker);
                        continue;
                    }
                    request.partitions.push((tp.clone(), offset));
                }
                _ => continue,
            }
            partition_state.call = Some(InFlightFetchRef { id: request.call, broker, leader_epoch: epoch });
        }
        for (topic, partition) in topics_to_look_up {
            self.start_topic_lookup(topic, partition);
        }
        for (broker, request) in requests {
            self.send_requests(broker, request);
        }
        for broker in saturated_brokers {
            let ready = self.merge_idle_fetch(&mut state, broker, now);
            next_wakeup = Some(next_wakeup.map_or(ready, |next_wakeup| next_wakeup.min(ready)));
        }
        next_wakeup
    }

    /// Detaches partitions from requests to a former leader, which may never respond, and aborts fetches that
    /// no partition needs any more.
    fn abort_stale_calls(&mut self, state: &mut PositionsAndPrefetchState, view: &ClusterMetadataSnapshot) {
        let mut active_calls = BTreeSet::new();
        for (tp, partition_state) in &mut state.partitions {
            let Some(call) = partition_state.call else { continue };
            match view.route(&partition_state.topic, tp.partition.0) {
                LeaderLookupResult::Leader { broker, epoch, .. }
                    if broker != call.broker && epoch > call.leader_epoch =>
                {
                    partition_state.call = None;
                }
                _ => drop(active_calls.insert(call.id)),
            }
        }
        self.in_flight.retain(|call| active_calls.contains(&call));
    }

    /// Called when a partition is blocked by a broker's in-flight limit. Aborts the fetch that has been idle
    /// longest, so that its partitions share the next fetch with the blocked partition. Returns when to check
    /// again.
    fn merge_idle_fetch(
        &mut self,
        state: &mut PositionsAndPrefetchState,
        broker: u32,
        now: Instant,
    ) -> Instant {
        let idle_call = match self.in_flight.longest_idle(broker, now) {
            Ok(idle_call) => idle_call,
            Err(retry_at) => return retry_at,
        };
        for partition_state in state
            .partitions
            .values_mut()
            .filter(|partition_state| partition_state.call.is_some_and(|call| call.id == idle_call))
        {
            partition_state.call = None;
        }
        self.in_flight.retain(|call| call != idle_call);
        now
    }

    fn send_requests(&mut self, broker: u32, request: BrokerFetchPlan) {
        let BrokerFetchPlan { address, call, partitions, offset_queries } = request;
        if !offset_queries.is_empty() {
            let (core, address) = (Arc::clone(&self.core), address.clone());
            let timeout = MIN_GRACE_PERIOD;
            self.calls.spawn(async move {
                FetcherRpcResult::OffsetsResolved {
                    call,
                    results: offset_lookup::query_leader(&core, address, offset_queries, false, timeout)
                        .await,
                }
            });
        }
        if !partitions.is_empty() {
            self.fetch(broker, address, call, partitions);
        }
    }

    fn fetch(&mut self, broker: u32, address: String, call: u64, mut partitions: Vec<(TopicPartition, u64)>) {
        // Rotate the partition order for fairness, because the response size limit may cut off the last
        // partitions.
        self.rotation = self.rotation.wrapping_add(1);
        let first = self.rotation % partitions.len().max(1);
        partitions.rotate_left(first);
        // Never request more than the client's message size limit. A quarter of the limit is reserved for the
        // rest of the response.
        let max_bytes = self.core.config.message_bytes_max / 4 * 3;
        let request = pb::FetchRequest {
            partitions: partitions
                .iter()
                .map(|(tp, offset)| pb::PartitionFetch {
                    topic: tp.topic.clone(),
                    partition: tp.partition.0,
                    offset: *offset,
                    max_bytes: self.config.partition_fetch_bytes.min(max_bytes),
                    leader_epoch: 0,
                })
                .collect(),
            min_bytes: self.config.fetch_min_bytes.min(max_bytes),
            max_bytes: self.config.fetch_max_bytes.min(max_bytes),
            max_wait_ms: self.config.fetch_max_wait_ms,
            plain: false,
            gaps: true,
            filter: self.config.filter.clone(),
        };
        let (wait, grace) =
            (ms(self.config.fetch_max_wait_ms), self.grace_periods.entry(broker).or_default().clone());
        let (timeout, wait_ends_at) = (wait + grace.lock().period(), Instant::now() + wait);
        let core = Arc::clone(&self.core);
        let handle = self.calls.spawn(async move {
            let response = core
                .connections
                .call(&address, timeout, |connection| async move { connection.broker().fetch(request).await })
                .await;
            grace.lock().record(wait_ends_at.elapsed());
            FetcherRpcResult::Fetched {
                call,
                partitions: partitions.into_iter().map(|(tp, _)| tp).collect(),
                response,
            }
        });
        self.in_flight.insert(call, broker, handle);
    }

    fn on_resolved(&mut self, call: u64, results: LeaderOffsets) {
        let view = self.core.metadata.view();
        let mut state = self.shared.state.lock();
        for (tp, result) in results {
            if complete_call(&mut state, &tp, call).is_none() {
                continue;
            }
            match result {
                Ok(partition_offset) => {
                    if self.check_topic_id(&mut state, &tp, &partition_offset.topic_id, Some(&view)) {
                        state.set_resolved_offset(&tp, partition_offset.offset);
                    }
                }
                Err(error) => self.handle_error(&mut state, &tp, error),
            }
        }
        drop(state);
        self.shared.notify_start_offsets();
    }

    fn on_fetched(
        &mut self,
        call: u64,
        partitions: &[TopicPartition],
        response: Result<pb::FetchResponse, CallFailure>,
    ) {
        self.in_flight.remove(call);
        let response = match response {
            Ok(response) => response,
            Err(failure) => {
                self.core.metadata.request_refresh();
                let mut state = self.shared.state.lock();
                for tp in partitions {
                    if complete_call(&mut state, tp, call).is_some() {
                        self.handle_error(&mut state, tp, failure.error.clone());
                    }
                }
                drop(state);
                self.shared.wake_poll();
                return;
            }
        };
        let view = self.core.metadata.view();
        let mut state = self.shared.state.lock();
        for fetched in response.partitions {
            let tp = topic_partition(&fetched.topic, fetched.partition);
            if complete_call(&mut state, &tp, call).is_some() {
                self.handle_partition_response(&mut state, &view, &tp, fetched);
            }
        }
        // Partitions absent from the response had no new records.
        for tp in partitions {
            let _ = complete_call(&mut state, tp, call);
        }
        drop(state);
        self.shared.wake_poll();
    }

    /// Handles one partition of a fetch response.
    fn handle_partition_response(
        &self,
        state: &mut PositionsAndPrefetchState,
        view: &ClusterMetadataSnapshot,
        tp: &TopicPartition,
        fetched: pb::PartitionFetched,
    ) {
        if !self.check_topic_id(state, tp, &fetched.topic_id, Some(view)) {
            return;
        }
        let Some(partition_state) = state.partitions.get_mut(tp) else { return };
        // A former leader keeps serving as a follower, but later or not at all.
        let has_new_leader = view
            .topic(&tp.topic)
            .and_then(|topic| topic.partitions.get(fetched.partition as usize))
            .is_some_and(|known| known.epoch < fetched.leader_epoch);
        if view
            .topic(&tp.topic)
            .is_some_and(|topic_view| topic_view.partition_count() < fetched.topic_partitions)
            || has_new_leader
        {
            self.core.metadata.request_refresh();
        }
        if let Some(detail) = fetched.error {
            let error = ApiError::from(detail);
            if error.code == ErrorCode::OffsetOutOfRange && fetched.topic_id.is_empty() {
                // The response has no topic ID, so defer the error until a lookup confirms that the topic was
                // not recreated.
                (partition_state.needs_topic_lookup, partition_state.out_of_range) = (true, Some(error));
                return;
            }
            return self.handle_error(state, tp, error);
        }
        if !self.config.filter.is_empty() && fetched.next_offset.is_none() {
            let message = "the broker does not support consumer filters";
            let error = ApiError::new(ErrorCode::NotSupported, message).hint("upgrade the cluster");
            return self.handle_error(state, tp, error);
        }
        let NextFetchAction::Fetch(from) = partition_state.next else { return };
        partition_state.backoff.reset();
        partition_state.not_before = None;
        partition_state.high_watermark = Some(fetched.high_watermark);
        let bytes = fetched.batches.len();
        let (batches, end, corruption) = split_fetched_batches(fetched.batches);
        if end.is_none() && corruption.is_none() {
            partition_state.consecutive_errors = 0;
        }
        if let Some(Offset(end)) = end {
            partition_state.next = NextFetchAction::Fetch(end.max(from));
            partition_state.awaits_remote_storage = false;
            let (topic, generation) = (Arc::clone(&partition_state.topic), partition_state.generation);
            state.push(FetchedPartitionBatches { tp: tp.clone(), topic, generation, from, batches, bytes });
        }
        if let Some(error) = corruption {
            state.report_and_retry(tp, ClientError::Failed(error));
        }
    }

    /// Returns false if a response refers to a different topic with the same name. In that case the consumer
    /// either switches to the new topic or, if the broker's metadata was stale, retries. If the response has
    /// no topic ID, the ID in `view` is used.
    pub(super) fn check_topic_id(
        &self,
        state: &mut PositionsAndPrefetchState,
        tp: &TopicPartition,
        id: &str,
        view: Option<&ClusterMetadataSnapshot>,
    ) -> bool {
        let Some(partition_state) = state.partitions.get_mut(tp) else { return false };
        let known_id = view.and_then(|view| view.topic(&tp.topic)).map_or("", |topic| &*topic.id);
        let (id, id_from_broker) = if id.is_empty() { (known_id, false) } else { (id, true) };
        partition_state.identity.broker_sends_id |= id_from_broker && view.is_some();
        match partition_state.identity.classify(id, Instant::now()) {
            TopicIncarnationMatch::Current => true,
            // The stale ID came from the client's own metadata, not from the broker.
            TopicIncarnationMatch::Previous if !id_from_broker => true,
            TopicIncarnationMatch::Previous => {
                self.back_off(partition_state, 0);
                false
            }
            TopicIncarnationMatch::Different => {
                self.switch_topic(state, tp, id);
                false
            }
        }
    }

    /// Handles a failed attempt for one partition: retries later, resets the position, or reports the error.
    pub(super) fn handle_error(
        &self,
        state: &mut PositionsAndPrefetchState,
        tp: &TopicPartition,
        error: ApiError,
    ) {
        state.counters.errors += 1;
        let Some(partition_state) = state.partitions.get_mut(tp) else { return };
        partition_state.call = None;
        match error.code {
            ErrorCode::OffsetOutOfRange => {
                let missed = PositionResetCause::Missed(partition_state.fetch_offset());
                match self.config.offset_reset {
                    OffsetReset::Earliest => partition_state.begin_reset(Position::Earliest, missed),
                    OffsetReset::Latest => partition_state.begin_reset(Position::Latest, missed),
                    OffsetReset::Error => state.report_and_halt(tp, ClientError::Failed(error)),
                }
            }
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => {
                partition_state.needs_topic_lookup = true;
                self.back_off(partition_state, error.retry_after_ms);
            }
            ErrorCode::RemoteStorageUnavailable => {
                self.back_off(partition_state, error.retry_after_ms);
                if !std::mem::replace(&mut partition_state.awaits_remote_storage, true) {
                    state.notify(Notice::RemoteStorageUnavailable { at: tp.clone(), error: Box::new(error) });
                }
            }
            code if code.retriable() => {
                partition_state.require_lookup_if_id_unknown();
                self.core.metadata.on_not_leader(&tp.topic, tp.partition.0, error.leader.as_ref());
                self.back_off(partition_state, error.retry_after_ms);
            }
            _ => state.report_and_retry(tp, ClientError::Failed(error)),
        }
    }

    pub(super) fn back_off(
        &self,
        partition_state: &mut PartitionFetchState,
        retry_after_ms: u32,
    ) -> Duration {
        let delay =
            partition_state.backoff.next_delay(&self.core.config.retry, &self.core.random, retry_after_ms);
        partition_state.not_before = Some(Instant::now() + delay);
        delay
    }
}

/// Clears the partition's in-flight request and returns its state, or returns `None` if `call` has been
/// superseded.
fn complete_call<'s>(
    state: &'s mut PositionsAndPrefetchState,
    tp: &TopicPartition,
    call: u64,
) -> Option<&'s mut PartitionFetchState> {
    let partition_state = state.partitions.get_mut(tp)?;
    if partition_state.call.is_none_or(|in_flight| in_flight.id != call) {
        return None;
    }
    partition_state.call = None;
    Some(partition_state)
}

//! The producer's background sender task, which drives the per-partition pipelines and owns the produce
//! streams to all brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::partition_pipeline::{AttemptDestinationAndTime, PartitionPipeline, SharedPipelineContext};
use super::produce_request::{
    BatchForNextRequest, batch_receipt, is_result_for, is_routing_error, push_request, stream_closed_error,
    write_timeout_ms,
};
use super::produce_stream::{
    self, MAX_IN_FLIGHT_REQUESTS, ProduceStream, ProduceStreamEvent, ProduceStreamEventKind,
};
use super::producer_id::{ProducerIdentity, init_producer};
use crate::error::CallFailure;
use crate::metadata::{LeaderLookupResult, MetadataUpdateReceiver};
use crate::retry::read_only_error;
use crate::shared_client_state::ClientCore;
use crate::time::{ms, sleep_until};

/// How long the client waits for a response before it checks for a new leader. Longer than a healthy write
/// takes, and shorter than an election.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Extra time for a response to arrive after the broker-side timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Capacity of the stream event channel. A full channel only applies backpressure to the streams.
const EVENT_CHANNEL_CAPACITY: usize = 256;

/// The state of one iteration of the sender loop.
struct SenderLoopIteration {
    now: Instant,
    /// Batches whose linger time ends by this instant are sent in this iteration.
    ready_by: Instant,
    /// Batches to be sent at the end of the iteration, by broker.
    staged: BTreeMap<u32, Vec<BatchForNextRequest>>,
}

pub(crate) struct Sender {
    pub(super) core: Arc<ClientCore>,
    pub(super) cx: SharedPipelineContext,
    stop: CancellationToken,
    metadata: MetadataUpdateReceiver,
    pub(super) pipelines: BTreeMap<usize, PartitionPipeline>,
    /// When to check each pipeline again, as pairs of time and pipeline ID.
    timers: BTreeSet<(Instant, usize)>,
    pub(super) dirty: BTreeSet<usize>,
    /// The IDs of the pipelines with a batch that is lingering for more records.
    pub(super) lingering: BTreeSet<usize>,
    streams: BTreeMap<u32, ProduceStream>,
    next_stream_id: u64,
    next_correlation_id: u64,
    /// The producer ID for pipelines that need one.
    pub(super) identity: Option<ProducerIdentity>,
    /// The partitions, by topic ID, whose sequence numbers have started under `identity`. A restored topic gets new
    /// pipelines but keeps its producer state, so it would drop a second sequence 0 as a duplicate.
    started_partitions: BTreeSet<(Arc<str>, u32)>,
    /// The in-flight request for a new producer ID, if any.
    identity_request: JoinSet<Result<ProducerIdentity, CallFailure>>,
    /// The delay before the next request for a producer ID.
    identity_backoff: Duration,
    /// The IDs of the pipelines that are waiting for a producer ID.
    awaiting_identity: BTreeSet<usize>,
    /// Topics that were deleted or recreated. Nothing more is sent to the old topic.
    pub(super) changed_topics: BTreeSet<Arc<str>>,
    events: mpsc::Receiver<ProduceStreamEvent>,
    events_tx: mpsc::Sender<ProduceStreamEvent>,
    tasks: JoinSet<()>,
}

impl Sender {
    pub(crate) fn new(core: Arc<ClientCore>, cx: SharedPipelineContext, stop: CancellationToken) -> Self {
        let (events_tx, events) = mpsc::channel(EVENT_CHANNEL_CAPACITY);
        Self {
            metadata: core.metadata.changes(),
            core,
            cx,
            stop,
            pipelines: BTreeMap::new(),
            timers: BTreeSet::new(),
            dirty: BTreeSet::new(),
            lingering: BTreeSet::new(),
            streams: BTreeMap::new(),
            next_stream_id: 0,
            next_correlation_id: 0,
            identity: None,
            started_partitions: BTreeSet::new(),
            identity_request: JoinSet::new(),
            identity_backoff: Duration::ZERO,
            awaiting_identity: BTreeSet::new(),
            changed_topics: BTreeSet::new(),
            events,
            events_tx,
            tasks: JoinSet::new(),
        }
    }

    /// Runs the sender loop until it is stopped. Records that are still unresolved then fail, with an unknown
    /// outcome if they may have been written.
    pub(crate) async fn run(mut self) {
        let accumulator = Arc::clone(&self.cx.accumulator);
        loop {
            let idle_deadline = self.streams.values().filter_map(ProduceStream::idle_deadline).min();
            let next =
                self.timers.first().map(|(deadline, _)| *deadline).into_iter().chain(idle_deadline).min();
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                Some(event) = self.events.recv() => self.on_event(event),
                Some(Ok(identity)) = self.identity_request.join_next() => self.on_identity(identity),
                () = accumulator.changed() => {}
                () = self.metadata.changed() => self.on_metadata(),
                () = sleep_until(next) => {}
                Some(_ended) = self.tasks.join_next() => {}
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            self.run_iteration(Instant::now());
        }
        self.abort();
    }

    /// Processes every pipeline whose state may have changed, and sends the resulting requests.
    fn run_iteration(&mut self, now: Instant) {
        for queue in self.cx.accumulator.take_dirty() {
            self.dirty.insert(queue.pipeline_id);
            self.pipelines.entry(queue.pipeline_id).or_insert_with(|| PartitionPipeline::new(queue));
        }
        if self.cx.accumulator.take_urgent() {
            self.dirty.extend(self.pipelines.keys());
        }
        while let Some(&(deadline, id)) = self.timers.first()
            && deadline <= now
        {
            self.timers.remove(&(deadline, id));
            self.dirty.insert(id);
        }
        if self.cx.accumulator.is_halted() {
            self.cx.accumulator.drain_all(&halted_error());
        }
        let mut iteration = SenderLoopIteration { now, ready_by: now, staged: BTreeMap::new() };
        while let Some(id) = self.dirty.pop_first() {
            self.poll_pipeline(id, &mut iteration);
        }
        self.piggyback_lingering(&mut iteration);
        self.apply_topic_changes();
        for (broker, batches) in iteration.staged {
            self.dispatch(broker, batches, now);
        }
        // Close idle streams. An idle stream has spare capacity, so no pipeline is waiting on it.
        let idle_streams = self
            .streams
            .extract_if(.., |_, stream| stream.idle_deadline().is_some_and(|deadline| deadline <= now));
        idle_streams.for_each(|(_, stream)| drop(stream.close()));
    }

    /// Adds still-lingering batches to small requests that are going to the same broker anyway. A separate
    /// request would cost both sides more than sending a batch with a few records less.
    fn piggyback_lingering(&mut self, iteration: &mut SenderLoopIteration) {
        let batch_size = self.cx.config.batch_size as usize;
        let is_small = |batches: &Vec<BatchForNextRequest>| {
            batches.iter().map(|batch| batch.outgoing.bytes.len()).sum::<usize>() < batch_size
        };
        let small_request_brokers: BTreeSet<u32> = iteration
            .staged
            .iter()
            .filter(|(_, batches)| is_small(batches))
            .map(|(broker, _)| *broker)
            .collect();
        if small_request_brokers.is_empty() || self.lingering.is_empty() {
            return;
        }
        iteration.ready_by = iteration.now + ms(self.cx.config.linger_ms);
        let view = self.core.metadata.view();
        for id in self.lingering.clone() {
            let Some(pipeline) = self.pipelines.get(&id) else { continue };
            let route = view.route(&pipeline.queue.topic, pipeline.queue.partition);
            if matches!(route, LeaderLookupResult::Leader { broker, .. } if small_request_brokers.contains(&broker))
            {
                self.poll_pipeline(id, iteration);
            }
        }
    }

    /// Stages the ready batches of a pipeline and schedules its next check.
    fn poll_pipeline(&mut self, id: usize, iteration: &mut SenderLoopIteration) {
        let Some(mut pipeline) = self.pipelines.remove(&id) else { return };
        self.stage_batches(id, &mut pipeline, iteration);
        let next = pipeline.next_check_at(&self.cx, iteration.now, STALL_TIMEOUT);
        if let Some(old) = std::mem::replace(&mut pipeline.timer, next) {
            self.timers.remove(&(old, id));
        }
        self.timers.extend(next.map(|deadline| (deadline, id)));
        if pipeline.is_lingering(&self.cx, iteration.now) {
            self.lingering.insert(id);
        } else {
            self.lingering.remove(&id);
        }
        self.pipelines.insert(id, pipeline);
    }

    fn stage_batches(
        &mut self,
        id: usize,
        pipeline: &mut PartitionPipeline,
        iteration: &mut SenderLoopIteration,
    ) {
        let now = iteration.now;
        pipeline.expire(&self.cx, now);
        self.check_for_stall(pipeline, now);
        if self.cx.accumulator.is_halted() {
            pipeline.fail_pending(&self.cx, &halted_error(), false);
            return;
        }
        if pipeline.is_idle(&self.cx) {
            pipeline.queue.set_last_error(None);
            return;
        }
        let view = self.core.metadata.view();
        let is_same_topic =
            view.topic(&pipeline.queue.topic).is_some_and(|topic| topic.id == pipeline.queue.topic_id);
        let route = view.route(&pipeline.queue.topic, pipeline.queue.partition);
        if let LeaderLookupResult::Leader { broker, epoch, .. } = &route
            && is_same_topic
        {
            pipeline.on_leader_changed(&self.cx, *broker, *epoch);
        }
        if pipeline.is_backing_off(now) || !pipeline.has_work(&self.cx, iteration.ready_by) {
            return;
        }
        if !is_same_topic {
            self.on_topic_missing(pipeline, &view, now);
            return;
        }
        if !self.ensure_identity(id, pipeline) {
            return;
        }
        let LeaderLookupResult::Leader { broker, address, epoch } = route else {
            self.core.metadata.request_refresh();
            let partition = format!("{}/{}", pipeline.queue.topic, pipeline.queue.partition);
            pipeline.queue.set_last_error(Some(ApiError::new(
                ErrorCode::NoLeader,
                format!("partition {partition} currently has no leader"),
            )));
            pipeline.back_off(&self.cx, now, 0);
            return;
        };
        let stream = self.stream_for(broker, address);
        if !stream.has_capacity() {
            stream.waiting.insert(id);
            return;
        }
        let target = AttemptDestinationAndTime { broker, epoch, stream_id: stream.id, sent_at: now };
        let batches = iteration.staged.entry(broker).or_default();
        batches.extend(pipeline.take_sendable_batches(&self.cx, target, iteration.ready_by).into_iter().map(
            |outgoing| BatchForNextRequest {
                pipeline_id: id,
                topic: Arc::clone(&pipeline.queue.topic),
                partition: pipeline.queue.partition,
                outgoing,
            },
        ));
        // Sending may have exhausted the sequence numbers of the producer ID.
        if pipeline.has_work(&self.cx, now) {
            self.ensure_identity(id, pipeline);
        }
    }

    /// Gives a pipeline a producer ID if it needs one. Returns false if none is available yet.
    fn ensure_identity(&mut self, id: usize, pipeline: &mut PartitionPipeline) -> bool {
        let Some(retired) = pipeline.needs_identity(&self.cx) else { return true };
        let partition = (Arc::clone(&pipeline.queue.topic_id), pipeline.queue.partition);
        let has_started = self.started_partitions.contains(&partition);
        match self.identity.filter(|identity| Some(*identity) != retired && !has_started) {
            Some(identity) => {
                self.started_partitions.insert(partition);
                pipeline.set_identity(identity);
                true
            }
            None => {
                self.awaiting_identity.insert(id);
                self.fetch_identity();
                false
            }
        }
    }

    /// If a leader does not respond, refreshes the metadata to detect a new leader, and eventually closes the
    /// stream.
    fn check_for_stall(&mut self, pipeline: &PartitionPipeline, now: Instant) {
        let Some(sent) = pipeline.oldest_in_flight() else { return };
        let elapsed = now.saturating_duration_since(sent.sent_at);
        if elapsed < STALL_TIMEOUT {
            return;
        }
        let reason = format!("broker {} has not responded yet", sent.broker);
        pipeline.queue.set_last_error(Some(ApiError::new(ErrorCode::OutcomeUnknown, reason)));
        self.core.metadata.request_refresh();
        let timeout = ms(write_timeout_ms(&self.cx.config)) + RESPONSE_GRACE;
        // On a slow link, a request waits behind the earlier ones.
        let is_stalled = |stream: &ProduceStream| {
            stream.id == sent.stream_id && now.saturating_duration_since(stream.last_progress) >= timeout
        };
        if elapsed >= timeout && self.streams.get(&sent.broker).is_some_and(is_stalled) {
            let error = ApiError::new(
                ErrorCode::OutcomeUnknown,
                format!("broker {} did not respond within {} ms", sent.broker, elapsed.as_millis()),
            );
            // Report this through the event channel, because the pipeline is borrowed here. If the channel is
            // full, responses are arriving after all.
            let kind = ProduceStreamEventKind::Closed { error, opened: true };
            let _ignored = self.events_tx.try_send(ProduceStreamEvent {
                broker: sent.broker,
                stream_id: sent.stream_id,
                kind,
            });
        }
    }

    fn stream_for(&mut self, broker: u32, address: String) -> &mut ProduceStream {
        if let Some(stream) = self.streams.get(&broker)
            && stream.address != address
        {
            self.on_stream_closed(broker, stream.id, &address_changed_error(broker), true);
        }
        let (next_id, tasks, core, events) =
            (&mut self.next_stream_id, &mut self.tasks, &self.core, &self.events_tx);
        self.streams.entry(broker).or_insert_with(|| {
            let (requests, outgoing) = mpsc::channel(MAX_IN_FLIGHT_REQUESTS);
            let stream_id = *next_id;
            *next_id += 1;
            let connections = Arc::clone(&core.connections);
            let task = produce_stream::run(
                connections,
                address.clone(),
                outgoing,
                events.clone(),
                broker,
                stream_id,
            );
            ProduceStream::new(stream_id, address, requests, tasks.spawn(task))
        })
    }

    /// Combines the batches of many partitions into as few requests as possible. A request carries at most
    /// one batch per partition, because a response has one result per partition.
    fn dispatch(&mut self, broker: u32, batches: Vec<BatchForNextRequest>, now: Instant) {
        let Some(stream) = self.streams.get_mut(&broker) else { return };
        let limit = self.cx.config.max_request_bytes as usize;
        let mut rounds: Vec<Vec<BatchForNextRequest>> = Vec::new();
        let mut round_by_pipeline: BTreeMap<usize, usize> = BTreeMap::new();
        for batch in batches {
            let round =
                round_by_pipeline.entry(batch.pipeline_id).and_modify(|round| *round += 1).or_insert(0);
            if rounds.len() <= *round {
                rounds.resize_with(*round + 1, Vec::new);
            }
            rounds[*round].push(batch);
        }
        for round in rounds {
            let mut bytes = 0;
            let mut request_batches = Vec::new();
            for batch in round {
                if bytes + batch.outgoing.bytes.len() > limit && !request_batches.is_empty() {
                    let full_request = std::mem::take(&mut request_batches);
                    push_request(stream, &self.cx, &mut self.next_correlation_id, full_request, now);
                    bytes = 0;
                }
                bytes += batch.outgoing.bytes.len();
                request_batches.push(batch);
            }
            push_request(stream, &self.cx, &mut self.next_correlation_id, request_batches, now);
        }
    }

    fn on_identity(&mut self, identity: Result<ProducerIdentity, CallFailure>) {
        match identity {
            Ok(identity) => {
                self.identity_backoff = Duration::ZERO;
                self.identity = Some(identity);
                self.started_partitions.clear();
            }
            Err(failure) => {
                tracing::debug!(error = format!("{:#}", failure.error), "failed to obtain a producer ID");
                // The waiting pipelines request an ID again immediately, so the backoff is applied inside the
                // request task.
                self.identity_backoff = ms(self.cx.retry.backoff_max_ms);
                // No record is sent without a producer ID, so this failure is definite for the waiting
                // records.
                let reason = read_only_error(failure.error);
                for pipeline in self.awaiting_identity.iter().filter_map(|id| self.pipelines.get(id)) {
                    pipeline.queue.set_last_error(Some(reason.clone()));
                }
            }
        }
        self.dirty.append(&mut self.awaiting_identity);
    }

    fn on_event(&mut self, ProduceStreamEvent { broker, stream_id, kind }: ProduceStreamEvent) {
        match kind {
            ProduceStreamEventKind::Response(response) => self.on_response(broker, stream_id, *response),
            ProduceStreamEventKind::Closed { error, opened } => {
                self.on_stream_closed(broker, stream_id, &error, opened)
            }
        }
    }

    fn on_response(&mut self, broker: u32, stream_id: u64, response: pb::ProduceResponse) {
        let Some(stream) = self.streams.get_mut(&broker).filter(|stream| stream.id == stream_id) else {
            return;
        };
        let Some(items) = stream.on_response(response.correlation_id) else { return };
        if stream.has_capacity() {
            self.dirty.append(&mut stream.waiting);
        }
        let now = Instant::now();
        let mut results = response.results;
        for (index, item) in items.into_iter().enumerate() {
            let Some(pipeline) = self.pipelines.get_mut(&item.pipeline_id) else { continue };
            self.dirty.insert(item.pipeline_id);
            // Results should be in request order, but match them by topic and partition to be safe.
            let found = Some(index)
                .filter(|index| results.get(*index).is_some_and(|result| is_result_for(result, pipeline)))
                .or_else(|| results.iter().position(|result| is_result_for(result, pipeline)));
            let Some(mut result) = found.and_then(|found| results.get_mut(found)).map(std::mem::take) else {
                let error =
                    ApiError::new(ErrorCode::OutcomeUnknown, "the response has no result for the partition");
                pipeline.on_failure(&self.cx, item.attempt, CallFailure::unknown(error), now);
                continue;
            };
            if result.error.as_ref().is_some_and(|error| error.code == ErrorCode::DuplicateSequence.code()) {
                // The batch was already written, but too long ago for the broker to remember its offset.
                result = pb::ProduceResult { duplicate: true, ..pb::ProduceResult::default() };
            }
            let Some(detail) = result.error.take() else {
                pipeline.on_success(&self.cx, item.attempt, batch_receipt(pipeline, result), now);
                continue;
            };
            let definite = detail.definite;
            let error = ApiError::from(detail);
            let (code, hint, is_first_failure) = (error.code, error.leader.clone(), !pipeline.is_failing());
            pipeline.on_failure(&self.cx, item.attempt, CallFailure { error, definite }, now);
            if matches!(
                code,
                ErrorCode::RecordTooLarge | ErrorCode::NotEnoughReplicas | ErrorCode::StorageFull
            ) {
                // The topic's maximum batch size has been lowered, or the leader has been replaced without knowing it.
                self.core.metadata.request_refresh();
            }
            if is_routing_error(code) {
                let (topic, partition) = (&pipeline.queue.topic, pipeline.queue.partition);
                self.core.metadata.on_not_leader(topic, partition, hint.as_ref());
                if let LeaderLookupResult::Leader { epoch, .. } =
                    self.core.metadata.view().route(topic, partition)
                {
                    pipeline.end_backoff_if_new_leader(epoch);
                }
                // During a leadership transfer, the old leader rejects writes before any broker knows the new
                // leader.
                if is_first_failure && pipeline.is_backing_off(now) {
                    self.core.metadata.on_leader_lost();
                }
            }
        }
    }

    fn on_stream_closed(&mut self, broker: u32, stream_id: u64, error: &ApiError, opened: bool) {
        if self.streams.get(&broker).is_none_or(|stream| stream.id != stream_id) {
            return;
        }
        let Some(mut stream) = self.streams.remove(&broker) else { return };
        tracing::debug!(broker, error = format!("{error:#}"), "produce stream ended");
        self.dirty.append(&mut stream.waiting);
        let (sent, never_sent) = stream.close();
        let now = Instant::now();
        for (items, definite) in [(sent, !opened), (never_sent, true)] {
            for item in items {
                self.dirty.insert(item.pipeline_id);
                if let Some(pipeline) = self.pipelines.get_mut(&item.pipeline_id) {
                    let error = stream_closed_error(error, definite);
                    pipeline.on_failure(&self.cx, item.attempt, CallFailure { error, definite }, now);
                }
            }
        }
        self.core.metadata.on_leader_lost();
    }

    fn fetch_identity(&mut self) {
        if self.identity_request.is_empty() {
            let (core, backoff) = (Arc::clone(&self.core), self.identity_backoff);
            self.identity_request.spawn(async move {
                tokio::time::sleep(backoff).await;
                init_producer(&core).await
            });
        }
    }

    fn abort(&mut self) {
        let reason = ApiError::new(
            ErrorCode::ClientClosed,
            "the producer was closed before the record was acknowledged",
        );
        self.cx.accumulator.close();
        for pipeline in self.pipelines.values_mut() {
            pipeline.fail_pending(&self.cx, &reason, true);
        }
        self.cx.accumulator.drain_all(&reason);
    }
}

/// Returns the error for records that are not sent because an earlier record failed with `halt_on_failure`
/// enabled.
pub(super) fn halted_error() -> ApiError {
    ApiError::new(ErrorCode::ClientClosed, "the producer was halted because an earlier record failed")
}

fn address_changed_error(broker: u32) -> ApiError {
    ApiError::new(ErrorCode::ConnectionLost, format!("broker {broker} moved to another address"))
}

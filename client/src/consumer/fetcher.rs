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

use super::chunk::batches_of;
use super::flights::Flights;
use super::offsets::{self, Answers, PARTITIONS_MAX, Query};
use super::record::{Position, place};
use super::shared::{Chunk, Shared, State};
use super::slot::{About, Call, Jump, Next, Slot};
use crate::config::{ConsumerConfig, OffsetReset};
use crate::core::ClientCore;
use crate::error::{CallFailure, ClientError};
use crate::metadata::{MetadataChanges, Route, TopicView, View};
use crate::time::{ms, sleep_until};

/// Time allowed for a healthy broker to respond after the long poll has expired.
const ANSWER_GRACE: Duration = Duration::from_secs(2);

pub(super) enum Done {
    Fetched { call: u64, wanted: Vec<TopicPartition>, answer: Result<pb::FetchResponse, CallFailure> },
    Resolved { call: u64, answers: Answers },
    Looked(Looked),
}

/// The result of looking up a topic that a broker did not know or that may have been recreated.
pub(super) struct Looked {
    pub(super) topic: String,
    pub(super) found: Result<Option<TopicView>, ClientError>,
}

/// The fetch and offset lookups being assembled for one broker.
struct Target {
    address: String,
    call: u64,
    /// The partitions to fetch, each with its fetch offset.
    wanted: Vec<(TopicPartition, u64)>,
    queries: Vec<Query>,
}

pub(super) struct Fetcher {
    pub(super) core: Arc<ClientCore>,
    pub(super) config: ConsumerConfig,
    pub(super) shared: Arc<Shared>,
    metadata: MetadataChanges,
    pub(super) calls: JoinSet<Done>,
    flights: Flights,
    /// Topics that are currently being looked up.
    pub(super) looking: BTreeSet<String>,
    turn: usize,
}

impl Fetcher {
    pub(super) fn new(core: Arc<ClientCore>, config: ConsumerConfig, shared: Arc<Shared>) -> Self {
        let flights = Flights::new(ms(config.fetch_max_wait_ms));
        Self {
            metadata: core.metadata.changes(),
            core,
            config,
            shared,
            calls: JoinSet::new(),
            flights,
            looking: BTreeSet::new(),
            turn: 0,
        }
    }

    /// Fetches until stopped.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let shared = Arc::clone(&self.shared);
        loop {
            let next = self.start_calls(Instant::now());
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(done) = self.calls.join_next() => match done {
                    Ok(Done::Fetched { call, wanted, answer }) => self.on_fetched(call, &wanted, answer),
                    Ok(Done::Resolved { call, answers }) => self.on_resolved(call, answers),
                    Ok(Done::Looked(looked)) => self.on_looked(looked),
                    // The request was aborted because it was no longer needed.
                    Err(error) if error.is_cancelled() => {}
                    // The request task panicked. Its result is unknown, so its partitions are not fetched
                    // again.
                    Err(error) => tracing::error!(%error, "fetch call panicked"),
                },
                () = shared.changed() => {}
                () = self.metadata.changed() => {}
                () = sleep_until(next) => {}
            }
        }
    }

    /// Sends requests for all fetchable partitions. Returns the earliest time at which a deferred partition
    /// should be checked again.
    fn start_calls(&mut self, now: Instant) -> Option<Instant> {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let has_room = shared.has_room(&state);
        let view = self.core.metadata.view();
        // A topic assigned as a whole may have gained partitions.
        let whole = state.whole.as_ref().and_then(|whole| view.topic(&whole.topic));
        if let Some(count) = whole.map(TopicView::partition_count) {
            state.grow(count);
        }
        self.give_up_calls(&mut state, &view);
        let mut targets: BTreeMap<u32, Target> = BTreeMap::new();
        let (mut crowded, mut doubtful) = (BTreeSet::new(), BTreeMap::new());
        let mut next: Option<Instant> = None;
        for (at, slot) in state.slots.iter_mut().filter(|(_, slot)| slot.is_free()) {
            if let Some(until) = slot.not_before.filter(|until| *until > now) {
                next = Some(next.map_or(until, |next| next.min(until)));
                continue;
            }
            let route = view.route(&slot.topic, at.partition.0);
            if slot.in_doubt || matches!(route, Route::UnknownTopic | Route::UnknownPartition) {
                slot.in_doubt = true;
                let most = doubtful.entry(at.topic.clone()).or_insert(0);
                *most = at.partition.0.max(*most);
                continue;
            }
            let Route::Leader { broker, address, epoch } = route else {
                let wait = now + self.wait(slot, 0);
                next = Some(next.map_or(wait, |next| next.min(wait)));
                self.core.metadata.request_refresh();
                continue;
            };
            let target = targets.entry(broker).or_insert_with(|| {
                let call = self.flights.number();
                Target { address, call, wanted: Vec::new(), queries: Vec::new() }
            });
            match slot.next {
                Next::Resolve(position) if target.queries.len() < PARTITIONS_MAX => {
                    target.queries.push((at.clone(), position));
                }
                Next::Fetch(offset) if has_room && target.wanted.len() < PARTITIONS_MAX => {
                    if !self.flights.has_room(broker) {
                        crowded.insert(broker);
                        continue;
                    }
                    target.wanted.push((at.clone(), offset));
                }
                _ => continue,
            }
            slot.call = Some(Call { number: target.call, broker, epoch });
        }
        for (topic, partition) in doubtful {
            self.look(topic, partition);
        }
        for (broker, target) in targets {
            self.ask(broker, target);
        }
        for broker in crowded {
            let ready = self.join(&mut state, broker, now);
            next = Some(next.map_or(ready, |next| next.min(ready)));
        }
        next
    }

    /// Detaches partitions from requests to a former leader, which may never respond, and aborts fetches that
    /// no partition needs any more.
    fn give_up_calls(&mut self, state: &mut State, view: &View) {
        let mut wanted = BTreeSet::new();
        for (at, slot) in &mut state.slots {
            let Some(call) = slot.call else { continue };
            match view.route(&slot.topic, at.partition.0) {
                Route::Leader { broker, epoch, .. } if broker != call.broker && epoch > call.epoch => {
                    slot.call = None;
                }
                _ => drop(wanted.insert(call.number)),
            }
        }
        self.flights.keep(|call| wanted.contains(&call));
    }

    /// Called when a partition is blocked by a broker's in-flight limit. Aborts the fetch that has been idle
    /// longest, so that its partitions share the next fetch with the blocked partition. Returns when to check
    /// again.
    fn join(&mut self, state: &mut State, broker: u32, now: Instant) -> Instant {
        let idle = match self.flights.longest_idle(broker, now) {
            Ok(idle) => idle,
            Err(later) => return later,
        };
        for slot in state.slots.values_mut().filter(|slot| slot.call.is_some_and(|call| call.number == idle))
        {
            slot.call = None;
        }
        self.flights.keep(|call| call != idle);
        now
    }

    fn ask(&mut self, broker: u32, target: Target) {
        let Target { address, call, wanted, queries } = target;
        if !queries.is_empty() {
            let (core, address) = (Arc::clone(&self.core), address.clone());
            let timeout = ANSWER_GRACE;
            self.calls.spawn(async move {
                Done::Resolved { call, answers: offsets::ask(&core, address, queries, false, timeout).await }
            });
        }
        if !wanted.is_empty() {
            self.fetch(broker, address, call, wanted);
        }
    }

    fn fetch(&mut self, broker: u32, address: String, call: u64, mut wanted: Vec<(TopicPartition, u64)>) {
        // Rotate the partition order for fairness, because the response size limit may cut off the last
        // partitions.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % wanted.len().max(1);
        wanted.rotate_left(first);
        // Never request more than the client's message size limit. A quarter of the limit is reserved for the
        // rest of the response.
        let most = self.core.config.message_bytes_max / 4 * 3;
        let request = pb::FetchRequest {
            partitions: wanted
                .iter()
                .map(|(at, offset)| pb::PartitionFetch {
                    topic: at.topic.clone(),
                    partition: at.partition.0,
                    offset: *offset,
                    max_bytes: self.config.partition_fetch_bytes.min(most),
                    leader_epoch: 0,
                })
                .collect(),
            min_bytes: self.config.fetch_min_bytes.min(most),
            max_bytes: self.config.fetch_max_bytes.min(most),
            max_wait_ms: self.config.fetch_max_wait_ms,
            plain: false,
            gaps: true,
            filter: self.config.filter.clone(),
        };
        let timeout = ms(self.config.fetch_max_wait_ms) + ANSWER_GRACE;
        let core = Arc::clone(&self.core);
        let handle = self.calls.spawn(async move {
            let answer = core
                .connections
                .call(&address, timeout, |connection| async move { connection.broker().fetch(request).await })
                .await;
            Done::Fetched { call, wanted: wanted.into_iter().map(|(at, _)| at).collect(), answer }
        });
        self.flights.started(call, broker, handle);
    }

    fn on_resolved(&mut self, call: u64, answers: Answers) {
        let view = self.core.metadata.view();
        let mut state = self.shared.state.lock();
        for (at, answer) in answers {
            if current(&mut state, &at, call).is_none() {
                continue;
            }
            match answer {
                Ok(found) => {
                    if self.is_about_this(&mut state, &at, &found.topic_id, Some(&view)) {
                        state.resolved(&at, found.offset);
                    }
                }
                Err(error) => self.failed(&mut state, &at, error),
            }
        }
        drop(state);
        self.shared.announce_starts();
    }

    fn on_fetched(
        &mut self,
        call: u64,
        wanted: &[TopicPartition],
        answer: Result<pb::FetchResponse, CallFailure>,
    ) {
        self.flights.ended(call);
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => {
                self.core.metadata.request_refresh();
                let mut state = self.shared.state.lock();
                for at in wanted {
                    if current(&mut state, at, call).is_some() {
                        self.failed(&mut state, at, failure.error.clone());
                    }
                }
                drop(state);
                self.shared.announce();
                return;
            }
        };
        let view = self.core.metadata.view();
        let mut state = self.shared.state.lock();
        for fetched in answer.partitions {
            let at = place(&fetched.topic, fetched.partition);
            if current(&mut state, &at, call).is_some() {
                self.take(&mut state, &view, &at, fetched);
            }
        }
        // Partitions absent from the response had no new records.
        for at in wanted {
            let _ = current(&mut state, at, call);
        }
        drop(state);
        self.shared.announce();
    }

    /// Handles one partition of a fetch response.
    fn take(&self, state: &mut State, view: &View, at: &TopicPartition, fetched: pb::PartitionFetched) {
        if !self.is_about_this(state, at, &fetched.topic_id, Some(view)) {
            return;
        }
        let Some(slot) = state.slots.get_mut(at) else { return };
        if view.topic(&at.topic).is_some_and(|known| known.partition_count() < fetched.topic_partitions) {
            self.core.metadata.request_refresh();
        }
        if let Some(detail) = fetched.error {
            let error = ApiError::from(detail);
            if error.code == ErrorCode::OffsetOutOfRange && fetched.topic_id.is_empty() {
                // The response has no topic ID, so defer the error until a lookup confirms that the topic was
                // not recreated.
                (slot.in_doubt, slot.out_of_range) = (true, Some(error));
                return;
            }
            return self.failed(state, at, error);
        }
        if !self.config.filter.is_empty() && fetched.next_offset.is_none() {
            let message = "the broker does not support consumer filters";
            let error = ApiError::new(ErrorCode::NotSupported, message).hint("upgrade the cluster");
            return self.failed(state, at, error);
        }
        let Next::Fetch(from) = slot.next else { return };
        slot.backoff.reset();
        slot.not_before = None;
        slot.high_watermark = Some(fetched.high_watermark);
        let bytes = fetched.batches.len();
        let (batches, end, damage) = batches_of(fetched.batches);
        if end.is_none() && damage.is_none() {
            slot.troubles = 0;
        }
        if let Some(Offset(end)) = end {
            slot.next = Next::Fetch(end.max(from));
            let (topic, generation) = (Arc::clone(&slot.topic), slot.generation);
            state.push(Chunk { at: at.clone(), topic, generation, from, batches, bytes });
        }
        if let Some(error) = damage {
            state.report(at, ClientError::Failed(error));
        }
    }

    /// Returns false if a response refers to a different topic with the same name. In that case the consumer
    /// either switches to the new topic or, if the broker's metadata was stale, retries. If the response has
    /// no topic ID, the ID in `view` is used.
    pub(super) fn is_about_this(
        &self,
        state: &mut State,
        at: &TopicPartition,
        id: &str,
        view: Option<&View>,
    ) -> bool {
        let Some(slot) = state.slots.get_mut(at) else { return false };
        let known = view.and_then(|view| view.topic(&at.topic)).map_or("", |topic| &*topic.id);
        let (id, is_told) = if id.is_empty() { (known, false) } else { (id, true) };
        slot.identity.is_told |= is_told && view.is_some();
        match slot.identity.judge(id, Instant::now()) {
            About::This => true,
            // The stale ID came from the client's own metadata, not from the broker.
            About::Former if !is_told => true,
            About::Former => {
                self.wait(slot, 0);
                false
            }
            About::Another => {
                self.begin_another(state, at, id);
                false
            }
        }
    }

    /// Handles a failed attempt for one partition: retries later, resets the position, or reports the error.
    pub(super) fn failed(&self, state: &mut State, at: &TopicPartition, error: ApiError) {
        state.tally.errors += 1;
        let Some(slot) = state.slots.get_mut(at) else { return };
        slot.call = None;
        match error.code {
            ErrorCode::OffsetOutOfRange => {
                let missed = Jump::Missed(slot.reached());
                match self.config.offset_reset {
                    OffsetReset::Earliest => slot.look_up(Position::Earliest, missed),
                    OffsetReset::Latest => slot.look_up(Position::Latest, missed),
                    OffsetReset::Error => state.fail(at, ClientError::Failed(error)),
                }
            }
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => {
                slot.in_doubt = true;
                self.wait(slot, error.retry_after_ms);
            }
            code if code.retriable() => {
                slot.doubt();
                self.core.metadata.not_leader(&at.topic, at.partition.0, error.leader.as_ref());
                self.wait(slot, error.retry_after_ms);
            }
            _ => state.report(at, ClientError::Failed(error)),
        }
    }

    pub(super) fn wait(&self, slot: &mut Slot, retry_after_ms: u32) -> Duration {
        let wait = slot.backoff.next(&self.core.config.retry, &self.core.random, retry_after_ms);
        slot.not_before = Some(Instant::now() + wait);
        wait
    }
}

/// Clears the partition's in-flight request and returns its state, or returns `None` if `call` has been
/// superseded.
fn current<'s>(state: &'s mut State, at: &TopicPartition, call: u64) -> Option<&'s mut Slot> {
    let slot = state.slots.get_mut(at)?;
    if slot.call.is_none_or(|under_way| under_way.number != call) {
        return None;
    }
    slot.call = None;
    Some(slot)
}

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

use super::identity::{Identity, init_producer};
use super::lane::{Lane, LaneContext, Sent};
use super::link::{self, Event, LINK_WINDOW, Link, LinkEvent};
use super::request::{Staged, is_of, means_elsewhere, push_request, receipt, unsent, write_time_ms};
use crate::core::ClientCore;
use crate::error::CallFailure;
use crate::metadata::{MetadataChanges, Route};
use crate::retry::unanswered;
use crate::time::{ms, sleep_until};

/// How long the client waits for a response before it checks for a new leader. Longer than a healthy write
/// takes, and shorter than an election.
const STALL: Duration = Duration::from_millis(500);

/// Extra time for a response to arrive after the broker-side timeout.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// Capacity of the stream event channel. A full channel only applies backpressure to the streams.
const EVENTS_MAX: usize = 256;

/// The state of one iteration of the sender loop.
struct Turn {
    now: Instant,
    /// Batches whose linger time ends by this instant are sent in this iteration.
    ripe_by: Instant,
    /// Batches to be sent at the end of the iteration, by broker.
    staged: BTreeMap<u32, Vec<Staged>>,
}

pub(crate) struct Sender {
    pub(super) core: Arc<ClientCore>,
    pub(super) cx: LaneContext,
    stop: CancellationToken,
    metadata: MetadataChanges,
    pub(super) lanes: BTreeMap<usize, Lane>,
    /// When to check each pipeline again, as pairs of time and pipeline ID.
    timers: BTreeSet<(Instant, usize)>,
    pub(super) touched: BTreeSet<usize>,
    /// The IDs of the pipelines with a batch that is lingering for more records.
    pub(super) lingering: BTreeSet<usize>,
    links: BTreeMap<u32, Link>,
    next_link: u64,
    next_correlation: u64,
    identity: Option<Identity>,
    /// The in-flight request for a new producer ID, if any.
    identities: JoinSet<Result<Identity, CallFailure>>,
    /// The delay before the next request for a producer ID.
    identity_pause: Duration,
    /// The IDs of the pipelines that are waiting for a producer ID.
    nameless: BTreeSet<usize>,
    /// Topics that were deleted or recreated. Nothing more is sent to the old topic.
    pub(super) changing: BTreeSet<Arc<str>>,
    events: mpsc::Receiver<Event>,
    events_in: mpsc::Sender<Event>,
    tasks: JoinSet<()>,
}

impl Sender {
    pub(crate) fn new(core: Arc<ClientCore>, cx: LaneContext, stop: CancellationToken) -> Self {
        let (events_in, events) = mpsc::channel(EVENTS_MAX);
        Self {
            metadata: core.metadata.changes(),
            core,
            cx,
            stop,
            lanes: BTreeMap::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            lingering: BTreeSet::new(),
            links: BTreeMap::new(),
            next_link: 0,
            next_correlation: 0,
            identity: None,
            identities: JoinSet::new(),
            identity_pause: Duration::ZERO,
            nameless: BTreeSet::new(),
            changing: BTreeSet::new(),
            events,
            events_in,
            tasks: JoinSet::new(),
        }
    }

    /// Runs the sender loop until it is stopped. Records that are still unresolved then fail, with an unknown
    /// outcome if they may have been written.
    pub(crate) async fn run(mut self) {
        let accumulator = Arc::clone(&self.cx.accumulator);
        loop {
            let rest = self.links.values().filter_map(Link::rests_at).min();
            let next = self.timers.first().map(|(at, _)| *at).into_iter().chain(rest).min();
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                Some(event) = self.events.recv() => self.on_event(event),
                Some(Ok(identity)) = self.identities.join_next() => self.on_identity(identity),
                () = accumulator.changed() => {}
                () = self.metadata.changed() => self.on_metadata(),
                () = sleep_until(next) => {}
                Some(_ended) = self.tasks.join_next() => {}
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            self.turn(Instant::now());
        }
        self.abort();
    }

    /// Processes every pipeline whose state may have changed, and sends the resulting requests.
    fn turn(&mut self, now: Instant) {
        for queue in self.cx.accumulator.take_dirty() {
            self.touched.insert(queue.lane);
            self.lanes.entry(queue.lane).or_insert_with(|| Lane::new(queue));
        }
        if self.cx.accumulator.take_urgent() {
            self.touched.extend(self.lanes.keys());
        }
        while let Some(&(at, lane)) = self.timers.first()
            && at <= now
        {
            self.timers.remove(&(at, lane));
            self.touched.insert(lane);
        }
        if self.cx.accumulator.is_halted() {
            self.cx.accumulator.drain_all(&halted());
        }
        let mut turn = Turn { now, ripe_by: now, staged: BTreeMap::new() };
        while let Some(number) = self.touched.pop_first() {
            self.visit(number, &mut turn);
        }
        self.take_along(&mut turn);
        self.change_topics();
        for (broker, batches) in turn.staged {
            self.dispatch(broker, batches, now);
        }
        // Close idle streams. An idle stream has spare capacity, so no pipeline is waiting on it.
        let rested = self.links.extract_if(.., |_, link| link.rests_at().is_some_and(|at| at <= now));
        rested.for_each(|(_, link)| drop(link.close()));
    }

    /// Adds still-lingering batches to small requests that are going to the same broker anyway. A separate
    /// request would cost both sides more than sending a batch with a few records less.
    fn take_along(&mut self, turn: &mut Turn) {
        let full = self.cx.config.batch_size as usize;
        let is_small = |batches: &Vec<Staged>| {
            batches.iter().map(|batch| batch.outgoing.bytes.len()).sum::<usize>() < full
        };
        let small: BTreeSet<u32> =
            turn.staged.iter().filter(|(_, batches)| is_small(batches)).map(|(broker, _)| *broker).collect();
        if small.is_empty() || self.lingering.is_empty() {
            return;
        }
        turn.ripe_by = turn.now + ms(self.cx.config.linger_ms);
        let view = self.core.metadata.view();
        for number in self.lingering.clone() {
            let Some(lane) = self.lanes.get(&number) else { continue };
            let route = view.route(&lane.queue.topic, lane.queue.partition);
            if matches!(route, Route::Leader { broker, .. } if small.contains(&broker)) {
                self.visit(number, turn);
            }
        }
    }

    /// Stages the ready batches of a pipeline and schedules its next check.
    fn visit(&mut self, number: usize, turn: &mut Turn) {
        let Some(mut lane) = self.lanes.remove(&number) else { return };
        self.serve(number, &mut lane, turn);
        let next = lane.next_look(&self.cx, turn.now, STALL);
        if let Some(old) = std::mem::replace(&mut lane.timer, next) {
            self.timers.remove(&(old, number));
        }
        self.timers.extend(next.map(|at| (at, number)));
        if lane.lingers(&self.cx, turn.now) {
            self.lingering.insert(number);
        } else {
            self.lingering.remove(&number);
        }
        self.lanes.insert(number, lane);
    }

    fn serve(&mut self, number: usize, lane: &mut Lane, turn: &mut Turn) {
        let now = turn.now;
        lane.expire(&self.cx, now);
        self.watch_for_silence(lane, now);
        if self.cx.accumulator.is_halted() {
            lane.give_up(&self.cx, &halted(), false);
            return;
        }
        if lane.is_idle(&self.cx) {
            lane.queue.met(None);
            return;
        }
        let view = self.core.metadata.view();
        let is_same = view.topic(&lane.queue.topic).is_some_and(|topic| topic.id == lane.queue.topic_id);
        let route = view.route(&lane.queue.topic, lane.queue.partition);
        if let Route::Leader { broker, epoch, .. } = &route
            && is_same
        {
            lane.leader_moved(&self.cx, *broker, *epoch);
        }
        if lane.is_held(now) || !lane.has_work(&self.cx, turn.ripe_by) {
            return;
        }
        if !is_same {
            self.look_for_topic(lane, &view, now);
            return;
        }
        if !self.named(number, lane) {
            return;
        }
        let Route::Leader { broker, address, epoch } = route else {
            self.core.metadata.request_refresh();
            let at = format!("{}/{}", lane.queue.topic, lane.queue.partition);
            lane.queue.met(Some(ApiError::new(
                ErrorCode::NoLeader,
                format!("partition {at} currently has no leader"),
            )));
            lane.hold(&self.cx, now, 0);
            return;
        };
        let link = self.link(broker, address);
        if !link.has_room() {
            link.waiting.insert(number);
            return;
        }
        let to = Sent { broker, epoch, link: link.number, at: now };
        let batches = turn.staged.entry(broker).or_default();
        batches.extend(lane.sends(&self.cx, to, turn.ripe_by).into_iter().map(|outgoing| Staged {
            lane: number,
            topic: Arc::clone(&lane.queue.topic),
            partition: lane.queue.partition,
            outgoing,
        }));
        // Sending may have exhausted the sequence numbers of the producer ID.
        if lane.has_work(&self.cx, now) {
            self.named(number, lane);
        }
    }

    /// Gives a pipeline a producer ID if it needs one. Returns false if none is available yet.
    fn named(&mut self, number: usize, lane: &mut Lane) -> bool {
        let Some(retired) = lane.needs_identity(&self.cx) else { return true };
        match self.identity.filter(|identity| Some(*identity) != retired) {
            Some(identity) => {
                lane.adopt(identity);
                true
            }
            None => {
                self.nameless.insert(number);
                self.fetch_identity();
                false
            }
        }
    }

    /// If a leader does not respond, refreshes the metadata to detect a new leader, and eventually closes the
    /// stream.
    fn watch_for_silence(&mut self, lane: &Lane, now: Instant) {
        let Some(sent) = lane.oldest_sent() else { return };
        let silence = now.saturating_duration_since(sent.at);
        if silence < STALL {
            return;
        }
        let why = format!("broker {} has not responded yet", sent.broker);
        lane.queue.met(Some(ApiError::new(ErrorCode::OutcomeUnknown, why)));
        self.core.metadata.request_refresh();
        let patience = ms(write_time_ms(&self.cx.config)) + ANSWER_GRACE;
        if silence >= patience && self.links.get(&sent.broker).is_some_and(|link| link.number == sent.link) {
            let error = ApiError::new(
                ErrorCode::OutcomeUnknown,
                format!("broker {} did not respond within {} ms", sent.broker, silence.as_millis()),
            );
            // Report this through the event channel, because the pipeline is borrowed here. If the channel is
            // full, responses are arriving after all.
            let what = LinkEvent::Down { error, opened: true };
            let _ignored = self.events_in.try_send(Event { broker: sent.broker, link: sent.link, what });
        }
    }

    fn link(&mut self, broker: u32, address: String) -> &mut Link {
        if let Some(link) = self.links.get(&broker)
            && link.address != address
        {
            self.on_link_down(broker, link.number, &moved(broker), true);
        }
        let (number, tasks, core, events) =
            (&mut self.next_link, &mut self.tasks, &self.core, &self.events_in);
        self.links.entry(broker).or_insert_with(|| {
            let (requests, outgoing) = mpsc::channel(LINK_WINDOW);
            let link = *number;
            *number += 1;
            let connections = Arc::clone(&core.connections);
            let task = link::run(connections, address.clone(), outgoing, events.clone(), (broker, link));
            Link::new(link, address, requests, tasks.spawn(task))
        })
    }

    /// Combines the batches of many partitions into as few requests as possible. A request carries at most
    /// one batch per partition, because a response has one result per partition.
    fn dispatch(&mut self, broker: u32, batches: Vec<Staged>, now: Instant) {
        let Some(link) = self.links.get_mut(&broker) else { return };
        let limit = self.cx.config.max_request_bytes as usize;
        let mut rounds: Vec<Vec<Staged>> = Vec::new();
        let mut seen: BTreeMap<usize, usize> = BTreeMap::new();
        for batch in batches {
            let round = seen.entry(batch.lane).and_modify(|round| *round += 1).or_insert(0);
            if rounds.len() <= *round {
                rounds.resize_with(*round + 1, Vec::new);
            }
            rounds[*round].push(batch);
        }
        for round in rounds {
            let mut bytes = 0;
            let mut part = Vec::new();
            for batch in round {
                if bytes + batch.outgoing.bytes.len() > limit && !part.is_empty() {
                    let full = std::mem::take(&mut part);
                    push_request(link, &self.cx, &mut self.next_correlation, full, now);
                    bytes = 0;
                }
                bytes += batch.outgoing.bytes.len();
                part.push(batch);
            }
            push_request(link, &self.cx, &mut self.next_correlation, part, now);
        }
    }

    fn on_identity(&mut self, identity: Result<Identity, CallFailure>) {
        match identity {
            Ok(identity) => {
                self.identity_pause = Duration::ZERO;
                self.identity = Some(identity);
            }
            Err(failure) => {
                tracing::debug!(error = format!("{:#}", failure.error), "failed to obtain a producer ID");
                // The waiting pipelines request an ID again immediately, so the backoff is applied inside the
                // request task.
                self.identity_pause = ms(self.cx.retry.backoff_max_ms);
                // No record is sent without a producer ID, so this failure is definite for the waiting
                // records.
                let why = unanswered(failure.error);
                for lane in self.nameless.iter().filter_map(|number| self.lanes.get(number)) {
                    lane.queue.met(Some(why.clone()));
                }
            }
        }
        self.touched.append(&mut self.nameless);
    }

    fn on_event(&mut self, Event { broker, link, what }: Event) {
        match what {
            LinkEvent::Answer(answer) => self.on_answer(broker, link, *answer),
            LinkEvent::Down { error, opened } => self.on_link_down(broker, link, &error, opened),
        }
    }

    fn on_answer(&mut self, broker: u32, number: u64, answer: pb::ProduceResponse) {
        let Some(link) = self.links.get_mut(&broker).filter(|link| link.number == number) else { return };
        let Some(items) = link.answered(answer.correlation_id) else { return };
        if link.has_room() {
            self.touched.append(&mut link.waiting);
        }
        let now = Instant::now();
        let mut results = answer.results;
        for (at, item) in items.into_iter().enumerate() {
            let Some(lane) = self.lanes.get_mut(&item.lane) else { continue };
            self.touched.insert(item.lane);
            // Results should be in request order, but match them by topic and partition to be safe.
            let found = Some(at)
                .filter(|at| results.get(*at).is_some_and(|result| is_of(result, lane)))
                .or_else(|| results.iter().position(|result| is_of(result, lane)));
            let Some(mut result) = found.and_then(|found| results.get_mut(found)).map(std::mem::take) else {
                let error =
                    ApiError::new(ErrorCode::OutcomeUnknown, "the response has no result for the partition");
                lane.failed(&self.cx, item.attempt, CallFailure::unknown(error), now);
                continue;
            };
            if result.error.as_ref().is_some_and(|error| error.code == ErrorCode::DuplicateSequence.code()) {
                // The batch was already written, but too long ago for the broker to remember its offset.
                result = pb::ProduceResult { duplicate: true, ..pb::ProduceResult::default() };
            }
            let Some(detail) = result.error.take() else {
                lane.succeeded(&self.cx, item.attempt, receipt(lane, result), now);
                continue;
            };
            let definite = detail.definite;
            let error = ApiError::from(detail);
            let (code, hint, is_first) = (error.code, error.leader.clone(), !lane.is_failing());
            lane.failed(&self.cx, item.attempt, CallFailure { error, definite }, now);
            if code == ErrorCode::RecordTooLarge {
                // The topic's maximum batch size has been lowered.
                self.core.metadata.request_refresh();
            }
            if means_elsewhere(code) {
                let (topic, partition) = (&lane.queue.topic, lane.queue.partition);
                self.core.metadata.not_leader(topic, partition, hint.as_ref());
                if let Route::Leader { epoch, .. } = self.core.metadata.view().route(topic, partition) {
                    lane.release(epoch);
                }
                // During a leadership transfer, the old leader rejects writes before any broker knows the new
                // leader.
                if is_first && lane.is_held(now) {
                    self.core.metadata.leader_lost();
                }
            }
        }
    }

    fn on_link_down(&mut self, broker: u32, number: u64, error: &ApiError, opened: bool) {
        if self.links.get(&broker).is_none_or(|link| link.number != number) {
            return;
        }
        let Some(mut link) = self.links.remove(&broker) else { return };
        tracing::debug!(broker, error = format!("{error:#}"), "produce stream ended");
        self.touched.append(&mut link.waiting);
        let (sent, kept) = link.close();
        let now = Instant::now();
        for (items, definite) in [(sent, !opened), (kept, true)] {
            for item in items {
                self.touched.insert(item.lane);
                if let Some(lane) = self.lanes.get_mut(&item.lane) {
                    let error = unsent(error, definite);
                    lane.failed(&self.cx, item.attempt, CallFailure { error, definite }, now);
                }
            }
        }
        self.core.metadata.leader_lost();
    }

    fn fetch_identity(&mut self) {
        if self.identities.is_empty() {
            let (core, pause) = (Arc::clone(&self.core), self.identity_pause);
            self.identities.spawn(async move {
                tokio::time::sleep(pause).await;
                init_producer(&core).await
            });
        }
    }

    fn abort(&mut self) {
        let why = ApiError::new(
            ErrorCode::ClientClosed,
            "the producer was closed before the record was acknowledged",
        );
        self.cx.accumulator.close();
        for lane in self.lanes.values_mut() {
            lane.give_up(&self.cx, &why, true);
        }
        self.cx.accumulator.drain_all(&why);
    }
}

/// Returns the error for records that are not sent because an earlier record failed with `halt_on_failure`
/// enabled.
pub(super) fn halted() -> ApiError {
    ApiError::new(ErrorCode::ClientClosed, "the producer was halted because an earlier record failed")
}

fn moved(broker: u32) -> ApiError {
    ApiError::new(ErrorCode::ConnectionLost, format!("broker {broker} moved to another address"))
}

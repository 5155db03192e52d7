//! The cluster metadata cache: brokers, topics and partition leaders.
//!
//! Any broker can serve a metadata request, and its response may be stale, so the entry with the higher
//! leader epoch wins. A single task fetches on behalf of all callers, so a thousand failed batches cause only
//! one request. Leader hints in `NotLeader` errors are applied immediately, without a fetch.
//!
//! Partition numbers and offsets are only meaningful for a given [`TopicView::id`]. The same name with a
//! different ID is a different topic, while additional partitions under the same ID are newly added
//! partitions. [`View::is_gone`] reports when to stop waiting for a missing topic.

mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use crate::config::ClientConfig;
use crate::connection::{Connection, Connections};
use crate::error::{CallFailure, ClientError};
use crate::race::{self, Pace};
use crate::random::Random;
use crate::sync::Mutex;
use crate::time::ms;

pub use self::view::Broker;
pub(crate) use self::view::{Route, TOPIC_GRACE, TopicView, View};

/// Delay before a metadata request is also sent to the next broker.
const HEAD_START: Duration = Duration::from_millis(200);

/// Bounds on the timeout for one broker to respond, regardless of `request_timeout_ms`. With a very short
/// timeout, no request would ever succeed.
const ANSWER_TIME_MS: std::ops::RangeInclusive<u32> = 500..=2_000;

/// Lower and upper bound of the delay between two fetches, which keeps failing callers from flooding the
/// brokers.
const FETCH_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// Maximum rate, in partitions per millisecond, at which a continuously refreshing client fetches metadata.
/// Without it, many clients of a large leaderless topic could overload the brokers and delay leader
/// elections.
const PARTITIONS_A_MS: u64 = 5;

/// A topic is dropped from metadata requests after being unused for this long, and for at least three refresh
/// intervals.
const IDLE: Duration = Duration::from_secs(300);

/// The idle timeout for topics that do not exist. It is short because topic names may come from external
/// input, so the number of invalid names is unbounded.
const IDLE_MISSING: Duration = Duration::from_secs(10);

/// Delay between two lookups of a missing topic.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// How long the client polls for a new leader after losing one. An election normally takes less time.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(1);

/// An invalid topic name, used to request metadata for no topics. An empty list would request all topics.
const NO_TOPIC: &str = ".";

/// The current metadata view, with the sequence number and error of the last completed fetch.
#[derive(Debug, Clone, Default)]
struct Published {
    view: Arc<View>,
    fetched: u64,
    failure: Option<CallFailure>,
}

/// The metadata cache shared by all handles of a client.
#[derive(Debug)]
pub(crate) struct Metadata {
    connections: Arc<Connections>,
    random: Arc<Random>,
    published: watch::Sender<Published>,
    /// Sequence number of the fetch that will satisfy the most recent refresh request.
    wanted: AtomicU64,
    wake: Notify,
    /// True while a fetch is in flight. That fetch may already have read its list of topics.
    is_fetching: AtomicBool,
    /// Notified when a topic is added to the set of tracked topics.
    novelty: Notify,
    /// When a leader was last found to have failed or to be stepping down.
    leader_lost_at: Mutex<Option<Instant>>,
    /// The topics to include in metadata requests, with the time each was last seen in use.
    interest: Mutex<BTreeMap<String, Instant>>,
}

impl Metadata {
    pub(crate) fn new(connections: Arc<Connections>, random: Arc<Random>) -> Self {
        Self {
            connections,
            random,
            published: watch::Sender::new(Published::default()),
            wanted: AtomicU64::new(0),
            wake: Notify::new(),
            is_fetching: AtomicBool::new(false),
            novelty: Notify::new(),
            leader_lost_at: Mutex::default(),
            interest: Mutex::default(),
        }
    }

    fn config(&self) -> &ClientConfig {
        &self.connections.config
    }

    fn max_age(&self) -> Duration {
        ms(self.config().metadata_refresh_ms)
    }

    /// Returns the current metadata view.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.published.borrow().view)
    }

    /// Subscribes to metadata updates.
    pub(crate) fn changes(&self) -> MetadataChanges {
        MetadataChanges(self.published.subscribe())
    }

    /// Requests a metadata refresh without waiting for it.
    pub(crate) fn request_refresh(&self) {
        let next = self.published.borrow().fetched + 1;
        self.wanted.fetch_max(next, Ordering::AcqRel);
        self.wake.notify_one();
    }

    /// Reports that a leader failed or is stepping down, and starts polling for its successor for
    /// `NEW_LEADER_POLL_PERIOD`.
    pub(crate) fn leader_lost(&self) {
        *self.leader_lost_at.lock() = Some(Instant::now());
        self.request_refresh();
    }

    /// Returns the delay until the next periodic refresh.
    fn pause(&self) -> Duration {
        let since =
            self.leader_lost_at.lock().map(|at| at.elapsed()).filter(|since| *since < SUCCESSOR_WITHIN);
        // Most elections finish quickly, so poll frequently at first and then back off.
        since.map_or_else(|| self.max_age(), |since| since / 8)
    }

    /// Refreshes the metadata and waits for the result until `deadline`.
    pub(crate) async fn refresh(&self, deadline: Instant) -> Result<Arc<View>, ClientError> {
        let mut published = self.published.subscribe();
        // An in-flight fetch may have read its topic list before the caller added a topic, so wait for the
        // following fetch. Read the flag first, because a fetch publishes its sequence number before it
        // clears the flag.
        let is_fetching = self.is_fetching.load(Ordering::SeqCst);
        let wanted = published.borrow().fetched + 1 + u64::from(is_fetching);
        self.wanted.fetch_max(wanted, Ordering::AcqRel);
        self.wake.notify_one();
        let arrived = published.wait_for(|now| now.fetched >= wanted);
        match tokio::time::timeout_at(deadline, arrived).await {
            Ok(Ok(now)) => match &now.failure {
                None => Ok(Arc::clone(&now.view)),
                Some(failure) => Err(failure.clone().into()),
            },
            Ok(Err(_closed)) => Err(ClientError::Closed),
            // The failure is definite because a metadata request has no side effects. Prefer the error of the
            // previous fetch, which is more informative than a timeout.
            Err(_elapsed) => Err(self.published.borrow().failure.clone().map_or_else(
                || {
                    let why = "timed out waiting for a broker to respond to a metadata request";
                    ClientError::Failed(ApiError::new(ErrorCode::ConnectionFailed, why))
                },
                Into::into,
            )),
        }
    }

    /// Includes a topic in future fetches for as long as it is in use. Does not wait for a fetch.
    pub(crate) fn follow(&self, topic: &str) {
        if self.note(topic) {
            self.request_refresh();
        }
    }

    /// Returns the number of partitions of a topic, fetching its metadata if it is not cached.
    ///
    /// # Errors
    /// Fails with `UnknownTopic` if the brokers still do not know the topic after [`TOPIC_GRACE`], or with a
    /// connection error if no broker responds.
    pub(crate) async fn topic(&self, topic: &str, deadline: Instant) -> Result<u32, ClientError> {
        if let Some(found) = self.view().topic(topic) {
            return Ok(found.partition_count());
        }
        let found = self.look(topic, deadline, TOPIC_GRACE, |_| true).await?;
        found.map(|found| found.partition_count()).ok_or_else(|| self.not_found(topic))
    }

    /// Returns the error for a topic that [`wait_for_topic`](Self::wait_for_topic) did not find: either it
    /// does not exist, or the last broker could not determine whether it does.
    pub(crate) fn not_found(&self, topic: &str) -> ClientError {
        let unknown = || ApiError::new(ErrorCode::UnknownTopic, format!("topic \"{topic}\" does not exist"));
        ClientError::Failed(self.view().doubt(topic).unwrap_or_else(unknown))
    }

    /// Refreshes the metadata until the topic exists and satisfies `is_acceptable`. Once a broker has
    /// responded, waits no longer than `grace`. Returns the latest state of the topic, or `None` if it does
    /// not exist.
    ///
    /// # Errors
    /// Fails if no broker responds before `deadline`.
    pub(crate) async fn look(
        &self,
        topic: &str,
        deadline: Instant,
        grace: Duration,
        wanted: impl Fn(&TopicView) -> bool,
    ) -> Result<Option<TopicView>, ClientError> {
        self.note(topic);
        let until = deadline.min(Instant::now() + grace);
        let mut answered = None;
        loop {
            let outcome = self.refresh(if answered.is_some() { until } else { deadline }).await;
            let failure = outcome.map(|view| answered = Some(view)).err();
            let found = answered.as_ref().and_then(|view| view.topic(topic));
            if found.is_some_and(&wanted) || answered.as_ref().is_some_and(|view| view.is_gone(topic)) {
                return Ok(found.cloned());
            }
            // Keep trying: the responding broker may have stale metadata, and an unresponsive cluster may
            // still be starting.
            let end = if answered.is_some() { until } else { deadline };
            if Instant::now() + LOOK_PAUSE >= end {
                return match (answered.is_some(), failure) {
                    (false, Some(failure)) => Err(failure),
                    _ => Ok(found.cloned()),
                };
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Updates a cached topic from the response to another request. Does nothing if the topic is not cached.
    pub(crate) fn learn(&self, topic: pb::TopicInfo) {
        self.published.send_if_modified(|now| {
            let is_known = now.view.topics.contains_key(&topic.name);
            if is_known {
                Arc::make_mut(&mut now.view).take_topic(topic, true);
            }
            is_known
        });
    }

    /// Adds a topic to the tracked set. Returns true if it was not tracked before.
    fn note(&self, topic: &str) -> bool {
        let mut interest = self.interest.lock();
        let is_new = interest.insert(topic.to_owned(), Instant::now()).is_none();
        if is_new {
            self.novelty.notify_one();
        }
        is_new
    }

    /// Returns the topics to request, and stops tracking idle ones.
    fn topics_in_use(&self, now: Instant) -> Vec<String> {
        let view = self.view();
        let mut interest = self.interest.lock();
        interest.retain(|topic, needed| {
            if view.take_used(topic) {
                *needed = now;
            }
            let idle =
                if view.topics.contains_key(topic) { IDLE.max(self.max_age() * 3) } else { IDLE_MISSING };
            now.saturating_duration_since(*needed) < idle
        });
        if interest.is_empty() { vec![NO_TOPIC.to_owned()] } else { interest.keys().cloned().collect() }
    }

    /// Applies the leader hint from a `NotLeader` error, or requests a refresh if there is no usable hint.
    pub(crate) fn not_leader(&self, topic: &str, partition: u32, hint: Option<&LeaderHint>) {
        let taken = hint.is_some_and(|hint| {
            let take = |now: &mut Published| Arc::make_mut(&mut now.view).take_hint(topic, partition, hint);
            self.published.send_if_modified(take)
        });
        if !taken {
            self.request_refresh();
        }
    }

    /// Returns broker addresses in random order, with known brokers before bootstrap addresses. Addresses
    /// that recently failed or were slow come last.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let view = self.view();
        let mut known: Vec<String> = view.brokers.values().map(|broker| broker.address.clone()).collect();
        let mut first: Vec<String> =
            self.config().bootstrap.iter().filter(|address| !known.contains(address)).cloned().collect();
        for list in [&mut known, &mut first] {
            for at in (1..list.len()).rev() {
                let other = self.random.below(at as u64 + 1);
                list.swap(at, usize::try_from(other).unwrap_or(0));
            }
        }
        known.append(&mut first);
        self.connections.trusted_first(&mut known);
        known
    }

    /// Runs the refresh loop until stopped, fetching on request and whenever the cached view is too old.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let wanted = self.wanted.load(Ordering::Acquire) > self.published.borrow().fetched;
            if !wanted {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = self.wake.notified() => {}
                    () = tokio::time::sleep(self.pause()) => self.request_refresh(),
                }
                continue;
            }
            self.is_fetching.store(true, Ordering::SeqCst);
            let outcome = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                outcome = self.fetch() => outcome,
            };
            self.publish(outcome);
            self.is_fetching.store(false, Ordering::SeqCst);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.novelty.notified() => {}
                () = tokio::time::sleep(interval(self.view().partition_count())) => {}
            }
        }
    }

    fn publish(&self, outcome: Result<pb::GetMetadataResponse, CallFailure>) {
        self.published.send_modify(|now| {
            now.fetched += 1;
            match outcome {
                Ok(answer) => {
                    now.view = Arc::new(now.view.merge(answer, Instant::now()));
                    now.failure = None;
                }
                Err(failure) => now.failure = Some(failure),
            }
        });
    }

    async fn fetch(&self) -> Result<pb::GetMetadataResponse, CallFailure> {
        Ok(self.ask(self.topics_in_use(Instant::now())).await?.1)
    }

    /// Returns the address of a broker that has just responded to a probe. Used for requests whose response
    /// must not be lost.
    pub(crate) async fn living_broker(&self) -> Result<String, CallFailure> {
        Ok(self.ask(vec![NO_TOPIC.to_owned()]).await?.0)
    }

    /// Sends a hedged metadata request. Returns the address of the first broker to respond, and its response.
    async fn ask(&self, topics: Vec<String>) -> Result<(String, pb::GetMetadataResponse), CallFailure> {
        let pace = Pace { head_start: HEAD_START, attempt: answer_time(self.config().request_timeout_ms) };
        let request = pb::GetMetadataRequest { topics };
        let ask = |connection: Connection| {
            let request = request.clone();
            async move { joined(connection.broker().get_metadata(request).await?) }
        };
        race::first_answer(&self.connections, self.addresses(), pace, ask).await
    }
}

/// Rejects the response of a broker that has not joined a cluster, because such a broker knows neither
/// brokers nor topics.
fn joined(answer: Response<pb::GetMetadataResponse>) -> Result<Response<pb::GetMetadataResponse>, Status> {
    if answer.get_ref().brokers.is_empty() {
        let why = "the broker has not joined its cluster yet";
        return Err(ApiError::new(ErrorCode::Unavailable, why).into());
    }
    Ok(answer)
}

/// Returns the delay to apply after a fetch that returned `partitions` partitions.
fn interval(partitions: usize) -> Duration {
    let ms = u64::try_from(partitions).unwrap_or(u64::MAX) / PARTITIONS_A_MS;
    Duration::from_millis(ms).clamp(FETCH_INTERVAL.0, FETCH_INTERVAL.1)
}

/// Returns the timeout for one broker to respond to a query, derived from `request_timeout_ms`.
pub(crate) fn answer_time(request_timeout_ms: u32) -> Duration {
    ms(request_timeout_ms.clamp(*ANSWER_TIME_MS.start(), *ANSWER_TIME_MS.end()))
}

/// A subscription to metadata updates.
#[derive(Debug, Clone)]
pub(crate) struct MetadataChanges(watch::Receiver<Published>);

impl MetadataChanges {
    /// Waits for the next metadata update. Never completes once the client has shut down.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

pub(crate) fn unknown_partition(at: &TopicPartition, count: u32) -> ApiError {
    let message = format!("topic \"{}\" has {count} partitions, numbered from 0", at.topic);
    ApiError::new(ErrorCode::UnknownPartition, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_in_a_row_tell_of_a_bounded_number_of_partitions() {
        let cases = [(0, 20), (100, 20), (2_000, 400), (100_000, 500), (usize::MAX, 500)];
        for (partitions, ms) in cases {
            assert_eq!(interval(partitions), Duration::from_millis(ms), "{partitions}");
        }
    }
}

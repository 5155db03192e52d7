//! The cluster metadata cache: brokers, topics and partition leaders.
//!
//! Any broker can serve a metadata request, and its response may be stale, so the entry with the higher
//! leader epoch wins. A single task fetches on behalf of all callers, so a thousand failed batches cause only
//! one request. Leader hints in `NotLeader` errors are applied immediately, without a fetch.
//!
//! Partition numbers and offsets are only meaningful for a given [`CachedTopicMetadata::id`]. The same name with a
//! different ID is a different topic, while additional partitions under the same ID are newly added
//! partitions. [`ClusterMetadataSnapshot::is_gone`] reports when to stop waiting for a missing topic.

mod cluster_snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use crate::config::ClientConfig;
use crate::connection_pool::{CheckedOutConnection, ConnectionPool};
use crate::error::{CallFailure, ClientError};
use crate::hedged_requests::{self, HedgeDelayAndTimeout, NO_TOPIC};
use crate::non_poisoning_locks::Mutex;
use crate::random::Random;
use crate::time::ms;

pub use self::cluster_snapshot::Broker;
pub(crate) use self::cluster_snapshot::{
    CachedTopicMetadata, ClusterMetadataSnapshot, LeaderLookupResult, MISSING_TOPIC_GRACE,
};

/// Delay before a metadata request is also sent to the next broker.
const HEDGE_DELAY: Duration = Duration::from_millis(200);

/// Bounds on the timeout for one broker to respond, regardless of `request_timeout_ms`. With a very short
/// timeout, no request would ever succeed.
const QUERY_TIMEOUT_RANGE_MS: std::ops::RangeInclusive<u32> = 500..=2_000;

/// Lower and upper bound of the delay between two fetches, which keeps failing callers from flooding the
/// brokers. The delay ends early when a new topic is tracked.
const FETCH_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The delay between two fetches is 1 ms for this many partitions, within the bounds of `FETCH_INTERVAL`.
/// Without it, many clients of a large leaderless topic could overload the brokers and delay leader
/// elections.
const MAX_PARTITIONS_PER_MS: u64 = 5;

/// A topic is dropped from metadata requests after being unused for this long, and for at least three refresh
/// intervals.
const TOPIC_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The idle timeout for topics that do not exist. It is short because topic names may come from external
/// input, so the number of invalid names is unbounded.
const MISSING_TOPIC_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a broker that has not responded to a request is asked whether it is still in contact with its cluster.
const CUT_OFF_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Delay between two lookups of a missing topic.
const LOOKUP_RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// How long the client polls for a new leader after losing one. An election normally takes less time.
const NEW_LEADER_POLL_PERIOD: Duration = Duration::from_secs(1);

/// The current metadata view, with the sequence number and error of the last completed fetch.
#[derive(Debug, Clone, Default)]
struct MetadataState {
    view: Arc<ClusterMetadataSnapshot>,
    fetch_seq: u64,
    failure: Option<CallFailure>,
}

/// The metadata cache shared by all handles of a client.
#[derive(Debug)]
pub(crate) struct MetadataCache {
    connections: Arc<ConnectionPool>,
    random: Arc<Random>,
    published: watch::Sender<MetadataState>,
    /// Sequence number of the fetch that will satisfy the most recent refresh request.
    requested_seq: AtomicU64,
    wake: Notify,
    /// True while a fetch is in flight. That fetch may already have read its list of topics.
    is_fetching: AtomicBool,
    /// Notified when a topic is added to the set of tracked topics.
    topic_added: Notify,
    /// When a leader was last found to have failed or to be stepping down.
    leader_lost_at: Mutex<Option<Instant>>,
    /// The topics to include in metadata requests, with the time each was last seen in use.
    tracked_topics: Mutex<BTreeMap<String, Instant>>,
}

impl MetadataCache {
    pub(crate) fn new(connections: Arc<ConnectionPool>, random: Arc<Random>) -> Self {
        Self {
            connections,
            random,
            published: watch::Sender::new(MetadataState::default()),
            requested_seq: AtomicU64::new(0),
            wake: Notify::new(),
            is_fetching: AtomicBool::new(false),
            topic_added: Notify::new(),
            leader_lost_at: Mutex::default(),
            tracked_topics: Mutex::default(),
        }
    }

    fn config(&self) -> &ClientConfig {
        &self.connections.config
    }

    fn max_age(&self) -> Duration {
        ms(self.config().metadata_refresh_ms)
    }

    /// Returns the current metadata view.
    pub(crate) fn view(&self) -> Arc<ClusterMetadataSnapshot> {
        Arc::clone(&self.published.borrow().view)
    }

    /// Subscribes to metadata updates.
    pub(crate) fn changes(&self) -> MetadataUpdateReceiver {
        MetadataUpdateReceiver(self.published.subscribe())
    }

    /// Requests a metadata refresh without waiting for it.
    pub(crate) fn request_refresh(&self) {
        let next = self.published.borrow().fetch_seq + 1;
        self.requested_seq.fetch_max(next, Ordering::AcqRel);
        self.wake.notify_one();
    }

    /// Reports that a leader failed or is stepping down, and starts polling for its successor for
    /// `NEW_LEADER_POLL_PERIOD`.
    pub(crate) fn on_leader_lost(&self) {
        *self.leader_lost_at.lock() = Some(Instant::now());
        self.request_refresh();
    }

    /// Returns the delay until the next periodic refresh.
    fn periodic_refresh_delay(&self) -> Duration {
        let elapsed = self
            .leader_lost_at
            .lock()
            .map(|lost_at| lost_at.elapsed())
            .filter(|elapsed| *elapsed < NEW_LEADER_POLL_PERIOD);
        // Most elections finish quickly, so poll frequently at first and then back off.
        elapsed.map_or_else(|| self.max_age(), |elapsed| elapsed / 8)
    }

    /// Refreshes the metadata and waits for the result until `deadline`.
    pub(crate) fn refresh(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Arc<ClusterMetadataSnapshot>, ClientError>> {
        Box::pin(async move {
            let mut published = self.published.subscribe();
            // An in-flight fetch may have read its topic list before the caller added a topic, so wait for the
            // following fetch. Read the flag first, because a fetch publishes its sequence number before it
            // clears the flag.
            let is_fetching = self.is_fetching.load(Ordering::SeqCst);
            let requested_seq = published.borrow().fetch_seq + 1 + u64::from(is_fetching);
            self.requested_seq.fetch_max(requested_seq, Ordering::AcqRel);
            self.wake.notify_one();
            let completed = published.wait_for(|state| state.fetch_seq >= requested_seq);
            match tokio::time::timeout_at(deadline, completed).await {
                Ok(Ok(state)) => match &state.failure {
                    None => Ok(Arc::clone(&state.view)),
                    Some(failure) => Err(failure.clone().into()),
                },
                Ok(Err(_closed)) => Err(ClientError::Closed),
                // Prefer the error of the previous fetch, which is more informative than a timeout. The timeout
                // itself is a definite failure, because a metadata request has no side effects.
                Err(_elapsed) => Err(self.published.borrow().failure.clone().map_or_else(
                    || {
                        let message = "timed out waiting for a broker to respond to a metadata request";
                        ClientError::Failed(ApiError::new(ErrorCode::ConnectionFailed, message))
                    },
                    Into::into,
                )),
            }
        })
    }

    /// Includes a topic in future fetches for as long as it is in use. Does not wait for a fetch.
    pub(crate) fn track_topic(&self, topic: &str) {
        if self.insert_tracked_topic(topic) {
            self.request_refresh();
        }
    }

    /// Returns the number of partitions of a topic, fetching its metadata if it is not cached.
    ///
    /// # Errors
    /// Fails with `UnknownTopic` if the brokers still do not know the topic after [`MISSING_TOPIC_GRACE`], or
    /// with a connection error if no broker responds.
    pub(crate) fn partition_count<'a>(
        &'a self,
        topic: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<u32, ClientError>> {
        Box::pin(async move {
            if let Some(found) = self.view().topic(topic) {
                return Ok(found.partition_count());
            }
            let found = self.wait_for_topic(topic, deadline, MISSING_TOPIC_GRACE, |_| true).await?;
            found.map(|found| found.partition_count()).ok_or_else(|| self.topic_not_found_error(topic))
        })
    }

    /// Returns the error for a topic that [`wait_for_topic`](Self::wait_for_topic) did not find: either it
    /// does not exist, or the last broker could not determine whether it does.
    pub(crate) fn topic_not_found_error(&self, topic: &str) -> ClientError {
        let unknown = || ApiError::new(ErrorCode::UnknownTopic, format!("topic \"{topic}\" does not exist"));
        ClientError::Failed(self.view().lookup_error(topic).unwrap_or_else(unknown))
    }

    /// Refreshes the metadata until the topic exists and satisfies `is_acceptable`. Once a broker has
    /// responded, waits no longer than `grace`. Returns the latest state of the topic, or `None` if it does
    /// not exist.
    ///
    /// # Errors
    /// Fails if no broker responds before `deadline`.
    pub(crate) async fn wait_for_topic(
        &self,
        topic: &str,
        deadline: Instant,
        grace: Duration,
        is_acceptable: impl Fn(&CachedTopicMetadata) -> bool,
    ) -> Result<Option<CachedTopicMetadata>, ClientError> {
        self.insert_tracked_topic(topic);
        let grace_deadline = deadline.min(Instant::now() + grace);
        let mut latest_view = None;
        loop {
            let outcome = self.refresh(if latest_view.is_some() { grace_deadline } else { deadline }).await;
            let failure = outcome.map(|view| latest_view = Some(view)).err();
            let found = latest_view.as_ref().and_then(|view| view.topic(topic));
            if found.is_some_and(&is_acceptable)
                || latest_view.as_ref().is_some_and(|view| view.is_gone(topic))
            {
                return Ok(found.cloned());
            }
            // Keep trying: the responding broker may have stale metadata, and an unresponsive cluster may
            // still be starting.
            let end = if latest_view.is_some() { grace_deadline } else { deadline };
            if Instant::now() + LOOKUP_RETRY_BACKOFF >= end {
                return match (latest_view.is_some(), failure) {
                    (false, Some(failure)) => Err(failure),
                    _ => Ok(found.cloned()),
                };
            }
            tokio::time::sleep(LOOKUP_RETRY_BACKOFF).await;
        }
    }

    /// Updates a cached topic from the response to another request. Does nothing if the topic is not cached.
    pub(crate) fn update_topic(&self, topic: pb::TopicInfo) {
        self.published.send_if_modified(|state| {
            let is_known = state.view.topics.contains_key(&topic.name);
            if is_known {
                Arc::make_mut(&mut state.view).merge_topic(topic, true);
            }
            is_known
        });
    }

    /// Adds a topic to the tracked set. Returns true if it was not tracked before.
    fn insert_tracked_topic(&self, topic: &str) -> bool {
        let mut tracked_topics = self.tracked_topics.lock();
        let is_new = tracked_topics.insert(topic.to_owned(), Instant::now()).is_none();
        if is_new {
            self.topic_added.notify_one();
        }
        is_new
    }

    /// Returns the topics to request, and stops tracking idle ones.
    fn topics_in_use(&self, now: Instant) -> Vec<String> {
        let view = self.view();
        let mut tracked_topics = self.tracked_topics.lock();
        tracked_topics.retain(|topic, last_used| {
            if view.take_used(topic) {
                *last_used = now;
            }
            let idle_timeout = if view.topics.contains_key(topic) {
                TOPIC_IDLE_TIMEOUT.max(self.max_age() * 3)
            } else {
                MISSING_TOPIC_IDLE_TIMEOUT
            };
            now.saturating_duration_since(*last_used) < idle_timeout
        });
        if tracked_topics.is_empty() {
            vec![NO_TOPIC.to_owned()]
        } else {
            tracked_topics.keys().cloned().collect()
        }
    }

    /// Applies the leader hint from a `NotLeader` error, or requests a refresh if there is no usable hint.
    pub(crate) fn on_not_leader(&self, topic: &str, partition: u32, hint: Option<&LeaderHint>) {
        let applied = hint.is_some_and(|hint| {
            let apply_hint = |state: &mut MetadataState| {
                Arc::make_mut(&mut state.view).apply_leader_hint(topic, partition, hint)
            };
            self.published.send_if_modified(apply_hint)
        });
        if !applied {
            self.request_refresh();
        }
    }

    /// Returns broker addresses in random order, with known brokers before bootstrap addresses. Addresses
    /// that recently failed or were slow come last.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let view = self.view();
        let mut known: Vec<String> = view.brokers.values().map(|broker| broker.address.clone()).collect();
        let mut bootstrap: Vec<String> =
            self.config().bootstrap.iter().filter(|address| !known.contains(address)).cloned().collect();
        for list in [&mut known, &mut bootstrap] {
            for index in (1..list.len()).rev() {
                let other = self.random.below(index as u64 + 1);
                list.swap(index, usize::try_from(other).unwrap_or(0));
            }
        }
        known.append(&mut bootstrap);
        self.connections.sort_healthy_first(&mut known);
        known
    }

    /// Runs the refresh loop until stopped, fetching on request and whenever the cached view is too old.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let refresh_requested =
                self.requested_seq.load(Ordering::Acquire) > self.published.borrow().fetch_seq;
            if !refresh_requested {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = self.wake.notified() => {}
                    () = self.connections.impaired_broker_used.notified() => self.request_refresh(),
                    () = tokio::time::sleep(self.periodic_refresh_delay()) => self.request_refresh(),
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
                () = self.topic_added.notified() => {}
                () = tokio::time::sleep(fetch_interval(self.view().partition_count())) => {}
            }
        }
    }

    fn publish(&self, outcome: Result<pb::GetMetadataResponse, CallFailure>) {
        self.published.send_modify(|state| {
            state.fetch_seq += 1;
            match outcome {
                Ok(response) => {
                    state.view = Arc::new(state.view.merge(response, Instant::now()));
                    state.failure = None;
                }
                Err(failure) => state.failure = Some(failure),
            }
        });
    }

    async fn fetch(&self) -> Result<pb::GetMetadataResponse, CallFailure> {
        Ok(self.request_metadata(self.topics_in_use(Instant::now())).await?.1)
    }

    /// Returns the address of a broker that has just responded to a probe. Used for requests whose response
    /// must not be lost.
    pub(crate) async fn find_live_broker(&self) -> Result<String, CallFailure> {
        let probe = || self.request_metadata(vec![NO_TOPIC.to_owned()]);
        Ok(self.repeat_while_impaired(probe().await?, probe).await.0)
    }

    /// Repeats a query while an impaired broker has given the latest response. Each response may be the first to reveal
    /// an impairment, in which case another broker comes first next time.
    pub(crate) async fn repeat_while_impaired<T, Query: Future<Output = Result<(String, T), CallFailure>>>(
        &self,
        mut latest: (String, T),
        query: impl Fn() -> Query,
    ) -> (String, T) {
        let mut avoided = Vec::new();
        while self.should_avoid(&latest.0) && !avoided.contains(&latest.0) {
            let Ok(next) = query().await else { break };
            avoided.push(std::mem::replace(&mut latest, next).0);
        }
        latest
    }

    /// Returns true if a broker is impaired, and another one is neither impaired nor failing.
    pub(crate) fn should_avoid(&self, address: &str) -> bool {
        self.connections.is_impaired(address)
            && self.addresses().first().is_some_and(|best| !self.connections.is_impaired(best))
    }

    /// Runs a call to one broker, but gives up once that broker is cut off from its cluster while another is not. The
    /// broker itself cannot tell that from an outage of the cluster, so it would wait until the request's deadline.
    pub(crate) async fn abandon_if_cut_off<T>(
        &self,
        address: &str,
        call: impl Future<Output = Result<T, CallFailure>>,
    ) -> Result<T, CallFailure> {
        let mut call = std::pin::pin!(call);
        if let Ok(result) = tokio::time::timeout(CUT_OFF_PROBE_INTERVAL, &mut call).await {
            return result;
        }
        tokio::select! {
            biased;
            result = call => result,
            () = Box::pin(self.wait_until_cut_off(address)) => {
                let message = format!("broker {address} lost contact with its cluster during the request");
                Err(CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, message)))
            }
        }
    }

    async fn wait_until_cut_off(&self, address: &str) {
        let request = || pb::GetMetadataRequest { topics: vec![NO_TOPIC.to_owned()] };
        let probe = |connection: CheckedOutConnection| async move {
            connection.broker().get_metadata(request()).await
        };
        loop {
            let own =
                self.connections.call(address, query_timeout(self.config().request_timeout_ms), probe).await;
            let lacks_controller = own.as_ref().is_ok_and(|own| own.controller_id.is_none())
                && self.connections.is_impaired(address);
            let is_fenced = |broker: &pb::BrokerInfo| {
                broker.grpc_address == address && broker.state() == pb::BrokerState::Fenced
            };
            if (lacks_controller || own.is_err())
                && let Ok((other, cluster)) = self.request_metadata(request().topics).await
                && other != address
                && cluster.controller_id.is_some()
                && (lacks_controller || cluster.brokers.iter().any(is_fenced))
            {
                return;
            }
            tokio::time::sleep(CUT_OFF_PROBE_INTERVAL).await;
        }
    }

    /// Sends a hedged metadata request. Returns the address of the first broker to respond, and its response.
    fn request_metadata(
        &self,
        topics: Vec<String>,
    ) -> BoxFuture<'_, Result<(String, pb::GetMetadataResponse), CallFailure>> {
        Box::pin(async move {
            let timing = HedgeDelayAndTimeout {
                hedge_delay: HEDGE_DELAY,
                attempt_timeout: query_timeout(self.config().request_timeout_ms),
            };
            let request = pb::GetMetadataRequest { topics };
            let call = |connection: CheckedOutConnection| {
                let request = request.clone();
                async move { require_joined(connection.broker().get_metadata(request).await?) }
            };
            hedged_requests::first_response(&self.connections, self.addresses(), timing, call).await
        })
    }
}

/// Rejects the response of a broker that has not joined a cluster, because such a broker knows neither
/// brokers nor topics.
fn require_joined(
    response: Response<pb::GetMetadataResponse>,
) -> Result<Response<pb::GetMetadataResponse>, Status> {
    if response.get_ref().brokers.is_empty() {
        let message = "the broker has not joined its cluster yet";
        return Err(ApiError::new(ErrorCode::Unavailable, message).into());
    }
    Ok(response)
}

/// Returns the delay to apply after a fetch that returned `partitions` partitions.
fn fetch_interval(partitions: usize) -> Duration {
    let ms = u64::try_from(partitions).unwrap_or(u64::MAX) / MAX_PARTITIONS_PER_MS;
    Duration::from_millis(ms).clamp(FETCH_INTERVAL.0, FETCH_INTERVAL.1)
}

/// Returns the timeout for one broker to respond to a query, derived from `request_timeout_ms`.
pub(crate) fn query_timeout(request_timeout_ms: u32) -> Duration {
    ms(request_timeout_ms.clamp(*QUERY_TIMEOUT_RANGE_MS.start(), *QUERY_TIMEOUT_RANGE_MS.end()))
}

/// A subscription to metadata updates.
#[derive(Debug, Clone)]
pub(crate) struct MetadataUpdateReceiver(watch::Receiver<MetadataState>);

impl MetadataUpdateReceiver {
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

pub(crate) fn unknown_partition(partition: &TopicPartition, count: u32) -> ApiError {
    let message = format!("topic \"{}\" has {count} partitions, numbered from 0", partition.topic);
    ApiError::new(ErrorCode::UnknownPartition, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_interval_scales_with_partition_count_within_bounds() {
        let cases = [(0, 20), (100, 20), (2_000, 400), (100_000, 500), (usize::MAX, 500)];
        for (partitions, ms) in cases {
            assert_eq!(fetch_interval(partitions), Duration::from_millis(ms), "{partitions}");
        }
    }
}

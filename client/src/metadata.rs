//! Metadata of the cluster: brokers, topics and partition leaders.
//!
//! Any broker answers a metadata request, and each may be behind another: the entry with the higher leader
//! epoch is kept. One task fetches for everyone, so a thousand failed batches cost one request. `NotLeader`
//! hints are used at once, without a request.
//!
//! Partition numbers and offsets belong to [`TopicView::id`]. Another id under the same name is another
//! topic; more partitions under the same id are new ones. [`View::is_gone`] says when to stop looking for a
//! topic.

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

/// Time after which the next broker is asked as well.
const HEAD_START: Duration = Duration::from_millis(200);

/// Time for one broker to answer, whatever the timeout of calls: with a very short one, no request would ever
/// be answered.
const ANSWER_TIME_MS: std::ops::RangeInclusive<u32> = 500..=2_000;

/// Minimum and maximum pause between two fetches, so that failing callers cannot flood the brokers.
const FETCH_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// Maximum rate at which partitions are reported to a client that fetches continuously. Otherwise many
/// clients of a large topic without leaders would keep its brokers from electing them.
const PARTITIONS_A_MS: u64 = 5;

/// A topic that nobody used for this long is not requested any more, if at least three fetches have seen it
/// unused.
const IDLE: Duration = Duration::from_secs(300);

/// The same for a topic that does not exist: names may come from outside, and there may be any number of
/// wrong ones.
const IDLE_MISSING: Duration = Duration::from_secs(10);

/// Pause between two lookups of a missing topic.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// So long after a leader was lost, its successor is looked for. An election takes less.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(1);

/// Requests no topic, because none can have this name. An empty list would request all.
const NO_TOPIC: &str = ".";

/// The published view with the number of the last completed fetch.
#[derive(Debug, Clone, Default)]
struct Published {
    view: Arc<View>,
    fetched: u64,
    failure: Option<CallFailure>,
}

/// The shared cache.
#[derive(Debug)]
pub(crate) struct Metadata {
    connections: Arc<Connections>,
    random: Arc<Random>,
    published: watch::Sender<Published>,
    /// Number of the fetch that satisfies the latest request.
    wanted: AtomicU64,
    wake: Notify,
    /// True while a fetch is in progress, which may already have read its list of topics.
    is_fetching: AtomicBool,
    /// Notified when somebody needs a topic that was not requested before.
    novelty: Notify,
    /// When a leader was last found gone, or stepping down.
    leader_lost_at: Mutex<Option<Instant>>,
    /// Topics to request, and when each was last seen to be used.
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

    /// The current view.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.published.borrow().view)
    }

    /// A receiver of new views.
    pub(crate) fn changes(&self) -> MetadataChanges {
        MetadataChanges(self.published.subscribe())
    }

    /// Asks for a fetch without waiting for it.
    pub(crate) fn request_refresh(&self) {
        let next = self.published.borrow().fetched + 1;
        self.wanted.fetch_max(next, Ordering::AcqRel);
        self.wake.notify_one();
    }

    /// A leader is gone or steps down: looks for the next leaders until there may be some.
    pub(crate) fn leader_lost(&self) {
        *self.leader_lost_at.lock() = Some(Instant::now());
        self.request_refresh();
    }

    /// Time until the next fetch that nobody asks for.
    fn pause(&self) -> Duration {
        let since =
            self.leader_lost_at.lock().map(|at| at.elapsed()).filter(|since| *since < SUCCESSOR_WITHIN);
        // Most elections end early, so the first looks follow each other closely.
        since.map_or_else(|| self.max_age(), |since| since / 8)
    }

    /// Fetches and waits for the result, at most until `deadline`.
    pub(crate) async fn refresh(&self, deadline: Instant) -> Result<Arc<View>, ClientError> {
        let mut published = self.published.subscribe();
        // A fetch in progress may have read its list of topics before the caller added one, so wait for the
        // next one. Read this flag first, because a fetch publishes its number before it clears the flag.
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
            // This is definite, because a query changes nothing. The error of the previous fetch says more
            // than the timeout.
            Err(_elapsed) => Err(self.published.borrow().failure.clone().map_or_else(
                || {
                    let why = "timed out waiting for a broker to respond to a metadata request";
                    ClientError::Failed(ApiError::new(ErrorCode::ConnectionFailed, why))
                },
                Into::into,
            )),
        }
    }

    /// Includes a topic in fetches from now on, as long as somebody uses it; does not wait for it.
    pub(crate) fn follow(&self, topic: &str) {
        if self.note(topic) {
            self.request_refresh();
        }
    }

    /// Number of partitions of a topic, fetched if it is not known.
    ///
    /// # Errors
    /// `UnknownTopic` if brokers still do not know it after [`TOPIC_GRACE`]; connection errors if none
    /// answers.
    pub(crate) async fn topic(&self, topic: &str, deadline: Instant) -> Result<u32, ClientError> {
        if let Some(found) = self.view().topic(topic) {
            return Ok(found.partition_count());
        }
        let found = self.look(topic, deadline, TOPIC_GRACE, |_| true).await?;
        found.map(|found| found.partition_count()).ok_or_else(|| self.not_found(topic))
    }

    /// Why [`look`](Self::look) found no such topic: there is none, or the last broker could not tell.
    pub(crate) fn not_found(&self, topic: &str) -> ClientError {
        let unknown = || ApiError::new(ErrorCode::UnknownTopic, format!("topic \"{topic}\" does not exist"));
        ClientError::Failed(self.view().doubt(topic).unwrap_or_else(unknown))
    }

    /// Fetches until the topic exists as requested, but no longer than `grace` once brokers answer. Returns
    /// the topic as it is then; `None` if there is none.
    ///
    /// # Errors
    /// No broker answered until `deadline`.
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
            // The answering broker may be behind; a cluster that does not answer may be starting.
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

    /// Uses the topic in the answer to another request, if it is in use here.
    pub(crate) fn learn(&self, topic: pb::TopicInfo) {
        self.published.send_if_modified(|now| {
            let is_known = now.view.topics.contains_key(&topic.name);
            if is_known {
                Arc::make_mut(&mut now.view).take_topic(topic, true);
            }
            is_known
        });
    }

    /// Adds a topic to those to request; true if it is new.
    fn note(&self, topic: &str) -> bool {
        let mut interest = self.interest.lock();
        let is_new = interest.insert(topic.to_owned(), Instant::now()).is_none();
        if is_new {
            self.novelty.notify_one();
        }
        is_new
    }

    /// The topics to request. Forgets unused ones.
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

    /// Uses the leader from a `NotLeader` answer; without a usable hint a fetch is requested.
    pub(crate) fn not_leader(&self, topic: &str, partition: u32, hint: Option<&LeaderHint>) {
        let taken = hint.is_some_and(|hint| {
            let take = |now: &mut Published| Arc::make_mut(&mut now.view).take_hint(topic, partition, hint);
            self.published.send_if_modified(take)
        });
        if !taken {
            self.request_refresh();
        }
    }

    /// Addresses in random order, known brokers first; those that failed or were slow come last.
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

    /// Fetches on request and when the view is old, until stopped.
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

    /// A broker that currently answers: used for calls that must not be lost.
    pub(crate) async fn living_broker(&self) -> Result<String, CallFailure> {
        Ok(self.ask(vec![NO_TOPIC.to_owned()]).await?.0)
    }

    /// The first answer, and who sent it.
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

/// A broker that has not joined a cluster knows neither brokers nor topics, so its answer does not count.
fn joined(answer: Response<pb::GetMetadataResponse>) -> Result<Response<pb::GetMetadataResponse>, Status> {
    if answer.get_ref().brokers.is_empty() {
        let why = "the broker has not joined its cluster yet";
        return Err(ApiError::new(ErrorCode::Unavailable, why).into());
    }
    Ok(answer)
}

/// Pause after a fetch that returned `partitions` partitions.
fn interval(partitions: usize) -> Duration {
    let ms = u64::try_from(partitions).unwrap_or(u64::MAX) / PARTITIONS_A_MS;
    Duration::from_millis(ms).clamp(FETCH_INTERVAL.0, FETCH_INTERVAL.1)
}

/// Time for one broker to answer a query, derived from `request_timeout_ms`.
pub(crate) fn answer_time(request_timeout_ms: u32) -> Duration {
    ms(request_timeout_ms.clamp(*ANSWER_TIME_MS.start(), *ANSWER_TIME_MS.end()))
}

/// A receiver of new views.
#[derive(Debug, Clone)]
pub(crate) struct MetadataChanges(watch::Receiver<Published>);

impl MetadataChanges {
    /// Waits for the next view; never returns after the client ended.
    ///
    /// # Cancel safety
    /// Safe.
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

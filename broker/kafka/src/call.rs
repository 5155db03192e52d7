//! The per-request state passed to each handler, and helpers that handlers share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::{Api, RequestContext};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt as _};
use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::complaints::Complaints;
use crate::header::Known;
use crate::messages::Topic;
use crate::order::Place;
use crate::session::Session;

/// Timeout for a request that does not specify one. Clients time out after 30 s or more.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(25);

/// Configuration and state shared by all connections of a listener.
#[derive(Debug)]
pub(crate) struct Settings {
    /// Maximum size in bytes of a request, and of the records in one response.
    pub(crate) message_max: usize,
    /// See [`KafkaConfig::auto_create`].
    pub(crate) auto_create: bool,
    /// Deduplicates warnings about invalid client requests.
    pub(crate) complaints: Complaints,
    /// The APIs and versions advertised to clients.
    pub(crate) apis: Vec<Known>,
}

/// Everything that a handler needs besides the request body.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) api: Api,
    pub(crate) settings: Arc<Settings>,
    pub(crate) session: Arc<Session>,
    pub(crate) place: Place,
    /// API version of the request and of its response.
    pub(crate) version: i16,
    /// The caller's identity, with a deadline of [`DEFAULT_REQUEST_TIMEOUT`] after the request started.
    pub(crate) context: RequestContext,
}

impl Call {
    /// Returns the request context with the client's timeout, capped at [`MAX_REQUEST_TIMEOUT`]. Zero, which
    /// some clients send by default, means [`DEFAULT_REQUEST_TIMEOUT`].
    pub(crate) fn within(&self, limit: Duration) -> RequestContext {
        let limit = if limit.is_zero() { ANSWER_WITHIN } else { limit };
        self.context.until(Instant::now() + limit.min(LONGEST))
    }
}

/// Upper bound on the timeout that a client can request.
const LONGEST: Duration = Duration::from_secs(10 * 60);

/// Maximum number of futures that one [`run_concurrently`] call polls at a time.
const PARTS_AT_ONCE: usize = 64;

/// Runs the futures with bounded concurrency and returns their results in input order.
pub(crate) fn in_turn<'a, T: Send + 'a>(
    parts: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let parts = parts.into_iter().enumerate().map(|(at, part)| {
        async move {
            // A request can have many items that complete immediately. Yield periodically so that other tasks
            // are not starved.
            if at % PARTS_AT_ONCE == PARTS_AT_ONCE - 1 {
                tokio::task::yield_now().await;
            }
            part.await
        }
        .boxed()
    });
    let parts: Vec<BoxFuture<'a, T>> = parts.collect();
    stream::iter(parts).buffered(PARTS_AT_ONCE).collect().boxed()
}

/// Runs `handler` for every partition of a request and groups the results by topic, in request order.
pub(crate) async fn each_partition<P: Send, A: Send, F: Future<Output = A> + Send>(
    topics: Vec<Topic<P>>,
    answer: impl Fn(String, P) -> F + Sync,
) -> Vec<Topic<A>> {
    let answer = &answer;
    let topics = topics.into_iter().map(|Topic { name, partitions }| async move {
        let partitions = partitions.into_iter().map(|partition| answer(name.clone(), partition));
        Topic { partitions: in_turn(partitions).await, name }
    });
    in_turn(topics).await
}

/// Groups the partitions of a request by topic and removes duplicates.
pub(crate) fn each_once(topics: Vec<Topic<i32>>) -> BTreeMap<String, BTreeSet<i32>> {
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        partitions.entry(topic.name).or_default().extend(topic.partitions);
    }
    partitions
}

/// Converts a topic name and a Kafka partition index. A negative index maps to `u32::MAX`, which no partition
/// has.
pub(crate) fn partition_of(topic: impl Into<String>, index: i32) -> TopicPartition {
    let partition = PartitionIndex(u32::try_from(index).unwrap_or(u32::MAX));
    TopicPartition { topic: topic.into(), partition }
}

/// Removes duplicates and preserves order. Otherwise a client could get a very large response by repeating a
/// name in a small request.
pub(crate) fn once<T: Ord + Clone>(mut names: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Converts milliseconds from a request to a `Duration`. Negative values become zero.
pub(crate) fn millis(number: i32) -> Duration {
    Duration::from_millis(u64::try_from(number).unwrap_or_default())
}

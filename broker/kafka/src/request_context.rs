//! The per-request state passed to each handler, and helpers that handlers share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::{Api, RequestContext};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt as _};
use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::fetch_session_cache::FetchSessionCache;
use crate::request_header::SupportedApi;
use crate::request_ordering::RequestOrderPosition;
use crate::sequence_gaps::SequenceGaps;
use crate::session::KafkaConnectionSession;
use crate::share_sessions::ShareSessionCache;
use crate::shared_structs::TopicWithPartitions;
use crate::warning_dedup::WarningDeduplicator;

/// Timeout for a request that does not specify one. Clients time out after 30 s or more.
pub(crate) const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// Configuration and state shared by all connections of a listener.
#[derive(Debug)]
pub(crate) struct KafkaListenerState {
    /// Maximum size in bytes of a request, and of the records in one response.
    pub(crate) max_message_bytes: usize,
    /// True if the in-flight budget of a connection can hold a request of twice that size.
    pub(crate) reads_oversized_batches: bool,
    /// See [`KafkaConfig::auto_create`].
    pub(crate) auto_create: bool,
    /// Deduplicates warnings about invalid client requests.
    pub(crate) log_limiter: WarningDeduplicator,
    /// The APIs and versions advertised to clients.
    pub(crate) apis: Vec<SupportedApi>,
    pub(crate) fetch_sessions: Arc<FetchSessionCache>,
    pub(crate) share_sessions: Arc<ShareSessionCache>,
    pub(crate) sequence_gaps: SequenceGaps,
}

/// Everything that a handler needs besides the request body.
#[derive(Debug, Clone)]
pub(crate) struct KafkaRequestContext {
    pub(crate) api: Api,
    pub(crate) settings: Arc<KafkaListenerState>,
    pub(crate) session: Arc<KafkaConnectionSession>,
    pub(crate) sequence: RequestOrderPosition,
    /// API version of the request and of its response.
    pub(crate) version: i16,
    /// The caller's identity, with a deadline of [`DEFAULT_REQUEST_TIMEOUT`] after the request started.
    pub(crate) context: RequestContext,
}

impl KafkaRequestContext {
    /// Returns the request context with the client's timeout, capped at [`MAX_REQUEST_TIMEOUT`]. Zero, which
    /// some clients send by default, means [`DEFAULT_REQUEST_TIMEOUT`].
    pub(crate) fn context_with_timeout(&self, timeout: Duration) -> RequestContext {
        let timeout = if timeout.is_zero() { DEFAULT_REQUEST_TIMEOUT } else { timeout };
        self.context.with_deadline(Instant::now() + timeout.min(MAX_REQUEST_TIMEOUT))
    }
}

/// Upper bound on the timeout that a client can request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Maximum number of futures that one [`run_concurrently`] call polls at a time.
const MAX_CONCURRENCY: usize = 64;

/// Runs the futures with bounded concurrency and returns their results in input order.
pub(crate) fn run_concurrently<'a, T: Send + 'a>(
    tasks: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let tasks = tasks.into_iter().enumerate().map(|(index, task)| {
        async move {
            // A request can have many items that complete immediately. Yield periodically so that other tasks
            // are not starved.
            if index % MAX_CONCURRENCY == MAX_CONCURRENCY - 1 {
                tokio::task::yield_now().await;
            }
            task.await
        }
        .boxed()
    });
    let tasks: Vec<BoxFuture<'a, T>> = tasks.collect();
    stream::iter(tasks).buffered(MAX_CONCURRENCY).collect().boxed()
}

/// Runs `handler` for every partition of a request and groups the results by topic, in request order.
pub(crate) async fn map_partitions<P: Send, A: Send, F: Future<Output = A> + Send>(
    topics: Vec<TopicWithPartitions<P>>,
    handler: impl Fn(String, P) -> F + Sync,
) -> Vec<TopicWithPartitions<A>> {
    let handler = &handler;
    let topics = topics.into_iter().map(|TopicWithPartitions { name, partitions }| async move {
        let partitions = partitions.into_iter().map(|partition| handler(name.clone(), partition));
        TopicWithPartitions { partitions: run_concurrently(partitions).await, name }
    });
    run_concurrently(topics).await
}

/// Groups the partitions of a request by topic and removes duplicates.
pub(crate) fn unique_partitions(topics: Vec<TopicWithPartitions<i32>>) -> BTreeMap<String, BTreeSet<i32>> {
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        partitions.entry(topic.name).or_default().extend(topic.partitions);
    }
    partitions
}

/// Converts a topic name and a Kafka partition index. A negative index maps to `u32::MAX`, which no partition
/// has.
pub fn to_topic_partition(topic: impl Into<String>, index: i32) -> TopicPartition {
    let partition = PartitionIndex(u32::try_from(index).unwrap_or(u32::MAX));
    TopicPartition { topic: topic.into(), partition }
}

/// Removes duplicates and preserves order. Otherwise a client could get a very large response by repeating a
/// name in a small request.
pub(crate) fn deduplicate<T: Ord + Clone>(mut names: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Converts milliseconds from a request to a `Duration`. Negative values become zero.
pub(crate) fn duration_from_ms(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or_default())
}

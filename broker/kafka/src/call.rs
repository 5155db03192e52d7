//! One request on its way to its handler.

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

/// Time for a request that does not say how long its client waits. Clients give up after 30 s or later.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(25);

/// What all connections need to know.
#[derive(Debug)]
pub(crate) struct Settings {
    /// Bytes of one request, and of the records in one answer.
    pub(crate) message_max: usize,
    /// See [`KafkaConfig::auto_create`].
    pub(crate) auto_create: bool,
    /// What was wrong with clients.
    pub(crate) complaints: Complaints,
    /// What clients are told that this broker can do.
    pub(crate) apis: Vec<Known>,
}

/// What a handler has beside the request itself.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) api: Api,
    pub(crate) settings: Arc<Settings>,
    pub(crate) session: Arc<Session>,
    pub(crate) place: Place,
    /// Version of the request, and so of the answer.
    pub(crate) version: i16,
    /// Who asks, until [`ANSWER_WITHIN`] from when it came.
    pub(crate) context: RequestContext,
}

impl Call {
    /// The same for a client that waits for so long, within reason. Zero, which some clients send by default, means [`ANSWER_WITHIN`].
    pub(crate) fn within(&self, limit: Duration) -> RequestContext {
        let limit = if limit.is_zero() { ANSWER_WITHIN } else { limit };
        self.context.until(Instant::now() + limit.min(LONGEST))
    }
}

/// No request takes longer, whatever its client says.
const LONGEST: Duration = Duration::from_secs(10 * 60);

/// Parts of one request that are worked on at a time.
const PARTS_AT_ONCE: usize = 64;

/// Works on the parts of a request, some of them at a time; one result for each, in their order.
pub(crate) fn in_turn<'a, T: Send + 'a>(
    parts: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let parts = parts.into_iter().enumerate().map(|(at, part)| {
        async move {
            // A request may have very many parts that are done at once: others have their turn meanwhile.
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

/// Works on the partitions of a request, and answers by topic as it asked.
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

/// Partitions of a request by their topics, each once.
pub(crate) fn each_once(topics: Vec<Topic<i32>>) -> BTreeMap<String, BTreeSet<i32>> {
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        partitions.entry(topic.name).or_default().extend(topic.partitions);
    }
    partitions
}

/// A partition as clients name it. A number below 0 is one that no partition has.
pub(crate) fn partition_of(topic: impl Into<String>, index: i32) -> TopicPartition {
    let partition = PartitionIndex(u32::try_from(index).unwrap_or(u32::MAX));
    TopicPartition { topic: topic.into(), partition }
}

/// Names of a request, each once: whoever repeats one would get a long answer for a short question.
pub(crate) fn once<T: Ord + Clone>(mut names: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Milliseconds as clients send them; less than none is none.
pub(crate) fn millis(number: i32) -> Duration {
    Duration::from_millis(u64::try_from(number).unwrap_or_default())
}

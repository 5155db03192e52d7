//! Helpers for admin requests that change many resources. The changes run concurrently, so that they share Raft entries
//! and leader elections.

use std::collections::BTreeSet;

use api::TopicDescription;
use wire::api_error::ApiError;

use crate::error_code_mapping::{self, CodeAndMessage, INVALID_REQUEST};
use crate::request_context::{KafkaRequestContext, run_concurrently};
use crate::shared_structs::TopicWithPartitions;

/// Returns the keys that occur more than once.
pub(crate) fn repeated_keys<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeSet<K> {
    let mut seen = BTreeSet::new();
    keys.filter_map(|key| seen.replace(key)).collect()
}

/// Keeps the first item with each key. As in Kafka, an item whose key is repeated comes with an error.
pub(crate) fn reject_repeated<T, K: Ord>(
    items: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Vec<(T, Result<(), CodeAndMessage>)> {
    let (repeated, mut seen) = (repeated_keys(items.iter().map(&key)), BTreeSet::new());
    let check = |item: T| {
        let is_repeated = repeated.contains(&key(&item));
        (
            item,
            if is_repeated {
                Err(invalid_request("the request lists the topic more than once"))
            } else {
                Ok(())
            },
        )
    };
    items.into_iter().filter(|item| seen.insert(key(item))).map(check).collect()
}

pub(crate) fn invalid_request(message: &str) -> CodeAndMessage {
    (INVALID_REQUEST, Some(message.to_owned()))
}

pub(crate) fn to_kafka_error(error: ApiError) -> CodeAndMessage {
    error_code_mapping::code_and_message::<()>(&Err(error))
}

pub(crate) fn describe_topic(call: &KafkaRequestContext, name: &str) -> Result<TopicDescription, ApiError> {
    let described = call.api.topics.describe_topics(&call.context, &[name.to_owned()])?.pop();
    described.map_or_else(|| Ok(TopicDescription::default()), |described| described.result)
}

/// Runs the changes of all partitions under one concurrency limit, and groups their results by topic.
pub(crate) async fn run_partition_changes<A: Send, F: Future<Output = A> + Send>(
    topics: Vec<TopicWithPartitions<F>>,
) -> Vec<TopicWithPartitions<A>> {
    let (mut counts, mut changes) = (Vec::new(), Vec::new());
    for topic in topics {
        counts.push((topic.name, topic.partitions.len()));
        changes.extend(topic.partitions);
    }
    let mut results = run_concurrently(changes).await.into_iter();
    counts
        .into_iter()
        .map(|(name, count)| TopicWithPartitions { name, partitions: results.by_ref().take(count).collect() })
        .collect()
}

//! Resolves start timestamps to offsets for partitions that had no leader when a reader started. Meanwhile
//! the reader serves its other partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Api, ListOffsetsRequest, OffsetItem, OffsetQuery, OffsetSpec, RequestContext};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

/// Backoff before each offset lookup.
const PAUSE: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The outcome of one round of offset lookups.
#[derive(Default)]
pub(super) struct Found {
    /// The resolved partitions and their start offsets.
    pub(super) begun: Vec<(TopicPartition, u64)>,
    /// The error for a partition that could not be resolved.
    pub(super) error: Option<ApiError>,
}

/// Partitions that are waiting for a leader to resolve their start timestamp.
#[derive(Default)]
pub(super) struct Late {
    /// The start timestamp of each partition, as Unix time in milliseconds.
    waiting: BTreeMap<TopicPartition, i64>,
    /// The error last reported to the client, for as long as it persists.
    told: Option<(ErrorCode, String)>,
    asked: Option<BoxFuture<'static, Result<Vec<OffsetItem>, ApiError>>>,
}

impl Late {
    pub(super) fn insert(&mut self, at: TopicPartition, from_ms: i64) {
        self.waiting.insert(at, from_ms);
    }

    pub(super) fn contains(&self, at: &TopicPartition) -> bool {
        self.waiting.contains_key(at)
    }

    pub(super) fn remove(&mut self, at: &TopicPartition) {
        self.waiting.remove(at);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, i64)> {
        self.waiting.iter().map(|(at, from_ms)| (at, *from_ms))
    }

    /// Waits for the next round of lookups. Never completes if no partition is pending.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call continues the in-flight request.
    pub(super) async fn next(&mut self, api: &Api, context: &RequestContext) -> Found {
        if self.waiting.is_empty() {
            return std::future::pending().await;
        }
        let answered = self.asked.get_or_insert_with(|| ask(api, context, &self.waiting)).await;
        self.asked = None;
        let mut found = Found::default();
        match answered {
            Ok(items) => items.into_iter().for_each(|item| self.take(item, &mut found)),
            Err(error) => found.error = Some(error),
        }
        found.error = self.news(found.error);
        found
    }

    /// Returns `error` only if it differs from the previous one, so that the client is notified once.
    pub(super) fn news(&mut self, error: Option<ApiError>) -> Option<ApiError> {
        let now = error.as_ref().map(|error| (error.code, error.message.clone()));
        let is_told = self.told == now;
        self.told = now;
        error.filter(|_| !is_told)
    }

    fn take(&mut self, item: OffsetItem, found: &mut Found) {
        let at = TopicPartition { topic: item.topic, partition: item.partition };
        let is_over = item.result.as_ref().map_or_else(|error| !error.retriable(), |_| true);
        // The partition may have been removed in the meantime.
        if !self.waiting.contains_key(&at) {
            return;
        }
        if is_over {
            self.waiting.remove(&at);
        }
        match item.result {
            Ok(place) => found.begun.push((at, place.offset.0)),
            Err(error) => found.error = Some(error),
        }
    }
}

/// Builds a request for the offsets at the given timestamps.
pub(super) fn at_times(times: &BTreeMap<TopicPartition, i64>) -> ListOffsetsRequest {
    let query = |(at, from_ms): (&TopicPartition, &i64)| OffsetQuery {
        topic: at.topic.clone(),
        partition: at.partition,
        at: OffsetSpec::Timestamp(*from_ms),
    };
    ListOffsetsRequest { queries: times.iter().map(query).collect(), linearizable: false }
}

fn ask(
    api: &Api,
    context: &RequestContext,
    waiting: &BTreeMap<TopicPartition, i64>,
) -> BoxFuture<'static, Result<Vec<OffsetItem>, ApiError>> {
    let (api, context, request) = (api.clone(), context.clone(), at_times(waiting));
    async move {
        tokio::time::sleep(PAUSE).await;
        api.list_offsets(&context.until(Instant::now() + ANSWER_WITHIN), request).await
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_told_once_and_again_when_it_has_changed() {
        let mut late = Late::default();
        let mut told = |text: Option<&str>| {
            let error = text.map(|text| ApiError::new(ErrorCode::NotReady, text));
            late.news(error).map(|error| error.message)
        };
        let texts = [Some("no leader"), Some("no leader"), Some("too slow"), None, Some("too slow")];
        let seen = texts.map(&mut told);
        assert_eq!(seen.map(|text| text.is_some()), [true, false, true, false, true]);
    }
}

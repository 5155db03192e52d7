//! Resolves start timestamps to offsets for partitions that had no leader when a reader started. Meanwhile
//! the reader serves its other partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Api, ListOffsetsRequest, OffsetQuery, OffsetQueryResult, OffsetSpec, RequestContext};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

/// Backoff before each offset lookup.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of one round of offset lookups.
#[derive(Default)]
pub(crate) struct TimestampLookupOutcome {
    /// The resolved partitions and their start offsets.
    pub(crate) start_offsets: Vec<(TopicPartition, u64)>,
    /// The error for a partition that could not be resolved.
    pub(crate) error: Option<ApiError>,
}

/// Partitions that are waiting for a leader to resolve their start timestamp.
#[derive(Default)]
pub(crate) struct PendingTimestampLookups {
    /// The start timestamp of each partition, as Unix time in milliseconds.
    timestamps: BTreeMap<TopicPartition, i64>,
    /// The error last reported to the client, for as long as it persists.
    last_error: Option<(ErrorCode, String)>,
    in_flight: Option<BoxFuture<'static, Result<Vec<OffsetQueryResult>, ApiError>>>,
}

impl PendingTimestampLookups {
    pub(crate) fn insert(&mut self, tp: TopicPartition, from_ms: i64) {
        self.timestamps.insert(tp, from_ms);
    }

    pub(crate) fn contains(&self, tp: &TopicPartition) -> bool {
        self.timestamps.contains_key(tp)
    }

    pub(crate) fn remove(&mut self, tp: &TopicPartition) {
        self.timestamps.remove(tp);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, i64)> {
        self.timestamps.iter().map(|(tp, from_ms)| (tp, *from_ms))
    }

    /// Waits for the next round of lookups. Never completes if no partition is pending.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call continues the in-flight request.
    pub(crate) async fn next(&mut self, api: &Api, context: &RequestContext) -> TimestampLookupOutcome {
        if self.timestamps.is_empty() {
            return std::future::pending().await;
        }
        let response =
            self.in_flight.get_or_insert_with(|| lookup_after_backoff(api, context, &self.timestamps)).await;
        self.in_flight = None;
        let mut resolved = TimestampLookupOutcome::default();
        match response {
            Ok(items) => items.into_iter().for_each(|item| self.apply_result(item, &mut resolved)),
            Err(error) => resolved.error = Some(error),
        }
        resolved.error = self.dedup_error(resolved.error);
        resolved
    }

    /// Returns `error` only if it differs from the previous one, so that the client is notified once.
    pub(crate) fn dedup_error(&mut self, error: Option<ApiError>) -> Option<ApiError> {
        let current = error.as_ref().map(|error| (error.code, error.message.clone()));
        let is_duplicate = self.last_error == current;
        self.last_error = current;
        error.filter(|_| !is_duplicate)
    }

    fn apply_result(&mut self, item: OffsetQueryResult, resolved: &mut TimestampLookupOutcome) {
        let tp = TopicPartition { topic: item.topic, partition: item.partition };
        let is_final = item.result.as_ref().map_or_else(|error| !error.retriable(), |_| true);
        // The partition may have been removed in the meantime.
        if !self.timestamps.contains_key(&tp) {
            return;
        }
        if is_final {
            self.timestamps.remove(&tp);
        }
        match item.result {
            Ok(position) => resolved.start_offsets.push((tp, position.offset.0)),
            Err(error) => resolved.error = Some(error),
        }
    }
}

/// Builds a request for the offsets at the given timestamps.
pub(crate) fn offsets_for_times(times: &BTreeMap<TopicPartition, i64>) -> ListOffsetsRequest {
    let query = |(tp, from_ms): (&TopicPartition, &i64)| OffsetQuery {
        topic: tp.topic.clone(),
        partition: tp.partition,
        spec: OffsetSpec::Timestamp(*from_ms),
    };
    ListOffsetsRequest { queries: times.iter().map(query).collect(), linearizable: false }
}

fn lookup_after_backoff(
    api: &Api,
    context: &RequestContext,
    timestamps: &BTreeMap<TopicPartition, i64>,
) -> BoxFuture<'static, Result<Vec<OffsetQueryResult>, ApiError>> {
    let (api, context, request) = (api.clone(), context.clone(), offsets_for_times(timestamps));
    async move {
        tokio::time::sleep(RETRY_BACKOFF).await;
        api.records.list_offsets(&context.with_deadline(Instant::now() + REQUEST_TIMEOUT), request).await
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_reported_again_only_after_it_changes() {
        let mut seeks = PendingTimestampLookups::default();
        let mut report = |text: Option<&str>| {
            let error = text.map(|text| ApiError::new(ErrorCode::NotReady, text));
            seeks.dedup_error(error).map(|error| error.message)
        };
        let texts = [Some("no leader"), Some("no leader"), Some("too slow"), None, Some("too slow")];
        let seen = texts.map(&mut report);
        assert_eq!(seen.map(|text| text.is_some()), [true, false, true, false, true]);
    }
}

//! Helpers that several resources share: topic lookup, parsing of log positions, and suggestions for
//! misspelled names.

use std::time::Duration;

use api::{Api, ListOffsetsRequest, OffsetQuery, OffsetSpec, RequestContext, ResetTarget, TopicDescription};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::place::{LogPosition, PlaceError};

use crate::problem_json::HttpProblem;

/// Minimum Jaro-Winkler similarity for a name to be suggested.
const MIN_SIMILARITY: f64 = 0.8;
/// Longer names get no suggestion. The comparison time grows with the length, and it blocks the thread.
const MAX_SUGGESTION_INPUT_BYTES: usize = 100;

/// Returns the known name that is most similar to `name`, if it is similar enough.
pub(crate) fn closest_match<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    if name.len() > MAX_SUGGESTION_INPUT_BYTES {
        return None;
    }
    let scores = known.iter().map(|known| (strsim::jaro_winkler(name, known), *known));
    let best = scores.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (best.0 >= MIN_SIMILARITY).then_some(best.1)
}

/// Parses a log position such as `earliest`, `-100` or `@-15m`.
pub(crate) fn parse_position(text: &str) -> Result<LogPosition, HttpProblem> {
    super::warning_header::warn(wire::units::month_warning(text));
    text.parse().map_err(|error: PlaceError| {
        let hint = match add_missing_time_prefix(text) {
            Some(time) => format!("prefix a time with @: {time}"),
            None => "use a position such as earliest, -100 or @-15m".to_owned(),
        };
        HttpProblem::invalid(error.to_string(), hint)
    })
}

/// If `text` is a time that lacks its `@` prefix, returns it with the prefix.
pub(crate) fn add_missing_time_prefix(text: &str) -> Option<String> {
    let time = format!("@{text}");
    time.parse::<LogPosition>().is_ok().then_some(time)
}

/// Returns the cluster time `ms` milliseconds ago.
pub(crate) fn timestamp_ago(api: &Api, ms: u64) -> i64 {
    api.access.now_ms().saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX))
}

/// Parses the target of an offset reset.
pub(crate) fn parse_reset_target(api: &Api, text: &str) -> Result<ResetTarget, HttpProblem> {
    Ok(match parse_position(text)? {
        LogPosition::Earliest => ResetTarget::Earliest,
        LogPosition::Latest => ResetTarget::Latest,
        LogPosition::Offset(offset) => ResetTarget::Offset(Offset(offset)),
        LogPosition::Before(count) => ResetTarget::BeforeEnd(count),
        LogPosition::Time(ms) => ResetTarget::TimestampMs(ms),
        LogPosition::Ago(ms) => ResetTarget::TimestampMs(timestamp_ago(api, ms)),
    })
}

/// Parses a time in the position syntax, and returns it as Unix time in milliseconds.
pub(crate) fn parse_timestamp(api: &Api, text: &str) -> Result<i64, HttpProblem> {
    match parse_position(text)? {
        LogPosition::Time(ms) => Ok(ms),
        LogPosition::Ago(ms) => Ok(timestamp_ago(api, ms)),
        _ => Err(HttpProblem::invalid("expected a time", "use a time such as @-15m or @2026-11-20T10:00Z")),
    }
}

/// Describes a topic, even if it was just created through another broker.
pub(crate) async fn find_topic(
    api: &Api,
    context: &RequestContext,
    name: &str,
) -> Result<TopicDescription, ApiError> {
    let names = [name.to_owned()];
    let describe =
        || api.topics.describe_topics(context, &names)?.into_iter().next().ok_or_else(missing_result)?.result;
    let found = describe();
    if found.is_ok() {
        return found;
    }
    // Querying an unknown partition makes this broker catch up with the metadata.
    let first =
        OffsetQuery { topic: name.to_owned(), partition: PartitionIndex(0), spec: OffsetSpec::Latest };
    api.records
        .list_offsets(context, ListOffsetsRequest { queries: vec![first], linearizable: false })
        .await?;
    describe()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The internal error for a response that has fewer results than the request had items.
pub(crate) fn missing_result() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the response is missing a result")
}

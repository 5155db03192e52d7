//! What more than one resource looks up: topics, places in a log, and names that were misspelt.

use std::time::Duration;

use api::{Api, ListOffsetsRequest, OffsetQuery, OffsetSpec, RequestContext, ResetTarget, TopicDescription};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::place::{Place, PlaceError};

use crate::problem::Problem;

/// How alike two names must be for one to be taken for the other, misspelt.
const ALIKE: f64 = 0.8;
/// No misspelt name is longer. Comparing takes as long as the name is, and nothing else is served by this thread meanwhile.
const MISSPELT_BYTES_MAX: usize = 100;

/// The known name that an unknown one is likely to stand for.
pub(super) fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    if name.len() > MISSPELT_BYTES_MAX {
        return None;
    }
    let alike = known.iter().map(|known| (strsim::jaro_winkler(name, known), *known));
    let best = alike.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (best.0 >= ALIKE).then_some(best.1)
}

/// A place in a log, as people write it.
pub(super) fn place(text: &str) -> Result<Place, Problem> {
    text.parse().map_err(|error: PlaceError| {
        let hint = match unmarked_time(text) {
            Some(time) => format!("prefix a time with @: {time}"),
            None => "use a position such as earliest, -100 or @-15m".to_owned(),
        };
        Problem::invalid(error.to_string(), hint)
    })
}

/// A time whose `@` was forgotten, with it.
pub(super) fn unmarked_time(text: &str) -> Option<String> {
    let time = format!("@{text}");
    time.parse::<Place>().is_ok().then_some(time)
}

/// The time that was so many ms ago, by the brokers' clocks.
pub(super) fn ago(api: &Api, ms: u64) -> i64 {
    api.now_ms().saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX))
}

/// Where a group shall go on.
pub(super) fn target(api: &Api, text: &str) -> Result<ResetTarget, Problem> {
    Ok(match place(text)? {
        Place::Earliest => ResetTarget::Earliest,
        Place::Latest => ResetTarget::Latest,
        Place::Offset(offset) => ResetTarget::Offset(Offset(offset)),
        Place::Before(count) => ResetTarget::BeforeEnd(count),
        Place::Time(ms) => ResetTarget::TimestampMs(ms),
        Place::Ago(ms) => ResetTarget::TimestampMs(ago(api, ms)),
    })
}

/// A time, as it stands in places. Unit: ms since 1970.
pub(super) fn time(api: &Api, text: &str) -> Result<i64, Problem> {
    match place(text)? {
        Place::Time(ms) => Ok(ms),
        Place::Ago(ms) => Ok(ago(api, ms)),
        _ => Err(Problem::invalid("expected a time", "use a time such as @-15m or @2026-11-20T10:00Z")),
    }
}

/// A topic by name, also one that another broker created a moment ago.
pub(super) async fn topic(
    api: &Api,
    context: &RequestContext,
    name: &str,
) -> Result<TopicDescription, ApiError> {
    let names = [name.to_owned()];
    let look = || api.describe_topics(context, &names)?.into_iter().next().ok_or_else(nothing)?.result;
    let found = look();
    if found.is_ok() {
        return found;
    }
    // Asked for a partition that it does not know, the broker catches up with the metadata.
    let first = OffsetQuery { topic: name.to_owned(), partition: PartitionIndex(0), at: OffsetSpec::Latest };
    api.list_offsets(context, ListOffsetsRequest { queries: vec![first], linearizable: false }).await?;
    look()
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The broker gave fewer answers than there were questions.
pub(super) fn nothing() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the response is missing a result")
}

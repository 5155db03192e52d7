//! The options of a read request (start position, filters and limit), and the read session that applies them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::{Api, RequestContext, TopicDescription, parse_filter};
use bytes::Bytes;
use engine::queue;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::place::LogPosition;
use wire::record::is_null;

use super::cursor::{CursorTracker, ResumeCursor};
use super::multi_partition_reader::{MultiPartitionReader, ReadEvent, StartPosition};
use crate::problem_json::HttpProblem;
use crate::rest::framework::argument_lookup;
use crate::rest::framework::operation_definition::{REQUEST_TIMEOUT, RestRequest};
use crate::rest::framework::query_params::{ParameterSpec, ValidatedQueryParams, quote_input};
use crate::rest::record_json::RecordWithTopicPartition;
use crate::rest::schema_conversion::RecordDecoder;

/// Approximate number of record bytes serialized at a time. If the client stops reading, the rest stays in
/// binary form, which is smaller.
const CHUNK_BYTES: usize = 256 << 10;
/// Upper bound on the `wait` parameter.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(20);
/// Maximum number of partitions that a reader reads from one topic. Limited because a cursor lists all of
/// them.
const PARTITIONS_MAX: usize = 1_000;
/// A stream sends a keep-alive after this long without records. The broker detects a disconnected client only
/// by writing to it.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Backoff before another attempt to open a read session.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) const PARTITION: ParameterSpec =
    ParameterSpec::number("partition", 0, 9_999, "Read only this partition; can be repeated").repeated();
pub(crate) const KEY: ParameterSpec = ParameterSpec::text("key", "Return only records with this key");
pub(crate) const HEADER: ParameterSpec = ParameterSpec::text(
    "header",
    "Return only records with this header, given as `name` or `name:value`. If repeated, all must match",
)
.repeated();
pub(crate) const CONTAINS: ParameterSpec =
    ParameterSpec::text("contains", "Return only records whose value contains this text");
pub(crate) const TEXT: ParameterSpec = ParameterSpec::text(
    "text",
    "Return only records that contain all of these words in their key, value or headers, ignoring \
         case. A number does not match inside a longer number",
);
pub(crate) const FILTER: ParameterSpec = ParameterSpec::text(
    "filter",
    "Return only records that match this expression. It uses the queue filter syntax and can also \
         refer to JSON fields: `value.order = 4711 and key ~ \"shop-*\"`",
);

/// The record filters of a read request.
#[derive(Debug, Default)]
pub(crate) struct RecordFilter {
    key: Option<String>,
    headers: Vec<(String, Option<String>)>,
    contains: Option<String>,
    text: Option<String>,
    expression: Option<queue::Filter>,
}

impl RecordFilter {
    /// Parses the filter parameters.
    pub(crate) fn from_query(query: &ValidatedQueryParams) -> Result<Self, HttpProblem> {
        let header = |text: &str| match text.split_once(':') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        let expression = query.text("filter").map(queue::Filter::from_search).transpose();
        Ok(Self {
            key: query.text_allow_empty("key").map(str::to_owned),
            headers: query.all("header").map(header).collect(),
            contains: query.text("contains").map(str::to_owned),
            text: query.text("text").map(str::to_owned),
            expression: expression
                .map_err(|error| ApiError::new(ErrorCode::InvalidFilter, error.to_string()))?,
        })
    }

    /// A decoded value is matched as JSON. The text search also uses a decoded key.
    pub(crate) fn matches(
        &self,
        RecordWithTopicPartition { record, decoded, .. }: &RecordWithTopicPartition,
    ) -> bool {
        let key = decoded.key_json.as_ref().map(|json| json.get().as_bytes()).or(record.key.as_deref());
        let value = decoded.value_json.as_ref().map(|json| json.get().as_bytes()).or(record.value.as_deref());
        let equals = |bytes: &Bytes, text: &String| bytes == text.as_bytes() && !is_null(bytes);
        let has_header = |(name, value): &(String, Option<String>)| {
            let header_matches = |found: &&(String, Bytes)| {
                found.0 == *name && value.as_ref().is_none_or(|value| equals(&found.1, value))
            };
            record.headers.iter().any(|found| header_matches(&found))
        };
        let text = value.and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default();
        self.key
            .as_ref()
            .is_none_or(|key| record.key.as_ref().is_some_and(|record_key| equals(record_key, key)))
            && self.headers.iter().all(has_header)
            && self.contains.as_ref().is_none_or(|needle| text.contains(needle.as_str()))
            && self.text.as_ref().is_none_or(|needle| {
                let values = || record.headers.iter().map(|(_, value)| value.as_ref());
                let texts = || key.into_iter().chain(value).chain(values());
                needle.split_whitespace().all(|word| texts().any(|text| contains_term(text, word.as_bytes())))
            })
            && self.expression.as_ref().is_none_or(|expression| {
                expression.matches_with_value(record.key.as_deref(), &record.headers, value)
            })
    }
}

/// Returns true if `text` contains `needle`, ignoring ASCII case. A number does not match inside a longer
/// number.
fn contains_term(text: &[u8], needle: &[u8]) -> bool {
    let is_digit = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_digit);
    let splits_number = |index: usize, other: Option<&u8>| is_digit(needle.get(index)) && is_digit(other);
    text.windows(needle.len().max(1)).enumerate().any(|(index, window)| {
        window.eq_ignore_ascii_case(needle)
            && !splits_number(0, index.checked_sub(1).and_then(|before| text.get(before)))
            && !splits_number(needle.len() - 1, text.get(index + needle.len()))
    })
}

/// The parsed options of a read request. They are kept so that opening the session can be retried.
pub(crate) struct ReadOptions {
    api: Api,
    context: RequestContext,
    topic: String,
    query: ValidatedQueryParams,
    start: StartPosition,
    to: Option<LogPosition>,
    wait: Duration,
    is_live: bool,
    filter: Option<Arc<queue::Filter>>,
    decoder: RecordDecoder,
}

/// A reader together with the client's filter, limit and cursor.
pub(crate) struct ReadSession {
    pub(crate) reader: MultiPartitionReader,
    /// Records that were fetched but not returned yet.
    records: VecDeque<RecordWithTopicPartition>,
    records_memory: Option<api::ResponseReservation>,
    /// The position after the last record that was returned or filtered out.
    pub(crate) cursor_tracker: CursorTracker,
    pub(crate) filter: RecordFilter,
    pub(crate) decoder: RecordDecoder,
    pub(crate) limit: Option<usize>,
    pub(crate) wait: Duration,
}

impl ReadSession {
    /// Advances the cursor past the records that the leaders filtered out. Call it only when all fetched
    /// records have been returned.
    pub(crate) fn skip_filtered(&mut self) {
        if self.reader.filter.is_some() {
            self.cursor_tracker.advance_to(self.reader.cursor());
        }
    }

    /// Like [`MultiPartitionReader::next`], but returns the records in chunks of about `CHUNK_BYTES`.
    pub(crate) async fn next(&mut self, deadline: Instant) -> Result<ReadEvent, ApiError> {
        if self.records.is_empty() {
            (self.records, self.records_memory) = (VecDeque::new(), None);
            self.skip_filtered();
            match self.reader.next(deadline).await? {
                ReadEvent::Records(records) => {
                    self.records_memory = self.reader.charge_records(&records);
                    self.records = records.into();
                }
                other => return Ok(other),
            }
        }
        let (mut count, mut bytes) = (0, 0);
        while bytes < CHUNK_BYTES
            && let Some(record) = self.records.get(count)
        {
            bytes += record.estimated_size();
            count += 1;
        }
        Ok(ReadEvent::Records(self.decoder.decode_chunk(&mut self.records, count).await))
    }
}

/// Determines the start position: `last_event_id` if given, otherwise `from`, otherwise `default_position`.
pub(crate) fn parse_start(
    last_event_id: Option<&str>,
    from: Option<&str>,
    default_position: LogPosition,
) -> Result<StartPosition, HttpProblem> {
    match last_event_id.or(from) {
        None => Ok(StartPosition::At(default_position)),
        Some(text) if last_event_id.is_some() || ResumeCursor::is_cursor(text) => {
            Ok(StartPosition::After(text.parse()?))
        }
        Some(text) => Ok(StartPosition::At(argument_lookup::parse_position(text)?)),
    }
}

/// Removes the partitions of `topic` that the `partition` parameters do not select.
pub(crate) fn retain_requested_partitions(
    topic: &mut TopicDescription,
    query: &ValidatedQueryParams,
) -> Result<(), HttpProblem> {
    let requested: Vec<u32> = query.all("partition").filter_map(|text| text.parse().ok()).collect();
    if let Some(missing) = requested
        .iter()
        .find(|requested| topic.partitions.iter().all(|partition| partition.index.0 != **requested))
    {
        let message = format!("topic {:?} has no partition {missing}", topic.name);
        return Err(ApiError::new(ErrorCode::UnknownPartition, message).into());
    }
    topic.partitions.retain(|partition| requested.is_empty() || requested.contains(&partition.index.0));
    Ok(())
}

/// Returns the partitions of `topic`, or an error if there are too many for one reader.
pub(crate) fn partitions_of(topic: &TopicDescription) -> Result<Vec<TopicPartition>, HttpProblem> {
    if topic.partitions.len() > PARTITIONS_MAX {
        let message = format!(
            "cannot read more than {PARTITIONS_MAX} partitions at once: topic {} has {}",
            topic.name,
            topic.partitions.len()
        );
        return Err(HttpProblem::invalid(message, "select the partitions to read: partition=0&partition=1"));
    }
    let to_topic_partition = |index| TopicPartition { topic: topic.name.clone(), partition: index };
    Ok(topic.partitions.iter().map(|partition| to_topic_partition(partition.index)).collect())
}

impl ReadOptions {
    /// Parses the options from the request.
    pub(crate) fn from_request(req: &RestRequest, is_live: bool) -> Result<Self, HttpProblem> {
        let query = &req.query;
        let last_event_id = req.header("last-event-id").or(query.text("last_event_id"));
        let default_position = if is_live { LogPosition::Latest } else { LogPosition::Earliest };
        let start = parse_start(last_event_id, query.text("from"), default_position)?;
        crate::rest::framework::warning_header::warn(
            query.text("wait").and_then(wire::units::duration_warning),
        );
        let wait = match query.text("wait") {
            None => Duration::ZERO,
            Some(text) => wire::units::parse_duration(text).ok_or_else(|| {
                HttpProblem::invalid(
                    format!("invalid value for wait: {}", quote_input(text)),
                    "use a duration such as 5s",
                )
            })?,
        };
        let to = match query.text("to") {
            Some(text) => Some(argument_lookup::parse_position(text)?),
            // Without `wait`, read only up to the current end of the log.
            None if !is_live && wait.is_zero() => Some(LogPosition::Latest),
            None => None,
        };
        if let (StartPosition::At(from), Some(to)) = (&start, to)
            && from.is_behind(to)
        {
            return Err(HttpProblem::invalid(
                "invalid range: the `to` position is before the `from` position",
                "swap `from` and `to`",
            ));
        }
        RecordFilter::from_query(query)?;
        // The leaders apply the filter if they can. An expression that refers to values is evaluated here.
        let filter = parse_filter(query.text("filter").unwrap_or_default()).ok().flatten();
        let (api, context, query) = (req.api.clone(), req.context.clone(), query.clone());
        let (topic, decoder) = (req.path_param("topic"), RecordDecoder::from_request(req));
        Ok(Self { api, context, topic, query, start, to, wait, is_live, filter, decoder })
    }

    /// Resolves the start offsets and opens a read session. Can be retried after a failure.
    pub(crate) async fn open_session(&self) -> Result<ReadSession, HttpProblem> {
        let Self { api, query, .. } = self;
        let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
        let mut topic = argument_lookup::find_topic(api, &context, &self.topic).await?;
        api.records.authorize_fetch(&context, &topic.name)?;
        retain_requested_partitions(&mut topic, query)?;
        let mut reader = MultiPartitionReader::new(api.clone(), context);
        reader.filter.clone_from(&self.filter);
        let partitions = partitions_of(&topic)?;
        if self.is_live && self.to.is_none() {
            reader.follow(&partitions, &self.start).await?;
            if query.text("partition").is_none() {
                reader.follow_new_partitions();
            }
        } else {
            reader.add(&partitions, &self.start, self.to).await?;
        }
        let (cursor_tracker, filter) =
            (CursorTracker::new(reader.cursor()), RecordFilter::from_query(query)?);
        let (records, limit) = (VecDeque::new(), query.count("limit"));
        let (decoder, wait) = (self.decoder.clone(), self.wait.min(WAIT_MAX));
        Ok(ReadSession {
            reader,
            records,
            records_memory: None,
            cursor_tracker,
            filter,
            decoder,
            limit,
            wait,
        })
    }

    /// Returns the cluster time, as Unix time in milliseconds.
    pub(crate) fn now_ms(&self) -> i64 {
        self.api.access.now_ms()
    }

    /// Waits before a retry. Returns false if the broker is stopping or has withdrawn.
    pub(crate) async fn backoff(&self) -> bool {
        tokio::select! {
            () = tokio::time::sleep(RETRY_BACKOFF) => true,
            () = self.api.access.stopping() => false,
            () = self.api.access.wait_until_withdrawn() => false,
        }
    }

    /// Replaces a `latest` start position with the timestamp `ms`, so that a retry does not miss the records
    /// written since the first attempt.
    pub(crate) fn pin_start_time(&mut self, ms: i64) {
        if let StartPosition::At(LogPosition::Latest) = self.start {
            self.start = StartPosition::At(LogPosition::Time(ms));
        }
    }
}

/// Counts one record against the limit. Returns true if the limit has been reached.
pub(crate) fn count_toward_limit(remaining: &mut Option<usize>) -> bool {
    if let Some(remaining) = remaining {
        *remaining = remaining.saturating_sub(1);
    }
    *remaining == Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_does_not_match_inside_longer_number() {
        let found = |text: &str, needle: &str| contains_term(text.as_bytes(), needle.as_bytes());
        for text in ["4711", "{\"order\":4711}", "47110, 4711", "order-4711b"] {
            assert!(found(text, "4711"), "{text}");
        }
        for text in ["47116", "14711", "471", ""] {
            assert!(!found(text, "4711"), "{text}");
        }
        assert!(found("two Coffees", "coffee") && !found("tea", "coffee"));
    }
}

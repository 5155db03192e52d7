//! REST operations that list, read and discard the quarantined segments in remote storage.

use api::{QuarantinedChunk, QuarantinedSegment};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use wire::api_error::ApiError;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, Marker, decode_records, read_marker, split_batches};

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::record_json::RecordContentDocument;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

/// A page ends with the batch that reaches this size after decompression.
const PAGE_BYTES: usize = 4 << 20;
const RECORD_OVERHEAD_BYTES: usize = 200;
/// A cursor is the position of a chunk times this number, plus the position of a batch in that chunk.
const CURSORS_PER_CHUNK: usize = 1_000_000;
const READ_PARAMETERS: &[ParameterSpec] =
    &[ParameterSpec::number("cursor", 0, 1 << 48, "The `next_cursor` of the previous page")];

operations! {
    "GET /api/v1/quarantined-segments" "List the quarantined segments in remote storage" => new(list);
    "GET /api/v1/quarantined-segments/{id}/messages" "Read the records of a quarantined segment"
        => new(read), parameters(READ_PARAMETERS), long_timeout();
    "DELETE /api/v1/quarantined-segments/{id}" "Remove a segment from the quarantine, and delete it unless this \
        cluster uses it"
        => new(discard), long_timeout();
}

/// The quarantined segments of the cluster.
#[derive(Serialize, JsonSchema)]
struct QuarantinedSegmentList {
    /// The segments.
    segments: Vec<QuarantinedSegmentDocument>,
}

document! {
    /// A remote segment with records that the log of this cluster, or of a copy of it, lacks.
    #[schemars(rename = "QuarantinedSegment")]
    struct QuarantinedSegmentDocument from segment: QuarantinedSegment {
        /// The topic ID, the partition and the name of the segment's directory, joined by `_`.
        id: String = segment.id.to_string(),
        /// The topic name, or null if it is unknown.
        topic: Option<String> = segment.topic,
        /// The partition index.
        partition: u32 = segment.id.partition.partition.0,
        /// The first offset.
        start_offset: u64 = segment.id.name.base.0,
        /// The offset after the last record.
        end_offset: u64 = segment.id.name.next.0,
    }
}

/// One page of a quarantined segment.
#[derive(Serialize, JsonSchema)]
struct QuarantinedMessagePage {
    /// The records and transaction markers, in offset order.
    messages: Vec<QuarantinedMessage>,
    /// The `cursor` of the next page, or null after the last page.
    next_cursor: Option<usize>,
    /// One error for each corrupt batch that the page omits.
    errors: Vec<String>,
}

/// A record or a transaction marker.
#[derive(Serialize, JsonSchema)]
struct QuarantinedMessage {
    /// The offset in the log from which the segment was uploaded.
    offset: u64,
    /// The record timestamp, as Unix time in milliseconds.
    timestamp_ms: i64,
    /// The producer ID, if this is part of a transaction. That producer's next marker has the outcome.
    transaction_producer_id: Option<u64>,
    /// `commit` or `abort` for a transaction marker, and null for a record.
    marker: Option<&'static str>,
    #[serde(flatten)]
    content: RecordContentDocument,
}

/// The result of removing a segment from the quarantine.
#[derive(Serialize, JsonSchema)]
struct DiscardedSegment {
    /// False if the objects were kept because this cluster uses them.
    deleted: bool,
}

async fn list(req: RestRequest) -> Result<JsonResponse<QuarantinedSegmentList>, HttpProblem> {
    let segments = req.api.topics.list_quarantined_segments(&req.context).await?;
    Ok(QuarantinedSegmentList { segments: segments.into_iter().map(Into::into).collect() }.into())
}

async fn read(req: RestRequest) -> Result<JsonResponse<QuarantinedMessagePage>, HttpProblem> {
    let cursor = usize::try_from(req.query.number("cursor").unwrap_or(0)).unwrap_or(usize::MAX);
    let (id, position) = (req.path_param("id"), cursor / CURSORS_PER_CHUNK);
    let chunk = req.api.topics.read_quarantined_segment(&req.context, id, position).await?;
    Ok(decode_page(chunk, cursor).into())
}

fn decode_page(chunk: QuarantinedChunk, cursor: usize) -> QuarantinedMessagePage {
    let (mut bytes, skipped) = (0, cursor % CURSORS_PER_CHUNK);
    let next_cursor = chunk.has_more.then(|| cursor - skipped + CURSORS_PER_CHUNK);
    let mut page = QuarantinedMessagePage { messages: Vec::new(), next_cursor, errors: Vec::new() };
    for (position, batch) in split_batches(chunk.batches).skip(skipped).enumerate() {
        if bytes >= PAGE_BYTES {
            page.next_cursor = Some(cursor + position);
            break;
        }
        let decoded = batch
            .map_err(ApiError::from)
            .and_then(|(header, batch)| decode_batch(&header, &batch, &mut page.messages));
        bytes += decoded.unwrap_or_else(|error| {
            page.errors.push(error.to_string());
            RECORD_OVERHEAD_BYTES
        });
    }
    page
}

/// Appends the records of a batch to `messages`, and returns their approximate size.
fn decode_batch(
    header: &BatchHeader,
    batch: &Bytes,
    messages: &mut Vec<QuarantinedMessage>,
) -> Result<usize, ApiError> {
    let marker = header.is_control().then(|| read_marker(batch)).transpose()?;
    let producer = header.is_transactional().then_some(header.producer_id.cast_unsigned());
    let mut bytes = 0;
    for record in decode_records(batch, INFLATED_BYTES_MAX)? {
        let fields = record.key.iter().chain(&record.value).map(Bytes::len);
        let headers = record.headers.iter().map(|(name, value)| name.len() + value.len());
        bytes += RECORD_OVERHEAD_BYTES + fields.chain(headers).sum::<usize>();
        messages.push(QuarantinedMessage {
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            transaction_producer_id: producer,
            marker: marker.map(|marker| if marker == Marker::Abort { "abort" } else { "commit" }),
            content: RecordContentDocument::new(record.key.as_ref(), record.value.as_ref(), &record.headers),
        });
    }
    Ok(bytes)
}

async fn discard(req: RestRequest) -> Result<JsonResponse<DiscardedSegment>, HttpProblem> {
    let deleted = req.api.topics.discard_quarantined_segment(&req.context, req.path_param("id")).await?;
    Ok(DiscardedSegment { deleted }.into())
}

//! Converts the keys and values of records between JSON and the formats of the schema registry.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, LazyLock};

use api::{Api, RequestContext, UnencodedRecord};
use bytes::Bytes;
use engine::runtime::{MemoryLimit, memory_limit, worker_count};
use schema_formats::{Frame, KEY_SCHEMA_HEADER, Schema, SchemaId, VALUE_SCHEMA_HEADER};
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::is_null;

use super::framework::operation_definition::{REQUEST_TIMEOUT, RestRequest};
use super::framework::query_params::ParameterSpec;
use super::record_json::{DecodedFields, RecordWithTopicPartition};

pub(crate) const DECODE: ParameterSpec = ParameterSpec::flag(
    "decode",
    "Add `key_json` and `value_json` to records that were written with a schema of the registry",
);

/// Number of fetched records to decode at a time, so that a reader that stops early wastes little work.
pub(crate) const DECODE_CHUNK_RECORDS: usize = 256;
/// Maximum output of one conversion. Field names and defaults can make it much larger than the input.
const MAX_OUTPUT_BYTES: usize = 64 << 20;

/// Limits the threads, and so the CPU and memory, that conversions use in this process.
static CONVERSION_PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(max_concurrent_conversions(worker_count(), &memory_limit())));

/// Allows four conversions, or one per two workers as far as their output fits into a sixteenth of the
/// memory.
fn max_concurrent_conversions(workers: usize, memory: &MemoryLimit) -> usize {
    (memory.fraction(16, usize::MAX) / MAX_OUTPUT_BYTES).min(workers / 2).max(4)
}

/// Decodes records with the schemas that a client may read. Does nothing unless the client asked for it.
#[derive(Clone)]
pub(crate) struct RecordDecoder(Option<(Api, RequestContext)>);

/// The key, the value and the headers of a record.
pub(crate) type RecordParts<'a> = (&'a Option<Bytes>, &'a Option<Bytes>, &'a [(String, Bytes)]);

/// A key or value whose schema is known.
struct FramedData {
    data: Bytes,
    header: Option<Bytes>,
    schema: (u32, Arc<Schema>),
}

impl RecordDecoder {
    pub(crate) fn from_request(req: &RestRequest) -> Self {
        Self(req.query.flag(DECODE.name).then(|| (req.api.clone(), req.context.clone())))
    }

    /// Removes and decodes up to `max_records` of `pending`, and at least one if there is any. Records beyond the
    /// output limit remain for the next call, so that a filter never sees them undecoded.
    pub(crate) async fn decode_chunk(
        &self,
        pending: &mut VecDeque<RecordWithTopicPartition>,
        max_records: usize,
    ) -> Vec<RecordWithTopicPartition> {
        if self.0.is_none() {
            return pending.drain(..max_records.min(pending.len())).collect();
        }
        let parts = pending
            .iter()
            .take(max_records)
            .map(|found| (&found.record.key, &found.record.value, &found.record.headers[..]))
            .collect();
        let decoded = self.decode_prefix(parts).await;
        let mut chunk: Vec<_> = pending.drain(..decoded.len()).collect();
        chunk.iter_mut().zip(decoded).for_each(|(record, decoded)| record.decoded = decoded);
        chunk
    }

    /// Returns the decoded fields of each record. They are empty for data that cannot be decoded, because any
    /// binary data can look as if it had a schema id.
    pub(crate) async fn decode(&self, records: Vec<RecordParts<'_>>) -> Vec<DecodedFields> {
        let count = records.len();
        let mut decoded = self.decode_prefix(records).await;
        decoded.resize(count, DecodedFields::default());
        decoded
    }

    /// Like [`Self::decode`], but ends with the record that reaches the output limit.
    async fn decode_prefix(&self, records: Vec<RecordParts<'_>>) -> Vec<DecodedFields> {
        let undecoded = vec![DecodedFields::default(); records.len()];
        let Some((api, context)) = &self.0 else { return undecoded };
        let context = context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
        let mut schemas: HashMap<SchemaId, Option<(u32, Arc<Schema>)>> = HashMap::new();
        let mut framed = Vec::with_capacity(2 * records.len());
        for (key, value, headers) in records {
            for (data, header) in [(key, KEY_SCHEMA_HEADER), (value, VALUE_SCHEMA_HEADER)] {
                let header = headers.iter().rfind(|(name, _)| name == header).map(|(_, value)| value.clone());
                let header = header.filter(|value| !is_null(value));
                let id = data.as_ref().and_then(|data| Some(Frame::parse(data, header.as_deref()).ok()?.id));
                if let Some(id) = id.filter(|id| !schemas.contains_key(id)) {
                    schemas.insert(id, api.schemas.parsed_schema(&context, id).await.ok());
                }
                let schema = id.and_then(|id| schemas.get(&id)?.clone());
                framed.push(data.clone().zip(schema).map(|(data, schema)| FramedData {
                    data,
                    header,
                    schema,
                }));
            }
        }
        if framed.iter().all(Option::is_none) {
            return undecoded;
        }
        run_conversion(move || decode_all(&framed)).await.unwrap_or(undecoded)
    }
}

/// `framed` has the key and then the value of each record. Stops after the record that reaches the output limit.
fn decode_all(framed: &[Option<FramedData>]) -> Vec<DecodedFields> {
    let decode = |framed: &Option<FramedData>| -> Option<(u32, Arc<RawValue>)> {
        let FramedData { data, header, schema: (id, schema) } = framed.as_ref()?;
        let json = to_raw_value(&schema.decode(&Frame::parse(data, header.as_deref()).ok()?).ok()?).ok()?;
        Some((*id, json.into()))
    };
    let (records, _) = framed.as_chunks::<2>();
    let mut output_bytes = 0;
    let fields = records.iter().map_while(|[key, value]| {
        if output_bytes >= MAX_OUTPUT_BYTES {
            return None;
        }
        let ((key_schema_id, key_json), (value_schema_id, value_json)) =
            (decode(key).unzip(), decode(value).unzip());
        output_bytes += key_json.iter().chain(&value_json).map(|json| json.get().len()).sum::<usize>();
        Some(DecodedFields { key_json, key_schema_id, value_json, value_schema_id })
    });
    fields.collect()
}

/// The schema with which a key or value is encoded.
#[derive(Clone)]
pub(crate) struct SchemaChoice {
    pub(crate) subject: String,
    /// The name of a Protobuf message.
    pub(crate) message: Option<String>,
}

/// The schemas of a record. A key or value that has one still contains JSON text.
#[derive(Clone, Default)]
pub(crate) struct RecordSchemas {
    pub(crate) key: Option<SchemaChoice>,
    pub(crate) value: Option<SchemaChoice>,
}

type LatestSchemas = HashMap<String, Result<(u32, Arc<Schema>), ApiError>>;

/// Encodes the keys and values that have a schema with the latest version of its subject.
pub(crate) async fn encode_records(
    api: &Api,
    context: &RequestContext,
    records: Vec<(UnencodedRecord, RecordSchemas)>,
) -> Vec<Result<UnencodedRecord, ApiError>> {
    if records.iter().all(|(_, schemas)| schemas.key.is_none() && schemas.value.is_none()) {
        return records.into_iter().map(|(record, _)| Ok(record)).collect();
    }
    let count = records.len();
    // A WebSocket session does not poll its writes while it delivers records. Without a task of its own, a write
    // would keep the parser or conversion permit that it was granted meanwhile, while the delivery waits for one.
    #[expect(clippy::disallowed_methods, reason = "the handle owns the task and aborts it when dropped")]
    let task = AbortOnDropHandle::new(tokio::spawn(load_and_encode(api.clone(), context.clone(), records)));
    let failed = || vec![Err(ApiError::new(ErrorCode::Internal, "failed to encode the records")); count];
    task.await.ok().flatten().unwrap_or_else(failed)
}

/// Returns `None` if encoding panics or the runtime is stopping.
async fn load_and_encode(
    api: Api,
    context: RequestContext,
    records: Vec<(UnencodedRecord, RecordSchemas)>,
) -> Option<Vec<Result<UnencodedRecord, ApiError>>> {
    let mut latest = LatestSchemas::new();
    let subjects: BTreeSet<String> = {
        let choices = records.iter().flat_map(|(_, schemas)| schemas.key.iter().chain(&schemas.value));
        choices.map(|choice| choice.subject.clone()).collect()
    };
    for subject in subjects {
        let schema = api.schemas.latest_parsed_schema(&context, &subject).await;
        latest.insert(subject, schema);
    }
    let encode_all = move || {
        let (mut output_bytes, deadline) = (0, Instant::now() + REQUEST_TIMEOUT);
        let encode_record = |(mut record, schemas): (UnencodedRecord, RecordSchemas)| {
            for (part, header, data, choice) in [
                ("key", KEY_SCHEMA_HEADER, &mut record.key, schemas.key),
                ("value", VALUE_SCHEMA_HEADER, &mut record.value, schemas.value),
            ] {
                let Some(choice) = choice else { continue };
                // A header that was copied from another record would take precedence over the new schema id.
                record.headers.retain(|(name, _)| name != header);
                if output_bytes > MAX_OUTPUT_BYTES {
                    let message =
                        format!("the encoded records are larger than {} MiB", MAX_OUTPUT_BYTES >> 20);
                    return Err(ApiError::new(ErrorCode::RecordTooLarge, message)
                        .hint("send fewer records at a time"));
                }
                // The job outlives a cancelled request, and other conversions wait for its permit.
                if Instant::now() > deadline {
                    return Err(ApiError::new(ErrorCode::Timeout, "timed out encoding the records")
                        .hint("send fewer records at a time"));
                }
                let (id, schema) = latest[&choice.subject].clone()?;
                *data = data.as_deref().map(|json| encode(part, json, &choice, (id, &schema))).transpose()?;
                output_bytes += data.as_ref().map_or(0, Bytes::len);
            }
            Ok(record)
        };
        records.into_iter().map(encode_record).collect()
    };
    run_conversion(encode_all).await
}

fn encode(
    part: &str,
    json: &[u8],
    choice: &SchemaChoice,
    (id, schema): (u32, &Schema),
) -> Result<Bytes, ApiError> {
    let value = serde_json::from_slice(json).map_err(|error| error.to_string());
    let encoded = value
        .and_then(|value| schema.encode(id, choice.message.as_deref(), &value).map_err(|e| e.to_string()));
    encoded.map(Bytes::from).map_err(|reason| {
        let message =
            format!("the {part} does not match schema {id} of subject {:?}: {reason}", choice.subject);
        ApiError::new(ErrorCode::SchemaViolation, message)
            .hint("send JSON that matches the subject's latest version")
    })
}

/// Runs CPU-bound work off the async workers. Returns `None` if it panics or the runtime is stopping.
async fn run_conversion<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    // The job holds the permit, because it continues if the request is cancelled.
    let permit = CONVERSION_PERMITS.acquire().await.ok()?;
    let job = move || {
        let _permit = permit;
        work()
    };
    tokio::task::spawn_blocking(job).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_conversions_need_both_workers_and_memory() {
        for (workers, gib, expected) in [(2, 64_u64, 4), (16, 1, 4), (16, 6, 6), (16, 64, 8)] {
            let memory = MemoryLimit { bytes: gib << 30, set_by: None };
            assert_eq!(max_concurrent_conversions(workers, &memory), expected);
        }
    }
}

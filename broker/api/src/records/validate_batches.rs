//! Validates produced record batches, so that every acknowledged batch can be decoded by every consumer.

use bytes::Bytes;
use engine::metadata::image::Topic;
use engine::metadata::topic::config::BASELINE_BATCH_BYTES_MAX;
use engine::partition::{MAX_INLINE_DECOMPRESS_BYTES, run_blocking_in_place};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX, INFLATED_REQUEST_BYTES_MAX};
use wire::murmur2::partition_for_key;
use wire::record::{
    BatchHeader, Compression, RecordError, RecordView, admit_and_visit, admit_split, keys, recompress_batch,
    split_batches,
};

use crate::invalid;
use crate::schemas::validator::{RecordValidator, validation_deadline};

/// The work that the validation of one request may still cause.
pub(crate) struct RequestBudget {
    /// Number of bytes that the request's batches may still decompress to.
    pub(crate) decompress_bytes: usize,
    /// The deadline for validating records against their schemas.
    pub(crate) deadline: tokio::time::Instant,
}

impl Default for RequestBudget {
    fn default() -> Self {
        Self { decompress_bytes: INFLATED_REQUEST_BYTES_MAX, deadline: validation_deadline() }
    }
}

/// Splits concatenated batches and validates each one, including its records. `decompress_budget` is the
/// number of bytes that the request's batches may still decompress to.
///
/// This function does not yield, so the requests of one connection are submitted in the order in which they
/// arrived.
pub(crate) fn validate_batches(
    topic: &Topic,
    bytes: Bytes,
    decompress_budget: &mut usize,
    mut schemas: Option<RecordValidator<'_>>,
) -> Result<Vec<(BatchHeader, Bytes)>, ApiError> {
    let mut batches = Vec::new();
    let mut compressed_bytes = 0;
    for batch in split_batches(bytes) {
        let (header, batch) = batch?;
        if header.has_gaps() && !topic.is_restoring() {
            let declared = header.record_count;
            return Err(RecordError::Count {
                declared,
                reason: "but its last offset delta does not allow that count",
            }
            .into());
        }
        check_batch_size(topic, batch.len())?;
        if header.compression()? != Compression::None {
            compressed_bytes += batch.len();
        }
        batches.push((header, batch));
    }
    if batches.is_empty() {
        return Err(invalid("the request contains no records", "send at least one batch"));
    }
    let is_cpu_bound = schemas.as_ref().is_some_and(RecordValidator::is_cpu_bound);
    let mut validate =
        |batch| require_keys_if_compacted(topic, admit(topic, batch, decompress_budget, schemas.as_mut())?);
    let validate_all = || batches.into_iter().map(&mut validate).collect();
    if is_cpu_bound || compressed_bytes > MAX_INLINE_DECOMPRESS_BYTES {
        run_blocking_in_place(validate_all)
    } else {
        validate_all()
    }
}

/// Validates the encoding of a batch and, in the same pass, its records against their schemas.
fn admit(
    topic: &Topic,
    batch: (BatchHeader, Bytes),
    decompress_budget: &mut usize,
    mut schemas: Option<&mut RecordValidator<'_>>,
) -> Result<(BatchHeader, Bytes), ApiError> {
    let mut violation = None;
    let compressed = (batch.0.compression()? != Compression::None).then(|| batch.1.clone());
    let mut check = |batch, decompress_budget: &mut usize| match &mut schemas {
        None => admit_split(batch, decompress_budget),
        Some(schemas) => admit_and_visit(batch, decompress_budget, &mut |record: &RecordView<'_>| {
            if violation.is_none()
                && let Err(error) =
                    schemas.check((record.key(), record.value()), |name| record.last_header(name))
            {
                violation = Some(error);
            }
        }),
    };
    let admitted = match (check(batch, decompress_budget), compressed) {
        // A high compression ratio fails as `InflatedTooLarge` or `Count`, and a large zstd window as `Inflate`.
        (
            Err(
                RecordError::InflatedTooLarge { .. }
                | RecordError::Inflate { .. }
                | RecordError::Count { .. },
            ),
            Some(batch),
        ) => run_blocking_in_place(|| -> Result<_, ApiError> {
            Ok(check(recompress(topic, &batch, decompress_budget)?, decompress_budget)?)
        })?,
        (admitted, _) => admitted?,
    };
    violation.map_or(Ok(admitted), Err)
}

/// Converts a batch that Kafka accepts, but whose compression ratio or window Altair's readers reject.
fn recompress(
    topic: &Topic,
    batch: &[u8],
    decompress_budget: &mut usize,
) -> Result<(BatchHeader, Bytes), ApiError> {
    let max_bytes = INFLATED_BYTES_MAX.min(*decompress_budget);
    let convert = || {
        let converted = recompress_batch(batch, max_bytes).map_err(validation_error)?;
        // The producer has met the topic's limit, so the result only has to be small enough for every broker.
        if converted.len() > BASELINE_BATCH_BYTES_MAX as usize {
            check_batch_size(topic, converted.len())?;
        }
        Ok((BatchHeader::parse(&converted)?, converted))
    };
    // A small invalid batch can cost as much time as the largest valid one.
    convert().inspect_err(|_| *decompress_budget -= max_bytes)
}

/// Checks the topic's constraints on a batch that this broker has just encoded. Its checksum and records are
/// known to be valid.
pub(crate) fn validate_encoded_batch(topic: &Topic, batch: Bytes) -> Result<(BatchHeader, Bytes), ApiError> {
    let header = BatchHeader::parse(&batch)?;
    // A delayed record has passed the limit of its own topic, which can be above that of the schedule topic.
    if topic.name != wire::topic_name::SCHEDULE || header.record_count > 1 {
        check_batch_size(topic, batch.len())?;
    }
    require_keys_if_compacted(topic, (header, batch))
}

/// Rejects records without a key in a compacted topic. No later record could supersede them, so they would be
/// kept forever.
fn require_keys_if_compacted(
    topic: &Topic,
    validated: (BatchHeader, Bytes),
) -> Result<(BatchHeader, Bytes), ApiError> {
    if !topic.is_compacted() || topic.is_restoring() {
        return Ok(validated);
    }
    let mut has_keyless_record = false;
    keys(&validated.1, |record| has_keyless_record |= record.key.is_none())?;
    if !has_keyless_record {
        return Ok(validated);
    }
    Err(missing_key_error(topic))
}

pub(super) fn missing_key_error(topic: &Topic) -> ApiError {
    let message = format!("topic {:?} is compacted, and a record has no key", topic.name);
    ApiError::new(ErrorCode::InvalidRecord, message)
        .reason("compaction keeps the newest record of each key")
        .hint("give every record a key, or set cleanup_policy to delete")
}

/// Rejects a record of an indexed topic that is not in its key's murmur2 partition, where lookups search for it.
/// Tombstones are accepted in every partition, because only they can delete a misplaced key that predates the index.
pub(crate) fn check_key_partition(
    topic: &Topic,
    partition: PartitionIndex,
    batches: &[(BatchHeader, Bytes)],
) -> Result<(), ApiError> {
    let partition_count = crate::count(topic.partitions.len());
    if partition_count < 2 || !topic.has_key_index() {
        return Ok(());
    }
    let find_misplaced = || -> Result<Option<PartitionIndex>, RecordError> {
        let mut expected = None;
        for (_, batch) in batches {
            keys(batch, |record| {
                let key = record.key.filter(|_| !record.is_tombstone);
                let selected = key.map(|key| partition_for_key(key, partition_count));
                expected = expected.or(selected.filter(|selected| *selected != partition));
            })?;
        }
        Ok(expected)
    };
    let compressed_bytes: usize = batches
        .iter()
        .filter(|(header, _)| !matches!(header.compression(), Ok(Compression::None)))
        .map(|(_, batch)| batch.len())
        .sum();
    let expected = if compressed_bytes > MAX_INLINE_DECOMPRESS_BYTES {
        run_blocking_in_place(find_misplaced)
    } else {
        find_misplaced()
    };
    expected?.map_or(Ok(()), |expected| Err(misplaced_key_error(topic, partition, expected)))
}

pub(super) fn misplaced_key_error(
    topic: &Topic,
    partition: PartitionIndex,
    expected: PartitionIndex,
) -> ApiError {
    let message = format!(
        "topic {:?} has a key index, and a record for partition {partition} has a key that belongs in \
         partition {expected}",
        topic.name
    );
    ApiError::new(ErrorCode::InvalidRecord, message)
        .reason("key lookups search only the partition that the murmur2 hash of the key selects")
        .hint("do not choose the partition yourself; with librdkafka, set partitioner=murmur2_random")
}

fn check_batch_size(topic: &Topic, bytes: usize) -> Result<(), ApiError> {
    let max_bytes = usize::try_from(topic.config.max_batch_bytes).unwrap_or(usize::MAX);
    if bytes <= max_bytes {
        return Ok(());
    }
    let message = format!("a batch of {bytes} bytes exceeds the topic's max_batch_bytes of {max_bytes}");
    let error = ApiError::new(ErrorCode::RecordTooLarge, message);
    // The default hint suggests raising the limit, which cannot help if the batch exceeds the maximum.
    Err(if bytes <= BATCH_BYTES_MAX { error } else { error.hint("send smaller batches or records") })
}

/// Converts a validation error to an API error. A batch that decompresses beyond a limit is not corrupt, so
/// the error explains the limit.
fn validation_error(error: RecordError) -> ApiError {
    let RecordError::InflatedTooLarge { limit } = error else { return error.into() };
    if limit < INFLATED_BYTES_MAX {
        let max_mib = INFLATED_REQUEST_BYTES_MAX >> 20;
        return ApiError::new(
            ErrorCode::InvalidRecord,
            format!("the batches in this request decompress to more than {max_mib} MiB"),
        )
        .hint("send fewer batches per request");
    }
    ApiError::new(ErrorCode::InvalidRecord, error.to_string())
        .reason(format!("a batch may decompress to at most {} MiB", INFLATED_BYTES_MAX >> 20))
        .hint("put fewer records into a batch")
}

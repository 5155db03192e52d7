//! Validates produced record batches, so that every acknowledged batch can be decoded by every consumer.

use bytes::Bytes;
use engine::metadata::image::Topic;
use engine::metadata::topic::config::BASELINE_BATCH_BYTES_MAX;
use engine::partition::{ContentChecksum, is_slow_to_decompress, run_blocking_in_place};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX, INFLATED_REQUEST_BYTES_MAX};
use wire::record::{
    BATCH_HEADER_LEN, BatchHeader, Compression, DecompressedBatch, RecordError, RecordView,
    admit_and_inspect, decompress_batch, recompress_batch, seal, split_batches, with_portable_framing,
};
use zstd::zstd_safe::CParameter;

use crate::invalid;
use crate::records::record_checks::{RecordChecks, RecordViolations};
use crate::schemas::validator::{RecordValidator, validation_deadline};

/// The largest zstd window that every released reader accepts is 8 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// The position of a batch's length field, which counts the bytes after it.
const LENGTH_FIELD: std::ops::Range<usize> = 8..12;
/// The position of the attribute byte that has a batch's codec.
const CODEC_POS: usize = 22;

type ParsedBatch = (BatchHeader, Bytes);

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
/// number of bytes that the request's batches may still decompress to. Also returns each batch's content checksum.
///
/// This function does not yield, so the requests of one connection are submitted in the order in which they
/// arrived.
pub(crate) fn validate_batches(
    bytes: Bytes,
    decompress_budget: &mut usize,
    checks: &RecordChecks<'_>,
    mut schemas: Option<RecordValidator<'_>>,
) -> Result<(Vec<ParsedBatch>, Vec<Option<ContentChecksum>>), ApiError> {
    let (topic, mut batches) = (checks.topic, Vec::new());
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
        batches.push((header, batch));
    }
    if batches.is_empty() {
        return Err(invalid("the request contains no records", "send at least one batch"));
    }
    let is_cpu_bound =
        schemas.as_ref().is_some_and(RecordValidator::is_cpu_bound) || is_slow_to_decompress(&batches);
    let validate = |batch| admit(batch, decompress_budget, checks, schemas.as_mut());
    let validate_all = || batches.into_iter().map(validate).collect();
    if is_cpu_bound { run_blocking_in_place(validate_all) } else { validate_all() }
}

/// Validates the encoding of a batch. The same pass checks its records and computes its content checksum.
fn admit(
    batch: ParsedBatch,
    decompress_budget: &mut usize,
    checks: &RecordChecks<'_>,
    mut schemas: Option<&mut RecordValidator<'_>>,
) -> Result<(ParsedBatch, Option<ContentChecksum>), ApiError> {
    let (mut found, mut checksum) = (RecordViolations::default(), None);
    let compressed = (batch.0.compression()? != Compression::None).then(|| batch.1.clone());
    let needs_records = schemas.is_some() || checks.needs_records();
    let mut check = |(header, batch): ParsedBatch, decompress_budget: &mut usize| {
        let visit: &mut dyn FnMut(&RecordView<'_>) = &mut |record| {
            checks.check_record(&header, record, schemas.as_deref_mut(), &mut found);
        };
        admit_and_inspect(
            (header, batch.clone()),
            decompress_budget,
            needs_records.then_some(visit),
            &mut |records| {
                checksum = ContentChecksum::from_records(&batch, records);
            },
        )
    };
    let initial_budget = *decompress_budget;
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
            Ok(check(recompress(checks.topic, &batch, decompress_budget)?, decompress_budget)?)
        })?,
        (Ok((header, batch)), Some(_)) => {
            match with_portable_framing(header, &batch, initial_budget - *decompress_budget) {
                Some(widened) => widened,
                None => run_blocking_in_place(|| recompress(checks.topic, &batch, &mut { initial_budget }))?,
            }
        }
        (admitted, _) => admitted?,
    };
    checks.finish_batch(&admitted.0, found)?;
    Ok((admitted, checksum))
}

/// Converts a batch whose compression ratio, window or framing some consumers reject.
fn recompress(topic: &Topic, batch: &[u8], decompress_budget: &mut usize) -> Result<ParsedBatch, ApiError> {
    let max_bytes = INFLATED_BYTES_MAX.min(*decompress_budget);
    let convert = || {
        let converted = recompress_compactly(batch, max_bytes).map_err(validation_error)?;
        // The producer has met the topic's limit, so the result only has to be small enough for every broker.
        if converted.len() > BASELINE_BATCH_BYTES_MAX as usize {
            check_batch_size(topic, converted.len())?;
        }
        Ok((BatchHeader::parse(&converted)?, converted))
    };
    // A small invalid batch can cost as much time as the largest valid one.
    convert().inspect_err(|_| *decompress_budget -= max_bytes)
}

/// Like [`recompress_batch`], but retries a zstd or LZ4 batch that has become too large for some brokers. The default
/// window misses distant repetitions that the producer's window covered.
pub(crate) fn recompress_compactly(batch: &[u8], max_bytes: usize) -> Result<Bytes, RecordError> {
    let converted = recompress_batch(batch, max_bytes)?;
    if converted.len() <= batch.len().max(BASELINE_BATCH_BYTES_MAX as usize)
        || !matches!(BatchHeader::parse(batch)?.compression()?, Compression::Zstd | Compression::Lz4)
    {
        return Ok(converted);
    }
    let smaller = compress_with_max_window(&decompress_batch(batch, max_bytes)?)
        .filter(|retried| retried.len() < converted.len() && DecompressedBatch::new(retried).is_ok());
    Ok(smaller.unwrap_or(converted))
}

/// Converts an uncompressed batch to zstd. Returns `None` if the encoder fails.
fn compress_with_max_window(plain: &[u8]) -> Option<Bytes> {
    let mut encoder = zstd::bulk::Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL).ok()?;
    encoder.set_parameter(CParameter::EnableLongDistanceMatching(true)).ok()?;
    encoder.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG_MAX)).ok()?;
    let (header, records) = plain.split_at(BATCH_HEADER_LEN);
    let mut batch = [header, encoder.compress(records).ok()?.as_slice()].concat();
    let length = u32::try_from(batch.len() - LENGTH_FIELD.end).ok()?;
    batch[LENGTH_FIELD].copy_from_slice(&length.to_be_bytes());
    batch[CODEC_POS] |= Compression::Zstd.id();
    seal(&mut batch);
    Some(batch.into())
}

/// Checks the topic's constraints on a batch that this broker has just encoded. Its checksum and records are
/// known to be valid.
pub(crate) fn validate_encoded_batch(
    batch: Bytes,
    checks: &RecordChecks<'_>,
) -> Result<ParsedBatch, ApiError> {
    let (topic, header) = (checks.topic, BatchHeader::parse(&batch)?);
    // A delayed record has passed the limit of its own topic, which can be above that of the schedule topic.
    if topic.name != wire::topic_name::SCHEDULE || header.record_count > 1 {
        check_batch_size(topic, batch.len())?;
    }
    let mut found = RecordViolations::default();
    if checks.needs_records() {
        DecompressedBatch::new(&batch)?
            .visit(&mut |record| checks.check_record(&header, record, None, &mut found))?;
    }
    checks.finish_batch(&header, found)?;
    Ok((header, batch))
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

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use aws_lc_rs::digest::{SHA256, digest};
    use engine::metadata::command::Command;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use engine::metadata::topic::setting_table::{
        DECOMPRESSED_RECORD_BYTES_MAX, TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX,
    };
    use wire::ids::{PartitionIndex, ProducerId};
    use wire::record::{RecordBatchBuilder, validate_batch};

    use super::*;

    const NOW_MS: i64 = 1000;

    /// Returns a frame whose sixth byte is a window descriptor, which a small frame of known size lacks.
    pub(crate) fn zstd_without_size(data: &[u8]) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        std::io::Write::write_all(&mut encoder, data).unwrap();
        encoder.finish().unwrap()
    }

    fn topic_with_limit(name: &str, value: u32) -> Topic {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let mut topic = Topic::clone(cluster.state.image().topic("t").unwrap());
        Arc::make_mut(&mut topic.attributes).labels.insert(format!("kafka/{name}"), value.to_string());
        topic
    }

    /// Validates a batch with a record of this timestamp and size, followed by a record without a key.
    fn error_code(
        topic: &Topic,
        compression: Compression,
        timestamp_ms: i64,
        size: usize,
    ) -> Option<ErrorCode> {
        let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(1), 0, 0);
        builder.push(timestamp_ms, Some(b"key"), Some(&vec![0; size]), &[]);
        builder.push(NOW_MS, None, None, &[]);
        let (batch, checks) = (builder.build().unwrap(), RecordChecks::new(topic, PartitionIndex(0), NOW_MS));
        let result = validate_batches(batch.clone(), &mut { INFLATED_BYTES_MAX }, &checks, None);
        let result =
            result.map(|(_, checksums)| assert_eq!(checksums, [ContentChecksum::from_batch(&batch)]));
        let code = result.err().map(|error| error.code);
        assert_eq!(validate_encoded_batch(batch, &checks).err().map(|error| error.code), code);
        code
    }

    #[test]
    fn every_record_of_a_batch_must_be_within_the_limits() {
        let [before, after, size] =
            [(TIMESTAMP_BEFORE_MAX, 100), (TIMESTAMP_AFTER_MAX, 10), (DECOMPRESSED_RECORD_BYTES_MAX, 500)]
                .map(|(name, value)| topic_with_limit(name, value));
        for (topic, compression, timestamp_ms, size, expected) in [
            (&before, Compression::Zstd, 900, 2 << 10, None),
            (&before, Compression::None, -1, 1, None),
            (&before, Compression::Gzip, 899, 400, Some(ErrorCode::InvalidTimestamp)),
            (&after, Compression::Lz4, 1010, 400, None),
            (&after, Compression::None, 1011, 1, Some(ErrorCode::InvalidTimestamp)),
            (&size, Compression::None, 1000, 1000, None),
            (&size, Compression::Snappy, 1000, 400, None),
            (&size, Compression::Gzip, 1000, 1000, Some(ErrorCode::InvalidRecord)),
        ] {
            assert_eq!(
                error_code(topic, compression, timestamp_ms, size),
                expected,
                "{timestamp_ms}, {size}"
            );
        }
    }

    #[test]
    fn zstd_batch_that_understates_its_window_is_stored_in_a_form_that_consumers_can_decode() {
        let topic = topic_with_limit(TIMESTAMP_AFTER_MAX, 10);
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(NOW_MS, None, Some(&[7; 5000]), &[]);
        let plain = builder.build().unwrap();
        let (header, records) = plain.split_at(BATCH_HEADER_LEN);
        for frame_bytes in [records.len(), 3000] {
            let mut batch = header.to_vec();
            for part in records.chunks(frame_bytes) {
                let mut frame = zstd_without_size(part);
                // The window descriptor for 1 KiB.
                frame[5] = 0;
                batch.extend(frame);
            }
            assert!(zstd::decode_all(&batch[BATCH_HEADER_LEN..]).is_err());
            let length = u32::try_from(batch.len() - 12).unwrap();
            batch[8..12].copy_from_slice(&length.to_be_bytes());
            batch[22] = Compression::Zstd.id();
            seal(&mut batch);
            let checks = RecordChecks::with_key_check_only(&topic);
            let (batches, _) =
                validate_batches(batch.into(), &mut { INFLATED_BYTES_MAX }, &checks, None).unwrap();
            let (header, stored) = &batches[0];
            assert_eq!(validate_batch(stored).unwrap(), *header);
            assert_eq!(zstd::decode_all(&stored[BATCH_HEADER_LEN..]).unwrap(), records);
        }
    }

    #[test]
    fn lz4_frame_with_padding_is_recompressed() {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4).producer(ProducerId(1), 0, 0);
        builder.push(5, None, Some(&[7; 5000]), &[]);
        let ordinary = builder.build().unwrap();
        let mut padded = [&ordinary[..], &[0]].concat();
        // The low byte of the batch length.
        padded[11] += 1;
        seal(&mut padded);
        let topic = topic_with_limit(TIMESTAMP_AFTER_MAX, 10);
        let checks = RecordChecks::with_key_check_only(&topic);
        let (batches, checksums) =
            validate_batches(padded.into(), &mut { INFLATED_BYTES_MAX }, &checks, None).unwrap();
        assert_eq!((&batches[0].1, checksums[0]), (&ordinary, ContentChecksum::from_batch(&ordinary)));
    }

    #[test]
    fn zstd_batch_with_distant_repetitions_stays_within_the_size_limit() {
        let mut topic = topic_with_limit(TIMESTAMP_AFTER_MAX, 10);
        topic.config.max_batch_bytes = 4 << 20;
        let mut incompressible = Vec::new();
        while incompressible.len() < 3 << 20 {
            let hash = digest(&SHA256, &incompressible.len().to_le_bytes());
            incompressible.extend_from_slice(hash.as_ref());
        }
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for _ in 0..3 {
            builder.push(NOW_MS, None, Some(incompressible.as_slice()), &[]);
        }
        let plain = builder.build().unwrap();
        let sent = compress_with_max_window(&plain).unwrap();
        assert!(
            recompress_batch(&sent, INFLATED_BYTES_MAX).unwrap().len() > BASELINE_BATCH_BYTES_MAX as usize
        );
        let checks = RecordChecks::with_key_check_only(&topic);
        let (batches, _) = validate_batches(sent, &mut { INFLATED_BYTES_MAX }, &checks, None).unwrap();
        let (header, stored) = &batches[0];
        assert_eq!(validate_batch(stored).unwrap(), *header);
        assert!(stored.len() <= 4 << 20);
        assert!(zstd::decode_all(&stored[BATCH_HEADER_LEN..]).unwrap() == plain[BATCH_HEADER_LEN..]);
    }

    #[test]
    fn missing_key_determines_the_error_even_after_an_invalid_timestamp() {
        let mut topic = topic_with_limit(TIMESTAMP_BEFORE_MAX, 100);
        topic.overridden.insert("cleanup_policy=compact".to_owned());
        assert_eq!(error_code(&topic, Compression::Lz4, 0, 400), Some(ErrorCode::InvalidRecord));
    }
}

//! Builds producer records from parsed input and the flags of `produce`.

use std::sync::Arc;

use bytes::Bytes;
use client::ProducerRecord;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::Compression;

use super::args::ProduceArgs;
use super::record_size_check;
use crate::command::schema_conversion::RecordEncoder;
use crate::input::input_record::{RecordContent, StructuredRecordFields};
use crate::input::key_extractor::KeyExtractor;

/// The settings for turning raw input records into producer records.
pub(super) struct ProducerRecordFactory {
    /// The fields that all records share.
    pub(super) template: ProducerRecord,
    /// How to extract the key from the text of a record.
    pub(super) keys: KeyExtractor,
    pub(super) encoder: RecordEncoder,
    /// The compression codec for batches.
    pub(super) compression: Compression,
    /// The maximum batch size that the topic accepts, in bytes.
    pub(super) max_batch_bytes: usize,
    /// The partition count of the topic.
    pub(super) partitions: u32,
}

impl ProducerRecordFactory {
    /// Builds a producer record from `content`. Fails if the record is invalid or too large for the topic.
    pub(super) fn build_record(&self, content: RecordContent) -> Result<ProducerRecord, ApiError> {
        let record = match content {
            RecordContent::Raw(record) => self.build_plain(record)?,
            RecordContent::Fields(fields) => self.build_structured(*fields)?,
        };
        let record = self.encoder.encode(record)?;
        record_size_check::check(&record, self.compression, self.max_batch_bytes)?;
        Ok(record)
    }

    /// Builds a record from unstructured bytes, extracting the key according to `keys`.
    fn build_plain(&self, record: Bytes) -> Result<ProducerRecord, ApiError> {
        let (key, value) = self.keys.extract(record).map_err(|problem| {
            ApiError::new(ErrorCode::InvalidRecord, format!("the record {problem}"))
                .hint("check --delimiter, --key-separator and --key-field")
        })?;
        let template = self.template.clone();
        Ok(ProducerRecord { key: key.or(template.key), value: Some(value), ..template })
    }

    /// Builds a record from structured input (CSV or JSON). Command-line flags override the record's own key
    /// and partition.
    fn build_structured(&self, fields: StructuredRecordFields) -> Result<ProducerRecord, ApiError> {
        let Self { template, partitions, .. } = self;
        // Keep the original partition unless the source topic is known to have a different partition count.
        // In that case, new records with the same key could go to a different partition than this one.
        let same_partition_count = fields.source_partition_count.is_none_or(|count| count == *partitions);
        let partition = template.partition.or(fields.partition.filter(|_| same_partition_count));
        if let Some(partition) = partition.filter(|partition| partition >= partitions) {
            let message = format!(
                "partition {partition} does not exist: the topic's partition count is {partitions}, \
                     numbered from 0"
            );
            return Err(ApiError::new(ErrorCode::UnknownPartition, message));
        }
        Ok(ProducerRecord {
            topic: Arc::clone(&template.topic),
            partition,
            key: template.key.clone().or(fields.key),
            value: fields.value,
            headers: fields.headers.into_iter().chain(template.headers.iter().cloned()).collect(),
            timestamp_ms: fields.timestamp_ms,
        })
    }
}

/// Returns the key extraction rule selected by `--key-separator` or `--key-field`.
pub(super) fn key_rule(args: &ProduceArgs) -> KeyExtractor {
    if let Some(separator) = &args.key_separator {
        KeyExtractor::Separator(separator.clone())
    } else if let Some(name) = &args.key_field {
        KeyExtractor::Field(name.clone())
    } else {
        KeyExtractor::None
    }
}

/// Returns the combined size of a record's key and value.
pub(super) fn payload_bytes(record: &ProducerRecord) -> usize {
    [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum()
}

//! Builds producer records from parsed input and the flags of `produce`.

use std::sync::Arc;

use bytes::Bytes;
use client::ProducerRecord;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::Compression;

use super::size;
use crate::args::Produce;
use crate::input::key::KeyRule;
use crate::input::piece::{Content, Parts};

/// The settings for turning raw input records into producer records.
pub(super) struct Recipe {
    /// The fields that all records share.
    pub(super) template: ProducerRecord,
    /// How to extract the key from the text of a record.
    pub(super) keys: KeyRule,
    /// The compression codec for batches.
    pub(super) compression: Compression,
    /// The maximum batch size that the topic accepts, in bytes.
    pub(super) largest: usize,
    /// The partition count of the topic.
    pub(super) partitions: u32,
}

impl Recipe {
    /// Builds a producer record from `content`. Fails if the record is invalid or too large for the topic.
    pub(super) fn record(&self, content: Content) -> Result<ProducerRecord, ApiError> {
        let record = match content {
            Content::Plain(record) => self.plain(record)?,
            Content::Parts(parts) => self.whole(*parts)?,
        };
        size::check(&record, self.compression, self.largest)?;
        Ok(record)
    }

    /// Builds a record from unstructured bytes, extracting the key according to `keys`.
    fn plain(&self, record: Bytes) -> Result<ProducerRecord, ApiError> {
        let (key, value) = self.keys.apply(record).map_err(|what| {
            ApiError::new(ErrorCode::InvalidRecord, format!("the record {what}"))
                .hint("check --delimiter, --key-separator and --key-field")
        })?;
        let template = self.template.clone();
        Ok(ProducerRecord { key: key.or(template.key), value: Some(value), ..template })
    }

    /// Builds a record from structured input (CSV or JSON). Command-line flags override the record's own key
    /// and partition.
    fn whole(&self, parts: Parts) -> Result<ProducerRecord, ApiError> {
        let Self { template, partitions, .. } = self;
        // Keep the original partition only if the source topic had the same partition count. Otherwise new
        // records with the same key could go to a different partition than this one.
        let is_at_home = parts.partitions.is_none_or(|count| count == *partitions);
        let partition = template.partition.or(parts.partition.filter(|_| is_at_home));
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
            key: template.key.clone().or(parts.key),
            value: parts.value,
            headers: parts.headers.into_iter().chain(template.headers.iter().cloned()).collect(),
            timestamp_ms: parts.timestamp_ms,
        })
    }
}

/// Returns the key extraction rule selected by `--key-separator` or `--key-field`.
pub(super) fn key_rule(args: &Produce) -> KeyRule {
    if let Some(separator) = &args.key_separator {
        KeyRule::Separator(separator.clone())
    } else if let Some(name) = &args.key_field {
        KeyRule::Field(name.clone())
    } else {
        KeyRule::None
    }
}

/// Returns the combined size of a record's key and value.
pub(super) fn bytes_of(record: &ProducerRecord) -> usize {
    [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum()
}

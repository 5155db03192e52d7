//! What becomes of a piece of the input.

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

/// Makes records of what was read.
pub(super) struct Recipe {
    /// What all records have in common.
    pub(super) template: ProducerRecord,
    /// Where a record's key stands in its text.
    pub(super) keys: KeyRule,
    /// How batches are compressed.
    pub(super) compression: Compression,
    /// Bytes of the largest batch that the topic takes.
    pub(super) largest: usize,
    /// How many the topic has.
    pub(super) partitions: u32,
}

impl Recipe {
    /// The record of a piece, if the topic takes it.
    pub(super) fn record(&self, content: Content) -> Result<ProducerRecord, ApiError> {
        let record = match content {
            Content::Plain(record) => self.plain(record)?,
            Content::Parts(parts) => self.whole(*parts)?,
        };
        size::check(&record, self.compression, self.largest)?;
        Ok(record)
    }

    /// A record whose key stands in its text, or nowhere.
    fn plain(&self, record: Bytes) -> Result<ProducerRecord, ApiError> {
        let (key, value) = self.keys.apply(record).map_err(|what| {
            ApiError::new(ErrorCode::InvalidRecord, format!("the record {what}"))
                .hint("check --delimiter, --key-separator and --key-field")
        })?;
        let template = self.template.clone();
        Ok(ProducerRecord { key: key.or(template.key), value: Some(value), ..template })
    }

    /// A record whose parts are named. What the flags say of all records goes before what it says itself.
    fn whole(&self, parts: Parts) -> Result<ProducerRecord, ApiError> {
        let Self { template, partitions, .. } = self;
        // In a topic with another number of partitions, new records of a key may go to another partition than this one.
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

/// Where the flags say that a record's key stands.
pub(super) fn key_rule(args: &Produce) -> KeyRule {
    if let Some(separator) = &args.key_separator {
        KeyRule::Separator(separator.clone())
    } else if let Some(name) = &args.key_field {
        KeyRule::Field(name.clone())
    } else {
        KeyRule::None
    }
}

/// Bytes of a record's key and value.
pub(super) fn bytes_of(record: &ProducerRecord) -> usize {
    [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum()
}

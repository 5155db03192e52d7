//! The records that input parsers produce, and the error that stops parsing.

use bytes::Bytes;
use text_encoding::TextPosition;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A record parsed from the input, before it is converted for the producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InputRecord {
    /// The record's 1-based number. Empty records are counted even if they are skipped. In line-based
    /// formats, this is the record's first line.
    pub(crate) number: u64,
    pub(crate) content: RecordContent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RecordContent {
    /// The record's bytes as they appear in the input. They may include the key.
    Raw(Bytes),
    /// A record from a structured format (CSV or JSON).
    Fields(Box<StructuredRecordFields>),
}

/// The fields of a record from a structured format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StructuredRecordFields {
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(String, Bytes)>,
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) partition: Option<u32>,
    /// The partition count of the topic that the record was consumed from.
    pub(crate) source_partition_count: Option<u32>,
}

/// An error that stops the parsing of an input.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InputError {
    /// Number of the first record that was not emitted.
    pub(crate) number: u64,
    /// Line of the error, or the record's number if the format has no lines.
    pub(crate) line: u64,
    /// 1-based column of the error, or 0 if it is unknown.
    pub(crate) column: u64,
    pub(crate) error: Box<ApiError>,
}

impl InputError {
    /// Creates the error for a record that is invalid in the input's format.
    pub(crate) fn new(number: u64, message: impl Into<String>, hint: impl Into<String>) -> Self {
        let error = ApiError::new(ErrorCode::InvalidRecord, message).hint(hint);
        Self { number, line: number, column: 0, error: Box::new(error) }
    }

    /// Creates the error for a record that is larger than `max` bytes.
    pub(crate) fn too_long(number: u64, max: usize, hint: &str) -> Self {
        let message = format!("the record is larger than {max} bytes");
        let error = ApiError::new(ErrorCode::RecordTooLarge, message).hint(hint);
        Self { number, line: number, column: 0, error: Box::new(error) }
    }

    pub(crate) fn with_position(self, position: TextPosition) -> Self {
        Self { line: position.line(), column: position.column(), ..self }
    }
}

//! Encodes records into a record batch.

use bytes::{BufMut, Bytes};

use super::batch_header::{BatchHeader, seal};
use super::compression_codecs::{compress_block, inflate_limit};
use super::compression_type::Compression;
use super::error::RecordError;
use super::null::is_null;
use super::{BATCH_HEADER_LEN, MAGIC, varint};
use crate::ids::ProducerId;
use crate::limits::INFLATED_BYTES_MAX;

/// Collects records and encodes them as one batch.
///
/// ```
/// use altair_wire::record::{Compression, RecordBatchBuilder, validate_batch};
/// let mut builder = RecordBatchBuilder::new(Compression::Lz4);
/// builder.push(1_700_000_000_000, Some(b"key"), Some(b"value"), &[("trace", b"42")]);
/// let batch = builder.build()?;
/// assert_eq!(validate_batch(&batch)?.record_count, 1);
/// # Ok::<(), altair_wire::record::RecordError>(())
/// ```
#[derive(Debug, Clone)]
pub struct RecordBatchBuilder {
    compression: Compression,
    producer: Option<(ProducerId, u16, u32)>,
    /// Space reserved for the header, followed by the encoded records. Empty until the first record is added.
    batch: Vec<u8>,
    count: usize,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl RecordBatchBuilder {
    /// Creates a builder for an empty batch.
    #[must_use]
    pub fn new(compression: Compression) -> Self {
        Self { compression, producer: None, batch: Vec::new(), count: 0, base_timestamp: 0, max_timestamp: 0 }
    }

    /// Marks the batch as written by an idempotent producer. `base_sequence` is the sequence number of the
    /// first record, at most 2³¹ − 1.
    #[must_use]
    pub fn producer(mut self, id: ProducerId, epoch: u16, base_sequence: u32) -> Self {
        self.producer = Some((id, epoch, base_sequence));
        self
    }

    /// Reserves capacity for a batch of `bytes` bytes, to avoid reallocating as it grows.
    #[must_use]
    pub fn with_capacity(mut self, bytes: usize) -> Self {
        self.batch.reserve(bytes);
        self
    }

    /// Deprecated alias of [`with_capacity`](Self::with_capacity).
    #[deprecated(note = "use `with_capacity`")]
    #[must_use]
    pub fn room_for(self, bytes: usize) -> Self {
        self.with_capacity(bytes)
    }

    /// Appends a record. `timestamp_ms` is Unix time in milliseconds. Use [`null`](fn@super::null) for a null
    /// header value.
    pub fn push(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, &[u8])],
    ) {
        if self.count == 0 {
            self.batch.resize(BATCH_HEADER_LEN, 0);
            self.base_timestamp = timestamp_ms;
            self.max_timestamp = timestamp_ms;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp_ms);
        // The difference between two timestamps can overflow, so it wraps. The decoder adds the delta with
        // wrapping too.
        let delta = timestamp_ms.wrapping_sub(self.base_timestamp);
        let body_len = 1
            + varint::len(delta)
            + varint::len(len_to_i64(self.count))
            + nullable_len(key)
            + nullable_len(value)
            + varint::len(len_to_i64(headers.len()))
            + headers
                .iter()
                .map(|(name, value)| {
                    nullable_len(Some(name.as_bytes())) + nullable_len(non_null_value(value))
                })
                .sum::<usize>();
        let out = &mut self.batch;
        out.reserve(body_len + 5);
        varint::put(out, len_to_i64(body_len));
        let body_start = out.len();
        out.push(0);
        varint::put(out, delta);
        varint::put(out, len_to_i64(self.count));
        put_nullable(out, key);
        put_nullable(out, value);
        varint::put(out, len_to_i64(headers.len()));
        for (name, value) in headers {
            put_nullable(out, Some(name.as_bytes()));
            put_nullable(out, non_null_value(value));
        }
        debug_assert_eq!(
            out.len() - body_start,
            body_len,
            "the encoded record must match its declared length"
        );
        self.count += 1;
    }

    /// The number of records added so far.
    #[must_use]
    pub fn record_count(&self) -> usize {
        self.count
    }

    /// True before the first [`push`](Self::push).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The uncompressed size of the batch in bytes. This is an upper bound on the encoded size.
    #[must_use]
    pub fn estimated_bytes(&self) -> usize {
        self.batch.len().max(BATCH_HEADER_LEN)
    }

    /// Encodes the batch, with base offset 0 and leader epoch −1.
    ///
    /// The records are stored uncompressed if compression does not reduce their size, or if the ratio is so
    /// high that a consumer would reject the batch as a decompression bomb ([`inflate_limit`]).
    ///
    /// # Errors
    /// [`RecordError::Empty`], [`RecordError::TooLarge`], [`RecordError::Deflate`]; `RecordError::Malformed`
    /// if the producer ID, epoch or sequence number is out of range.
    pub fn build(self) -> Result<Bytes, RecordError> {
        let mut batch = self.encode()?;
        seal(&mut batch);
        Ok(batch.into())
    }

    /// Like [`build`](Self::build), but without the checksum, for callers that still modify the header. Call
    /// [`seal`] afterwards to write it.
    ///
    /// # Errors
    /// As [`build`](Self::build).
    pub fn build_unsealed(self) -> Result<Bytes, RecordError> {
        self.encode().map(Bytes::from)
    }

    fn encode(mut self) -> Result<Vec<u8>, RecordError> {
        if self.count == 0 {
            return Err(RecordError::Empty);
        }
        let compression = self.compress()?;
        let count = i32::try_from(self.count).map_err(|_| RecordError::TooLarge)?;
        let length = i32::try_from(self.batch.len() - 12).map_err(|_| RecordError::TooLarge)?;
        let (id, epoch, sequence) = match self.producer {
            None => (-1, -1, -1),
            Some((id, epoch, sequence)) => (
                i64::try_from(id.0).map_err(|_| RecordError::Malformed("the producer id exceeds 63 bits"))?,
                i16::try_from(epoch)
                    .map_err(|_| RecordError::Malformed("the producer epoch exceeds 15 bits"))?,
                i32::try_from(sequence)
                    .map_err(|_| RecordError::Malformed("the sequence number exceeds 31 bits"))?,
            ),
        };
        let mut out = &mut self.batch[..BATCH_HEADER_LEN];
        out.put_u64(0);
        out.put_i32(length);
        out.put_i32(-1);
        out.put_i8(MAGIC);
        out.put_u32(0);
        out.put_i16(compression.id().into());
        out.put_i32(count - 1);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(id);
        out.put_i16(epoch);
        out.put_i32(sequence);
        out.put_i32(count);
        assert!(out.is_empty(), "the header must be exactly {BATCH_HEADER_LEN} bytes");
        assert!(BatchHeader::parse(&self.batch).is_ok(), "the encoded header must be valid");
        self.batch.shrink_to_fit();
        Ok(self.batch)
    }

    /// Compresses the records in place if that reduces their size within the allowed ratio. Returns the codec
    /// actually used.
    fn compress(&mut self) -> Result<Compression, RecordError> {
        let records = &self.batch[BATCH_HEADER_LEN..];
        if self.compression == Compression::None {
            return Ok(Compression::None);
        }
        let block = compress_block(self.compression, records)?;
        if block.len() >= records.len() || records.len() > inflate_limit(block.len(), INFLATED_BYTES_MAX) {
            return Ok(Compression::None);
        }
        self.batch.truncate(BATCH_HEADER_LEN);
        self.batch.extend_from_slice(&block);
        Ok(self.compression)
    }
}

/// Converts a length to `i64`. In-memory lengths always fit in 63 bits.
fn len_to_i64(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn non_null_value(value: &[u8]) -> Option<&[u8]> {
    (!is_null(value)).then_some(value)
}

fn nullable_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |b| varint::len(len_to_i64(b.len())) + b.len())
}

fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => varint::put(out, -1),
        Some(b) => {
            varint::put(out, len_to_i64(b.len()));
            out.extend_from_slice(b);
        }
    }
}

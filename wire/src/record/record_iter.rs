//! Zero-copy iteration over the records of a decompressed batch.

use super::RECORD_LEN_MIN;
use super::batch_header::BatchHeader;
use super::error::RecordError;
use super::null::null_slice;
use super::varint::Cursor;

/// A borrowed view of a record inside its batch.
pub struct RecordView<'a> {
    /// The complete encoded record, including its length prefix.
    pub(super) bytes: &'a [u8],
    timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    /// The header count and the encoded headers, which are already validated.
    pub(super) headers: (usize, Cursor<'a>),
}

impl<'a> RecordView<'a> {
    /// The key; `None` if it is null.
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.key
    }

    /// The value; `None` if it is null.
    #[must_use]
    pub fn value(&self) -> Option<&'a [u8]> {
        self.value
    }

    /// The value of the last header with this name.
    #[must_use]
    pub fn last_header(&self, name: &str) -> Option<&'a [u8]> {
        let (count, mut cursor) = self.headers;
        let headers = (0..count).map_while(|_| next_header(&mut cursor).ok());
        headers.filter(|(key, _)| *key == name).last().map(|(_, value)| value)
    }

    /// The size of the uncompressed record in bytes, without its length prefix.
    #[must_use]
    pub fn body_len(&self) -> usize {
        let prefix_len = 1 + self.bytes.iter().take_while(|byte| **byte >= 0x80).count();
        self.bytes.len().saturating_sub(prefix_len)
    }

    /// The record's create time. `header` must be the header of its batch.
    #[must_use]
    pub fn timestamp_ms(&self, header: &BatchHeader) -> i64 {
        // Wrapping addition matches the wrapping subtraction in the builder.
        header.base_timestamp.wrapping_add(self.timestamp_delta)
    }
}

/// Visits every record of a decompressed record section, and checks that it contains exactly the declared
/// number of records.
pub(crate) fn for_each_record<'a>(
    header: &BatchHeader,
    records: &'a [u8],
    mut visit: impl FnMut(RecordView<'a>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let declared = header.record_count;
    let max_records = records.len() / RECORD_LEN_MIN;
    if usize::try_from(declared).map_or(true, |n| n > max_records) {
        return Err(RecordError::Count { declared, reason: "but its data cannot hold that many" });
    }
    let mut cursor = Cursor::new(records);
    let mut min_offset_delta = 0;
    for _ in 0..declared {
        let record_start = records.len() - cursor.remaining();
        let mut view = parse_record(&mut cursor)?;
        // Offset deltas must strictly increase up to the last offset delta. In a batch without gaps, this
        // forces them to be consecutive.
        if !(min_offset_delta..=header.last_offset_delta).contains(&view.offset_delta) {
            return Err(RecordError::Malformed(
                "offset deltas are not increasing or exceed the last offset delta",
            ));
        }
        min_offset_delta = view.offset_delta.saturating_add(1);
        view.bytes = &records[record_start..records.len() - cursor.remaining()];
        visit(view)?;
    }
    if cursor.remaining() > 0 {
        return Err(RecordError::Count { declared, reason: "but has trailing bytes after them" });
    }
    Ok(())
}

#[inline]
pub(super) fn parse_record<'a>(cursor: &mut Cursor<'a>) -> Result<RecordView<'a>, RecordError> {
    let length = usize::try_from(cursor.varint()?)
        .map_err(|_| RecordError::Malformed("the length of a record is negative"))?;
    let mut body = Cursor::new(cursor.take(length)?);
    body.byte()?;
    let timestamp_delta = body.varlong()?;
    let offset_delta = body.varint()?;
    let key = body.nullable_bytes()?;
    let value = body.nullable_bytes()?;
    let header_count = usize::try_from(body.varint()?)
        .map_err(|_| RecordError::Malformed("the header count is negative"))?;
    let headers = body;
    for _ in 0..header_count {
        next_header(&mut body)?;
    }
    if body.remaining() > 0 {
        return Err(RecordError::Malformed("a record has trailing bytes after its last header"));
    }
    Ok(RecordView { bytes: &[], timestamp_delta, offset_delta, key, value, headers: (header_count, headers) })
}

pub(super) fn next_header<'a>(cursor: &mut Cursor<'a>) -> Result<(&'a str, &'a [u8]), RecordError> {
    let key = cursor.nullable_bytes()?.ok_or(RecordError::Malformed("a header key is null"))?;
    let key = std::str::from_utf8(key).map_err(|_| RecordError::Malformed("a header key is not UTF-8"))?;
    Ok((key, cursor.nullable_bytes()?.unwrap_or_else(null_slice)))
}

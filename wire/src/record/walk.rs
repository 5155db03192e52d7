//! Goes through the records of an inflated batch, without a copy.

use super::RECORD_LEN_MIN;
use super::error::RecordError;
use super::header::BatchHeader;
use super::null::null_slice;
use super::varint::Cursor;

/// A record still inside its batch.
pub(crate) struct RecordView<'a> {
    /// All of it, with its length in front.
    pub(super) bytes: &'a [u8],
    timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    /// Header count and the headers' bytes, already checked.
    pub(super) headers: (usize, Cursor<'a>),
}

impl RecordView<'_> {
    /// The record's own time; `header` is that of its batch.
    pub(crate) fn timestamp_ms(&self, header: &BatchHeader) -> i64 {
        // Wrapping, as the builder subtracts.
        header.base_timestamp.wrapping_add(self.timestamp_delta)
    }
}

/// Visits every record of an inflated record section and checks that exactly the declared ones are there.
pub(crate) fn walk<'a>(
    header: &BatchHeader,
    records: &'a [u8],
    mut visit: impl FnMut(RecordView<'a>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let declared = header.record_count;
    let fit = records.len() / RECORD_LEN_MIN;
    if usize::try_from(declared).map_or(true, |n| n > fit) {
        return Err(RecordError::Count { declared, reason: "but its data cannot hold that many" });
    }
    let mut cursor = Cursor::new(records);
    let mut least = 0;
    for _ in 0..declared {
        let begin = records.len() - cursor.remaining();
        let mut view = parse_record(&mut cursor)?;
        // Without gaps in the batch, this leaves each record one number.
        if !(least..=header.last_offset_delta).contains(&view.offset_delta) {
            return Err(RecordError::Malformed(
                "offset deltas are not increasing or exceed the last offset delta",
            ));
        }
        least = view.offset_delta.saturating_add(1);
        view.bytes = &records[begin..records.len() - cursor.remaining()];
        visit(view)?;
    }
    if cursor.remaining() > 0 {
        return Err(RecordError::Count { declared, reason: "but has trailing bytes after them" });
    }
    Ok(())
}

fn parse_record<'a>(cursor: &mut Cursor<'a>) -> Result<RecordView<'a>, RecordError> {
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

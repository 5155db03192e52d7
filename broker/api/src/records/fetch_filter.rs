//! Applies a consumer's filter to fetched batches. A batch in which every record matches is returned
//! unchanged.

use std::sync::Arc;

use bytes::Bytes;
use engine::queue::Filter;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, DecompressedBatch, RecordError, filler_for_skipped};

/// Parses a filter expression. Returns `None`, which matches every record, if the text is blank.
///
/// # Errors
/// `InvalidFilter`.
pub fn parse_filter(text: &str) -> Result<Option<Arc<Filter>>, ApiError> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let filter = Filter::from_input(text);
    let filter = filter.map_err(|error| ApiError::new(ErrorCode::InvalidFilter, error.to_string()))?;
    Ok(Some(Arc::new(filter)))
}

/// Removes non-matching records from `batches`, which were read starting at `from`, and appends an empty
/// batch so that the consumer advances past trailing removed records. If no record matches, `batches` is left
/// empty and the offset at which to resume scanning is returned.
pub(super) fn apply_filter(
    batches: &mut Vec<Bytes>,
    filter: &Filter,
    from: Offset,
    epoch: LeaderEpoch,
) -> Result<Option<Offset>, RecordError> {
    let (mut end, mut matched_end, mut matched) = (from, from, Vec::new());
    for batch in batches.drain(..) {
        end = BatchHeader::parse(&batch)?.next_offset();
        if let Some(batch) = filter_batch(batch, filter, from)? {
            matched_end = BatchHeader::parse(&batch)?.next_offset();
            matched.push(batch);
        }
    }
    if matched.is_empty() {
        return Ok(Some(end));
    }
    if matched_end < end {
        matched.push(filler_for_skipped(matched_end.0..end.0, epoch));
    }
    *batches = matched;
    Ok(None)
}

/// Reduces a batch to its matching records. Returns `None` if no record at or after `from` matches.
fn filter_batch(batch: Bytes, filter: &Filter, from: Offset) -> Result<Option<Bytes>, RecordError> {
    let (mut decisions, mut has_match) = (Vec::new(), false);
    let records = DecompressedBatch::new(&batch)?;
    records.keys(|record| {
        let headers: Vec<_> = record.headers().collect();
        let is_match = filter.matches(record.key, &headers);
        has_match |= is_match && record.offset >= from;
        decisions.push(is_match);
    })?;
    if !has_match {
        return Ok(None);
    }
    if decisions.iter().all(|is_match| *is_match) {
        return Ok(Some(batch));
    }
    let mut decisions = decisions.into_iter();
    records.retain(|_| decisions.next().unwrap_or(true))
}

#[cfg(test)]
mod tests {
    use wire::limits::INFLATED_BYTES_MAX;
    use wire::record::{Compression, RecordBatchBuilder, decode_records, stamp};

    use super::*;

    /// Builds a batch with one record per key.
    fn batch(base_offset: u64, keys: &[&str]) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4);
        keys.iter().for_each(|key| builder.push(1, Some(key.as_bytes()), Some(b"value"), &[]));
        let mut batch = Vec::from(builder.build().unwrap());
        stamp(&mut batch, Offset(base_offset), LeaderEpoch(2));
        batch.into()
    }

    fn filter_key_a(batches: &[Bytes], from: u64) -> (Vec<Bytes>, Option<Offset>) {
        let (filter, mut remaining) = (Filter::parse("key = a").unwrap(), batches.to_vec());
        let resume_at = apply_filter(&mut remaining, &filter, Offset(from), LeaderEpoch(3)).unwrap();
        (remaining, resume_at)
    }

    #[test]
    fn filter_keeps_matching_batches_and_skips_the_rest() {
        let (all_match, mixed, no_match) =
            (batch(0, &["a", "a"]), batch(2, &["b", "a", "b"]), batch(5, &["b", "c"]));
        let (remaining, resume_at) = filter_key_a(&[all_match.clone(), mixed.clone(), no_match.clone()], 0);
        assert_eq!((remaining.len(), resume_at), (3, None));
        assert!(
            remaining[0] == all_match && remaining[0].as_ptr() == all_match.as_ptr(),
            "a fully matching batch is not copied"
        );
        let records = decode_records(&remaining[1], INFLATED_BYTES_MAX).unwrap();
        assert_eq!(records.iter().map(|record| record.offset.0).collect::<Vec<_>>(), [3]);
        let end = BatchHeader::parse(&remaining[2]).unwrap();
        assert_eq!((end.base_offset, end.next_offset(), end.record_count), (4, Offset(7), 0));

        assert_eq!(filter_key_a(&[no_match], 5), (Vec::new(), Some(Offset(7))));
        assert_eq!(
            filter_key_a(&[mixed], 4),
            (Vec::new(), Some(Offset(5))),
            "the only match is before the fetch offset"
        );
        assert_eq!(filter_key_a(&[], 9), (Vec::new(), Some(Offset(9))));
    }

    #[test]
    fn invalid_filter_is_rejected_and_blank_filter_is_none() {
        assert_eq!(parse_filter(" "), Ok(None));
        assert_eq!(parse_filter("key = ").unwrap_err().code, ErrorCode::InvalidFilter);
        assert_eq!(parse_filter("key = 7").unwrap().unwrap().text(), "key = 7");
    }
}

//! Applies a consumer's filter to fetched batches. A batch in which every record matches is returned
//! unchanged.

use std::sync::Arc;

use bytes::Bytes;
use engine::queue::Filter;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, RecordError, keys, passed_over, thinned};

/// Parses a filter expression. Returns `None`, which matches every record, if the text is blank.
///
/// # Errors
/// `InvalidFilter`.
pub fn filter_of(text: &str) -> Result<Option<Arc<Filter>>, ApiError> {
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
pub(super) fn thin_out(
    batches: &mut Vec<Bytes>,
    (filter, from): (&Filter, Offset),
    epoch: LeaderEpoch,
) -> Result<Option<Offset>, RecordError> {
    let (mut end, mut behind, mut passed) = (from, from, Vec::new());
    for batch in batches.drain(..) {
        end = BatchHeader::parse(&batch)?.next_offset();
        if let Some(batch) = passing(batch, filter, from)? {
            behind = BatchHeader::parse(&batch)?.next_offset();
            passed.push(batch);
        }
    }
    if passed.is_empty() {
        return Ok(Some(end));
    }
    if behind < end {
        passed.push(passed_over(behind.0..end.0, epoch));
    }
    *batches = passed;
    Ok(None)
}

/// Reduces a batch to its matching records. Returns `None` if no record at or after `from` matches.
fn passing(batch: Bytes, filter: &Filter, from: Offset) -> Result<Option<Bytes>, RecordError> {
    let (mut verdicts, mut is_wanted) = (Vec::new(), false);
    keys(&batch, |record| {
        let headers: Vec<_> = record.headers().collect();
        let passes = filter.passes(record.key, &headers);
        is_wanted |= passes && record.offset >= from;
        verdicts.push(passes);
    })?;
    if !is_wanted {
        return Ok(None);
    }
    if verdicts.iter().all(|passes| *passes) {
        return Ok(Some(batch));
    }
    let mut verdicts = verdicts.into_iter();
    thinned(&batch, |_| verdicts.next().unwrap_or(true))
}

#[cfg(test)]
mod tests {
    use wire::limits::INFLATED_BYTES_MAX;
    use wire::record::{Compression, RecordBatchBuilder, decode_records, stamp};

    use super::*;

    /// Builds a batch with one record per key.
    fn batch(first: u64, keys: &[&str]) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4);
        keys.iter().for_each(|key| builder.push(1, Some(key.as_bytes()), Some(b"value"), &[]));
        let mut batch = Vec::from(builder.build().unwrap());
        stamp(&mut batch, Offset(first), LeaderEpoch(2));
        batch.into()
    }

    fn thin(batches: &[Bytes], from: u64) -> (Vec<Bytes>, Option<Offset>) {
        let (filter, mut left) = (Filter::parse("key = a").unwrap(), batches.to_vec());
        let further = thin_out(&mut left, (&filter, Offset(from)), LeaderEpoch(3)).unwrap();
        (left, further)
    }

    #[test]
    fn batches_that_pass_stay_as_they_are_and_readers_go_on_behind_the_others() {
        let (whole, mixed, none) = (batch(0, &["a", "a"]), batch(2, &["b", "a", "b"]), batch(5, &["b", "c"]));
        let (left, further) = thin(&[whole.clone(), mixed.clone(), none.clone()], 0);
        assert_eq!((left.len(), further), (3, None));
        assert!(
            left[0] == whole && left[0].as_ptr() == whole.as_ptr(),
            "a fully matching batch is not copied"
        );
        let records = decode_records(&left[1], INFLATED_BYTES_MAX).unwrap();
        assert_eq!(records.iter().map(|record| record.offset.0).collect::<Vec<_>>(), [3]);
        let end = BatchHeader::parse(&left[2]).unwrap();
        assert_eq!((end.base_offset, end.next_offset(), end.record_count), (4, Offset(7), 0));

        assert_eq!(thin(&[none], 5), (Vec::new(), Some(Offset(7))));
        assert_eq!(
            thin(&[mixed], 4),
            (Vec::new(), Some(Offset(5))),
            "the only match is before the fetch offset"
        );
        assert_eq!(thin(&[], 9), (Vec::new(), Some(Offset(9))));
    }

    #[test]
    fn what_is_no_filter_is_refused_and_an_empty_one_is_none() {
        assert_eq!(filter_of(" "), Ok(None));
        assert_eq!(filter_of("key = ").unwrap_err().code, ErrorCode::InvalidFilter);
        assert_eq!(filter_of("key = 7").unwrap().unwrap().text(), "key = 7");
    }
}

//! Splits raw input into records at a delimiter, without changing any bytes.

use bytes::{Buf as _, BytesMut};
use wire::limits::BATCH_BYTES_MAX;

use super::input_record::{InputError, RecordContent};
use super::{ParseStopReason, ParserInputAndSink};
use crate::stderr_messages;

/// Splits the input at every delimiter. The delimiter is not part of any record, and the bytes after the last
/// one form a record too. With an empty delimiter, the whole input is one record.
#[derive(Debug)]
pub(crate) struct DelimiterSplitter {
    delimiter: Vec<u8>,
    keep_empty: bool,
    /// Number of the first record to emit.
    first_record: u64,
    max_record_bytes: usize,
}

impl DelimiterSplitter {
    pub(crate) fn new(delimiter: Vec<u8>, keep_empty: bool) -> Self {
        Self { delimiter, keep_empty, first_record: 1, max_record_bytes: BATCH_BYTES_MAX }
    }

    /// Skips the records before the one with this number, without validating them.
    pub(crate) fn starting_at(self, first_record: u64) -> Self {
        Self { first_record, ..self }
    }

    pub(crate) fn parse(self, source: &mut ParserInputAndSink) -> Result<(), ParseStopReason> {
        if let Some(warning) = self.encoding_warning(source.peek()?) {
            stderr_messages::note(warning);
        }
        let (mut pending, mut number) = (BytesMut::new(), 1);
        // Length of the prefix of `pending` that is known not to contain the start of a delimiter.
        let mut searched = 0;
        while let Some(bytes) = source.next_chunk()? {
            pending.extend_from_slice(bytes);
            while let Some(index) = find(&pending, &self.delimiter, searched) {
                self.emit(source, number, pending.split_to(index))?;
                pending.advance(self.delimiter.len());
                (number, searched) = (number + 1, 0);
            }
            // The last bytes may be the start of a delimiter.
            searched = (pending.len() + 1).saturating_sub(self.delimiter.len());
            if number < self.first_record {
                pending.advance(std::mem::take(&mut searched).min(pending.len()));
            }
            if pending.len() > self.max_record_bytes + self.delimiter.len() {
                return Err(self.too_long_error(number));
            }
        }
        if pending.is_empty() { Ok(()) } else { self.emit(source, number, pending) }
    }

    fn emit(
        &self,
        source: &mut ParserInputAndSink,
        number: u64,
        record: BytesMut,
    ) -> Result<(), ParseStopReason> {
        if number < self.first_record || (record.is_empty() && !self.keep_empty) {
            return Ok(());
        }
        if record.len() > self.max_record_bytes {
            return Err(self.too_long_error(number));
        }
        source.emit(number, RecordContent::Raw(record.freeze()));
        Ok(())
    }

    fn too_long_error(&self, number: u64) -> ParseStopReason {
        let hint = if self.delimiter.is_empty() {
            "the whole input is one record; use --format or --delimiter to split it"
        } else {
            "check --delimiter: it was not found in the record"
        };
        InputError::too_long(number, self.max_record_bytes, hint).into()
    }

    /// Returns a warning if the first bytes suggest a non-Unix text file (UTF-16, a byte-order mark or other
    /// line endings), whose extra bytes would end up in the records.
    fn encoding_warning(&self, head: &[u8]) -> Option<&'static str> {
        if self.delimiter != b"\n" {
            return None;
        }
        let end = find(head, b"\n", 0);
        let is_windows = end.is_some_and(|end| head.get(..end).is_some_and(|line| line.ends_with(b"\r")));
        match head {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some(
                "the input is UTF-16 text, and splitting it as bytes corrupts its characters; use \
                     --format text",
            ),
            [0xef, 0xbb, 0xbf, ..] => Some(
                "the input starts with a byte-order mark, which is kept in the first record; use --format \
                 text to remove the mark",
            ),
            [1..=0xff, 0, 1..=0xff, 0, ..] | [0, 1..=0xff, 0, 1..=0xff, ..] => Some(
                "the input looks like UTF-16 text, and splitting it as bytes corrupts its characters; \
                     use --format text",
            ),
            _ if is_windows => Some(
                "input lines end with \\r\\n, and the \\r is kept in the records; use --format text to \
                 remove the \\r",
            ),
            _ if end.is_none() && head.contains(&b'\r') => Some(
                "the input has classic Mac line endings (\\r) and is not split at them; use --format \
                     text",
            ),
            _ => None,
        }
    }
}

/// Returns the index of the first occurrence of `needle` in `bytes` at or after `from`. An empty needle never
/// matches.
pub(super) fn find(bytes: &[u8], needle: &[u8], from: usize) -> Option<usize> {
    let first_byte = *needle.first()?;
    let mut index = from;
    loop {
        index += bytes.get(index..)?.iter().position(|byte| *byte == first_byte)?;
        if bytes.get(index..index + needle.len())? == needle {
            return Some(index);
        }
        index += 1;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::tests::{into_result, parse_bytes, raw_bytes};
    use super::*;

    fn split(input: &[u8], delimiter: &[u8], step: usize, keep_empty: bool) -> Vec<Bytes> {
        let splitter = DelimiterSplitter::new(delimiter.to_vec(), keep_empty);
        let out = into_result(parse_bytes(input, step, |source| splitter.parse(source))).unwrap();
        assert!(out.is_sorted_by(|a, b| a.number < b.number));
        out.into_iter().map(raw_bytes).collect()
    }

    fn numbers(input: &[u8], step: usize, splitter: DelimiterSplitter) -> (Vec<u64>, Option<InputError>) {
        let (out, error) = parse_bytes(input, step, |source| splitter.parse(source));
        (out.iter().map(|record| record.number).collect(), error)
    }

    #[test]
    fn record_numbers_match_line_numbers() {
        let lines = DelimiterSplitter::new(b"\n".to_vec(), false);
        assert_eq!(numbers(b"one\n\nthree\nfour", 100, lines), (vec![1, 3, 4], None));
    }

    #[test]
    fn records_are_independent_of_chunk_size() {
        let input = b"a\n\nbb\nb\n\n\n\nccc\n\n";
        for step in 1..=input.len() {
            assert_eq!(split(input, b"\n\n", step, false), ["a", "bb\nb", "ccc"], "step {step}");
            assert_eq!(split(input, b"\n\n", step, true), ["a", "bb\nb", "", "ccc"], "step {step}");
            assert_eq!(split(input, b"", step, false), [&input[..]], "step {step}");
        }
    }

    #[test]
    fn last_record_needs_no_delimiter() {
        assert_eq!(split(b"a\nb", b"\n", 100, false), ["a", "b"]);
        assert_eq!(split(b"a\nb\n", b"\n", 100, false), ["a", "b"]);
        assert_eq!(split(b"", b"\n", 100, true), [""; 0]);
    }

    #[test]
    fn self_overlapping_delimiter_is_found() {
        assert_eq!(split(b"xaaab", b"aab", 1, false), ["xa"]);
        assert_eq!(split(b"aaaa", b"aa", 3, true), ["", ""]);
    }

    #[test]
    fn bytes_are_preserved_and_non_unix_text_gets_a_warning() {
        let input = b"\xef\xbb\xbfa\r\nb\r\n";
        assert_eq!(split(input, b"\n", 3, false), [&b"\xef\xbb\xbfa\r"[..], b"b\r"]);
        let lines = DelimiterSplitter::new(b"\n".to_vec(), false);
        let cases: [(&[u8], &str); 5] = [
            (input, "mark"),
            (b"a\r\n", "\\r\\n"),
            (b"\xff\xfea\0", "is UTF-16"),
            (b"a\0\n\0", "like UTF-16"),
            (b"a\rb\r", "classic Mac"),
        ];
        for (head, expected) in cases {
            assert!(
                lines.encoding_warning(head).is_some_and(|warning| warning.contains(expected)),
                "{expected}"
            );
        }
        assert_eq!(lines.encoding_warning(b"a\nb\r\n"), None);
        assert_eq!(DelimiterSplitter::new(b"\r\n".to_vec(), false).encoding_warning(input), None);
    }

    #[test]
    fn oversized_record_is_rejected_before_it_is_fully_buffered() {
        let lines =
            DelimiterSplitter { max_record_bytes: 10, ..DelimiterSplitter::new(b"\n".to_vec(), false) };
        let (found, error) = numbers(b"a\n01234567890123456789", 12, lines);
        let error = error.unwrap();
        assert_eq!((error.number, found), (2, vec![1]));
        assert!(error.error.message.contains("larger than 10 bytes"), "{}", error.error);
        let skipping =
            DelimiterSplitter { max_record_bytes: 10, ..DelimiterSplitter::new(b"\n\n".to_vec(), false) }
                .starting_at(2);
        assert_eq!(numbers(b"0123456789012345\n\nb\n\nc", 3, skipping), (vec![2, 3], None));
    }
}

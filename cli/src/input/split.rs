//! Splits raw input into records at a delimiter, without changing any bytes.

use bytes::{Buf as _, BytesMut};
use wire::limits::BATCH_BYTES_MAX;

use super::piece::{Content, Fault};
use super::{Source, Stop};
use crate::terminal;

/// Splits the input at every delimiter. The delimiter is not part of any record, and the bytes after the last
/// one form a record too. With an empty delimiter, the whole input is one record.
#[derive(Debug)]
pub(crate) struct Splitter {
    delimiter: Vec<u8>,
    keep_empty: bool,
    /// Number of the first record to emit.
    first: u64,
    record_max: usize,
}

impl Splitter {
    pub(crate) fn new(delimiter: Vec<u8>, keep_empty: bool) -> Self {
        Self { delimiter, keep_empty, first: 1, record_max: BATCH_BYTES_MAX }
    }

    /// Skips the records before the one with this number, without validating them.
    pub(crate) fn starting_at(self, first: u64) -> Self {
        Self { first, ..self }
    }

    pub(crate) fn cut(self, source: &mut Source) -> Result<(), Stop> {
        if let Some(remark) = self.remark(source.head()?) {
            terminal::note(remark);
        }
        let (mut rest, mut number) = (BytesMut::new(), 1);
        // Length of the prefix of `pending` that is known not to contain the start of a delimiter.
        let mut searched = 0;
        while let Some(bytes) = source.take()? {
            rest.extend_from_slice(bytes);
            while let Some(at) = find(&rest, &self.delimiter, searched) {
                self.put(source, number, rest.split_to(at))?;
                rest.advance(self.delimiter.len());
                (number, searched) = (number + 1, 0);
            }
            // The last bytes may be the start of a delimiter.
            searched = (rest.len() + 1).saturating_sub(self.delimiter.len());
            if number < self.first {
                rest.advance(std::mem::take(&mut searched).min(rest.len()));
            }
            if rest.len() > self.record_max + self.delimiter.len() {
                return Err(self.too_long(number));
            }
        }
        if rest.is_empty() { Ok(()) } else { self.put(source, number, rest) }
    }

    fn put(&self, source: &mut Source, number: u64, record: BytesMut) -> Result<(), Stop> {
        if number < self.first || (record.is_empty() && !self.keep_empty) {
            return Ok(());
        }
        if record.len() > self.record_max {
            return Err(self.too_long(number));
        }
        source.put(number, Content::Plain(record.freeze()));
        Ok(())
    }

    fn too_long(&self, number: u64) -> Stop {
        let hint = if self.delimiter.is_empty() {
            "the whole input is one record; use --format or --delimiter to split it"
        } else {
            "check --delimiter: it was not found in the record"
        };
        Fault::too_long(number, self.record_max, hint).into()
    }

    /// Returns a warning if the first bytes suggest a non-Unix text file (UTF-16, a byte-order mark or other
    /// line endings), whose extra bytes would end up in the records.
    fn remark(&self, first: &[u8]) -> Option<&'static str> {
        if self.delimiter != b"\n" {
            return None;
        }
        let end = find(first, b"\n", 0);
        let is_windows = end.is_some_and(|end| first.get(..end).is_some_and(|line| line.ends_with(b"\r")));
        match first {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some(
                "the input is UTF-16 text, and splitting it as bytes corrupts its characters; use \
                     --format text",
            ),
            [0xef, 0xbb, 0xbf, ..] => Some(
                "the input starts with a byte-order mark, which is kept in the first record; use \
                     --format text to remove it",
            ),
            [1..=0xff, 0, 1..=0xff, 0, ..] | [0, 1..=0xff, 0, 1..=0xff, ..] => Some(
                "the input looks like UTF-16 text, and splitting it as bytes corrupts its characters; \
                     use --format text",
            ),
            _ if is_windows => Some(
                "input lines end with \\r\\n, and the \\r is kept in the records; use --format text to \
                     remove it",
            ),
            _ if end.is_none() && first.contains(&b'\r') => Some(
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
    let first = *needle.first()?;
    let mut at = from;
    loop {
        at += bytes.get(at..)?.iter().position(|byte| *byte == first)?;
        if bytes.get(at..at + needle.len())? == needle {
            return Some(at);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::tests::{cut, plain, whole};
    use super::*;

    fn split(input: &[u8], delimiter: &[u8], step: usize, keep_empty: bool) -> Vec<Bytes> {
        let splitter = Splitter::new(delimiter.to_vec(), keep_empty);
        let out = whole(cut(input, step, |source| splitter.cut(source))).unwrap();
        assert!(out.is_sorted_by(|a, b| a.number < b.number));
        out.into_iter().map(plain).collect()
    }

    fn numbers(input: &[u8], step: usize, splitter: Splitter) -> (Vec<u64>, Option<Fault>) {
        let (out, fault) = cut(input, step, |source| splitter.cut(source));
        (out.iter().map(|piece| piece.number).collect(), fault)
    }

    #[test]
    fn records_are_numbered_as_lines_are() {
        let lines = Splitter::new(b"\n".to_vec(), false);
        assert_eq!(numbers(b"one\n\nthree\nfour", 100, lines), (vec![1, 3, 4], None));
    }

    #[test]
    fn records_are_the_same_however_the_bytes_arrive() {
        let input = b"a\n\nbb\nb\n\n\n\nccc\n\n";
        for step in 1..=input.len() {
            assert_eq!(split(input, b"\n\n", step, false), ["a", "bb\nb", "ccc"], "step {step}");
            assert_eq!(split(input, b"\n\n", step, true), ["a", "bb\nb", "", "ccc"], "step {step}");
            assert_eq!(split(input, b"", step, false), [&input[..]], "step {step}");
        }
    }

    #[test]
    fn the_last_record_needs_no_delimiter() {
        assert_eq!(split(b"a\nb", b"\n", 100, false), ["a", "b"]);
        assert_eq!(split(b"a\nb\n", b"\n", 100, false), ["a", "b"]);
        assert_eq!(split(b"", b"\n", 100, true), [""; 0]);
    }

    #[test]
    fn a_delimiter_that_repeats_itself_is_found() {
        assert_eq!(split(b"xaaab", b"aab", 1, false), ["xa"]);
        assert_eq!(split(b"aaaa", b"aa", 3, true), ["", ""]);
    }

    #[test]
    fn every_byte_stays_and_what_windows_added_is_told() {
        let input = b"\xef\xbb\xbfa\r\nb\r\n";
        assert_eq!(split(input, b"\n", 3, false), [&b"\xef\xbb\xbfa\r"[..], b"b\r"]);
        let lines = Splitter::new(b"\n".to_vec(), false);
        let remarks: [(&[u8], &str); 5] = [
            (input, "mark"),
            (b"a\r\n", "\\r\\n"),
            (b"\xff\xfea\0", "is UTF-16"),
            (b"a\0\n\0", "like UTF-16"),
            (b"a\rb\r", "classic Mac"),
        ];
        for (first, said) in remarks {
            assert!(lines.remark(first).is_some_and(|remark| remark.contains(said)), "{said}");
        }
        assert_eq!(lines.remark(b"a\nb\r\n"), None);
        assert_eq!(Splitter::new(b"\r\n".to_vec(), false).remark(input), None);
    }

    #[test]
    fn a_record_without_an_end_is_refused_before_it_fills_the_memory() {
        let lines = Splitter { record_max: 10, ..Splitter::new(b"\n".to_vec(), false) };
        let (found, fault) = numbers(b"a\n01234567890123456789", 12, lines);
        let fault = fault.unwrap();
        assert_eq!((fault.number, found), (2, vec![1]));
        assert!(fault.error.message.contains("larger than 10 bytes"), "{}", fault.error);
        let behind = Splitter { record_max: 10, ..Splitter::new(b"\n\n".to_vec(), false) }.starting_at(2);
        assert_eq!(numbers(b"0123456789012345\n\nb\n\nc", 3, behind), (vec![2, 3], None));
    }
}

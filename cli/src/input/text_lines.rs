//! Splits text input into lines.

use bytes::Bytes;
use text_encoding::CharsetDecoder;
use wire::limits::BATCH_BYTES_MAX;

use super::charset_reader::CharsetDecodingReader;
use super::delimiter_splitter::DelimiterSplitter;
use super::input_record::{InputError, RecordContent};
use super::{ParseStopReason, ParserInputAndSink};
use crate::stderr_messages;

/// Parses each line of text as one record. Lines end with `\n`, `\r\n` or `\r`.
#[derive(Debug)]
pub(crate) struct LineParser {
    /// Number of the first line to emit.
    first_line: u64,
    keep_empty: bool,
    max_line_bytes: usize,
}

impl LineParser {
    pub(crate) fn new(first_line: u64, keep_empty: bool) -> Self {
        Self { first_line, keep_empty, max_line_bytes: BATCH_BYTES_MAX }
    }

    pub(crate) fn parse(self, mut text: CharsetDecodingReader<'_>) -> Result<(), ParseStopReason> {
        text.skip_to(self.first_line)?;
        let mut line = String::new();
        loop {
            let number = text.position.line();
            text.record_start_line = number;
            let next = text.next()?;
            match next {
                // The `\n` of a `\r\n` does not start a new line.
                Some('\n') if text.position.line() == number => {}
                Some('\n' | '\r') | None => {
                    if !line.is_empty() || (self.keep_empty && next.is_some()) {
                        text.emit(number, RecordContent::Raw(Bytes::copy_from_slice(line.as_bytes())));
                    }
                    line.clear();
                    if next.is_none() {
                        return Ok(());
                    }
                }
                Some(_) if line.len() >= self.max_line_bytes => {
                    let hint = "each line is a record, and no line ending was found";
                    return Err(InputError::too_long(number, self.max_line_bytes, hint).into());
                }
                Some(next) => line.push(next),
            }
        }
    }
}

/// Parses lines when no format was specified. The input is split as bytes, unless it starts with a UTF-16
/// byte-order mark. In UTF-16 the byte `\n` also occurs inside other characters, so the text must be decoded
/// first.
pub(crate) fn parse_default_format(
    source: &mut ParserInputAndSink,
    splitter: DelimiterSplitter,
    line_parser: LineParser,
) -> Result<(), ParseStopReason> {
    if !matches!(source.peek()?, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return splitter.parse(source);
    }
    stderr_messages::note(
        "the input is UTF-16, so its lines are converted to UTF-8; use --format lines to write the \
             bytes unchanged",
    );
    line_parser.parse(CharsetDecodingReader::new(source, CharsetDecoder::new()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::input_record::InputRecord;
    use super::super::tests::{into_result, parse_bytes, raw_bytes};
    use super::*;

    fn lines(bytes: &[u8], step: usize, lines: LineParser) -> (Vec<InputRecord>, Option<InputError>) {
        parse_bytes(bytes, step, |source| {
            lines.parse(CharsetDecodingReader::new(source, CharsetDecoder::new()))
        })
    }

    fn read(bytes: &[u8], step: usize, keep_empty: bool) -> Result<Vec<(u64, Bytes)>, InputError> {
        let records = into_result(lines(bytes, step, LineParser::new(1, keep_empty)))?;
        Ok(records.into_iter().map(|record| (record.number, raw_bytes(record))).collect())
    }

    #[test]
    fn error_reports_its_line_and_earlier_records_are_emitted() {
        let (out, error) = lines(b"a\r\nb\r\ngr\xfcn\r\n", 100, LineParser::new(1, false));
        let error = error.unwrap();
        assert_eq!((out.len(), error.number, error.line, error.column), (2, 3, 3, 3), "{}", error.error);
        let (_, error) = lines(b"gr\xfcn\nb\nc\n", 100, LineParser::new(3, false));
        assert_eq!(
            error.map(|error| (error.number, error.line)),
            Some((3, 1)),
            "skipped records are not written again on resume"
        );
        let small = |first_line| LineParser { max_line_bytes: 5, ..LineParser::new(first_line, false) };
        assert_eq!(lines(b"12345\r123456", 11, small(1)).1.unwrap().line, 2);
        let (found, error) = lines(b"123456\r\nabc\n", 3, small(2));
        assert_eq!((found.len(), found[0].number, error), (1, 2, None));
        assert_eq!(raw_bytes(found[0].clone()), "abc");
    }

    /// The UTF-16 encoding of `Ċ` contains the byte `\n`.
    #[test]
    fn utf16_with_bom_is_decoded_and_other_input_is_split_as_bytes() {
        let lines = |input: &[u8], step| {
            let splitter = DelimiterSplitter::new(b"\n".to_vec(), false);
            let found = parse_bytes(input, step, |source| {
                parse_default_format(source, splitter, LineParser::new(1, false))
            });
            into_result(found).map(|found| found.into_iter().map(raw_bytes).collect::<Vec<_>>())
        };
        let text = "\u{feff}Ċ 1\r\nb\r\n";
        let little_endian: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big_endian: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for step in [1, 2, 3, 100] {
            for input in [&little_endian, &big_endian] {
                assert_eq!(lines(input, step).unwrap(), ["Ċ 1", "b"], "step {step}");
            }
            assert_eq!(lines(b"\xff\xfd\r\n\0\xff", step).unwrap(), [&b"\xff\xfd\r"[..], b"\0\xff"]);
            assert_eq!(lines(b"a", step).unwrap(), ["a"]);
            assert_eq!(lines(b"", step).unwrap(), [""; 0]);
        }
        let error = lines(b"\xff\xfe\0\0a\0\0\0", 100).unwrap_err();
        assert!(error.error.message.contains("UTF-32"), "{}", error.error);
    }

    proptest! {
        /// Method: write the same lines with every line ending, in UTF-8 and UTF-16, and feed them in chunks
        /// of any size.
        #[test]
        fn lines_are_independent_of_line_ending_and_encoding(lines in prop::collection::vec("[a-zß🦀]{0,5}", 1..8), step in 1_usize..9) {
            let expected: Vec<_> = (1..).zip(&lines).map(|(number, line)| (number, Bytes::from(line.clone()))).collect();
            for end in ["\n", "\r\n", "\r"] {
                let text: String = lines.iter().flat_map(|line| [line.as_str(), end]).collect();
                let with_bom = format!("\u{feff}{text}");
                let utf16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
                for encoded in [text.as_bytes(), with_bom.as_bytes(), &utf16] {
                    prop_assert_eq!(&read(encoded, step, true).unwrap(), &expected, "{:?} {:?}", end, encoded);
                }
            }
        }
    }
}

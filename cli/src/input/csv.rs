//! Parses CSV input (RFC 4180) into records.
//!
//! The separator is a comma, semicolon or tab, and is detected from the header row. Quoted text is taken
//! literally, including line breaks.
//!
//! The `csv` crate is not used because it accepts any input: a value with a missing closing quote silently
//! consumes the rest of the file. This parser reports that as an error with its position, which requires
//! tracking every quote anyway. A test compares the two on valid input.

use std::ops::Range;

use text_encoding::TextPosition;
use wire::limits::BATCH_BYTES_MAX;

use super::ParseStopReason;
use super::charset_reader::CharsetDecodingReader;
use super::csv_column_mapping::{CsvColumnArgs, CsvColumnIndexes};
use super::input_record::{InputError, RecordContent};

/// The separators that are detected automatically.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// Maximum size of the header row.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// Parses CSV input whose first row contains the column names.
#[derive(Debug)]
pub(crate) struct CsvParser {
    columns: CsvColumnArgs,
    keep_empty: bool,
    /// `None` means that the separator is detected from the header row.
    separator: Option<char>,
    /// Line number of the first row to emit.
    first_line: u64,
    max_row_bytes: usize,
}

/// One parsed CSV row.
#[derive(Debug, Default)]
struct CsvRow {
    /// The contents of all cells, concatenated.
    text: String,
    /// Where each cell ends in `text`.
    ends: Vec<usize>,
}

impl CsvParser {
    pub(crate) fn new(columns: CsvColumnArgs, separator: Option<char>, keep_empty: bool) -> Self {
        Self { columns, keep_empty, separator, first_line: 1, max_row_bytes: BATCH_BYTES_MAX }
    }

    /// Skips the rows before this line, except for the header row.
    pub(crate) fn starting_at(self, first_line: u64) -> Self {
        Self { first_line, ..self }
    }

    pub(crate) fn parse(self, mut text: CharsetDecodingReader<'_>) -> Result<(), ParseStopReason> {
        let separator = match self.separator {
            Some(separator) => separator,
            None => self.find_separator(&mut text)?,
        };
        let mut layout: Option<CsvColumnIndexes> = None;
        while let Some(row) = self.read_row(&mut text, separator)? {
            let (number, is_empty) = (text.record_start_line, row.text.is_empty());
            // Skip empty lines. If there are several columns, also skip lines that contain only whitespace.
            let has_one_column = layout.as_ref().is_some_and(|layout| layout.column_count == 1);
            if row.ends.len() == 1 && (is_empty || (!has_one_column && row.text.trim().is_empty())) {
                continue;
            }
            let Some(layout) = &layout else {
                let found = self.columns.layout(&row.names());
                layout = Some(found.map_err(|(message, hint)| InputError::new(number, message, hint))?);
                continue;
            };
            if number >= self.first_line && (self.keep_empty || !is_empty) {
                let hint = "quote values that contain a separator or a line break";
                let fields = layout.to_record(&row.text, &row.ranges().collect::<Vec<_>>());
                let fields = fields.map_err(|message| InputError::new(number, message, hint))?;
                text.emit(number, RecordContent::Fields(Box::new(fields)));
            }
        }
        Ok(())
    }

    /// Detects the separator from the header row, or from the `sep=` line that Excel may write above it.
    fn find_separator(&self, text: &mut CharsetDecodingReader<'_>) -> Result<char, ParseStopReason> {
        let first_line = loop {
            let (ahead, mut is_quoted) = (text.buffered(), false);
            let end = ahead.find(|c: char| {
                is_quoted ^= c == '"';
                !is_quoted && matches!(c, '\n' | '\r')
            });
            if let Some(index) = end {
                break ahead.get(..index).unwrap_or_default();
            }
            if ahead.len() > MAX_HEADER_BYTES {
                let message = format!("the first line is longer than {MAX_HEADER_BYTES} bytes");
                let hint = "check that the input is CSV with the column names in the first line";
                return Err(InputError::new(1, message, hint).into());
            }
            if !text.fill_buffer()? {
                break text.buffered();
            }
        };
        let mut declared = first_line.strip_prefix("sep=").into_iter().flat_map(str::chars);
        let (Some(separator), None) = (declared.next(), declared.next()) else {
            return Ok(self.guess_separator(first_line)?);
        };
        for _ in "sep=;".chars() {
            text.next()?;
        }
        Ok(separator)
    }

    /// Returns the separator that occurs in the header row. If several do, chooses the one that yields the
    /// selected columns.
    fn guess_separator(&self, first_line: &str) -> Result<char, InputError> {
        let names = |separator: char| {
            let mut is_quoted = false;
            let cells = first_line.split(|c: char| {
                is_quoted ^= c == '"';
                c == separator && !is_quoted
            });
            cells.map(|cell| cell.trim().trim_matches('"').trim().to_owned()).collect::<Vec<_>>()
        };
        let candidates: Vec<char> =
            SEPARATORS.into_iter().filter(|candidate| names(*candidate).len() > 1).collect();
        let mut matching =
            candidates.iter().filter(|candidate| self.columns.layout(&names(**candidate)).is_ok());
        match (candidates.first(), matching.next(), matching.next()) {
            (None, ..) => Ok(','),
            // If no separator yields the selected columns, use the first one, so that the later error lists
            // the column names.
            (Some(first), None, _) | (_, Some(first), None) => Ok(*first),
            _ => {
                let message =
                    "ambiguous separator: the first line contains more than one of comma, semicolon and tab";
                Err(InputError::new(1, message, "specify the separator with --separator"))
            }
        }
    }

    /// Reads the next row; `None` at the end of the input.
    fn read_row(
        &self,
        text: &mut CharsetDecodingReader<'_>,
        separator: char,
    ) -> Result<Option<CsvRow>, ParseStopReason> {
        let mut row = CsvRow::default();
        loop {
            let position = text.position;
            if row.ends.is_empty() {
                text.record_start_line = position.line();
            }
            let first = text.next()?;
            if row.ends.is_empty() {
                match first {
                    // The `\n` of a `\r\n` does not start a new line.
                    Some('\n') if text.position.line() == position.line() => continue,
                    None => return Ok(None),
                    _ => {}
                }
            }
            let end = match first {
                Some('"') => self.read_quoted_cell(text, separator, position, &mut row.text)?,
                first => self.read_unquoted_cell(text, separator, first, &mut row.text)?,
            };
            row.ends.push(row.text.len());
            if end != Some(separator) {
                return Ok(Some(row));
            }
        }
    }

    /// Reads an unquoted cell that starts with `next`, and returns the character that ends it.
    fn read_unquoted_cell(
        &self,
        text: &mut CharsetDecodingReader<'_>,
        separator: char,
        mut next: Option<char>,
        row: &mut String,
    ) -> Result<Option<char>, ParseStopReason> {
        let (begin, mut position) = (row.len(), text.position);
        while let Some(c) = next.filter(|c| !ends_cell(*c, separator)) {
            if c == '"' && row.get(begin..).is_some_and(|cell| cell.trim().is_empty()) {
                let message = "unexpected space before the opening quote";
                return Err(InputError::new(text.record_start_line, message, "remove the space")
                    .with_position(position)
                    .into());
            }
            if row.len() >= self.max_row_bytes {
                let hint = "each line is a row, and no line ending was found";
                return Err(InputError::too_long(text.record_start_line, self.max_row_bytes, hint).into());
            }
            row.push(c);
            position = text.position;
            next = text.next()?;
        }
        Ok(next)
    }

    /// Reads a quoted cell whose opening quote is at `opened_at`, and returns the character that ends it.
    fn read_quoted_cell(
        &self,
        text: &mut CharsetDecodingReader<'_>,
        separator: char,
        opened_at: TextPosition,
        row: &mut String,
    ) -> Result<Option<char>, ParseStopReason> {
        let end = loop {
            match text.next()? {
                Some('"') if row.len() <= self.max_row_bytes => {
                    let position = text.position;
                    match text.next()? {
                        Some('"') => row.push('"'),
                        Some(c) if !ends_cell(c, separator) => {
                            let message = format!("{c:?} follows the closing quote");
                            let hint = "double each quote inside a quoted value: \"5\"\" pipe\"";
                            return Err(InputError::new(text.record_start_line, message, hint)
                                .with_position(position)
                                .into());
                        }
                        end => return Ok(end),
                    }
                }
                Some(c) if row.len() < self.max_row_bytes => row.push(c),
                end => break end,
            }
        };
        let within = end.map(|_| format!(" within {} bytes", self.max_row_bytes)).unwrap_or_default();
        let message = format!("the quoted value that starts here has no closing quote{within}");
        let hint = "enclose the value in quotes, and double each quote inside it";
        Err(InputError::new(text.record_start_line, message, hint).with_position(opened_at).into())
    }
}

fn ends_cell(c: char, separator: char) -> bool {
    c == separator || matches!(c, '\n' | '\r')
}

impl CsvRow {
    fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        let begins = std::iter::once(0).chain(self.ends.iter().copied());
        begins.zip(&self.ends).map(|(begin, end)| begin..*end)
    }

    /// Returns the trimmed cells as column names.
    fn names(&self) -> Vec<String> {
        self.ranges().map(|range| self.text.get(range).unwrap_or_default().trim().to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use text_encoding::CharsetDecoder;

    use super::super::input_record::InputRecord;
    use super::super::tests::{into_result, parse_bytes};
    use super::*;

    type ParsedRow = (u64, Option<String>, String);

    fn columns(key: Option<&str>, value: Option<&str>) -> CsvColumnArgs {
        CsvColumnArgs { key: key.map(str::to_owned), value: value.map(str::to_owned), headers: Vec::new() }
    }

    fn read(bytes: &[u8], step: usize, csv: CsvParser) -> Result<Vec<ParsedRow>, InputError> {
        let out = into_result(parse_bytes(bytes, step, |source| {
            csv.parse(CharsetDecodingReader::new(source, CharsetDecoder::new()))
        }))?;
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let to_row = |record: InputRecord| match record.content {
            RecordContent::Fields(fields) => {
                (record.number, fields.key.map(text), text(fields.value.unwrap()))
            }
            RecordContent::Raw(line) => panic!("expected fields, found raw record {line:?}"),
        };
        Ok(out.into_iter().map(to_row).collect())
    }

    fn parse_default(text: &str) -> Result<Vec<ParsedRow>, InputError> {
        read(text.as_bytes(), 1_000, CsvParser::new(CsvColumnArgs::default(), None, false))
    }

    fn parsed_row(number: u64, key: &str, value: &str) -> ParsedRow {
        (number, Some(key.to_owned()), value.to_owned())
    }

    #[test]
    fn quoted_cells_may_contain_line_breaks_separators_and_quotes() {
        let text = "key,value\na,\"1,\r\n\"\"2\"\"\"\n\n,\nb,5\" pipe";
        assert_eq!(
            parse_default(text).unwrap(),
            [parsed_row(2, "a", "1,\r\n\"2\""), parsed_row(6, "b", "5\" pipe")]
        );
        let all = read(b"key,value\n,\n", 1, CsvParser::new(CsvColumnArgs::default(), None, true)).unwrap();
        assert_eq!(all, [(2, None, String::new())]);
    }

    #[test]
    fn spreadsheet_separators_capitals_and_empty_columns_are_accepted() {
        for text in [
            "Key;Value;\n  \na,b;1;\n;;\n",
            "KEY\tVALUE\r\na,b\t1",
            "sep=;\r\nvalue;key\r\n1;a,b\r\n",
            "\"key\",value\n\"a,b\",1",
        ] {
            let rows = parse_default(text).unwrap();
            assert_eq!(
                rows.iter().map(|(_, key, value)| (key.as_deref(), value.as_str())).collect::<Vec<_>>(),
                [(Some("a,b"), "1")]
            );
        }
        let with_columns = CsvParser::new(columns(Some("id"), Some("full name")), None, false);
        assert_eq!(
            read(b"ID,Full Name,note\n7,Ada,x\n", 5, with_columns).unwrap(),
            [parsed_row(2, "7", "Ada")]
        );
        let with_separator = CsvParser::new(columns(None, Some("a;b")), Some(','), false);
        assert_eq!(read(b"a;b,c\n1,2\n", 5, with_separator).unwrap(), [(2, None, "1".to_owned())]);
    }

    #[test]
    fn invalid_csv_is_rejected_with_its_position() {
        for (text, number, line, column, expected) in [
            ("id,name\n1,a\n", 1, 1, 0, "column \"value\" not found; available columns: id, name"),
            ("key,value\na,b\nc,1,2\n", 3, 3, 0, "3 instead of 2"),
            ("key,value\na\n", 2, 2, 0, "1 instead of 2"),
            ("key,value\na,\"b\nc\n", 2, 2, 3, "no closing quote"),
            ("key,value\na,\"b\nc\"d\n", 2, 3, 3, "'d' follows the closing quote"),
            ("key,value\na, \"b\"\n", 2, 2, 4, "unexpected space"),
            ("value,a;value\n1\n", 1, 1, 0, "more than one"),
        ] {
            let error = parse_default(text).unwrap_err();
            assert_eq!(
                (error.number, error.line, error.column),
                (number, line, column),
                "{text:?}: {}",
                error.error
            );
            assert!(error.error.message.contains(expected), "{text:?}: {}", error.error);
        }
        for (text, column) in [(&b"value\na\ngr\xfcn\n"[..], 3), (b"value\na\n\xd6l\n", 1)] {
            let error = read(text, 4, CsvParser::new(CsvColumnArgs::default(), None, false)).unwrap_err();
            assert_eq!((error.number, error.line, error.column), (3, 3, column), "{}", error.error);
        }
        let mut small = CsvParser::new(CsvColumnArgs::default(), None, false);
        small.max_row_bytes = 20;
        let error = read(b"value\na\n\"0123456789012345678901234567890\"\n", 4, small).unwrap_err();
        assert_eq!((error.number, error.column), (3, 1), "{}", error.error);
        let mut small = CsvParser::new(CsvColumnArgs::default(), None, false);
        small.max_row_bytes = 20;
        let quotes = format!("value\n\"{}", "\"\"".repeat(100));
        assert!(read(quotes.as_bytes(), 7, small).unwrap_err().error.message.contains("within 20 bytes"));
    }

    /// A regular expression that generates quoted and unquoted cells.
    const CELL: &str = r#"[ab ]{0,3}|"([ab, \n\r]|""){0,3}"|[ab]"[ab]?"#;

    proptest! {
        #[test]
        fn valid_input_matches_the_csv_crate(
            rows in prop::collection::vec((CELL, CELL, "\n|\r\n|\r"), 0..6),
        ) {
            let rows: String = rows.into_iter().map(|(key, value, end)| format!("{key},{value}{end}")).collect();
            let text = format!("key,value\n{rows}");
            let expected: Vec<(String, String)> = csv::Reader::from_reader(text.as_bytes())
                .deserialize()
                .collect::<Result<_, _>>()
                .unwrap();
            let found: Vec<_> = parse_default(&text).unwrap().into_iter().map(|(_, key, value)| (key.unwrap_or_default(), value)).collect();
            // Rows whose cells are all empty produce no record.
            let is_filled = |(key, value): &(String, String)| !key.is_empty() || !value.is_empty();
            prop_assert_eq!(found, expected.into_iter().filter(is_filled).collect::<Vec<_>>(), "{:?}", text);
        }

        /// Method: write the same table with every separator, line ending and encoding, and feed it in chunks
        /// of any size.
        #[test]
        fn result_is_independent_of_separator_line_ending_and_encoding(
            rows in prop::collection::vec(("[a-c,;\t\n\"ß]{1,4}", "[a-c,;\t\n\"🦀]{0,4}"), 0..5),
            step in 1_usize..9,
        ) {
            let quoted = |cell: &str| format!("\"{}\"", cell.replace('"', "\"\""));
            for separator in [",", ";", "\t"] {
                for end in ["\n", "\r\n", "\r"] {
                    let mut text = format!("\u{feff}key{separator}value{end}");
                    for (key, value) in &rows {
                        text.push_str(&[&quoted(key), separator, &quoted(value), end].concat());
                    }
                    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
                    for encoded in [text.as_bytes(), &utf16] {
                        let found = read(encoded, step, CsvParser::new(CsvColumnArgs::default(), None, false)).unwrap();
                        let found: Vec<_> = found.into_iter().map(|(_, key, value)| (key.unwrap(), value)).collect();
                        prop_assert_eq!(&found, &rows, "{:?}", text);
                    }
                }
            }
        }

        #[test]
        fn result_for_arbitrary_input_is_independent_of_chunk_size(text in "[ab,;\t\n\r\" ]{0,30}", step in 1_usize..9) {
            let unchunked = read(text.as_bytes(), 1_000, CsvParser::new(columns(None, Some("a")), None, false));
            let chunked = read(text.as_bytes(), step, CsvParser::new(columns(None, Some("a")), None, false));
            prop_assert_eq!(unchunked, chunked);
        }
    }
}

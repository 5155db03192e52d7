//! Parses CSV input (RFC 4180) into records.
//!
//! The separator is a comma, semicolon or tab, and is detected from the header row. Quoted text is taken
//! literally, including line breaks.
//!
//! The `csv` crate is not used because it accepts any input: a value with a missing closing quote silently
//! consumes the rest of the file. This parser reports that as an error with its position, which requires
//! tracking every quote anyway. A test compares the two on valid input.

use std::ops::Range;

use plain_text::Place;
use wire::limits::BATCH_BYTES_MAX;

use super::Stop;
use super::columns::{Columns, Layout};
use super::piece::{Content, Fault};
use super::text::Text;

/// The separators that are detected automatically.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// Maximum size of the header row.
const NAMES_BYTES_MAX: usize = 1 << 20;

/// Parses CSV input whose first row contains the column names.
#[derive(Debug)]
pub(crate) struct Csv {
    columns: Columns,
    keep_empty: bool,
    /// `None` means that the separator is detected from the header row.
    separator: Option<char>,
    /// Line number of the first row to emit.
    from: u64,
    bytes_max: usize,
}

/// One parsed CSV row.
#[derive(Debug, Default)]
struct Row {
    /// The contents of all cells, concatenated.
    text: String,
    /// Where each cell ends in `text`.
    ends: Vec<usize>,
}

impl Csv {
    pub(crate) fn new(columns: Columns, separator: Option<char>, keep_empty: bool) -> Self {
        Self { columns, keep_empty, separator, from: 1, bytes_max: BATCH_BYTES_MAX }
    }

    /// Skips the rows before this line, except for the header row.
    pub(crate) fn starting_at(self, from: u64) -> Self {
        Self { from, ..self }
    }

    pub(crate) fn cut(self, mut text: Text<'_>) -> Result<(), Stop> {
        let separator = match self.separator {
            Some(separator) => separator,
            None => self.find_separator(&mut text)?,
        };
        let mut layout: Option<Layout> = None;
        while let Some(row) = self.row(&mut text, separator)? {
            let (number, is_empty) = (text.begun, row.text.is_empty());
            // Skip empty lines. If there are several columns, also skip lines that contain only whitespace.
            let has_one_column = layout.as_ref().is_some_and(|layout| layout.width == 1);
            if row.ends.len() == 1 && (is_empty || (!has_one_column && row.text.trim().is_empty())) {
                continue;
            }
            let Some(layout) = &layout else {
                let found = self.columns.layout(&row.names());
                layout = Some(found.map_err(|(message, hint)| Fault::new(number, message, hint))?);
                continue;
            };
            if number >= self.from && (self.keep_empty || !is_empty) {
                let hint = "quote values that contain a separator or a line break";
                let parts = layout.record(&row.text, &row.ranges().collect::<Vec<_>>());
                let parts = parts.map_err(|message| Fault::new(number, message, hint))?;
                text.put(number, Content::Parts(Box::new(parts)));
            }
        }
        Ok(())
    }

    /// Detects the separator from the header row, or from the `sep=` line that Excel may write above it.
    fn find_separator(&self, text: &mut Text<'_>) -> Result<char, Stop> {
        let head = loop {
            let (ahead, mut is_quoted) = (text.ahead(), false);
            let end = ahead.find(|c: char| {
                is_quoted ^= c == '"';
                !is_quoted && matches!(c, '\n' | '\r')
            });
            if let Some(at) = end {
                break ahead.get(..at).unwrap_or_default();
            }
            if ahead.len() > NAMES_BYTES_MAX {
                let message = format!("the first line is longer than {NAMES_BYTES_MAX} bytes");
                let hint = "check that the input is CSV with the column names in the first line";
                return Err(Fault::new(1, message, hint).into());
            }
            if !text.read()? {
                break text.ahead();
            }
        };
        let mut named = head.strip_prefix("sep=").into_iter().flat_map(str::chars);
        let (Some(separator), None) = (named.next(), named.next()) else {
            return Ok(self.most_likely(head)?);
        };
        for _ in "sep=;".chars() {
            text.next()?;
        }
        Ok(separator)
    }

    /// Returns the separator that occurs in the header row. If several do, chooses the one that yields the
    /// selected columns.
    fn most_likely(&self, head: &str) -> Result<char, Fault> {
        let names = |separator: char| {
            let mut is_quoted = false;
            let cells = head.split(|c: char| {
                is_quoted ^= c == '"';
                c == separator && !is_quoted
            });
            cells.map(|cell| cell.trim().trim_matches('"').trim().to_owned()).collect::<Vec<_>>()
        };
        let there: Vec<char> = SEPARATORS.into_iter().filter(|one| names(*one).len() > 1).collect();
        let mut fitting = there.iter().filter(|one| self.columns.layout(&names(**one)).is_ok());
        match (there.first(), fitting.next(), fitting.next()) {
            (None, ..) => Ok(','),
            // If no separator yields the selected columns, use the first one, so that the later error lists
            // the column names.
            (Some(first), None, _) | (_, Some(first), None) => Ok(*first),
            _ => {
                let message =
                    "ambiguous separator: the first line contains more than one of comma, semicolon and tab";
                Err(Fault::new(1, message, "specify the separator with --separator"))
            }
        }
    }

    /// Reads the next row; `None` at the end of the input.
    fn row(&self, text: &mut Text<'_>, separator: char) -> Result<Option<Row>, Stop> {
        let mut row = Row::default();
        loop {
            let place = text.place;
            if row.ends.is_empty() {
                text.begun = place.line();
            }
            let first = text.next()?;
            if row.ends.is_empty() {
                match first {
                    // The `\n` of a `\r\n` does not start a new line.
                    Some('\n') if text.place.line() == place.line() => continue,
                    None => return Ok(None),
                    _ => {}
                }
            }
            let end = match first {
                Some('"') => self.quoted(text, separator, (place, &mut row.text))?,
                first => self.plain(text, separator, (first, &mut row.text))?,
            };
            row.ends.push(row.text.len());
            if end != Some(separator) {
                return Ok(Some(row));
            }
        }
    }

    /// Reads an unquoted cell that starts with `next`, and returns the character that ends it.
    fn plain(
        &self,
        text: &mut Text<'_>,
        separator: char,
        (mut next, row): (Option<char>, &mut String),
    ) -> Result<Option<char>, Stop> {
        let (begin, mut place) = (row.len(), text.place);
        while let Some(c) = next.filter(|c| !ends_cell(*c, separator)) {
            if c == '"' && row.get(begin..).is_some_and(|cell| cell.trim().is_empty()) {
                let message = "unexpected space before the opening quote";
                return Err(Fault::new(text.begun, message, "remove the space").at(place).into());
            }
            if row.len() >= self.bytes_max {
                let hint = "each line is a row, and no line ending was found";
                return Err(Fault::too_long(text.begun, self.bytes_max, hint).into());
            }
            row.push(c);
            place = text.place;
            next = text.next()?;
        }
        Ok(next)
    }

    /// Reads a quoted cell whose opening quote is at `opened_at`, and returns the character that ends it.
    fn quoted(
        &self,
        text: &mut Text<'_>,
        separator: char,
        (opened, row): (Place, &mut String),
    ) -> Result<Option<char>, Stop> {
        let end = loop {
            match text.next()? {
                Some('"') if row.len() <= self.bytes_max => {
                    let place = text.place;
                    match text.next()? {
                        Some('"') => row.push('"'),
                        Some(c) if !ends_cell(c, separator) => {
                            let message = format!("{c:?} follows the closing quote");
                            let hint = "double each quote inside a quoted value: \"5\"\" pipe\"";
                            return Err(Fault::new(text.begun, message, hint).at(place).into());
                        }
                        end => return Ok(end),
                    }
                }
                Some(c) if row.len() < self.bytes_max => row.push(c),
                end => break end,
            }
        };
        let within = end.map(|_| format!(" within {} bytes", self.bytes_max)).unwrap_or_default();
        let message = format!("the quoted value that starts here has no closing quote{within}");
        let hint = "enclose the value in quotes, and double each quote inside it";
        Err(Fault::new(text.begun, message, hint).at(opened).into())
    }
}

fn ends_cell(c: char, separator: char) -> bool {
    c == separator || matches!(c, '\n' | '\r')
}

impl Row {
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
    use plain_text::Decoder;
    use proptest::prelude::*;

    use super::super::piece::Piece;
    use super::super::tests::{cut, whole};
    use super::*;

    type Found = (u64, Option<String>, String);

    fn columns(key: Option<&str>, value: Option<&str>) -> Columns {
        Columns { key: key.map(str::to_owned), value: value.map(str::to_owned), headers: Vec::new() }
    }

    fn read(bytes: &[u8], step: usize, csv: Csv) -> Result<Vec<Found>, Fault> {
        let out = whole(cut(bytes, step, |source| csv.cut(Text::new(source, Decoder::new()))))?;
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let found = |piece: Piece| match piece.content {
            Content::Parts(parts) => (piece.number, parts.key.map(text), text(parts.value.unwrap())),
            Content::Plain(line) => panic!("expected fields, found raw record {line:?}"),
        };
        Ok(out.into_iter().map(found).collect())
    }

    fn plain(text: &str) -> Result<Vec<Found>, Fault> {
        read(text.as_bytes(), 1_000, Csv::new(Columns::default(), None, false))
    }

    fn found(number: u64, key: &str, value: &str) -> Found {
        (number, Some(key.to_owned()), value.to_owned())
    }

    #[test]
    fn quotes_hold_line_breaks_separators_and_quotes() {
        let text = "key,value\na,\"1,\r\n\"\"2\"\"\"\n\n,\nb,5\" pipe";
        assert_eq!(plain(text).unwrap(), [found(2, "a", "1,\r\n\"2\""), found(6, "b", "5\" pipe")]);
        let all = read(b"key,value\n,\n", 1, Csv::new(Columns::default(), None, true)).unwrap();
        assert_eq!(all, [(2, None, String::new())]);
    }

    #[test]
    fn spreadsheets_write_other_separators_capitals_and_empty_columns() {
        for text in [
            "Key;Value;\n  \na,b;1;\n;;\n",
            "KEY\tVALUE\r\na,b\t1",
            "sep=;\r\nvalue;key\r\n1;a,b\r\n",
            "\"key\",value\n\"a,b\",1",
        ] {
            let rows = plain(text).unwrap();
            assert_eq!(
                rows.iter().map(|(_, key, value)| (key.as_deref(), value.as_str())).collect::<Vec<_>>(),
                [(Some("a,b"), "1")]
            );
        }
        let named = Csv::new(columns(Some("id"), Some("full name")), None, false);
        assert_eq!(read(b"ID,Full Name,note\n7,Ada,x\n", 5, named).unwrap(), [found(2, "7", "Ada")]);
        let said = Csv::new(columns(None, Some("a;b")), Some(','), false);
        assert_eq!(read(b"a;b,c\n1,2\n", 5, said).unwrap(), [(2, None, "1".to_owned())]);
    }

    #[test]
    fn what_is_no_table_is_refused_with_its_place() {
        for (text, number, line, column, said) in [
            ("id,name\n1,a\n", 1, 1, 0, "column \"value\" not found; available columns: id, name"),
            ("key,value\na,b\nc,1,2\n", 3, 3, 0, "3 instead of 2"),
            ("key,value\na\n", 2, 2, 0, "1 instead of 2"),
            ("key,value\na,\"b\nc\n", 2, 2, 3, "no closing quote"),
            ("key,value\na,\"b\nc\"d\n", 2, 3, 3, "'d' follows the closing quote"),
            ("key,value\na, \"b\"\n", 2, 2, 4, "unexpected space"),
            ("value,a;value\n1\n", 1, 1, 0, "more than one"),
        ] {
            let fault = plain(text).unwrap_err();
            assert_eq!(
                (fault.number, fault.line, fault.column),
                (number, line, column),
                "{text:?}: {}",
                fault.error
            );
            assert!(fault.error.message.contains(said), "{text:?}: {}", fault.error);
        }
        for (text, column) in [(&b"value\na\ngr\xfcn\n"[..], 3), (b"value\na\n\xd6l\n", 1)] {
            let fault = read(text, 4, Csv::new(Columns::default(), None, false)).unwrap_err();
            assert_eq!((fault.number, fault.line, fault.column), (3, 3, column), "{}", fault.error);
        }
        let mut small = Csv::new(Columns::default(), None, false);
        small.bytes_max = 20;
        let fault = read(b"value\na\n\"0123456789012345678901234567890\"\n", 4, small).unwrap_err();
        assert_eq!((fault.number, fault.column), (3, 1), "{}", fault.error);
        let mut small = Csv::new(Columns::default(), None, false);
        small.bytes_max = 20;
        let quotes = format!("value\n\"{}", "\"\"".repeat(100));
        assert!(read(quotes.as_bytes(), 7, small).unwrap_err().error.message.contains("within 20 bytes"));
    }

    /// A regular expression that generates quoted and unquoted cells.
    const CELL: &str = r#"[ab ]{0,3}|"([ab, \n\r]|""){0,3}"|[ab]"[ab]?"#;

    proptest! {
        #[test]
        fn a_sound_table_is_what_the_csv_crate_reads(
            rows in prop::collection::vec((CELL, CELL, "\n|\r\n|\r"), 0..6),
        ) {
            let rows: String = rows.into_iter().map(|(key, value, end)| format!("{key},{value}{end}")).collect();
            let text = format!("key,value\n{rows}");
            let expected: Vec<(String, String)> = csv::Reader::from_reader(text.as_bytes())
                .deserialize()
                .collect::<Result<_, _>>()
                .unwrap();
            let found: Vec<_> = plain(&text).unwrap().into_iter().map(|(_, key, value)| (key.unwrap_or_default(), value)).collect();
            // Rows whose cells are all empty produce no record.
            let is_filled = |(key, value): &(String, String)| !key.is_empty() || !value.is_empty();
            prop_assert_eq!(found, expected.into_iter().filter(is_filled).collect::<Vec<_>>(), "{:?}", text);
        }

        /// Method: write the same table with every separator, line ending and encoding, and feed it in chunks
        /// of any size.
        #[test]
        fn a_table_is_the_same_in_every_form(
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
                    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
                    for form in [text.as_bytes(), &wide] {
                        let found = read(form, step, Csv::new(Columns::default(), None, false)).unwrap();
                        let found: Vec<_> = found.into_iter().map(|(_, key, value)| (key.unwrap(), value)).collect();
                        prop_assert_eq!(&found, &rows, "{:?}", text);
                    }
                }
            }
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[ab,;\t\n\r\" ]{0,30}", step in 1_usize..9) {
            let whole = read(text.as_bytes(), 1_000, Csv::new(columns(None, Some("a")), None, false));
            let parts = read(text.as_bytes(), step, Csv::new(columns(None, Some("a")), None, false));
            prop_assert_eq!(whole, parts);
        }
    }
}
